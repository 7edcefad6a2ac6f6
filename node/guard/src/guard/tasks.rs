//! The guard's task table and the revoked generations (R10), with the operations that stop and kill a task.

use std::os::fd::{AsFd, AsRawFd, BorrowedFd};

use muster_core::id::{Generation, SlotId, TaskName};
use nix::sys::signal::Signal;
use nix::unistd::Pid;
use serde::{Deserialize, Serialize};

use super::attempts::Attempt;
use super::cgroup::Cgroup;
use super::clean_up::{Traces, Unclean};
use super::suspended_task::Suspended;
use crate::handle::Handle;
use crate::kernel;
use crate::link::{self, ToInit};
use crate::process::Process;
use crate::protocol::{Binding, ExitHow, InventoryEntry, Refusal, StartTask, TaskState};
use crate::timer_page::INIT_KILLS_WITHIN_NS;

/// The maximum number of tasks in the table, including those that have exited.
pub(crate) const TASKS_MAX: usize = 1024;
/// The maximum number of slots with a recorded revocation.
pub(crate) const SLOTS_MAX: usize = 16_384;

/// How long a holder may take to release its resource after its init has exited, in nanoseconds. It is then killed.
const RELEASE_TIMEOUT_NS: u64 = 1_000_000_000;
/// How long a stopping guard waits for a holder to flush its data to disk, in nanoseconds.
const WRITTEN_WITHIN_NS: u64 = 300_000_000_000;

/// Identifies a request whose reply is pending.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Asked {
    pub(crate) client: u64,
    pub(crate) request: u64,
}

