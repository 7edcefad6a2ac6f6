//! Users and secrets that were created with the release, and the release's `musterctl`.

use std::path::{Path, PathBuf};

use muster_harness::{Cluster, Ctl, HarnessError, Host, tool, wait};
use muster_test_support::PATIENCE;

use crate::stage::TestResult;

const SECRET: &str = "from-the-release";
const VALUE: &str = "correct-horse-battery-staple";
/// The users and their roles. The certificate of the last one is revoked.
const USERS: [(&str, &str); 3] = [("alice", "operator"), ("victor", "viewer"), ("mallory", "admin")];
/// The exit status of a request that is not permitted.
const DENIED: i32 = 77;

/// The users and the secret, and the `musterctl` that created them.
pub struct Credentials {
    musterctl: PathBuf,
}

impl Credentials {
    /// Creates them on the first host, which must still run the release.
    pub fn create(cluster: &Cluster, musterctl: &Path) -> Result<Self, HarnessError> {
        let host = &cluster.hosts()[0];
        for (user, role) in USERS {
            let create = ["--yes", "user", "create", user, "--role", role, "--out", &context(cluster, user)];
            host.ctl(&create).succeeds()?;
        }
        host.ctl(&["--yes", "cert", "revoke", "user/mallory"]).succeeds()?;
        let file = write(cluster, "secret", VALUE)?;
        host.ctl(&["secret", "create", SECRET, "--from-file", &file]).succeeds()?;
        Ok(Self { musterctl: musterctl.to_owned() })
    }

    /// Checks that a voter gives every user the same access as before, with the released and the new `musterctl`.
    pub fn verify_users(&self, cluster: &Cluster, voter: &Host, service: &str) -> TestResult {
        for program in [&self.musterctl, &cluster.binaries().musterctl] {
            let run = |user: &str, args: &[&str]| as_user(cluster, program, voter, user, args);
            let annotate = ["service", "annotate", service, "user=checked"];
            run("alice", &annotate).succeeds()?;
            run("victor", &["status"]).prints(&["quorum"])?;
            run("victor", &annotate).exits(DENIED, &["operator"])?;
            // The agent closes the connection of a revoked user, sometimes before it has sent the refusal.
            run("mallory", &["status"]).exits(DENIED, &["revoked"])?;
        }
        Ok(())
    }

    /// Checks the read commands of the released `musterctl` against a voter.
    pub fn verify_reads(&self, cluster: &Cluster, voter: &Host, service: &str) -> TestResult {
        let reads: [(&[&str], &str); 8] = [
            (&["node", "list"], voter.name()),
            (&["node", "show", voter.name()], voter.address()),
            (&["-o", "json", "service", "list"], service),
            (&["service", "show", service], "running"),
            (&["raft", "status"], "voter"),
            (&["events", "--service", service, "--since", "1h"], service),
            (&["secret", "list"], SECRET),
            (&["user", "list"], "alice"),
        ];
        for (args, word) in reads {
            as_user(cluster, &self.musterctl, voter, "operator", args).prints(&[word])?;
        }
        Ok(())
    }

    /// Applies a service with the released `musterctl`, and checks that its new task on each host receives the secret.
    pub fn verify_secret(&self, cluster: &Cluster, voter: &Host, stage: &str) -> TestResult {
        let service = format!("reader-{stage}");
        let seen = |node: &str| cluster.dir().join(format!("{service}.{node}"));
        let script =
            format!("printf %s \"$PASSWORD\" > {}; exec sleep 100000", seen("$MUSTER_NODE").display());
        let declaration = format!(
            "[[service]]\nname = {service:?}\nmode = \"everywhere\"\nstop_timeout = \"2s\"\n\
             [[service.task]]\nname = \"reader\"\n[service.task.exec]\ncommand = [\"/bin/sh\", \"-c\", {script:?}]\n\
             env = {{ PASSWORD = {{ secret = {SECRET:?} }} }}\n"
        );
        let apply = ["service", "apply", "-f", &write(cluster, "reader.toml", &declaration)?];
        as_user(cluster, &self.musterctl, voter, "operator", &apply).prints(&[&service])?;
        for host in cluster.hosts() {
            wait::until(PATIENCE, &format!("the task on {} to receive the secret", host.name()), || {
                let value = std::fs::read_to_string(seen(host.name())).map_err(|error| error.to_string())?;
                if value == VALUE { Ok(()) } else { Err(format!("it has {value:?}")) }
            })?;
        }
        cluster.api().remove_service(&service)
    }
}

fn context(cluster: &Cluster, user: &str) -> String {
    cluster.dir().join(format!("{user}.toml")).display().to_string()
}

fn write(cluster: &Cluster, name: &str, text: &str) -> Result<String, HarnessError> {
    let path = cluster.dir().join(name);
    std::fs::write(&path, text).map_err(HarnessError::io(format!("writing {}", path.display())))?;
    Ok(path.display().to_string())
}

/// A `musterctl` command on the switch, with a user's context, against one host.
fn as_user<'a>(cluster: &'a Cluster, musterctl: &'a Path, host: &Host, user: &str, args: &[&str]) -> Ctl<'a> {
    let (context, endpoint) = (context(cluster, user), host.endpoint());
    let line = [&["--context", &context, "--endpoint", &endpoint], args].concat();
    Ctl::new(&line, move |line| tool::run_inside(&cluster.network().switch(), musterctl, line))
}
