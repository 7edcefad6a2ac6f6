//! A cluster with services, a secret, a label and a user, and the checks that they survive a recovery.

use std::path::PathBuf;
use std::time::Duration;

use muster_dev::demo_service::Run;
use muster_harness::tool::Finished;
use muster_harness::{Cluster, Ctl, HarnessError, stamps, wait};
use muster_test_support::PATIENCE;

use crate::expect::ensure_safe;
use crate::stage::TestResult;

const PASSWORD: &str = "correct-horse-battery-staple";
/// A service stamps every millisecond, so it is down if it has not done so for this long.
const SILENCE: Duration = Duration::from_millis(300);

/// The services are `db` (exclusive), `web` (replicated, on one host) and `vault` (exclusive, with a secret).
pub struct Site<'a> {
    pub cluster: &'a mut Cluster,
    /// The first run of `web`.
    pub web: Run,
    /// The highest fencing token of `db` so far.
    pub generation: u64,
    /// `vault` writes its secret into a file in this directory that is named after its node.
    seen: PathBuf,
}

pub fn ensure(holds: bool, otherwise: &str) -> TestResult {
    if holds { Ok(()) } else { Err(HarnessError::broken(otherwise.to_owned())) }
}

impl<'a> Site<'a> {
    pub fn open(cluster: &'a mut Cluster, web_host: &str) -> Result<Self, HarnessError> {
        cluster.form()?;
        let seen = cluster.dir().join("seen");
        std::fs::create_dir(&seen).map_err(HarnessError::io("a directory"))?;
        let password = cluster.hosts()[0].write("password", PASSWORD)?.display().to_string();
        cluster.ctl(&["secret", "create", "password", "--from-file", &password]).succeeds()?;
        cluster.ctl(&["node", "label", "n3", "rack=r7"]).succeeds()?;
        let stamping = |name, head: &str| {
            stamps::service(&cluster.binaries().muster, cluster.stamps().directory(), name, head)
        };
        let web = format!(
            "mode = \"replicated\"\ncount = 1\n[service.placement]\nrequire = [\"zone == {web_host}\"]"
        );
        let script = format!("printf %s \"$PASSWORD\" > {}/$MUSTER_NODE; exec sleep 100000", seen.display());
        let vault = format!(
            "[[service]]\nname = \"vault\"\n[[service.task]]\nname = \"server\"\n[service.task.exec]\n\
             command = [\"/bin/sh\", \"-c\", {script:?}]\nenv = {{ PASSWORD = {{ secret = \"password\" }} }}\n"
        );
        cluster.api().apply(&[stamping("db", ""), stamping("web", &web), vault].concat())?;
        let generation = cluster.stamps().running("db", PATIENCE)?.generation;
        let web = cluster.stamps().running("web", PATIENCE)?;
        let site = Self { cluster, web, generation, seen };
        site.secret_is_seen(None)?;
        site.cluster.wait_until_healthy()?;
        Ok(site)
    }

    fn host(&self, name: &str) -> Result<&muster_harness::Host, HarnessError> {
        let found = self.cluster.hosts().iter().find(|host| host.name() == name);
        found.ok_or_else(|| HarnessError::broken(format!("there is no host {name}")))
    }

    /// A `musterctl` command as root on a host.
    pub fn ctl<'b>(&'b self, host: &'b str, args: &[&str]) -> Ctl<'b> {
        Ctl::new(args, move |args| self.host(host)?.musterctl(args))
    }

    pub fn crash(&mut self, hosts: &[&str]) -> TestResult {
        hosts.iter().try_for_each(|host| self.cluster.host(host)?.crash())
    }

    pub fn recover(&self, host: &str, args: &[&str]) -> Result<Finished, HarnessError> {
        self.host(host)?.muster("recover", &[args, &["--confirm", "test"]].concat())
    }

    /// Returns the token for the other hosts.
    pub fn recover_and_start(&mut self, host: &str, args: &[&str]) -> Result<String, HarnessError> {
        let text = self.recover(host, args)?.success()?.text();
        self.forget_seen()?;
        self.cluster.host(host)?.start()?;
        let token = text.split_whitespace().find(|word| word.starts_with("muster1."));
        token
            .map(str::to_owned)
            .ok_or_else(|| HarnessError::broken(format!("recover printed no token: {text}")))
    }