/// One task. A task with a `release_signal` is a *holder*: it holds a resource, such as a mounted file system, for the other tasks
/// of its slot. A holder has no PID namespace and no cgroup, so that it can release the resource after its init has died.
#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct Task {
    pub(crate) number: u64,
    pub(crate) order: StartTask,
    pub(crate) shim: u64,
    /// The socket to its init; `None` after a hang-up.
    pub(crate) wire: Option<Handle>,
    /// Becomes readable once the init has exited, and with it the whole PID namespace. `None` until the init's hello, before which
    /// no user code runs.
    pub(crate) pidfd: Option<Handle>,
    pub(crate) init: Option<Process>,
    pub(crate) cgroup: Option<Cgroup>,
    pub(crate) state: TaskState,
    /// Whether it is bound to the lease by `SetPrimary`.
    pub(crate) primary: bool,
    pub(crate) notes: Vec<String>,
    /// Process id of the command, known just before its exec.
    pub(crate) pid: i32,
    /// For a holder, the pidfd of its command, which may outlive the init ([`crate::protocol::TaskSpec::release_signal`]).
    #[serde(default)]
    pub(crate) holder: Option<Handle>,
    /// The command's exit status, as reported by the init.
    pub(crate) how: Option<ExitHow>,
    pub(crate) log_dropped_bytes: u64,
    /// Why it could not be started.
    pub(crate) refusal: Option<Refusal>,
    pub(crate) started_for: Option<Asked>,
    /// Health checks in progress: the ID of each, and the request to answer.
    pub(crate) checks: Vec<(u64, Asked)>,
    /// When a graceful stop escalates to SIGKILL, on `CLOCK_BOOTTIME`.
    pub(crate) kill_at_ns: Option<u64>,
    /// When to kill the init itself, if it has not killed the task and exited by then.
    pub(crate) kill_init_at_ns: Option<u64>,
    /// The task must be killed. If its init has not sent its hello yet, the command is never started.
    pub(crate) doomed: bool,
    /// Its init has sent its hello, and so acts on the timer page and on [`ToInit::KillNow`].
    #[serde(default)]
    pub(crate) takes_deadline: bool,
    /// Only 0.6.0 reads this, after a rollback.
    #[serde(default)]
    pub(crate) takes_stop: bool,
    /// The task has reported that it is ready.
    #[serde(default)]
    pub(crate) is_ready: bool,
    /// The programs that were still running and had to be killed; see [`link::FromInit::Exited`].
    #[serde(default)]
    pub(crate) killed: Option<String>,
    /// The kernel killed one of its processes for lack of memory.
    #[serde(default)]
    pub(crate) out_of_memory: bool,
    /// Only 0.6.0 reads this, after a rollback.
    #[serde(default)]
    pub(crate) takes_calls: bool,
    /// Its init leaves reaping to a process of ordinary priority. Those of 0.5.0 and older do not.
    #[serde(default)]
    pub(crate) has_reaper: bool,
    #[serde(default)]
    pub(crate) traces: Traces,
    /// For a cleaner, the number of the task that it cleans up. For a path probe, `NO_TASK`.
    #[serde(default)]
    pub(crate) cleans: Option<u64>,
    /// The socket to a command that withdraws its resource during a suspension.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) withdrawal: Option<Handle>,
    #[serde(skip)]
    pub(crate) suspended: Option<Suspended>,
    /// See [`crate::protocol::TaskReport::lapsed`].
    #[serde(default)]
    pub(crate) lapsed: bool,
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
            out_of_memory: false,
            takes_calls: false,
            has_reaper: false,
            traces: Traces::None,
            cleans: None,
            withdrawal: None,
            suspended: None,
            lapsed: false,
        }
    }

    pub(crate) fn is(&self, slot: &SlotId, task: &TaskName) -> bool {
        self.order.slot == *slot && self.order.task == *task
    }

    /// Whether any of its processes may still be running, or its clean-up has not succeeded yet.
    pub(crate) fn is_alive(&self) -> bool {
        !matches!(self.state, TaskState::Exited { .. })
    }

    /// Whether this entry is a path probe. Probes are stored among the cleaners.
    pub(crate) fn is_path_probe(&self) -> bool {
        self.cleans == Some(super::probe_paths::NO_TASK)
    }

    /// Whether no event will report its exit, because it has neither a socket nor a pidfd. The loop must poll it.
    pub(crate) fn is_lost(&self) -> bool {
        self.is_alive() && !self.is_unclean() && self.wire.is_none() && self.pidfd.is_none()
    }

    /// Whether it is within the grace period of a graceful stop.
    pub(crate) fn has_time_to_stop(&self) -> bool {
        self.is_alive() && self.kill_at_ns.is_some()
    }

    pub(crate) fn is_running(&self) -> bool {
        matches!(self.state, TaskState::Running { .. })
    }

    /// Whether it is being stopped, killed or cleaned up.
    pub(crate) fn is_stopping(&self) -> bool {
        matches!(self.state, TaskState::Stopping { .. })
    }

    /// Whether it is bound to the lease: it must have exited and been cleaned up before `Fenced` is sent (R4, R13).
    pub(crate) fn is_bound(&self) -> bool {
        self.order.binding == Binding::Exclusive || self.primary
    }

    /// Whether it is killed when the lease expires. This includes unbound tasks with `stop_on_quorum_loss`.
    pub(crate) fn ends_with_lease(&self) -> bool {
        self.is_bound() || self.order.stop_on_quorum_loss
    }

    /// Whether it is killed when the lease expires, or would be after a promotion.
    pub(crate) fn may_end_with_lease(&self) -> bool {
        self.order.binding != Binding::Free || self.order.stop_on_quorum_loss
    }

    /// Sends a message to its init without blocking. Fails if the socket is closed or full.
    pub(crate) fn send(&self, message: &ToInit) -> nix::Result<()> {
        let wire = self.wire.as_ref().ok_or(nix::errno::Errno::ENOTCONN)?;
        link::send_json(wire.as_fd(), message)
    }

    /// Like [`Self::send`], with a descriptor attached.
    pub(crate) fn send_with_fd(&self, message: &ToInit, fd: BorrowedFd<'_>) -> nix::Result<()> {
        let wire = self.wire.as_ref().ok_or(nix::errno::Errno::ENOTCONN)?;
        let bytes = serde_json::to_vec(message).map_err(|_| nix::errno::Errno::EINVAL)?;
        link::send_fds(wire.as_fd(), &bytes, &[fd])
    }

    /// Whether it holds a resource for the other tasks of its slot.
    pub(crate) fn is_holder(&self) -> bool {
        self.order.spec.release_signal.is_some()
    }

    /// Whether it is a holder whose resource may have unflushed writes, which a kill would discard.
    pub(crate) fn holds_data(&self) -> bool {
        self.is_ready && self.is_holder()
    }

    /// Called when the init has exited. Returns true if a holder's command is still releasing its resource. The guard then watches
    /// the command instead of the init, and kills it after [`RELEASE_TIMEOUT_NS`].
    pub(crate) fn await_release(&mut self, now_ns: u64) -> bool {
        let Some(holder) = self.holder.take() else { return false };
        let has_exited = matches!(kernel::wait_readable(holder.as_fd(), 0), Ok(true));
        if has_exited {
            return false;
        }

        self.wire = None;
        self.pidfd = Some(holder);
        self.init = None;
        self.kill_at_ns = None;
        self.kill_init_at_ns = Some(now_ns.saturating_add(RELEASE_TIMEOUT_NS));
        true
    }

    /// Kills the task immediately. The init is asked to kill its namespace, and is killed itself after [`INIT_KILLS_WITHIN_NS`], or
    /// at once if it cannot be asked.
    pub(crate) fn kill(&mut self, now_ns: u64) {
        // This must precede `doomed`, because the connections of a doomed task are not reset.
        self.reset_connections();

        self.doomed = true;
        // Cancel any graceful stop, whose expiry would give the init more time.
        self.kill_at_ns = None;
        if self.is_running() {
            self.state = TaskState::Stopping { pid: self.pid };
        }

        let is_releasing = self.is_holder() && self.wire.is_none() && self.pidfd.is_some();
        if is_releasing {
            // The kernel sent the holder its release signal when its init exited.
            self.kill_init_at_ns.get_or_insert(now_ns.saturating_add(RELEASE_TIMEOUT_NS));
            return;
        }

        // The killing phase calls this in every iteration of the loop, which must not postpone the kill of the init.
        let last_resort_ns = now_ns.saturating_add(INIT_KILLS_WITHIN_NS);
        if self.kill_init_at_ns.is_some_and(|at_ns| at_ns <= last_resort_ns) {
            return;
        }

        if self.takes_deadline && self.send(&ToInit::KillNow).is_ok() {
            self.kill_init_at_ns = Some(last_resort_ns);
        } else {
            self.kill_init();
        }
    }

    /// Sends SIGKILL to the init, so that the kernel kills its PID namespace, and writes `cgroup.kill`. The init's exit can block
    /// on locks that other processes hold (`timer_page.rs`).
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

    /// Starts a graceful stop with a grace period of `grace_ms`. A later call can shorten the period but not extend it. A holder
    /// with data to flush has no time limit. A suspended task without a grace period is killed at once.
    pub(crate) fn stop(&mut self, now_ns: u64, grace_ms: u64) {
        if grace_ms == 0 && self.suspended.is_some() {
            return self.kill(now_ns);
        }
        let holds_data = self.holds_data();
        if holds_data && self.is_stopping() {
            return;
        }

        let grace_ns = grace_ms.saturating_mul(1_000_000);
        let kill_at_ns = self.grace_begins_ns(now_ns).saturating_add(grace_ns);
        if let Some(scheduled_ns) = self.kill_at_ns {
            self.kill_at_ns = Some(kill_at_ns.min(scheduled_ns));
            return;
        }
        if self.kill_init_at_ns.is_some() {
            // The task is already being killed, and its remaining output flushed.
            return;
        }

        let signal = self.order.spec.stop_signal.unwrap_or(Signal::SIGTERM as i32);
        let stop = ToInit::Stop { signal, whom: self.order.spec.kill_mode };
        if !self.is_running() || self.send(&stop).is_err() {
            return self.kill(now_ns);
        }

        self.state = TaskState::Stopping { pid: self.pid };
        self.kill_at_ns = if holds_data { None } else { Some(kill_at_ns) };
    }

    /// Limits the time that a holder may take to flush. Used when the guard stops: the host may be shutting down, and must not wait
    /// indefinitely for an unresponsive disk.
    pub(crate) fn limit_writing(&mut self, now_ns: u64) {
        let is_limited = self.doomed || self.kill_at_ns.is_some() || self.kill_init_at_ns.is_some();
        if self.holds_data() && self.is_stopping() && !is_limited {
            self.kill_at_ns = Some(now_ns.saturating_add(WRITTEN_WITHIN_NS));
        }
    }

    /// Opens a pidfd for the init and records its identity. The init runs no user code before it receives [`ToInit::Go`].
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
        match &self.pidfd {
            Some(pidfd) if self.is_alive() => pidfd.as_raw_fd(),
            _ => -1,
        }
    }
}

