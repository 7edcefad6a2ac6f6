//! Failover records, drills, and the event cursor.

use std::time::{Duration, SystemTime};

use libtest_mimic::Trial;
use muster_dev::demo_service::Run;
use muster_harness::wait::{self, Moment};
use muster_harness::{Cluster, HarnessError, stamps};
use muster_proto::v1;
use muster_test_support::{PATIENCE, length};
use serde_json::Value;

use crate::expect::{check_output, ensure_safe};
use crate::members::make_leader;
use crate::stage::{Stage, TestResult};

const SERVICE: &str = "db";
/// The health check of the service succeeds this long after the first one began.
const WARM_UP_MS: u64 = 300;
/// The allowed difference between a recorded time and an external measurement: one heartbeat period, plus the delays of a busy
/// machine.
const TOLERANCE_MS: u64 = 400;

pub fn trials(stage: &Stage) -> Vec<Trial> {
    vec![
        stage.own("drills::a_crash_is_recorded_with_its_phases", 3, crash_is_recorded),
        stage.own("drills::instances_and_nodes_fail_over_on_request", 3, drills),
    ]
}

fn require(holds: bool, message: impl std::fmt::Display) -> TestResult {
    if holds { Ok(()) } else { Err(HarnessError::broken(message.to_string())) }
}

fn parse(text: &str) -> Result<Value, HarnessError> {
    serde_json::from_str(text).map_err(|error| HarnessError::broken(format!("{error}: {text}")))
}

/// Runs `musterctl … -o json`, which must exit with `status`.
fn json(cluster: &Cluster, args: &[&str], status: i32) -> Result<Value, HarnessError> {
    let finished = cluster.ctl(&[args, &["-o", "json"]].concat()).response()?;
    check_output(&finished, status, &[])?;
    parse(&finished.stdout)
}

fn events(cluster: &Cluster, args: &[&str]) -> Result<Vec<Value>, HarnessError> {
    let finished = cluster.ctl(&[&["events", "-o", "json"], args].concat()).output()?;
    finished.stdout.lines().map(parse).collect()
}

fn records(cluster: &Cluster) -> Result<Vec<v1::Recovery>, HarnessError> {
    let list = |mut client: muster_harness::api::Client| async move {
        client.list_recoveries(v1::ListRecoveriesRequest::default()).await
    };
    Ok(cluster.api().ask_until_answered("ListRecoveries", list)?.recoveries)
}

/// Waits until there are `count` records, of which the last one has recovered, and returns that one.
fn recovered(cluster: &Cluster, count: usize) -> Result<v1::Recovery, HarnessError> {
    wait::until_with_backoff(PATIENCE, "the failover to finish", || {
        let all = records(cluster).map_err(|error| error.to_string())?;
        let last = all.last().filter(|last| all.len() == count && last.state == "recovered");
        last.cloned().ok_or_else(|| format!("{all:?}"))
    })
}

/// Applies the exclusive service, whose health check is slow, and waits until it is healthy.
fn declare(cluster: &Cluster, rto: &str) -> Result<Run, HarnessError> {
    let head = format!("mode = \"exclusive\"\nrto = \"{rto}\"\n[service.update]\nmin_healthy = \"0s\"");
    let service = stamps::service(&cluster.binaries().muster, cluster.stamps().directory(), SERVICE, &head);
    let check =
        format!("[service.task.health]\nexec = [\"/bin/sleep\", \"0.{WARM_UP_MS}\"]\ninterval = \"5s\"\n");
    cluster.api().apply(&(service + &check))?;
    wait_for_margin(cluster, SERVICE)?;
    cluster.stamps().running(SERVICE, PATIENCE)
}

fn wait_for_margin(cluster: &Cluster, target: &str) -> TestResult {
    wait::try_until_with_backoff(PATIENCE, "the margin for a drill", || {
        let finished = cluster.musterctl(&["drill", target, "--dry-run"])?;
        Ok(if finished.status == 0 { Ok(()) } else { Err(finished.text()) })
    })
}

