//! Graceful stop: which processes receive the stop signal, and when the task counts as exited.
//!
//! Normally a task ends when its main process exits, and all other processes are killed. In a graceful stop, the others may run
//! until the grace period expires: a start script may exit at once while the database that it started is still writing its data.

use nix::sys::signal::Signal;
use nix::unistd::Pid;

use super::log::Output;
use super::{End, Init, others};
use crate::launch::Isolation;
use crate::protocol::{ExitHow, KillMode};
use crate::{clock, kernel, stray};

/// How long to wait for an exited task's final output and readiness notification, in nanoseconds.
const LAST_OUTPUT_NS: u64 = 1_000_000_000;
/// How long a command has to release its resource after the release signal, in nanoseconds, followed by the polling interval.
const RELEASE_TIMEOUT_NS: u64 = 1_000_000_000;
const POLL_INTERVAL_MS: i32 = 1;
/// Reported in place of the remaining programs' names when these are unavailable.
const UNNAMED: &str = "its processes";

/// The exit of the main process.
pub(super) struct Ended {
    how: ExitHow,
    /// The deadline for writing the final output. Set once the init no longer waits for other processes of the task.
    wait_until_ns: Option<u64>,
}

impl Ended {
    pub(super) const fn now(how: ExitHow) -> Self {
        Self { how, wait_until_ns: None }
    }

    pub(super) const fn wait_until_ns(&self) -> Option<u64> {
        self.wait_until_ns
    }
}

impl Init {
    /// Starts a graceful stop by sending the stop signal.
    pub(super) fn stop(&mut self, signal: i32, kill_mode: KillMode) {
        let Ok(signal) = Signal::try_from(signal) else { return };
        if signal == Signal::SIGKILL {
            // Sent to all processes, SIGKILL would also kill the log process before it has written the final output.
            return self.kill_main();
        }

        self.stopping = true;
        // A stopped process needs SIGCONT to handle the stop signal.
        for signal in [signal, Signal::SIGCONT] {
            match kill_mode {
                KillMode::All => others::signal(self.launch.isolation, signal, &self.helpers()),
                KillMode::Main => self.reaper.signal_main(signal),
            }
        }
    }

    /// Sends the main process SIGKILL, or its release signal, and ends any graceful stop. Once it has exited, the rest is killed.
    pub(super) fn kill_main(&mut self) {
        self.stopping = false;
        let signal = self.release_signal().unwrap_or(Signal::SIGKILL);
        self.reaper.signal_main(signal);

        // The main process may have exited already. A kill does not wait for the readiness notification that `conclude` requests.
        self.conclude();
        self.checks.end_flush();
    }

    fn release_signal(&self) -> Option<Signal> {
        self.launch.spec.release_signal.and_then(|signal| Signal::try_from(signal).ok())
    }

    /// Sends the command its release signal, if it has one, and waits up to a second for it to release its resource and exit. If
    /// the init is killed meanwhile, the kernel sends the signal again as the parent-death signal.
    pub(super) fn release_resource(&mut self) {
        let Some(signal) = self.release_signal() else { return };
        // The command may have started since the last iteration of the loop.
        self.reaper.receive();
        let Some(main) = self.reaper.main() else { return };

        self.reaper.signal_main(signal);
        self.reaper.signal_main(Signal::SIGCONT);
        // The command has its signal, and the guard may kill the init during the wait.
        self.reaper.prepare_for_kill();

        let until_ns = clock::now().boottime_ns.saturating_add(RELEASE_TIMEOUT_NS);
        while clock::now().boottime_ns < until_ns {
            let has_exited = kernel::wait_readable(main, POLL_INTERVAL_MS).unwrap_or(true);
            if has_exited {
                return;
            }
        }
    }

    /// Returns a human-readable list of the task's programs that are still running.
    pub(super) fn left_over(&self) -> Option<String> {
        if !self.has_processes() {
            return None;
        }
        if !self.has_own_proc {
            return Some(UNNAMED.to_owned());
        }

        let mut helpers = self.helpers();
        if let Some(reaper) = self.reaper.pid() {
            helpers.push(reaper);
        }
        others::named(&helpers)
    }

    /// Whether any process of the task remains. Without the reaper, only a `/proc` with this process's PIDs can tell.
    fn has_processes(&self) -> bool {
        if let Some(has_processes) = self.reaper.has_processes() {
            return has_processes;
        }
        if self.reaper.main().is_some() {
            return true;
        }

        let has_matching_proc = self.has_own_proc || self.launch.isolation == Isolation::Nothing;
        has_matching_proc && stray::has_descendants(&self.helpers())
    }

    /// The log process and the health check process. Their descendants do not belong to the task, unlike those of the reaper.
    pub(super) fn helpers(&self) -> Vec<Pid> {
        let log_process = self.output.as_ref().and_then(Output::pid);
        [log_process, self.checks.pid()].into_iter().flatten().collect()
    }

    /// When to stop waiting for the reaper's report of an exit. A graceful stop has its own limit.
    pub(super) fn reaper_overdue_at_ns(&self) -> Option<u64> {
        if self.stopping {
            return None;
        }
        self.reaper.overdue_at_ns()
    }

