//! The guard's tasks, and which generations were revoked.

use std::os::fd::{AsFd, AsRawFd, BorrowedFd};

use muster_core::id::{Generation, SlotId, TaskName};
use nix::sys::signal::Signal;
use nix::unistd::Pid;
use serde::{Deserialize, Serialize};

use super::attempts::Attempt;
use super::cgroup::Cgroup;
use super::clean_up::{Traces, Unclean};
use crate::handle::Handle;
use crate::kernel;
use crate::link::{self, ToInit};
use crate::process::Process;
use crate::protocol::{Binding, ExitHow, InventoryEntry, Refusal, StartTask, TaskState};
use crate::timer_page::INIT_KILLS_WITHIN_NS;

/// The most tasks, running or ended, that the guard keeps.
pub(crate) const TASKS_MAX: usize = 1024;
/// The most slots whose revoked generations are kept.
pub(crate) const SLOTS_MAX: usize = 16_384;

/// How long a command may let go of what it holds once its init is gone, in nanoseconds. Then it is killed.
const LET_GO_NS: u64 = 1_000_000_000;
/// How long a guard that ends waits for a disk to write what there is, in nanoseconds.
const WRITTEN_WITHIN_NS: u64 = 300_000_000_000;

/// What a client waits for.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Asked {
    pub(crate) client: u64,
    pub(crate) request: u64,
}

/// One task.
#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct Task {
    pub(crate) number: u64,
    pub(crate) order: StartTask,
    pub(crate) shim: u64,
    /// Wire to its init; `None` once it hung up.
    pub(crate) wire: Option<Handle>,
    /// Readable once the init has ended, and with it the whole PID namespace. `None` until the init's hello:
    /// before that nothing of the user's runs.
    pub(crate) pidfd: Option<Handle>,
    pub(crate) init: Option<Process>,
    pub(crate) cgroup: Option<Cgroup>,
    pub(crate) state: TaskState,
    /// Whether it is bound to the lease by `SetPrimary`.
    pub(crate) primary: bool,
    pub(crate) notes: Vec<String>,
    /// Process id of the command, known just before its exec.
    pub(crate) pid: i32,
    /// Readable once the command has ended, of one that may outlive its init
    /// ([`crate::protocol::TaskSpec::release_signal`]).
    #[serde(default)]
    pub(crate) holder: Option<Handle>,
    /// What the init said before it ended.
    pub(crate) how: Option<ExitHow>,
    pub(crate) log_dropped_bytes: u64,
    /// Why it could not be started.
    pub(crate) refusal: Option<Refusal>,
    pub(crate) started_for: Option<Asked>,
    /// Health checks under way: number and who asked.
    pub(crate) checks: Vec<(u64, Asked)>,
    /// When an orderly stop turns into SIGKILL, by `CLOCK_BOOTTIME`.
    pub(crate) kill_at_ns: Option<u64>,
    /// When the init itself is killed, because it did not manage to kill the rest.
    pub(crate) kill_init_at_ns: Option<u64>,
    /// It is to be killed; one without a hello yet is killed instead of started.
    pub(crate) doomed: bool,
    /// Its init knows the deadline, and what [`ToInit::KillNow`] means.
    #[serde(default)]
    pub(crate) takes_deadline: bool,
    /// Its init knows what [`ToInit::Stop`] means.
    #[serde(default)]
    pub(crate) takes_stop: bool,
    /// It has said that it is ready.
    #[serde(default)]
    pub(crate) is_ready: bool,
    /// What of it an orderly stop did not end in time.
    #[serde(default)]
    pub(crate) killed: Option<String>,
    /// Its init knows what operators may ask.
    #[serde(default)]
    pub(crate) takes_calls: bool,
    #[serde(default)]
    pub(crate) traces: Traces,
    /// The number of the task whose traces this one takes away.
    #[serde(default)]
    pub(crate) cleans: Option<u64>,
}

impl Task {
    pub(crate) fn new(number: u64, order: StartTask, shim: u64, wire: Option<Handle>) -> Self {
        Self {
            number,
            order,
            shim,
            wire,
            pidfd: None,
            init: None,
            cgroup: None,
            state: TaskState::Starting,
            primary: false,
            notes: Vec::new(),
            pid: 0,
            holder: None,
            how: None,
            log_dropped_bytes: 0,
            refusal: None,
            started_for: None,
            checks: Vec::new(),
            kill_at_ns: None,
            kill_init_at_ns: None,
            doomed: false,
            takes_deadline: false,
            takes_stop: false,
            is_ready: false,
            killed: None,
            takes_calls: false,
            traces: Traces::None,
            cleans: None,
        }
    }

