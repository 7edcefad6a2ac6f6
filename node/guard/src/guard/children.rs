//! Reads messages from the guard's shims and inits, and detects when tasks exit.

use std::os::fd::AsFd;

use muster_core::time::HostInstant;
use nix::errno::Errno;
use nix::unistd::Pid;

use super::Guard;
use super::clean_up::Traces;
use super::shims::Shim;
use super::starting::refusal_of;
use super::tasks::Asked;
use crate::clock;
use crate::kernel;
use crate::launch::Isolation;
use crate::link::{self, FromInit, ToInit};
use crate::protocol::{Event, ExitHow, LeasePhase, Refusal, Reply, StartTask, TaskState};
use crate::report::report;
use crate::stray;

/// How long an init may take to kill its task and flush the log after the grace period, in nanoseconds.
const INIT_GRACE_NS: u64 = 2_000_000_000;

impl Guard {
    /// Handles all queued messages from an init.
    pub(super) fn receive_from_init(&mut self, number: u64) {
        loop {
            let Some(task) = self.tasks.numbered(number) else { return };
            let Some(wire) = &task.wire else { return };
            match link::receive(wire, false) {
                Ok(Some(received)) => {
                    if let Some(message) = received.parse() {
                        self.handle_init_message(number, message, received.pid);
                    }
                }
                Err(Errno::EAGAIN) => return,
                // `ECONNRESET` means that the init exited with unread messages. The messages that it sent can still be read.
                Err(Errno::EINTR | Errno::ECONNRESET) => {}
                result => {
                    if result.is_err() && matches!(task.traces, Traces::Possible) {
                        // An `Exec` message may have been lost, so assume that the command ran.
                        task.traces = Traces::Left;
                    }
                    task.wire = None;
                    // Without a hello, no user code has run. After one, the pidfd reports the exit.
                    if task.pidfd.is_none() {
                        self.task_ended(number);
                    }
                    return;
                }
            }
        }
    }

    fn handle_init_message(&mut self, number: u64, message: FromInit, pid: Option<Pid>) {
        match message {
            FromInit::Hello { notes, takes_deadline, takes_stop, takes_calls, has_reaper } => {
                if let Some(task) = self.tasks.numbered(number) {
                    task.takes_stop = takes_stop;
                    task.takes_calls = takes_calls;
                    task.has_reaper = has_reaper;
                }
                self.init_is_ready(number, notes, takes_deadline, pid);
            }
            FromInit::Lapsed => self.init_has_killed(number),
            FromInit::Started => self.task_has_started(number),
            FromInit::Ready => {
                if let Some(task) = self.tasks.numbered(number) {
                    task.is_ready = true;
                }
            }
            FromInit::Checked { id, how, output } => {
                self.check_is_answered(number, id, Reply::Checked { how, output })
            }
            FromInit::Flushed => {}
            FromInit::Exec => {
                if let Some(task) = self.tasks.numbered(number) {
                    task.pid = pid.map_or(0, Pid::as_raw);
                    if task.is_holder() {
                        // If the pidfd cannot be opened, the command is taken to have exited.
                        task.holder = pid.and_then(|pid| kernel::pidfd_open(pid).ok()).map(Into::into);
                    }
                    if matches!(task.traces, Traces::Possible) {
                        task.traces = Traces::Left;
                    }
                }
            }
            FromInit::Failed { step, errno } => {
                if let Some(task) = self.tasks.numbered(number) {
                    task.refusal = Some(refusal_of(&task.order.spec, step, errno));
                    task.traces = Traces::None;
                }
            }
            FromInit::Exited { how, log_dropped_bytes, killed } => {
                if let Some(task) = self.tasks.numbered(number) {
                    task.killed = killed;
                    task.how = Some(how);
                    task.log_dropped_bytes = log_dropped_bytes;
                }
                self.tasks.record_end(number);
            }
        }
    }

