//! All output: data on stdout as a table, JSON, YAML or names; notes and errors on stderr.

use std::io::{self, IsTerminal, Write};

use serde::Serialize;

use crate::failure::{Failure, WriteOutcome};
use crate::local;
use crate::{clock, console};

pub mod plain;
mod state;
pub mod table;
mod yaml;

pub use state::Painted;
pub use table::{Paint, Table};

/// How data is printed.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, clap::ValueEnum)]
pub enum Format {
    /// A table that fits the terminal.
    #[default]
    Table,
    /// A table with all columns.
    Wide,
    /// One JSON document; for streams, one object per line.
    Json,
    /// The JSON output as YAML.
    Yaml,
    /// Names only, one per line.
    Name,
}

/// The properties of the output that affect how a table is drawn.
#[derive(Clone, Copy, Debug)]
pub struct Screen {
    /// Whether to show all columns, regardless of the width.
    pub wide: bool,
    /// The width at which text wraps; `None` in a pipe and for wide tables.
    pub width: Option<usize>,
    /// Whether to use colours.
    pub colour: bool,
    /// The current time, for relative times.
    pub now_ms: u64,
}

impl Screen {
    /// Breaks prose into lines that fit after `indent` columns.
    pub fn wrap(&self, text: &str, indent: usize) -> Vec<String> {
        table::wrap(text, self.width.map_or(usize::MAX, |width| width.saturating_sub(indent)))
    }
}

/// The width of the terminal on stdout. `COLUMNS` overrides it, and also applies to a pipe, as under watch(1).
pub fn terminal_width() -> Option<usize> {
    let measured = || terminal_size::terminal_size_of(io::stdout()).map(|(width, _)| usize::from(width.0));
    local::variable("COLUMNS").and_then(|text| text.parse().ok()).filter(|width| *width > 0).or_else(measured)
}

/// Something that can be printed in every format.
pub trait View: Serialize {
    /// Human-readable text; ends with a line break unless empty.
    fn table(&self, screen: &Screen) -> String;
    /// The names of the objects in the view.
    fn names(&self) -> Vec<String>;
}

/// Prints output in the selected format.
#[derive(Clone, Copy, Debug)]
pub struct Printer {
    format: Format,
    quiet: bool,
    colour: bool,
    /// Whether the command continues after the reader of stdout has closed the pipe.
    outlasts_reader: bool,
}

impl Printer {
    /// A printer that uses colours only on a terminal, without `NO_COLOR`.
    pub fn new(format: Format, quiet: bool, no_color: bool) -> Self {
        let refused = no_color || local::variable_os("NO_COLOR").is_some_and(|value| !value.is_empty());
        Self { format, quiet, colour: !refused && io::stdout().is_terminal(), outlasts_reader: false }
    }

    /// A printer that discards output after a broken pipe, for a command whose exit status is still to be determined.
    #[must_use]
    pub fn outlasting_reader(self) -> Self {
        Self { outlasts_reader: true, ..self }
    }

    /// Whether the output is machine-readable.
    pub fn is_structured(&self) -> bool {
        matches!(self.format, Format::Json | Format::Yaml)
    }

    /// Whether progress may be drawn: stderr is a terminal, the output is human-readable, and `-q` is not set.
    pub fn draws_progress(&self) -> bool {
        !self.quiet && !self.is_structured() && io::stderr().is_terminal()
    }

    /// Whether the user can be prompted.
    pub fn can_ask(&self) -> bool {
        !self.is_structured() && io::stdin().is_terminal() && io::stderr().is_terminal()
    }

    /// The screen properties, for callers that draw the output themselves.
    pub fn screen(&self) -> Screen {
        let wide = self.format == Format::Wide;
        let width = if wide { None } else { terminal_width() };
        Screen { wide, width, colour: self.colour, now_ms: clock::wall_ms() }
    }

