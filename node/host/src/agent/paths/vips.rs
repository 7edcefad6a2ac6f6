//! Checks whether this host's network can serve the declared virtual IPs, and reports those that it cannot serve.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, Mutex, MutexGuard, Once, PoisonError};
use std::time::Duration;

use futures::future::join_all;
use muster_core::command::Command;
use muster_core::id::NodeId;
use muster_core::spec::{Driver, HostPath, VipSpec};
use muster_core::state::State;
use muster_guard::lan::GatewayProbe;
use tokio::sync::{Notify, watch};
use tokio::time::Instant;

use super::timeouts::MIN_LIMIT;
use super::{HostPaths, REPORTED_PATHS_MAX};
use crate::driver::{LookError, StartOrder};
use muster_base::blocking;
use muster_base::clock;
use muster_base::submit::Submit;
use muster_runners::vip::{HoldError, Interfaces};

/// How often the interfaces are checked. It is less than the holder's grace time, so that after a fault of the whole network
/// the scheduler knows that a move would not help.
const CHECK_EVERY: Duration = Duration::from_millis(500);
/// How long the result of a gateway probe is reused: each one costs a process.
const PROBE_VALID: Duration = Duration::from_millis(500);
/// How long a start reuses an unanswered probe. The periodic check replaces the result within this time. A holder that has
/// lost its gateway moves only when its restart waits, so another probe would add its whole timeout to the outage.
const SILENCE_VALID_FOR_START: Duration = Duration::from_secs(2);

/// The state shared by the periodic check and the check before a start.
#[derive(Default)]
pub(super) struct VipChecks {
    /// A start found a virtual IP unusable.
    alarm: Notify,
    /// When each gateway was probed, and whether it was silent.
    probes: Mutex<BTreeMap<GatewayProbe, (Instant, bool)>>,
}

impl VipChecks {
    fn recent_probes(&self) -> MutexGuard<'_, BTreeMap<GatewayProbe, (Instant, bool)>> {
        let mut probes = self.probes.lock().unwrap_or_else(PoisonError::into_inner);
        probes.retain(|_, (at, _)| at.elapsed() < SILENCE_VALID_FOR_START);
        probes
    }

    /// Whether the gateway was silent at its last probe, if that result can be reused.
    fn was_silent(&self, probe: &GatewayProbe, silence_valid: Duration) -> Option<bool> {
        let (at, is_silent) = *self.recent_probes().get(probe)?;
        let valid = if is_silent { silence_valid } else { PROBE_VALID };
        (at.elapsed() < valid).then_some(is_silent)
    }
}

/// The virtual IPs of all started services, and those that an instance still has from a previous revision.
pub(super) fn declared(state: &State) -> Vec<VipSpec> {
    let mut all: Vec<VipSpec> = Vec::new();

    let services =
        || state.services.values().filter(|service| service.wanted && service.spec.mode.needs_lease());
    // Reports name only the address. While a rollout is paused, failovers run the previous version, so its keys decide.
    let next = services().map(|service| service.next_version().spec);
    let running = services().flat_map(|service| {
        let placements = state.slots_of(&service.spec.name).filter_map(|(_, slot)| slot.current());
        placements.map(move |placement| service.declaration_of(placement))
    });
    let mut addresses = BTreeSet::new();
    for spec in next.chain(running) {
        all.extend(spec.vips().filter(|vip| addresses.insert(vip.address)).cloned());
    }
    all
}

impl HostPaths {
    /// Whether a task may start as far as the network is concerned. The first task waits for all virtual IPs of its service,
    /// because a new service can be placed before the hosts have reported.
    pub(super) async fn check_vips(&self, order: &StartOrder) -> Result<(), LookError> {
        let is_first = order.service.tasks.first().is_some_and(|first| first.name == order.spec.name);
        let vips: Vec<VipSpec> = match &order.spec.driver {
            _ if is_first => order.service.vips().cloned().collect(),
            Driver::Vip(vip) => vec![vip.clone()],
            _ => Vec::new(),
        };
        let mut unusable = self.find_unusable(&vips, SILENCE_VALID_FOR_START).await;
        let Some(unusable) = unusable.pop_first() else { return Ok(()) };
        self.vips.alarm.notify_one();
        Err(LookError::Missing(unusable))
    }

    /// Returns the virtual IPs that this host cannot serve, each with the reason. If the agent cannot determine that, the holder
    /// detects it.
    pub(super) async fn unusable_vips(&self, vips: &[VipSpec]) -> BTreeSet<HostPath> {
        self.find_unusable(vips, PROBE_VALID).await
    }

    /// The same as [`Self::unusable_vips`], and reuses unanswered gateway probes for `silence_valid`.
    async fn find_unusable(&self, vips: &[VipSpec], silence_valid: Duration) -> BTreeSet<HostPath> {
        static WARNED: Once = Once::new();
        let mut unusable = BTreeSet::new();
        if vips.is_empty() {
            return unusable;
        }
        let interfaces = match blocking::run(Interfaces::read).await {
            Ok(Ok(interfaces)) => interfaces,
            Ok(Err(error)) => {
                WARNED.call_once(|| {
                    tracing::warn!(
                        "virtual IPs are not checked before placement: {error}; allow AF_NETLINK in \
                         RestrictAddressFamilies of muster.service"
                    );
                });
                return unusable;
            }
            Err(_) => return unusable,
        };
        let mut probed = Vec::new();
        for vip in vips {
            if !vip.announce {
                unusable.extend(interfaces.check_unused(vip.address).err().map(|why| lack(vip, &why)));
                continue;
            }
            match interfaces.check(vip) {
                Err(why) => unusable.extend([lack(vip, &why)]),
                Ok(interface) => {
                    let probe = vip.gateway.and_then(|gateway| interfaces.gateway_probe(&interface, gateway));
                    probed.extend(probe.map(|probe| (vip, interface.name, probe)));
                }
            }
        }
        // The probes run concurrently, because a silent gateway takes the probe's whole timeout.
        let probes: BTreeSet<&GatewayProbe> = probed.iter().map(|(_, _, probe)| probe).collect();
        let results = join_all(probes.iter().map(|probe| self.is_silent(probe, silence_valid))).await;
        let is_silent: BTreeMap<_, _> = probes.into_iter().zip(results).collect();
        for (vip, interface, probe) in
            probed.iter().filter(|(_, _, probe)| is_silent.get(probe) == Some(&true))
        {
            unusable.insert(lack(
                vip,
                &HoldError::NoGateway { gateway: probe.gateway, interface: interface.clone() },
            ));
        }
        unusable
    }

