//! Prints the messages of one-shot commands, with control characters escaped.

/// What a terminal would obey is written out: names and reasons come from other hosts.
#[must_use]
pub fn shown(text: &str) -> String {
    let is_obeyed = |c: char| c.is_control() && c != '\n';
    text.chars().map(|c| if is_obeyed(c) { c.escape_unicode().to_string() } else { c.to_string() }).collect()
}

/// Says something to the person who runs a one-shot command.
pub fn say(text: &str) {
    use std::io::Write;
    // A closed stdout is no reason to fail what was done.
    let _written = writeln!(std::io::stdout(), "{}", shown(text));
}

/// Says something beside what was asked for.
pub fn note(text: &str) {
    use std::io::Write;
    let _written = writeln!(std::io::stderr(), "note: {}", shown(text));
}