    /// Kills the task if its command has exited and the reaper gets no CPU, for example because a real-time process of the task
    /// spins. The exit status then arrives with `SIGCHLD`.
    pub(super) fn kill_if_reaper_is_overdue(&mut self) {
        if self.reaper_overdue_at_ns().is_some_and(|at_ns| at_ns <= clock::now().boottime_ns) {
            // Restart the time limit, or the expired alarm would keep waking the init.
            self.reaper.note_main_exit();
            self.reaper.prepare_for_kill();
            self.signal_all(Some(Signal::SIGKILL));
        }
    }

    /// Starts the final log flush, if the main process has exited and no other process needs to be waited for.
    pub(super) fn conclude(&mut self) {
        let Some(Ended { how, wait_until_ns: None }) = self.ended else { return };
        // A command with a release signal leaves no processes to wait for.
        if self.stopping && self.launch.spec.release_signal.is_none() && self.has_processes() {
            return;
        }

        let wait_until_ns = Some(clock::now().boottime_ns.saturating_add(LAST_OUTPUT_NS));
        self.ended = Some(Ended { how, wait_until_ns });

        if matches!(how, ExitHow::Code(1..)) {
            // Readiness distinguishes the exit status of a job's program from that of a failed start.
            self.checks.flush(&self.launch);
        }
        if let Some(output) = &mut self.output {
            output.end();
        }
    }

    /// Returns the exit status once the task has ended and its final output is written. If the disk stalls, that output is dropped
    /// after a timeout: exiting on time matters more.
    pub(super) fn exited(&self) -> Option<End> {
        let ended = self.ended.as_ref()?;
        let wait_until_ns = ended.wait_until_ns?;

        let awaits_log = self.output.as_ref().is_some_and(|output| output.drop_count_fd() >= 0);
        // A readiness notification is no reason to postpone the kill of remaining processes.
        let must_wait = awaits_log || (self.checks.is_flushing() && !self.has_processes());
        if must_wait && clock::now().boottime_ns < wait_until_ns {
            return None;
        }
        Some(End::Exited(ended.how))
    }
}

#[cfg(test)]
mod tests {
    use std::os::fd::OwnedFd;
    use std::os::linux::net::SocketAddrExt;
    use std::os::unix::net::{SocketAddr, UnixDatagram};

    use super::*;
    use crate::fixture::{apart, idle};
    use crate::init::readiness;
    use crate::init::tests::init_with_messages;
    use crate::link::{self, FromInit};

    const FAILURE: ExitHow = ExitHow::Code(241);

    /// Returns an init whose command has sent `message` and exited, and the guard's end of its socket. Its wait has no limit.
    fn after_exit(message: &str, how: ExitHow) -> (Init, OwnedFd) {
        let ((mut init, guard), name) = (init_with_messages(&[]), readiness::new_name().unwrap());
        let address = SocketAddr::from_abstract_name(&name[1..]).unwrap();
        // Like the socket of a live shim, this one never becomes readable.
        init.life = init.wire.try_clone().unwrap();
        init.launch.spec.notify = true;
        init.launch.spec.env.insert(readiness::VARIABLE.to_owned(), name.into());
        // The health check process exits when the init is dropped.
        nix::sys::signal::SigSet::all().thread_set_mask().unwrap();
        init.checks.prepare(&init.launch);
        UnixDatagram::unbound().unwrap().send_to_addr(message.as_bytes(), &address).unwrap();
        init.ended = Some(Ended::now(how));
        init.conclude();
        init.ended = Some(Ended { how, wait_until_ns: Some(u64::MAX / 4) });
        (init, guard)
    }

    #[test]
    fn readiness_is_reported_before_the_exit_that_follows_it() {
        for (message, expected) in [("READY=1", Some(FromInit::Ready)), ("STATUS=starting", None)] {
            apart(|| {
                let (mut init, guard) = after_exit(message, FAILURE);
                assert!(init.exited().is_none());
                while init.turn().unwrap().is_none() {}
                assert!(matches!(init.exited(), Some(End::Exited(FAILURE))));
                let report = link::receive(&guard, false).ok().flatten();
                assert_eq!(report.and_then(|report| report.parse::<FromInit>()), expected);
            });
        }
    }

    #[test]
    fn the_wait_for_readiness_has_a_limit_and_delays_no_kill() {
        apart(|| {
            let (init, _guard) = after_exit("READY=1", ExitHow::Signal(libc::SIGKILL));
            assert!(init.exited().is_some(), "the command was killed");
        });
        apart(|| {
            let (mut init, _guard) = after_exit("READY=1", FAILURE);
            init.kill_main();
            assert!(init.exited().is_some(), "the guard has ordered a kill");
        });
        apart(|| {
            let (init, _guard) = after_exit("READY=1", FAILURE);
            let _remaining = idle(0);
            assert!(init.exited().is_some(), "a process remains");
        });
        apart(|| {
            let (mut init, _guard) = after_exit("READY=1", FAILURE);
            init.ended = Some(Ended { how: FAILURE, wait_until_ns: Some(0) });
            assert!(init.exited().is_some(), "the limit has passed");
        });
    }
}
