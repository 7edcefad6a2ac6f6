//! V10: finds the data of a service in entries of the pools that the state does not know, and the newest copy among them.

use super::local;
use super::report::{DataHistory, MAX_UNKNOWN, Pool};
use crate::command::Role;
use crate::id::{ClusterId, NodeId, ServiceName};
use crate::state::State;

const IMPORT: &str = "run 'musterctl volume import'";

/// An unknown entry that may hold the data of a service.
struct Found<'a> {
    node: NodeId,
    pool: &'a Pool,
    name: &'a str,
}

impl Found<'_> {
    fn history(&self) -> Option<&DataHistory> {
        self.pool.histories.iter().find(|history| history.name == self.name)
    }

    fn covers(&self, other: &Self) -> bool {
        match (self.history(), other.history()) {
            (Some(own), Some(other)) => own.covers(other),
            _ => false,
        }
    }

    fn minor(&self) -> Option<&str> {
        self.name.split('_').nth(3)
    }
}

/// The copy that has all writes of the others.
fn newest<'f, 'a>(found: &'f [Found<'a>]) -> Option<&'f Found<'a>> {
    found.iter().find(|copy| found.iter().all(|other| copy.covers(other)))
}

/// Whether a pool's entry, `muster_CLUSTER_NUMBER_MINOR_data.SERVICE`, holds data of this service. A shortened name, which has
/// dots for its separators and ends in `+DIGEST`, is compared by its start.
fn may_be_copy_of(entry: &str, cluster: ClusterId, service: &ServiceName) -> bool {
    let prefix = format!("muster_{:.8}_", cluster.to_string());
    let Some(fields) = entry.strip_prefix(&prefix) else { return false };
    let Some((_, label)) = fields.split_once("_data.") else { return false };

    match label.split_once('+') {
        Some((start, _digest)) => service.as_str().replace(['-', '_'], ".").starts_with(start),
        None => label == service.as_str(),
    }
}

impl State {
    /// The unknown copies of a service's first volume. Its other volumes have the same history.
    fn unknown_copies(&self, service: &ServiceName) -> Vec<Found<'_>> {
        let Some(cluster) = self.cluster.as_ref().map(|cluster| cluster.id) else { return Vec::new() };

        let mut found = Vec::new();
        for (node, pool) in &self.volumes.pools {
            for name in &pool.unknown {
                if may_be_copy_of(name, cluster, service) {
                    found.push(Found { node: *node, pool, name });
                }
            }
        }

        let first_minor = found.iter().map(Found::minor).min().flatten().map(str::to_owned);
        found.retain(|copy| copy.minor() == first_minor.as_deref());
        found
    }

    /// V18: the place of a service's directories that the state does not know.
    fn unknown_local_copy(&self, service: &ServiceName) -> Option<String> {
        for (node, pool) in &self.volumes.pools {
            let start = format!("{}/{service}+{}-", local::root(&pool.location), self.short_cluster_id());
            if let Some(path) = pool.unknown.iter().find(|path| path.starts_with(&start)) {
                return Some(format!("{path} on {}", self.name_of(*node)));
            }
        }
        None
    }

    fn place_of_copy(&self, copy: &Found<'_>) -> String {
        format!("{} in the pool {} on {}", copy.name, copy.pool.location, self.name_of(copy.node))
    }

    /// The reason not to create the volumes of a service, if a pool may hold their data from after the backup that the cluster was
    /// recovered from.
    pub(super) fn unrecorded_data(&self, service: &ServiceName) -> Option<String> {
        let found = self.unknown_copies(service);
        let why = if let Some(place) = self.unknown_local_copy(service) {
            format!(
                "their data may be in {place}; {IMPORT} for each directory in it, or delete it if it is not needed"
            )
        } else if found.is_empty() {
            self.describe_unlisted_entries()?
        } else {
            self.describe_unknown_copies(&found)
        };
        Some(format!("does not create empty volumes, because {why}"))
    }

    /// A pool's report lists only its first unknown entries. After a recovery, a full list therefore rules out no data.
    fn describe_unlisted_entries(&self) -> Option<String> {
        let is_recovered = self.restore.as_ref().is_some_and(|restore| !restore.is_copy);
        if !is_recovered {
            return None;
        }

        let (node, pool) = self.volumes.pools.iter().find(|(_, pool)| pool.unknown.len() >= MAX_UNKNOWN)?;
        Some(format!(
            "the pool {} on {} has too many unknown entries to rule out that it holds their data; delete those that are \
             not needed",
            pool.location,
            self.name_of(*node)
        ))
    }

    /// Names the unknown copies, and says how to choose among them.
    fn describe_unknown_copies(&self, found: &[Found<'_>]) -> String {
        let places = found.iter().map(|copy| self.place_of_copy(copy)).collect::<Vec<_>>().join(" and ");
        let down = self.nodes.values().find(|node| node.session.is_none() && node.role != Role::Witness);

        if let Some(down) = down {
            format!(
                "their data may be in {places}; start {} first, because it may have a newer copy",
                down.name
            )
        } else if found.len() == 1 {
            format!(
                "their data may be in {places}; the other copy was not found and may be newer. Only if that one is lost for good, mount \
                 this one and {IMPORT}; delete it if it is not needed"
            )
        } else if let Some(newest) = newest(found) {
            format!(
                "the pools have copies of their data, of which {} has all writes; to keep the data, mount that one and {IMPORT}, \
                 otherwise delete all copies",
                self.place_of_copy(newest)
            )
        } else {
            format!(
                "their data may be in {places}, and DRBD's metadata does not show which is newer; compare their files, then {IMPORT} \
                 for the right one"
            )
        }
    }

    /// The place of a newer unknown copy of a service's data, if the one on `node` is stale.
    #[must_use]
    pub fn newer_unknown_copy(&self, service: &ServiceName, node: NodeId) -> Option<String> {
        let found = self.unknown_copies(service);
        let newest = newest(&found)?;

        let own: Vec<_> = found.iter().filter(|copy| copy.node == node).collect();
        if own.is_empty() || own.iter().any(|copy| copy.covers(newest)) {
            return None;
        }
        Some(self.place_of_copy(newest))
    }
}
