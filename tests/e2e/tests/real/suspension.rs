//! Exclusive services are frozen when their lease expires. They continue if the session is still open when the network returns,
//! and are otherwise killed without running again (LEASES.md R29).

use std::time::Duration;

use libtest_mimic::Trial;
use muster_dev::demo_service::Run;
use muster_harness::freezer::{self, Freezer};
use muster_harness::network::Carrier;
use muster_harness::wait::{self, Moment};
use muster_harness::{Cluster, HarnessError, Host, stamping, stamps};
use muster_test_support::PATIENCE;

use crate::postgres::support::ensure;
use crate::scene::{NEVER_SUSPENDED, Scene, only_leads};
use crate::stage::{Stage, TestResult};

const SERVICE: &str = "orders";
/// The remaining duration of an outage once the tasks are frozen. The voters could then close every session.
const REST_OF_OUTAGE: Duration = Duration::from_millis(1200);
/// Tasks are frozen within one lease. This limit is well below the default `suspend_for`.
const FROZEN_LIMIT: Duration = Duration::from_secs(10);
/// The limit for results that the end of the default `suspend_for` would also produce.
const CLOSED_LIMIT: Duration = Duration::from_secs(40);
/// Longer than the start of the agents plus a lease.
const POWER_CUT: Duration = Duration::from_secs(4);
/// The time limit of a job. It is several times the period from the start of a blackout to the freeze.
const JOB_LIMIT: Duration = Duration::from_secs(4);

pub fn trials(stage: &Stage) -> Vec<Trial> {
    vec![
        stage.own("suspension::services_continue_after_an_outage", 3, |c| with_freezer(c, outages)),
        stage.own("suspension::a_replaced_task_never_runs_again", 3, |c| with_freezer(c, failovers)),
        stage.own("suspension::the_only_possible_host_is_awaited", 3, |c| with_freezer(c, only_host)),
    ]
}

/// Runs a case that needs suspension, or skips it if this machine cannot give its hosts cgroups.
pub fn with_freezer(cluster: &mut Cluster, case: impl FnOnce(&mut Cluster) -> TestResult) -> TestResult {
    if let Some(skip_reason) = Freezer::skip_reason() {
        return muster_test_support::skip(&skip_reason).map_err(HarnessError::broken);
    }
    case(cluster)
}

/// Waits until a process of the service is frozen on a host. The holder of a virtual IP never is.
pub fn until_frozen(cluster: &mut Cluster, service: &str, node: &str) -> TestResult {
    let host = cluster.host(node)?;
    wait::try_until(FROZEN_LIMIT, &format!("{service} to be frozen on {node}"), || {
        let all = host.processes_of(service)?;
        let is_frozen = all.iter().copied().any(freezer::is_frozen);
        Ok(if is_frozen { Ok(()) } else { Err(format!("its processes are {all:?}")) })
    })
}

/// Stops the switch until these services, each given with its node, have been frozen for longer than a lease.
pub fn blackout(cluster: &mut Cluster, carrier: Carrier, frozen: &[(&str, &str)]) -> TestResult {
    cluster.network().begin_blackout(carrier)?;
    frozen.iter().try_for_each(|(service, node)| until_frozen(cluster, service, node))?;
    wait::pass(REST_OF_OUTAGE);
    cluster.network().end_blackout(carrier)?;
    cluster.wait_until_healthy()
}

/// Checks that the service runs, and has had no other run.
pub fn is_kept(cluster: &Cluster, service: &str, run: &Run) -> TestResult {
    cluster.stamps().running(service, PATIENCE)?;
    cluster.stamps().only(service, &[run])
}

