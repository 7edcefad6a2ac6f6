//! In-place upgrade: the guard replaces its binary with `execve`. Its PID, children and sockets, and the shims' timers, are
//! preserved. Its state is passed to the new binary as JSON in a memfd.

use std::collections::BTreeSet;
use std::convert::Infallible;
use std::ffi::CString;
use std::fs::File;
use std::io::{Read, Seek, Write};
use std::os::fd::{AsRawFd, OwnedFd};
use std::os::unix::ffi::OsStrExt;
use std::path::{Path, PathBuf};

use muster_core::time::HostInstant;
use nix::fcntl::OFlag;
use nix::sys::memfd::{MFdFlags, memfd_create};
use nix::sys::signal::Signal;
use nix::sys::wait::{WaitStatus, waitpid};
use nix::unistd::Pid;
use serde::{Deserialize, Serialize};

use super::Guard;
use super::packet_filter::PacketFilter;
use super::resets::Resets;
use super::tasks::Asked;
use super::watch::Watch;
use crate::clock;
use crate::kernel::{self, Fork};
use crate::notify::WatchdogPing;
use crate::protocol::{Refusal, Reply};
use crate::reaping;
use crate::report::report;

/// The version (*form*) of the handover state. A binary that does not support it fails `--check-handover`, and the upgrade is
/// refused.
const FORM: u32 = 5;
/// The previous release names the lowest form that holds its state. All have the same encoding.
const FORMS: std::ops::RangeInclusive<u32> = 1..=FORM;
/// The timeout for the new binary's `--check-handover`, in nanoseconds.
const TRY_NS: u64 = 10_000_000_000;
/// The descriptor in which `--check-handover` receives the state.
const TRIED_FD: i32 = 3;
/// The handover state does not include a suspension.
const SUSPENDED: &str = "this host's tasks are suspended; try again when it has reached the voters";

/// An upgrade in progress, during which the new binary runs `--check-handover`.
#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct Reload {
    exe: PathBuf,
    asked: Option<Asked>,
    pid: i32,
    pub(crate) give_up_at_ns: u64,
    /// A pipe that receives a byte if the check succeeds. The guard does not reap, so it gets no exit status.
    #[serde(skip)]
    verdict: Option<OwnedFd>,
}

impl Reload {
    pub(crate) fn pid(&self) -> Pid {
        Pid::from_raw(self.pid)
    }
}

#[derive(Serialize)]
struct Saved<'a> {
    form: u32,
    guard: &'a Guard,
}

#[derive(Deserialize)]
struct Form {
    form: u32,
}

#[derive(Deserialize)]
struct Restored {
    guard: Guard,
}

/// The reason why a handover state cannot be restored.
#[derive(Debug, thiserror::Error)]
pub(crate) enum HandoverError {
    #[error("cannot read the state")]
    Io(#[source] std::io::Error),
    #[error("cannot parse the state")]
    Content(#[source] serde_json::Error),
    #[error("the state has format {0}, but this binary supports formats {first} to {last}", first = FORMS.start(), last = FORMS.end())]
    Form(u32),
    #[error(
        "Muster 0.5.0 or older has started {0}; run 'musterctl service restart' for each, or wait for the end of a job, and reload the guard again"
    )]
    OldTasks(String),
}

/// Parses the handover state of another binary, and takes ownership of the descriptors whose numbers it contains.
pub(crate) fn restore(state: OwnedFd) -> Result<Guard, HandoverError> {
    let mut bytes = Vec::new();
    File::from(state).read_to_end(&mut bytes).map_err(HandoverError::Io)?;

    let Form { form } = serde_json::from_slice(&bytes).map_err(HandoverError::Content)?;
    if !FORMS.contains(&form) {
        return Err(HandoverError::Form(form));
    }

    let Restored { guard } = serde_json::from_slice(&bytes).map_err(HandoverError::Content)?;
    Ok(guard)
}

impl Guard {
    /// Refuses the tasks of services that are older than the previous release. Their inits can stall a CPU, and the agent may no
    /// longer understand their runners.
    pub(crate) fn check_tasks_are_recent(&self) -> Result<(), HandoverError> {
        let mut old = BTreeSet::new();
        for task in self.tasks.all.iter().filter(|task| task.is_running() && !task.has_reaper) {
            // Muster's own processes have this index, and no command restarts them.
            if task.order.slot.index != u64::MAX {
                old.insert(task.order.slot.to_string());
            }
        }
        if old.is_empty() { Ok(()) } else { Err(HandoverError::OldTasks(Vec::from_iter(old).join(", "))) }
    }

