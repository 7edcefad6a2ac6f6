//! Records in the state which sessions are overdue, so that nothing is placed under them (LEASES.md R25).

use muster_base::clock;
use muster_core::command::Command;
use muster_core::id::SessionId;
use muster_core::state::State;
use muster_core::state::pause::LeaseCommand;
use muster_core::state::session::{Contact, Session};
use tokio::time::Instant;

use super::{Controller, Leading, PROPOSAL_REPEAT, Proposed};

/// The state of one leadership.
#[derive(Debug)]
pub(super) struct Contacts {
    /// The start of the leadership and its last log index then, until the sessions up to that index are accounted for.
    inherited: Option<(Instant, u64)>,
    /// The last note that was proposed, and when.
    proposed: Option<(LeaseCommand, Instant)>,
}

impl Controller {
    pub(super) fn note_contacts(&self, leading: &mut Leading, state: &State) {
        let detector = &leading.detector;
        if let Some(note) = leading.contacts.due_note(clock::monotonic(), state, |id| detector.is_heard(id)) {
            self.propose(Proposed::Contact, Command::Lease(note));
        }
    }
}

impl Contacts {
    pub(super) fn new(now: Instant, last_log_index: u64) -> Self {
        Self { inherited: Some((now, last_log_index)), proposed: None }
    }

    /// Returns the note that brings the state up to date, unless the same one was proposed a moment ago.
    fn due_note(
        &mut self,
        now: Instant,
        state: &State,
        is_heard: impl Fn(SessionId) -> Option<bool>,
    ) -> Option<LeaseCommand> {
        let mut overdue = Vec::new();
        let mut heard = Vec::new();
        for session in state.sessions.values() {
            let is_recorded_as_heard = session.contact == Contact::Heard;
            match is_heard(session.id) {
                Some(false) if is_recorded_as_heard => overdue.push(session.id),
                Some(true) if !is_recorded_as_heard => heard.push(session.id),
                Some(_) | None => {}
            }
        }
        if overdue.is_empty() && heard.is_empty() {
            return None;
        }

        let note = LeaseCommand::NoteContact { overdue, heard };
        if self.proposed.as_ref().is_some_and(|(last, at)| *last == note && now - *at < PROPOSAL_REPEAT) {
            return None;
        }

        self.proposed = Some((note.clone(), now));
        Some(note)
    }

    /// Whether each session from before this leadership has been heard or is recorded as overdue. If the voters disagree
    /// about a session, the wait ends after its TTL. The plans of failovers do not wait.
    pub(super) fn allow_planning(
        &mut self,
        now: Instant,
        state: &State,
        is_heard: impl Fn(SessionId) -> Option<bool>,
    ) -> bool {
        let Some((since, last_log_index)) = self.inherited else { return true };

        let is_unknown = |session: &Session| {
            // A session's ID is the log index that opened it.
            let is_inherited = session.id.0 <= last_log_index;
            is_inherited
                && session.contact == Contact::Heard
                && is_heard(session.id) != Some(true)
                && (now - since).as_millis() < u128::from(session.current_terms().timing.ttl_ms)
        };
        let waits = state.sessions.values().any(is_unknown);

        // The part of the log that is not applied yet may open more sessions.
        if !waits && state.revision.0 >= last_log_index {
            self.inherited = None;
        }
        !waits
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;

    const SILENT: SessionId = SessionId(102);

    fn cluster() -> State {
        crate::agents::tests::cluster(&[Some(0); 2]).0
    }

    #[test]
    fn a_new_leader_plans_only_when_every_earlier_session_is_accounted_for() {
        let (mut state, start) = (cluster(), clock::monotonic());
        let allows = |state: &State, last_log_index, after_ms, verdict| {
            let is_heard = |id| if id == SILENT { verdict } else { Some(true) };
            Contacts::new(start, last_log_index).allow_planning(
                start + Duration::from_millis(after_ms),
                state,
                is_heard,
            )
        };
        assert!(!allows(&state, 200, 0, None));
        assert!(!allows(&state, 200, 400, Some(false)), "the note is not applied yet");
        assert!(allows(&state, 200, 0, Some(true)));
        assert!(allows(&state, 101, 0, None), "the session was opened under this leader");
        assert!(allows(&state, 200, 1000, None), "the wait is bounded");
        state.sessions.get_mut(&SILENT).unwrap().contact = Contact::Overdue;
        assert!(allows(&state, 200, 400, Some(false)));
    }

    #[test]
    fn contact_is_recorded_only_on_change() {
        let (mut state, now) = (cluster(), clock::monotonic());
        let mut contacts = Contacts::new(now, 0);
        let mut note = |state: &State, verdict| {
            contacts.due_note(now, state, |id| if id == SILENT { verdict } else { Some(true) })
        };

        assert_eq!(
            note(&state, Some(false)),
            Some(LeaseCommand::NoteContact { overdue: vec![SILENT], heard: vec![] })
        );
        assert_eq!(note(&state, Some(false)), None, "it was just proposed");
        state.sessions.get_mut(&SILENT).unwrap().contact = Contact::Restarted;
        assert_eq!(note(&state, None), None);
        assert_eq!(
            note(&state, Some(true)),
            Some(LeaseCommand::NoteContact { overdue: vec![], heard: vec![SILENT] })
        );
    }
}
