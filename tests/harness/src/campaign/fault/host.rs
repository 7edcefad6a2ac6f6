//! A whole host crashes and returns, or is frozen.

use std::time::Duration;

use super::{Cost, Fault, InjectedFault, long, span_ms};
use crate::campaign::Scene;
use crate::{Cluster, HarnessError};
use muster_sim::rng::Rng;

/// A host that runs an exclusive service crashes.
pub struct Crashed;

impl Fault for Crashed {
    fn name(&self) -> &'static str {
        "host crashed"
    }

    fn inject(&self, scene: &mut Scene, rng: &mut Rng) -> Result<InjectedFault, HarnessError> {
        let host = scene.busy(rng)?;
        crash(scene, rng, host)
    }
}

/// The leader's host crashes.
pub struct LeaderCrashed;

impl Fault for LeaderCrashed {
    fn name(&self) -> &'static str {
        "leader's host crashed"
    }

    fn inject(&self, scene: &mut Scene, rng: &mut Rng) -> Result<InjectedFault, HarnessError> {
        let host = scene.cluster.api().leader()?;
        crash(scene, rng, host)
    }
}

fn crash(scene: &mut Scene, rng: &mut Rng, host: String) -> Result<InjectedFault, HarnessError> {
    let description = format!("power off at {}", scene.describe(&host));
    // The host may return before the failure is detected.
    let (lasts, fails_over) = if rng.percent(25) { (span_ms(rng, 0, 900), false) } else { (long(rng), true) };
    let cost = Cost { fails_over, ..Cost::host_lost(&host) }.with_recovery(Duration::from_secs(2));
    scene.cluster.host(&host)?.crash()?;
    scene.limits.note_stopped_agent(&host);
    let heal = Box::new(move |cluster: &mut Cluster| cluster.host(&host)?.ensure_started());
    Ok(InjectedFault { description, lasts, cost, heal })
}

/// Every process of a host is frozen for longer than a lease.
pub struct Frozen;

impl Fault for Frozen {
    fn name(&self) -> &'static str {
        "host frozen"
    }

    fn inject(&self, scene: &mut Scene, rng: &mut Rng) -> Result<InjectedFault, HarnessError> {
        let host = scene.victim(rng)?;
        let description = format!("every process frozen at {}", scene.describe(&host));
        scene.cluster.host(&host)?.freeze()?;
        scene.limits.note_stopped_agent(&host);
        Ok(InjectedFault { description, lasts: long(rng), cost: Cost::host_lost(&host), heal: thaw(host) })
    }
}

/// Every process of a host is frozen for about the length of a lease.
pub struct FrozenBriefly;

impl Fault for FrozenBriefly {
    fn name(&self) -> &'static str {
        "host frozen for about a lease"
    }

    fn inject(&self, scene: &mut Scene, rng: &mut Rng) -> Result<InjectedFault, HarnessError> {
        let host = scene.victim(rng)?;
        let description = format!("every process frozen at {}", scene.describe(&host));
        let lasts = span_ms(rng, 700, 1_200);
        scene.cluster.host(&host)?.freeze()?;
        scene.limits.note_stopped_agent(&host);
        let cost = Cost { fails_over: false, ..Cost::host_lost(&host) };
        Ok(InjectedFault {
            description,
            lasts,
            cost: cost.with_recovery(Duration::from_secs(2)),
            heal: thaw(host),
        })
    }
}

fn thaw(host: String) -> super::Heal {
    Box::new(move |cluster: &mut Cluster| cluster.host(&host)?.thaw())
}