/// The highest revoked generation of a slot. No task may start with this or a lower generation (R10).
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
    /// `Revoke` requests that are answered once all tasks of the slot have exited and been cleaned up.
    pub(crate) revoking: Vec<(SlotId, Asked)>,
    /// The guard's internal tasks: clean-up commands ([`super::clean_up`]) and path probes.
    #[serde(default)]
    pub(crate) cleaners: Vec<Task>,
    /// The latest attempt of each job, until the cluster has its result (R23).
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub(crate) attempts: Vec<Attempt>,
}

impl Tasks {
    /// Creates the table from the tasks that the previous guard did not clean up.
    pub(crate) fn inherited(unclean: Vec<Unclean>) -> Self {
        let made = unclean.len() as u64;
        let all = (1..).zip(unclean).map(|(number, unclean)| unclean.into_task(number)).collect();
        Self { all, made, ..Self::default() }
    }

    /// Iterates over all tasks, including cleaners and path probes.
    pub(crate) fn with_cleaners(&self) -> impl Iterator<Item = &Task> {
        self.all.iter().chain(&self.cleaners)
    }

    pub(crate) fn with_cleaners_mut(&mut self) -> impl Iterator<Item = &mut Task> {
        self.all.iter_mut().chain(&mut self.cleaners)
    }

