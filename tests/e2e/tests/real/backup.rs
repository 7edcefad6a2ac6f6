//! Manual and scheduled backups of a running cluster, through followers and across the loss of the leader.

use std::collections::BTreeSet;
use std::fs;
use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};

use libtest_mimic::Trial;
use muster_harness::tool::Finished;
use muster_harness::{Cluster, HarnessError, wait};
use muster_test_support::{PATIENCE, length};
use serde_json::Value;

use crate::expect::{check_output, until_timeout};
use crate::stage::{Stage, TestResult};

const VOTERS: usize = 3;
const PASSWORD: &str = "correct-horse-battery-staple";
const LAST_SUCCESS: &str = "muster_backup_last_success_timestamp_seconds";
const LAST_FAILURE: &str = "muster_backup_last_failure_timestamp_seconds";

pub fn trials(stage: &Stage) -> Vec<Trial> {
    vec![stage.own("backup::backups_are_saved_verified_scheduled_and_monitored", VOTERS, backups)]
}

/// The files of a case.
struct Files {
    root: PathBuf,
    key: String,
    recipient: String,
}

impl Files {
    fn path(&self, name: &str) -> String {
        self.root.join(name).display().to_string()
    }

    fn write(&self, name: &str, content: impl AsRef<[u8]>) -> Result<String, HarnessError> {
        fs::write(self.root.join(name), content).map_err(HarnessError::io("writing a file"))?;
        Ok(self.path(name))
    }
}

fn backups(cluster: &mut Cluster) -> TestResult {
    cluster.form()?;
    // Muster refuses to schedule backups to a tmpfs, and the cluster's directory may be on one.
    let disk = tempfile::tempdir_in("/var/tmp").map_err(HarnessError::io("a temporary directory"))?;
    let root = disk.path().join("backups");
    fs::create_dir(&root).map_err(HarnessError::io("creating a directory"))?;
    let key = root.join("key").display().to_string();
    let generated = cluster.ctl(&["snapshot", "keygen", &key]).output()?;
    cluster.ctl(&["snapshot", "keygen", &key, "--yes"]).exits(108, &["was not replaced"])?;
    let files = Files { root, key, recipient: generated.stdout.trim().to_owned() };

    cluster.ctl(&["snapshot", "status"]).prints(&["no snapshot of this cluster", "never"])?;
    ensure(metric(cluster, LAST_SUCCESS)? == 0.0, "the metric shows a backup before the first one")?;
    ensure(!has_problem(cluster)?, "a cluster without backups has a problem")?;
    workers_get_no_backup(cluster, &files)?;
    let services = fill(cluster, &files)?;
    let saved = save_through_every_voter(cluster, &files, services)?;
    damaged_files_are_refused(cluster, &files, &saved)?;
    schedule_to_a_command(cluster, &files)?;
    schedule_to_a_directory(cluster, &files)
}

/// Creates a secret and services that no node can run, and returns their number.
fn fill(cluster: &Cluster, files: &Files) -> Result<u64, HarnessError> {
    let value = files.write("password", PASSWORD)?;
    cluster.ctl(&["secret", "create", "password", "--from-file", &value]).prints(&["created"])?;
    let services = length::number("MUSTER_BACKUP_SERVICES", 20, 2000);
    let service = |number: &u64| {
        format!(
            "[[service]]\nname = \"s{number}\"\n[service.placement]\nrequire = [\"zone == none\"]\n\
             [[service.task]]\nname = \"server\"\n[service.task.exec]\ncommand = [\"/bin/sleep\", \"1000\"]\n"
        )
    };
    for batch in (0..services).collect::<Vec<_>>().chunks(100) {
        let file = files.write("services.toml", batch.iter().map(service).collect::<String>())?;
        cluster.ctl(&["service", "apply", "-f", &file, "--detach"]).succeeds()?;
    }
    Ok(services)
}