    pub(crate) fn is(&self, slot: &SlotId, task: &TaskName) -> bool {
        self.order.slot == *slot && self.order.task == *task
    }

    /// Whether something of it may still run, or what it left is not taken away.
    pub(crate) fn is_alive(&self) -> bool {
        !matches!(self.state, TaskState::Exited { .. })
    }

    /// Whether it looks at paths of the host, and cleans up after nobody.
    pub(crate) fn is_path_probe(&self) -> bool {
        self.cleans == Some(super::probe_paths::NO_TASK)
    }

    /// Whether nothing will tell its end any more: it has neither a wire nor an init that can be watched.
    pub(crate) fn is_lost(&self) -> bool {
        self.is_alive() && !self.is_unclean() && self.wire.is_none() && self.pidfd.is_none()
    }

    /// Whether it is within the time of an orderly stop.
    pub(crate) fn has_time_to_stop(&self) -> bool {
        self.is_alive() && self.kill_at_ns.is_some()
    }

    pub(crate) fn is_running(&self) -> bool {
        matches!(self.state, TaskState::Running { .. })
    }

    /// Whether the end of the lease must end it before Fenced may be sent (R4, R13).
    pub(crate) fn is_bound(&self) -> bool {
        self.order.binding == Binding::Exclusive || self.primary
    }

    /// Whether the end of the lease ends it, bound or not.
    pub(crate) fn ends_with_lease(&self) -> bool {
        self.is_bound() || self.order.stop_on_quorum_loss
    }

    /// Tells its init something; false when that is gone.
    pub(crate) fn tell(&self, message: &ToInit) -> nix::Result<()> {
        let wire = self.wire.as_ref().ok_or(nix::errno::Errno::ENOTCONN)?;
        link::send_json(wire.as_fd(), message)
    }

    /// The same with a descriptor.
    pub(crate) fn tell_with(&self, message: &ToInit, fd: BorrowedFd<'_>) -> nix::Result<()> {
        let wire = self.wire.as_ref().ok_or(nix::errno::Errno::ENOTCONN)?;
        let bytes = serde_json::to_vec(message).map_err(|_| nix::errno::Errno::EINVAL)?;
        link::send_fds(wire.as_fd(), &bytes, &[fd])
    }

    /// Whether others may have written to what it holds: a kill would throw that away.
    pub(crate) fn holds_data(&self) -> bool {
        self.is_ready && self.order.spec.release_signal.is_some()
    }

    /// Whether its init has ended before its command, which lets go of what it holds and then ends as well.
    /// From now on that end is waited for.
    pub(crate) fn lets_go(&mut self, now_ns: u64) -> bool {
        let Some(holder) = self.holder.take() else { return false };
        if matches!(kernel::wait_readable(holder.as_fd(), 0), Ok(true)) {
            return false;
        }
        (self.wire, self.pidfd, self.init) = (None, Some(holder), None);
        (self.kill_at_ns, self.kill_init_at_ns) = (None, Some(now_ns.saturating_add(LET_GO_NS)));
        true
    }

    /// Kills all of it at once: by its init's hand, and a moment later by the init's death.
    pub(crate) fn kill(&mut self, now_ns: u64) {
        self.doomed = true;
        // The orderly stop is over, and with it the longer time that it would give the init.
        self.kill_at_ns = None;
        if self.is_running() {
            self.state = TaskState::Stopping { pid: self.pid };
        }
        if self.order.spec.release_signal.is_some() && self.wire.is_none() && self.pidfd.is_some() {
            // The kernel has told it when its init ended.
            self.kill_init_at_ns.get_or_insert(now_ns.saturating_add(LET_GO_NS));
            return;
        }
        let last_resort_ns = now_ns.saturating_add(INIT_KILLS_WITHIN_NS);
        if self.kill_init_at_ns.is_some_and(|at_ns| at_ns <= last_resort_ns) {
            return;
        }
        if self.takes_deadline && self.tell(&ToInit::KillNow).is_ok() {
            self.kill_init_at_ns = Some(last_resort_ns);
        } else {
            self.kill_init();
        }
    }

    /// Kills its init, with which the kernel kills the rest. That may wait for locks of others (`timer_page.rs`).
    pub(crate) fn kill_init(&mut self) {
        self.doomed = true;
        self.kill_init_at_ns = None;
        if let Some(pidfd) = &self.pidfd {
            let _ended = kernel::pidfd_signal(pidfd.as_fd(), Signal::SIGKILL);
        }
        if let Some(cgroup) = &self.cgroup {
            cgroup.kill();
        }
    }

