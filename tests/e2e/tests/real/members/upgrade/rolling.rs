//! A rolling upgrade under load. All guarantees are checked after each host, with a leader of each version.

use std::collections::BTreeMap;

use muster_dev::demo_service::Run;
use muster_harness::binaries::Binaries;
use muster_harness::freezer::Freezer;
use muster_harness::network::Carrier;
use muster_harness::{Cluster, HarnessError, wait};
use muster_proto::v1;
use muster_test_support::{PATIENCE, length};

use super::credentials::Credentials;
use super::ledger::Ledger;
use super::workload::Workload;
use super::{SERVICE, form_with_release, upgrade, write_and_read};
use crate::members::make_leader;
use crate::stage::TestResult;
use crate::suspension::blackout;

/// Tasks that were started below this feature level cannot be suspended.
const SUSPENSION_LEVEL: u32 = 15;
/// The first hosts are the voters.
const VOTERS: usize = 3;
/// The hosts that are upgraded first and last. In between, they are voters of different versions.
const FIRST: &str = "n1";
const LAST: &str = "n3";

/// Everything that was set up with the release and must survive the upgrade.
struct Checks {
    run: Run,
    workload: Workload,
    credentials: Credentials,
    ledger: Ledger,
    written: BTreeMap<String, String>,
    writes_per_stage: usize,
}

pub fn rolling(cluster: &mut Cluster, released: &Binaries) -> TestResult {
    let mut checks = Checks::prepare(cluster, released)?;
    checks.verify(cluster, "released")?;
    let released_level = supported_level(cluster)?;
    let order = [vec![FIRST.to_owned()], cluster.others(&[FIRST, LAST]), vec![LAST.to_owned()]].concat();
    for host in &order {
        // The restart of the last agent is also a restart of the leader.
        if host == LAST {
            make_leader(cluster, LAST)?;
            level_is_not_raised(cluster, released_level)?;
        }
        upgrade(cluster, host, released)?;
        cluster.wait_until_healthy()?;
        for leader in [FIRST, LAST] {
            make_leader(cluster, leader)?;
            checks.verify(cluster, &format!("{host}-upgraded-{leader}-leads"))?;
        }
        // After the first upgrade the election needs a vote of each version.
        replace_leader(cluster, LAST)?;
    }
    level_is_raised(cluster, released_level)?;
    cluster.until_voter_processes_run()?;
    // The new version decrypts the released secret and encrypts it with a new key.
    cluster.ctl(&["secret", "rotate-key"]).succeeds()?;
    checks.verify(cluster, "finished")?;
    println!("    {}; {}", checks.ledger.summary(), checks.workload.summary());
    if released_level < SUSPENSION_LEVEL {
        let advice = format!("musterctl service restart {SERVICE}");
        cluster.ctl(&["-o", "json", "node", "show", &checks.run.node]).eventually_prints(&[&advice])?;
    } else {
        no_restart_is_advised(cluster)?;
    }
    // The upgraded guard can stop a task that the released one started.
    let target = cluster.others(&[&checks.run.node]).swap_remove(0);
    cluster.api().move_service(SERVICE, &target, false)?;
    let (moved, _gap) = cluster.stamps().next_run(SERVICE, &checks.run, PATIENCE)?;
    no_restart_is_advised(cluster)?;
    if Freezer::skip_reason().is_none() {
        // It can also suspend a task that it has started itself.
        cluster.wait_until_healthy()?;
        blackout(cluster, Carrier::Kept, &[(SERVICE, moved.node.as_str())])?;
        cluster.stamps().running(SERVICE, PATIENCE)?;
        cluster.stamps().only(SERVICE, &[&checks.run, &moved])?;
    }
    cluster.stamps().check_no_overlap(SERVICE)
}

