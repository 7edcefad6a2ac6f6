//! Generates request IDs for writes whose caller supplied none. The agent retries a write when the leader does not
//! respond; without an ID the retry would be applied as a second write, possibly after another client's write.
//!
//! The replicated state remembers only the last request of each client. Each write in flight therefore uses its own
//! client ID, which a later write reuses once it has finished.

use std::sync::{Arc, Mutex, PoisonError};

use muster_core::id::RequestId;

/// The request ids of an agent.
#[derive(Clone, Debug, Default)]
pub struct RequestIds {
    /// The next id of every client that is not in use. Its length is at most the peak number of concurrent writes.
    free: Arc<Mutex<Vec<RequestId>>>,
}

/// The id of one write, held while the write is in progress.
#[derive(Debug)]
pub struct HeldRequestId {
    id: RequestId,
    ids: RequestIds,
}

impl RequestIds {
    /// Returns an id that no other write has. If the random number generator fails, the id is empty, and a retry may be applied
    /// twice.
    #[must_use]
    pub fn take(&self) -> HeldRequestId {
        let free = self.free.lock().unwrap_or_else(PoisonError::into_inner).pop();
        let new = || RequestId { client: getrandom::u64().unwrap_or_default(), seq: 1 };
        HeldRequestId { id: free.unwrap_or_else(new), ids: self.clone() }
    }
}

impl HeldRequestId {
    #[must_use]
    pub fn id(&self) -> RequestId {
        self.id
    }
}

impl Drop for HeldRequestId {
    /// Whatever the outcome of the write, a late copy of it is refused once the next sequence number has been applied.
    fn drop(&mut self) {
        let next = RequestId { seq: self.id.seq + 1, ..self.id };
        self.ids.free.lock().unwrap_or_else(PoisonError::into_inner).push(next);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn concurrent_writes_get_distinct_clients_and_reuse_raises_the_sequence() {
        let ids = RequestIds::default();
        let (a, b) = (ids.take(), ids.take());
        assert_ne!(a.id().client, b.id().client);
        let first = a.id();
        drop(a);
        let again = ids.take();
        assert_eq!((again.id().client, again.id().seq), (first.client, first.seq + 1));
        assert_ne!(again.id().client, b.id().client);
    }
}
