//! Decides whether a revoked instance drains its connections, and when the drain ends.
//!
//! ```text
//!   revoked ──▶ all nodes have seen it ──▶ clients have dropped it ──▶ no connections are left ──▶ stop
//!           ≤ ROUTING_TIME              SETTLE_TIME                 ≤ the longest `drain`
//! ```
//!
//! A primary with a task of its own, such as the gate of connection poolers, takes the first step even if no port drains.
//!
//! A service that consists of virtual IPs serves through the ingress or the load balancer. It waits for a moment without connections
//! to its addresses, because a move ends the requests in progress. It also waits for the start of the relay of its connection attempts,
//! as does a primary with a virtual IP.
//!
//! Nothing is stored. A restarted agent begins again, and deducts the time since the revocation from `drain`.

use std::collections::BTreeMap;
use std::net::IpAddr;
use std::time::Duration;

use muster_base::routing::ROUTING_TIME;
use muster_core::lifecycle::{Report as Seen, TaskState};
use muster_core::spec::duration::Time;
use muster_core::spec::{Driver, ServedBy, TaskSpec, VipSpec};
use muster_core::state::slot::InstanceState;
use tokio::time::Instant;

use super::life::Life;
use super::{Instance, Placed};
use crate::agent::draining::{Progress, Subject};
use crate::agent::view::GuardView;
use crate::connections::Counts;
use crate::driver::vip::is_front;

/// The time for clients to drop an endpoint: the TTL of DNS answers (1 s), HAProxy's interval between queries (1 s) and a
/// margin. Rendering a file and reloading its task fit into it too.
const SETTLE_TIME: Duration = Duration::from_secs(3);
/// The wait for a moment without connections to the virtual IPs. New connections are served meanwhile.
const ADDRESS_WAIT: Duration = Duration::from_secs(2);
/// The limit of that wait with its extensions. It covers the 5 s for which a load balancer holds a connection, and the backlog.
const ADDRESS_WAIT_MAX: Duration = Duration::from_secs(10);
/// The status message of a draining instance. It is constant, because each change is a log entry.
const DRAINING: &str = "draining connections";

/// Whether a recorded status message is that of a drain. The state has no other sign of one.
fn is_drain_message(message: &str) -> bool {
    // An agent can be upgraded during a drain, so the wording must stay that of the previous release.
    message == DRAINING
}

/// The longest wait for connections, by host port.
type Limits = BTreeMap<u16, Duration>;

/// The drain of one placement.
#[derive(Debug, Default)]
pub(super) enum Drain {
    /// The placement has not been revoked.
    #[default]
    NotStarted,
    Waiting(Wait),
    /// Finished or skipped, with a message if a time limit ended it.
    Ended(Option<String>),
}

/// A drain in progress.
#[derive(Debug)]
pub(super) struct Wait {
    /// When all nodes had seen the revocation. Until that is reported, the time at which the wait for them ends.
    routed_at: Instant,
    /// The time between the revocation and the start of this wait.
    elapsed: Duration,
    /// The latest count, or the reason why there is none.
    counts: Result<Counts, String>,
    /// Until when [`Progress::AddressesReady`] is awaited; `None` once it has come.
    addresses_until: Option<Instant>,
    started_at: Instant,
}

#[derive(Debug, PartialEq, Eq)]
enum Decision {
    WaitUntil(Instant),
    Stop(Option<String>),
}

impl Drain {
    /// Extends the time limits of a drain in progress.
    pub fn postpone(&mut self, duration: Duration) {
        if let Self::Waiting(wait) = self {
            wait.routed_at += duration;
        }
    }

    /// Describes the connections that were left when a time limit ended the drain.
    pub fn timeout_message(&self) -> Option<String> {
        match self {
            Self::Ended(message) => message.clone(),
            Self::NotStarted | Self::Waiting(_) => None,
        }
    }
}

impl Wait {
    fn new(now: Instant, elapsed: Duration) -> Self {
        let counts = Err("the first count has not finished".to_owned());
        Self {
            routed_at: now + ROUTING_TIME,
            elapsed,
            counts,
            addresses_until: Some(now + ADDRESS_WAIT),
            started_at: now,
        }
    }

