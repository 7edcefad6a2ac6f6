//! Faults that leave every host alive. `status`, `check`, an event and a metric must report each of them.

use std::path::Path;
use std::time::Duration;

use libtest_mimic::Trial;
use muster_auth::store::Store;
use muster_harness::campaign::fault::clock;
use muster_harness::disk::Disk;
use muster_harness::{Cluster, HarnessError, wait};

use crate::stage::{Stage, TestResult};

/// The slowest probe runs every 10 s, and a report takes another second.
const REPORT_LIMIT: Duration = Duration::from_secs(40);
const DAY_S: u64 = 86_400;

pub fn trials(stage: &Stage) -> Vec<Trial> {
    vec![
        stage.own("health::a_hung_disk", 3, hung_disk),
        stage.own("health::full_disks", 3, full_disks),
        stage.own("health::wrong_wall_clocks", 3, wrong_clocks),
        stage.own("health::conflicts_with_the_host", 3, conflicts_with_the_host),
        stage.own("health::one_voter_and_an_agent_of_another_cluster", 3, one_voter),
    ]
}

fn problems(cluster: &Cluster) -> Result<Vec<(String, String)>, String> {
    let status = cluster.api().status().map_err(|error| error.to_string())?;
    Ok(status.problems.into_iter().map(|problem| (problem.node, problem.kind)).collect())
}

/// Waits for a problem, and verifies every way in which it is shown.
fn is_reported(cluster: &Cluster, node: &str, kind: &str, text: &str) -> TestResult {
    let event = format!("{kind}: ");
    cluster.ctl(&["events", "-o", "json"]).within(REPORT_LIMIT).eventually_prints(&[
        "ProblemFound",
        &event,
        text,
    ])?;
    cluster.ctl(&["check", "-o", "json"]).exits(2, &[text])?;
    cluster.ctl(&["status", "--check", "-o", "json"]).exits(2, &[kind, text])?;
    let series = format!("muster_problem{{node=\"{node}\",kind=\"{kind}\"");
    let host = cluster.hosts().iter().find(|host| host.name() == node).expect("a host of the cluster");
    wait::until_with_backoff(REPORT_LIMIT, &series, || {
        let metrics = host.get("/metrics")?;
        metrics
            .lines()
            .any(|line| line.starts_with(&series) && line.ends_with(" 1"))
            .then_some(())
            .ok_or(metrics)
    })
}

fn is_resolved(cluster: &Cluster) -> TestResult {
    wait::until_with_backoff(REPORT_LIMIT, "all problems to be resolved", || {
        let left = problems(cluster)?;
        if left.is_empty() { Ok(()) } else { Err(format!("{left:?}")) }
    })
}

fn shell(cluster: &mut Cluster, node: &str, script: &str) -> TestResult {
    cluster.host(node)?.machine().run(Path::new("sh"), &["-ec", script])?.success().map(drop)
}

fn service(name: &str, keys: &str, task: &str) -> String {
    format!("[[service]]\nname = {name:?}\n{keys}\n[[service.task]]\nname = \"main\"\n{task}\n")
}

const SLEEP: &str = "[service.task.exec]\ncommand = [\"/bin/sleep\", \"1000\"]";

fn hung_disk(cluster: &mut Cluster) -> TestResult {
    if let Some(skip_reason) = Disk::skip_reason() {
        return muster_test_support::skip(&skip_reason).map_err(HarnessError::broken);
    }
    cluster.form()?;
    let mut disk = Disk::give(cluster.host("n3")?)?;
    cluster.host("n3")?.start()?;
    cluster.wait_until_healthy()?;
    disk.stall(cluster.host("n3")?)?;
    let while_hung = || {
        is_reported(cluster, "n3", "disk_hung", "the disk of n3 is hung")?;
        cluster.ctl(&["status"]).prints(&["tolerates no failure"])?;
        cluster.ctl(&["events", "-o", "json"]).within(REPORT_LIMIT).eventually_prints(&["AgentGone"])?;
        cluster.api().apply(&service("db", "", SLEEP))?;
        cluster.ctl(&["service", "list"]).within(REPORT_LIMIT).eventually_prints(&["running"])?;
        cluster.ctl(&["move", "db", "--to", "n3"]).exits(107, &["n3"])
    };
    let outcome = while_hung();
    // A frozen file system would keep the host from being removed.
    let data = cluster.host("n3")?.data_dir();
    shell(cluster, "n3", &format!("fsfreeze --unfreeze {}", data.display()))?;
    outcome?;
    is_resolved(cluster)?;
    cluster.ctl(&["status"]).within(REPORT_LIMIT).eventually_prints(&["quorum 3/3, 1 may fail"])
}

