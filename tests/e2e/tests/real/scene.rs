//! An exclusive service that writes stamps, and the checks on them.

use std::time::Duration;

use muster_dev::demo_service::Run;
use muster_harness::campaign::invariants::failover_time;
use muster_harness::wait::{Moment, millis};
use muster_harness::{Cluster, HarnessError, Leases, Metronome, stamps, wait};
use muster_test_support::PATIENCE;

use crate::members::make_leader;
use crate::stage::TestResult;

/// The limit from a fault to the first stamp elsewhere, according to the lease formula.
pub const FAILOVER_LIMIT: Duration = failover_time::LIMIT;
/// The limit from the death of a guard to the first stamp under another one. Measured times are 70 to 85 ms.
const SUCCESSION_LIMIT: Duration = Duration::from_millis(400);
/// The maximum downtime of a move or an in-place restart. Measured times are 8 ms on an idle machine, and up to 60 ms when both
/// CPUs are busy.
pub const PLANNED_LIMIT: Duration = Duration::from_millis(250);

/// The key of a service that is killed when its lease expires.
pub const NEVER_SUSPENDED: &str = "suspend_for = \"0s\"";

/// The service of a case.
pub struct Scene<'a> {
    pub cluster: &'a mut Cluster,
    pub service: &'static str,
    pub metronome: Metronome,
}

impl<'a> Scene<'a> {
    /// Applies the service and waits until it stamps.
    pub fn open(cluster: &'a mut Cluster, service: &'static str) -> Result<Self, HarnessError> {
        Self::open_with(cluster, service, "")
    }

    /// Like [`Scene::open`], with additional keys for the `exec` table.
    pub fn open_with(
        cluster: &'a mut Cluster,
        service: &'static str,
        exec: &str,
    ) -> Result<Self, HarnessError> {
        Self::declare(cluster, service, "", exec)
    }

    /// Like [`Scene::open`], with additional keys and tables of the service, and with lines that follow its `exec` table.
    pub fn declare(
        cluster: &'a mut Cluster,
        service: &'static str,
        keys: &str,
        rest: &str,
    ) -> Result<Self, HarnessError> {
        let scene = Self { cluster, service, metronome: Metronome::start() };
        let file = stamps::service(
            &scene.cluster.binaries().muster,
            scene.cluster.stamps().directory(),
            service,
            &format!("mode = \"exclusive\"\nstop_timeout = \"2s\"\n{keys}"),
        );
        scene.cluster.api().apply(&(file + rest))?;
        scene.run()?;
        Ok(scene)
    }

    /// The run that is currently stamping.
    pub fn run(&self) -> Result<Run, HarnessError> {
        self.cluster.stamps().running(self.service, PATIENCE)
    }

    /// Makes `host` the leader if `leads` is set, and otherwise another host.
    pub fn lead(&self, host: &str, leads: bool) -> Result<(), HarnessError> {
        if leads {
            return make_leader(self.cluster, host);
        }
        if self.cluster.api().leader()? == host {
            let other = self.cluster.others(&[host]).swap_remove(0);
            make_leader(self.cluster, &other)?;
        }
        Ok(())
    }

    /// Waits for the next run after a planned operation, prints and checks the gap, and returns the new run.
    pub fn moved(&self, old: &Run, label: &str) -> Result<Run, HarnessError> {
        let (new, gap) = self.cluster.stamps().next_run(self.service, old, PATIENCE)?;
        moved_in_time(&self.metronome, &format!("{label}: {} -> {}", old.node, new.node), &new, gap)?;
        Ok(new)
    }

    /// Waits for the next run after a fault, prints and checks the time since the fault, and returns the new run.
    pub fn failed_over(&self, old: &Run, label: &str, fault: Moment) -> Result<Run, HarnessError> {
        let (new, gap) = self.cluster.stamps().next_run(self.service, old, PATIENCE)?;
        let label = format!("{label}: {} -> {}, gap {:.1} ms", old.node, new.node, millis(gap));
        failed_over_in_time(&self.metronome, &label, &new, fault)?;
        Ok(new)
    }

    /// Like [`Scene::failed_over`], after only the guard was killed. Its successor proves that all tasks are dead, so the
    /// failover does not wait for the lease.
    pub fn succeeded(&self, old: &Run, label: &str, fault: Moment) -> Result<Run, HarnessError> {
        let (new, _gap) = self.cluster.stamps().next_run(self.service, old, PATIENCE)?;
        let label = format!("{label}: {} -> {}, after the fault", old.node, new.node);
        in_time(&self.metronome, &label, fault, Moment(new.first_ns), SUCCESSION_LIMIT)?;
        Ok(new)
    }