    fn take(&mut self, progress: Progress, now: Instant) {
        match progress {
            Progress::Routed => self.routed_at = self.routed_at.min(now),
            Progress::Counted(counts) => self.counts = counts,
            Progress::AddressesReady => self.addresses_until = None,
        }
    }

    fn decide(&self, limits: &Limits, now: Instant) -> Decision {
        let settled_at = self.routed_at + SETTLE_TIME;
        if now < settled_at {
            return Decision::WaitUntil(settled_at);
        }
        // A port that cannot be counted may have connections.
        let open =
            |port: &u16| self.counts.as_ref().map_or(1, |counts| counts.get(port).copied().unwrap_or(0));
        let busy = || limits.iter().filter(|(port, _)| open(port) > 0);
        let Some(limit) = busy().map(|(_, limit)| *limit).max() else { return Decision::Stop(None) };
        let deadline = settled_at + limit.saturating_sub(self.elapsed);
        if now < deadline {
            return Decision::WaitUntil(deadline);
        }
        let left = match (&self.counts, busy().map(|(port, _)| open(port)).sum::<u64>()) {
            (Err(why), _) => format!("; its connections could not be counted: {why}"),
            (Ok(_), 1) => " with 1 connection still open".to_owned(),
            (Ok(_), count) => format!(" with {count} connections still open"),
        };
        Decision::Stop(Some(format!("draining timed out after {}{left}", Time(limit))))
    }
}

/// The ports that the instance serves in its role, and that drain.
fn limits(placed: &Placed) -> Limits {
    let mode = placed.spec.mode;
    let is_standby = mode.is_promotable() && placed.primary.is_none();
    let mut limits = Limits::new();
    for port in &placed.spec.named_ports {
        let time = port.drain_time(mode);
        if !time.is_zero() && (port.served_by == ServedBy::Replica) == is_standby {
            let limit = limits.entry(port.port).or_default();
            *limit = time.max(*limit);
        }
    }
    limits
}

/// Whether a task of the primary may make clients connect again when it is stopped. No load balancer must send them back here.
fn awaits_routing(placed: &Placed) -> bool {
    let is_program =
        |task: &TaskSpec| task.only_primary && !matches!(task.driver, Driver::Vip(_) | Driver::Claim(_));
    placed.primary.is_some() && placed.spec.is_balanced() && placed.spec.tasks.iter().any(is_program)
}

/// The virtual IPs of a service that has no other task and no port.
fn front_addresses(placed: &Placed) -> Vec<IpAddr> {
    if is_front(&placed.spec) { placed.spec.vips().map(|vip| vip.address).collect() } else { Vec::new() }
}

/// The announced virtual IPs whose next host already listens when it takes them. Elsewhere, a relayed connection could be refused.
fn relayed_vips(placed: &Placed) -> Vec<VipSpec> {
    let listens_first = placed.primary.is_some() || !front_addresses(placed).is_empty();
    placed.spec.vips().filter(|vip| listens_first && vip.announce).cloned().collect()
}

/// Whether some task is running, and none has been signalled.
fn can_serve(life: &Life) -> bool {
    let tasks = life.cycle.tasks();
    life.given_up.is_none()
        && tasks.iter().any(|task| matches!(task, TaskState::Running { .. }))
        && !tasks.iter().any(|task| matches!(task, TaskState::Stopping { .. }))
}

