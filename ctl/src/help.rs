//! Lays out `--help`: groups the top-level commands, wraps prose once, and keeps each example command on one line.
//!
//! In the source of a help text, a line that starts with a space is an example. Two or more spaces separate it from its
//! description. Clap does not wrap the literal text of a template, so each page gets its own template.

use clap::Command;
use muster_commands::output::table::wrap;

/// The width of help in a pipe, and its greatest width on a terminal.
const MAX_WIDTH: usize = 100;

/// The sections of the first page.
const GROUPS: [(&str, &[&str]); 7] = [
    ("Monitor", &["status", "check", "top", "ui", "events", "recoveries", "audit", "wait"]),
    (
        "Run services",
        &[
            "service",
            "job",
            "route",
            "volume",
            "image",
            "secret",
            "move",
            "failover",
            "switchover",
            "rebalance",
        ],
    ),
    ("Maintain nodes", &["node", "drain", "undrain", "cordon", "uncordon"]),
    ("Prepare for failures", &["backup", "simulate", "drill", "snapshot", "recover", "fence", "hook"]),
    ("Configure the cluster", &["setup", "cluster", "raft"]),
    ("Control access", &["user", "token", "cert"]),
    ("Set up this client", &["context", "completion", "version"]),
];

/// Returns the command line with the help pages. Parsing is unchanged.
pub fn with_pages(root: Command) -> Command {
    let width = muster_commands::output::terminal_width().map_or(MAX_WIDTH, |width| width.min(MAX_WIDTH));
    let root = root.term_width(width);
    let options = root.clone().help_template("{options}").render_help();
    let template = format!(
        "{{about-with-newline}}\n{{usage-heading}} {{usage}}\n\n{}{}\n{}\n\n{}",
        groups(&root, width),
        heading(&root, "Global options"),
        options.ansi().to_string().trim_end(),
        closing_text(&root, width)
    );
    let root = root.mut_args(|argument| {
        let is_global = argument.is_global_set();
        argument.hide(is_global)
    });
    root.help_template(template).mut_subcommands(|command| with_page(command, width))
}

fn with_page(command: Command, width: usize) -> Command {
    let globals =
        "Run 'musterctl --help' for the global options, such as -o, --context, --timeout and --yes.";
    let template = format!(
        "{{about-with-newline}}\n{{usage-heading}} {{usage}}\n\n{{all-args}}\n\n{}{}",
        closing_text(&command, width),
        wrap(globals, width).join("\n")
    );
    command.help_template(template).mut_subcommands(|command| with_page(command, width))
}

fn heading(root: &Command, title: &str) -> String {
    let style = root.get_styles().get_header();
    format!("{style}{title}:{style:#}")
}

fn groups(root: &Command, width: usize) -> String {
    let label = |command: &Command| {
        let names: Vec<&str> =
            [command.get_name()].into_iter().chain(command.get_visible_aliases()).collect();
        names.join(", ")
    };
    let column = root.get_subcommands().map(|command| label(command).len()).max().unwrap_or(0);
    let style = root.get_styles().get_literal();
    let indent = " ".repeat(column + 4);
    let mut text = String::new();
    for (title, names) in GROUPS {
        text.push_str(&format!("{}\n", heading(root, title)));
        for command in names.iter().filter_map(|name| root.find_subcommand(name)) {
            let about = command.get_about().map(ToString::to_string).unwrap_or_default();
            let about = wrap(&about, width.saturating_sub(indent.len())).join(&format!("\n{indent}"));
            text.push_str(&format!("  {style}{:column$}{style:#}  {about}\n", label(command)));
        }
        text.push('\n');
    }
    text
}

