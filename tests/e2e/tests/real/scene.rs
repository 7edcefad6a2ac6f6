//! An exclusive service that stamps the clock, watched from outside.

use std::time::Duration;

use muster_dev::demo_service::Run;
use muster_harness::campaign::invariants::failover_time;
use muster_harness::wait::{Moment, millis};
use muster_harness::{Cluster, HarnessError, Metronome, stamps, wait};
use muster_test_support::PATIENCE;

use crate::members::make_leader;
use crate::stage::Played;

/// From a fault to the first stamp elsewhere: the formula of the leases.
pub const FAILOVER_LIMIT: Duration = failover_time::LIMIT;
/// From the end of a guard to the first stamp under another one. Measured are 70 to 85 ms.
const SUCCESSION_LIMIT: Duration = Duration::from_millis(400);
/// Without any copy while it is moved or started anew in place. Measured are 8 ms on a quiet machine and up to 60 where both
/// processors are busy.
pub const PLANNED_LIMIT: Duration = Duration::from_millis(250);

/// The service of a case.
pub struct Scene<'a> {
    pub cluster: &'a mut Cluster,
    pub service: &'static str,
    pub metronome: Metronome,
}

impl<'a> Scene<'a> {
    /// Declares it and waits until it stamps.
    pub fn open(cluster: &'a mut Cluster, service: &'static str) -> Result<Self, HarnessError> {
        Self::open_with(cluster, service, "")
    }

    /// The same with more lines about how it is executed.
    pub fn open_with(
        cluster: &'a mut Cluster,
        service: &'static str,
        exec: &str,
    ) -> Result<Self, HarnessError> {
        let scene = Self { cluster, service, metronome: Metronome::start() };
        let file = stamps::service(
            &scene.cluster.binaries().muster,
            scene.cluster.stamps().directory(),
            service,
            "mode = \"exclusive\"\nstop_timeout = \"2s\"",
        );
        scene.cluster.api().apply(&(file + exec))?;
        scene.run()?;
        Ok(scene)
    }

    /// The run that stamps now.
    pub fn run(&self) -> Result<Run, HarnessError> {
        self.cluster.stamps().running(self.service, PATIENCE)
    }

    /// Makes the host of the service the leader, or another one.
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

    /// Waits for the next run after a wish, prints and judges the gap; the new run.
    pub fn moved(&self, old: &Run, what: &str) -> Result<Run, HarnessError> {
        let (new, gap) = self.cluster.stamps().next_run(self.service, old, PATIENCE)?;
        moved_in_time(&self.metronome, &format!("{what}: {} -> {}", old.node, new.node), &new, gap)?;
        Ok(new)
    }

    /// Waits for the next run after a fault, prints and judges the time since that; the new run.
    pub fn failed_over(&self, old: &Run, what: &str, fault: Moment) -> Result<Run, HarnessError> {
        let (new, gap) = self.cluster.stamps().next_run(self.service, old, PATIENCE)?;
        let what = format!("{what}: {} -> {}, gap {:.1} ms", old.node, new.node, millis(gap));
        failed_over_in_time(&self.metronome, &what, &new, fault)?;
        Ok(new)
    }

    /// The same after the guard alone was killed: its successor proves that all is dead, and nobody waits for the lease.
    pub fn succeeded(&self, old: &Run, what: &str, fault: Moment) -> Result<Run, HarnessError> {
        let (new, _gap) = self.cluster.stamps().next_run(self.service, old, PATIENCE)?;
        let what = format!("{what}: {} -> {}, after the fault", old.node, new.node);
        in_time(&self.metronome, &what, fault, Moment(new.first_ns), SUCCESSION_LIMIT)?;
        Ok(new)
    }

    /// Judges the whole time, and removes the service.
    pub fn close(self) -> Result<(), HarnessError> {
        self.cluster.stamps().never_two(self.service)?;
        self.cluster.api().remove_service(self.service)?;
        self.cluster.stamps().never_two(self.service)
    }
}

/// Of all agents only the one of that host may tell a load balancer that the exclusive service runs there; `None`: none may.
pub fn only_leads(cluster: &Cluster, service: &str, on: Option<&str>) -> Played {
    let path = format!("/v1/services/{service}/leader");
    for host in cluster.hosts().iter().filter(|host| host.has_agent()) {
        let what = format!("what {} says of {service}", host.name());
        wait::unless_wrong(PATIENCE, &what, || {
            let Ok(answer) = host.get(&path) else { return Ok(Err("no answer".to_owned())) };
            let says = |status: &str| answer.starts_with(&format!("HTTP/1.1 {status}"));
            match (on == Some(host.name()), says("200"), says("503")) {
                (true, true, _) | (false, _, true) => Ok(Ok(())),
                // It may not have heard yet that its own task runs.
                (true, _, true) => Ok(Err(answer)),
                (false, true, _) => Err(HarnessError::safety(format!("{path} on {}: {answer}", host.name()))),
                _ => Err(HarnessError::broken(format!("{path} on {}: {answer}", host.name()))),
            }
        })?;
    }
    Ok(())
}

/// Prints and judges the gap before a run that somebody wished for.
pub fn moved_in_time(metronome: &Metronome, what: &str, new: &Run, gap: Duration) -> Played {
    let begun = Moment(new.first_ns.saturating_sub(u64::try_from(gap.as_nanos()).unwrap_or(0)));
    in_time(metronome, &format!("{what}, gap"), begun, Moment(new.first_ns), PLANNED_LIMIT)
}

/// Prints and judges the time from a fault to the first sign of the run that replaces what it ended.
pub fn failed_over_in_time(metronome: &Metronome, what: &str, new: &Run, fault: Moment) -> Played {
    in_time(metronome, &format!("{what}, after the fault"), fault, Moment(new.first_ns), FAILOVER_LIMIT)
}

/// What the machine itself was late is taken off.
fn in_time(metronome: &Metronome, what: &str, from: Moment, to: Moment, limit: Duration) -> Played {
    let (took, late) = (to.since(from), metronome.late(from, to));
    println!("    {what} {:.1} ms", millis(took));
    if took <= limit + late {
        return Ok(());
    }
    let (took, limit, late) = (millis(took), millis(limit), millis(late));
    Err(HarnessError::broken(format!(
        "{what} {took:.1} ms: more than {limit:.1} ms; the machine was late by {late:.1} ms"
    )))
}
