//! The secrets of one login attempt.
//!
//! The agent stores nothing for a pending login, so unauthenticated requests cannot displace real ones. The browser holds a
//! random cookie with a deadline, and the state, nonce and PKCE verifier are derived from it with a key that only this
//! process knows. The provider ensures that each authorization code is used once.

use std::time::Duration;

use base64::Engine;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use muster_core::time::Timestamp;

/// The time that a user has to log in at the provider.
pub(super) const ATTEMPT_TIMEOUT: Duration = Duration::from_secs(10 * 60);

/// One login attempt.
pub(super) struct Attempt {
    key: [u8; 32],
    /// `DEADLINE.RANDOM`.
    pub(super) cookie: String,
}

impl Attempt {
    pub(super) fn begin(key: [u8; 32], random: &str, now: Timestamp) -> Self {
        Self { key, cookie: format!("{}.{random}", now.plus(ATTEMPT_TIMEOUT).0) }
    }

    /// Returns the attempt if `state` was issued together with `cookie` and has not expired.
    pub(super) fn resume(key: [u8; 32], cookie: &str, state: &str, now: Timestamp) -> Option<Self> {
        let deadline: u64 = cookie.split_once('.')?.0.parse().ok()?;
        let attempt = Self { key, cookie: cookie.to_owned() };
        // Hashes are compared in constant time.
        let is_authentic = blake3::Hash::from_hex(state).ok()? == attempt.derive("state");
        (is_authentic && now.0 < deadline).then_some(attempt)
    }

    fn derive(&self, purpose: &str) -> blake3::Hash {
        blake3::keyed_hash(&self.key, format!("{purpose}:{}", self.cookie).as_bytes())
    }

    pub(super) fn state(&self) -> String {
        self.derive("state").to_string()
    }

    pub(super) fn nonce(&self) -> String {
        self.derive("nonce").to_string()
    }

    pub(super) fn code_verifier(&self) -> String {
        self.derive("verifier").to_string()
    }

    pub(super) fn code_challenge(&self) -> String {
        URL_SAFE_NO_PAD.encode(ring::digest::digest(&ring::digest::SHA256, self.code_verifier().as_bytes()))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const KEY: [u8; 32] = [1; 32];
    const NOW: Timestamp = Timestamp(1000);

    #[test]
    fn a_state_is_valid_only_with_its_cookie_and_key_and_until_its_deadline() {
        let (own, other) = (Attempt::begin(KEY, "a", NOW), Attempt::begin(KEY, "b", NOW));
        let (state, late) = (own.state(), NOW.plus(ATTEMPT_TIMEOUT));
        assert_eq!(Attempt::resume(KEY, &own.cookie, &state, NOW).unwrap().nonce(), own.nonce());
        assert!(Attempt::resume(KEY, &other.cookie, &state, NOW).is_none());
        assert!(Attempt::resume([2; 32], &own.cookie, &state, NOW).is_none());
        assert!(Attempt::resume(KEY, &own.cookie, &state, late).is_none());
        assert!(Attempt::resume(KEY, &format!("9{}", own.cookie), &state, late).is_none());
        assert!(own.code_verifier() != state && own.code_verifier() != own.nonce());
    }
}
