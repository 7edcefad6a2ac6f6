//! A password that only its service can see: on a worker, after a failover, after a key rotation, and after a change.

use std::path::{Path, PathBuf};

use libtest_mimic::Trial;
use muster_harness::{Cluster, HarnessError, tool, wait};
use muster_test_support::PATIENCE;

use crate::postgres::support::ensure;
use crate::stage::{Stage, TestResult};

const FIRST: &str = "correct-horse-battery-staple";
const SECOND: &str = "another-horse-another-staple";
/// Strings that no file on any host and no API response may contain.
const MARKS: [&str; 2] = ["horse-battery", "another-horse"];

pub fn trials(stage: &Stage) -> Vec<Trial> {
    vec![stage.own("secrets::a_secret_reaches_only_the_hosts_of_its_service", 3, password)]
}

/// The service writes the password that it receives into `seen`, which is outside every host's own directory.
fn service(seen: &Path, secret: &str) -> String {
    let script = format!("printf %s \"$PASSWORD\" > {}/$MUSTER_NODE; exec sleep 100000", seen.display());
    format!(
        "[[service]]\nname = \"vault\"\nstop_timeout = \"2s\"\n\
         [service.placement]\nprefer = [{{ label = \"zone == n4\", weight = 100 }}]\n\
         [[service.task]]\nname = \"server\"\n[service.task.exec]\n\
         command = [\"/bin/sh\", \"-c\", {script:?}]\n\
         env = {{ PLAIN = \"text\", PASSWORD = {{ secret = {secret:?} }} }}\n"
    )
}

fn password(cluster: &mut Cluster) -> TestResult {
    cluster.form()?;
    let worker = cluster.add_host()?;
    cluster.join(&worker, "worker")?;
    cluster.wait_until_healthy()?;
    let seen = cluster.dir().join("seen");
    std::fs::create_dir(&seen).map_err(HarnessError::io("a directory"))?;
    let write = |name: &str, text: &str| -> Result<String, HarnessError> {
        let path = seen.join(name);
        std::fs::write(&path, text).map_err(HarnessError::io("writing a file"))?;
        Ok(path.display().to_string())
    };
    let (first, second) = (write("first", &format!("{FIRST}\n"))?, write("second", SECOND)?);
    let is_found = |path: &str| has_no_mark(Path::new(path)).is_err();
    ensure(is_found(&first) && is_found(&second), "the search does not find the values")?;
    let file = write("vault.toml", &service(&seen, "vault-password"))?;

    cluster.ctl(&["service", "apply", "-f", &file]).exits(78, &["vault-password", "secret create"])?;
    cluster.ctl(&["secret", "create", "vault-password", "--from-file", &first]).prints(&["created"])?;
    cluster
        .ctl(&["secret", "create", "vault-password", "--from-file", &first])
        .exits(108, &["secret set"])?;
    cluster.ctl(&["service", "apply", "-f", &file]).prints(&["vault"])?;
    sees(&seen, &worker, FIRST, "")?;
    cluster.ctl(&["secret", "list"]).prints(&["vault-password", "vault"])?;
    cluster.ctl(&["secret", "remove", "vault-password"]).exits(107, &["used by: vault", "--force"])?;

    // The secret survives a key rotation and the loss of the host.
    cluster.ctl(&["secret", "rotate-key"]).prints(&["1 secrets are encrypted"])?;
    nowhere_else(cluster, &worker)?;
    cluster.host(&worker)?.crash()?;
    let new = successor(cluster, &worker)?;
    sees(&seen, &new, FIRST, "")?;

    // A new value takes effect at the next start.
    let set = ["secret", "set", "vault-password", "--from-file", &second, "--restart"];
    cluster.ctl(&set).prints(&["restarted: vault"])?;
    sees(&seen, &new, SECOND, FIRST)?;
    nowhere_else(cluster, &worker)
}

