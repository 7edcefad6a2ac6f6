//! Exhaustion of CPU, memory and file descriptors.

use std::collections::BTreeSet;
use std::time::Duration;

use super::{Cost, Fault, InjectedFault, long, span_ms};
use crate::campaign::Scene;
use crate::control_group::ControlGroup;
use crate::{Cluster, HarnessError, wait};
use muster_sim::rng::Rng;
use muster_test_support::PATIENCE;

/// The share of one CPU that a starved host gets.
const STARVED_PERCENT: u64 = 3;
/// Too little memory for an agent to start.
const MEMORY_BYTES: u64 = 4 << 20;
/// Too few file descriptors for an agent to serve requests.
const DESCRIPTORS: &str = "--nofile=40:40";
/// The number of busy-looping processes, chosen for two CPUs.
const HOGS: usize = 8;

/// A whole host gets 3 % of a CPU, about twice its idle usage.
pub struct CpuStarved;

impl Fault for CpuStarved {
    fn name(&self) -> &'static str {
        "host starved of its processor"
    }

    fn skip_reason(&self) -> Option<String> {
        ControlGroup::skip_reason("cpu")
    }

    fn inject(&self, scene: &mut Scene, rng: &mut Rng) -> Result<InjectedFault, HarnessError> {
        let host = scene.victim(rng)?;
        let description = format!("{STARVED_PERCENT} % of a CPU for {}", scene.describe(&host));
        let group = ControlGroup::make("cpu", &host)?;
        group.limit_cpu(STARVED_PERCENT)?;
        group.take_all(scene.cluster.host(&host)?.namespace())?;
        let kills_late = BTreeSet::from([host.clone()]);
        let cost = Cost { kills_late, ..Cost::services_of(&host) }.with_recovery(Duration::from_secs(5));
        scene.limits.note_limit(&host, &group);
        let heal = Box::new(move |_: &mut Cluster| group.remove());
        Ok(InjectedFault { description, lasts: long(rng), cost, heal })
    }
}

/// All CPUs are saturated. Guards and lease voters have a higher priority, so no service stops.
pub struct MachineOverloaded;

impl Fault for MachineOverloaded {
    fn name(&self) -> &'static str {
        "machine overloaded"
    }

    fn inject(&self, scene: &mut Scene, rng: &mut Rng) -> Result<InjectedFault, HarnessError> {
        let name = scene.any(rng);
        let host = scene.cluster.host(&name)?;
        let log = host.dir().join("hogs.log");
        let start =
            |_| host.machine().spawn(std::path::Path::new("sh"), &["-c", "while :; do :; done"], &log);
        let mut hogs = (0..HOGS).map(start).collect::<Result<Vec<_>, _>>()?;
        let description = format!("{HOGS} processes compute without end");
        let heal =
            Box::new(move |_: &mut Cluster| hogs.iter_mut().try_for_each(crate::machine::Started::kill));
        Ok(InjectedFault { description, lasts: span_ms(rng, 1_500, 3_000), cost: Cost::nothing(), heal })
    }
}

/// An agent gets too little memory, and is killed each time it starts.
pub struct MemoryExhausted;

impl Fault for MemoryExhausted {
    fn name(&self) -> &'static str {
        "agent out of memory"
    }

    fn skip_reason(&self) -> Option<String> {
        ControlGroup::skip_reason("memory")
    }

    fn inject(&self, scene: &mut Scene, rng: &mut Rng) -> Result<InjectedFault, HarnessError> {
        let host = scene.victim(rng)?;
        let description = format!("{} MiB for the agent of {}", MEMORY_BYTES >> 20, scene.describe(&host));
        let group = ControlGroup::make("memory", &host)?;
        group.limit_memory(MEMORY_BYTES)?;
        let agent = scene.cluster.host(&host)?;
        agent.kill_agent()?;
        // This controller is not visible inside the host, so the agent waits until the harness has moved it into one.
        let limited = agent.dir().join("limited");
        let wait = format!("until [ -e {} ]; do sleep 0.02; done; exec \"$@\"", limited.display());
        agent.start_under(&["/bin/sh", "-c", &wait, "sh"])?;
        let pid = wait::until(PATIENCE, "the agent's process", || {
            agent.agent_pid().ok_or_else(|| "it is not there".to_owned())
        })?;
        group.take(pid)?;
        std::fs::write(&limited, "").map_err(HarnessError::io("telling the agent to go on"))?;
        scene.limits.note_limit(&host, &group);
        let heal = Box::new(move |cluster: &mut Cluster| {
            let host = cluster.host(&host)?;
            host.kill_agent()?;
            std::fs::remove_file(&limited).map_err(HarnessError::io("removing a file"))?;
            group.remove()?;
            host.start()
        });
        Ok(InjectedFault { description, lasts: long(rng), cost: Cost::nothing(), heal })
    }
}

/// An agent gets too few file descriptors.
pub struct DescriptorsExhausted;

impl Fault for DescriptorsExhausted {
    fn name(&self) -> &'static str {
        "agent out of descriptors"
    }

    fn inject(&self, scene: &mut Scene, rng: &mut Rng) -> Result<InjectedFault, HarnessError> {
        let host = scene.victim(rng)?;
        let description = format!("{DESCRIPTORS} for the agent of {}", scene.describe(&host));
        let agent = scene.cluster.host(&host)?;
        agent.kill_agent()?;
        agent.start_under(&["/usr/bin/prlimit", DESCRIPTORS])?;
        scene.limits.note_stopped_agent(&host);
        let heal = Box::new(move |cluster: &mut Cluster| {
            let host = cluster.host(&host)?;
            host.kill_agent()?;
            host.start()
        });
        Ok(InjectedFault { description, lasts: long(rng), cost: Cost::nothing(), heal })
    }
}