fn outages(cluster: &mut Cluster) -> TestResult {
    const KILLED: &str = "killed";
    cluster.form()?;
    let watch = cluster.watch_leases()?;
    let scene = Scene::open(cluster, SERVICE)?;
    let run = scene.run()?;
    // The service could run elsewhere, so that a restart in place is not the only possible outcome.
    let keys = format!(
        "{NEVER_SUSPENDED}\n[service.placement]\nprefer = [{{ label = \"zone == {}\", weight = 100 }}]",
        run.node
    );
    let file =
        stamps::service(&scene.cluster.binaries().muster, scene.cluster.stamps().directory(), KILLED, &keys);
    scene.cluster.api().apply(&file)?;
    let mut killed = scene.cluster.stamps().running(KILLED, PATIENCE)?;
    ensure(killed.node == run.node, format!("{KILLED} prefers {} and runs on {}", run.node, killed.node))?;
    Scene::until_leased(&watch, &run)?;
    for carrier in [Carrier::Kept, Carrier::Lost] {
        scene.cluster.wait_until_healthy()?;
        blackout(scene.cluster, carrier, &[(SERVICE, run.node.as_str())])?;
        is_kept(scene.cluster, SERVICE, &run)?;
        let (next, _gap) = scene.cluster.stamps().next_run(KILLED, &killed, PATIENCE)?;
        ensure(next.node == run.node, format!("{KILLED} was restarted on {} and not in place", next.node))?;
        killed = next;
    }
    ensure(
        scene.cluster.uninterrupted(SERVICE, &run).is_err(),
        "the harness has not noticed the suspensions",
    )?;
    scene.cluster.ctl(&["events", "-o", "json"]).eventually_prints(&["NodeResumed"])?;
    job_outlasts_its_time_limit(scene.cluster, &run.node)?;
    is_kept(scene.cluster, SERVICE, &run)?;

    // One voter is off, and another is cut off.
    let others = scene.cluster.others(&[&run.node]);
    scene.cluster.host(&others[0])?.crash()?;
    scene.cluster.network().cut(&others[1])?;
    until_frozen(scene.cluster, SERVICE, &run.node)?;
    wait::pass(REST_OF_OUTAGE);
    only_leads(scene.cluster, SERVICE, None)?;
    scene.cluster.network().heal(&others[1])?;
    is_kept(scene.cluster, SERVICE, &run)?;
    only_leads(scene.cluster, SERVICE, Some(&run.node))?;

    scene.ran_only_under_its_lease(&watch, &run)?;
    for run in scene.cluster.stamps().runs(KILLED)? {
        watch.died_in_time(&run)?;
    }
    scene.cluster.stamps().check_no_overlap(KILLED)
}

/// The job has a single attempt, which can end only after a blackout that has lasted beyond its time limit.
fn job_outlasts_its_time_limit(cluster: &mut Cluster, node: &str) -> TestResult {
    const JOB: &str = "report";
    let (started, go_on) = (cluster.dir().join("job.started"), cluster.dir().join("job.go-on"));
    let script = format!(": > {}; until [ -e {} ]; do sleep 0.05; done", started.display(), go_on.display());
    cluster.api().apply(&format!(
        "[[service]]\nname = {JOB:?}\nmode = \"job\"\ntimeout = \"{}s\"\n\
         [service.placement]\nrequire = [\"zone == {node}\"]\n\
         [[service.task]]\nname = \"main\"\n[service.task.exec]\n{}",
        JOB_LIMIT.as_secs(),
        stamping::shell(&script)
    ))?;
    cluster.ctl(&["job", "run", JOB]).succeeds()?;
    wait::until(PATIENCE, "the job to start", || {
        if started.exists() { Ok(()) } else { Err("it has not".to_owned()) }
    })?;
    let since = Moment::now();
    cluster.network().begin_blackout(Carrier::Kept)?;
    until_frozen(cluster, JOB, node)?;
    wait::pass(JOB_LIMIT.saturating_sub(since.elapsed()));
    std::fs::write(&go_on, "").map_err(HarnessError::io("letting the job end"))?;
    cluster.network().end_blackout(Carrier::Kept)?;
    let last = wait::try_until_with_backoff(PATIENCE, "the job to end", || {
        let history = cluster.musterctl(&["-o", "json", "job", "history", JOB])?;
        let json: serde_json::Value = serde_json::from_str(&history.stdout).unwrap_or_default();
        Ok(if json["last"].is_null() { Err(history.text()) } else { Ok(json["last"].clone()) })
    })?;
    ensure(last["state"] == "succeeded", format!("the job has not succeeded: {last}"))?;
    cluster.api().remove_service(JOB)?;
    cluster.wait_until_healthy()
}