/// The disks of a majority are full, and the program that has filled them takes all space that becomes free.
fn full_disks(cluster: &mut Cluster) -> TestResult {
    if let Some(skip_reason) = Disk::skip_reason() {
        return muster_test_support::skip(&skip_reason).map_err(HarnessError::broken);
    }
    cluster.form()?;
    let mut disks = Vec::new();
    for node in ["n2", "n3"] {
        disks.push((node, Disk::give(cluster.host(node)?)?));
        cluster.host(node)?.start()?;
        cluster.wait_until_healthy()?;
        let reserve = cluster.host(node)?.data_dir().join("raft/reserve");
        let is_allocated = format!("test $(stat -c %b {}) -ge 16384", reserve.display());
        wait::until_with_backoff(REPORT_LIMIT, "the reserve", || {
            shell(cluster, node, &is_allocated).map_err(|error| error.to_string())
        })?;
    }
    cluster.api().apply(&service("db", "", SLEEP))?;
    cluster.ctl(&["service", "list"]).within(REPORT_LIMIT).eventually_prints(&["running"])?;
    for target in ["n2", "n1", "n3"] {
        for (node, disk) in &disks {
            disk.fill(cluster.host(node)?)?;
        }
        // More than fits into the last block of the log.
        for round in 0..32 {
            cluster.api().annotate("db", "padding", &format!("{round:0200}"))?;
        }
        cluster.ctl(&["move", "db", "--to", target]).once().succeeds()?;
    }
    is_reported(cluster, "n3", "disk_low", "the disk of n3 is full")?;
    for (node, _) in &disks {
        let filler = cluster.host(node)?.data_dir().join("filler");
        shell(cluster, node, &format!("rm {}", filler.display()))?;
    }
    is_resolved(cluster)
}

fn wrong_clocks(cluster: &mut Cluster) -> TestResult {
    let Some(library) = clock::library() else {
        return muster_test_support::skip("libfaketime is not installed").map_err(HarnessError::broken);
    };
    cluster.form()?;
    let (nodes, directory) = (cluster.others(&[]), cluster.dir());
    let file = |node: &str| directory.join(format!("clock-{node}"));
    let set = |node: &str, offset: &str| {
        let draft = file("draft");
        let written = std::fs::write(&draft, offset).and_then(|()| std::fs::rename(&draft, file(node)));
        written.map_err(HarnessError::io("the clock's file"))
    };
    for node in &nodes {
        set(node, "+0")?;
        let preload = format!("LD_PRELOAD={}", library.display());
        let source = format!("FAKETIME_TIMESTAMP_FILE={}", file(node).display());
        cluster.host(node)?.kill_agent()?;
        let settings = [
            "/usr/bin/env",
            &preload,
            &source,
            "FAKETIME_CACHE_DURATION=1",
            "FAKETIME_DONT_FAKE_MONOTONIC=1",
        ];
        cluster.host(node)?.start_under(&settings)?;
        cluster.wait_until_healthy()?;
    }
    cluster.api().apply(&service("db", "", SLEEP))?;
    let leader = cluster.api().leader()?;
    set(&leader, "-3h")?;
    is_reported(cluster, &leader, "clock_skew", "behind the voters' clocks")?;

    // With all clocks ahead, the cluster time jumps and the certificates are renewed with a start in the future.
    // The leader's clock must jump first, because no certificate starts later than that clock.
    set(&leader, "+20d")?;
    is_reported(cluster, &leader, "clock_skew", "ahead of the voters' clocks")?;
    nodes.iter().try_for_each(|node| set(node, "+20d"))?;
    let now_ms = muster_base::clock::wall_now().0;
    wait::until_with_backoff(REPORT_LIMIT, "certificates from the future", || {
        cluster
            .api()
            .annotate("db", "at", &muster_base::clock::wall_now().0.to_string())
            .map_err(|e| e.to_string())?;
        let status = cluster.api().status().map_err(|error| error.to_string())?;
        let mut ends = Vec::from_iter(status.nodes.iter().map(|node| node.certificate_ends_ms));
        // The cluster records a certificate before its host has stored it.
        for node in &nodes {
            let store = Store::new(&cluster.host(node).map_err(|error| error.to_string())?.data_dir());
            ends.push(Some(store.load().map_err(|error| error.to_string())?.identity().ends.0));
        }
        ends.iter()
            .all(|ends| *ends > Some(now_ms + 45 * DAY_S * 1000))
            .then_some(())
            .ok_or(format!("{ends:?}"))
    })?;
    // The clocks come back with a restart of all agents, so no connection survives.
    nodes.iter().try_for_each(|node| cluster.host(node)?.kill_agent())?;
    nodes.iter().try_for_each(|node| cluster.host(node)?.start())?;
    cluster.wait_until_healthy()?;
    wait::until_with_backoff(
        REPORT_LIMIT,
        "the time to be set back, and then three new certificates",
        || {
            let events =
                cluster.musterctl(&["events", "-o", "json"]).map_err(|error| error.to_string())?.text();
            let renewals = events
                .rsplit_once("ClockCorrected")
                .map(|(_, later)| later.matches("CertificateIssued").count());
            (renewals == Some(3)).then_some(()).ok_or(events)
        },
    )?;
    is_resolved(cluster)
}