    pub fn follow(&self, host: &str, leader: &str, token: &str) -> Result<Finished, HarnessError> {
        self.host(host)?.muster_with_stdin("recover", &["--follow", &self.host(leader)?.endpoint()], token)
    }

    /// Follows as soon as the recovered agent listens.
    pub fn follow_when_ready(&self, host: &str, leader: &str, token: &str) -> TestResult {
        Ctl::new(&[], |_| self.follow(host, leader, token)).prints(&["follows the recovered cluster"])
    }

    /// Returns the backup and its key.
    pub fn save_backup(&self) -> Result<(String, String), HarnessError> {
        let [file, key] =
            ["backup.age", "backup.key"].map(|name| self.cluster.dir().join(name).display().to_string());
        let made = self.cluster.ctl(&["snapshot", "keygen", &key]).output()?.text();
        let recipient = made.split_whitespace().find(|word| word.starts_with("age1"));
        let recipient = recipient.ok_or_else(|| HarnessError::broken(format!("no public key in: {made}")))?;
        self.cluster.ctl(&["snapshot", "save", &file, "--recipient", recipient]).succeeds()?;
        Ok((file, key))
    }

    /// The identity and credentials of a host, and the names in its data directory.
    pub fn membership_files(&self, host: &str) -> Result<Vec<Vec<u8>>, HarnessError> {
        let directory = self.host(host)?.data_dir();
        let read = || -> std::io::Result<Vec<Vec<u8>>> {
            let names =
                std::fs::read_dir(&directory)?.map(|entry| Ok(entry?.file_name().into_encoded_bytes()));
            let contents = ["identity.json", "tls/node.pem"].map(|name| std::fs::read(directory.join(name)));
            let mut all = names.chain(contents).collect::<std::io::Result<Vec<_>>>()?;
            all.sort();
            Ok(all)
        };
        read().map_err(HarnessError::io("reading the data directory"))
    }

    pub fn exclusive_is_down(&self) -> TestResult {
        ensure_safe(
            self.cluster.stamps().running("db", SILENCE).is_err(),
            "an exclusive service runs during the hold",
        )
    }

    fn forget_seen(&self) -> TestResult {
        let emptied = std::fs::remove_dir_all(&self.seen).and_then(|()| std::fs::create_dir(&self.seen));
        emptied.map_err(HarnessError::io("emptying a directory"))
    }

    /// Waits until `vault` has started with its secret, on that node or on any.
    pub fn secret_is_seen(&self, on: Option<&str>) -> TestResult {
        let nodes = on.map_or_else(|| self.cluster.others(&[]), |node| vec![node.to_owned()]);
        wait::until(PATIENCE, "vault to see its secret", || {
            let sees = |node: &String| {
                std::fs::read_to_string(self.seen.join(node)).is_ok_and(|seen| seen == PASSWORD)
            };
            nodes.iter().any(sees).then_some(()).ok_or_else(|| "it has not".to_owned())
        })
    }

    /// Checks everything that must survive, and gives the operator a new certificate.
    pub fn check_recovered(&mut self, host: &str) -> TestResult {
        let db = self.cluster.stamps().running("db", PATIENCE)?;
        ensure_safe(db.generation > self.generation, "the fencing token did not increase")?;
        self.generation = db.generation;
        self.cluster.stamps().check_no_overlap("db")?;
        self.secret_is_seen(None)?;
        self.ctl(host, &["node", "show", "n3"]).prints(&["rack=r7"])?;
        self.ctl(host, &["user", "list"]).prints(&["operator", "admin"])?;
        ensure(
            self.cluster.musterctl(&["--timeout", "1s", "status"])?.status != 0,
            "an old user certificate is accepted",
        )?;
        self.cluster.replace_operator()
    }

    /// Checks that the followers vote and hold the key of the secrets.
    pub fn check_failover_from(&mut self, host: &str) -> TestResult {
        self.forget_seen()?;
        self.crash(&[host])?;
        let db = self.cluster.stamps().running("db", PATIENCE)?;
        ensure(
            db.node != host && db.generation > self.generation,
            "db did not fail over with a higher token",
        )?;
        self.secret_is_seen(None)
    }
}
