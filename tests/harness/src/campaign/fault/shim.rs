//! The shim, the parent of a host's exclusive tasks, is killed or frozen. The tasks die with it, or when its timer is not
//! re-armed.

use nix::sys::signal::Signal;
use nix::unistd::Pid;

use super::{Cost, Fault, InjectedFault, long};
use crate::campaign::Scene;
use crate::{Cluster, HarnessError, processes};
use muster_sim::rng::Rng;

/// The shim is killed.
pub struct Killed;

impl Fault for Killed {
    fn name(&self) -> &'static str {
        "shim killed"
    }

    fn inject(&self, scene: &mut Scene, rng: &mut Rng) -> Result<InjectedFault, HarnessError> {
        let (host, shims) = shims(scene, rng)?;
        let description = format!("kill -9 of the shim of {}", scene.describe(&host));
        shims.iter().for_each(|shim| processes::signal(*shim, Signal::SIGKILL));
        let heal = Box::new(|_: &mut Cluster| Ok(()));
        Ok(InjectedFault { description, lasts: long(rng), cost: Cost::services_of(&host), heal })
    }
}

/// The shim is frozen. The kernel's timer kills its tasks, while the guard, whose lease is still renewed, does not notice.
pub struct Frozen;

impl Fault for Frozen {
    fn name(&self) -> &'static str {
        "shim frozen"
    }

    fn inject(&self, scene: &mut Scene, rng: &mut Rng) -> Result<InjectedFault, HarnessError> {
        let (host, shims) = shims(scene, rng)?;
        let description = format!("SIGSTOP of the shim of {}", scene.describe(&host));
        shims.iter().for_each(|shim| processes::signal(*shim, Signal::SIGSTOP));
        let cost = Cost::services_of(&host);
        let heal = Box::new(move |cluster: &mut Cluster| {
            shims.iter().try_for_each(|shim| cluster.host(&host)?.resume(*shim))
        });
        Ok(InjectedFault { description, lasts: long(rng), cost, heal })
    }
}

fn shims(scene: &mut Scene, rng: &mut Rng) -> Result<(String, Vec<Pid>), HarnessError> {
    let host = scene.busy(rng)?;
    let shims = scene.cluster.host(&host)?.shims();
    if shims.is_empty() {
        return Err(HarnessError::broken(format!("the guard of {host} has no shim")));
    }
    Ok((host, shims))
}
