//! An agent is killed or frozen. The guard keeps the lease and the tasks, so no service is affected.

use nix::sys::signal::Signal;

use super::{Cost, Fault, InjectedFault, long, span_ms};
use crate::campaign::Scene;
use crate::{HarnessError, processes};
use muster_sim::rng::Rng;

/// A random agent is killed and restarted.
pub struct Killed;

impl Fault for Killed {
    fn name(&self) -> &'static str {
        "agent killed"
    }

    fn inject(&self, scene: &mut Scene, rng: &mut Rng) -> Result<InjectedFault, HarnessError> {
        let host = scene.any(rng);
        kill(scene, rng, host)
    }
}

/// The leader's agent is killed and restarted.
pub struct LeaderKilled;

impl Fault for LeaderKilled {
    fn name(&self) -> &'static str {
        "leader's agent killed"
    }

    fn inject(&self, scene: &mut Scene, rng: &mut Rng) -> Result<InjectedFault, HarnessError> {
        let host = scene.cluster.api().leader()?;
        kill(scene, rng, host)
    }
}

fn kill(scene: &mut Scene, rng: &mut Rng, host: String) -> Result<InjectedFault, HarnessError> {
    let description = format!("kill -9 of the agent of {}", scene.describe(&host));
    let lasts = span_ms(rng, 0, 4_000);
    scene.cluster.host(&host)?.kill_agent()?;
    scene.limits.note_stopped_agent(&host);
    let heal = Box::new(move |cluster: &mut crate::Cluster| cluster.host(&host)?.ensure_started());
    Ok(InjectedFault { description, lasts, cost: Cost::nothing(), heal })
}

/// A random agent is frozen.
pub struct Frozen;

impl Fault for Frozen {
    fn name(&self) -> &'static str {
        "agent frozen"
    }

    fn inject(&self, scene: &mut Scene, rng: &mut Rng) -> Result<InjectedFault, HarnessError> {
        let host = scene.any(rng);
        freeze(scene, rng, &host)
    }
}

/// The leader's agent is frozen.
pub struct LeaderFrozen;

impl Fault for LeaderFrozen {
    fn name(&self) -> &'static str {
        "leader's agent frozen"
    }

    fn inject(&self, scene: &mut Scene, rng: &mut Rng) -> Result<InjectedFault, HarnessError> {
        let host = scene.cluster.api().leader()?;
        freeze(scene, rng, &host)
    }
}

fn freeze(scene: &mut Scene, rng: &mut Rng, host: &str) -> Result<InjectedFault, HarnessError> {
    let description = format!("SIGSTOP of the agent of {}", scene.describe(host));
    let lasts = if rng.percent(50) { span_ms(rng, 100, 900) } else { long(rng) };
    let agent = scene.cluster.host(host)?.agent_pid();
    let agent = agent.ok_or_else(|| HarnessError::broken(format!("{host} has no agent")))?;
    processes::signal(agent, Signal::SIGSTOP);
    scene.limits.note_stopped_agent(host);
    let frozen = host.to_owned();
    let heal = Box::new(move |cluster: &mut crate::Cluster| cluster.host(&frozen)?.resume(agent));
    Ok(InjectedFault { description, lasts, cost: Cost::nothing(), heal })
}
