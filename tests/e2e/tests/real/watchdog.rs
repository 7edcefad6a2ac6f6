//! A service with `fence = "watchdog"` whose clean-up fails: its host is reset before it starts elsewhere (LEASES.md R22).

#[path = "../../../../node/guard/tests/guard/watchdog/device.rs"]
mod device;

use std::collections::BTreeMap;
use std::sync::{Arc, OnceLock};

use libtest_mimic::Trial;
use muster_harness::wait::{self, Moment};
use muster_harness::{Cluster, HarnessError, processes, stamps};
use muster_test_support::{PATIENCE, length};
use nix::sys::signal::Signal;

use self::device::{Device, Timer};
use crate::stage::{Stage, TestResult};

const SERVICE: &str = "watched";
/// The host whose configured device does not exist.
const WITHOUT_DEVICE: &str = "n3";

pub fn trials(stage: &Stage) -> Vec<Trial> {
    vec![stage.needing(&[device::COMPILER]).own("watchdog::resets_the_host_before_the_failover", 3, failover)]
}

/// A host's watchdog, and the time at which it reset the host.
struct Watchdog {
    device: Device,
    reset: Arc<OnceLock<Moment>>,
}

fn failover(cluster: &mut Cluster) -> TestResult {
    let preload = device::preload(&cluster.dir()).map_err(HarnessError::io("compiling the test device"))?;
    for host in cluster.hosts() {
        let path = host.dir().join("watchdog-0");
        let keys = format!("[guard]\nwatchdog = \"{}\"\nwatchdog_timeout = \"1s\"\n\n[http]", path.display());
        host.reconfigure("[http]", &keys)?;
    }
    cluster.form()?;
    let mut watchdogs = BTreeMap::new();
    for name in cluster.others(&[WITHOUT_DEVICE]) {
        watchdogs.insert(name.clone(), reboot_with_device(cluster, &name, &preload)?);
    }
    let words = [&format!("{WITHOUT_DEVICE} cannot run services with fence"), "does not exist"];
    cluster.ctl(&["status"]).eventually_prints(&words)?;
    let muster = cluster.binaries().muster.clone();
    let file = stamps::service(&muster, cluster.stamps().directory(), SERVICE, "fence = \"watchdog\"");
    cluster.api().apply(&format!("{file}clean_up = {{ command = [\"/bin/false\"] }}\n"))?;
    let mut run = cluster.stamps().running(SERVICE, PATIENCE)?;
    for round in 0..length::number("MUSTER_WATCHDOG_ROUNDS", 1, 4) {
        cluster.network().cut(&run.node)?;
        let (new, gap) = cluster.stamps().next_run(SERVICE, &run, PATIENCE)?;
        println!("    round {round}: running on {} after {:.0} ms", new.node, wait::millis(gap));
        let reset = watchdogs.remove(&run.node).and_then(|watchdog| watchdog.reset.get().copied());
        let survivor = watchdogs.get(&new.node).map(|watchdog| watchdog.device.timer());
        if reset.is_none_or(|reset| reset.0 >= new.first_ns) || survivor != Some(Timer::Running) {
            return Err(HarnessError::safety(format!(
                "{} was reset at {reset:?}; the service started at {} on {}, whose watchdog is {survivor:?}",
                run.node, new.first_ns, new.node
            )));
        }
        cluster.host(&run.node)?.machine().until_empty()?;
        cluster.network().heal(&run.node)?;
        watchdogs.insert(run.node.clone(), reboot_with_device(cluster, &run.node, &preload)?);
        run = new;
    }
    cluster.stamps().check_no_overlap(SERVICE)
}

/// Boots the host with a new device, and waits until its session has the watchdog.
fn reboot_with_device(cluster: &mut Cluster, name: &str, preload: &str) -> Result<Watchdog, HarnessError> {
    let host = cluster.host(name)?;
    host.crash()?;
    let path = host.dir().join("watchdog-0");
    if path.exists() {
        std::fs::remove_file(&path).map_err(HarnessError::io("removing the old device"))?;
    }
    let init =
        host.machine().process(1).ok_or_else(|| HarnessError::broken(format!("{name} has no init")))?;
    let reset = Arc::new(OnceLock::new());
    let moment = Arc::clone(&reset);
    let device = Device::create(path, move || {
        processes::signal(init, Signal::SIGKILL);
        moment.get_or_init(Moment::now);
    });
    let device = device.map_err(HarnessError::io("creating the test device"))?;
    host.start_under(&["env", preload])?;
    wait::until(PATIENCE, &format!("{} to be armed", device.path.display()), || match device.timer() {
        Timer::Running => Ok(()),
        timer => Err(format!("{timer:?}")),
    })?;
    cluster.wait_until_healthy()?;
    let words = ["Test Watchdog, timeout 2000 ms"];
    cluster.ctl(&["node", "show", name]).eventually_prints(&words)?;
    Ok(Watchdog { device, reset })
}
