//! An example service on the hosts of the harness.

use std::fs::{self, Permissions};
use std::os::unix::fs::{PermissionsExt, chown};
use std::path::{Path, PathBuf};
use std::time::Duration;

use muster_harness::tool::run_inside;
use muster_harness::{Cluster, HarnessError, wait};
use muster_test_support::PATIENCE;
use nix::unistd::User;

use super::engine::{Engine, PASSWORD};
use super::load::Load;
use crate::postgres::support::{Replication, SERVICE};
use crate::stage::TestResult;

const DEPLOY: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/../../deploy");
/// The pause between two queries of the status, each of which starts a process.
const PAUSE: Duration = Duration::from_millis(100);
/// The lines of the service's log that a failure shows.
const LOG_LINES: &str = "40";

pub struct Service {
    engine: Engine,
    /// Holds the script, and a directory for each node.
    root: PathBuf,
}

impl Service {
    /// Forms the cluster, and prepares the hosts as the packages would.
    pub fn prepare(cluster: &mut Cluster, engine: Engine) -> Result<Self, HarnessError> {
        let (example, root) = (engine.example(), cluster.dir().join("roles"));
        let user = User::from_name(example.user).map_err(HarnessError::errno("looking up a user"))?;
        let user =
            user.ok_or_else(|| HarnessError::broken(format!("the user {} does not exist", example.user)))?;
        let install = || {
            for host in cluster.hosts() {
                fs::create_dir_all(root.join(host.name()))?;
                chown(root.join(host.name()), Some(user.uid.as_raw()), Some(user.gid.as_raw()))?;
            }
            let script = root.join(example.script);
            fs::copy(Path::new(DEPLOY).join("roles").join(example.script), &script)?;
            [cluster.dir(), script]
                .iter()
                .try_for_each(|path| fs::set_permissions(path, Permissions::from_mode(0o755)))
        };
        install().map_err(HarnessError::io("installing the role commands"))?;
        cluster.form()?;
        let file = cluster.hosts()[0].write("password", PASSWORD)?.display().to_string();
        cluster.ctl(&["secret", "create", example.secret, "--from-file", &file]).succeeds()?;
        Ok(Self { engine, root })
    }

    pub fn data(&self, node: &str) -> PathBuf {
        self.root.join(node).join("data")
    }

    /// The names of the directories with old data on a node. `keep_old_data` limits their number.
    pub fn old_directories(&self, node: &str) -> Vec<String> {
        let entries = fs::read_dir(self.root.join(node)).into_iter().flatten().flatten();
        let names = entries.map(|entry| entry.file_name().to_string_lossy().into_owned());
        names.filter(|name| name.starts_with("data.old-")).collect()
    }

    /// Applies the example with further keys of `[service.task.role]`.
    pub fn apply(&self, cluster: &Cluster, confirmed_by: u32, role_keys: &str) -> TestResult {
        let (example, root) = (self.engine.example(), self.root.display().to_string());
        let file = example
            .file
            .replace("confirmed_by = 1", &format!("confirmed_by = {confirmed_by}"))
            .replace(&format!("name = {:?}", example.service), &format!("name = {SERVICE:?}"))
            .replace("/usr/lib/muster/roles", &root)
            .replace(example.data, &self.data("${MUSTER_NODE}").display().to_string())
            .replace("[service.task.role]", &format!("[service.task.role]\n{role_keys}"));
        cluster.api().apply(&self.engine.adapt(&file))
    }

    /// Runs `musterctl service VERB`, which must succeed.
    pub fn command(&self, cluster: &Cluster, verb: &str, args: &[&str]) -> TestResult {
        cluster
            .ctl(&[&["--yes", "service", verb, SERVICE], args].concat())
            .succeeds()
            .map_err(|error| self.with_logs(cluster, &error))
    }

    /// Drops the traffic between a node and the servers of other nodes, until the node is healed.
    pub fn block_replication(&self, cluster: &Cluster, node: &str) -> TestResult {
        let rule = ["-A", "INPUT", "-p", "tcp", "--sport", self.engine.example().port, "-j", "DROP"];
        run_inside(&cluster.network().namespace(node), Path::new("iptables"), &rule)?.success().map(drop)
    }

    /// Waits until there is a primary and `accepts` holds, and returns its node.
    pub fn primary_when(
        &self,
        cluster: &Cluster,
        condition: &str,
        accepts: impl Fn(&Replication) -> bool,
    ) -> Result<String, HarnessError> {
        let result = wait::until_with_backoff(PATIENCE, condition, || {
            let primary = Replication::read(cluster).and_then(|status| {
                status.primary.clone().filter(|_| accepts(&status)).ok_or_else(|| status.json.to_string())
            });
            primary.inspect_err(|_| wait::pass(PAUSE))
        });
        result.map_err(|error| self.with_logs(cluster, &error))
    }

    /// Waits until every standby is in sync, and returns the primary's node.
    pub fn healthy(&self, cluster: &Cluster) -> Result<String, HarnessError> {
        self.primary_when(cluster, "a primary with all standbys in sync", Replication::is_healthy)
    }

    /// Waits until a node other than `old` is elected, and returns it.
    pub fn successor(&self, cluster: &Cluster, old: &str) -> Result<String, HarnessError> {
        let condition = format!("a primary other than {old}");
        self.primary_when(cluster, &condition, |status| status.primary.as_deref() != Some(old))
    }

    /// Checks that the service becomes healthy, accepts writes, and has lost none. Returns the primary's node.
    pub fn verify(&self, cluster: &Cluster, load: &Load) -> Result<String, HarnessError> {
        let primary = self.healthy(cluster)?;
        let checked = load.progress(&primary).and_then(|()| load.check(cluster, &primary));
        checked.map(|()| primary).map_err(|error| self.with_logs(cluster, &error))
    }

    /// Stops the load, and checks that all servers have the same rows, including every protected one.
    pub fn verify_all(&self, cluster: &Cluster, mut load: Load) -> TestResult {
        println!("    {:?}: {} protected rows", self.engine, load.stop());
        let primary = self.healthy(cluster)?;
        load.check(cluster, &primary)?;
        cluster.others(&[&primary]).iter().try_for_each(|node| {
            wait::until_with_backoff(PATIENCE, &format!("{node} to have the rows of {primary}"), || {
                // The last insert of a killed client may still commit.
                let expected = self.engine.rows(cluster, &primary).map_err(|error| error.to_string())?;
                let rows = self.engine.rows(cluster, node).map_err(|error| error.to_string())?;
                let differing = rows.symmetric_difference(&expected).count();
                if differing == 0 { Ok(()) } else { Err(format!("{differing} rows differ")) }
            })
        })
    }

    fn with_logs(&self, cluster: &Cluster, error: &HarnessError) -> HarnessError {
        let logs = cluster.musterctl(&["service", "logs", SERVICE, "--tail", LOG_LINES]);
        let logs = logs.map_or_else(|error| error.to_string(), |logs| logs.text());
        HarnessError::broken(format!("{:?}: {logs}\n{error}", self.engine))
    }
}
