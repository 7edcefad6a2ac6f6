//! An agent's data disk fills up, stalls, or loses its unsynced writes in a power cut. The host is restarted on a dedicated file
//! system for the fault, and moved back afterwards.

use std::time::Duration;

use super::{Cost, Fault, InjectedFault, long, span_ms};
use crate::campaign::Scene;
use crate::disk::Disk;
use crate::{Cluster, HarnessError, wait};
use muster_sim::rng::Rng;

/// The time that the host gets to settle on its new disk.
const SETTLED: Duration = Duration::from_secs(1);

/// No space is left.
pub struct Full;

impl Fault for Full {
    fn name(&self) -> &'static str {
        "disk full"
    }

    fn skip_reason(&self) -> Option<String> {
        Disk::skip_reason()
    }

    fn is_alone(&self) -> bool {
        true
    }

    fn inject(&self, scene: &mut Scene, rng: &mut Rng) -> Result<InjectedFault, HarnessError> {
        let (host, disk, description) = moved(scene, rng)?;
        disk.fill(scene.cluster.host(&host)?)?;
        Ok(injected(rng, host, disk, format!("disk full at {description}")))
    }
}

/// Every write blocks.
pub struct Stalled;

impl Fault for Stalled {
    fn name(&self) -> &'static str {
        "disk stalled"
    }

    fn skip_reason(&self) -> Option<String> {
        Disk::skip_reason()
    }

    fn is_alone(&self) -> bool {
        true
    }

    fn inject(&self, scene: &mut Scene, rng: &mut Rng) -> Result<InjectedFault, HarnessError> {
        let (host, mut disk, description) = moved(scene, rng)?;
        disk.stall(scene.cluster.host(&host)?)?;
        Ok(injected(rng, host, disk, format!("disk stalled at {description}")))
    }
}

/// The host returns with the device's content at the moment of the power cut.
pub struct PowerCut;

impl Fault for PowerCut {
    fn name(&self) -> &'static str {
        "power cut with unsynced writes lost"
    }

    fn skip_reason(&self) -> Option<String> {
        Disk::skip_reason()
    }

    fn is_alone(&self) -> bool {
        true
    }

    fn inject(&self, scene: &mut Scene, rng: &mut Rng) -> Result<InjectedFault, HarnessError> {
        let (host, mut disk, description) = moved(scene, rng)?;
        // Let the clients, which write continuously, produce some writes.
        wait::pass(span_ms(rng, 500, 2_000));
        disk.cut_power(scene.cluster.host(&host)?)?;
        Ok(injected(rng, host, disk, format!("power cut at {description}")))
    }
}

fn moved(scene: &mut Scene, rng: &mut Rng) -> Result<(String, Disk, String), HarnessError> {
    let host = scene.victim(rng)?;
    let description = scene.describe(&host);
    let disk = Disk::give(scene.cluster.host(&host)?)?;
    scene.cluster.host(&host)?.start()?;
    scene.cluster.wait_until_healthy()?;
    wait::pass(SETTLED);
    Ok((host, disk, description))
}

fn injected(rng: &mut Rng, host: String, disk: Disk, description: String) -> InjectedFault {
    let cost = Cost::services_of(&host).with_recovery(Duration::from_secs(3));
    let heal = Box::new(move |cluster: &mut Cluster| {
        let host = cluster.host(&host)?;
        disk.take_away(host)?;
        host.start()
    });
    InjectedFault { description, lasts: long(rng), cost, heal }
}
