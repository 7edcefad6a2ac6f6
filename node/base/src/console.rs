//! Prints the messages of one-shot commands, with control characters escaped.

/// Escapes control characters that a terminal would interpret, because names and reasons come from other hosts.
#[must_use]
pub fn shown(text: &str) -> String {
    let is_obeyed = |c: char| c.is_control() && c != '\n';
    text.chars().map(|c| if is_obeyed(c) { c.escape_unicode().to_string() } else { c.to_string() }).collect()
}

/// Prints a message of a one-shot command to standard output.
pub fn print_line(text: &str) {
    use std::io::Write;
    // A closed stdout must not fail a command that has succeeded.
    let _written = writeln!(std::io::stdout(), "{}", shown(text));
}

/// Prints a note to standard error.
pub fn note(text: &str) {
    use std::io::Write;
    let _written = writeln!(std::io::stderr(), "note: {}", shown(text));
}