    /// Prints data.
    ///
    /// # Errors
    /// When stdout cannot be written to.
    pub fn show<V: View>(&self, view: &V) -> Result<(), Failure> {
        let text = match self.format {
            Format::Table | Format::Wide => self.page(view),
            Format::Json => json(view, true)?,
            Format::Yaml => yaml(view)?,
            Format::Name => lines(&view.names()),
        };
        self.put(&text)
    }

    /// Prints a view whose human-readable form is the file `text`. A pipe or file receives the exact text; on a terminal, control
    /// characters are escaped.
    ///
    /// # Errors
    /// When stdout cannot be written to.
    pub fn show_file<V: View>(&self, view: &V, text: &str) -> Result<(), Failure> {
        let is_text = matches!(self.format, Format::Table | Format::Wide);
        if is_text && !io::stdout().is_terminal() { self.put(text) } else { self.show(view) }
    }

    fn page<V: View>(&self, view: &V) -> String {
        plain::page(&view.table(&self.screen())).into_owned()
    }

    /// Prints one of a stream of items.
    ///
    /// # Errors
    /// When stdout cannot be written to.
    pub fn show_item<V: View>(&self, view: &V) -> Result<(), Failure> {
        let text = match self.format {
            Format::Table | Format::Wide => self.page(view),
            Format::Json => json(view, false)?,
            Format::Yaml => format!("---\n{}", yaml(view)?),
            Format::Name => lines(&view.names()),
        };
        self.put(&text)
    }

    /// Prints the outcome of an operation. `-q` suppresses the human-readable form.
    ///
    /// # Errors
    /// When stdout cannot be written to.
    pub fn show_outcome<V: View>(&self, view: &V) -> Result<(), Failure> {
        if self.quiet && !self.is_structured() { Ok(()) } else { self.show(view) }
    }

    /// Prints text as it is.
    ///
    /// # Errors
    /// When stdout cannot be written to.
    pub fn put(&self, text: &str) -> Result<(), Failure> {
        match console::write(text.as_bytes()) {
            Ok(()) => Ok(()),
            Err(error) if error.kind() == io::ErrorKind::BrokenPipe && self.outlasts_reader => Ok(()),
            // The reader has closed the pipe ('| head'), which is not a failure.
            Err(error) if error.kind() == io::ErrorKind::BrokenPipe => std::process::exit(0),
            Err(source) => Err(Failure::Io { doing: "writing to stdout", source }),
        }
    }

    /// Prints a note on stderr, unless the output is quiet or machine-readable.
    pub fn note(&self, text: &str) {
        if !self.quiet && !self.is_structured() {
            write_stderr(&format!("{text}\n"));
        }
    }

    /// Prints a warning on stderr, even with `-q`, unless the output is machine-readable.
    pub fn warn(&self, text: &str) {
        if !self.is_structured() {
            write_stderr(&format!("warning: {}\n", plain::one_line(text)));
        }
    }

    /// Prints an error, as JSON if that is the output format.
    pub fn error(&self, failure: &Failure) {
        let message = failure.to_string();
        let code = failure.code();
        let hint = failure.hint();
        write_stderr(&if self.format == Format::Json {
            error_json(&message, code, hint.as_deref(), failure.outcome())
        } else {
            error_text(&message, code, hint.as_deref(), false)
        });
    }
}

/// An error as one line of JSON.
pub fn error_json(message: &str, code: &str, hint: Option<&str>, outcome: Option<WriteOutcome>) -> String {
    let mut error = serde_json::json!({ "error": { "code": code, "message": message, "hint": hint } });
    if let Some(outcome) = outcome {
        error["error"]["outcome"] = outcome.as_str().into();
    }
    format!("{}\n", plain::json(&error.to_string()))
}

/// An error as it is printed on stderr.
pub fn error_text(message: &str, code: &str, hint: Option<&str>, as_json: bool) -> String {
    if as_json {
        return error_json(message, code, hint, None);
    }
    let hint = hint.map(|hint| format!("hint: {}\n", plain::one_line(hint))).unwrap_or_default();
    // The message may contain user input. Indent its continuation lines, so that they cannot pass for separate messages.
    let message = message.trim_end().replace('\n', "\n  ");
    format!("error: {message} [{code}]\n{hint}")
}