/// Returns the path of the last backup.
fn save_through_every_voter(cluster: &Cluster, files: &Files, services: u64) -> Result<String, HarnessError> {
    let file = files.path("manual.age");
    cluster.ctl(&["snapshot", "save", &file]).exits(64, &["no recipient", "--recipient"])?;
    let save = ["snapshot", "save", &file, "--recipient", &files.recipient, "-o", "json"];
    for host in &cluster.hosts()[..VOTERS] {
        // An unchanged value would keep its revision.
        let value = files.write("password", format!("{PASSWORD}-{}", host.name()))?;
        let written =
            cluster.ctl(&["secret", "set", "password", "--from-file", &value, "-o", "json"]).response()?;
        let written =
            json(written)?["revision"].as_u64().ok_or_else(|| HarnessError::broken("no revision"))?;
        let began = wait::Moment::now();
        let saved = json(host.ctl(&[&save[..], &["--yes"]].concat()).response()?)?;
        println!(
            "    saved {} bytes through {} in {:?}",
            saved["backup"]["bytes"],
            host.name(),
            began.elapsed()
        );
        let found = json(
            cluster.ctl(&["snapshot", "inspect", &file, "--key", &files.key, "-o", "json"]).response()?,
        )?;
        let content = &found["content"];
        let is_complete =
            content["services"] == services && content["secrets"] == 1 && content["nodes"] == VOTERS + 1;
        ensure(is_complete && content["revision"].as_u64() >= Some(written), &found.to_string())?;
        let recorded = status(cluster)?;
        let checksums = [&saved["backup"]["sha256"], &recorded["last_good"]["sha256"]];
        ensure(
            checksums == [&found["sha256"]; 2],
            &format!("the checksums differ: {saved} {recorded} {found}"),
        )?;
    }
    cluster.ctl(&save).exits(107, &["exists and will be replaced"])?;
    let mode = fs::metadata(&file).map_err(HarnessError::io("the backup"))?.permissions().mode();
    ensure(mode & 0o777 == 0o600, "the backup is not private")?;
    wait_for_metric(cluster, LAST_SUCCESS)?;
    cluster.ctl(&["audit"]).eventually_prints(&["snapshot save"])?;

    let piped = format!(
        "'{0}' --endpoint 'unix:{1}/api.sock' snapshot save - --recipient {2} | '{0}' snapshot inspect - --key '{3}'",
        cluster.binaries().musterctl.display(),
        cluster.hosts()[0].run_dir().display(),
        files.recipient,
        files.key
    );
    check_output(
        &cluster.hosts()[0].machine().run(Path::new("/bin/sh"), &["-c", &piped])?,
        0,
        &["secrets: 1"],
    )?;
    Ok(file)
}

fn damaged_files_are_refused(cluster: &Cluster, files: &Files, saved: &str) -> TestResult {
    let inspect = |file: &str, key: &str| cluster.ctl(&["snapshot", "inspect", file, "--key", key]);
    let mut bytes = fs::read(saved).map_err(HarnessError::io("reading the backup"))?;
    cluster.ctl(&["snapshot", "inspect", saved]).prints(&["not verified", "--key"])?;
    let truncated = files.write("truncated.age", &bytes[..bytes.len() - 100])?;
    inspect(&truncated, &files.key).exits(78, &["truncated.age", "it is truncated"])?;
    cluster.ctl(&["snapshot", "inspect", &truncated]).exits(78, &["it is truncated"])?;
    bytes[2000] ^= 1;
    inspect(&files.write("changed.age", bytes)?, &files.key).exits(78, &["it is corrupt"])?;
    let other = files.path("other-key");
    cluster.ctl(&["snapshot", "keygen", &other]).succeeds()?;
    inspect(saved, &other).exits(78, &["not encrypted to the given key"])
}

/// Root on a worker has no access to the keys of the CA and the secrets, and a backup must not provide it.
fn workers_get_no_backup(cluster: &mut Cluster, files: &Files) -> TestResult {
    let worker = cluster.add_host()?;
    cluster.join(&worker, "worker")?;
    cluster.wait_until_healthy()?;
    let file = files.path("worker.age");
    let host = cluster.host(&worker)?;
    let is_refusal = |reply: &Finished| reply.text().contains("is a worker");
    let refused = until_timeout(is_refusal, |timeout| {
        host.musterctl(&["snapshot", "save", &file, "--recipient", &files.recipient, "--timeout", timeout])
    })?;
    ensure(is_refusal(&refused) && !Path::new(&file).exists(), &refused.text())
}

fn schedule_to_a_command(cluster: &Cluster, files: &Files) -> TestResult {
    let schedule = |script: &str| {
        let line = ["snapshot", "schedule", "--every", "1h", "--keep", "7", "--recipient", &files.recipient];
        cluster.ctl(&[&line[..], &["--command", "/bin/sh", "-c", script]].concat())
    };
    schedule("true").exits(1, &["without reading the whole backup"])?;
    schedule("echo bucket is full >&2; exit 3").exits(1, &["exit status: 3", "bucket is full"])?;
    cluster.ctl(&["check"]).exits(2, &["scheduled snapshot failed", "bucket is full"])?;
    wait_for_metric(cluster, LAST_FAILURE)?;

    // A new schedule kills a hanging command, including its children.
    let (lock, started) = (files.path("lock"), files.path("started"));
    let hanging = format!("flock {lock} sh -c 'touch {started}; sleep 1000'; true");
    let line = [
        "snapshot",
        "schedule",
        "--detach",
        "--every",
        "1h",
        "--keep",
        "7",
        "--command",
        "sh",
        "-c",
        &hanging,
    ];
    cluster.ctl(&line).succeeds()?;
    wait::until(PATIENCE, "the command to start", || {
        fs::metadata(&started).map_err(|error| error.to_string())
    })?;
    let root = files.root.display();
    let working = format!("flock {lock} cat > {root}/keep-$MUSTER_BACKUP_KEEP-$MUSTER_BACKUP_NAME");
    schedule(&working).prints(&["scheduled every", "the latest snapshot is muster-"])?;
    schedule(&working).prints(&["unchanged"])?;
    ensure(!has_problem(cluster)?, "the problem outlasts a good snapshot")?;
    let written = names_in(&files.root, "keep-7-muster-")?;
    ensure(written.len() == 1, &format!("the command wrote {written:?}"))?;
    written.iter().try_for_each(|name| verify(cluster, files, &files.path(name)))
}

