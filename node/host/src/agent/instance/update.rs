//! Follows an update that restarts only some tasks of the placement.

use std::collections::BTreeSet;
use std::slice;
use std::sync::Arc;
use std::time::Duration;

use muster_core::id::Revision;
use muster_core::lifecycle::TaskState;
use muster_core::spec::ServiceSpec;
use muster_core::state::task_update::{TaskUpdate, UpdateStage};
use tokio::time::Instant;

use super::Instance;
use super::life::{Life, same_tasks};

/// The time in which the load balancers begin to hold new requests, before the tasks of a route are stopped.
const ROUTING_PAUSE: Duration = Duration::from_secs(1);

impl Instance {
    /// Passes a new update to the life cycle. Returns the time until which that has to wait.
    pub(super) fn follow_update(&mut self, now: Instant) -> Option<Instant> {
        let placed = self.wanted.placed.as_ref().filter(|placed| !placed.is_revoked)?;
        let life = self.life.as_mut().filter(|life| life.generation == placed.generation)?;
        let update = placed.update.as_ref().filter(|update| update.revision > life.updated)?;

        if update.stage == UpdateStage::Stopping && placed.spec.drains_connections() {
            let at = *life.update_at.get_or_insert(now + ROUTING_PAUSE);
            if now < at {
                return Some(at);
            }
        }
        life.begin_update(update, &placed.spec);
        self.seen = None;
        self.reported = None;
        None
    }

    /// The update that a report may name. `None` while a task still runs a version that the state has replaced.
    pub(super) fn confirmed_update(&self) -> Option<Revision> {
        let life = self.life.as_ref()?;
        let wanted = self.placed_now()?.update.as_ref().map_or(Revision(0), |update| update.revision);
        (life.updated == wanted && !life.cycle.has_outdated_tasks()).then_some(wanted)
    }
}

impl Life {
    fn begin_update(&mut self, update: &TaskUpdate, spec: &Arc<ServiceSpec>) {
        let must_restart = |index: &usize| {
            let old = &self.spec.tasks[*index];
            let new = &spec.tasks[*index];
            let has_exited =
                matches!(self.cycle.tasks()[*index], TaskState::Stopped | TaskState::Over { .. });
            let is_listed = update.tasks.contains(&new.name);
            // An agent that has restarted with an old copy of the state may have started the previous version.
            let is_previous =
                self.tasks[*index].begun.is_some() && !same_tasks(slice::from_ref(old), slice::from_ref(new));
            is_previous
                || match update.stage {
                    UpdateStage::Stopping => is_listed,
                    // A previous agent has stopped it, which must not count as its normal exit.
                    UpdateStage::Starting => is_listed && has_exited,
                    UpdateStage::Finished => false,
                }
        };
        let changed: BTreeSet<usize> =
            (0..self.spec.tasks.len().min(spec.tasks.len())).filter(must_restart).collect();

        self.spec = Arc::clone(spec);
        self.updated = update.revision;
        self.update_at = None;
        self.cycle.update(&changed, spec);
        if update.stage == UpdateStage::Stopping {
            self.cycle.reset_restart_count();
            self.restarted_for = None;
        }
    }
}