fn conflicts_with_the_host(cluster: &mut Cluster) -> TestResult {
    cluster.form()?;
    let directory = cluster.dir().display().to_string();
    let on = |node: &str| format!("[service.placement]\nrequire = [\"node == {node}\"]");
    shell(
        cluster,
        "n1",
        &format!(
            "cd {directory}; cp /bin/sleep server; mkdir data shared; touch data/stale
         printf '[Service]\\nExecStart=/bin/sleep 1000\\n' > cache.service"
        ),
    )?;
    let server = format!("[service.task.exec]\ncommand = [\"{directory}/server\", \"1000\"]");
    cluster.api().apply(&service("server", &on("n1"), &server))?;
    // These are the files by which systemd shows that it runs a unit.
    shell(
        cluster,
        "n2",
        "mount -t tmpfs none /run; mkdir -p /run/systemd/system /run/systemd/units
        ln -s 0123 /run/systemd/units/invocation:cache.service",
    )?;
    cluster.api().apply(&service(
        "cache",
        "",
        &format!("[service.task.unit]\nname = \"{directory}/cache.service\""),
    ))?;
    let mounts = format!(
        "mounts = [{{ device = \"{directory}/shared\", path = \"{directory}/data\", type = \"bind\" }}]"
    );
    cluster.api().apply(&service("db", &on("n3"), &format!("{mounts}\n{SLEEP}")))?;
    is_reported(cluster, "n2", "second_copy", "a second copy of service cache")?;
    is_reported(cluster, "n3", "hidden_data", "/data on n3 is not empty")?;
    cluster
        .ctl(&["events", "-o", "json"])
        .within(REPORT_LIMIT)
        .eventually_prints(&["no_failover_target: an instance of"])?;

    // The packaged agent has no capabilities, so it cannot read /proc/PID/exe.
    cluster.host("n1")?.kill_agent()?;
    cluster.host("n1")?.start_under(&["/usr/bin/setpriv", "--bounding-set=-all", "--inh-caps=-all"])?;
    shell(
        cluster,
        "n1",
        &format!("cd {directory}; cp /bin/sleep server.new; mv server.new server; rm data/stale"),
    )?;
    is_reported(cluster, "n1", "program_replaced", "/server, which has been replaced")?;
    shell(cluster, "n2", "rm /run/systemd/units/*")?;
    cluster.ctl(&["service", "remove", "server", "db", "--yes"]).succeeds()?;
    cluster.ctl(&["service", "delete-data", "db", "--yes"]).succeeds()?;
    is_resolved(cluster)
}

fn one_voter(cluster: &mut Cluster) -> TestResult {
    let token = cluster.host("n1")?.init()?;
    cluster.host("n1")?.start()?;
    let first = cluster.host("n1")?.endpoint();
    cluster.hosts()[0].ctl(&["status"]).within(REPORT_LIMIT).eventually_prints(&["leader n1"])?;
    cluster.make_operator()?;
    cluster.host("n2")?.join(&token, &first)?;
    cluster.host("n2")?.start()?;
    // n3 initialises another cluster, and one of its users keeps calling n1.
    let stray = cluster.host("n3")?;
    stray.init()?;
    stray.start()?;
    let context = stray.dir().join("other.toml").display().to_string();
    stray.ctl(&["status"]).within(REPORT_LIMIT).eventually_prints(&["leader n3"])?;
    stray.ctl(&["user", "create", "other", "--role", "viewer", "--out", &context]).succeeds()?;
    let (musterctl, log) =
        (cluster.binaries().musterctl.display().to_string(), cluster.dir().join("stray.log"));
    let calls = format!(
        "for i in $(seq 120); do {musterctl} --context {context} --endpoint {first} status; sleep 0.5; done"
    );
    let _calling = cluster.host("n3")?.machine().spawn(Path::new("sh"), &["-c", &calls], &log)?;
    is_reported(cluster, "n1", "single_voter", "n1 is the only voter")?;
    is_reported(cluster, "n1", "foreign_caller", "of another cluster")?;
    cluster.ctl(&["drain", "n1", "--dry-run"]).eventually_prints(&["rebooting n1 would break the quorum"])?;
    let version = cluster.host("n1")?.muster_plain(&["--version"])?.text().trim().replace("muster ", "");
    cluster
        .ctl(&["node", "list", "-o", "json"])
        .within(REPORT_LIMIT)
        .eventually_prints(&[&format!("\"guard_version\": \"{version}\"")])?;
    let series = ["agent", "guard"]
        .map(|of| format!("muster_build_info{{component=\"{of}\",version=\"{version}\"}} 1"));
    // The agent of n2 may not have reached its guard yet.
    let host = cluster.host("n2")?;
    wait::until_with_backoff(REPORT_LIMIT, "the versions in the metrics of n2", || {
        let metrics = host.get("/metrics")?;
        crate::expect::check_captured("/metrics", 0, &metrics, 0, &[&series[0], &series[1]])
            .map_err(|error| error.to_string())
    })
}
