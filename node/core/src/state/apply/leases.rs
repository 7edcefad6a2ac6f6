//! Commands that change the lease terms of open sessions (LEASES.md R15, R16), or record their contact (R25, R26) and
//! their suspensions (R29).

use super::{Applied, Effect};
use crate::event::{Event, EventKind};
use crate::id::{Epoch, NodeId, SessionId};
use crate::lease::rules::Sound;
use crate::lease::terms::{LeaseTiming, MAX_LEASE_MS, PauseWindow, Terms};
use crate::refusal::Refusal;
use crate::scheduler::span;
use crate::state::State;
use crate::state::pause::{LeaseCommand, MAX_REASON_BYTES, Pause};
use crate::state::session::{Contact, Suspension};
use crate::time::Timestamp;

impl State {
    pub(super) fn change_leases(&mut self, command: &LeaseCommand, events: &mut Vec<Event>) -> Applied {
        match command {
            LeaseCommand::Pause { length_ms, reason } => self.start_pause(*length_ms, reason, events),
            LeaseCommand::Resume { expired } => Ok(self.resume(*expired, events)),
            LeaseCommand::Retime(sessions) => Ok(self.retime(sessions, events)),
            LeaseCommand::Settle(confirmed) => Ok(self.settle(confirmed)),
            LeaseCommand::AwaitHosts(true) => self.await_hosts(),
            LeaseCommand::AwaitHosts(false) => Ok(self.stop_awaiting_hosts()),
            LeaseCommand::NoteContact { overdue, heard } => Ok(self.note_contact(overdue, heard, events)),
            LeaseCommand::DeferClose { session, last_heartbeat } => {
                self.defer_close(*session, *last_heartbeat, events)
            }
            LeaseCommand::CancelDeferral(session) => Ok(self.cancel_deferral(*session)),
            LeaseCommand::NoteRestart { node, session, guard_exited } => {
                self.note_restart(*node, *session, *guard_exited, events)
            }
            LeaseCommand::NoteSuspension { node, session, duration_ms } => {
                self.note_suspension(*node, *session, *duration_ms, events)
            }
        }
    }

    /// R25. There is no event, because a host that stays silent is reported as lost a moment later.
    fn note_contact(
        &mut self,
        overdue: &[SessionId],
        heard: &[SessionId],
        events: &mut Vec<Event>,
    ) -> Effect {
        let mut effect = Effect::NONE;

        for (ids, contact) in [(overdue, Contact::Overdue), (heard, Contact::Heard)] {
            for id in ids {
                let Some(session) = self.sessions.get_mut(id) else { continue };

                // The session of a restarted host (R26) already counts as overdue, and keeps its mark.
                let was_heard = session.contact == Contact::Heard;
                let is_heard = contact == Contact::Heard;
                if was_heard != is_heard {
                    session.contact = contact;
                    self.report_return(*id, events);
                    effect = Effect::TOPOLOGY;
                }
            }
        }
        effect
    }

    /// R26. A report about a session whose heartbeats arrive comes from a clone, and has no effect.
    fn note_restart(
        &mut self,
        node: NodeId,
        id: SessionId,
        guard_exited: bool,
        events: &mut Vec<Event>,
    ) -> Applied {
        let epoch = Epoch(self.revision.0);
        let session = self.sessions.get_mut(&id).filter(|session| session.node == node);
        let session = session.ok_or(Refusal::NoSuchSession(id))?;

        // Only the proven exit of the previous guard shortens a lease: the report alone may come from a clone.
        let terms = session.current_terms();
        let shortens = guard_exited && terms.may_exceed_ttl();
        let is_repeated = session.contact == Contact::Restarted && !shortens;
        if session.contact == Contact::Heard || is_repeated {
            return Ok(Effect::NONE);
        }

        session.contact = Contact::Restarted;
        if shortens {
            session.terms = Some(Terms { epoch, ..Terms::initial(terms.timing) });
            let message = format!(
                "the previous guard of node {} has exited: session {id} expires after the normal lease",
                self.name_of(node)
            );
            let event = self.node_event(EventKind::LeasesChanged, node, message);
            events.push(event.with("lease_ttl_ms", terms.timing.ttl_ms));
        }
        Ok(Effect::TOPOLOGY)
    }