impl Instance {
    /// Starts, continues or ends the drain of a placement that is to stop. Returns when to check again, or `None` once its tasks
    /// may be stopped. The life cycle takes no step meanwhile, so a task that exits is not restarted.
    pub(super) fn drain(&mut self, now: Instant, view: &GuardView) -> Option<Instant> {
        let planned = self.planned_stop(view);
        let limits = planned.map(limits).unwrap_or_default();
        let waits = planned.is_some_and(awaits_routing);
        let has_addresses = planned
            .is_some_and(|placed| !front_addresses(placed).is_empty() || !relayed_vips(placed).is_empty());
        let is_ready = self.was_ready();
        let life = self.life.as_mut()?;
        if matches!(life.drain, Drain::NotStarted)
            && is_ready
            && (waits || has_addresses || !limits.is_empty())
        {
            life.drain = Drain::Waiting(Wait::new(now, self.wanted.revoked_for));
            if !limits.is_empty() {
                let restarts = life.cycle.restart_count();
                let message = Some(DRAINING.to_owned());
                self.seen = Some(Seen { state: InstanceState::Stopping, restarts, message });
            }
        }
        let decision = match &life.drain {
            Drain::Ended(_) => return None,
            Drain::Waiting(wait) if !limits.is_empty() => wait.decide(&limits, now),
            Drain::Waiting(wait) if waits && now < wait.routed_at => Decision::WaitUntil(wait.routed_at),
            Drain::Waiting(Wait { addresses_until: Some(until), .. }) if has_addresses && now < *until => {
                Decision::WaitUntil(*until)
            }
            Drain::NotStarted | Drain::Waiting(_) => Decision::Stop(None),
        };
        match decision {
            Decision::WaitUntil(at) => Some(at),
            Decision::Stop(message) => {
                if let Some(message) = &message {
                    tracing::warn!(instance = %self.slot, "{message}");
                }
                life.drain = Drain::Ended(message);
                None
            }
        }
    }

    /// The placement, if this is a planned stop of an instance that can still serve.
    fn planned_stop(&self, view: &GuardView) -> Option<&Placed> {
        let may_drain = |placed: &&Placed| {
            let has_lease =
                if placed.may_end_with_lease() { placed.has_lease(view) } else { placed.session.is_some() };
            placed.is_revoked
                && has_lease
                && !self.wanted.is_drilled
                && self.life.as_ref().is_some_and(can_serve)
        };
        self.placed_now().filter(may_drain)
    }

    /// Whether clients were sent to it. After a restart of the agent, only the state may know that.
    fn was_ready(&self) -> bool {
        let recorded = self.placed_now().and_then(|placed| placed.recorded.as_ref());
        if recorded.and_then(|recorded| recorded.message.as_deref()).is_some_and(is_drain_message) {
            return true;
        }
        let has_failed =
            |life: &Life| (0..life.tasks.len()).any(|task| life.cycle.failure_of(task).is_some());
        let states = [self.seen().map(|seen| seen.state), recorded.map(|recorded| recorded.state)];
        states.contains(&Some(InstanceState::Running))
            && !self.life.as_ref().is_some_and(has_failed)
            && !self.awaits_restart()
    }

    /// The connections to observe, while it is draining.
    pub fn drain_subject(&self) -> Option<Subject> {
        self.life.as_ref().filter(|life| matches!(life.drain, Drain::Waiting(_)))?;
        let placed = self.placed_now()?;
        Some(Subject {
            generation: placed.generation,
            spec: placed.spec.clone(),
            ports: limits(placed).into_keys().collect(),
            loopback_address: self.wanted.loopback_address,
            addresses: front_addresses(placed),
            relayed: relayed_vips(placed),
        })
    }

    /// Extends the wait of virtual IPs beyond a change of a primary, which the drain of a host causes at the same time. Requests
    /// accumulate during the change, and a move would end all of them. `until` is in the future while the change lasts.
    pub fn take_primary_change(&mut self, until: Instant, now: Instant) {
        if let Some(Life { drain: Drain::Waiting(wait), .. }) = &mut self.life {
            let extended = (until.min(now) + ADDRESS_WAIT).min(wait.started_at + ADDRESS_WAIT_MAX);
            wait.addresses_until = wait.addresses_until.map(|earlier| earlier.max(extended));
        }
    }

    /// Handles an observation of the drain.
    pub fn take_drain_progress(&mut self, progress: Progress, now: Instant) {
        if let Some(Life { drain: Drain::Waiting(wait), .. }) = &mut self.life {
            wait.take(progress, now);
        }
    }
}