/// Converts a moment to milliseconds since 1970.
#[expect(clippy::disallowed_methods, reason = "the records are compared with this machine's wall clock")]
fn wall_ms(moment: Moment) -> u64 {
    let now = SystemTime::now().duration_since(SystemTime::UNIX_EPOCH).unwrap_or_default();
    u64::try_from(now.saturating_sub(moment.elapsed()).as_millis()).unwrap_or(u64::MAX)
}

/// Compares the phases of a lost host with the times of the fault and of the new instance's first stamp.
fn check_phases(record: &v1::Recovery, fault: Moment, new: &Run) -> TestResult {
    let phases = [
        record.last_heartbeat_ms,
        Some(record.detected_ms),
        record.placed_ms,
        record.started_ms,
        record.healthy_ms,
    ];
    let [Some(heartbeat), Some(detected), Some(placed), Some(started), Some(healthy)] = phases else {
        return require(false, format!("a phase is missing: {record:?}"));
    };
    let (fault, stamp) = (wall_ms(fault), wall_ms(Moment(new.first_ns)));
    let since_fault =
        [heartbeat, detected, placed, started, stamp, healthy].map(|ms| i128::from(ms) - i128::from(fault));
    let seen = format!(
        "heartbeat, closed, placed, started, first stamp, healthy: {since_fault:?} ms after the fault"
    );
    println!("    {seen}");
    require(phases.is_sorted() && record.total_ms == Some(healthy - heartbeat), format!("{record:?}"))?;
    require(heartbeat.abs_diff(fault) <= TOLERANCE_MS, format!("the last heartbeat is wrong; {seen}"))?;
    ensure_safe(detected >= heartbeat + 1000, format!("the session was closed within its lease; {seen}"))?;
    require(
        placed <= stamp + 1 && started.abs_diff(stamp) <= TOLERANCE_MS,
        format!("the start is wrong; {seen}"),
    )?;
    require(healthy >= placed + WARM_UP_MS, format!("healthy before the health check ended; {seen}"))
}

fn crash_is_recorded(cluster: &mut Cluster) -> TestResult {
    cluster.form()?;
    let mut old = declare(cluster, "500ms")?;
    cluster.ctl(&["recoveries"]).prints(&["no matching failovers"])?;
    let rounds = if length::is_long() { 10 } else { 1 };
    for round in 1..=rounds {
        let fault = Moment::now();
        cluster.host(&old.node)?.crash()?;
        let (new, _gap) = cluster.stamps().next_run(SERVICE, &old, PATIENCE)?;
        let record = recovered(cluster, round)?;
        let summary = (record.cause.as_str(), &record.from, &record.to, record.rto_missed);
        require(summary == ("host-lost", &old.node, &new.node, true), format!("{record:?}"))?;
        check_phases(&record, fault, &new)?;
        cluster.ctl(&["drill", SERVICE, "--yes"]).exits(107, &[&old.node, "is lost", "MU1076"])?;
        cluster.host(&old.node)?.start()?;
        cluster.wait_until_healthy()?;
        old = new;
    }
    check_listing(cluster, &old.node)?;
    check_metrics(cluster, rounds)?;
    check_cursor(cluster)?;
    check_overdue_failover(cluster, &old.node)?;
    cluster.stamps().check_no_overlap(SERVICE)
}

fn check_listing(cluster: &Cluster, host: &str) -> TestResult {
    let table = cluster
        .ctl(&["recoveries", "--missed", "--service", SERVICE, "--node", host, "--since", "1h"])
        .response()?;
    println!("{}", table.stdout);
    check_output(&table, 0, &["db/0", "host-lost", "500 ms", "missed"])?;
    cluster.ctl(&["recoveries", "--since", "2999-01-01"]).prints(&["no matching failovers"])?;
    cluster.ctl(&["recoveries", "--service", "bd"]).exits(105, &["there is no service bd"])?;
    let listed = json(cluster, &["recoveries", "--limit", "1"], 0)?;
    let record = &listed["recoveries"][0];
    let phases = record["phases"].as_object().into_iter().flatten().map(|(_, ms)| ms.as_u64());
    require(
        record["total_ms"].is_u64() && phases.sum::<Option<u64>>() == record["total_ms"].as_u64(),
        &listed,
    )?;
    let problems = cluster.api().wait_for_status()?.problems;
    let advisory = problems.iter().any(|p| p.kind == "rto_missed" && p.advisory && p.service == SERVICE);
    require(advisory, format!("{problems:?}"))
}