    /// Begins an orderly stop that is given `grace_ms`. One that goes on already may get less time, not more.
    /// Who holds data gets all the time that the disk takes to write it.
    pub(crate) fn stop(&mut self, now_ns: u64, grace_ms: u64) {
        let holds_data = self.holds_data();
        if holds_data && matches!(self.state, TaskState::Stopping { .. }) {
            return;
        }
        let kill_at_ns = now_ns.saturating_add(grace_ms.saturating_mul(1_000_000));
        if let Some(known_ns) = &mut self.kill_at_ns {
            *known_ns = kill_at_ns.min(*known_ns);
            return;
        }
        if self.kill_init_at_ns.is_some() {
            // It is being killed, and its last output written.
            return;
        }
        let signal = self.order.spec.stop_signal.unwrap_or(Signal::SIGTERM as i32);
        let stop = if self.takes_stop {
            ToInit::Stop { signal, whom: self.order.spec.kill_mode }
        } else {
            ToInit::Signal { signal }
        };
        if !self.is_running() || self.tell(&stop).is_err() {
            return self.kill(now_ns);
        }
        self.state = TaskState::Stopping { pid: self.pid };
        self.kill_at_ns = (!holds_data).then_some(kill_at_ns);
    }

    /// The guard is to end, and with it this host may: nobody waits for ever for a disk that does not answer.
    pub(crate) fn limit_writing(&mut self, now_ns: u64) {
        let is_limited = self.doomed || self.kill_at_ns.is_some() || self.kill_init_at_ns.is_some();
        if self.holds_data() && matches!(self.state, TaskState::Stopping { .. }) && !is_limited {
            self.kill_at_ns = Some(now_ns.saturating_add(WRITTEN_WITHIN_NS));
        }
    }

    /// Takes hold of its init, which runs nothing of the user's before it is told to.
    pub(crate) fn note_init(&mut self, pid: Pid) -> nix::Result<()> {
        let pidfd = kernel::pidfd_open(pid)?;
        self.init = Some(Process::of_child(pid)?);
        self.pidfd = Some(pidfd.into());
        Ok(())
    }

    pub(crate) fn wire_fd(&self) -> i32 {
        self.wire.as_ref().map_or(-1, AsRawFd::as_raw_fd)
    }

    pub(crate) fn pidfd_fd(&self) -> i32 {
        self.pidfd.as_ref().filter(|_| self.is_alive()).map_or(-1, AsRawFd::as_raw_fd)
    }
}

/// What may not be started any more.
#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct Revoked {
    pub(crate) slot: SlotId,
    pub(crate) generation: Generation,
}

/// All tasks.
#[derive(Debug, Default, Serialize, Deserialize)]
pub(crate) struct Tasks {
    pub(crate) all: Vec<Task>,
    pub(crate) revoked: Vec<Revoked>,
    pub(crate) made: u64,
    /// Clients that wait until nothing of a slot runs.
    pub(crate) revoking: Vec<(SlotId, Asked)>,
    /// Tasks of the guard's own, which take away what others left ([`super::clean_up`]).
    #[serde(default)]
    pub(crate) cleaners: Vec<Task>,
    /// The latest attempt of each job, until the cluster has its result (R23).
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub(crate) attempts: Vec<Attempt>,
}

impl Tasks {
    /// What a predecessor left to be cleaned up.
    pub(crate) fn inherited(unclean: Vec<Unclean>) -> Self {
        let made = unclean.len() as u64;
        let all = (1..).zip(unclean).map(|(number, unclean)| unclean.into_task(number)).collect();
        Self { all, made, ..Self::default() }
    }

    /// All that have an init or may have one.
    pub(crate) fn with_cleaners(&self) -> impl Iterator<Item = &Task> {
        self.all.iter().chain(&self.cleaners)
    }

    pub(crate) fn with_cleaners_mut(&mut self) -> impl Iterator<Item = &mut Task> {
        self.all.iter_mut().chain(&mut self.cleaners)
    }

    /// Whether something bound to a lease runs or is not cleaned up.
    pub(crate) fn hold_a_lease(&self) -> bool {
        self.all.iter().any(|task| task.is_alive() && task.is_bound())
    }

    pub(crate) fn find(&mut self, slot: &SlotId, task: &TaskName) -> Result<&mut Task, Refusal> {
        let found = self.all.iter_mut().find(|known| known.is(slot, task) && known.is_alive());
        found.ok_or(Refusal::NoSuchTask)
    }

