//! Starts tasks: the steps from a validated request until the init is allowed to execute the command.

use std::os::fd::AsFd;

use muster_core::time::HostInstant;
use nix::errno::Errno;

use super::cgroup::Cgroup;
use super::clean_up::Traces;
use super::shims::ShimKind;
use super::spec::bad_spec;
use super::tasks::{Asked, Task};
use super::{Guard, leftovers};
use crate::clock;
use crate::init::{child, identity};
use crate::launch::{Isolation, Launch};
use crate::link::{self, ToInit, ToShim};
use crate::priority;
use crate::process::errno_of;
use crate::protocol::{Binding, Refusal, StartTask, TaskSpec};
use crate::report::report;

impl Guard {
    /// Starts a task whose request has been validated. The request is answered when the command is executed or the start fails.
    pub(super) fn launch(&mut self, order: StartTask, asked: Asked) -> Result<(), Refusal> {
        if order.spec.clean_up.is_some() {
            // Fork the cleaners' shim now, rather than when the task exits: a fork can block the guard and delay the heartbeats on
            // which the other tasks depend.
            self.shims.get_or_fork(&ShimKind::Free).map_err(failed("fork the shim"))?;
        }

        // A holder gets no PID namespace, which would kill it before it could release its resource.
        let isolation = if order.spec.release_signal.is_some() { Isolation::Nothing } else { self.isolation };
        let mut task = self.spawn(order, isolation)?;
        task.started_for = Some(asked);
        self.tasks.spend(&task.order);

        // Replace the entry of an earlier task with this name, which was kept only to report its exit.
        self.tasks.all.retain(|known| !known.is(&task.order.slot, &task.order.task));
        self.tasks.all.push(task);
        Ok(())
    }

    /// Creates the task's cgroup and asks a shim to fork its init, which waits for [`ToInit::Go`].
    pub(super) fn spawn(&mut self, order: StartTask, isolation: Isolation) -> Result<Task, Refusal> {
        let name = format!("{}-{}", order.slot, order.task).replace('/', "-");
        // A holder gets no cgroup, because `cgroup.kill` would kill it before it could release its resource.
        let cgroup = if order.spec.release_signal.is_some() { None } else { self.cgroups.make(&name) };

        let task = match self.spawn_in(cgroup.as_ref(), order, isolation, leftovers::MARK) {
            Ok(task) => task,
            Err(refusal) => {
                // Remove the cgroup, or repeated failures would leak one each.
                if let Some(cgroup) = &cgroup {
                    self.cgroup_remover.remove(cgroup);
                }
                return Err(refusal);
            }
        };

        // The limits take effect in time: the command starts only after the guard has handled the init's hello.
        let limits = &task.order.spec.limits;
        let has_limits = limits.memory_max_bytes.is_some() || limits.cpu_max_percent.is_some();
        let warning = match &cgroup {
            Some(cgroup) => cgroup.limit(limits),
            None if has_limits => {
                Some("memory_max and cpu_max are not enforced: this guard has no cgroups".to_owned())
            }
            None => None,
        };
        Ok(Task { cgroup, notes: warning.into_iter().collect(), ..task })
    }

    /// Like [`Self::spawn`], in the given cgroup. `mark` names the environment variable by which the next guard finds leftover processes.
    pub(super) fn spawn_in(
        &mut self,
        cgroup: Option<&Cgroup>,
        mut order: StartTask,
        isolation: Isolation,
        mark: &str,
    ) -> Result<Task, Refusal> {
        let now = clock::now();
        let leased = order.binding == Binding::Exclusive;
        // Compute the value only if a timer will be armed with it, because the session records it.
        let timer_ns = match &mut self.session {
            Some(session) if leased => session.timer_boottime_ns(now),
            _ => None,
        };

        let mut spec = TaskSpec { clean_up: None, ..order.spec.clone() };
        // The init of a task that can be bound to the lease must not fork once the task runs (decision 22). Always start the health
        // check process in advance, because it also runs operators' commands.
        if order.binding != Binding::Free {
            spec.checks = true;
        }
        spec.env.insert(mark.to_owned(), leftovers::name_of(&self.options.data_dir).into());

        let mounts_of = if spec.among_held {
            Some(self.tasks.holder_in(&order.slot).ok_or(Refusal::NoSuchTask)?)
        } else {
            None
        };
        let launch = Launch {
            mounts_of,
            isolation,
            spec,
            ordinary: self.ordinary,
            cgroup: cgroup.map(|cgroup| cgroup.path.to_string_lossy().into_owned()),
            name: format!("{} {}", order.slot, order.task),
        };
        let file = launch.to_file().map_err(|_| failed("serialize the task")(Errno::ENOMEM))?;

        let (ours, theirs) = link::pair().map_err(failed("create a socket pair"))?;
        link::with_credentials(&ours).map_err(failed("create a socket pair"))?;

        // A holder has no cgroup, but must share the timer of its users.
        let has_means = cgroup.is_some() || order.spec.release_signal.is_some();
        let kind = match ShimKind::of(order.binding, &order.slot) {
            ShimKind::Leased if order.spec.suspend_ms > 0 && has_means => {
                self.shims.suspendable_kind(&order.slot, &self.tasks.all)
            }
            kind => kind,
        };
        let shim = self.shims.for_task(&kind, &order.slot).map_err(failed("fork the shim"))?;

        if leased {
            // The timer is armed before the task starts (R4), because the shim handles its messages in order.
            let timer_ns = timer_ns.ok_or(Refusal::NoValidLease)?;
            if shim.arm(timer_ns, false).map_err(failed("arm the kernel timer"))? {
                self.tasks.wake_inits(shim.number);
            }
        }
        let spawn = ToShim::Spawn { isolation, leased };
        link::send_fds(shim.wire.as_fd(), &spawn.encode(), &[file.as_fd(), theirs.as_fd()])
            .map_err(failed("reach the shim"))?;

        // The environment has been passed on and may contain secrets, so keep it out of the task table and the handover state.
        order.spec.env.clear();
        order.spec.hidden.clear();
        self.tasks.made += 1;
        Ok(Task::new(self.tasks.made, order, shim.number, Some(ours.into())))
    }

