//! Tests that this host has the packages of the declared extensions. A standby replicates without them, but its queries would
//! fail after a promotion.

use std::collections::BTreeSet;
use std::time::Duration;

use muster_core::promotion::Directive;

use super::Postgres;
use crate::replica::probes::Test;
use crate::task_clock::{self, Instant};

/// The server reads every extension's control file for each test.
const INTERVAL: Duration = Duration::from_secs(10);
/// The Debian packages, after `postgresql-VERSION-`, of common extensions that have another name than their package.
const PACKAGES: [(&str, &str); 5] = [
    ("vector", "pgvector"),
    ("postgis", "postgis-3"),
    ("pg_cron", "cron"),
    ("pg_partman", "partman"),
    ("pg_repack", "repack"),
];

#[derive(Default)]
pub(super) struct State {
    /// The extensions of the latest test, and its time.
    tested: Option<(BTreeSet<String>, Instant)>,
}

fn describe_missing(extension: &str, version: u32) -> String {
    let package = PACKAGES.iter().find(|(name, _)| *name == extension).map_or("NAME", |(_, package)| package);
    format!(
        "the extension {extension} is not installed; install its package, for example with 'musterctl setup --with \
         postgresql-{version}-{package}'"
    )
}

impl Postgres {
    pub(super) async fn test_extensions(&mut self, directive: &Directive) {
        let declared: BTreeSet<String> = directive.settings.extensions.values().flatten().cloned().collect();
        if declared.is_empty() {
            return self.outcomes.forget(Test::Extensions);
        }
        let now = task_clock::now();
        if self
            .extensions
            .tested
            .as_ref()
            .is_some_and(|(tested, at)| *tested == declared && now < *at + INTERVAL)
        {
            return;
        }

        // The other checks report a server that does not respond.
        let Ok(rows) = self.session.rows("SELECT name FROM pg_available_extensions").await else { return };
        let missing = declared.iter().find(|name| !rows.iter().any(|row| row.text("name") == *name));
        self.outcomes
            .record(Test::Extensions, missing.map(|name| describe_missing(name, self.running.version)));
        self.extensions.tested = Some((declared, now));
    }
}
