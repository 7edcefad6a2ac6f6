//! The syntax of crontab files, as Vixie cron and its descendants read them.

const BLANKS: [char; 2] = [' ', '\t'];

/// A line that is neither empty nor a comment.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Line<'a> {
    /// Sets a variable for the entries that follow.
    Variable {
        /// Its name.
        name: &'a str,
        /// Its value without quotes. cron expands nothing in it.
        value: &'a str,
    },
    /// Schedules a command.
    Entry {
        /// A nickname, or five fields separated by single spaces. It is not validated.
        schedule: String,
        /// The command, preceded by the user in a system crontab. It is not empty.
        rest: &'a str,
    },
    /// Anything else.
    Invalid(&'a str),
}

/// The lines of a crontab, with their numbers.
pub fn lines(text: &str) -> impl Iterator<Item = (usize, Line<'_>)> {
    let numbered = (1..).zip(text.lines().map(|line| line.trim_start_matches(BLANKS)));
    numbered
        .filter(|(_, line)| !line.is_empty() && !line.starts_with('#'))
        .map(|(number, line)| (number, variable(line).or_else(|| entry(line)).unwrap_or(Line::Invalid(line))))
}

fn variable(line: &str) -> Option<Line<'_>> {
    let (name, value) = line.split_once('=')?;
    let name = unquoted(name);
    (!name.is_empty() && !name.contains(BLANKS)).then(|| Line::Variable { name, value: unquoted(value) })
}

fn unquoted(text: &str) -> &str {
    let text = text.trim_matches(BLANKS);
    ['"', '\''].into_iter().find_map(|quote| text.strip_prefix(quote)?.strip_suffix(quote)).unwrap_or(text)
}

fn entry(line: &str) -> Option<Line<'_>> {
    // In cronie, a leading hyphen turns off logging.
    let mut rest = line.strip_prefix('-').unwrap_or(line);
    if !rest.starts_with(|c: char| c.is_ascii_digit() || matches!(c, '*' | '@' | '~')) {
        return None;
    }
    let mut fields = Vec::new();
    for _ in 0..if rest.starts_with('@') { 1 } else { 5 } {
        let (field, after) = first_word(rest)?;
        fields.push(field);
        rest = after;
    }
    Some(Line::Entry { schedule: fields.join(" "), rest })
}

/// Splits off the first word. Returns `None` if nothing follows it.
#[must_use]
pub fn first_word(text: &str) -> Option<(&str, &str)> {
    let (word, rest) = text.split_once(BLANKS)?;
    Some((word, rest.trim_start_matches(BLANKS))).filter(|(_, rest)| !rest.is_empty())
}

/// The command of an entry after `%` has been interpreted.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Command {
    /// The text for the shell.
    pub script: String,
    /// Its standard input: empty, or ending in a newline.
    pub input: String,
}

impl Command {
    /// Splits at the first `%` that is not escaped. Further ones end the lines of the input.
    #[must_use]
    pub fn parse(text: &str) -> Self {
        let mut command = Self::default();
        let mut chars = text.chars().peekable();
        while let Some(c) = chars.next().filter(|c| *c != '%') {
            let escaped = chars.next_if(|next| c == '\\' && matches!(next, '%' | '\\'));
            command.script.push(escaped.unwrap_or(c));
        }
        // In the input, a backslash escapes only `%`.
        while let Some(c) = chars.next() {
            let escaped = chars.next_if(|next| c == '\\' && *next == '%');
            command.input.push(escaped.unwrap_or(if c == '%' { '\n' } else { c }));
        }
        if !command.input.is_empty() && !command.input.ends_with('\n') {
            command.input.push('\n');
        }
        command
    }
}
