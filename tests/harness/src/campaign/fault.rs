//! The kinds of faults, one group per module.

use std::collections::BTreeSet;
use std::time::Duration;

use super::Scene;
use crate::wait::Moment;
use crate::{Cluster, HarnessError};
use muster_sim::rng::Rng;

mod agent;
pub mod clock;
mod delay;
mod disk;
mod guard;
mod host;
mod link;
mod loss;
mod member;
mod operator;
mod quorum;
mod resource;
mod shim;
mod upgrade;

/// One kind of fault.
pub trait Fault {
    /// The name in reports.
    fn name(&self) -> &'static str;

    /// The reason why this machine cannot inject the fault, if any.
    fn skip_reason(&self) -> Option<String> {
        None
    }

    /// Whether the fault must not overlap with another, because its steps need a responsive cluster or an undisturbed host.
    fn is_alone(&self) -> bool {
        false
    }

    /// Injects the fault.
    ///
    /// # Errors
    /// If the fault cannot be injected. The cluster is then unaffected.
    fn inject(&self, scene: &mut Scene, rng: &mut Rng) -> Result<InjectedFault, HarnessError>;
}

/// Heals an injected fault.
pub type Heal = Box<dyn FnOnce(&mut Cluster) -> Result<(), HarnessError>>;

/// An injected fault.
pub struct InjectedFault {
    /// The description for the campaign's log.
    pub description: String,
    /// The duration of the fault.
    pub lasts: Duration,
    /// Its allowed impact.
    pub cost: Cost,
    /// Heals the fault. The cluster recovers some time afterwards.
    pub heal: Heal,
}

/// The additional recovery time for two simultaneous faults, which covers an election and new sessions.
const PAIR_RECOVERY: Duration = Duration::from_secs(5);

/// The allowed impact of a fault. Any other impact is a violation.
#[derive(Clone, Debug, Default)]
pub struct Cost {
    /// Services on these hosts may stop.
    pub hosts: BTreeSet<String>,
    /// Too few voters are left: exclusive services may stop everywhere.
    pub quorum_lost: bool,
    /// The kernels of these hosts may kill too late, which the guarantee does not cover (docs/concepts/overview.md).
    pub kills_late: BTreeSet<String>,
    /// Services move at an operator's request, so the interruption must be minimal.
    pub is_planned: bool,
    /// The moment at which the injection was complete. A failover is timed from here.
    pub since: Option<Moment>,
    /// Services fail over within the time that the lease formula gives.
    pub fails_over: bool,
    /// The additional time allowed after healing until every service runs.
    pub recovery: Duration,
}

impl Cost {
    /// No impact.
    #[must_use]
    pub fn nothing() -> Self {
        Self::default()
    }

    /// The services on a host may stop.
    #[must_use]
    pub fn services_of(host: &str) -> Self {
        Self { hosts: BTreeSet::from([host.to_owned()]), ..Self::default() }
    }

    /// The host is unreachable from now on, and its services fail over.
    #[must_use]
    pub fn host_lost(host: &str) -> Self {
        Self { since: Some(Moment::now()), fails_over: true, ..Self::services_of(host) }
    }

    /// The host's services are moved gracefully.
    #[must_use]
    pub fn moved_from(host: &str) -> Self {
        Self { is_planned: true, ..Self::services_of(host) }
    }

    /// The allowed impact of two simultaneous faults. Together they may cause a loss of quorum, for which no time bound is
    /// guaranteed.
    #[must_use]
    pub fn and(self, other: Self) -> Self {
        Self {
            hosts: self.hosts.into_iter().chain(other.hosts).collect(),
            quorum_lost: true,
            kills_late: self.kills_late.into_iter().chain(other.kills_late).collect(),
            is_planned: false,
            since: None,
            fails_over: false,
            recovery: self.recovery + other.recovery + PAIR_RECOVERY,
        }
    }

    /// Sets the additional recovery time.
    #[must_use]
    pub fn with_recovery(self, recovery: Duration) -> Self {
        Self { recovery, ..self }
    }
}

/// A random duration between `from` and `to` milliseconds.
fn span_ms(rng: &mut Rng, from: u64, to: u64) -> Duration {
    Duration::from_millis(rng.between(from, to))
}

/// A duration long enough for a lost host's services to fail over.
fn long(rng: &mut Rng) -> Duration {
    span_ms(rng, 2_500, 5_000)
}

/// All kinds of faults.
#[must_use]
pub fn all() -> Vec<Box<dyn Fault>> {
    vec![
        Box::new(agent::Killed),
        Box::new(agent::LeaderKilled),
        Box::new(agent::Frozen),
        Box::new(agent::LeaderFrozen),
        Box::new(guard::Killed),
        Box::new(guard::Frozen),
        Box::new(guard::FrozenBriefly),
        Box::new(shim::Killed),
        Box::new(shim::Frozen),
        Box::new(host::Crashed),
        Box::new(host::LeaderCrashed),
        Box::new(host::Frozen),
        Box::new(host::FrozenBriefly),
        Box::new(link::Cut),
        Box::new(link::CutBriefly),
        Box::new(link::InboundBlocked),
        Box::new(link::OutboundBlocked),
        Box::new(link::LeaderSeparated),
        Box::new(loss::Loss(1)),
        Box::new(loss::Loss(5)),
        Box::new(loss::Loss(20)),
        Box::new(quorum::AgentsKilled),
        Box::new(quorum::Blackout),
        Box::new(quorum::MajorityCrashed),
        Box::new(upgrade::GuardReloaded),
        Box::new(upgrade::RollingRestart),
        Box::new(operator::Drained),
        Box::new(operator::LeaderMoved),
        Box::new(operator::Moved),
        Box::new(member::LeftAndJoined),
        Box::new(delay::Delayed),
        Box::new(delay::Reordered),
        Box::new(clock::WallClockJumped),
        Box::new(clock::RateOff),
        Box::new(clock::OtherUptime),
        Box::new(disk::Full),
        Box::new(disk::Stalled),
        Box::new(disk::PowerCut),
        Box::new(resource::CpuStarved),
        Box::new(resource::MachineOverloaded),
        Box::new(resource::MemoryExhausted),
        Box::new(resource::DescriptorsExhausted),
    ]
}
