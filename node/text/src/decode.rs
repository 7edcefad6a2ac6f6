//! Decodes a file's bytes to text.

use super::ParseError;

/// Decodes a file in UTF-8, or in UTF-16 with a byte order mark, and converts CRLF to line feeds.
///
/// # Errors
/// The first line that is not valid text.
pub fn decode(bytes: &[u8]) -> Result<String, ParseError> {
    let text = decode_value(bytes)?.replace("\r\n", "\n");
    if text.contains('\r') && !text.contains('\n') {
        return Err(ParseError::at(
            1,
            "ends with a carriage return alone; convert the file with \"tr '\\r' '\\n'\"",
        ));
    }
    Ok(text)
}

/// Like [`decode`], but keeps the line endings, as a secret needs. An error never quotes the content.
///
/// # Errors
/// The first line that is not valid text.
pub fn decode_value(bytes: &[u8]) -> Result<String, ParseError> {
    let (text, encoding, has_errors) = encoding_rs::UTF_8.decode(bytes);
    if has_errors {
        let problem = format!(
            "is not {} text; save the file as UTF-8, for example with 'iconv -f ISO-8859-1 -t UTF-8'",
            encoding.name()
        );
        return Err(ParseError::at(line_of(&text, char::REPLACEMENT_CHARACTER), problem));
    }
    if text.contains('\0') {
        let problem =
            "has a NUL character; if the file is in UTF-16, convert it with 'iconv -f UTF-16 -t UTF-8'";
        return Err(ParseError::at(line_of(&text, '\0'), problem));
    }
    Ok(text.into_owned())
}

/// The number of the first line that has this character.
fn line_of(text: &str, character: char) -> usize {
    text.chars().take_while(|it| *it != character).filter(|it| *it == '\n').count() + 1
}

#[cfg(test)]
mod tests {
    use super::*;

    fn utf16_of(text: &str, bytes: fn(u16) -> [u8; 2]) -> Vec<u8> {
        text.encode_utf16().flat_map(bytes).collect()
    }

    #[test]
    fn every_encoding_and_line_end_gives_the_same_text() {
        let text = "name = \"grün 🦀\"\nb = 1\n";
        for written in [text.to_owned(), text.replace('\n', "\r\n")] {
            let marked = format!("\u{feff}{written}");
            for bytes in [
                written.as_bytes().to_vec(),
                marked.as_bytes().to_vec(),
                utf16_of(&marked, u16::to_le_bytes),
                utf16_of(&marked, u16::to_be_bytes),
            ] {
                assert_eq!(decode(&bytes).as_deref(), Ok(text), "{bytes:?}");
                assert_eq!(decode_value(&bytes).as_ref(), Ok(&written), "{bytes:?}");
            }
        }
        assert_eq!(decode(b"").as_deref(), Ok(""));
    }

    #[test]
    fn other_files_are_refused_with_their_line_and_the_remedy() {
        for (bytes, line, expected) in [
            (
                &b"a\nb = \"gr\xFCn\"\n"[..],
                2,
                "is not UTF-8 text; save the file as UTF-8, for example with 'iconv",
            ),
            (b"\xFF\xFEa\0\n\0\x00\xD8", 2, "is not UTF-16LE text"),
            (b"\xFF\xFEa\0\n\0b", 2, "is not UTF-16LE text"),
            (b"a\0\n\0", 1, "iconv -f UTF-16"),
            (b"a\rb\r", 1, "carriage return alone"),
        ] {
            let wrong = decode(bytes).unwrap_err();
            assert!(wrong.line == line && wrong.problem.contains(expected), "{wrong:?}");
        }
    }
}