impl Checks {
    /// Forms the cluster with the release, and starts the services and the load.
    fn prepare(cluster: &mut Cluster, released: &Binaries) -> Result<Self, HarnessError> {
        form_with_release(cluster, released)?;
        for _ in 0..length::number("MUSTER_UPGRADE_WORKERS", 0, 2) {
            let worker = cluster.add_host()?;
            cluster.host(&worker)?.install(released.clone());
            cluster.join(&worker, "worker")?;
        }
        cluster.wait_until_healthy()?;
        let writes = length::number("MUSTER_UPGRADE_WRITES", 20, 500);
        Ok(Self {
            run: cluster.stamps().running(SERVICE, PATIENCE)?,
            workload: Workload::start(cluster, &released.muster)?,
            credentials: Credentials::create(cluster, &released.musterctl)?,
            ledger: Ledger::start(cluster)?,
            written: BTreeMap::new(),
            writes_per_stage: usize::try_from(writes).unwrap_or(usize::MAX),
        })
    }

    fn verify(&mut self, cluster: &Cluster, stage: &str) -> TestResult {
        self.verify_all(cluster, stage)
            .map_err(|error| HarnessError::broken(format!("stage {stage}: {error}")))
    }

    fn verify_all(&mut self, cluster: &Cluster, stage: &str) -> TestResult {
        write_and_read(cluster, &mut self.written, stage)?;
        let voters = &cluster.hosts()[..VOTERS];
        for voter in voters {
            self.credentials.verify_users(cluster, voter, SERVICE)?;
        }
        // From the second stage on, the first host is upgraded.
        self.credentials.verify_reads(cluster, &voters[0], SERVICE)?;
        self.credentials.verify_secret(cluster, &voters[0], stage)?;
        self.ledger.advance(self.writes_per_stage)?;
        self.ledger.verify(cluster.api(), VOTERS)?;
        self.workload.verify(cluster)?;
        cluster.uninterrupted(SERVICE, &self.run)?;
        cluster.stamps().only(SERVICE, &[&self.run])
    }
}

fn no_restart_is_advised(cluster: &Cluster) -> TestResult {
    cluster.api().until(PATIENCE, "the service to be suspendable", |status| {
        let advice = status.problems.iter().find(|it| it.kind == "not_suspendable" && it.service == SERVICE);
        advice.map_or(Ok(()), |advice| Err(advice.message.clone()))
    })
}

/// Kills the leader's agent, waits for another leader, and starts the agent again.
fn replace_leader(cluster: &mut Cluster, leader: &str) -> TestResult {
    cluster.host(leader)?.kill_agent()?;
    cluster.api().until(PATIENCE, "another leader", |status| {
        if [leader, ""].contains(&status.leader.as_str()) {
            return Err(format!("the leader is {:?}", status.leader));
        }
        Ok(())
    })?;
    cluster.host(leader)?.start()?;
    cluster.wait_until_healthy()
}

/// The highest feature level that the first host's agent supports.
fn supported_level(cluster: &Cluster) -> Result<u32, HarnessError> {
    let request = v1::GetRaftRequest { stale: true };
    let view =
        cluster.api().ask_agent(0, PATIENCE, |mut client| async move { client.get_raft(request).await });
    view.map(|view| view.feature_level)
        .map_err(|status| HarnessError::Refused { call: "raft status", status: Box::new(status) })
}

/// A level that the release does not support must stay inactive while one host still runs the release.
fn level_is_not_raised(cluster: &Cluster, released_level: u32) -> TestResult {
    let level = supported_level(cluster)?;
    if level > released_level && was_activated(cluster, level)? {
        return Err(HarnessError::broken(format!(
            "feature level {level} is active before {LAST} is upgraded"
        )));
    }
    Ok(())
}

/// A level that the release does not support must become active once no host runs the release.
fn level_is_raised(cluster: &Cluster, released_level: u32) -> TestResult {
    let level = supported_level(cluster)?;
    // The release created the cluster with its own level active, for which there is no event.
    if level == released_level {
        return Ok(());
    }
    wait::try_until_with_backoff(PATIENCE, &format!("feature level {level} to become active"), || {
        Ok(if was_activated(cluster, level)? { Ok(()) } else { Err("there is no such event".to_owned()) })
    })
}

fn was_activated(cluster: &Cluster, level: u32) -> Result<bool, HarnessError> {
    let events = cluster.hosts()[0].ctl(&["-o", "json", "events", "--since", "1h"]).output()?.stdout;
    let named = format!("level {level}");
    Ok(events.lines().any(|event| event.contains("FeaturesRaised") && event.contains(&named)))
}
