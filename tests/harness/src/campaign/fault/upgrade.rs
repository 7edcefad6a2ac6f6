//! The steps of an upgrade: guards re-execute themselves, and agents are restarted in turn. No service is affected.

use std::time::Duration;

use super::{Cost, Fault, InjectedFault, span_ms};
use crate::campaign::Scene;
use crate::{Cluster, HarnessError};
use muster_sim::rng::Rng;

/// The pause between the reloads of two guards.
const GUARD_PAUSE: Duration = Duration::from_millis(300);

/// Every guard re-executes its binary.
pub struct GuardReloaded;

impl Fault for GuardReloaded {
    fn name(&self) -> &'static str {
        "guards executed anew"
    }

    fn inject(&self, scene: &mut Scene, rng: &mut Rng) -> Result<InjectedFault, HarnessError> {
        let before: Vec<_> = scene.cluster.hosts().iter().map(crate::Host::guard_pid).collect();
        for host in scene.cluster.hosts() {
            host.reload_guard()?;
            crate::wait::pass(GUARD_PAUSE);
        }
        // Check immediately, because a second fault may take down a host and its guard.
        let after: Vec<_> = scene.cluster.hosts().iter().map(crate::Host::guard_pid).collect();
        if after != before {
            let description = format!("guards were {before:?} and are {after:?} after an upgrade");
            return Err(HarnessError::broken(description));
        }
        let heal = Box::new(|_: &mut Cluster| Ok(()));
        let description = "every guard re-executes its binary".to_owned();
        Ok(InjectedFault { description, lasts: span_ms(rng, 500, 2_000), cost: Cost::nothing(), heal })
    }
}

/// The agents are restarted in turn.
pub struct RollingRestart;

impl Fault for RollingRestart {
    fn name(&self) -> &'static str {
        "agents restarted in turn"
    }

    fn is_alone(&self) -> bool {
        true
    }

    fn inject(&self, scene: &mut Scene, rng: &mut Rng) -> Result<InjectedFault, HarnessError> {
        for host in scene.cluster.others(&[]) {
            scene.cluster.host(&host)?.stop_agent()?;
            crate::wait::pass(span_ms(rng, 0, 500));
            scene.cluster.host(&host)?.start()?;
            scene.cluster.wait_until_healthy()?;
        }
        let description = "all agents restarted in turn".to_owned();
        let heal = Box::new(|_: &mut Cluster| Ok(()));
        Ok(InjectedFault { description, lasts: Duration::ZERO, cost: Cost::nothing(), heal })
    }
}
