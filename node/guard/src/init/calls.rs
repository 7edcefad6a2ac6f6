//! The init's handling of operator requests to a running task.

use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;

use super::Init;
use crate::launch::Isolation;
use crate::{reaping, stray};

impl Init {
    /// Sends a signal to all processes of the task. The init's helpers block all signals that can be blocked.
    pub(super) fn signal_task_processes(&self, signal: i32) {
        let Ok(signal) = Signal::try_from(signal) else { return };
        if signal == Signal::SIGKILL {
            // Kill only the main process, so that the log process can write the final output. The init then kills the rest.
            self.reaper.signal_main(signal);
        } else if self.launch.isolation == Isolation::Nothing {
            stray::signal_descendants(&[], signal);
        } else {
            let _none_left = kill(Pid::from_raw(-1), signal);
        }
        if signal == Signal::SIGSTOP {
            // SIGSTOP cannot be blocked, so resume the helpers. Otherwise the init would have to fork replacements while it
            // enforces the lease.
            for helper in self.helpers() {
                reaping::signal_child(helper, Signal::SIGCONT);
            }
        }
    }
}