    /// The task that has this number of the guard's own; none when it was forgotten.
    pub(crate) fn numbered(&mut self, number: u64) -> Option<&mut Task> {
        self.with_cleaners_mut().find(|task| task.number == number)
    }

    /// The command of the newest task of the slot that holds something for others.
    pub(crate) fn holder_in(&self, slot: &SlotId) -> Option<i32> {
        let holds = |task: &&Task| {
            task.order.slot == *slot && task.is_running() && task.order.spec.release_signal.is_some()
        };
        self.all.iter().filter(holds).max_by_key(|task| task.number).map(|task| task.pid)
    }

    /// A task that held something for others has ended: those that use it can't go on. What they hold
    /// themselves is let go in order.
    pub(crate) fn end_users_of(&mut self, holder: u64, now_ns: u64) {
        let Some(task) = self.all.iter().find(|task| task.number == holder) else { return };
        if task.order.spec.release_signal.is_none() {
            return;
        }
        let slot = task.order.slot.clone();
        let uses_it = |task: &&mut Task| {
            task.order.slot == slot && task.number > holder && task.order.spec.among_held && task.is_alive()
        };
        for user in self.all.iter_mut().filter(uses_it).filter(|task| !task.is_unclean()) {
            if user.holds_data() { user.stop(now_ns, 0) } else { user.kill(now_ns) }
        }
    }

    pub(crate) fn runs(&self, slot: &SlotId) -> bool {
        self.all.iter().any(|task| task.order.slot == *slot && task.is_alive())
    }

    /// R10: the rules that need no lease.
    pub(crate) fn may_start(&self, order: &StartTask) -> Result<(), Refusal> {
        let revoked = self.revoked.iter().find(|entry| entry.slot == order.slot);
        if let Some(entry) = revoked.filter(|entry| order.generation <= entry.generation) {
            return Err(Refusal::GenerationRevoked { revoked: entry.generation });
        }
        let in_the_way = self.all.iter().filter(|task| task.is_alive()).find(|task| {
            task.is(&order.slot, &order.task)
                || (task.order.slot == order.slot && task.order.generation != order.generation)
        });
        if let Some(task) = in_the_way {
            return Err(Refusal::SlotBusy { running: task.order.generation });
        }
        if self.all.len() >= TASKS_MAX {
            return Err(Refusal::TooMany { what: "tasks".to_owned(), limit: TASKS_MAX as u64 });
        }
        Ok(())
    }

    pub(crate) fn revoke(
        &mut self,
        now_ns: u64,
        slot: &SlotId,
        generation: Generation,
    ) -> Result<(), Refusal> {
        let slots = self.revoked.len();
        match self.revoked.iter_mut().find(|entry| entry.slot == *slot) {
            Some(entry) => entry.generation = entry.generation.max(generation),
            None if slots >= SLOTS_MAX => {
                return Err(Refusal::TooMany { what: "slots".to_owned(), limit: SLOTS_MAX as u64 });
            }
            None => self.revoked.push(Revoked { slot: slot.clone(), generation }),
        }
        let tasks = self.all.iter_mut().filter(|task| task.order.slot == *slot && task.is_alive());
        tasks.for_each(|task| task.kill(now_ns));
        Ok(())
    }

    /// Whether an init under that shim kills its namespace by itself when the deadline has passed.
    pub(crate) fn have_an_init_that_kills(&self, shim: u64) -> bool {
        self.all.iter().any(|task| task.is_alive() && task.shim == shim && task.takes_deadline)
    }

    /// The deadline of a shim came nearer: its inits sleep until the one that they know.
    pub(crate) fn wake_inits(&self, shim: u64) {
        for task in self.all.iter().filter(|task| task.shim == shim && task.takes_deadline) {
            // One that can't be told has ended, or has so much to hear that it is awake.
            let _awake = task.tell(&ToInit::Deadline);
        }
    }

    pub(crate) fn inventory(&self) -> Vec<InventoryEntry> {
        let mut entries: Vec<InventoryEntry> = Vec::new();
        for task in self.all.iter().filter(|task| task.is_alive()) {
            if !entries.iter().any(|entry| entry.slot == task.order.slot) {
                let exclusive = task.order.binding == Binding::Exclusive;
                let (slot, generation) = (task.order.slot.clone(), task.order.generation);
                entries.push(InventoryEntry { slot, generation, exclusive });
            }
        }
        entries
    }
}

#[cfg(test)]
pub(super) mod tests;