    /// Whether any task that is bound to a lease is still running or awaits its clean-up.
    pub(crate) fn hold_a_lease(&self) -> bool {
        self.all.iter().any(|task| task.is_alive() && task.is_bound())
    }

    pub(crate) fn find(&mut self, slot: &SlotId, task: &TaskName) -> Result<&mut Task, Refusal> {
        let found = self.all.iter_mut().find(|known| known.is(slot, task) && known.is_alive());
        found.ok_or(Refusal::NoSuchTask)
    }

    /// Finds a task or cleaner by its internal number. Returns `None` if it has been removed.
    pub(crate) fn numbered(&mut self, number: u64) -> Option<&mut Task> {
        self.with_cleaners_mut().find(|task| task.number == number)
    }

    /// Returns the PID of the command of the slot's newest running holder.
    pub(crate) fn holder_in(&self, slot: &SlotId) -> Option<i32> {
        let holders =
            self.all.iter().filter(|task| task.order.slot == *slot && task.is_running() && task.is_holder());
        let newest = holders.max_by_key(|task| task.number)?;
        Some(newest.pid)
    }

    /// If the task that has exited was a holder, kills the tasks that use its resource. Those that hold data themselves are stopped
    /// gracefully.
    pub(crate) fn end_users_of(&mut self, holder: u64, now_ns: u64) {
        let Some(exited) = self.all.iter().find(|task| task.number == holder) else { return };
        if !exited.is_holder() {
            return;
        }

        let slot = exited.order.slot.clone();
        for task in &mut self.all {
            // A task takes over the holder's mounts when it starts, so only later tasks can be users.
            let is_user = task.order.slot == slot && task.number > holder && task.order.spec.among_held;
            if !is_user || !task.has_processes() {
                continue;
            }

            if task.holds_data() {
                task.stop(now_ns, 0);
            } else {
                task.kill(now_ns);
            }
        }
    }

    pub(crate) fn runs(&self, slot: &SlotId) -> bool {
        self.all.iter().any(|task| task.order.slot == *slot && task.is_alive())
    }

    /// Checks the start conditions of R10 that do not involve the lease.
    pub(crate) fn may_start(&self, order: &StartTask) -> Result<(), Refusal> {
        if let Some(revoked) = self.revoked.iter().find(|entry| entry.slot == order.slot)
            && order.generation <= revoked.generation
        {
            return Err(Refusal::GenerationRevoked { revoked: revoked.generation });
        }

        for task in self.all.iter().filter(|task| task.is_alive() && task.order.slot == order.slot) {
            if task.order.task == order.task || task.order.generation != order.generation {
                return Err(Refusal::SlotBusy { running: task.order.generation });
            }
        }

        if self.all.len() >= TASKS_MAX {
            return Err(Refusal::TooMany { what: "tasks".to_owned(), limit: TASKS_MAX as u64 });
        }
        Ok(())
    }

    /// Records the generation as revoked (R10), and kills all tasks of the slot.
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

        for task in self.all.iter_mut().filter(|task| task.order.slot == *slot && task.is_alive()) {
            task.kill(now_ns);
        }
        Ok(())
    }

    /// Whether any init under the shim reads the timer page, and so kills its own namespace at the deadline.
    pub(crate) fn have_an_init_that_kills(&self, shim: u64) -> bool {
        self.all.iter().any(|task| task.is_alive() && task.shim == shim && task.takes_deadline)
    }

    /// Wakes a shim's inits after the time on its timer page has moved earlier. They would otherwise sleep until the old time.
    pub(crate) fn wake_inits(&self, shim: u64) {
        for task in self.all.iter().filter(|task| task.shim == shim && task.takes_deadline) {
            // The send fails only if the init has exited, or has unread messages that wake it anyway.
            let _awake = task.send(&ToInit::Deadline);
        }
    }

    /// One entry for each slot that has a live task (R13).
    pub(crate) fn inventory(&self) -> Vec<InventoryEntry> {
        let mut entries: Vec<InventoryEntry> = Vec::new();
        for task in self.all.iter().filter(|task| task.is_alive()) {
            let is_listed = entries.iter().any(|entry| entry.slot == task.order.slot);
            if !is_listed {
                entries.push(InventoryEntry {
                    slot: task.order.slot.clone(),
                    generation: task.order.generation,
                    exclusive: task.order.binding == Binding::Exclusive,
                });
            }
        }
        entries
    }
}

#[cfg(test)]
pub(super) mod tests;