    fn task_has_started(&mut self, number: u64) {
        // The start of a cleaner is not reported to clients.
        let Some(task) = self.tasks.numbered(number).filter(|task| task.cleans.is_none()) else { return };

        let pid = task.pid;
        if task.state == TaskState::Starting {
            task.state = if task.doomed { TaskState::Stopping { pid } } else { TaskState::Running { pid } };
        }

        let reply = Reply::Started { pid, notes: task.notes.clone() };
        let asked = task.started_for.take();
        let slot = task.order.slot.clone();
        let generation = task.order.generation;
        let event = Event::TaskStarted { slot, generation, task: task.order.task.clone(), pid };
        self.answer(asked, Ok(reply));
        self.push(&event);
    }

    fn check_is_answered(&mut self, number: u64, id: u64, reply: Reply) {
        let Some(task) = self.tasks.numbered(number) else { return };
        if let Some(index) = task.checks.iter().position(|(check, _)| *check == id) {
            let (_, asked) = task.checks.swap_remove(index);
            self.answer(Some(asked), Ok(reply));
        }
    }

    /// Handles an init that has killed its task at the deadline, just before the shim's timer. If the task was bound, the lease
    /// lapses even if acks have arrived since, because killing is irrevocable (R4).
    fn init_has_killed(&mut self, number: u64) {
        let Some(task) = self.tasks.all.iter().find(|task| task.number == number) else { return };
        // A suspension has already dealt with a task that it killed, and may have ended since.
        if !task.is_bound() || task.lapsed {
            return;
        }

        let slot = task.order.slot.clone();
        if self.suspension.is_some() {
            self.kill_lapsed(&slot);
        }

        if let Some(session) = &mut self.session {
            let now = clock::now();
            let left_ms = session.lease.remaining(now).as_millis();
            session.lease.lapse(now);
            self.keep_lease(now);
            report!("the kill timer of {slot} has fired, with {left_ms} ms of the lease left");
        }
    }

    /// Handles the exit of a task's init, and with it of the PID namespace. Starts the clean-up if one is needed.
    pub(super) fn task_ended(&mut self, number: u64) {
        // Read the init's remaining messages first. Finding the socket closed is harmless here.
        if self.tasks.numbered(number).is_some_and(|task| task.wire.is_some()) {
            self.receive_from_init(number);
        }
        self.tasks.record_end(number);

        let now_ns = clock::now().boottime_ns;
        let Some(task) = self.tasks.numbered(number) else { return };
        if task.await_release(now_ns) {
            // The holder may wait for suspended writes, which must not complete while its users can acknowledge them (V6).
            return self.tasks.end_users_of(number, now_ns);
        }

        // A cleaner has no PID namespace, so its processes survive if its init was killed.
        let was_cut_off = task.cleans.is_some() && task.how.is_none() && task.refusal.is_none();
        let may_have_strays = self.isolation == Isolation::Nothing || was_cut_off;
        if may_have_strays && !self.kill_strays() {
            // Poll the task instead (`Task::is_lost`). The descriptors of an exited init are always ready, so the loop would spin.
            if let Some(task) = self.tasks.numbered(number) {
                task.wire = None;
                task.pidfd = None;
            }
            return;
        }

        let Some(task) = self.tasks.numbered(number) else { return };
        if task.cleans.is_some() {
            return self.cleaner_ended(number);
        }
        if !task.has_processes() {
            return;
        }

        self.release_task_resources(number);
        self.tasks.end_users_of(number, now_ns);
        if !self.begin_removal(number) {
            self.task_is_over(number);
        }
    }

