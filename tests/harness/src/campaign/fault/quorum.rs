//! A temporary loss of quorum. Exclusive services may stop only if hosts have crashed.

use std::time::Duration;

use super::{Cost, Fault, InjectedFault, long, span_ms};
use crate::campaign::Scene;
use crate::freezer::Freezer;
use crate::network::Carrier;
use crate::{Cluster, HarnessError, Host};
use muster_sim::rng::Rng;

/// All agents are killed at once. The voter processes keep all leases, so no service is affected.
pub struct AgentsKilled;

impl Fault for AgentsKilled {
    fn name(&self) -> &'static str {
        "all agents killed"
    }

    fn inject(&self, scene: &mut Scene, rng: &mut Rng) -> Result<InjectedFault, HarnessError> {
        scene.cluster.hosts_mut().iter_mut().try_for_each(Host::kill_agent)?;
        for host in scene.cluster.others(&[]) {
            scene.limits.note_stopped_agent(&host);
        }
        let cost = Cost::nothing().with_recovery(Duration::from_secs(3));
        let heal = Box::new(|cluster: &mut Cluster| {
            cluster.hosts_mut().iter_mut().try_for_each(Host::ensure_started)
        });
        Ok(InjectedFault {
            description: "kill -9 of all agents".to_owned(),
            lasts: span_ms(rng, 0, 4_000),
            cost,
            heal,
        })
    }
}

/// The switch forwards nothing for several leases. Exclusive services are suspended, and none is restarted.
pub struct Blackout;

impl Fault for Blackout {
    fn name(&self) -> &'static str {
        "blackout"
    }

    fn skip_reason(&self) -> Option<String> {
        Freezer::skip_reason()
    }

    fn is_alone(&self) -> bool {
        true
    }

    fn inject(&self, scene: &mut Scene, rng: &mut Rng) -> Result<InjectedFault, HarnessError> {
        let (carrier, description) = if rng.percent(50) {
            (Carrier::Kept, "the switch stops forwarding")
        } else {
            (Carrier::Lost, "power off at the switch")
        };
        scene.cluster.network().begin_blackout(carrier)?;
        let heal = Box::new(move |cluster: &mut Cluster| cluster.network().end_blackout(carrier));
        Ok(InjectedFault {
            description: description.to_owned(),
            lasts: long(rng),
            cost: Cost::nothing(),
            heal,
        })
    }
}

/// The hosts of two of the three voters crash, possibly including the leader's.
pub struct MajorityCrashed;

impl Fault for MajorityCrashed {
    fn name(&self) -> &'static str {
        "majority of the voters crashed"
    }

    fn inject(&self, scene: &mut Scene, rng: &mut Rng) -> Result<InjectedFault, HarnessError> {
        let status = scene.cluster.api().status()?;
        let voters = status.nodes.iter().filter(|node| node.role == "voter").map(|node| node.name.as_str());
        let voters = rng.shuffled(&voters.collect::<Vec<_>>());
        let hosts: Vec<String> = voters[..=voters.len() / 2].iter().map(|&host| host.to_owned()).collect();
        let description = format!("power off at {}, most of the voters", hosts.join(" and "));
        for host in &hosts {
            scene.cluster.host(host)?.crash()?;
            scene.limits.note_stopped_agent(host);
        }
        let cost = Cost { hosts: hosts.iter().cloned().collect(), quorum_lost: true, ..Cost::nothing() };
        let heal = Box::new(move |cluster: &mut Cluster| {
            hosts.iter().try_for_each(|host| cluster.host(host)?.ensure_started())
        });
        let cost = cost.with_recovery(Duration::from_secs(5));
        Ok(InjectedFault { description, lasts: span_ms(rng, 500, 4_000), cost, heal })
    }
}