/// Every agent reports the same totals, including the one that was down.
fn check_metrics(cluster: &Cluster, count: usize) -> TestResult {
    let expected = [
        format!("muster_recoveries_total{{cause=\"host-lost\"}} {count}"),
        format!("muster_recoveries_rto_missed_total {count}"),
        format!("muster_recovery_duration_seconds_bucket{{le=\"+Inf\"}} {count}"),
        format!("muster_recovery_duration_seconds_count {count}"),
        "muster_recovery_duration_seconds_bucket{le=\"0.5\"} 0".to_owned(),
        "muster_recoveries_in_progress 0".to_owned(),
    ];
    cluster.hosts().iter().try_for_each(|host| {
        wait::until_with_backoff(PATIENCE, "the metrics of failovers", || {
            let page = host.get("/metrics")?;
            let missing = expected.iter().find(|sample| !page.lines().any(|line| line == *sample));
            missing.map_or(Ok(()), |sample| Err(format!("{} does not report {sample}", host.name())))
        })
    })
}

/// Closing a session produces several events in one revision. A reader resumes after the first of them.
fn check_cursor(cluster: &Cluster) -> TestResult {
    let all = events(cluster, &["--since", "1"])?;
    require(all.iter().all(|event| event["kind"] != "EventsMissing"), format!("{all:?}"))?;
    let is_loss =
        |pair: &[Value]| pair[0]["kind"] == "NodeLost" && pair[0]["revision"] == pair[1]["revision"];
    let at = all
        .windows(2)
        .position(is_loss)
        .ok_or_else(|| HarnessError::broken(format!("no loss in {all:?}")))?;
    require(all[at]["fields"]["cause"] == "host-lost", &all[at])?;
    let resumed = events(cluster, &["--after", all[at]["cursor"].as_str().unwrap_or_default()])?;
    require(resumed.starts_with(&all[at + 1..]), format!("after {}: {resumed:?}", all[at]))?;
    let recovery = resumed.iter().find(|event| event["kind"] == "InstanceRecovered");
    require(recovery.is_some_and(|event| event["fields"]["rto_missed"] == "true"), format!("{resumed:?}"))
}

/// With the other nodes cordoned a drill is refused, and a real failover exceeds the objective until one is uncordoned.
fn check_overdue_failover(cluster: &mut Cluster, host: &str) -> TestResult {
    let (others, count) = (cluster.others(&[host]), records(cluster)?.len());
    wait_for_margin(cluster, SERVICE)?;
    for node in &others {
        cluster.api().act_on_node(node, v1::act_on_node_request::Act::Cordon(true))?;
    }
    for target in [SERVICE, host] {
        cluster.ctl(&["drill", target, "--yes"]).exits(107, &["no other node can run instance db/0"])?;
    }
    cluster.host(host)?.crash()?;
    cluster.ctl(&["recoveries", "--missed"]).eventually_prints(&["overdue"])?;
    cluster.ctl(&["check"]).exits(2, &["db/0 has not recovered within its rto"])?;
    cluster.api().act_on_node(&others[0], v1::act_on_node_request::Act::Cordon(false))?;
    let record = recovered(cluster, count + 1)?;
    require(record.placed_ms > Some(record.detected_ms) && record.to == others[0], format!("{record:?}"))
}

fn drills(cluster: &mut Cluster) -> TestResult {
    cluster.form()?;
    let mut run = declare(cluster, "30s")?;
    cluster.ctl(&["drill", SERVICE, "--dry-run"]).prints(&["db/0", "killed", "nothing was changed"])?;
    cluster.ctl(&["drill", &run.node]).exits(107, &["kills db/0", "--yes"])?;
    cluster.ctl(&["drill", "absent", "--yes"]).exits(105, &["no service or node absent"])?;
    cluster.uninterrupted(SERVICE, &run)?;

    for round in 0..if length::is_long() { 10 } else { 1 } {
        wait_for_margin(cluster, SERVICE)?;
        let report = cluster.ctl(&["drill", "db/0", "--yes"]).response()?;
        println!("{}", report.stdout);
        check_output(&report, 0, &["db/0", "met", "leaves out the time to detect"])?;
        let (moved, _gap) = cluster.stamps().next_run(SERVICE, &run, PATIENCE)?;
        require(moved.node != run.node, "the instance stayed on its node")?;
        let leader = if round % 2 == 0 { moved.node.clone() } else { run.node.clone() };
        make_leader(cluster, &leader)?;
        run = drill_node(cluster, &moved)?;
    }
    check_retry(cluster, &run.node)?;
    check_missed_objective_and_names(cluster)?;
    cluster.stamps().check_no_overlap(SERVICE)
}