    /// Waits until the lease of a run has been seen on the wire.
    pub fn until_leased(leases: &Leases, run: &Run) -> TestResult {
        wait::until(PATIENCE, "a renewal of the lease", || {
            leases.under(run).map(drop).map_err(|e| e.to_string())
        })
    }

    /// Waits until a replaced run has no process, and checks that it never ran without its lease.
    pub fn is_dead(&mut self, leases: &Leases, old: &Run) -> TestResult {
        let (service, host) = (self.service, self.cluster.host(&old.node)?);
        wait::try_until(PATIENCE, &format!("{service} to be dead on {}", old.node), || {
            let left = host.processes_of(service)?;
            Ok(if left.is_empty() { Ok(()) } else { Err(format!("{left:?} are left")) })
        })?;
        self.ran_only_under_its_lease(leases, old)
    }

    /// Checks all stamps of a run so far against the acks on the wire.
    pub fn ran_only_under_its_lease(&self, leases: &Leases, run: &Run) -> TestResult {
        let now = self.cluster.stamps().runs(self.service)?.into_iter().find(|now| now.path == run.path);
        leases
            .died_in_time(&now.ok_or_else(|| HarnessError::broken("the stamps of a run are gone"))?)
            .map(drop)
    }

    /// Checks the whole history for a split brain, and removes the service.
    pub fn close(self) -> Result<(), HarnessError> {
        self.cluster.stamps().check_no_overlap(self.service)?;
        self.cluster.api().remove_service(self.service)?;
        self.cluster.stamps().check_no_overlap(self.service)
    }
}

/// Checks that only the agent on the host `on` reports the exclusive service to a load balancer. With `None`, no agent may.
pub fn only_leads(cluster: &Cluster, service: &str, on: Option<&str>) -> TestResult {
    let path = format!("/v1/services/{service}/leader");
    for host in cluster.hosts().iter().filter(|host| host.has_agent()) {
        let condition = format!("what {} says of {service}", host.name());
        wait::try_until(PATIENCE, &condition, || {
            let Ok(answer) = host.get(&path) else { return Ok(Err("no answer".to_owned())) };
            let check_output = |status: &str| answer.starts_with(&format!("HTTP/1.1 {status}"));
            match (on == Some(host.name()), check_output("200"), check_output("503")) {
                (true, true, _) | (false, _, true) => Ok(Ok(())),
                // The agent may not know yet that its own task is running.
                (true, _, true) => Ok(Err(answer)),
                (false, true, _) => Err(HarnessError::safety(format!("{path} on {}: {answer}", host.name()))),
                _ => Err(HarnessError::broken(format!("{path} on {}: {answer}", host.name()))),
            }
        })?;
    }
    Ok(())
}

/// Prints and checks the gap before a run that a planned operation has started.
pub fn moved_in_time(metronome: &Metronome, label: &str, new: &Run, gap: Duration) -> TestResult {
    let begun = Moment(new.first_ns.saturating_sub(u64::try_from(gap.as_nanos()).unwrap_or(0)));
    in_time(metronome, &format!("{label}, gap"), begun, Moment(new.first_ns), PLANNED_LIMIT)
}

/// Prints and checks the time from a fault to the first stamp of the replacement run.
pub fn failed_over_in_time(metronome: &Metronome, label: &str, new: &Run, fault: Moment) -> TestResult {
    in_time(metronome, &format!("{label}, after the fault"), fault, Moment(new.first_ns), FAILOVER_LIMIT)
}

/// Checks a duration against a limit, after subtracting the machine's own stalls.
fn in_time(metronome: &Metronome, label: &str, from: Moment, to: Moment, limit: Duration) -> TestResult {
    let (took, late) = (to.since(from), metronome.late(from, to));
    println!("    {label} {:.1} ms", millis(took));
    if took <= limit + late {
        return Ok(());
    }
    let (took, limit, late) = (millis(took), millis(limit), millis(late));
    Err(HarnessError::broken(format!(
        "{label} {took:.1} ms: more than {limit:.1} ms; the machine was late by {late:.1} ms"
    )))
}