/// The notes and examples of a page, with an empty line after each paragraph.
fn closing_text(command: &Command, width: usize) -> String {
    let source = command.get_after_help().map(ToString::to_string).unwrap_or_default();
    let mut text = String::new();
    for paragraph in source.split("\n\n").filter(|paragraph| !paragraph.is_empty()) {
        let lines: Vec<&str> = paragraph.lines().collect();
        for run in lines.chunk_by(|a, b| !a.starts_with(' ') && !b.starts_with(' ')) {
            let lines = match run {
                [line] if line.starts_with(' ') => example(line, width),
                prose => wrap(&prose.join(" "), width),
            };
            text.extend(lines.into_iter().map(|line| line + "\n"));
        }
        text.push('\n');
    }
    text
}

/// An example, with its description as a shell comment: beside the command if it fits, otherwise above it.
fn example(line: &str, width: usize) -> Vec<String> {
    let Some((command, description)) = line.trim_start().split_once("  ") else {
        return vec![line.to_owned()];
    };
    let description = description.trim_start();
    let beside = format!("{}# {description}", line.strip_suffix(description).unwrap_or(line));
    if beside.chars().count() <= width {
        return vec![beside];
    }
    let comment = wrap(description, width.saturating_sub(4)).into_iter().map(|line| format!("  # {line}"));
    comment.chain([format!("  {command}")]).collect()
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use super::*;
    use crate::definition;

    /// The words of the `musterctl` command in a line of shell, without pipes, redirections and comments.
    fn arguments(line: &str) -> Vec<String> {
        let line = &line[line.find("musterctl ").unwrap()..];
        let (mut words, mut is_quoted) = (vec![String::new()], false);
        for character in line.chars() {
            match character {
                '\'' => is_quoted = !is_quoted,
                '|' | '<' | '>' | ')' | '#' if !is_quoted => break,
                ' ' if !is_quoted => words.push(String::new()),
                other => words.last_mut().unwrap().push(other),
            }
        }
        words.retain(|word| !word.is_empty());
        words
    }

    fn check_examples(command: &Command, path: &[&str], pages: &mut Command) {
        let page = pages.try_get_matches_from_mut(path.iter().chain(&["--help"])).unwrap_err().to_string();
        let source = command.get_after_help().map(ToString::to_string).unwrap_or_default();
        for line in source.lines().filter(|line| line.starts_with(' ')) {
            let typed = line.trim_start().split("  ").next().unwrap();
            assert!(page.lines().any(|line| line.contains(typed)), "'{typed}' is broken in:\n{page}");
        }
        for paragraph in page.replace("\\\n", " ").split("\n\n").filter(|it| it.starts_with("Example")) {
            for line in paragraph.lines().filter(|line| line.contains("musterctl ")) {
                if let Err(error) = pages.try_get_matches_from_mut(arguments(line)) {
                    panic!("{line}\n{error}");
                }
            }
        }
        assert_eq!(page.contains("--no-color"), path.len() == 1, "{page}");
        for sub in command.get_subcommands() {
            check_examples(sub, &[path, &[sub.get_name()]].concat(), pages);
        }
    }

    #[test]
    fn every_example_is_on_one_line_and_parses() {
        check_examples(&definition(), &["musterctl"], &mut with_pages(definition()));
    }

    #[test]
    fn every_command_is_in_one_group() {
        let root = definition();
        let shown: BTreeSet<&str> =
            root.get_subcommands().filter(|it| !it.is_hide_set()).map(Command::get_name).collect();
        let mut grouped: Vec<&str> = GROUPS.iter().flat_map(|(_, names)| names.iter().copied()).collect();
        grouped.sort_unstable();
        assert_eq!(grouped, Vec::from_iter(shown));
    }

    #[test]
    fn prose_is_wrapped_once_and_commands_are_not_wrapped() {
        let command =
            Command::new("a").after_help("one two three\nfour five\n\nExample:\n  a --long-option    do it");
        assert_eq!(
            closing_text(&command, 10),
            "one two\nthree four\nfive\n\nExample:\n  # do it\n  a --long-option\n\n"
        );
        assert!(closing_text(&command, 80).ends_with("\n  a --long-option    # do it\n\n"));
    }
}
