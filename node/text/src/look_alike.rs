//! Detects Unicode characters that resemble quotes and spaces, which word processors, web pages and chat clients insert.

/// The delimiter of a code block in Markdown.
const FENCE: &str = "```";

/// Describes the first look-alike character outside quotes in a line.
pub(crate) fn found(line: &str) -> Option<String> {
    if line.trim_start().starts_with(FENCE) {
        return Some(format!("{FENCE} is a Markdown code fence; remove the line"));
    }
    outside_quotes(line).chars().find_map(|letter| quote(letter).or_else(|| space(letter)))
}

/// Describes the first character outside quotes in a line that resembles a space.
#[must_use]
pub fn found_space(line: &str) -> Option<String> {
    outside_quotes(line).chars().find_map(space)
}

fn quote(letter: char) -> Option<String> {
    let right = match letter {
        '“' | '”' | '„' | '‟' | '«' | '»' => '"',
        '‘' | '’' | '‚' | '‛' | '‹' | '›' => '\'',
        _ => return None,
    };
    Some(format!("{letter} is a typographic quote; write {right}"))
}

fn space(letter: char) -> Option<String> {
    let code = u32::from(letter);
    match letter {
        '\u{a0}' | '\u{2007}' | '\u{202f}' => {
            Some(format!("found a no-break space (U+{code:04X}); replace it with a plain space"))
        }
        '\u{200b}'..='\u{200f}' | '\u{2060}' | '\u{feff}' => {
            Some(format!("found an invisible character (U+{code:04X}); remove it"))
        }
        other if other.is_whitespace() && !other.is_ascii() => {
            Some(format!("found a special space (U+{code:04X}); replace it with a plain space"))
        }
        _ => None,
    }
}

/// The line without its strings and its comment.
fn outside_quotes(line: &str) -> String {
    let mut bare = String::new();
    let mut open = None;
    for letter in line.chars() {
        match (open, letter) {
            (Some(quote), _) if letter == quote => open = None,
            (Some(_), _) => {}
            (None, '"' | '\'') => open = Some(letter),
            (None, '#') => break,
            (None, _) => bare.push(letter),
        }
    }
    bare
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn look_alike_characters_are_reported_only_outside_quotes() {
        assert_eq!(found("name = “web”").as_deref(), Some("“ is a typographic quote; write \""));
        assert_eq!(
            found("\u{a0} a = 1").as_deref(),
            Some("found a no-break space (U+00A0); replace it with a plain space")
        );
        for fine in ["a = \"“\u{a0}\" # ”", "a = '’'", "grün = 1", ""] {
            assert_eq!(found(fine), None, "{fine}");
        }
    }
}
