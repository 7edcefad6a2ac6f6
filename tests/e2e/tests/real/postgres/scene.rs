//! The database of a case with its write load, and the steps that the cases share.

use std::path::Path;

use muster_harness::wait::{Moment, millis};
use muster_harness::{Cluster, HarnessError, tool};
use muster_test_support::length;

use super::support::{Database, Keys, PORT, Replication, Writer};
use crate::expect::ensure_safe;
use crate::stage::TestResult;

/// The number of times that a case repeats its faults.
pub fn rounds() -> u64 {
    length::number("MUSTER_POSTGRES_ROUNDS", 1, 5)
}

/// A service with all standbys in sync, under write load.
pub struct Scene<'a> {
    pub cluster: &'a mut Cluster,
    pub db: Database,
    pub writer: Writer,
}

impl<'a> Scene<'a> {
    /// Forms the cluster, and starts the database and the load.
    pub fn open(cluster: &'a mut Cluster, keys: &Keys) -> Result<Self, HarnessError> {
        let db = Database::prepare(cluster)?;
        db.apply(cluster, keys)?;
        db.healthy(cluster)?;
        let writer = Writer::start(cluster, &db)?;
        Ok(Self { cluster, db, writer })
    }

    /// Waits until all standbys are in sync, and checks the rows.
    pub fn settle(&self) -> Result<Replication, HarnessError> {
        let status = self.db.healthy(self.cluster)?;
        self.verify()?;
        Ok(status)
    }

    /// Waits for new rows, and checks all rows.
    pub fn verify(&self) -> TestResult {
        self.writer.verify(self.cluster, &self.db)
    }

    /// The primary's node, once the service is serving.
    pub fn primary(&self) -> Result<String, HarnessError> {
        self.db.primary(self.cluster)
    }

    /// Waits for a primary other than `old`, checks the rows, prints the outage, and returns the new primary's node.
    pub fn replaced(&self, old: &str, event: &str, start: Moment) -> Result<String, HarnessError> {
        let new = self.db.successor(self.cluster, old)?;
        self.verify()?;
        println!(
            "    {event}: {old} -> {new}, no writes for {:.0} ms",
            millis(self.writer.outage_since(start))
        );
        Ok(new)
    }

    /// Runs `musterctl service VERB db ARGS`, which must succeed.
    pub fn command(&self, verb: &str, args: &[&str]) -> TestResult {
        self.db
            .command(self.cluster, verb, args)
            .succeeds()
            .map_err(|error| self.db.with_logs(self.cluster, &error))
    }

    /// Runs statements on a node.
    pub fn sql(&self, node: &str, statements: &str) -> Result<String, HarnessError> {
        self.db.sql(self.cluster, node, statements)
    }

    /// Cuts a host's power.
    pub fn crash(&mut self, node: &str) -> TestResult {
        self.cluster.host(node)?.crash()
    }

    /// Starts a host's agent.
    pub fn start(&mut self, node: &str) -> TestResult {
        self.cluster.host(node)?.start()
    }

    /// Runs a program on a host. Its exit status is not checked.
    pub fn run(&mut self, node: &str, program: &str, args: &[&str]) -> Result<tool::Finished, HarnessError> {
        self.cluster.host(node)?.machine().run(Path::new(program), args)
    }

    /// Drops the packets that other hosts' servers send to a node, so that it receives no WAL. `Network::heal` ends this.
    pub fn withhold_wal(&self, node: &str) -> TestResult {
        let port = PORT.to_string();
        let rule = ["-w", "-A", "INPUT", "!", "-i", "lo", "-p", "tcp", "--sport", &port, "-j", "DROP"];
        let namespace = self.cluster.network().namespace(node);
        tool::run_inside(&namespace, Path::new("iptables"), &rule)?.success().map(drop)
    }

    /// Waits until a commit on a node waits for a standby, and checks that no row sent after `since` was acknowledged.
    pub fn commits_wait(&self, node: &str, since: Moment) -> TestResult {
        let waits = "SELECT count(*) > 0 FROM pg_stat_activity \
                     WHERE wait_event = 'SyncRep' AND query LIKE 'INSERT%' AND now() - query_start > '1 s'";
        self.db.until_sql(self.cluster, node, waits, "t")?;
        self.nothing_acknowledged(since)
    }

    /// Checks that no row sent after `since` was acknowledged.
    pub fn nothing_acknowledged(&self, since: Moment) -> TestResult {
        let late = self.writer.acks().into_iter().find(|ack| ack.sent > since);
        ensure_safe(late.is_none(), format!("a row was acknowledged without a standby: {late:?}"))
    }

    /// Waits until the election is blocked for a reason that contains all of `words`. Fails if any instance is promoted.
    pub fn expect_no_promotion(&self, words: &[&str]) -> TestResult {
        self.db.until(self.cluster, "an election", |status| (status.state == "electing").then_some(()))?;
        let promoted = self.db.until(self.cluster, &format!("an obstacle with {words:?}"), |status| {
            let reason = status.json["obstacle"].as_str().unwrap_or_default();
            let is_blocked = words.iter().all(|word| reason.contains(word))
                && status.instances.iter().any(|instance| instance.state == "detached");
            (is_blocked || status.primary.is_some()).then(|| status.primary.clone())
        })?;
        ensure_safe(promoted.is_none(), format!("{promoted:?} was promoted without enough responses"))
    }
}
