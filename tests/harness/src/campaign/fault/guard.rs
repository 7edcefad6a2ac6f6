//! A guard is killed or frozen. Its tasks die with it, or at the deadline of the lease that it no longer renews.

use std::time::Duration;

use nix::sys::signal::Signal;

use super::{Cost, Fault, InjectedFault, long, span_ms};
use crate::campaign::Scene;
use crate::{Cluster, HarnessError, processes};
use muster_sim::rng::Rng;

/// A guard is killed; its agent starts another one.
pub struct Killed;

impl Fault for Killed {
    fn name(&self) -> &'static str {
        "guard killed"
    }

    fn inject(&self, scene: &mut Scene, rng: &mut Rng) -> Result<InjectedFault, HarnessError> {
        let host = scene.victim(rng)?;
        let description = format!("kill -9 of the guard of {}", scene.describe(&host));
        scene.cluster.host(&host)?.kill_guard()?;
        let cost = Cost { fails_over: true, ..Cost::services_of(&host) };
        Ok(InjectedFault { description, lasts: long(rng), cost, heal: Box::new(|_: &mut Cluster| Ok(())) })
    }
}

/// A guard is frozen for longer than its lease, so the kernel kills its tasks.
pub struct Frozen;

impl Fault for Frozen {
    fn name(&self) -> &'static str {
        "guard frozen"
    }

    fn inject(&self, scene: &mut Scene, rng: &mut Rng) -> Result<InjectedFault, HarnessError> {
        let host = scene.victim(rng)?;
        let description = format!("SIGSTOP of the guard of {}", scene.describe(&host));
        let heal = freeze(scene, &host)?;
        Ok(InjectedFault { description, lasts: long(rng), cost: Cost::host_lost(&host), heal })
    }
}

/// A guard is frozen for about the length of its lease.
pub struct FrozenBriefly;

impl Fault for FrozenBriefly {
    fn name(&self) -> &'static str {
        "guard frozen for about a lease"
    }

    fn inject(&self, scene: &mut Scene, rng: &mut Rng) -> Result<InjectedFault, HarnessError> {
        let host = scene.victim(rng)?;
        let lasts = span_ms(rng, 700, 1_200);
        let description = format!("SIGSTOP of the guard of {}", scene.describe(&host));
        let heal = freeze(scene, &host)?;
        let cost = Cost { fails_over: false, ..Cost::host_lost(&host) };
        Ok(InjectedFault { description, lasts, cost: cost.with_recovery(Duration::from_secs(2)), heal })
    }
}

fn freeze(scene: &mut Scene, host: &str) -> Result<super::Heal, HarnessError> {
    let guard = scene.cluster.host(host)?.guard_pid();
    let guard = guard.ok_or_else(|| HarnessError::broken(format!("{host} has no guard")))?;
    processes::signal(guard, Signal::SIGSTOP);
    let host = host.to_owned();
    Ok(Box::new(move |cluster: &mut Cluster| cluster.host(&host)?.resume(guard)))
}