/// A host is cut off, and then the next one receives no acks although its heartbeats arrive.
fn failovers(cluster: &mut Cluster) -> TestResult {
    cluster.form()?;
    let watch = cluster.watch_leases()?;
    let mut scene = Scene::open(cluster, SERVICE)?;
    for is_inbound_only in [false, true] {
        let old = scene.run()?;
        scene.lead(&old.node, false)?;
        Scene::until_leased(&watch, &old)?;
        if is_inbound_only {
            scene.cluster.network().drop_inbound(&old.node)?;
        } else {
            scene.cluster.network().cut(&old.node)?;
        }
        let (new, _gap) = scene.cluster.stamps().next_run(SERVICE, &old, PATIENCE)?;
        ensure(new.node != old.node, format!("it runs on {} again", old.node))?;
        until_frozen(scene.cluster, SERVICE, &old.node)?;
        only_leads(scene.cluster, SERVICE, Some(&new.node))?;
        scene.cluster.network().heal(&old.node)?;
        scene.is_dead(&watch, &old)?;
        scene.cluster.wait_until_healthy()?;
        scene.cluster.uninterrupted(SERVICE, &new)?;
    }
    scene.close()
}

/// The session of a lost host stays open until another host can take its service, or until the host is removed.
fn only_host(cluster: &mut Cluster) -> TestResult {
    cluster.form()?;
    let mut scene = Scene::open(cluster, SERVICE)?;
    let run = scene.run()?;
    lose_only_host(&mut scene, &run.node)?;
    scene.cluster.ctl(&["events", "-o", "json"]).eventually_prints(&["NodeLost", "InstanceLost"])?;
    scene.cluster.network().heal(&run.node)?;
    scene.cluster.wait_until_healthy()?;
    is_kept(scene.cluster, SERVICE, &run)?;

    lose_only_host(&mut scene, &run.node)?;
    scene.cluster.ctl(&["node", "uncordon", &scene.cluster.others(&[&run.node])[0]]).succeeds()?;
    let (new, _gap) = scene.cluster.stamps().next_run(SERVICE, &run, CLOSED_LIMIT)?;
    scene.cluster.network().heal(&run.node)?;
    scene.cluster.wait_until_healthy()?;

    let last = power_cut_is_recorded_in_full(scene.cluster, &new)?;
    lose_only_host(&mut scene, &last.node)?;
    scene.cluster.ctl(&["node", "remove", &last.node, "--yes"]).within(CLOSED_LIMIT).succeeds()?;
    scene.cluster.stamps().check_no_overlap(SERVICE)
}

/// Cordons the other nodes, cuts this one off, and waits until it is reported as lost.
fn lose_only_host(scene: &mut Scene<'_>, node: &str) -> TestResult {
    for other in scene.cluster.others(&[node]) {
        scene.cluster.ctl(&["node", "cordon", &other]).succeeds()?;
    }
    scene.cluster.until_voter_processes_run()?;
    scene.lead(node, false)?;
    scene.cluster.network().cut(node)?;
    scene.cluster.api().until(CLOSED_LIMIT, "the node to be lost", |status| {
        let is_lost = status.nodes.iter().any(|it| it.name == node && it.state == "lost");
        if is_lost { Ok(()) } else { Err("it is not".to_owned()) }
    })
}

/// The record of the failover includes the time for which all voters were off. Returns the next run.
fn power_cut_is_recorded_in_full(cluster: &mut Cluster, run: &Run) -> Result<Run, HarnessError> {
    let contact = |host: &Host| {
        host.machine().path(&host.data_dir().join("raft/contact")).metadata().ok()?.modified().ok()
    };
    let earlier: Vec<_> = cluster.hosts().iter().map(contact).collect();
    wait::until(PATIENCE, "each voter to record its contact", || {
        let is_recorded = cluster.hosts().iter().zip(&earlier).all(|(host, before)| contact(host) > *before);
        if is_recorded { Ok(()) } else { Err("one has not".to_owned()) }
    })?;
    cluster.hosts_mut().iter_mut().try_for_each(Host::crash)?;
    wait::pass(POWER_CUT);
    cluster.hosts_mut().iter_mut().try_for_each(Host::start)?;
    let (next, _gap) = cluster.stamps().next_run(SERVICE, run, CLOSED_LIMIT)?;
    cluster.wait_until_healthy()?;
    let listed = cluster.ctl(&["-o", "json", "recoveries", "--limit", "1"]).output()?;
    let json: serde_json::Value = serde_json::from_str(&listed.stdout).unwrap_or_default();
    let detected_after = json["recoveries"][0]["phases"]["detect_ms"].as_u64().map(Duration::from_millis);
    ensure(detected_after >= Some(POWER_CUT), format!("the record omits the power cut: {json}"))?;
    Ok(next)
}