    /// Drops the descriptors, timeouts, cgroups and pending checks of a task whose processes have all exited.
    fn release_task_resources(&mut self, number: u64) {
        let Some(task) = self.tasks.numbered(number) else { return };
        task.wire = None;
        task.pidfd = None;
        task.init = None;
        task.kill_at_ns = None;
        task.kill_init_at_ns = None;

        // An init reports no exit status if it was killed with its shim.
        if self.suspension.is_some() && task.is_bound() && task.how.is_none() && !task.doomed {
            task.lapsed = true;
        }
        self.resets.adopt(task.forget_suspension());

        if let Some(cgroup) = task.cgroup.take() {
            let killed = cgroup.killed_for_memory();
            if killed > 0 {
                let name = &task.order.task;
                let slot = &task.order.slot;
                report!("task {name} of {slot}: the kernel killed {killed} of its processes (out of memory)");
                task.out_of_memory = true;
            }
            cgroup.kill();
            self.cgroup_remover.remove(&cgroup);
        }

        for (_, asked) in std::mem::take(&mut task.checks) {
            self.answer(Some(asked), Err(Refusal::NoSuchTask));
        }
    }

    /// Marks a task as exited and notifies clients, once its processes have exited and any clean-up has succeeded.
    pub(super) fn task_is_over(&mut self, number: u64) {
        let Some(index) = self.tasks.all.iter().position(|task| task.number == number) else { return };
        let task = &mut self.tasks.all[index];
        let how = task.how.unwrap_or(ExitHow::Signal(nix::sys::signal::Signal::SIGKILL as i32));
        let at_boottime_ns = clock::now().boottime_ns;
        task.state = TaskState::Exited { how, at_boottime_ns };
        task.traces = Traces::None;

        let StartTask { slot, task: name, generation, .. } = &task.order;
        if let Some(killed) = &task.killed {
            report!("killed the remaining processes of task {name} of {slot}: {killed}");
        }
        let event = Event::TaskExited {
            slot: slot.clone(),
            generation: *generation,
            task: name.clone(),
            how,
            at_boottime_ns,
            killed: task.killed.clone(),
            out_of_memory: task.out_of_memory,
            lapsed: task.lapsed,
        };

        let asked = task.started_for.take();
        let refusal = task.refusal.take();
        if asked.is_some() {
            // A start request that is still pending means that the command never ran, so there is no exit to report later.
            let cause = if task.lapsed { Refusal::NoValidLease } else { Refusal::KilledAtStart };
            self.tasks.all.remove(index);
            self.answer(asked, Err(refusal.unwrap_or(cause)));
        } else {
            // A task inherited from the previous guard is not listed after its clean-up, like that guard's other tasks.
            let is_inherited = task.order.spec.argv.is_empty();
            if is_inherited {
                self.tasks.all.remove(index);
            }
            self.push(&event);
        }

        self.renew_note();
        self.answer_revokes();
    }

    /// Enforces the tasks' timeouts and removes dead shims. Then advances job attempts, clean-ups, a release and an upgrade.
    pub(super) fn advance_tasks(&mut self, now: HostInstant) {
        self.enforce_timeouts(now);

        let lost: Vec<u64> =
            self.tasks.with_cleaners().filter(|task| task.is_lost()).map(|task| task.number).collect();
        for number in lost {
            self.task_ended(number);
        }

        // A dead shim stays listed until its inits have exited too.
        self.shims.all.retain_mut(|shim| {
            let has_tasks =
                self.tasks.with_cleaners().any(|task| task.shim == shim.number && task.has_processes());
            !shim.dead || has_tasks || !shim.is_gone()
        });

        self.tasks.advance_attempts(now.boottime_ns);
        self.start_due_cleaners(now);
        self.advance_release(now);
        self.advance_reload(now);
    }

