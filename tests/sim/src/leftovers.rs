//! The kernel state that tasks leave behind on their host, such as an address or a mount. Clean-up commands remove it after the
//! kill and before the task is reported as stopped (R4, R10).

use muster_core::id::NodeId;

use super::check::Violation;
use super::clocks::{MS, Time};
use super::guards::record_end;
use super::host::{Leftover, Task};
use super::ledger::Slot;
use super::world::World;

/// The maximum duration of a clean-up command that succeeds at the first attempt.
const UNDONE_WITHIN: Time = 10 * MS;

impl World {
    /// Records the kernel state that a dead task leaves behind.
    pub(super) fn leave_behind(&mut self, id: NodeId, slot: Slot, task: Task) {
        let undone_at = self.now + self.clean_up_takes();
        if let Some(host) = self.hosts.get_mut(&id) {
            host.left.insert(slot, Leftover { task, undone_at });
        }
    }

    /// A new guard runs the clean-up commands of the tasks that died with its predecessor.
    pub(super) fn rerun_clean_up(&mut self, id: NodeId) {
        let undone_at = self.now + self.clean_up_takes();
        if let Some(host) = self.hosts.get_mut(&id) {
            host.left.values_mut().for_each(|left| left.undone_at = undone_at);
        }
    }

    /// Removes the leftovers whose clean-up commands have succeeded, and records their tasks as stopped.
    pub(super) fn note_undone(&mut self, id: NodeId) {
        let (at, habits) = (self.now, self.protocol.habits);
        let Some(host) = self.hosts.get_mut(&id).filter(|host| !host.left.is_empty()) else { return };
        let Some(guard) = &mut host.guard else { return };
        host.left.retain(|slot, left| {
            let undone = left.undone_at <= at;
            if undone && habits.cleans_up_first {
                record_end(guard, *slot, left.task, habits);
            }
            !undone
        });
    }

    /// Checks that a task's leftovers are cleaned up before its slot starts elsewhere. A host whose session was closed by
    /// promises is exempt, because the cluster cannot wait for it.
    pub(super) fn check_undone(&mut self, slot: Slot) {
        let given_up = &self.given_up;
        let in_the_way = |left: &Leftover| !given_up.contains(&left.task.session);
        let host = self.hosts.values().find(|host| host.left.get(&slot).is_some_and(in_the_way));
        if let Some(host) = host.map(|host| host.id) {
            self.violated(Violation::NotUndone { slot, host });
        }
    }

    fn clean_up_takes(&mut self) -> Time {
        let fails_at_first = self.rng.percent(10) && !self.healed;
        if fails_at_first {
            self.tally.fault("clean-up command failed");
        }
        let most = if fails_at_first { self.ttl() } else { UNDONE_WITHIN };
        self.rng.below(most)
    }
}