    /// R29. The scheduler does not read the record, so the topology is unchanged.
    fn note_suspension(
        &mut self,
        node: NodeId,
        id: SessionId,
        duration_ms: u64,
        events: &mut Vec<Event>,
    ) -> Applied {
        let ended = self.now;
        let session = self.sessions.get_mut(&id).filter(|session| session.node == node);
        let session = session.ok_or(Refusal::NoSuchSession(id))?;
        session.last_suspension = Some(Suspension { ended, duration_ms });

        let length = match duration_ms / 1000 {
            0 => format!("{duration_ms} ms"),
            seconds => format!("{seconds}.{} s", duration_ms % 1000 / 100),
        };
        let message = format!("node {} resumed its tasks after a suspension of {length}", self.name_of(node));
        let event = self.node_event(EventKind::NodeResumed, node, message);
        events.push(event.with("session", id).with("duration_ms", duration_ms));
        Ok(Effect::CHANGED)
    }

    fn start_pause(&mut self, length_ms: u32, reason: &str, events: &mut Vec<Event>) -> Applied {
        let refuse = |why: &str| Err(Refusal::Pause(why.to_owned()));
        if length_ms == 0 {
            return refuse("its length is zero");
        }
        if length_ms > MAX_LEASE_MS {
            return refuse("the maximum length is one hour; pause again to extend it");
        }
        if reason.len() > MAX_REASON_BYTES {
            return refuse("the reason is longer than 256 bytes");
        }
        if self.membership.is_joint() {
            return refuse("the voters are changing; try again in a few seconds");
        }

        let length = std::time::Duration::from_millis(length_ms.into());
        let window = PauseWindow { until: self.now.plus(length), length_ms };
        // A pause that is extended keeps its start.
        let since = self.pause.as_ref().map_or(self.now, |pause| pause.since);
        self.pause = Some(Pause { since, window, reason: reason.to_owned() });
        self.raise_all_epochs();

        let why = if reason.is_empty() { String::new() } else { format!(": {reason}") };
        let event =
            self.event(EventKind::ClusterPaused, format!("the cluster is paused for {}{why}", span(length)));
        events.push(event.with("until_ms", window.until.0).with("reason", reason));
        Ok(Effect::TOPOLOGY)
    }

    fn resume(&mut self, expired: Option<Timestamp>, events: &mut Vec<Event>) -> Effect {
        let Some(pause) = &self.pause else { return Effect::NONE };

        // The pause may have been extended since the leader saw it expire.
        if expired.is_some_and(|until| until != pause.window.until) {
            return Effect::NONE;
        }

        self.pause = None;
        self.raise_all_epochs();

        let cause = if expired.is_some() { "expired" } else { "operator" };
        let how = if expired.is_some() { "expired" } else { "was ended" };
        events.push(self.event(EventKind::ClusterResumed, format!("the pause {how}")).with("cause", cause));
        Effect::TOPOLOGY
    }

    fn retime(&mut self, sessions: &[SessionId], events: &mut Vec<Event>) -> Effect {
        let Some(cluster) = &self.cluster else { return Effect::NONE };
        let cluster_timing = cluster.timing;
        let timing = LeaseTiming::from(cluster_timing);

        let mut changed = 0_usize;
        for id in sessions {
            if self.sessions.get(id).is_some_and(|session| session.current_terms().timing != timing) {
                self.raise_epoch(*id, Some(timing));
                changed += 1;
            }
        }
        if changed == 0 {
            return Effect::NONE;
        }

        let open = self.sessions.len();
        let message = format!("{changed} of {open} open sessions changed to the timing {cluster_timing}");
        events.push(self.event(EventKind::LeasesChanged, message).with("lease_ttl_ms", timing.ttl_ms));
        Effect::TOPOLOGY
    }

    /// R15: lowers the bound of each session whose guard has confirmed the current epoch.
    fn settle(&mut self, confirmed: &[(SessionId, Epoch)]) -> Effect {
        let mut effect = Effect::NONE;

        for (id, epoch) in confirmed {
            if let Some(terms) = self.sessions.get(id).and_then(|session| session.terms)
                && !terms.is_settled()
                && let Some(settled) = terms.settled::<Sound>(*epoch)
                && let Some(session) = self.sessions.get_mut(id)
            {
                session.terms = Some(settled);
                effect = Effect::TOPOLOGY;
            }
        }
        effect
    }

    pub(super) fn raise_all_epochs(&mut self) {
        for id in self.sessions.clone().keys() {
            self.raise_epoch(*id, None);
        }
    }

    /// Starts a new epoch of one session under the pause in effect, with new timing or with its current one.
    pub(super) fn raise_epoch(&mut self, id: SessionId, timing: Option<LeaseTiming>) {
        let epoch = Epoch(self.revision.0);
        let pause = self.pause.as_ref().map(|pause| pause.window);
        if let Some(session) = self.sessions.get_mut(&id) {
            let terms = session.current_terms();
            session.terms = Some(terms.raised::<Sound>(epoch, timing.unwrap_or(terms.timing), pause));
        }
    }
}
