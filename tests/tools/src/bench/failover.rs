//! Measures the downtime of an exclusive service whose host crashes or loses its network.
//!
//! After a crash, the downtime is the gap between the stamps of the two instances. A partitioned host keeps its unreachable
//! instance running until the lease expires, so the time is counted from the partition, and the gap is reported in a separate
//! row.

use super::report::{Report, Timing};
use super::statistics::Samples;
use super::{Interrupt, Scene};
use muster_harness::HarnessError;
use muster_harness::wait::{Moment, millis};

#[derive(Clone, Copy)]
enum Fault {
    /// The agent and the guard are killed at once, as in a power loss.
    Crash,
    /// The host's link goes down, while the host keeps running.
    Cut,
}

/// The target for the median, in milliseconds.
pub const MEDIAN_MS: f64 = 1100.0;
/// The target for the maximum, in milliseconds.
pub const MAX_MS: f64 = 1500.0;
/// Whether the host is the leader, and the name of the case.
pub const CRASHES: [(bool, &str); 2] =
    [(false, "host crash, a follower"), (true, "host crash, the Raft leader")];

/// Measures all four cases.
///
/// # Errors
/// If a run fails.
pub fn measure(runs: usize, stop: &Interrupt, report: &mut Report) -> Result<(), HarnessError> {
    let mut scene = Scene::start("")?;
    let cases = [
        (Fault::Crash, false, "host crash, a follower"),
        (Fault::Crash, true, "host crash, the Raft leader"),
        (Fault::Cut, false, "host cut off, a follower, from the cut"),
        (Fault::Cut, true, "host cut off, the Raft leader, from the cut"),
    ];
    for (fault, leads, case) in cases {
        let mut gaps = Samples::default();
        let row = Timing::new("failover", case, MEDIAN_MS, MAX_MS);
        let row = scene.repeat(runs, stop, row, |scene| {
            let away = once(scene, fault, leads)?;
            gaps.add(away.between_stamps_ms);
            Ok(match fault {
                Fault::Crash => away.between_stamps_ms,
                Fault::Cut => away.since_fault_ms,
            })
        })?;
        let overlap_ms = row.overlap_ms;
        report.timings.push(row);
        if matches!(fault, Fault::Cut) {
            let case = case.replace("from the cut", "nothing running");
            let row = Timing::untargeted("failover", &case).with(&gaps);
            report.timings.push(Timing { overlap_ms, ..row });
        }
    }
    Ok(())
}

/// Measures crashes with the profile `fastest`.
///
/// # Errors
/// If a run fails.
pub fn fastest(runs: usize, stop: &Interrupt, report: &mut Report) -> Result<(), HarnessError> {
    const TARGET_MS: f64 = 250.0;
    let mut scene = Scene::with_profile("", "fastest")?;
    for (leads, case) in CRASHES {
        let row = Timing::new("fastest", case, TARGET_MS, TARGET_MS);
        let crash = |scene: &mut Scene| Ok(once(scene, Fault::Crash, leads)?.between_stamps_ms);
        report.timings.push(scene.repeat(runs, stop, row, crash)?);
    }
    Ok(())
}

/// The downtime of the service.
struct Away {
    since_fault_ms: f64,
    between_stamps_ms: f64,
}

fn once(scene: &mut Scene, fault: Fault, leads: bool) -> Result<Away, HarnessError> {
    let node = scene.running()?.node;
    scene.place_leader(&node, leads)?;
    scene.rest()?;
    let old = scene.running()?;
    let begin = Moment::now();
    match fault {
        Fault::Crash => scene.cluster.host(&node)?.crash()?,
        Fault::Cut => scene.cluster.network().cut(&node)?,
    }
    let (new, between_stamps_ms) = scene.next_elsewhere(&old)?;
    let since_fault_ms = millis(Moment(new.first_ns).since(begin));
    match fault {
        Fault::Crash => scene.cluster.host(&node)?.start()?,
        Fault::Cut => scene.cluster.network().heal(&node)?,
    }
    scene.rest()?;
    Ok(Away { since_fault_ms, between_stamps_ms })
}
