//! The codes and logins of a local dashboard. They exist only in this process, as hashes.

use std::collections::VecDeque;
use std::time::Duration;

use blake3::Hash;
use tokio::time::Instant;
use tokio_util::sync::{CancellationToken, DropGuard};

/// The time for which a link can be used.
pub const CODE_LIFETIME: Duration = Duration::from_secs(60);
/// The most logins, and the most unused codes. A new one replaces the oldest.
const MAX_LOCAL_LOGINS: usize = 64;

struct Entry {
    hash: Hash,
    ended: CancellationToken,
    _end_on_removal: DropGuard,
}

/// Codes and logins, oldest first. Hashes are compared in constant time.
#[derive(Default)]
pub(super) struct Logins {
    codes: VecDeque<(Hash, Instant)>,
    logins: VecDeque<Entry>,
}

fn push_bounded<T>(queue: &mut VecDeque<T>, item: T) {
    if queue.len() >= MAX_LOCAL_LOGINS {
        queue.pop_front();
    }
    queue.push_back(item);
}

impl Logins {
    pub(super) fn add_code(&mut self, code: &str, now: Instant) {
        push_bounded(&mut self.codes, (blake3::hash(code.as_bytes()), now + CODE_LIFETIME));
    }

    /// Exchanges `code` for a login with `token`. Returns `false` if the code is unknown, used or expired.
    pub(super) fn redeem(&mut self, code: &str, token: &str, now: Instant) -> bool {
        let code = blake3::hash(code.as_bytes());
        let position = self.codes.iter().position(|(hash, expires)| *hash == code && now < *expires);
        if position.and_then(|position| self.codes.remove(position)).is_none() {
            return false;
        }
        let hash = blake3::hash(token.as_bytes());
        let ended = CancellationToken::new();
        push_bounded(&mut self.logins, Entry { hash, _end_on_removal: ended.clone().drop_guard(), ended });
        true
    }

    /// Returns a token that is cancelled when this login ends, or `None` if there is no such login.
    pub(super) fn find(&self, token: &str) -> Option<CancellationToken> {
        let token = blake3::hash(token.as_bytes());
        self.logins.iter().find(|login| login.hash == token).map(|login| login.ended.child_token())
    }

    pub(super) fn remove(&mut self, token: &str) {
        let token = blake3::hash(token.as_bytes());
        self.logins.retain(|login| login.hash != token);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_code_works_once_and_only_within_its_lifetime() {
        let (mut logins, now) = (Logins::default(), Instant::now());
        logins.add_code("a", now);
        logins.add_code("b", now);
        assert!(logins.find("a").is_none(), "a code is not a token");
        assert!(logins.redeem("a", "first", now));
        assert!(!logins.redeem("a", "second", now));
        assert!(!logins.redeem("b", "third", now + CODE_LIFETIME));
        assert!(logins.find("first").is_some() && logins.find("second").is_none());
    }

    #[test]
    fn the_oldest_login_ends_at_the_limit() {
        let (mut logins, now) = (Logins::default(), Instant::now());
        let mut sessions = Vec::new();
        for token in (0..=MAX_LOCAL_LOGINS).map(|number| number.to_string()) {
            logins.add_code("code", now);
            assert!(logins.redeem("code", &token, now));
            sessions.push(logins.find(&token).unwrap());
        }
        assert!(sessions[0].is_cancelled() && !sessions[1].is_cancelled());
    }
}
