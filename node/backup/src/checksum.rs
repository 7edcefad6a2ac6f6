//! The size and SHA-256 checksum of an encrypted file, as `sha256sum` prints it.

use ring::digest::{Context, SHA256};

/// The size and checksum of a file.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Digest {
    /// The size in bytes.
    pub bytes: u64,
    /// The SHA-256 checksum in hexadecimal.
    pub sha256: String,
}

/// Computes a [`Digest`] incrementally.
#[derive(Clone)]
pub struct Checksum {
    context: Context,
    bytes: u64,
}

impl Default for Checksum {
    fn default() -> Self {
        Self { context: Context::new(&SHA256), bytes: 0 }
    }
}

impl Checksum {
    /// The digest of `bytes`.
    #[must_use]
    pub fn of(bytes: &[u8]) -> Digest {
        let mut checksum = Self::default();
        checksum.update(bytes);
        checksum.digest()
    }

    /// Adds the next part of the file.
    pub fn update(&mut self, bytes: &[u8]) {
        self.context.update(bytes);
        self.bytes += bytes.len() as u64;
    }

    /// The number of bytes so far.
    #[must_use]
    pub fn bytes(&self) -> u64 {
        self.bytes
    }

    /// The digest of the bytes so far.
    #[must_use]
    pub fn digest(&self) -> Digest {
        let sha256 = hex::encode(self.context.clone().finish());
        Digest { bytes: self.bytes, sha256 }
    }
}
