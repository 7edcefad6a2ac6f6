//! Derives request IDs from an `Idempotency-Key`, so that every agent gives the retry of an HTTP request the same IDs.
//!
//! The replicated state remembers one write for each client ID, so each write of a command gets its own client ID.

use blake3::Hasher;
use muster_core::id::RequestId;
use muster_proto::v1 as pb;

/// Changing this text, or the hashed fields, makes agents of different versions apply a retry twice.
const CONTEXT: &str = "muster idempotency key v1";

/// The identity of one HTTP request across its retries.
#[derive(Clone, Copy, Debug)]
pub struct Idempotency {
    /// A hash of the user and the key.
    key: [u8; 32],
    /// A hash of `key` and the request.
    request: u64,
    has_written: bool,
}

impl Idempotency {
    /// Identifies the command line and input that `user` sent with `key`.
    #[must_use]
    pub fn new(user: &str, key: &[u8], arguments: &[String], input: &[u8]) -> Self {
        let key = hash([user.as_bytes(), key]);
        let request = hash([key.as_slice(), input].into_iter().chain(arguments.iter().map(String::as_bytes)));
        Self { key, request: number(request), has_written: false }
    }

    /// Returns the ID of the next write, whose encoded message is `message`.
    ///
    /// The client ID of the first write depends only on the key, which lets the cluster refuse the key for another request. That
    /// of a later write depends on its content, not its position: a retry of `secret set --restart` may find fewer services.
    pub(super) fn next_id(&mut self, message: impl FnOnce() -> Vec<u8>) -> pb::RequestId {
        let is_first = !std::mem::replace(&mut self.has_written, true);
        let client = if is_first { self.key } else { hash([self.key.as_slice(), &message()]) };
        pb::RequestId { client: number(client).max(1), seq: self.request | RequestId::KEYED }
    }
}

fn hash<'a>(fields: impl IntoIterator<Item = &'a [u8]>) -> [u8; 32] {
    let mut hasher = Hasher::new_derive_key(CONTEXT);
    // Hashing each field first keeps the boundaries between them.
    for field in fields {
        hasher.update(blake3::hash(field).as_bytes());
    }
    hasher.finalize().into()
}

fn number(hash: [u8; 32]) -> u64 {
    u64::from_le_bytes(std::array::from_fn(|at| hash[at]))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn ids(user: &str, key: &str, argument: &str, writes: &[&str]) -> Vec<pb::RequestId> {
        let mut request = Idempotency::new(user, key.as_bytes(), &[argument.to_owned()], b"");
        writes.iter().map(|write| request.next_id(|| write.as_bytes().to_vec())).collect()
    }

    #[test]
    fn a_retry_with_fewer_writes_keeps_their_ids() {
        let (first, retry) = (ids("u", "k", "x", &["set", "a", "b"]), ids("u", "k", "x", &["set", "b"]));
        assert_eq!(retry, [first[0], first[2]]);
        assert_ne!(first[1].client, first[2].client);
    }

    #[test]
    fn a_key_belongs_to_one_user_and_one_request() {
        let first = |user, key, argument| ids(user, key, argument, &[argument])[0];
        assert_ne!(first("ab", "c", "x").client, first("a", "bc", "x").client);
        assert_eq!(first("u", "k", "x").client, first("u", "k", "y").client);
        assert_ne!(first("u", "k", "x").seq, first("u", "k", "y").seq);
    }
}