    async fn is_silent(&self, probe: &GatewayProbe, silence_valid: Duration) -> bool {
        if let Some(is_silent) = self.vips.was_silent(probe, silence_valid) {
            return is_silent;
        }
        let begun = clock::monotonic();
        // An error of the guard says nothing about the gateway.
        let is_silent = matches!(self.look(&[probe.to_path()], MIN_LIMIT).await, Ok(Some(1)));
        // A reply is dated at the time of the request. Otherwise, on a busy host, a holder that has just lost its gateway could
        // be restarted based on a reply from before the fault.
        let at = if is_silent { clock::monotonic() } else { begun };
        self.vips.recent_probes().insert(probe.clone(), (at, is_silent));
        is_silent
    }
}

fn lack(vip: &VipSpec, why: &HoldError) -> HostPath {
    HostPath::Vip(format!("{} {why}", vip.address))
}

/// Reports a virtual IP as soon as it becomes unusable: a failover waits for that, so a hung file system or container engine
/// must not delay it. Recovery is reported by the paced loop of all needs, which also limits how often this one can report.
pub(super) async fn report_faults(
    node: NodeId,
    paths: &HostPaths,
    mut state: watch::Receiver<Arc<State>>,
    submit: &dyn Submit,
) {
    let mut seen = None;
    let mut vips = Vec::new();
    let mut reported = None;
    loop {
        let unusable = paths.unusable_vips(&vips).await;
        let current = Arc::clone(&state.borrow_and_update());
        if seen.replace(current.topology) != Some(current.topology) {
            reported = None;
            let now_declared = declared(&current);
            if now_declared != vips {
                vips = now_declared;
                continue;
            }
        }

        let is_reported = reported.as_ref() == Some(&unusable);
        let report = if is_reported { None } else { report_of(&current, node, &unusable) };
        drop(current);
        if let Some(command) = report {
            match submit.submit(command).await {
                Ok(_) => {
                    reported = Some(unusable);
                    paths.found.notify_one();
                }
                Err(error) => tracing::debug!("unusable virtual IPs are not reported yet: {error}"),
            }
        }
        if vips.is_empty() {
            if state.changed().await.is_err() {
                return;
            }
        } else {
            let _elapsed = tokio::time::timeout(CHECK_EVERY, paths.vips.alarm.notified()).await;
        }
    }
}

/// Whether a running instance on this node has a virtual IP that is recorded as unusable, but is not in `missing` now. The
/// record is a critical problem, so its removal must not wait for the backoff that keeps instances away from a flapping link.
pub(super) fn serves_again(state: &State, node: NodeId, missing: &BTreeSet<HostPath>) -> bool {
    let Some(session) = state.session_of(node) else { return false };
    let running = state.placements_on(node).filter(|(_, placement)| placement.is_running());
    running
        .filter_map(|(slot, _)| state.services.get(&slot.service))
        .flat_map(|service| session.lacks(&service.spec))
        .any(|need| matches!(need, HostPath::Vip(_)) && !missing.iter().any(|path| path.concerns(need)))
}

/// The command that adds those of `unusable` that the cluster does not know yet.
fn report_of(state: &State, node: NodeId, unusable: &BTreeSet<HostPath>) -> Option<Command> {
    let session = state.session_of(node)?;
    let is_new = |vip: &&HostPath| !session.missing.iter().any(|known| known.concerns(vip));
    let new: Vec<&HostPath> = unusable.iter().filter(is_new).collect();
    if new.is_empty() || session.missing.len() >= REPORTED_PATHS_MAX {
        return None;
    }
    let missing = session.missing.iter().chain(new).take(REPORTED_PATHS_MAX).cloned().collect();
    Some(Command::NotePaths { node, session: session.id, missing, looked: session.looked })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn a_start_reuses_a_silent_probe_longer_than_an_answered_one() {
        let (gateway, source) = ([10, 0, 0, 254].into(), [10, 0, 0, 1].into());
        let (checks, probe) =
            (VipChecks::default(), GatewayProbe { gateway, source, interface: 2, mac: [2; 6] });
        let record =
            |is_silent| checks.recent_probes().insert(probe.clone(), (clock::monotonic(), is_silent));
        let for_start = || checks.was_silent(&probe, SILENCE_VALID_FOR_START);

        record(true);
        tokio::time::advance(PROBE_VALID).await;
        assert_eq!(checks.was_silent(&probe, PROBE_VALID), None, "the periodic check probes again");
        assert_eq!(for_start(), Some(true));

        record(false);
        assert_eq!(for_start(), Some(false), "an answer ends the wait");
        tokio::time::advance(PROBE_VALID).await;
        assert_eq!(for_start(), None, "an old answer does not allow a start");

        record(true);
        tokio::time::advance(SILENCE_VALID_FOR_START).await;
        assert_eq!(for_start(), None);
    }
}
