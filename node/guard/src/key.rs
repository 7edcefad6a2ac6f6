//! The session key.

use std::fmt;

/// The length of a key, in bytes.
pub const KEY_BYTES: usize = 32;

/// The key that authenticates a session's datagrams. The guard generates it and keeps it in memory; voters receive it through the
/// replicated `OpenSession`. It is never written to the host's disk (LEASES.md R1).
#[derive(Clone, PartialEq, Eq)]
pub struct SessionKey(pub [u8; KEY_BYTES]);

impl SessionKey {
    /// Generates a random key.
    ///
    /// # Errors
    /// If the system's random number generator fails.
    pub fn random() -> Result<Self, getrandom::Error> {
        let mut bytes = [0; KEY_BYTES];
        getrandom::fill(&mut bytes)?;
        Ok(Self(bytes))
    }

    /// Parses 64 hexadecimal digits.
    #[must_use]
    pub fn from_hex(digits: &str) -> Option<Self> {
        let mut bytes = [0; KEY_BYTES];
        hex::decode_to_slice(digits, &mut bytes).ok()?;
        Some(Self(bytes))
    }

    /// Returns the key as 64 hexadecimal digits.
    #[must_use]
    pub fn to_hex(&self) -> String {
        hex::encode(self.0.as_slice())
    }

    /// Returns the raw key.
    #[must_use]
    pub const fn as_bytes(&self) -> &[u8; KEY_BYTES] {
        &self.0
    }
}

impl fmt::Debug for SessionKey {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("SessionKey(secret)")
    }
}

/// Serializes the key for the in-memory handover during a guard upgrade. Must not be used for anything else.
pub(crate) mod as_hex {
    use serde::de::Error;
    use serde::{Deserialize, Deserializer, Serializer};

    use super::SessionKey;

    pub(crate) fn serialize<S: Serializer>(key: &SessionKey, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.serialize_str(&key.to_hex())
    }

    pub(crate) fn deserialize<'de, D: Deserializer<'de>>(deserializer: D) -> Result<SessionKey, D::Error> {
        let digits = String::deserialize(deserializer)?;
        SessionKey::from_hex(&digits).ok_or_else(|| D::Error::custom("not a key"))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_key_is_64_hexadecimal_digits() {
        let key = SessionKey([0xa7; KEY_BYTES]);
        assert_eq!(SessionKey::from_hex(&key.to_hex()), Some(key));
        let wrong = ["a7".repeat(KEY_BYTES - 1), "a7".repeat(KEY_BYTES + 1), "+7".repeat(KEY_BYTES)];
        for digits in wrong {
            assert_eq!(SessionKey::from_hex(&digits), None, "{digits}");
        }
    }
}
