//! Clock faults: an agent's wall clock jumps, its clocks drift, or a host reboots with a different uptime.

use std::path::PathBuf;
use std::time::Duration;

use super::{Cost, Fault, InjectedFault, long};
use crate::campaign::Scene;
use crate::machine::STRANGE_UPTIME_S;
use crate::{Cluster, HarnessError};
use muster_sim::rng::Rng;

/// The possible paths of the thread-safe variant of libfaketime.
const LIBRARIES: [&str; 3] = [
    "/usr/lib/x86_64-linux-gnu/faketime/libfaketimeMT.so.1",
    "/usr/lib/aarch64-linux-gnu/faketime/libfaketimeMT.so.1",
    "/usr/lib/faketime/libfaketimeMT.so.1",
];

/// Returns the path of libfaketime, if it is installed.
#[must_use]
pub fn library() -> Option<PathBuf> {
    LIBRARIES.iter().map(PathBuf::from).find(|path| path.is_file())
}

fn no_library() -> Option<String> {
    library().is_none().then(|| "libfaketime is not installed".to_owned())
}

/// The wall clock of an agent, usually the leader's, is off by an hour.
pub struct WallClockJumped;

impl Fault for WallClockJumped {
    fn name(&self) -> &'static str {
        "wall clock jumped"
    }

    fn skip_reason(&self) -> Option<String> {
        no_library()
    }

    // Another fault could restart the agent with the true clock, which would defeat the check that this fault took effect.
    fn is_alone(&self) -> bool {
        true
    }

    fn inject(&self, scene: &mut Scene, rng: &mut Rng) -> Result<InjectedFault, HarnessError> {
        let offset = if rng.percent(50) { "+3600s" } else { "-3600s" };
        let host = scene.victim(rng)?;
        let description = format!("wall clock {offset} for the agent of {}", scene.describe(&host));
        under(
            scene,
            rng,
            &host,
            &[&format!("FAKETIME={offset}"), "FAKETIME_DONT_FAKE_MONOTONIC=1"],
            description,
        )
    }
}

/// All clocks of a voter drift by half of the rate that leases tolerate.
pub struct RateOff;

impl Fault for RateOff {
    fn name(&self) -> &'static str {
        "clocks of a voter off by 0.5 %"
    }

    fn skip_reason(&self) -> Option<String> {
        no_library()
    }

    // A guard that is started meanwhile would run with these clocks too, and set the kernel's timer by them.
    fn is_alone(&self) -> bool {
        true
    }

    fn inject(&self, scene: &mut Scene, rng: &mut Rng) -> Result<InjectedFault, HarnessError> {
        let rate = if rng.percent(50) { "+0 x1.005" } else { "+0 x0.995" };
        let host = scene.victim(rng)?;
        let description = format!("clocks {rate} for the agent of {}", scene.describe(&host));
        under(scene, rng, &host, &[&format!("FAKETIME={rate}")], description)
    }
}

/// Restarts only the agent under libfaketime. Its guard keeps running with the true clocks.
fn under(
    scene: &mut Scene,
    rng: &mut Rng,
    name: &str,
    variables: &[&str],
    description: String,
) -> Result<InjectedFault, HarnessError> {
    let library = library().ok_or_else(|| HarnessError::broken("libfaketime is missing"))?;
    let preload = format!("LD_PRELOAD={}", library.display());
    let mut wrapper = vec!["/usr/bin/env", &preload, "FAKETIME_NO_CACHE=1"];
    wrapper.extend_from_slice(variables);
    let host = scene.cluster.host(name)?;
    host.kill_agent()?;
    host.start_under(&wrapper)?;
    let name = name.to_owned();
    let heal = Box::new(move |cluster: &mut Cluster| {
        let host = cluster.host(&name)?;
        let is_faked = host.agent_pid().is_some_and(|agent| {
            std::fs::read_to_string(format!("/proc/{agent}/maps")).is_ok_and(|maps| maps.contains("faketime"))
        });
        host.kill_agent()?;
        host.start()?;
        if is_faked { Ok(()) } else { Err(HarnessError::broken("the agent ran without libfaketime")) }
    });
    Ok(InjectedFault { description, lasts: long(rng), cost: Cost::nothing(), heal })
}

/// A host crashes and returns with a different uptime, which checks that the clocks of two hosts are never compared.
pub struct OtherUptime;

impl Fault for OtherUptime {
    fn name(&self) -> &'static str {
        "host back with another uptime"
    }

    fn inject(&self, scene: &mut Scene, rng: &mut Rng) -> Result<InjectedFault, HarnessError> {
        let host = scene.victim(rng)?;
        let description = format!("power off at {}, back with another uptime", scene.describe(&host));
        let cost = Cost::host_lost(&host).with_recovery(Duration::from_secs(2));
        scene.cluster.host(&host)?.crash_to(STRANGE_UPTIME_S)?;
        scene.limits.note_stopped_agent(&host);
        let heal = Box::new(move |cluster: &mut Cluster| cluster.host(&host)?.ensure_started());
        Ok(InjectedFault { description, lasts: long(rng), cost, heal })
    }
}