    /// Handles an init's hello: checks the lease again, records the init for crash recovery, and tells it to start the command.
    pub(super) fn init_is_ready(
        &mut self,
        number: u64,
        notes: Vec<String>,
        takes_deadline: bool,
        pid: Option<nix::unistd::Pid>,
    ) {
        let now = clock::now();
        let may_start = self.may_start_bound(now);
        let Some(task) = self.tasks.numbered(number) else { return };
        let is_under_suspended_shim =
            self.suspension.is_some() && self.shims.bound().any(|shim| shim.number == task.shim);

        task.notes.extend(notes);
        task.takes_deadline = takes_deadline;
        if let Err(errno) = pid.ok_or(Errno::ESRCH).and_then(|pid| task.note_init(pid)) {
            // The init cannot be monitored, or has already exited. It starts nothing without `Go`, and exits when its socket closes.
            task.refusal = Some(failed("get a handle on the task's init")(errno));
            task.wire = None;
            return self.task_ended(number);
        }

        if (task.ends_with_lease() && !may_start) || is_under_suspended_shim {
            task.refusal = Some(Refusal::NoValidLease);
            task.doomed = true;
        }
        if !task.doomed
            && takes_deadline
            && let Err(errno) = self.shims.show_timer(task)
        {
            task.refusal = Some(failed("share the deadline with the task's init")(errno));
            task.doomed = true;
        }
        if !task.doomed
            && task.order.spec.withdraws
            && let Err(errno) = connect_withdrawal(task)
        {
            task.refusal = Some(failed("connect the task to the guard")(errno));
            task.doomed = true;
        }
        if task.doomed {
            return task.kill(now.boottime_ns);
        }

        if task.order.spec.clean_up.is_some() {
            task.traces = Traces::Possible;
        }
        if task.cleans.is_some()
            && let Some(init) = task.init
        {
            priority::lower(init.pid());
        }

        let noted = self.note_for_successor();
        let Some(task) = self.tasks.numbered(number) else { return };
        if let Err(error) = noted {
            // After a crash, the next guard would not know about this task, so it must not start. Other tasks keep running, because
            // the previous file lists them.
            report!("cannot write the crash recovery file: {error}");
            task.refusal = Some(failed("write the crash recovery file")(errno_of(&error)));
            task.traces = Traces::None;
            return task.kill(now.boottime_ns);
        }

        // If the socket is closed, the init is exiting, and its pidfd will report that.
        let _dying = task.send(&ToInit::Go);
    }

    /// Whether the lease allows a task that depends on it to start at `now` (R10).
    pub(super) fn may_start_bound(&mut self, now: HostInstant) -> bool {
        self.suspension.is_none() && self.session.as_mut().is_some_and(|session| session.lease.may_start(now))
    }
}

/// Gives the init the socket on which its command receives the orders of [`crate::withdrawal`].
fn connect_withdrawal(task: &mut Task) -> nix::Result<()> {
    let (ours, theirs) = link::pair()?;
    task.send_with_fd(&ToInit::Input, theirs.as_fd())?;
    task.withdrawal = Some(ours.into());
    Ok(())
}

fn failed(step: &'static str) -> impl Fn(Errno) -> Refusal {
    move |errno| Refusal::StartFailed { step: step.to_owned(), errno: errno as i32 }
}

pub(crate) fn refusal_of(spec: &TaskSpec, step: String, errno: i32) -> Refusal {
    if let Some((key, fault)) = child::faulty_key(&step) {
        return bad_spec(key, fault);
    }
    let name = |value: &Option<String>| value.clone().unwrap_or_default();
    match (step.as_str(), Errno::from_raw(errno)) {
        (child::EXECUTE, Errno::ENOENT | Errno::ENOTDIR) => {
            Refusal::CommandNotFound { path: spec.argv[0].clone() }
        }
        (child::EXECUTE, Errno::EACCES | Errno::ENOEXEC) => {
            Refusal::CommandNotExecutable { path: spec.argv[0].clone() }
        }
        (child::ENTER_DIRECTORY, _) => Refusal::NoSuchDirectory { path: name(&spec.directory) },
        (identity::FIND_USER, Errno::ENOENT) => Refusal::NoSuchUser { user: name(&spec.user) },
        (identity::FIND_GROUP, Errno::ENOENT) => Refusal::NoSuchGroup { group: name(&spec.group) },
        (identity::BECOME_USER, Errno::EPERM | Errno::EINVAL) => {
            Refusal::MayNotBecome { user: name(&spec.user) }
        }
        _ => Refusal::StartFailed { step, errno },
    }
}
