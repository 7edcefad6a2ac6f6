//! Escapes control characters in text from users, tasks and unauthenticated clients before it reaches the terminal.
//!
//! An escape sequence could hide or forge a line, and a line break could forge a table row.

use std::borrow::Cow;
use std::fmt::Write;

/// The text on one line, with all terminal control characters escaped.
pub fn one_line(text: &str) -> Cow<'_, str> {
    if text.chars().any(is_terminal_control) { Cow::Owned(shown(text, false)) } else { Cow::Borrowed(text) }
}

/// Escapes a whole page of output, keeping its line breaks and colours, which this program added.
pub fn page(text: &str) -> Cow<'_, str> {
    if text.chars().any(|c| is_terminal_control(c) && c != '\n') {
        Cow::Owned(paged(text))
    } else {
        Cow::Borrowed(text)
    }
}

/// Escapes a task's log line. Colours and tabs are kept, and colours are reset at its end.
pub fn log_line(text: &str) -> Cow<'_, str> {
    if !text.chars().any(|c| is_terminal_control(c) && c != '\t') {
        return Cow::Borrowed(text);
    }
    let mut line = shown(text, true);
    if line.contains('\x1b') {
        line.push_str("\x1b[0m");
    }
    Cow::Owned(line)
}

/// Removes the colour sequences from a task's output.
pub fn without_colours(text: &str) -> String {
    let mut plain = String::with_capacity(text.len());
    let mut rest = text;
    while let Some(c) = rest.chars().next() {
        let colour = colour_length(rest);
        if colour == 0 {
            plain.push(c);
        }
        rest = &rest[colour.max(c.len_utf8())..];
    }
    plain
}

/// Escapes the terminal control characters that the JSON encoder leaves, without changing the value.
pub fn json(text: &str) -> Cow<'_, str> {
    let is_left = |c: char| !c.is_ascii_control() && is_terminal_control(c) || c == '\x7f';
    if !text.contains(is_left) {
        return Cow::Borrowed(text);
    }
    let escaped = |c: char| if is_left(c) { format!("\\u{:04x}", u32::from(c)) } else { c.to_string() };
    Cow::Owned(text.chars().map(escaped).collect())
}

/// Whether a terminal interprets this character instead of drawing it, or reorders others because of it.
fn is_terminal_control(c: char) -> bool {
    c.is_control()
        || matches!(c, '\u{2028}' | '\u{2029}' | '\u{202a}'..='\u{202e}' | '\u{2066}'..='\u{2069}' | '\u{feff}')
}

fn paged(text: &str) -> String {
    let lines: Vec<String> = text.split('\n').map(|line| shown(line, true)).collect();
    lines.join("\n")
}

fn shown(text: &str, keeps_colours: bool) -> String {
    let mut out = String::with_capacity(text.len() + 8);
    let mut rest = text;
    while let Some(c) = rest.chars().next() {
        let colour = if keeps_colours { colour_length(rest) } else { 0 };
        if colour > 0 {
            out.push_str(&rest[..colour]);
            rest = &rest[colour..];
            continue;
        }
        rest = &rest[c.len_utf8()..];
        match c {
            '\t' if keeps_colours => out.push(c),
            '\n' => out.push_str("\\n"),
            '\r' => out.push_str("\\r"),
            '\t' => out.push_str("\\t"),
            c if is_terminal_control(c) => {
                // Writing to a string cannot fail.
                write!(out, "\\u{{{:x}}}", u32::from(c)).ok();
            }
            c => out.push(c),
        }
    }
    out
}

/// The length of the colour sequence at the start of the text: `ESC [ numbers m`.
fn colour_length(text: &str) -> usize {
    let Some(rest) = text.strip_prefix("\x1b[") else { return 0 };
    let numbers = rest.bytes().take_while(|b| b.is_ascii_digit() || *b == b';').count();
    if rest.as_bytes().get(numbers) == Some(&b'm') { "\x1b[".len() + numbers + 1 } else { 0 }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn terminal_control_characters_are_escaped() {
        assert_eq!(one_line("zone=a ü 日本"), "zone=a ü 日本");
        assert_eq!(one_line("a\x1b[2Jb\nc\td\r"), "a\\u{1b}[2Jb\\nc\\td\\r");
        assert_eq!(one_line("\u{9b}2J \u{202e}x\x07\x7f"), "\\u{9b}2J \\u{202e}x\\u{7}\\u{7f}");
        assert_eq!(one_line("\x1b[31mred"), "\\u{1b}[31mred");
    }

    #[test]
    fn a_page_keeps_its_lines_and_colours_only() {
        assert_eq!(page("\x1b[1;31mlost\x1b[0m  n1\nn2\n"), "\x1b[1;31mlost\x1b[0m  n1\nn2\n");
        assert_eq!(page("a\x1b]0;title\x07\nb\x1b[3A"), "a\\u{1b}]0;title\\u{7}\nb\\u{1b}[3A");
    }

    #[test]
    fn json_keeps_its_value() {
        let value = serde_json::json!({ "a": "\u{9b}2J\u{7f}\u{202e}ü\n" });
        let text = value.to_string();
        assert!(!json(&text).contains(is_terminal_control));
        assert_eq!(serde_json::from_str::<serde_json::Value>(&json(&text)).unwrap(), value);
    }

    #[test]
    fn a_tasks_line_keeps_colours_which_end_with_it() {
        assert_eq!(log_line("a\tb"), "a\tb");
        assert_eq!(log_line("\x1b[32mok"), "\x1b[32mok\x1b[0m");
        assert_eq!(log_line("10%\r20%\x1b[2K"), "10%\\r20%\\u{1b}[2K");
        assert_eq!(log_line("\x1b[32;"), "\\u{1b}[32;");
    }
}
