//! Signs webhooks according to the Standard Webhooks specification.

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use muster_cluster::secrets::{self, Keyring};
use muster_core::id::SecretName;
use muster_core::state::State;
use ring::hmac;
use zeroize::Zeroizing;

/// The optional prefix of a key.
const KEY_PREFIX: &str = "whsec_";
/// The size of the shortest key that the specification allows.
const MIN_KEY_BYTES: usize = 24;
/// The maximum number of keys in one secret. A rotation needs two.
const MAX_KEYS: usize = 4;

/// The keys of a webhook. Each of them signs every request.
pub(super) struct SigningKeys(Vec<hmac::Key>);

impl SigningKeys {
    /// Reads the keys from a secret. An error names the cause and the remedy, and never contains the value.
    pub fn open(state: &State, keyring: &Keyring, name: &SecretName) -> Result<Self, String> {
        let remedy = |verb: &str| {
            format!("run: echo \"{KEY_PREFIX}$(openssl rand -base64 32)\" | musterctl secret {verb} {name}")
        };
        let missing = || format!("secret {name} does not exist; {}", remedy("create"));
        let secret = state.secrets.get(name).ok_or_else(missing)?;
        let value = secrets::open(state, keyring, name, secret).map_err(|error| error.to_string())?;
        Self::parse(&value).map_err(|why| format!("secret {name} {why}; {}", remedy("set")))
    }

    /// Parses keys that are separated by white space.
    fn parse(value: &[u8]) -> Result<Self, String> {
        let mut keys = Vec::new();
        for word in value.split(u8::is_ascii_whitespace).filter(|word| !word.is_empty()) {
            let encoded = word.strip_prefix(KEY_PREFIX.as_bytes()).unwrap_or(word);
            let key = Zeroizing::new(STANDARD.decode(encoded).map_err(|_| "is not a signing key in base64")?);
            if key.len() < MIN_KEY_BYTES {
                return Err(format!("holds a signing key of fewer than {MIN_KEY_BYTES} bytes"));
            }
            keys.push(hmac::Key::new(hmac::HMAC_SHA256, &key));
        }
        if !(1..=MAX_KEYS).contains(&keys.len()) {
            return Err(format!("must hold between 1 and {MAX_KEYS} signing keys"));
        }
        Ok(Self(keys))
    }

    /// Returns the value of the header `webhook-signature`. `seconds` is the Unix time of the attempt.
    pub fn sign(&self, id: &str, seconds: u64, body: &str) -> String {
        let content = format!("{id}.{seconds}.{body}");
        let sign = |key| format!("v1,{}", STANDARD.encode(hmac::sign(key, content.as_bytes())));
        self.0.iter().map(sign).collect::<Vec<_>>().join(" ")
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const KEY: &str = "whsec_AAECAwQFBgcICQoLDA0ODxAREhMUFRYX";
    /// Computed with the Python package `standardwebhooks`.
    const SIGNATURE: &str = "v1,w5x4zr5Ytkz9iWB8DIRikEdtVrFBN7iRcgvFBdjj05c=";

    fn sign(value: &str) -> Result<String, String> {
        Ok(SigningKeys::parse(value.as_bytes())?.sign("c-7.0", 1_700_000_000, "{}"))
    }

    #[test]
    fn every_key_signs_as_the_reference_library_does() {
        assert_eq!(sign(KEY).unwrap(), SIGNATURE);
        assert_eq!(sign(&format!("{KEY}\n{}", &KEY[6..])).unwrap(), format!("{SIGNATURE} {SIGNATURE}"));
    }

    #[test]
    fn short_malformed_missing_and_surplus_keys_are_refused() {
        for value in ["", " ", "whsec_", "whsec_AAAA", "correct-horse", &[KEY; MAX_KEYS + 1].join(" ")] {
            assert!(sign(value).is_err(), "{value}");
        }
    }
}
