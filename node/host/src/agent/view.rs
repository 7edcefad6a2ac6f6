//! The agent's view of its guard.

use muster_core::id::{BootId, SessionId};
use muster_guard::protocol::{Enforcement, Event, LeasePhase, Welcome};

/// The guard, as its last welcome and the events since then show it.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct GuardView {
    /// The guard's boot ID; `None` while disconnected.
    pub boot: Option<BootId>,
    /// Version of its program; empty before the first connection.
    pub program: String,
    /// The guard's enforcement capabilities; `None` before the first connection.
    pub enforcement: Option<Enforcement>,
    /// The session that it holds or held last.
    pub session: Option<SessionId>,
    /// The phase of that session's lease.
    pub phase: LeasePhase,
}

impl GuardView {
    /// Builds the view from a welcome.
    #[must_use]
    pub fn of(welcome: &Welcome) -> Self {
        Self {
            boot: Some(welcome.guard_boot),
            program: welcome.program.clone(),
            enforcement: Some(welcome.enforcement),
            session: welcome.lease.session,
            phase: welcome.lease.phase,
        }
    }

    /// Applies a lease event, and ignores other events. Returns whether the view changed.
    pub fn take(&mut self, event: &Event) -> bool {
        let Event::LeasePhase { session, phase } = event else { return false };
        let latest = (Some(*session), *phase);
        let changed = (self.session, self.phase) != latest;
        (self.session, self.phase) = latest;
        changed
    }

    /// The session under which exclusive tasks may run now.
    #[must_use]
    pub fn valid_session(&self) -> Option<SessionId> {
        if self.boot.is_some() && self.phase == LeasePhase::Valid { self.session } else { None }
    }

    /// Whether tasks were frozen when the guard was last heard (R29). The session may become valid again.
    #[must_use]
    pub fn is_suspended(&self) -> bool {
        self.phase == LeasePhase::Suspended
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn guard_view_reports_only_changes() {
        let mut view = GuardView::default();
        let phase = |session, phase| Event::LeasePhase { session: SessionId(session), phase };
        let events =
            [(1, LeasePhase::Valid), (1, LeasePhase::Valid), (2, LeasePhase::Valid), (2, LeasePhase::Ended)];
        let news = events.map(|(session, at)| view.take(&phase(session, at)));
        assert_eq!(news, [true, false, true, true]);
        assert_eq!((view.session, view.phase), (Some(SessionId(2)), LeasePhase::Ended));
    }
}