fn schedule_to_a_directory(cluster: &mut Cluster, files: &Files) -> TestResult {
    let (directory, path) = (files.root.join("scheduled"), files.path("scheduled"));
    let line = ["snapshot", "schedule", "--every", "1s", "--keep", "2", "--directory", &path];
    cluster.ctl(&line).exits(1, &["cannot write to", "create or mount the directory"])?;
    ensure(has_problem(cluster)?, "a failed backup is no problem")?;
    fs::create_dir(&directory).map_err(HarnessError::io("creating a directory"))?;
    let foreign = format!("scheduled/muster-other-{:032x}-20200101T000000Z-1.age", 1);
    let foreign = files.write(&foreign, "the backup of another cluster")?;
    cluster.ctl(&["snapshot", "status", "-o", "json"]).eventually_prints(&["\"state\": \"ok\""])?;

    let mut seen = BTreeSet::new();
    let rounds = usize::try_from(length::number("MUSTER_BACKUP_ROUNDS", 4, 30)).unwrap_or(usize::MAX);
    for count in 1..=rounds {
        wait::until(PATIENCE, "another scheduled snapshot", || {
            seen.extend(names_in(&directory, "muster-").map_err(|error| error.to_string())?);
            if seen.len() > count { Ok(()) } else { Err(format!("{seen:?}")) }
        })?;
    }
    let leader = cluster.api().until(PATIENCE, "the leader", |status| Ok(status.leader.clone()))?;
    cluster.host(&leader)?.crash()?;
    wait::until_with_backoff(PATIENCE, "a backup by the new leader", || {
        let status = status(cluster).map_err(|error| error.to_string())?;
        if status["last_good"]["node"] == leader.as_str() { Err(status.to_string()) } else { Ok(()) }
    })?;
    cluster.ctl(&["snapshot", "save", &files.path("default.age")]).prints(&["saved revision"])?;
    verify(cluster, files, &files.path("default.age"))?;

    cluster.ctl(&["snapshot", "schedule", "--off"]).prints(&["removed"])?;
    ensure(status(cluster)?["state"] == "manual", "the schedule remains")?;
    // A backup that was in progress may still finish.
    wait::until_with_backoff(PATIENCE, "two good snapshots to remain", || {
        let all = names_in(&directory, "").map_err(|error| error.to_string())?;
        let own: Vec<&String> = all.iter().filter(|name| !name.starts_with("muster-other-")).collect();
        let is_good = |name: &&String| verify(cluster, files, &format!("{path}/{name}")).is_ok();
        if own.len() == 2 && own.iter().all(is_good) { Ok(()) } else { Err(format!("{all:?}")) }
    })?;
    ensure(Path::new(&foreign).exists(), "retention removed the backup of another cluster")
}

fn verify(cluster: &Cluster, files: &Files, file: &str) -> TestResult {
    cluster.ctl(&["snapshot", "inspect", file, "--key", &files.key]).prints(&["secrets: 1"])
}

fn names_in(directory: &Path, prefix: &str) -> Result<Vec<String>, HarnessError> {
    let entries = fs::read_dir(directory).map_err(HarnessError::io("listing a directory"))?;
    let names = entries.flatten().map(|entry| entry.file_name().to_string_lossy().into_owned());
    Ok(names.filter(|name| name.starts_with(prefix)).collect())
}

fn status(cluster: &Cluster) -> Result<Value, HarnessError> {
    json(cluster.ctl(&["snapshot", "status", "-o", "json"]).response()?)
}

fn json(finished: Finished) -> Result<Value, HarnessError> {
    serde_json::from_str(&finished.success()?.stdout).map_err(|error| HarnessError::broken(error.to_string()))
}

fn has_problem(cluster: &Cluster) -> Result<bool, HarnessError> {
    cluster.api().until(PATIENCE, "the status", |status| {
        Ok(status.problems.iter().any(|problem| problem.kind == "backup_stale"))
    })
}

fn metric(cluster: &Cluster, name: &str) -> Result<f64, HarnessError> {
    let page = wait::until_with_backoff(PATIENCE, "the metrics", || cluster.hosts()[1].get("/metrics"))?;
    let value = page.lines().find_map(|line| line.strip_prefix(name)?.trim().parse().ok());
    value.ok_or_else(|| HarnessError::broken(format!("there is no metric {name}")))
}

fn wait_for_metric(cluster: &Cluster, name: &str) -> TestResult {
    wait::try_until_with_backoff(PATIENCE, &format!("{name} to be set"), || {
        Ok(if metric(cluster, name)? > 0.0 { Ok(()) } else { Err("it is 0".to_owned()) })
    })
}

fn ensure(holds: bool, otherwise: &str) -> TestResult {
    if holds { Ok(()) } else { Err(HarnessError::broken(otherwise)) }
}
