//! Reads the configuration files of other cluster managers.

use std::io::{Error, ErrorKind, Read};
use std::path::Path;

/// The maximum size of a file. It is several times that of a large CIB with its status section.
const MAX_SOURCE_BYTES: u64 = 16 << 20;

/// Reads a text file, and normalizes its line endings.
pub fn read(path: &Path) -> std::io::Result<String> {
    let mut bytes = Vec::new();
    let length = std::fs::File::open(path)?.take(MAX_SOURCE_BYTES + 1).read_to_end(&mut bytes)?;
    if !u64::try_from(length).is_ok_and(|length| length <= MAX_SOURCE_BYTES) {
        return Err(Error::new(ErrorKind::FileTooLarge, "the file is larger than 16 MiB"));
    }
    muster_text::decode(&bytes).map_err(|wrong| Error::new(ErrorKind::InvalidData, wrong.with_line()))
}
