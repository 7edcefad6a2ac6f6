//! Parses unit files according to systemd.syntax(7).

/// One setting of a unit file.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Setting {
    /// Without its brackets.
    pub section: String,
    pub key: String,
    pub value: String,
}

/// All settings of a file, in order.
///
/// # Errors
/// The first invalid line, with its number from 1.
pub fn settings(text: &str) -> Result<Vec<Setting>, (usize, String)> {
    let mut all = Vec::new();
    let mut section = String::new();
    for (at, line) in joined(text) {
        if let Some(name) = line.strip_prefix('[').and_then(|rest| rest.trim_end().strip_suffix(']')) {
            name.clone_into(&mut section);
            continue;
        }
        let Some((key, value)) = line.split_once('=') else {
            if !section.is_empty() && !line.starts_with('[') {
                // systemd ignores the line. It is reported like a setting that Muster does not know.
                all.push(Setting { section: section.clone(), key: format!("line {at}"), value: line });
                continue;
            }
            return Err((at, format!("'{line}' is neither a [Section] nor KEY=VALUE")));
        };
        if section.is_empty() {
            return Err((at, format!("'{}' appears before the first [Section]", key.trim())));
        }
        let key = key.trim().to_owned();
        let value = value.trim().to_owned();
        all.push(Setting { section: section.clone(), key, value });
    }
    Ok(all)
}

/// The lines, without comments and empty ones. A line that ends in a backslash continues on the next line that is not a comment,
/// and a space replaces the backslash.
fn joined(text: &str) -> Vec<(usize, String)> {
    let mut all = Vec::new();
    let mut open: Option<(usize, String)> = None;
    for (at, line) in text.lines().enumerate() {
        let begins = line.trim_start();
        if begins.starts_with(['#', ';']) || (begins.is_empty() && open.is_none()) {
            continue;
        }

        let (start, before) = open.take().unwrap_or((at + 1, String::new()));
        let backslashes = line.trim_end().bytes().rev().take_while(|byte| *byte == b'\\').count();
        match line.trim_end().strip_suffix('\\') {
            Some(rest) if backslashes % 2 == 1 => open = Some((start, format!("{before}{rest} "))),
            _ => all.push((start, format!("{before}{line}").trim().to_owned())),
        }
    }
    all.extend(open.map(|(start, line)| (start, line.trim().to_owned())));
    all
}

/// One word of a value.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Word {
    /// Without its quotes and escapes.
    pub text: String,
    /// Whether any of it was quoted or escaped, in which case it is not a `;` that separates commands.
    pub is_quoted: bool,
}

/// Splits a value at white space. C escapes are recognised inside and outside quotes; any other backslash is kept.
///
/// # Errors
/// If a quote is not closed.
pub fn words(value: &str) -> Result<Vec<Word>, String> {
    let mut all = Vec::new();
    let mut letters = value.chars().peekable();
    loop {
        while letters.next_if(|c| c.is_whitespace()).is_some() {}
        let Some(first) = letters.peek().copied() else { return Ok(all) };
        let mut quote = Some(first).filter(|c| matches!(c, '"' | '\''));
        if quote.is_some() {
            letters.next();
        }
        let mut word = Word { text: String::new(), is_quoted: quote.is_some() };
        loop {
            match letters.next() {
                None if quote.is_some() => return Err("a quote is not closed".to_owned()),
                None => break,
                Some(c) if Some(c) == quote => quote = None,
                Some(c) if quote.is_none() && c.is_whitespace() => break,
                Some(c @ ('"' | '\'')) if quote.is_none() => {
                    quote = Some(c);
                    word.is_quoted = true;
                }
                Some('\\') => {
                    let mut ahead = letters.clone();
                    word.is_quoted = true;
                    match escaped(&mut ahead) {
                        Some(c) => {
                            word.text.push(c);
                            letters = ahead;
                        }
                        None => word.text.push('\\'),
                    }
                }
                Some(c) => word.text.push(c),
            }
        }
        all.push(word);
    }
}

/// Decodes the escape sequence that follows a backslash.
fn escaped(letters: &mut std::iter::Peekable<std::str::Chars<'_>>) -> Option<char> {
    let kind = letters.next()?;
    let mut number = |digits: usize, base: u32, begun: Option<char>| {
        let mut text: String = begun.into_iter().collect();
        while text.len() < digits {
            text.push(letters.next_if(|c| c.is_digit(base))?);
        }
        char::from_u32(u32::from_str_radix(&text, base).ok()?)
    };
    match kind {
        'a' => Some('\u{7}'),
        'b' => Some('\u{8}'),
        'f' => Some('\u{c}'),
        'n' => Some('\n'),
        'r' => Some('\r'),
        't' => Some('\t'),
        'v' => Some('\u{b}'),
        's' => Some(' '),
        '\\' | '"' | '\'' | ';' => Some(kind),
        'x' => number(2, 16, None),
        'u' => number(4, 16, None),
        'U' => number(8, 16, None),
        '0'..='7' => number(3, 8, Some(kind)),
        _ => None,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn split(value: &str) -> Vec<String> {
        words(value).unwrap().into_iter().map(|word| word.text).collect()
    }

    #[test]
    fn continuation_lines_are_joined_and_comments_skipped() {
        let text = "# a\n[Service]\nExecStart = /bin/a \\\n  one \\\n; not this\n# nor this\n  two\n\n[Install]\nAlias=\n";
        let found = settings(text).unwrap();
        let lines: Vec<String> =
            found.iter().map(|s| format!("{} {}={}", s.section, s.key, s.value)).collect();
        assert_eq!(lines, ["Service ExecStart=/bin/a    one    two", "Install Alias="]);
        // Saved on Windows, and last edited without a line end.
        let odd = settings("[Service]\r\nExecStart=/bin/a \\\r\n  one\r\n\r\n[Install]").unwrap();
        assert_eq!(odd.iter().map(|s| s.value.as_str()).collect::<Vec<_>>(), ["/bin/a    one"]);
        assert_eq!(settings("[Service]\nExecStart\n").unwrap()[0].key, "line 2");
        assert_eq!(settings("[Service]\n[Install\n").unwrap_err().0, 2);
        assert_eq!(settings("\nA=b\n").unwrap_err().0, 2);
    }

    #[test]
    fn words_are_quoted_and_escaped_as_in_the_manual() {
        assert_eq!(
            split(r#"/bin/echo "two words" 'a "b"' c\x20d \101 \u00e4"#),
            ["/bin/echo", "two words", "a \"b\"", "c d", "A", "ä"]
        );
        assert_eq!(split(r#"A=1 "B=two words" 'C=\n'"#), ["A=1", "B=two words", "C=\n"]);
        assert_eq!(split("  "), Vec::<String>::new());
        assert_eq!(split("\"\" x"), ["", "x"]);
        assert_eq!(split(r"'s/\./-/' \x4 \;"), [r"s/\./-/", r"\x4", ";"]);
        assert!(words("\"open").is_err());
    }
}