    /// Runs the new binary with `--check-handover` in a child process. [`Self::check_trial`] upgrades the guard if that succeeds.
    pub(super) fn begin_reload(&mut self, exe: PathBuf, asked: Option<Asked>) -> Result<(), Refusal> {
        if self.stopping.is_some() {
            return Err(Refusal::Stopping);
        }
        if self.reload.is_some() {
            return Err(Refusal::TooMany { what: "concurrent upgrades".to_owned(), limit: 1 });
        }
        if self.suspension.is_some() {
            return Err(cannot(&exe, SUSPENDED));
        }

        let refused = |error: std::io::Error| cannot(&exe, &error.to_string());
        let state = self.save().map_err(refused)?;
        let arguments = arguments(&exe, "--check-handover", TRIED_FD).map_err(refused)?;
        let (verdict, to_guard) = nix::unistd::pipe2(OFlag::O_CLOEXEC | OFlag::O_NONBLOCK)
            .map_err(|errno| refused(errno.into()))?;

        match reaping::fork_helper().map_err(|errno| refused(errno.into()))? {
            Fork::Child => {
                let _failed = self.supervise_trial(state, &arguments, to_guard);
                kernel::exit_now(1);
            }
            Fork::Parent(pid) => {
                let give_up_at_ns = clock::now().boottime_ns + TRY_NS;
                self.reload =
                    Some(Reload { exe, asked, pid: pid.as_raw(), give_up_at_ns, verdict: Some(verdict) });
                Ok(())
            }
        }
    }

    /// Runs the trial in a further process, and reaps that at ordinary priority.
    fn supervise_trial(&self, state: OwnedFd, arguments: &[CString], verdict: OwnedFd) -> nix::Result<()> {
        kernel::die_with_parent(None)?;
        kernel::set_ordinary_priority(self.ordinary.nice)?;

        let supervisor = Pid::this();
        let Fork::Parent(trial) = kernel::fork(0)? else {
            return execute_trial(supervisor, state, arguments);
        };

        // The next call would close it without its owner.
        drop(state);
        let verdict = kernel::keep_only(verdict, TRIED_FD)?;
        if waitpid(trial, None)? == WaitStatus::Exited(trial, 0) {
            nix::unistd::write(verdict, &[1])?;
        }
        Ok(())
    }

    /// Refuses the upgrade if its `--check-handover` process has exceeded the timeout.
    pub(super) fn advance_reload(&mut self, now: HostInstant) {
        let overdue = self.reload.take_if(|reload| reload.give_up_at_ns <= now.boottime_ns);
        let Some(reload) = overdue else { return };

        reaping::signal_child(reload.pid(), Signal::SIGKILL);
        self.no_upgrade(reload, "it did not respond in time");
    }

    /// Performs or refuses the upgrade if its `--check-handover` process has exited.
    pub(super) fn check_trial(&mut self) {
        let finished = self.reload.take_if(|reload| !reaping::is_running(reload.pid()));
        let Some(mut reload) = finished else { return };

        let has_passed = match reload.verdict.take() {
            Some(pipe) => nix::unistd::read(pipe, &mut [0]) == Ok(1),
            None => false,
        };
        if !has_passed {
            return self.no_upgrade(reload, "it cannot read this guard's state");
        }

        // The guard has kept running during the trial, so its state may have changed.
        if self.suspension.is_some() {
            return self.no_upgrade(reload, SUSPENDED);
        }

        self.upgrade(reload);
    }

    /// Hands over to the binary that has passed its trial. Returns only if the exec has failed.
    fn upgrade(&mut self, reload: Reload) {
        crate::notify::reloading();
        let exe = reload.exe.clone();
        self.options.exe.clone_from(&exe);
        // The new guard answers the request.
        self.reload = Some(reload);

        let failure = self.execute_over_itself(&exe);

        crate::notify::ready();
        self.watchdog_ping = WatchdogPing::default();
        if let Some(reload) = self.reload.take() {
            self.no_upgrade(reload, &failure.to_string());
        }
    }

    fn no_upgrade(&mut self, reload: Reload, reason: &str) {
        report!("cannot upgrade to {}: {reason}", reload.exe.display());
        self.answer(reload.asked, Err(cannot(&reload.exe, reason)));
    }

    /// Executes the new binary. Returns only on failure, after which the guard continues unchanged.
    fn execute_over_itself(&mut self, exe: &Path) -> std::io::Error {
        self.signals = None;
        // The epoll set refers to the old signalfd, and must not be inherited by the new binary.
        self.watch = Watch::default();
        // The new binary would not know these descriptors.
        self.packet_filter = None;
        self.resets = Resets::default();
        self.end_all_demotions();
        // A shim that exits during the exec must remain for the new binary to find.
        reaping::keep_zombies();
        self.check_shims();

        let Err(failure) = self.save_and_execute(exe);

        // Undo the preparations, beginning with `keep_all_open`.
        kernel::close_from(3, true);
        self.packet_filter = Some(PacketFilter::load());
        reaping::let_children_release_themselves();
        self.check_shims();
        if let Err(error) = self.listen_to_signals() {
            report!("cannot receive signals after the failed upgrade; restart the guard: {error}");
        }
        failure
    }

