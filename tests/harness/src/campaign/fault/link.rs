//! Link failures: in both directions, in one direction, or only between the leader and one host.

use std::time::Duration;

use super::{Cost, Fault, InjectedFault, long, span_ms};
use crate::campaign::Scene;
use crate::freezer::Freezer;
use crate::{Cluster, HarnessError, leases};
use muster_sim::rng::Rng;

/// A host is cut off.
pub struct Cut;

impl Fault for Cut {
    fn name(&self) -> &'static str {
        "host cut off"
    }

    fn inject(&self, scene: &mut Scene, rng: &mut Rng) -> Result<InjectedFault, HarnessError> {
        let host = scene.victim(rng)?;
        let description = format!("cable pulled at {}", scene.describe(&host));
        scene.cluster.network().cut(&host)?;
        Ok(InjectedFault {
            description,
            lasts: long(rng),
            cost: Cost::host_lost(&host),
            heal: heal_links(vec![host]),
        })
    }
}

/// A host is cut off for about a lease.
pub struct CutBriefly;

impl Fault for CutBriefly {
    fn name(&self) -> &'static str {
        "host cut off for about a lease"
    }

    fn inject(&self, scene: &mut Scene, rng: &mut Rng) -> Result<InjectedFault, HarnessError> {
        let host = scene.victim(rng)?;
        let description = format!("cable pulled at {}", scene.describe(&host));
        let lasts = span_ms(rng, 700, 1_200);
        scene.cluster.network().cut(&host)?;
        let cost = Cost { fails_over: false, ..Cost::host_lost(&host) };
        let cost = cost.with_recovery(Duration::from_secs(2));
        Ok(InjectedFault { description, lasts, cost, heal: heal_links(vec![host]) })
    }
}

/// A host can send, but not receive.
pub struct InboundBlocked;

impl Fault for InboundBlocked {
    fn name(&self) -> &'static str {
        "host hears nothing"
    }

    fn inject(&self, scene: &mut Scene, rng: &mut Rng) -> Result<InjectedFault, HarnessError> {
        let host = scene.victim(rng)?;
        let description = format!("nothing arrives any more at {}", scene.describe(&host));
        scene.cluster.network().drop_inbound(&host)?;
        let mut cost = Cost::host_lost(&host);
        if Freezer::skip_reason().is_none() {
            // A suspended guard sends no `Fenced`, so the voters count from its last heartbeat at the end of the lease.
            cost.since = cost.since.map(|since| since + leases::TTL);
        }
        Ok(InjectedFault { description, lasts: long(rng), cost, heal: heal_links(vec![host]) })
    }
}

/// A host can receive, but not send.
pub struct OutboundBlocked;

impl Fault for OutboundBlocked {
    fn name(&self) -> &'static str {
        "host is not heard"
    }

    fn inject(&self, scene: &mut Scene, rng: &mut Rng) -> Result<InjectedFault, HarnessError> {
        let host = scene.victim(rng)?;
        let description = format!("nothing leaves any more from {}", scene.describe(&host));
        scene.cluster.network().mute(&host)?;
        Ok(InjectedFault {
            description,
            lasts: long(rng),
            cost: Cost::host_lost(&host),
            heal: heal_links(vec![host]),
        })
    }
}

/// Only the link between the leader and one host fails. No other host is affected, and no service stops.
pub struct LeaderSeparated;

impl Fault for LeaderSeparated {
    fn name(&self) -> &'static str {
        "leader and one host separated"
    }

    fn inject(&self, scene: &mut Scene, rng: &mut Rng) -> Result<InjectedFault, HarnessError> {
        let leader = scene.cluster.api().leader()?;
        let host = scene.among(rng, &scene.cluster.others(&[&leader]));
        let description = format!("no packets between {leader}, which leads, and {}", scene.describe(&host));
        scene.cluster.network().separate(&leader, &host)?;
        Ok(InjectedFault {
            description,
            lasts: long(rng),
            cost: Cost::nothing(),
            heal: heal_links(vec![leader, host]),
        })
    }
}

fn heal_links(hosts: Vec<String>) -> super::Heal {
    Box::new(move |cluster: &mut Cluster| hosts.iter().try_for_each(|host| cluster.network().heal(host)))
}
