//! The parts of an age file that can be examined without a key.

use crate::checksum::Digest;
use crate::error::ReadError;
use crate::format::PADDING_UNIT;

/// The maximum size of the age header: twice the size for 16 post-quantum recipients.
pub(crate) const MAX_HEADER_BYTES: usize = 64 * 1024;

const AGE_PREFIX: &[u8] = b"age-encryption.org/";
const AGE_V1: &[u8] = b"age-encryption.org/v1\n";
const NONCE_BYTES: u64 = 16;
const CHUNK_BYTES: u64 = 64 * 1024;
const TAG_BYTES: u64 = 16;

/// The properties of a backup file that are visible without a key.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Envelope {
    /// Its size and checksum.
    pub digest: Digest,
    /// The number of public keys to which it was encrypted. The file does not name them.
    pub recipients: usize,
}

/// The layout of an age header.
pub(crate) struct AgeHeader {
    bytes: u64,
    pub recipients: usize,
}

impl AgeHeader {
    /// Finds the header in the first [`MAX_HEADER_BYTES`] of a file. The age library, which has no limit, parses it later.
    pub fn find(start: &[u8]) -> Result<Self, ReadError> {
        if start.is_empty() {
            return Err(ReadError::Empty);
        } else if AGE_V1.starts_with(start) {
            return Err(ReadError::Truncated);
        } else if !start.starts_with(AGE_PREFIX) {
            return Err(ReadError::NotAge);
        } else if !start.starts_with(AGE_V1) {
            return Err(ReadError::Corrupt("the first line does not name version 1 of age".to_owned()));
        }

        let mut header = Self { bytes: 0, recipients: 0 };
        for line in start.split_inclusive(|byte| *byte == b'\n') {
            header.bytes += line.len() as u64;
            if line.starts_with(b"--- ") && line.ends_with(b"\n") {
                return Ok(header);
            } else if !line.is_ascii() {
                return Err(ReadError::Corrupt("the age header is invalid".to_owned()));
            } else if line.starts_with(b"-> X25519 ") || line.starts_with(b"-> mlkem768x25519 ") {
                header.recipients += 1;
            }
        }

        if start.len() < MAX_HEADER_BYTES {
            return Err(ReadError::Truncated);
        }
        Err(ReadError::TooLarge { part: "its age header", limit: MAX_HEADER_BYTES as u64 })
    }

    /// Whether a complete backup with this header can have that size.
    pub fn fits(&self, file_bytes: u64) -> bool {
        let payload = file_bytes.saturating_sub(self.bytes + NONCE_BYTES);
        let tags = payload.div_ceil(CHUNK_BYTES + TAG_BYTES) * TAG_BYTES;
        let plaintext = payload.saturating_sub(tags);
        plaintext > 0 && plaintext.is_multiple_of(PADDING_UNIT as u64)
    }
}