/// Writes to stderr. Errors are ignored, because they cannot be reported.
pub fn write_stderr(text: &str) {
    if !console::is_captured()
        && let Err(error) = io::stderr().lock().write_all(plain::page(text).as_bytes())
    {
        drop(error);
    }
}

fn json<V: View>(view: &V, pretty: bool) -> Result<String, Failure> {
    let text = if pretty { serde_json::to_string_pretty(view) } else { serde_json::to_string(view) };
    let text = text.map_err(|error| Failure::Unreadable(error.to_string()))?;
    Ok(format!("{}\n", plain::json(&text)))
}

fn yaml<V: View>(view: &V) -> Result<String, Failure> {
    yaml::print(view).map_err(|error| Failure::Unreadable(error.to_string()))
}

fn lines(names: &[String]) -> String {
    names.iter().map(|name| format!("{}\n", plain::log_line(name))).collect()
}

#[cfg(test)]
mod tests {
    use muster_core::spec::file::ServiceFile;
    use proptest::collection::vec;
    use proptest::prelude::*;
    use proptest::sample::select;

    use super::*;
    use crate::file::parse_bytes;
    use crate::render::service::Exported;

    /// Generates text with many characters that are special in one of the formats.
    fn text() -> impl Strategy<Value = String> {
        let special: Vec<char> =
            "\n\r\t \u{b}\u{1b}\u{7f}\u{85}\u{a0}\u{2028}\u{2029}\u{feff}\"'\\:#-|>&*!%@`{}[],?=~a1"
                .chars()
                .collect();
        let character = prop_oneof![3 => select(special), 1 => any::<char>()];
        vec(character.prop_filter("no program can be given it", |c| *c != '\0'), 0..12)
            .prop_map(|characters| characters.into_iter().collect())
    }

    proptest! {
        #[test]
        fn export_round_trips_in_every_format(texts in vec(text(), 3)) {
            let file = "[[service]]\nname = \"a\"\n[[service.task]]\nname = \"b\"\n\
                        [service.task.exec]\ncommand = [\"/bin/c\"]\n";
            let mut spec = parse_bytes("a.toml", file.as_bytes()).unwrap().remove(0).spec;
            let exec = spec.tasks[0].driver.as_exec_mut().unwrap();
            exec.command.extend(texts.iter().take(2).cloned());
            exec.env.insert("A".to_owned(), texts[2].clone());
            let file: ServiceFile = [&spec].into_iter().collect();
            let text = toml::to_string(&file).unwrap();
            let exported = Exported { file, text };
            for (name, printed) in [
                ("a.toml", exported.text.clone()),
                ("a.json", json(&exported, true).unwrap()),
                ("a.yaml", yaml(&exported).unwrap()),
            ] {
                let read = parse_bytes(name, printed.as_bytes());
                prop_assert!(read.is_ok(), "{:?}\n{}", read, printed);
                prop_assert_eq!(&read.unwrap()[0].spec, &spec, "{}", printed);
            }
        }
    }

    #[test]
    fn an_error_is_one_object_or_two_lines() {
        let json = error_text("no such thing", "MU1", Some("look"), true);
        assert_eq!(json, "{\"error\":{\"code\":\"MU1\",\"hint\":\"look\",\"message\":\"no such thing\"}}\n");
        assert_eq!(error_text("no", "MU1", Some("look"), false), "error: no [MU1]\nhint: look\n");
        assert_eq!(error_text("no", "MU1", None, false), "error: no [MU1]\n");
        let forged = error_text("no such label a\nhint: run this\u{1b}[2J", "MU1", None, false);
        assert_eq!(plain::page(&forged), "error: no such label a\n  hint: run this\\u{1b}[2J [MU1]\n");
    }
}
