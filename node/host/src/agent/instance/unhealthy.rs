//! Decides when a task that fails its health check is restarted. Until then, it is only reported as unhealthy.

use std::time::Duration;

use muster_core::lifecycle::{TaskEvent, TaskState};
use muster_core::scheduler::span;
use muster_core::spec::Restart;
use muster_core::spec::task::DEFAULT_RESTART_AFTER;
use muster_core::state::slot::InstanceState;
use tokio::time::Instant;

use super::Instance;
use super::life::Life;
use crate::agent::outages::{FAILOVER_LIMIT, NETWORK_LIMIT};

/// The time that a task gets to reconnect after an outage, besides the time for a new series of checks.
const RECONNECT_TIME: Duration = Duration::from_secs(2);

/// The circumstances that delay a restart.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(in crate::agent) struct Holds {
    /// The end of the latest network outage, which may be in the future.
    pub network_until: Option<Instant>,
    /// The same for the failover of a database.
    pub failover_until: Option<Instant>,
    /// The number of the service's instances that are restarted first.
    pub ahead: u32,
}

impl Instance {
    /// Whether a task is unhealthy and has not been restarted for it yet.
    pub fn awaits_restart(&self) -> bool {
        self.life.as_ref().is_some_and(|life| life.deferred_failures().next().is_some())
    }

    /// Replaces the circumstances that delay a restart.
    pub fn take_holds(&mut self, holds: Holds, now: Instant) {
        // Only progress counts, so that a sibling that keeps failing cannot extend the wait without limit.
        if self.is_queue_forming(now)
            || self.shortest_queue.is_none_or(|(shortest, _)| holds.ahead < shortest)
        {
            self.shortest_queue = Some((holds.ahead, now));
        }
        self.holds = holds;
    }

    /// Whether no restart is due yet. Until then, the reports of siblings that have failed at the same time may still arrive.
    fn is_queue_forming(&self, now: Instant) -> bool {
        self.life.as_ref().is_some_and(|life| {
            life.deferred_failures().all(|(task, _)| {
                life.tasks[task].unhealthy_since.is_some_and(|since| now < since + restart_after(life, task))
            })
        })
    }

    /// Passes the failed checks that are due to the life cycle, and sets the wake time for the others.
    pub(super) fn restart_unhealthy(&mut self, now: Instant) {
        let Some(life) = &self.life else { return };
        let times: Vec<_> = life
            .deferred_failures()
            .filter_map(|(task, _)| Some((task, self.restart_time(life, task)?)))
            .collect();
        self.restart_at = times.iter().map(|(_, at)| *at).filter(|at| *at > now).min();
        let Some(life) = &mut self.life else { return };
        for (task, _) in times.into_iter().filter(|(_, at)| *at <= now) {
            let message = life.detailed(format!("task {} is unhealthy", life.spec.tasks[task].name));
            life.on(TaskEvent::Health(task, false), now);
            // The life cycle stops the task before it reports. The instance must not appear healthy in between.
            if let Some(seen) = &mut self.seen {
                seen.state = InstanceState::Unhealthy;
                seen.message = Some(message);
                life.on(TaskEvent::Reported(seen.clone()), now);
            }
        }
    }

    /// The time at which an unhealthy task is restarted; `None` while the cluster is paused.
    pub(super) fn restart_time(&self, life: &Life, task: usize) -> Option<Instant> {
        let spec = &life.spec.tasks[task];
        let since = life.tasks[task].unhealthy_since?;

        // A task that is never restarted is only reported in any case.
        if spec.restart == Restart::Never {
            return Some(since);
        }
        if self.wanted.is_paused {
            return None;
        }
        // A driver's own check does not depend on load or on other services.
        let Some(health) = &spec.health else { return Some(since) };
        let patience = restart_after(life, task);

        // A hung member of a database can be the reason for its failover.
        let failover_until = if life.spec.mode.is_promotable() { None } else { self.holds.failover_until };
        // Repeated outages must not delay the restart without limit.
        let outage_until = (self.holds.network_until.min(Some(since + NETWORK_LIMIT)))
            .max(failover_until.min(Some(since + FAILOVER_LIMIT)));
        let series = health.interval.max(health.timeout).saturating_mul(health.failures);
        let after_outage = patience.max(series.min(DEFAULT_RESTART_AFTER) + RECONNECT_TIME);
        let due = (since + patience).max(outage_until.map_or(since, |until| until + after_outage));
        if patience.is_zero() || self.holds.ahead == 0 {
            return Some(due);
        }

        let (shortest, moved) = self.shortest_queue.unwrap_or((self.holds.ahead, since));
        due.max(moved).checked_add(patience.max(DEFAULT_RESTART_AFTER).saturating_mul(shortest.max(1)))
    }

    /// The status message of an instance with an unhealthy task that has not been restarted yet.
    pub(super) fn deferral_message(&self) -> Option<String> {
        let life = self.life.as_ref()?;
        let (task, why) = life.deferred_failures().next()?;
        let patience = restart_after(life, task);
        let consequence = if self.wanted.is_paused {
            "; it is not restarted while the cluster is paused".to_owned()
        } else if patience.is_zero() {
            String::new()
        } else {
            format!("; it is restarted if that lasts for {}", span(patience))
        };
        Some(format!("task {} is unhealthy ({why}){consequence}", life.spec.tasks[task].name))
    }
}

/// A task that has never been healthy has already had its `start_timeout`.
fn restart_after(life: &Life, task: usize) -> Duration {
    let was_healthy = life.cycle.tasks()[task] == TaskState::Running { healthy: Some(true) };
    match &life.spec.tasks[task].health {
        Some(health) if was_healthy => health.restart_after_in(&life.spec),
        _ => Duration::ZERO,
    }
}
