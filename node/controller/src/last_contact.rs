//! Decides whether this node's last contact with a quorum before its restart dates an outage of the whole cluster.

use std::time::Duration;

use muster_core::id::NodeId;
use muster_core::state::State;
use muster_core::time::Timestamp;

/// A node whose session is newer than its recorded contact by more than this may have been off while the cluster ran.
const CONTACT_SLACK: Duration = Duration::from_secs(10);

/// The state of one leadership.
#[derive(Debug, Default)]
pub(super) struct LastContact {
    /// The recorded contact and the last log index at the start of the leadership, until that index is applied.
    pending: Option<(Timestamp, u64)>,
    /// The recorded contact, unless the cluster has run without this node.
    pub(super) outage_start: Option<Timestamp>,
}

impl LastContact {
    pub(super) fn new(recorded: Option<Timestamp>, last_log_index: u64) -> Self {
        Self { pending: recorded.map(|at| (at, last_log_index)), outage_start: None }
    }

    /// A crash can lose the commit index, so the entry that opened or closed this node's session may be applied only after the
    /// election. A state with later entries cannot revoke the date, because this leader closes its own old session too.
    pub(super) fn update(&mut self, state: &State, me: NodeId) {
        let Some((at, last_log_index)) = self.pending else { return };
        let was_alive = state.session_of(me).is_some_and(|session| session.opened <= at.plus(CONTACT_SLACK));
        if was_alive || state.revision.0 <= last_log_index {
            self.outage_start = was_alive.then_some(at);
        }
        if state.revision.0 >= last_log_index {
            self.pending = None;
        }
    }
}

#[cfg(test)]
mod tests {
    use muster_core::id::Revision;

    use super::*;

    const RECORDED: Timestamp = Timestamp(50_000);
    const LAST_LOG_INDEX: u64 = 200;

    /// Each step has a revision, and the time at which the leader's session was opened, if it has one.
    fn outage_start(steps: &[(u64, Option<u64>)]) -> Option<Timestamp> {
        let mut contact = LastContact::new(Some(RECORDED), LAST_LOG_INDEX);
        for &(revision, opened) in steps {
            let mut state =
                State { revision: Revision(revision), ..crate::agents::tests::cluster(&[Some(0)]).0 };
            let (id, me) = state.sessions.values().map(|session| (session.id, session.node)).next().unwrap();
            match opened {
                Some(at) => state.sessions.get_mut(&id).unwrap().opened = Timestamp(at),
                None => state.sessions.clear(),
            }
            contact.update(&state, me);
        }
        contact.outage_start
    }

    #[test]
    fn a_session_that_is_applied_after_the_election_dates_the_outage() {
        assert_eq!(outage_start(&[(199, None), (200, Some(48_000))]), Some(RECORDED));
    }

    #[test]
    fn the_date_outlasts_the_leaders_own_session() {
        assert_eq!(outage_start(&[(200, Some(48_000)), (201, None), (202, Some(90_000))]), Some(RECORDED));
        assert_eq!(outage_start(&[(199, Some(48_000)), (201, None)]), Some(RECORDED), "applied in one batch");
    }

    #[test]
    fn a_node_that_was_off_while_the_cluster_ran_dates_no_outage() {
        assert_eq!(outage_start(&[(199, Some(48_000)), (200, None), (201, Some(55_000))]), None);
        assert_eq!(outage_start(&[(200, Some(90_000))]), None);
    }
}
