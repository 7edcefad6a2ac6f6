//! The text of bearer tokens, logins and login codes: `musterapi1.REVISION.SECRET`.
//!
//! The secret has 256 random bits, and only its hash leaves the process that generates it. The revision is that of the
//! log entry that stored the hash. It lets an agent distinguish a token that it has not learned about yet from an
//! invalid one, without contacting the leader.

use muster_core::id::Revision;

use crate::error::CertificateError;

/// Identifies the format, also to secret scanners.
const PREFIX: &str = "musterapi1";
/// The length of a secret in hexadecimal digits.
const SECRET_DIGITS: usize = 64;

/// The secret of a new token.
pub struct Secret(String);

impl std::fmt::Debug for Secret {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("Secret(..)")
    }
}

impl Secret {
    /// Generates a secret.
    ///
    /// # Errors
    /// The system's random number generator failed.
    pub fn generate() -> Result<Self, CertificateError> {
        let mut bytes = [0; SECRET_DIGITS / 2];
        let filled = crate::verifier::provider().secure_random.fill(&mut bytes);
        filled.map_err(|error| CertificateError::not_made(rustls::Error::from(error)))?;
        Ok(Self(hex::encode(bytes.as_slice())))
    }

    /// Returns the hash that the cluster stores.
    #[must_use]
    pub fn hash(&self) -> [u8; 32] {
        hash(&self.0)
    }

    /// Returns the token, given the revision that stored the hash.
    #[must_use]
    pub fn token(&self, revision: Revision) -> String {
        format!("{PREFIX}.{}.{}", revision.0, self.0)
    }
}

/// A well-formed token that a client has presented.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Presented {
    /// The revision in which the token claims to have been created.
    pub revision: Revision,
    /// The hash of its secret.
    pub hash: [u8; 32],
}

impl Presented {
    /// Parses a token. Only the spelling of [`Secret::token`] is accepted.
    #[must_use]
    pub fn parse(token: &str) -> Option<Self> {
        let (digits, secret) = token.strip_prefix(PREFIX)?.strip_prefix('.')?.split_once('.')?;
        let revision = digits.parse::<u64>().ok().filter(|revision| revision.to_string() == digits)?;
        let is_secret = secret.len() == SECRET_DIGITS
            && secret.bytes().all(|digit| matches!(digit, b'0'..=b'9' | b'a'..=b'f'));
        is_secret.then(|| Self { revision: Revision(revision), hash: hash(secret) })
    }
}

/// Returns the stored hash of a token, or `None` if it is malformed.
#[must_use]
pub fn hash_of(token: &str) -> Option<[u8; 32]> {
    Presented::parse(token).map(|token| token.hash)
}

fn hash(secret: &str) -> [u8; 32] {
    *blake3::hash(secret.as_bytes()).as_bytes()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_token_is_read_back_and_secrets_differ() {
        let secret = Secret::generate().unwrap();
        for revision in [0, 4711, u64::MAX].map(Revision) {
            assert_eq!(
                Presented::parse(&secret.token(revision)),
                Some(Presented { revision, hash: secret.hash() })
            );
        }
        assert_ne!(secret.hash(), Secret::generate().unwrap().hash());
    }

    #[test]
    fn no_insertion_deletion_or_substitution_gives_the_same_token() {
        let token = Secret("0123456789abcdef".repeat(4)).token(Revision(4711));
        let original = Presented::parse(&token);
        assert!(original.is_some());
        for at in 0..token.len() {
            let (before, from, after) = (&token[..at], &token[at..], &token[at + 1..]);
            assert_ne!(Presented::parse(&format!("{before}{after}")), original);
            for other in ('\0'..='\u{7f}').chain(['é', '٣']) {
                for edited in [
                    format!("{before}{other}{from}"),
                    format!("{before}{other}{after}"),
                    format!("{token}{other}"),
                ] {
                    assert!(edited == token || Presented::parse(&edited) != original, "{edited:?}");
                }
            }
        }
    }
}