    /// Kills the tasks whose grace period has expired, and the inits that have not exited in time.
    fn enforce_timeouts(&mut self, now: HostInstant) {
        let mut late_probes = Vec::new();
        let mut hanging_cleaners = Vec::new();
        for task in self.tasks.with_cleaners_mut().filter(|task| task.is_alive()) {
            if task.grace_ends_ns().is_some_and(|at_ns| at_ns <= now.boottime_ns) {
                task.kill_at_ns = None;
                if !task.is_path_probe() {
                    task.kill_init_at_ns = Some(now.boottime_ns + INIT_GRACE_NS);
                } else if let Some(asked) = task.started_for.take() {
                    late_probes.push(asked);
                }
                // The init flushes the log before it exits. If the send fails, `kill_init_at_ns` still applies.
                let _retried_later = task.send(&ToInit::Kill);
            }

            if task.kill_init_at_ns.is_some_and(|at_ns| at_ns <= now.boottime_ns) {
                if task.cleans.is_some() {
                    task.kill_init_at_ns = None;
                    hanging_cleaners.push(task.number);
                } else {
                    task.kill_init();
                }
            }
        }

        // Path probes and cleaners that are blocked on an unresponsive file system survive SIGKILL. Their inits wait for them to
        // exit; the guard does not.
        for number in hanging_cleaners {
            self.cleaner_hangs(number);
        }
        for asked in late_probes {
            self.answer(Some(asked), Ok(Reply::Checked { how: None, output: String::new() }));
        }
    }

    pub(super) fn answer_revokes(&mut self) {
        let mut index = 0;
        while let Some((slot, asked)) = self.tasks.revoking.get(index).cloned() {
            if self.tasks.runs(&slot) {
                index += 1;
            } else {
                self.tasks.revoking.remove(index);
                self.answer(Some(asked), Ok(Reply::Ok));
            }
        }
    }

    pub(super) fn answer(&mut self, asked: Option<Asked>, outcome: Result<Reply, Refusal>) {
        let Some(asked) = asked else { return };
        // A client that has disconnected must repeat its request.
        if let Some(client) = self.clients.iter_mut().find(|client| client.number == asked.client) {
            client.answer(asked.request, outcome);
        }
    }

    /// Handles the exits of shims and of an upgrade's trial. The guard reaps none of them ([`crate::reaping`]).
    pub(super) fn check_children(&mut self) {
        self.check_shims();
        self.check_trial();
    }

    pub(super) fn check_shims(&mut self) {
        while let Some((pid, is_bound)) = self.shims.take_exit() {
            let now = clock::now();
            let phase = self.session.as_mut().map(|session| session.phase(now));
            report!("shim {pid} exited, lease phase {:?}", phase.unwrap_or(LeasePhase::None));
            if is_bound && let Some(session) = &mut self.session {
                session.end_if_timer_fired(now);
            }
        }
    }

    /// Handles a shim's confirmation that its timer is set, or the closing of its socket.
    pub(super) fn receive_from_shim(&mut self, number: u64) {
        let Some(shim) = self.shims.all.iter_mut().find(|shim| shim.number == number) else { return };
        match link::receive(&shim.wire, false) {
            Ok(Some(_)) => {
                let asked = shim.take_reply().map(|(client, request)| Asked { client, request });
                self.answer(asked, Ok(Reply::Ok));
            }
            Err(Errno::EAGAIN | Errno::EINTR) => {}
            Ok(None) | Err(_) => {
                let asked = shim.confirm_to.take().map(|(client, request)| Asked { client, request });
                // A shim without its socket is unusable, so kill it.
                shim.kill();
                if let Ok(pidfd) = kernel::pidfd_open(shim.pid()) {
                    let _dying = kernel::wait_readable(pidfd.as_fd(), 5);
                }

                self.check_children();
                self.answer(asked, Err(Refusal::NoSuchTask));
            }
        }
    }

    /// Kills orphans that were reparented to the guard, which happens without a PID namespace. Returns true if none is left.
    pub(super) fn kill_strays(&mut self) -> bool {
        let live_shims = self.shims.all.iter().filter(|shim| !shim.dead).map(Shim::pid);
        let helpers = [
            self.reload.as_ref().map(super::Reload::pid),
            self.cgroup_remover.pid(),
            self.options.log_writer.map(Pid::from_raw),
        ];

        let spared: Vec<Pid> = live_shims.chain(helpers.into_iter().flatten()).collect();
        stray::kill_descendants(&spared)
    }
}
