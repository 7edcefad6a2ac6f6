//! Asks the guard which prerequisites of a start are unmet. Each request costs a process and returns only a few bits, so
//! prerequisites are tested in groups, and a group that fails is divided.

use std::collections::BTreeSet;
use std::time::Duration;

use muster_core::spec::HostPath;
use muster_core::spec::prerequisite::Prerequisite;
use muster_guard::protocol::LOOK_PATHS_MAX;

use crate::agent::AgentHandle;

/// The number of prerequisites in one request. They become one argument of a command, which Linux limits to 128 KiB.
const BATCH: usize = 216;
/// A prerequisite with a longer description is not tested, so that a batch fits into that argument.
const MAX_TEXT_BYTES: usize = 400;
/// The number of requests after which failed groups are no longer divided. Their prerequisites are then unknown.
const MAX_DIVISIONS: usize = 24;
const LIMIT: Duration = Duration::from_secs(10);

/// The result of [`AgentHandle::unmet`].
#[derive(Debug)]
pub enum Unmet {
    /// All tests have finished.
    Known(BTreeSet<Prerequisite>),
    /// A test has not finished, as on a hung file system.
    TimedOut,
    /// The guard is absent or too old.
    NoGuard,
}

impl AgentHandle {
    /// Returns the prerequisites that are known to be unmet.
    pub async fn unmet(&self, prerequisites: &BTreeSet<Prerequisite>) -> Unmet {
        let all: Vec<Prerequisite> =
            prerequisites.iter().filter(|it| it.to_string().len() <= MAX_TEXT_BYTES).cloned().collect();
        let mut batches: Vec<&[Prerequisite]> = all.chunks(BATCH).collect();
        let mut unmet = BTreeSet::new();
        let mut divisions = 0;
        while let Some(batch) = batches.pop() {
            let groups: Vec<&[Prerequisite]> = batch.chunks(batch.len().div_ceil(LOOK_PATHS_MAX)).collect();
            let paths: Vec<HostPath> =
                groups.iter().map(|group| HostPath::Prerequisites(group.to_vec())).collect();
            // A test that hangs is not divided, because hung processes would use up the guard's limit for checks before a start.
            let bits = match self.paths.look(&paths, LIMIT).await {
                Ok(Some(bits)) => bits,
                Ok(None) => return Unmet::TimedOut,
                Err(_) => return Unmet::NoGuard,
            };
            for (at, group) in groups.into_iter().enumerate() {
                if (bits >> at) & 1 == 0 {
                    continue;
                }
                if let [only] = group {
                    unmet.insert(only.clone());
                } else if divisions < MAX_DIVISIONS {
                    divisions += 1;
                    batches.push(group);
                }
            }
        }
        Unmet::Known(unmet)
    }
}
