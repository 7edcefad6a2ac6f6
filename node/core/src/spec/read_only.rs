//! `[[service.read_only_standby]]`: standbys that win no election and confirm nothing (PROMOTION.md P14), and their `rpo`.

use std::collections::BTreeMap;
use std::time::Duration;

use super::duration::Time;
use super::file::read::missing;
use super::file::table::table;
use super::validate::{SpecError, wrong};
use super::{Mode, ServiceSpec};
use crate::id::NodeName;

/// The most read-only standbys of a service. Each takes one of the primary's WAL senders, of which there are 10 by default.
pub const MAX_READ_ONLY_STANDBYS: usize = 4;
/// The longest delay. PostgreSQL counts it in a 32-bit number of milliseconds.
pub const MAX_DELAY: Duration = Duration::from_secs(24 * 24 * 3600);
/// The lag is measured in whole seconds.
const MIN_RPO: Duration = Duration::from_secs(1);
const KEY: &str = "read_only_standby";

table!(
    /// A PostgreSQL standby that wins no election and confirms no writes.
    ReadOnlyEntry, "read-only standby" {
        /// The node on which it runs. Required.
        node: Option<NodeName>,
        /// How long it waits before it applies a commit. Default: no delay.
        delay: Option<Time>,
    }
);

pub(super) fn read(entries: Vec<ReadOnlyEntry>) -> Result<BTreeMap<NodeName, Duration>, SpecError> {
    let mut standbys = BTreeMap::new();
    for ReadOnlyEntry { node, delay } in entries {
        let node = node.ok_or_else(|| missing(format!("{KEY}.node"), "add node = \"NAME\""))?;
        if standbys.insert(node.clone(), delay.map_or(Duration::ZERO, |time| time.0)).is_some() {
            return Err(wrong(format!("{KEY}.node"), format!("{node} is named twice"), "use another node"));
        }
    }
    Ok(standbys)
}

pub(super) fn print(spec: &ServiceSpec) -> Vec<ReadOnlyEntry> {
    let entry = |(node, delay): (&NodeName, &Duration)| ReadOnlyEntry {
        node: Some(node.clone()),
        delay: (!delay.is_zero()).then_some(Time(*delay)),
    };
    spec.read_only_standbys.iter().map(entry).collect()
}

pub(super) fn check(spec: &ServiceSpec) -> Result<(), SpecError> {
    let standbys = &spec.read_only_standbys;
    // Other databases count the confirmation of any connected standby.
    let is_postgres = spec.replicated_task().is_some_and(|task| task.driver.as_postgres().is_some());
    if !standbys.is_empty() && !is_postgres {
        Err(wrong(KEY, "applies only to services with a postgres task", "remove it"))
    } else if standbys.len() > MAX_READ_ONLY_STANDBYS {
        Err(wrong(KEY, format!("has {} entries", standbys.len()), "use at most 4"))
    } else if standbys.values().any(|delay| *delay > MAX_DELAY) {
        Err(wrong(format!("{KEY}.delay"), "is too long", "use at most 24 days"))
    } else if let Some(node) = spec.adopted_node().filter(|node| standbys.contains_key(*node)) {
        let problem = format!("{node} has the data to adopt, so it must be the first primary");
        Err(wrong(format!("{KEY}.node"), problem, "use another node, or remove adopt after the adoption"))
    } else if spec.rpo.is_some() && spec.postgres().is_none() {
        Err(wrong("rpo", "applies only to the postgres driver", "remove it"))
    } else if spec.rpo.is_some_and(|rpo| rpo < MIN_RPO) {
        Err(wrong("rpo", "is too short", "use at least 1s"))
    } else {
        Ok(())
    }
}

/// A delayed standby that was disconnected requests WAL only after it has replayed its own.
pub(super) fn warning(spec: &ServiceSpec) -> Option<String> {
    let (node, delay) = spec.read_only_standbys.iter().find(|(_, delay)| !delay.is_zero())?;
    let postgres = spec.replicated_task()?.driver.as_postgres()?;
    let keeps_wal =
        postgres.settings.parameters.keys().any(|name| name.eq_ignore_ascii_case("wal_keep_size"));
    (postgres.archive.is_none() && !keeps_wal).then(|| {
        format!(
            "{KEY}: after a restart or failover, the standby on {node} needs the WAL of the last {}, and is copied again if that \
             exceeds 1 GB; set restore_command, or the parameter wal_keep_size",
            Time(*delay)
        )
    })
}

impl ServiceSpec {
    /// The number of instances of a promotable service, including its read-only standbys; 0 in other modes.
    #[must_use]
    pub fn member_count(&self) -> usize {
        let Mode::Promotable(replication) = self.mode else { return 0 };
        replication.count as usize + self.read_only_standbys.len()
    }
}
