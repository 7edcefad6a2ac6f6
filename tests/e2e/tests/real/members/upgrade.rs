//! Clusters in which a release and this build work together.

mod credentials;
mod ledger;
mod rolling;
mod workload;

use std::collections::BTreeMap;
use std::ffi::OsString;
use std::path::Path;
use std::time::Duration;

use futures::{StreamExt, TryStreamExt};
use libtest_mimic::{Completion, Trial};
use muster_cluster::raft::SNAPSHOT_EVERY;
use muster_harness::binaries::Binaries;
use muster_harness::{Cluster, HarnessError, Host, stamps, wait};
use muster_proto::v1;
use muster_test_support::PATIENCE;
use nix::unistd::Pid;

use crate::expect::check_output;
use crate::stage::{Stage, TestResult};

const SERVICE: &str = "upgraded";
/// How many writes are in flight while the log is filled.
const WRITERS: usize = 64;
/// How long the packages and the manual wait for an upgraded agent.
const READY_TIMEOUT: Duration = Duration::from_secs(60);
const FILL_TIMEOUT: Duration = Duration::from_secs(120);

pub fn trials(stage: &Stage) -> Vec<Trial> {
    let (with_redis, is_long) = (stage.needing(&[workload::REDIS]), muster_test_support::length::is_long());
    let count = Binaries::releases().map(|releases| releases.len()).ok();
    let mut trials =
        vec![with_redis.own("members::upgrade::one_host_at_a_time_interrupts_nothing", 3, |c| {
            rolling::rolling(c, &release()?)
        })];
    if is_long {
        trials.push(stage.own("members::upgrade::each_version_installs_snapshots_of_the_other", 1, |c| {
            snapshots(c, &release()?)
        }));
    }
    if count == Some(0) {
        return trials.iter().map(|trial| skipped(trial.name())).collect();
    }
    trials
}

/// A case that reports the missing release as a missing prerequisite.
fn skipped(name: &str) -> Trial {
    Trial::ignorable_test(name, || {
        let reason = "no released binaries: run .ci/releases, or set MUSTER_RELEASED";
        muster_test_support::skip(reason)?;
        Ok(Completion::ignored_with(reason))
    })
}

/// The newest release, from which a cluster is upgraded.
fn release() -> Result<Binaries, HarnessError> {
    let release = Binaries::releases()?.into_iter().next();
    release.ok_or_else(|| HarnessError::broken("the released binaries were removed"))
}

fn snapshots(cluster: &mut Cluster, released: &Binaries) -> TestResult {
    form_with_release(cluster, released)?;
    let mut written = BTreeMap::new();
    write_and_read(cluster, &mut written, "released")?;
    // The log is first purged at the third snapshot.
    fill_log(cluster, SNAPSHOT_EVERY * 3 + SNAPSHOT_EVERY / 10)?;
    // A released worker keeps the feature level down, so that a released voter can still join later.
    let worker = cluster.add_host()?;
    cluster.host(&worker)?.install(released.clone());
    cluster.join(&worker, "worker")?;
    join_from_snapshot(cluster, cluster.binaries().clone())?;
    // The leader restarts from a snapshot file that the release wrote.
    upgrade(cluster, "n1", released)?;
    fill_log(cluster, SNAPSHOT_EVERY)?;
    join_from_snapshot(cluster, released.clone())?;
    cluster.wait_until_healthy()?;
    write_and_read(cluster, &mut written, "finished")
}

/// Forms a cluster of the release and applies an exclusive service.
fn form_with_release(cluster: &mut Cluster, released: &Binaries) -> TestResult {
    for host in cluster.hosts_mut() {
        host.install(released.clone());
    }
    cluster.form()?;
    let directory = cluster.stamps().directory();
    cluster.api().apply(&stamps::service(&released.muster, directory, SERVICE, "stop_timeout = \"2s\""))
}

/// Replaces the guard in place and restarts the agent.
fn upgrade(cluster: &mut Cluster, name: &str, released: &Binaries) -> TestResult {
    let binaries = cluster.binaries().clone();
    let host = cluster.host(name)?;
    let guard = host.guard_pid();
    runs(guard, &released.muster)?;
    host.install(binaries.clone());
    let run_dir = host.run_dir().display().to_string();
    check_output(&host.muster_plain(&["guard", "--upgrade", "--run-dir", &run_dir])?, 0, &[])?;
    runs(guard, &binaries.muster)?;
    host.stop_agent()?;
    host.start()?;
    wait::until_with_backoff(READY_TIMEOUT, &format!("the agent of {name} to be ready"), || host.ready())?;
    runs(host.agent_pid(), &binaries.muster)
}

