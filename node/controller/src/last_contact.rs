//! Decides whether this node's last contact with a quorum before its restart dates an outage of the whole cluster.

use std::sync::Arc;
use std::time::Duration;

use muster_core::id::NodeId;
use muster_core::state::State;
use muster_core::time::Timestamp;
use tokio::sync::watch;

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

    /// Adds the result of [`confirm_at_own_close`].
    pub(super) fn confirm(&mut self, contact: Option<Timestamp>) {
        self.outage_start = self.outage_start.or(contact);
    }
}

/// Sends the recorded contact to `confirmed` if this node's old session is closed only after the agent has `started`. The cluster
/// has then not run without this node. That evidence disappears with the node's next session, so a node that becomes the leader in
/// a second election must have seen it as a follower.
pub(super) async fn confirm_at_own_close(
    mut recorded: watch::Receiver<Option<Timestamp>>,
    mut states: watch::Receiver<Arc<State>>,
    me: NodeId,
    started: Timestamp,
    confirmed: watch::Sender<Option<Timestamp>>,
) {
    let Some(contact) = *recorded.borrow() else { return };
    let closed_at = |state: &State| {
        let lost = state.nodes.get(&me)?.lost.as_ref()?;
        (lost.since > contact).then_some(lost.since)
    };

    let observe = async {
        let state = states.wait_for(|state| closed_at(state).is_some()).await;
        if state.is_ok_and(|state| closed_at(&state) >= Some(started)) {
            confirmed.send_replace(Some(contact));
        }

        // The result stands until the recorded contact is withdrawn.
        std::future::pending::<()>().await;
    };
    tokio::select! {
        biased;
        _withdrawn = recorded.wait_for(Option::is_none) => {}
        () = observe => {}
    }
    confirmed.send_replace(None);
}

#[cfg(test)]
mod tests {
    use muster_core::id::Revision;
    use muster_core::state::node::{Lost, LostCause};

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

    #[tokio::test]
    async fn a_follower_confirms_the_date_only_if_its_session_outlasted_its_absence() {
        const STARTED: Timestamp = Timestamp(80_000);
        for (closed_at, expected) in [(81_000, Some(RECORDED)), (52_000, None)] {
            let mut state = crate::agents::tests::cluster(&[Some(0)]).0;
            let me = *state.nodes.keys().next().unwrap();
            let states = watch::Sender::new(Arc::new(state.clone()));
            let recorded = watch::Sender::new(Some(RECORDED));
            let (confirm, confirmed) = watch::channel(None);
            let task = tokio::spawn(confirm_at_own_close(
                recorded.subscribe(),
                states.subscribe(),
                me,
                STARTED,
                confirm,
            ));

            // An older loss is replayed, the old session is closed, and a new one is opened.
            for since in [Some(40_000), Some(closed_at), None] {
                let lost = since.map(|since| Lost { since: Timestamp(since), cause: LostCause::Silent });
                state.nodes.get_mut(&me).unwrap().lost = lost;
                states.send_replace(Arc::new(state.clone()));
                tokio::task::yield_now().await;
            }
            assert_eq!(*confirmed.borrow(), expected);

            recorded.send_replace(None);
            task.await.unwrap();
            assert_eq!(*confirmed.borrow(), None);
        }
    }

    #[test]
    fn a_node_that_was_off_while_the_cluster_ran_dates_no_outage() {
        assert_eq!(outage_start(&[(199, Some(48_000)), (200, None), (201, Some(55_000))]), None);
        assert_eq!(outage_start(&[(200, Some(90_000))]), None);
    }
}
