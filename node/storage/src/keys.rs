//! The key files. They have their own subdirectory of the data directory, which backups must exclude so that a leaked
//! backup is useless.
//!
//! ```text
//! keys/storage    encrypts this node's snapshots
//! keys/secrets    encrypts secrets; only on Raft members
//! ```

use std::path::{Path, PathBuf};

use zeroize::Zeroizing;

use super::{FileError, durable};
use crate::seal::{KEY_BYTES, SealError, SealingKey};

const DIRECTORY: &str = "keys";
const STORAGE: &str = "storage";

/// Why the key of this node's storage can't be used.
#[derive(Debug, thiserror::Error)]
pub enum KeyError {
    /// A file operation failed.
    #[error(transparent)]
    File(#[from] FileError),
    /// A new key cannot be generated.
    #[error(transparent)]
    Seal(#[from] SealError),
    /// The file's content is invalid.
    #[error("{} is damaged: restore this file, or move the data directory away and join again as a new node", .0.display())]
    Damaged(PathBuf),
}

/// The directory of keys.
#[must_use]
pub fn directory(data_dir: &Path) -> PathBuf {
    data_dir.join(DIRECTORY)
}

/// Creates the directory of a key file.
pub fn create_directory(file: &Path) -> Result<(), FileError> {
    durable::create_directory(file.parent().unwrap_or(file))
}

/// Returns the key of this node's storage, and generates one if there is none.
///
/// # Errors
/// [`KeyError`].
pub fn storage_key(data_dir: &Path) -> Result<SealingKey, KeyError> {
    let path = directory(data_dir).join(STORAGE);
    match std::fs::read_to_string(&path) {
        Ok(text) => {
            let text = Zeroizing::new(text);
            from_hex(text.trim_end()).ok_or(KeyError::Damaged(path))
        }
        Err(error) if error.kind() == std::io::ErrorKind::NotFound => {
            create_directory(&path)?;
            let key = SealingKey::generate()?;
            let mut text = Zeroizing::new(String::new());
            write_hex(&mut text, &key);
            durable::replace_file(&path, text.as_bytes())?;
            Ok(key)
        }
        Err(error) => Err(FileError::of("read", path)(error).into()),
    }
}

/// Appends the key to `text` as hexadecimal digits.
pub fn write_hex(text: &mut String, key: &SealingKey) {
    // Reserve once, because a string that grows leaves copies of the key in memory.
    text.reserve(2 * KEY_BYTES + 1);
    text.push_str(&Zeroizing::new(hex::encode(key.bytes())));
}

/// Parses a key from hexadecimal digits.
pub fn from_hex(digits: &str) -> Option<SealingKey> {
    let mut bytes = Zeroizing::new([0; KEY_BYTES]);
    hex::decode_to_slice(digits, bytes.as_mut_slice()).ok()?;
    SealingKey::from_bytes(bytes.as_slice())
}
