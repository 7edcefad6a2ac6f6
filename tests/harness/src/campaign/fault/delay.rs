//! A host's packets are delayed, either in order, or reordered and sometimes duplicated. Within the bounds of the timing profile,
//! no service is affected.

use super::{Cost, Fault, InjectedFault, long};
use crate::campaign::Scene;
use crate::relay::{Impairments, Relay};
use crate::{Cluster, HarnessError};
use muster_sim::rng::Rng;

/// Packets are delayed, but stay in order.
pub struct Delayed;

impl Fault for Delayed {
    fn name(&self) -> &'static str {
        "packets delayed"
    }

    fn skip_reason(&self) -> Option<String> {
        Relay::skip_reason()
    }

    fn inject(&self, scene: &mut Scene, rng: &mut Rng) -> Result<InjectedFault, HarnessError> {
        let delay_ms = rng.between(2, 25);
        let impairments = Impairments {
            delay_ms,
            jitter_ms: rng.between(0, 10),
            in_order: true,
            doubled_percent: 0,
            seed: rng.number(),
        };
        under(scene, rng, impairments)
    }
}

/// Packets are delayed and reordered, and some are duplicated.
pub struct Reordered;

impl Fault for Reordered {
    fn name(&self) -> &'static str {
        "packets reordered and doubled"
    }

    fn skip_reason(&self) -> Option<String> {
        Relay::skip_reason()
    }

    fn inject(&self, scene: &mut Scene, rng: &mut Rng) -> Result<InjectedFault, HarnessError> {
        let impairments = Impairments {
            delay_ms: 1,
            jitter_ms: rng.between(5, 30),
            in_order: false,
            doubled_percent: 5,
            seed: rng.number(),
        };
        under(scene, rng, impairments)
    }
}

fn under(scene: &mut Scene, rng: &mut Rng, impairments: Impairments) -> Result<InjectedFault, HarnessError> {
    let host = scene.victim(rng)?;
    let description = format!(
        "packets from and to {} take {} to {} ms more",
        scene.describe(&host),
        impairments.delay_ms,
        impairments.delay_ms + impairments.jitter_ms
    );
    let relay = Relay::insert(scene.cluster.network(), &host, impairments)?;
    let heal = Box::new(move |_: &mut Cluster| relay.remove());
    Ok(InjectedFault { description, lasts: long(rng), cost: Cost::nothing(), heal })
}