fn drill_node(cluster: &Cluster, old: &Run) -> Result<Run, HarnessError> {
    wait_for_margin(cluster, &old.node)?;
    let report = json(cluster, &["drill", &old.node, "--yes"], 0)?;
    let status = cluster.api().wait_for_status()?;
    let session = status.nodes.iter().find(|node| node.name == old.node).and_then(|node| node.session);
    require(session > report["revision"].as_u64(), format!("{} has no new session", old.node))?;
    let (new, gap) = cluster.stamps().next_run(SERVICE, old, PATIENCE)?;
    let record = &report["recoveries"][0];
    println!("    node drill: {}, gap between stamps {:.1} ms", record["phases"], wait::millis(gap));
    let is_measured = record["phases"]["detect_ms"].as_u64() >= Some(1000) && record["cause"] == "drill";
    require(is_measured && report["complete"] == true && record["to"] == new.node.as_str(), &report)?;
    require(record["total_ms"].as_u64().is_some_and(|total| Duration::from_millis(total) >= gap), &report)?;
    Ok(new)
}

/// A request is repeated during its drill and after it.
fn check_retry(cluster: &Cluster, node: &str) -> TestResult {
    let send = |client_id| {
        let id = Some(v1::RequestId { client: client_id, seq: 1 });
        let request = v1::DrillRequest { request: id, node: node.to_owned(), ..Default::default() };
        cluster.api().ask("Drill", |mut client| {
            let request = request.clone();
            async move { client.drill(request).await }
        })
    };
    wait_for_margin(cluster, node)?;
    let count = records(cluster)?.len();
    let revision = send(77)?.revision;
    require(send(77)?.revision == revision, "a retry during the drill started another one")?;
    let other = send(78);
    require(other.is_err(), format!("a second drill was accepted: {other:?}"))?;
    recovered(cluster, count + 1)?;
    wait_for_margin(cluster, node)?;
    require(send(77)?.revision == revision, "a retry after the drill started another one")
}

/// A replicated service is named like a node, ignores SIGTERM, and has an objective that no recovery can meet.
fn check_missed_objective_and_names(cluster: &Cluster) -> TestResult {
    let name = cluster.hosts()[0].name();
    cluster.api().apply(&format!(
        "[[service]]\nname = {name:?}\nmode = \"replicated\"\ncount = 1\nrto = \"1ms\"\nstop_timeout = \"60s\"\n\
         [[service.task]]\nname = \"main\"\n[service.task.exec]\n\
         command = [\"/bin/sh\", \"-c\", \"trap '' TERM; while :; do sleep 1; done\"]\n"
    ))?;
    let service = format!("service/{name}");
    wait_for_margin(cluster, &service)?;
    cluster.ctl(&["drill", name, "--yes"]).exits(64, &["both a service and a node"])?;
    let report = json(cluster, &["drill", &service, "--yes"], 2)?;
    require(report["rto_missed"] == true && report["includes_detection"] == false, &report)?;
    let was_killed = report["recoveries"][0]["phases"]["place_ms"].as_u64().is_some_and(|ms| ms < 30_000);
    require(was_killed, format!("the drill waited for the stop timeout: {report}"))?;

    let node = format!("node/{}", report["recoveries"][0]["to"].as_str().unwrap_or_default());
    wait_for_margin(cluster, &node)?;
    let report = cluster.ctl(&["drill", &node, "--yes"]).response()?;
    println!("{}", report.stdout);
    check_output(&report, 2, &["was not replaced", "has a session again", "objectives missed: 1"])
}
