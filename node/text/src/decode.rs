//! Decodes a file's bytes to text.

use std::borrow::Cow;

use super::ParseError;

const UTF8_MARK: &[u8] = b"\xEF\xBB\xBF";

/// Decodes a file's bytes from UTF-8 or UTF-16, removes a byte order mark, and converts line endings to line feeds.
///
/// # Errors
/// The first line that is not valid text.
pub fn decode(bytes: &[u8]) -> Result<String, ParseError> {
    let text = match (marked_utf16(bytes), bytes) {
        (Some(text), _) => text?,
        // Without a byte order mark: no text that is read here has NUL as its first or second character.
        (None, [first, 0, ..]) if *first != 0 => utf16(bytes, u16::from_le_bytes)?,
        (None, [0, second, ..]) if *second != 0 => utf16(bytes, u16::from_be_bytes)?,
        (None, _) => utf8(bytes.strip_prefix(UTF8_MARK).unwrap_or(bytes))?.to_owned(),
    };
    Ok(match (text.contains('\r'), text.contains('\n')) {
        (true, true) => text.replace("\r\n", "\n"),
        (true, false) => text.replace('\r', "\n"),
        (false, _) => text,
    })
}

/// Removes a byte order mark, and converts the value to UTF-8 if the mark was UTF-16's. All else, including line endings, is
/// kept.
#[must_use]
pub fn without_mark(bytes: &[u8]) -> Cow<'_, [u8]> {
    match marked_utf16(bytes) {
        Some(Ok(text)) => Cow::Owned(text.into_bytes()),
        Some(Err(_)) | None => Cow::Borrowed(bytes.strip_prefix(UTF8_MARK).unwrap_or(bytes)),
    }
}

fn utf8(bytes: &[u8]) -> Result<&str, ParseError> {
    std::str::from_utf8(bytes).map_err(|error| {
        let (before, rest) = bytes.split_at(error.valid_up_to());
        let line = before.iter().filter(|byte| **byte == b'\n').count() + 1;
        let byte = rest.first().copied().unwrap_or_default();
        ParseError::at(line, format!("is not UTF-8 text (byte 0x{byte:02X}); save the file as UTF-8"))
    })
}

fn marked_utf16(bytes: &[u8]) -> Option<Result<String, ParseError>> {
    match bytes {
        [0xFF, 0xFE, text @ ..] => Some(utf16(text, u16::from_le_bytes)),
        [0xFE, 0xFF, text @ ..] => Some(utf16(text, u16::from_be_bytes)),
        _ => None,
    }
}

fn utf16(bytes: &[u8], unit: fn([u8; 2]) -> u16) -> Result<String, ParseError> {
    let (pairs, rest) = bytes.as_chunks::<2>();
    // A trailing half of a code unit is invalid.
    let cut = (!rest.is_empty()).then_some(0xD800);
    let mut text = String::with_capacity(pairs.len());
    for letter in char::decode_utf16(pairs.iter().map(|pair| unit(*pair)).chain(cut)) {
        let Ok(letter) = letter else {
            let line = text.matches('\n').count() + 1;
            return Err(ParseError::at(
                line,
                "starts as UTF-16 but is not valid UTF-16 text; save the file as UTF-8",
            ));
        };
        text.push(letter);
    }
    Ok(text)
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
        for written in [text.to_owned(), text.replace('\n', "\r\n"), text.replace('\n', "\r")] {
            let marked = format!("\u{feff}{written}");
            for bytes in [
                written.as_bytes().to_vec(),
                marked.as_bytes().to_vec(),
                utf16_of(&marked, u16::to_le_bytes),
                utf16_of(&marked, u16::to_be_bytes),
                utf16_of(&written, u16::to_le_bytes),
                utf16_of(&written, u16::to_be_bytes),
            ] {
                assert_eq!(decode(&bytes).as_deref(), Ok(text), "{bytes:?}");
            }
        }
        assert_eq!(decode(b"").as_deref(), Ok(""));
    }

    #[test]
    fn invalid_encoding_is_reported_with_its_line() {
        let wrong = decode(b"a\nb = \"gr\xFCn\"\n").unwrap_err();
        let expected = "is not UTF-8 text (byte 0xFC); save the file as UTF-8";
        assert_eq!((wrong.line, wrong.to_string().as_str()), (2, expected));
        for cut in [&b"\xFF\xFEa\0\n\0\x00\xD8"[..], b"\xFF\xFEa\0\n\0b"] {
            assert_eq!(decode(cut).unwrap_err().line, 2);
        }
    }

    #[test]
    fn a_value_loses_only_its_byte_order_mark() {
        assert_eq!(&*without_mark(b"\xEF\xBB\xBFpass\r\nword\r\n"), b"pass\r\nword\r\n");
        assert_eq!(&*without_mark(&utf16_of("\u{feff}pässe\r\n", u16::to_le_bytes)), "pässe\r\n".as_bytes());
        for kept in [&b"\xEF\xBB"[..], b"\xFF\xFEp", b"pass\xFF", b""] {
            assert_eq!(&*without_mark(kept), kept);
        }
    }
}