    fn save_and_execute(&self, exe: &Path) -> std::io::Result<Infallible> {
        let state = self.save()?;
        let arguments = arguments(exe, "--resume", state.as_raw_fd())?;
        keep_all_open()?;
        Ok(nix::unistd::execv(&arguments[0], &arguments)?)
    }

    fn save(&self) -> std::io::Result<OwnedFd> {
        let mut file = File::from(memfd_create(c"guard", MFdFlags::MFD_CLOEXEC)?);
        let json = serde_json::to_vec(&Saved { form: FORM, guard: self })?;
        file.write_all(&json)?;
        file.rewind()?;
        Ok(file.into())
    }

    /// Completes the upgrade in the new binary, before the event loop starts.
    pub(crate) fn resumed(&mut self) {
        // The previous binary cleared close-on-exec to pass its descriptors on.
        kernel::close_from(3, true);

        report!("continuing as version {}", crate::version::get());
        crate::notify::ready();
        if let Some(reload) = self.reload.take() {
            self.answer(reload.asked, Ok(Reply::Ok));
        }

        if self.program != crate::version::get() {
            crate::version::get().clone_into(&mut self.program);
            // Only the welcome carries the version. The agent reconnects at once and receives a new one.
            for client in self.clients.iter_mut().filter(|client| client.came_as_agent()) {
                client.gone = true;
            }
            self.forget_gone_clients();
        }
    }
}

fn execute_trial(supervisor: Pid, state: OwnedFd, arguments: &[CString]) -> nix::Result<()> {
    if !kernel::die_with_parent(Some(supervisor))? {
        return Ok(());
    }

    let _state = kernel::keep_only(state, TRIED_FD)?;
    // The guard blocks all signals, and an exec preserves the mask.
    nix::sys::signal::SigSet::empty().thread_set_mask()?;
    nix::unistd::execv(&arguments[0], arguments).map(|never| match never {})
}

fn cannot(exe: &Path, reason: &str) -> Refusal {
    Refusal::CannotTakeOver { exe: exe.display().to_string(), reason: reason.to_owned() }
}

fn arguments(exe: &Path, role: &str, state: i32) -> std::io::Result<Vec<CString>> {
    let exe = CString::new(exe.as_os_str().as_bytes())?;
    Ok(vec![exe, c"guard".to_owned(), CString::new(role)?, CString::new(state.to_string())?])
}

/// Clears close-on-exec on all open descriptors, so that the new binary inherits them.
fn keep_all_open() -> std::io::Result<()> {
    let numbers: Vec<i32> = std::fs::read_dir("/proc/self/fd")?
        .filter_map(|entry| entry.ok()?.file_name().to_str()?.parse().ok())
        .filter(|number| *number > 2)
        .collect();

    for number in numbers {
        // The list includes the descriptor of the directory itself, which is closed by now.
        kernel::keep_open_at_exec(number);
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::super::tasks::Task;
    use super::super::{tasks, tests};
    use super::*;
    use crate::protocol::{ExitHow, TaskState};

    #[test]
    fn only_a_running_task_of_a_service_without_a_reaper_prevents_the_handover() {
        let (_directory, mut guard) = tests::guard();
        let running = |name, has_reaper| Task {
            state: TaskState::Running { pid: 7 },
            has_reaper,
            ..tasks::tests::task(name, 1)
        };
        let mut ingress = running("muster-ingress", false);
        ingress.order.slot.index = u64::MAX;
        let exited = Task {
            state: TaskState::Exited { how: ExitHow::Code(0), at_boottime_ns: 1 },
            ..running("job", false)
        };
        guard.tasks.all.extend([running("web", true), ingress, exited]);
        guard.check_tasks_are_recent().unwrap();

        guard.tasks.all.push(running("db", false));
        let refusal = guard.check_tasks_are_recent().unwrap_err().to_string();
        assert!(refusal.contains("has started db/0; run 'musterctl service restart'"), "{refusal}");
    }

    #[test]
    fn a_binary_that_does_not_answer_is_killed_and_not_waited_for() {
        let (_directory, mut guard) = tests::guard();
        let pid = crate::fixture::idle(0);
        let exe = PathBuf::from("/bin/false");
        guard.reload =
            Some(Reload { exe, asked: None, pid: pid.as_raw(), give_up_at_ns: 1000, verdict: None });
        guard.advance_reload(HostInstant::both(999));
        assert!(guard.reload.is_some());
        guard.advance_reload(HostInstant::both(1000));
        assert!(guard.reload.is_none());
        assert_eq!(waitpid(pid, None), Ok(WaitStatus::Signaled(pid, Signal::SIGKILL, false)));
    }
}
