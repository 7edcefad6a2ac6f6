//! Reads the configuration files of other cluster managers.

use std::io::{Error, ErrorKind, Read};
use std::path::Path;

/// The maximum size of a file. It is several times that of a large CIB with its status section.
const MAX_SOURCE_BYTES: u64 = 16 << 20;

/// Reads a text file in UTF-8, UTF-16 or Latin-1, and normalizes its line endings.
pub fn read(path: &Path) -> std::io::Result<String> {
    let mut bytes = Vec::new();
    let length = std::fs::File::open(path)?.take(MAX_SOURCE_BYTES + 1).read_to_end(&mut bytes)?;
    if !u64::try_from(length).is_ok_and(|length| length <= MAX_SOURCE_BYTES) {
        return Err(Error::new(ErrorKind::FileTooLarge, "the file is larger than 16 MiB"));
    }
    // A UTF-8 file can have Latin-1 in a comment, so only the invalid bytes are read as Latin-1.
    let text = muster_text::decode(&bytes).or_else(|_| {
        let mut text = String::new();
        for chunk in bytes.utf8_chunks() {
            text.push_str(chunk.valid());
            text.extend(chunk.invalid().iter().copied().map(char::from));
        }
        muster_text::decode(text.as_bytes())
    });
    let text = text.ok().filter(|text| !text.contains('\0'));
    text.ok_or_else(|| Error::new(ErrorKind::InvalidData, "the file is not text: it contains NUL bytes"))
}
