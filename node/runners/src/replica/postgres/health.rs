//! Periodic checks that do not affect elections: pending restarts, disk space, collations and unsupported features.

use std::path::Path;
use std::time::Duration;

use muster_core::promotion::Directive;

use super::config::Role;
use super::{Postgres, collations, tablespaces};
use crate::replica::backend::{Error, Observation};
use crate::replica::device;
use crate::task_clock::{self, Instant};

const CHECK_INTERVAL: Duration = Duration::from_secs(2);

const QUERY: &str = "SELECT (SELECT string_agg(name, ' ') FROM pg_settings WHERE pending_restart) AS pending, \
    EXISTS (SELECT FROM pg_db_role_setting, unnest(setconfig) entry \
    WHERE entry ~* '^synchronous_commit=(?!(on|true|yes|1|remote_apply)$)') AS has_weak_commits, \
    (SELECT count(*) FROM pg_stat_activity WHERE backend_type = 'client backend') >= current_setting('max_connections')::int \
    - (SELECT sum(setting::int) FROM pg_settings WHERE name IN ('superuser_reserved_connections', 'reserved_connections')) AS is_full, \
    (SELECT min(subname::text) FROM pg_subscription \
    WHERE subenabled AND subsynccommit !~* '^(on|true|yes|1|remote_apply)$') AS weak_subscription, \
    (SELECT min(slot_name::text) FROM pg_replication_slots s WHERE NOT active AND pg_is_in_recovery() \
    AND to_jsonb(s)->>'synced' IS DISTINCT FROM 'true' \
    AND pg_last_wal_replay_lsn() - restart_lsn > pg_size_bytes(current_setting('wal_keep_size')) \
    + pg_size_bytes(current_setting('max_wal_size')) AND current_setting('max_slot_wal_keep_size') <> current_setting('wal_keep_size')) \
    AS abandoned_slot, \
    (SELECT min(datname::text) FROM pg_database WHERE age(datfrozenxid) > 2100000000) AS wrapping_database";

#[derive(Default)]
pub(super) struct State {
    /// `None`: at once.
    due: Option<Instant>,
    pending_restart: Vec<String>,
    message: Option<String>,
    problem: Option<String>,
}

impl State {
    pub fn check_now(&mut self) {
        self.due = None;
    }

    /// Keeps the checks out of a failover.
    pub fn postpone(&mut self) {
        self.due = Some(task_clock::now() + CHECK_INTERVAL);
    }
}

impl Postgres {
    pub(super) async fn add_health(
        &mut self,
        directive: &Directive,
        observation: &mut Observation,
    ) -> Result<(), Error> {
        if self.health.due.is_none_or(|due| task_clock::now() >= due) {
            self.check_health().await?;
            if let Err(error) = self.provide_certificate(directive) {
                self.health.problem.get_or_insert(format!("cannot renew the server's certificate: {error}"));
            }
            self.test_extensions(directive).await;
            self.test_retention().await;
            self.health.postpone();
        }

        observation.sample.pending_restart.clone_from(&self.health.pending_restart);
        observation.message = observation.message.take().or_else(|| self.health.message.clone());

        let failed_probe = if directive.stores_probes {
            None
        } else {
            self.retention.failing_command.as_ref().or(self.retention.unused_slot.as_ref())
        };
        let problem = self.health.problem.as_ref().or(failed_probe);
        observation.problem = observation.problem.take().or_else(|| problem.cloned());
        Ok(())
    }

    async fn check_health(&mut self) -> Result<(), Error> {
        // The kept session also works while the postmaster hangs.
        self.session.ping().await?;
        let row = self.session.row(QUERY).await?;
        let pending = row.text("pending").split_whitespace().chain(self.running.raised.iter().copied());
        self.health.pending_restart =
            pending.map(str::to_owned).collect::<std::collections::BTreeSet<_>>().into_iter().collect();
        let is_primary = self.role == Role::Primary;
        let tablespaces =
            tablespaces::find_undeclared(&self.layout).map(|location| tablespaces::undeclared(&location));
        let subscription = Some(row.text("weak_subscription")).filter(|name| is_primary && !name.is_empty()).map(|name| {
            format!(
                "subscription {name:?} confirms rows to its publisher before a standby has them, so a failover loses them; \
                 run ALTER SUBSCRIPTION ... SET (synchronous_commit = on)"
            )
        });
        let full = row.is_true("is_full").then(|| {
            "the server has reached max_connections and refuses new clients; close some connections or raise the limit".to_owned()
        });
        let slot = Some(row.text("abandoned_slot")).filter(|name| !name.is_empty()).map(|name| {
            format!("the unused replication slot {name} keeps WAL on this standby; run SELECT pg_drop_replication_slot('{name}') there")
        });
        // The standbys have the same data, so a failover would not help.
        let wraparound = Some(row.text("wrapping_database")).filter(|name| is_primary && !name.is_empty()).map(|name| {
            format!("the server refuses all writes soon, or already, to avoid a transaction ID wraparound; run VACUUM in {name:?}")
        });
        let collation = collations::find_mismatch(&mut self.session, self.running.version).await;
        self.health.problem = low_space(&self.layout.data)
            .or_else(|| self.layout.external.directories().find_map(low_space))
            .or(full)
            .or(wraparound)
            .or_else(|| is_primary.then(|| read_only_override(&self.layout.data)).flatten())
            .or(subscription)
            .or(slot)
            .or_else(|| weak_override(&self.layout.data))
            .or(tablespaces)
            .or(collation);
        self.health.message = (is_primary && row.is_true("has_weak_commits")).then(|| {
            "a role or database lowers synchronous_commit, so a failover can lose its commits".to_owned()
        });
        Ok(())
    }
}

/// Reports an `ALTER SYSTEM` setting with which acknowledged commits can be lost.
fn weak_override(data: &Path) -> Option<String> {
    let text = std::fs::read(data.join("postgresql.auto.conf")).ok()?;
    String::from_utf8_lossy(&text).lines().find_map(|line| {
        let name = super::config::parameter_name(line);
        let value = super::adopt::value(line).to_ascii_lowercase();
        let is_weak = ["synchronous_commit", "fsync", "full_page_writes"].contains(&name.as_str())
            && !["on", "true", "yes", "1", "remote_apply"].contains(&value.as_str());
        is_weak.then(|| {
            format!("ALTER SYSTEM has set {name} = {value}, so acknowledged commits can be lost; run ALTER SYSTEM RESET {name} and reload")
        })
    })
}

/// Reports a primary that `ALTER SYSTEM` has made read-only. An operator has chosen that, so a failover must not undo it.
fn read_only_override(data: &Path) -> Option<String> {
    const NAME: &str = "default_transaction_read_only";
    let text = std::fs::read(data.join("postgresql.auto.conf")).ok()?;
    let text = String::from_utf8_lossy(&text);
    let line = text.lines().rfind(|line| super::config::parameter_name(line) == NAME)?;

    let is_on = ["on", "true", "yes", "1"].contains(&super::adopt::value(line).to_ascii_lowercase().as_str());
    is_on.then(|| format!("ALTER SYSTEM has set {NAME}, so the primary refuses writes; run ALTER SYSTEM RESET {NAME} and reload"))
}

fn low_space(data: &Path) -> Option<String> {
    device::space(data)?.is_low().then(|| {
        format!(
            "the disk of {} is nearly full; free some space, because PostgreSQL stops when it is full",
            data.display()
        )
    })
}
