//! Sets the cluster time back after a wall clock was ahead.

use std::sync::Arc;

use super::Effect;
use crate::command::TokenGrant;
use crate::event::{Event, EventKind};
use crate::scheduler::span;
use crate::state::State;
use crate::state::ingress::orders::backoff;
use crate::state::slot::Phase;
use crate::time::Timestamp;

impl State {
    pub(super) fn correct_clock(&mut self, to: Timestamp, events: &mut Vec<Event>) -> Effect {
        let wrong = self.now;
        if to >= wrong {
            return Effect::NONE;
        }
        self.now = to;
        self.clock_corrected = self.revision;

        // A token keeps its remaining lifetime, and an expired one stays expired.
        let valid = self.tokens.values().filter(|token| token.expires > wrong);
        let shift =
            |token: &TokenGrant| TokenGrant { expires: to.plus(token.expires.since(wrong)), ..token.clone() };
        self.tokens = valid.map(|token| (token.id.clone(), shift(token))).collect();
        self.restart_future_timers();
        self.restart_future_schedules();
        // The backoff of a certificate order keeps its remaining time.
        update_all(&mut self.ingress.hosts, |managed| {
            let remaining = managed.next_order.since(wrong).max(backoff(managed.attempts));
            Arc::make_mut(managed).next_order = managed.next_order.min(to.plus(remaining));
        });
        // A pause keeps its remaining time too.
        if let Some(pause) = &mut self.pause {
            pause.window.until = to.plus(pause.window.until.since(wrong));
            self.raise_all_epochs();
        }
        let message = format!(
            "the cluster time was {} ahead of the voters' clocks and was set back",
            span(wrong.since(to))
        );
        events.push(self.event(EventKind::ClockCorrected, message));
        Effect::TOPOLOGY
    }

    /// A timer that started in the future would delay its action until then. Dates that are only displayed stay as recorded.
    pub(super) fn restart_future_timers(&mut self) {
        let now = self.now;
        let clamp = |since: &mut Timestamp| *since = now.min(*since);
        update_all(&mut self.nodes, |node| {
            node.lost.iter_mut().for_each(|lost| clamp(&mut lost.since));
            node.drain.iter_mut().for_each(|drain| clamp(&mut drain.since));
            node.reboot.iter_mut().for_each(|reboot| clamp(&mut reboot.since));
        });
        update_all(&mut self.sessions, |session| {
            clamp(&mut session.opened);
            session.deferred_close.iter_mut().for_each(|deferred| clamp(&mut deferred.since));
            session.agent_gone.iter_mut().for_each(clamp);
        });
        update_all(&mut self.slots, |slot| {
            slot.vacant_since.iter_mut().for_each(clamp);
            slot.failures.iter_mut().for_each(|failure| clamp(&mut failure.at));
            slot.crashes.iter_mut().filter_map(|crashes| crashes.up_since.as_mut()).for_each(clamp);
            for placement in &mut slot.placements {
                clamp(&mut placement.since);
                clamp(&mut placement.observed.since);
                if let Phase::Revoking { since, .. } | Phase::Orphaned { since } = &mut placement.phase {
                    clamp(since);
                }
            }
        });
    }
}

fn update_all<K: Ord + Clone, V: Clone>(table: &mut imbl::OrdMap<K, V>, update: impl Fn(&mut V)) {
    for key in table.clone().keys() {
        table.get_mut(key).into_iter().for_each(&update);
    }
}
