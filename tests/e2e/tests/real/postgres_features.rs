//! The features of the `postgres` driver: settings, upgrades, adoption, TLS and the WAL archive.

mod adoption;
mod archive;
mod plain;
mod settings;

use libtest_mimic::Trial;
use muster_harness::Cluster;

use crate::postgres::support::{self, Database, Replication};
use crate::stage::{Stage, TestResult};

pub fn trials(stage: &Stage) -> Vec<Trial> {
    let stage = support::stage(stage).needing(&[plain::RUNUSER, archive::OPENSSL]);
    vec![
        stage.own("postgres_features::settings_are_reloaded_or_rolled_out", 3, settings::change),
        stage.own("postgres_features::a_database_is_adopted_in_place", 3, adoption::in_place),
        stage.own("postgres_features::the_archive_restores_across_a_failover", 3, archive::restore),
    ]
}

fn nodes(cluster: &Cluster) -> Vec<String> {
    cluster.others(&[])
}

/// Runs `musterctl service VERB db ARGS`, which must succeed.
fn command(cluster: &Cluster, db: &Database, verb: &str, args: &[&str]) -> TestResult {
    db.command(cluster, verb, args).succeeds().map_err(|error| db.with_logs(cluster, &error))
}

/// Waits until a query returns `expected` on every node.
fn everywhere(cluster: &Cluster, db: &Database, query: &str, expected: &str) -> TestResult {
    nodes(cluster).iter().try_for_each(|node| db.until_sql(cluster, node, query, expected))
}

/// Whether the problem of a node's instance contains `text`.
fn has_problem(status: &Replication, node: &str, text: &str) -> bool {
    status
        .on(node)
        .and_then(|instance| instance.json["problem"].as_str())
        .is_some_and(|all| all.contains(text))
}

fn until_problem(cluster: &Cluster, db: &Database, node: &str, text: &str) -> TestResult {
    let condition = format!("{node} to report {text:?}");
    db.until(cluster, &condition, |status| has_problem(status, node, text).then_some(()))
}
