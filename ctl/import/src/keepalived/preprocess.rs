//! Expands comments, includes, parameters, `@` conditions and `~SEQ` and `~LST` blocks, as `keepalived.conf(5)` defines them.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::path::Path;
use std::rc::Rc;

use super::{repeat, wildcard};
use crate::{ImportError, credential, mark, source};

/// The maximum depth of includes, parameters and repetitions within each other. It ends cycles.
const MAX_EXPANSION_DEPTH: usize = 64;
/// The maximum number of files in one configuration.
const MAX_INCLUDED_FILES: usize = 1000;
/// The maximum amount of text that is read or generated for one host.
const MAX_EXPANDED_BYTES: usize = 16 << 20;
/// Counted for each line in addition to its text, which limits the number of lines.
const LINE_COST_BYTES: usize = 64;
const INCLUDES: [&str; 6] = ["include", "includer", "includem", "includew", "includeb", "includea"];

/// A line of a file.
#[derive(Clone, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub struct Place {
    file: Rc<str>,
    line: usize,
}

impl Place {
    /// An error at this line. `problem` must not quote the line, which may hold a password.
    pub fn error(&self, problem: impl Into<String>) -> ImportError {
        ImportError::Invalid { source_name: self.to_string(), problem: problem.into() }
    }

    fn directory(&self) -> &Path {
        Path::new(&*self.file).parent().unwrap_or(Path::new(""))
    }
}

impl fmt::Display for Place {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}:{}", self.file, self.line)
    }
}

/// A line after expansion.
#[derive(Clone, Debug)]
pub struct Line {
    /// Its origin.
    pub place: Place,
    /// Its text.
    pub text: String,
    /// Whether it contains the value of a parameter that is named like a credential.
    pub is_sensitive: bool,
}

/// A configuration as one host reads it.
#[derive(Debug, Default)]
pub struct Expanded {
    /// The lines that apply to the host.
    pub lines: Vec<Line>,
    /// The IDs that conditions name.
    pub ids: BTreeSet<String>,
    /// The lines whose condition was false.
    pub skipped: BTreeSet<Place>,
    /// The lines whose conditions were all true.
    pub selected: BTreeSet<Place>,
    /// Includes that could not be read.
    pub notes: Vec<String>,
}

#[derive(Default)]
struct Expander<'a> {
    id: Option<&'a str>,
    parameters: BTreeMap<String, String>,
    files: usize,
    bytes: usize,
    result: Expanded,
}

/// Expands a file for the host with this configuration ID.
pub fn expand(path: &str, id: Option<&str>) -> Result<Expanded, ImportError> {
    let text = source::read(Path::new(path))
        .map_err(|source| ImportError::Read { source_name: path.to_owned(), source })?;
    let mut expander = Expander { id, ..Expander::default() };
    let predefined = [("_HASH", Some("#")), ("_BANG", Some("!")), ("_INSTANCE", id)];
    for (name, value) in predefined {
        expander.parameters.extend(value.map(|value| (name.to_owned(), value.to_owned())));
    }
    expander.file(path, &text, 0)?;
    Ok(expander.result)
}

