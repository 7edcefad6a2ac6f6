//! Packet loss at one host or at all hosts. No service is affected.

use super::{Cost, Fault, InjectedFault, long};
use crate::campaign::Scene;
use crate::{Cluster, HarnessError};
use muster_sim::rng::Rng;

/// The percentage of packets that are lost.
pub struct Loss(pub u8);

impl Fault for Loss {
    fn name(&self) -> &'static str {
        match self.0 {
            0..=1 => "1 % of the packets lost",
            2..=5 => "5 % of the packets lost",
            _ => "20 % of the packets lost",
        }
    }

    fn inject(&self, scene: &mut Scene, rng: &mut Rng) -> Result<InjectedFault, HarnessError> {
        // A loss of 20 % at every host, in both directions, would lose far more than 20 % of the round trips.
        let hosts =
            if rng.percent(50) && self.0 <= 5 { scene.cluster.others(&[]) } else { vec![scene.victim(rng)?] };
        for host in &hosts {
            scene.cluster.network().lose(host, self.0)?;
        }
        let description = format!("{} % of what arrives at {} is lost", self.0, hosts.join(" "));
        let heal = Box::new(move |cluster: &mut Cluster| {
            hosts.iter().try_for_each(|host| cluster.network().heal(host))
        });
        Ok(InjectedFault { description, lasts: long(rng), cost: Cost::nothing(), heal })
    }
}
