//! Counts false kills: the only fault in this cluster is packet loss, so every stop or suspension of a service counts.

use std::time::Duration;

use super::report::Section;
use super::stage::{Limit, Place, Stage};
use muster_harness::campaign::ledger::Ledger;
use muster_harness::campaign::services::SERVICES;
use muster_harness::freezer::Freezer;
use muster_harness::wait::{self, Moment};
use muster_harness::{Cluster, HarnessError, binaries};

/// The number of hosts, all of which are voters.
const HOSTS: u8 = 3;
/// The interval between two checks of the time limit.
const LOOK_EVERY: Duration = Duration::from_millis(500);
/// The time limit for the services to start.
const START: Duration = Duration::from_secs(30);
/// No kill is allowed, except at 20 % packet loss, where one lease may lapse per node and day.
const DAY: Duration = Duration::from_secs(24 * 3600);

/// A quiet cluster.
#[derive(Debug)]
pub struct Quiet {
    /// The percentage of packets lost in each direction between any two hosts.
    pub loss_percent: u8,
}

/// The observations of a run.
struct Seen {
    watched: Duration,
    kills: usize,
    suspensions: usize,
}

impl Stage for Quiet {
    fn name(&self) -> String {
        match self.loss_percent {
            0 => "quiet cluster, idle".to_owned(),
            percent => format!("quiet cluster, {percent} % of the packets lost"),
        }
    }

    fn place(&self) -> Place {
        Place::Throughout
    }

    fn skip_reason(&self) -> Option<String> {
        binaries::skip_reason().or_else(Freezer::skip_reason)
    }

    fn run(&mut self, limit: &Limit<'_>) -> Section {
        let seen = match self.watch(limit) {
            Ok(seen) => seen,
            Err(error) => return Section::broken(&self.name(), &error.to_string()),
        };
        let mut section = Section::new(&self.name());
        let node_minutes = seen.watched.as_secs_f64() / 60.0 * f64::from(HOSTS);
        section.measure("minutes of nodes watched", (node_minutes * 10.0).round() / 10.0);
        section.count("services ended for nothing", seen.kills as u64);
        section.count("suspensions of a host's services", seen.suspensions as u64);
        let Seen { watched, kills, suspensions } = seen;
        if kills + suspensions * exclusive_services() > self.allowed(watched) {
            let text =
                format!("{kills} kills and {suspensions} suspensions in {node_minutes:.0} minutes of nodes");
            let again = format!(
                "cargo run --release -p muster-tools --features tools --bin soak -- --only '{}'",
                self.name()
            );
            section.violations.push(format!("{text}\nplay it again: {again}"));
        }
        section
    }
}

fn exclusive_services() -> usize {
    SERVICES.iter().filter(|service| service.is_exclusive()).count()
}

impl Quiet {
    fn allowed(&self, watched: Duration) -> usize {
        if self.loss_percent < 20 {
            return 0;
        }
        let days = (watched.as_secs() * u64::from(HOSTS)).div_ceil(DAY.as_secs());
        // A lapse suspends or kills every exclusive service of its host.
        usize::try_from(days).unwrap_or(1) * exclusive_services()
    }

    fn watch(&self, limit: &Limit<'_>) -> Result<Seen, HarnessError> {
        let mut cluster = Cluster::start(HOSTS.into())?;
        let (muster, stamps) = (cluster.binaries().muster.clone(), cluster.stamps().clone());
        let files: String =
            SERVICES.iter().map(|service| service.file(&muster, stamps.directory())).collect();
        cluster.api().apply(&files)?;
        cluster.wait_until_healthy()?;
        let ledger = Ledger::new(stamps)?;
        let living = || -> Result<usize, HarnessError> {
            SERVICES.iter().try_fold(0, |sum, service| Ok(sum + ledger.living(service)?.len()))
        };
        let wanted: usize = SERVICES.iter().map(|service| service.wanted(HOSTS.into())).sum();
        wait::until(START, "every service to run", || {
            let living = living().map_err(|e| e.to_string())?;
            if living == wanted { Ok(()) } else { Err(format!("{living} of {wanted} run")) }
        })?;
        if self.loss_percent > 0 {
            for host in cluster.others(&[]) {
                cluster.network().lose(&host, self.loss_percent)?;
            }
        }
        let begun = Moment::now();
        while !limit.is_over() {
            wait::pass(LOOK_EVERY);
        }
        let watched = begun.elapsed();
        let runs = SERVICES
            .iter()
            .try_fold(0, |sum, service| Ok::<_, HarnessError>(sum + ledger.runs(service)?.len()))?;
        // An instance that stopped and was not restarted counts as well.
        let kills = (runs - wanted).max(wanted.saturating_sub(living()?));
        let suspensions = cluster.hosts().iter().map(|host| host.resumes_since(begun)).sum();
        Ok(Seen { watched, kills, suspensions })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn lease_lapses_are_allowed_only_at_20_percent_loss() {
        let hour = Duration::from_secs(3600);
        assert_eq!(Quiet { loss_percent: 0 }.allowed(hour), 0);
        assert_eq!(Quiet { loss_percent: 5 }.allowed(hour), 0);
        assert!(Quiet { loss_percent: 20 }.allowed(hour) > 0);
    }
}