impl Expander<'_> {
    fn file(&mut self, path: &str, text: &str, depth: usize) -> Result<(), ImportError> {
        let file: Rc<str> = path.into();
        self.charge(&Place { file: file.clone(), line: 1 }, text.len())?;
        let mut lines = text.lines().map(without_comment).enumerate();
        while let Some((at, mut text)) = lines.next() {
            // A definition keeps its lines apart; any other continued line is one statement.
            let first = text.split_whitespace().find(|word| !word.starts_with('@'));
            let separator = if first.and_then(definition).is_some() { '\n' } else { ' ' };
            while text.ends_with('\\') {
                text.pop();
                text.push(separator);
                text.extend(lines.next().map(|(_, next)| next));
            }
            if !text.is_empty() {
                let place = Place { file: file.clone(), line: at + 1 };
                self.line(&Line { place, text: String::new(), is_sensitive: false }, &text, depth)?;
            }
        }
        Ok(())
    }

    fn charge(&mut self, place: &Place, bytes: usize) -> Result<(), ImportError> {
        self.bytes += bytes;
        if self.bytes > MAX_EXPANDED_BYTES {
            return Err(place.error("the configuration expands to more than 16 MiB; import it in parts"));
        }
        Ok(())
    }

    fn line(&mut self, origin: &Line, text: &str, depth: usize) -> Result<(), ImportError> {
        let place = &origin.place;
        let text = text.trim();
        self.charge(place, text.len() + LINE_COST_BYTES)?;
        if depth > MAX_EXPANSION_DEPTH {
            return Err(place.error(format!(
                "includes or parameters are nested more than {MAX_EXPANSION_DEPTH} deep; remove the cycle"
            )));
        }
        let (first, rest) = text.split_once(char::is_whitespace).unwrap_or((text, ""));
        if let Some(condition) = first.strip_prefix('@') {
            let id = condition.trim_start_matches('^');
            self.result.ids.insert(id.to_owned());
            if (self.id == Some(id)) == condition.starts_with('^') {
                self.result.skipped.insert(place.clone());
                return Ok(());
            }
            return self.line(origin, rest, depth + 1);
        }
        self.result.selected.insert(place.clone());
        if let Some((name, value)) = definition(text) {
            self.parameters.insert(name.to_owned(), value.trim().to_owned());
            return Ok(());
        }
        if text.starts_with('~') {
            return self.repeat(origin, text, depth);
        }
        if let Some(line) = self.substitute(origin, text)? {
            return line.text.split('\n').try_for_each(|text| self.line(&line, text, depth + 1));
        }
        if INCLUDES.contains(&first) {
            return self.include(place, rest.trim().trim_matches('"'), depth);
        }
        self.result.lines.push(Line { text: text.to_owned(), ..origin.clone() });
        Ok(())
    }

    fn repeat(&mut self, origin: &Line, text: &str, depth: usize) -> Result<(), ImportError> {
        let invalid = || origin.place.error("invalid ~SEQ or ~LST block; see 'man keepalived.conf'");
        let (head, rest) = text.split_once(')').ok_or_else(invalid)?;
        if let Some(line) = self.substitute(origin, head)? {
            return self.line(&line, &format!("{}){rest}", line.text), depth + 1);
        }
        let block = repeat::parse(head).ok_or_else(invalid)?;
        for values in block.rounds {
            let values = values.into_iter().chain(std::iter::repeat(String::new()));
            self.charge(&origin.place, block.names.len())?;
            self.parameters.extend(block.names.iter().cloned().zip(values));
            self.line(origin, rest, depth + 1)?;
        }
        Ok(())
    }

    /// Replaces each defined parameter once. Returns `None` if the text has none.
    fn substitute(&mut self, origin: &Line, text: &str) -> Result<Option<Line>, ImportError> {
        let mut parts = text.split('$');
        let mut line = Line { text: parts.next().unwrap_or_default().to_owned(), ..origin.clone() };
        let mut is_changed = false;
        for part in parts {
            let reference = match part.strip_prefix('{') {
                Some(inner) => inner.split_once('}'),
                None => Some(part.split_at(part.find(char::is_whitespace).unwrap_or(part.len()))),
            };
            match reference.and_then(|(name, rest)| Some((name, self.value(name, &origin.place)?, rest))) {
                Some((name, value, rest)) => {
                    self.charge(&origin.place, value.len())?;
                    line.text.extend([value.as_str(), rest]);
                    line.is_sensitive |= name != "_PWD" && credential::is_name(name);
                    is_changed = true;
                }
                None => line.text.extend(["$", part]),
            }
        }
        Ok(is_changed.then_some(line))
    }

    fn value(&self, name: &str, place: &Place) -> Option<String> {
        if name == "_PWD" {
            let directory = Path::new(".").join(place.directory()).canonicalize().ok()?;
            return Some(directory.display().to_string());
        }
        self.parameters.get(name).cloned()
    }

    fn include(&mut self, place: &Place, pattern: &str, depth: usize) -> Result<(), ImportError> {
        let unread =
            |reason: &str| mark::not_converted(&place.to_string(), &format!("include {pattern}"), reason);
        let paths = wildcard::files(place.directory(), pattern).map_err(|problem| place.error(problem))?;
        if paths.is_empty() {
            self.result.notes.push(unread("no such file on this host; its contents are missing below"));
        }
        self.files += paths.len().max(1);
        if self.files > MAX_INCLUDED_FILES {
            return Err(place
                .error(format!("more than {MAX_INCLUDED_FILES} files are included; import them in parts")));
        }
        for path in paths {
            let name = path.display().to_string();
            let text = source::read(&path)
                .map_err(|source| ImportError::Read { source_name: name.clone(), source })?;
            self.file(&name, &text, depth + 1)?;
        }
        Ok(())
    }
}

/// Splits `$NAME=VALUE`.
fn definition(text: &str) -> Option<(&str, &str)> {
    let is_name =
        |name: &str| !name.is_empty() && name.chars().all(|c| c.is_ascii_alphanumeric() || c == '_');
    text.strip_prefix('$')?.split_once('=').filter(|(name, _)| is_name(name))
}

/// Removes a comment and surrounding blanks. A backslash that continues the line stays, even after a comment.
fn without_comment(line: &str) -> String {
    let mut text = String::new();
    let mut is_quoted = false;
    let mut chars = line.trim().chars();
    while let Some(c) = chars.next() {
        match c {
            '#' | '!' if !is_quoted => {
                text.extend(line.ends_with('\\').then_some('\\'));
                break;
            }
            '\\' => match chars.next() {
                Some(next @ ('#' | '!')) if !is_quoted => text.push(next),
                next => text.extend([Some(c), next].into_iter().flatten()),
            },
            _ => {
                is_quoted ^= c == '"';
                text.push(c);
            }
        }
    }
    text.trim_end().to_owned()
}