/// Waits until the process executes this program.
fn runs(pid: Option<Pid>, program: &Path) -> TestResult {
    let pid = pid.ok_or_else(|| HarnessError::broken(format!("no process runs {}", program.display())))?;
    wait::until(PATIENCE, &format!("process {pid} to run {}", program.display()), || {
        let actual = std::fs::read_link(format!("/proc/{pid}/exe")).map_err(|error| error.to_string())?;
        if actual == program { Ok(()) } else { Err(format!("it runs {}", actual.display())) }
    })
}

/// Writes one more annotation through each voter. Every earlier one must still exist, including in each voter's own replica.
fn write_and_read(cluster: &Cluster, written: &mut BTreeMap<String, String>, step: &str) -> TestResult {
    let nodes = cluster.api().until(PATIENCE, "the status", |status| Ok(status.nodes.clone()))?;
    let votes = |host: &&Host| nodes.iter().any(|node| node.name == host.name() && node.role == "voter");
    let voters: Vec<&Host> = cluster.hosts().iter().filter(votes).collect();
    if voters.is_empty() {
        return Err(HarnessError::broken("the status shows no voter"));
    }
    for host in &voters {
        let (key, value) = (format!("key{}", written.len()), format!("{step}-through-{}", host.name()));
        host.ctl(&["service", "annotate", SERVICE, &format!("{key}={value}")]).once().succeeds()?;
        written.insert(key, value);
    }
    let values: Vec<&str> = written.values().map(String::as_str).collect();
    for host in &voters {
        let read = ["-o", "json", "service", "show", SERVICE];
        check_output(&host.ctl(&read).once().output()?, 0, &values).map_err(HarnessError::safety)?;
        host.ctl(&[&read[..], &["--stale"]].concat()).eventually_prints(&values)?;
    }
    Ok(())
}

/// Appends `entries` entries through the first host, which is the leader, and waits until it has written a new snapshot.
fn fill_log(cluster: &Cluster, entries: u64) -> TestResult {
    cluster.api().leader()?;
    let leader = &cluster.hosts()[0];
    let before = newest_snapshot(leader);
    let filled = cluster.api().ask_agent(0, FILL_TIMEOUT, |client| async move {
        let writes = futures::stream::iter(0..entries).map(move |number| {
            let mut client = client.clone();
            let request = v1::AnnotateRequest {
                request: None,
                service: SERVICE.to_owned(),
                key: "filler".to_owned(),
                value: Some(number.to_string()),
            };
            async move { client.annotate(request).await.map(drop) }
        });
        writes.buffer_unordered(WRITERS).try_collect::<()>().await.map(tonic::Response::new)
    });
    filled.map_err(|status| HarnessError::Refused { call: "annotate", status: Box::new(status) })?;
    wait::until(PATIENCE, "a new snapshot", || {
        if newest_snapshot(leader) > before { Ok(()) } else { Err(format!("the newest is {before:?}")) }
    })
}

/// Adds a member with these binaries, which must receive the first host's snapshot.
fn join_from_snapshot(cluster: &mut Cluster, binaries: Binaries) -> TestResult {
    let name = cluster.add_host()?;
    cluster.host(&name)?.install(binaries);
    cluster.join(&name, "auto")?;
    let sent = newest_snapshot(&cluster.hosts()[0]);
    let host = cluster.host(&name)?;
    wait::until_with_backoff(PATIENCE, &format!("{name} to install the snapshot {sent:?}"), || {
        let received = newest_snapshot(host);
        if sent.is_some() && sent == received { host.ready() } else { Err(format!("it has {received:?}")) }
    })
}

/// The file name of a host's newest snapshot, which consists of its index and term.
fn newest_snapshot(host: &Host) -> Option<OsString> {
    let files = std::fs::read_dir(host.machine().path(&host.data_dir().join("raft/snapshots"))).ok()?;
    let names = files.flatten().map(|file| file.file_name());
    names.filter(|name| Path::new(name).extension().is_some_and(|extension| extension == "snap")).max()
}
