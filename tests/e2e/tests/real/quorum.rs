//! A majority of the voters is lost.

use std::time::Duration;

use libtest_mimic::Trial;
use muster_dev::demo_service::Run;
use muster_harness::wait::{Moment, millis};
use muster_harness::{Cluster, HarnessError, leases, stamps, wait};
use muster_test_support::PATIENCE;

use crate::scene::only_leads;
use crate::stage::{Stage, TestResult};

/// The period without a quorum in which no service may start: several leases.
const QUIET: Duration = Duration::from_millis(2500);
/// An instance stamps every millisecond, so one whose last stamp is older than this has exited.
const SILENT: Duration = Duration::from_millis(300);
/// The time limit for the services to run again after the voters have booted. The agents start and elect a leader, and every host
/// opens a new session.
const BACK_LIMIT: Duration = Duration::from_secs(5);

pub fn trials(stage: &Stage) -> Vec<Trial> {
    vec![stage.own("quorum::without_one_exclusive_services_stop_on_every_host", 3, lost_and_back)]
}

/// Without cgroups, exclusive services die within their lease, both on the remaining voter and on a worker. Other services keep
/// running. The exclusive services return with the voters.
fn lost_and_back(cluster: &mut Cluster) -> TestResult {
    cluster.without_cgroups()?.form()?;
    let worker = cluster.add_host()?;
    cluster.join(&worker, "worker")?;
    cluster.wait_until_healthy()?;
    let leader = cluster.api().leader()?;
    let voter = cluster.others(&[&leader, &worker]).swap_remove(0);
    let lost = cluster.others(&[&voter, &worker]);

    // Start watching before the services start, because a lease that is no longer renewed would not be seen.
    let leases = cluster.watch_leases()?;
    let goes_on = open(cluster, "goes-on", "mode = \"replicated\"\ncount = 1", &worker)?;
    let exclusive = [
        ("on-a-voter", open(cluster, "on-a-voter", "", &voter)?),
        ("on-a-worker", open(cluster, "on-a-worker", "", &worker)?),
    ];
    for host in &lost {
        cluster.host(host)?.crash()?;
    }
    for (service, run) in &exclusive {
        let ended = ended(cluster, service, run).map_err(HarnessError::safety)?;
        let before = leases.died_in_time(&ended)?;
        println!("    {service} ended on {} {:.1} ms before its lease", run.node, millis(before));
        only_leads(cluster, service, None)?;
    }
    wait::pass(QUIET);
    for (service, run) in &exclusive {
        cluster.stamps().only(service, &[run]).map_err(HarnessError::safety)?;
    }
    cluster.stamps().untouched("goes-on", &goes_on)?;

    let back = Moment::now();
    for host in &lost {
        cluster.host(host)?.start()?;
    }
    for (service, old) in &exclusive {
        let (new, _gap) = cluster.stamps().next_run(service, old, PATIENCE)?;
        let took = Moment(new.first_ns).since(back);
        println!(
            "    {service} runs on {} again {:.1} ms after the voters were started",
            new.node,
            millis(took)
        );
        if took > BACK_LIMIT {
            return Err(HarnessError::broken(format!("more than {:.1} ms", millis(BACK_LIMIT))));
        }
        cluster.wait_until_healthy()?;
        cluster.stamps().only(service, &[old, &new])?;
        cluster.stamps().check_no_overlap(service)?;
    }
    cluster.stamps().untouched("goes-on", &goes_on)?;
    cluster.stamps().only("goes-on", &[&goes_on])
}

fn open(cluster: &Cluster, service: &str, head: &str, host: &str) -> Result<Run, HarnessError> {
    let head = format!("{head}\n[service.placement]\nrequire = [\"zone == {host}\"]");
    let file = stamps::service(&cluster.binaries().muster, cluster.stamps().directory(), service, &head);
    cluster.api().apply(&file)?;
    cluster.stamps().running(service, PATIENCE)
}

/// Waits until the run has ended, for one lease plus the time needed to detect that, and returns it.
fn ended(cluster: &Cluster, service: &str, run: &Run) -> Result<Run, HarnessError> {
    wait::until(leases::TTL + 2 * SILENT, &format!("{service} to end"), || {
        let runs = cluster.stamps().runs(service).map_err(|e| e.to_string())?;
        let now = runs.into_iter().find(|now| now.path == run.path).ok_or("its stamps are gone")?;
        if Moment(now.last_ns).elapsed() > SILENT { Ok(now) } else { Err("it stamps".to_owned()) }
    })
}
