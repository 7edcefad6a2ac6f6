//! A cluster of three hosts with one exclusive service that stamps.

use std::time::Duration;

use muster_dev::demo_service::{self, Run};

use super::report::Timing;
use super::statistics::Samples;
use super::{Interrupt, print_progress};
use muster_harness::wait::{self, Moment, millis};
use muster_harness::{Cluster, HarnessError, stamps};

/// The name of the service.
pub const SERVICE: &str = "stamped";
/// The number of hosts, all of which are voters.
pub const HOSTS: usize = 3;
/// The time limit for the service to run again, far above every target.
pub const RUN_TIMEOUT: Duration = Duration::from_secs(20);

/// The cluster and its service.
#[derive(Debug)]
pub struct Scene {
    pub cluster: Cluster,
}

impl Scene {
    /// Starts a healthy cluster on which the service runs. `head` holds additional keys of the service.
    ///
    /// # Errors
    /// If the cluster does not start.
    pub fn start(head: &str) -> Result<Self, HarnessError> {
        Self::with_profile(head, "lan")
    }

    /// Like [`Scene::start`], with the given timing profile.
    ///
    /// # Errors
    /// If the cluster does not start.
    pub fn with_profile(head: &str, profile: &str) -> Result<Self, HarnessError> {
        let mut cluster = Cluster::prepare(HOSTS)?.with_profile(profile)?;
        cluster.form()?;
        let (muster, stamps) = (cluster.binaries().muster.clone(), cluster.stamps().directory().to_owned());
        cluster.api().apply(&stamps::service(&muster, &stamps, SERVICE, head))?;
        cluster.wait_until_healthy()?;
        let scene = Self { cluster };
        scene.running()?;
        Ok(scene)
    }

    /// The running instance.
    ///
    /// # Errors
    /// If no instance is running.
    pub fn running(&self) -> Result<Run, HarnessError> {
        self.cluster.stamps().running(SERVICE, RUN_TIMEOUT)
    }

    /// The instance that follows `before`, and the gap between them in milliseconds.
    ///
    /// # Errors
    /// If there is none, or the two overlap.
    pub fn next(&self, before: &Run) -> Result<(Run, f64), HarnessError> {
        let (new, gap) = self.cluster.stamps().next_run(SERVICE, before, RUN_TIMEOUT)?;
        Ok((new, millis(gap)))
    }

    /// The first instance on another host after `before`, and the gap in milliseconds since the old host's last stamp. The old
    /// host may have restarted the service before it gave up.
    ///
    /// # Errors
    /// If there is none, or the two overlap.
    pub fn next_elsewhere(&self, before: &Run) -> Result<(Run, f64), HarnessError> {
        let runs = || self.cluster.stamps().runs(SERVICE);
        let new = wait::until(RUN_TIMEOUT, "the service to start elsewhere", || {
            let all = runs().map_err(|e| e.to_string())?;
            let new = all.into_iter().find(|run| run.first_ns > before.first_ns && run.node != before.node);
            new.ok_or_else(|| "no copy on another host".to_owned())
        })?;
        let old_host = runs()?.into_iter().filter(|run| {
            run.node == before.node && run.first_ns >= before.first_ns && run.first_ns < new.first_ns
        });
        let last_ns = old_host.map(|run| run.last_ns).max().unwrap_or(before.last_ns);
        if new.first_ns <= last_ns {
            let why = format!("{SERVICE} ran twice: on {} and {}", before.node, new.node);
            return Err(HarnessError::broken(why));
        }
        let gap_ms = millis(Moment(new.first_ns).since(Moment(last_ns)));
        Ok((new, gap_ms))
    }

    /// Makes `host` the Raft leader if `leads` is set, and otherwise another host.
    ///
    /// # Errors
    /// If the leadership does not move.
    pub fn place_leader(&self, host: &str, leads: bool) -> Result<(), HarnessError> {
        let leader = self.cluster.api().leader()?;
        if (leader == host) == leads {
            return Ok(());
        }
        let others = self.cluster.others(&[host]);
        let to = if leads { host } else { others.first().map_or(host, String::as_str) };
        self.cluster.api().make_leader(to)
    }

    /// The longest time so far for which two instances ran at once, in milliseconds.
    ///
    /// # Errors
    /// If the stamps cannot be read.
    pub fn overlap_ms(&self) -> Result<f64, HarnessError> {
        Ok(millis(demo_service::longest_overlap(&self.cluster.stamps().runs(SERVICE)?)))
    }

    /// Repeats a measurement in milliseconds, and returns its row. On a failure, prints the ends of the logs.
    ///
    /// # Errors
    /// The first error of a run, or an interruption.
    pub fn repeat(
        &mut self,
        runs: usize,
        stop: &Interrupt,
        mut row: Timing,
        mut once: impl FnMut(&mut Self) -> Result<f64, HarnessError>,
    ) -> Result<Timing, HarnessError> {
        let mut samples = Samples::default();
        for run in 1..=runs {
            stop.check()?;
            let sample = once(self).inspect_err(|_| print_progress(&self.cluster.logs(LOG_LINES)))?;
            samples.add(sample);
            print_progress(&format!("  {} {run}/{runs}: {sample:.1} ms", row.case));
        }
        row.overlap_ms = self.overlap_ms()?;
        Ok(row.with(&samples))
    }

    /// Waits until the cluster is healthy, and a little longer, so that the next run starts from an idle state.
    ///
    /// # Errors
    /// If it does not become healthy.
    pub fn rest(&mut self) -> Result<(), HarnessError> {
        self.cluster.wait_until_healthy()?;
        wait::pass(REST);
        Ok(())
    }
}

/// Lines of each log that a failure shows.
pub const LOG_LINES: usize = 20;
/// The pause between two runs.
const REST: Duration = Duration::from_millis(200);