/// Waits until the service has written `value` on that host. Until then, the file may contain `before`.
fn sees(seen: &Path, host: &str, value: &str, before: &str) -> TestResult {
    wait::try_until(PATIENCE, &format!("the service on {host} to see the value"), || {
        match std::fs::read_to_string(seen.join(host)) {
            Ok(text) if text == value => Ok(Ok(())),
            // The value is about to be written.
            Ok(text) if text.is_empty() || text == before => Ok(Err(format!("it sees '{text}'"))),
            Ok(text) => Err(HarnessError::broken(format!("the service on {host} sees '{text}'"))),
            Err(error) => Ok(Err(error.to_string())),
        }
    })
}

/// Waits until the service runs on a host other than `old`, and returns that host.
fn successor(cluster: &Cluster, old: &str) -> Result<String, HarnessError> {
    cluster.api().until(PATIENCE, "the service to run elsewhere", |status| {
        let service = status.services.iter().find(|service| service.name == "vault");
        let mut instances = service.into_iter().flat_map(|service| &service.instances);
        let found = instances.find(|instance| instance.state == "running" && instance.node != old);
        found.map(|instance| instance.node.clone()).ok_or_else(|| format!("{service:?}"))
    })
}

/// Checks that no file on any host and no API response contains the value, and that the worker has no key.
fn nowhere_else(cluster: &Cluster, worker: &str) -> TestResult {
    for line in [
        &["status", "-o", "json"][..],
        &["service", "show", "vault", "-o", "json"],
        &["service", "history", "vault", "-o", "json"],
        &["events", "--since", "1h", "-o", "json"],
        &["secret", "list", "-o", "json"],
    ] {
        let printed = cluster.ctl(line).output()?.text();
        if let Some(mark) = MARKS.iter().find(|mark| printed.contains(**mark)) {
            return Err(HarnessError::broken(format!("{line:?} shows '{mark}'")));
        }
    }
    let mut looked_at = 0;
    for host in cluster.hosts() {
        let keys = host.data_dir().join("keys/secrets");
        if host.name() == worker {
            if keys.exists() {
                return Err(HarnessError::broken(format!("the worker has {}", keys.display())));
            }
        } else {
            // A key is used as soon as a majority of the voters has stored it.
            wait::until(PATIENCE, &format!("{} to exist", keys.display()), || {
                if keys.exists() { Ok(()) } else { Err("it is missing".to_owned()) }
            })?;
        }
        let mut directories: Vec<PathBuf> = vec![host.dir().to_owned()];
        while let Some(directory) = directories.pop() {
            let listed = match std::fs::read_dir(&directory) {
                // The host has removed it since its parent was listed.
                Err(error) if error.kind() == std::io::ErrorKind::NotFound => continue,
                listed => listed.map_err(HarnessError::io("listing a directory"))?,
            };
            for entry in listed.flatten() {
                match entry.file_type() {
                    Ok(kind) if kind.is_dir() => directories.push(entry.path()),
                    Ok(kind) if kind.is_file() => {
                        has_no_mark(&entry.path())?;
                        looked_at += 1;
                    }
                    Ok(_) | Err(_) => {}
                }
            }
        }
    }
    println!("    looked for the value in {looked_at} files");
    if looked_at > 40 { Ok(()) } else { Err(HarnessError::broken("too few files: the wrong place?")) }
}

/// Uses `grep`, because the files have many megabytes and this program is not optimised.
fn has_no_mark(path: &Path) -> TestResult {
    let found =
        tool::run("env", &["LC_ALL=C", "grep", "-qF", &MARKS.join("\n"), &path.display().to_string()])?;
    match found.status {
        0 => Err(HarnessError::broken(format!("{} holds one of {MARKS:?}", path.display()))),
        // A file that has just been removed counts as empty.
        _ if found.contains("No such file") => Ok(()),
        _ => found.check(1, &[]),
    }
}
