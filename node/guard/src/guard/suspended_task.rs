//! Suspends and resumes a single task (LEASES.md R29).

use std::io;
use std::os::fd::{AsFd, BorrowedFd, RawFd};

use nix::unistd::Pid;

use super::connections::Connections;
use super::freezer::Freezer;
use super::packet_filter::PacketFilter;
use super::resets::Resets;
use super::tasks::Task;
use crate::protocol::TaskState;
use crate::report::report;
use crate::withdrawal::{self, Order};

/// The state of a task that was told to stop running.
#[derive(Debug)]
pub(crate) struct Suspended {
    /// When the suspension began, on `CLOCK_BOOTTIME`.
    began_ns: u64,
    /// `None` for a task that withdraws its resource instead, and for a holder, which must be able to handle its release signal.
    freezer: Option<Freezer>,
    /// Whether it is known to be frozen, has confirmed the withdrawal, or is a holder.
    is_proven: bool,
    /// Whether an obstacle to the proof has been logged.
    is_reported: bool,
    /// The resets that were sent before it was killed.
    resets: Resets,
    /// Whether the guard has aborted its connections.
    is_disconnected: bool,
}

impl Task {
    /// Whether any of its processes may exist.
    pub(crate) fn has_processes(&self) -> bool {
        self.is_alive() && !self.is_unclean()
    }

    /// Whether its spec and its state allow a suspension.
    pub(crate) fn can_be_suspended(&self) -> bool {
        let spec = &self.order.spec;
        let has_means = if spec.withdraws {
            self.withdrawal.is_some()
        } else {
            self.holds_data() || self.cgroup.is_some()
        };
        let has_started = self.has_processes() && self.state != TaskState::Starting && self.init.is_some();
        // Until a task is ready, another program may be starting processes for it, as a container engine does.
        let is_complete = self.is_ready || !spec.notify;
        spec.suspend_ms > 0 && !spec.watchdog && has_means && has_started && is_complete && !self.doomed
    }

    /// Whether it was told to stop running, and is not being killed.
    pub(crate) fn is_suspended(&self) -> bool {
        self.suspended.is_some() && !self.doomed
    }

    /// Whether it is proven not to run, so that it may outlast the lease.
    pub(crate) fn is_proven(&self) -> bool {
        self.suspended.as_ref().is_some_and(|suspended| suspended.is_proven)
    }

    /// Starts to freeze the task, or orders it to withdraw. A holder keeps running. `number` identifies the suspension.
    pub(crate) fn suspend(
        &mut self,
        number: u64,
        began_ns: u64,
        filter: Option<&PacketFilter>,
    ) -> io::Result<()> {
        let spec = &self.order.spec;
        let is_holder = !spec.withdraws && self.holds_data();

        let freezer = if is_holder {
            None
        } else if spec.withdraws {
            withdrawal::send(self.withdrawal_socket()?, Order::Withdraw(number))?;
            None
        } else {
            let init = self.init.ok_or(io::ErrorKind::NotFound)?;
            let cgroup = self.cgroup.as_ref().ok_or(io::ErrorKind::NotFound)?;
            Some(Freezer::freeze(init.pid(), &cgroup.path, spec.among_held, filter.cloned())?)
        };

        self.suspended = Some(Suspended {
            began_ns,
            freezer,
            is_proven: is_holder,
            is_reported: false,
            resets: Resets::default(),
            is_disconnected: false,
        });
        Ok(())
    }

    /// Looks for the proof that the task has stopped, or checks that the proof still holds.
    ///
    /// # Errors
    /// If the proof no longer holds. The task then counts as running.
    pub(crate) fn inspect(&mut self, number: u64) -> io::Result<()> {
        let Some(suspended) = &mut self.suspended else { return Ok(()) };

        match &mut suspended.freezer {
            Some(freezer) if suspended.is_proven => {
                if let Err(error) = freezer.verify() {
                    suspended.is_proven = false;
                    return Err(error);
                }
            }
            Some(freezer) => match freezer.prove() {
                Ok(is_proven) => suspended.is_proven = is_proven,
                // This is no reason to kill yet: the cause may pass, and the lease may still be renewed.
                Err(error) => {
                    if !suspended.is_reported {
                        suspended.is_reported = true;
                        report!("cannot freeze task {} of {}: {error}", self.order.task, self.order.slot);
                    }
                }
            },
            // A holder needs no proof, and a withdrawal lasts until the guard orders its end.
            None if suspended.is_proven => {}
            None => {
                if let Some(socket) = &self.withdrawal {
                    suspended.is_proven = withdrawal::is_confirmed(socket.as_fd(), number);
                }
            }
        }
        Ok(())
    }

    /// Lets the task run again. The grace period of a stop in progress is extended by the duration of the suspension.
    pub(crate) fn resume(&mut self, duration_ns: u64) -> io::Result<()> {
        self.kill_at_ns = self.kill_at_ns.map(|at_ns| at_ns.saturating_add(duration_ns));

        match self.suspended.take() {
            Some(Suspended { freezer: Some(freezer), .. }) => freezer.thaw(),
            Some(Suspended { freezer: None, .. }) if self.order.spec.withdraws => {
                Ok(withdrawal::send(self.withdrawal_socket()?, Order::Restore)?)
            }
            Some(_) | None => Ok(()),
        }
    }

    /// Its processes, if they are proven to be frozen and are not being killed.
    pub(crate) fn frozen_processes(&self) -> Option<Vec<Pid>> {
        if !self.is_proven() || self.doomed {
            return None;
        }
        self.freezer()?.processes()
    }

    /// Precedes the kill of a frozen task. Closing its sockets would deliver their queued data.
    pub(crate) fn reset_connections(&mut self) {
        let Some(processes) = self.frozen_processes() else { return };
        let Some(suspended) = &mut self.suspended else { return };

        let owner = format!("task {} of {}", self.order.task, self.order.slot);
        suspended.resets.abort(Connections::of(processes), &owner);
        suspended.is_disconnected = true;
    }

    /// Thaws the cgroups of a task whose processes have all exited, so that a container engine can reuse or remove its own.
    /// Returns the resets that are to be repeated.
    pub(crate) fn forget_suspension(&mut self) -> Resets {
        self.withdrawal = None;
        let Some(suspended) = self.suspended.take() else { return Resets::default() };
        let Some(mut freezer) = suspended.freezer else { return Resets::default() };

        // If neither holds, a timer that was not postponed has killed the task, as in R4, and its peers need the FINs of its sockets.
        let suspended_ms = crate::clock::now().boottime_ns.saturating_sub(suspended.began_ns) / 1_000_000;
        if suspended.is_disconnected || suspended_ms >= self.order.spec.suspend_ms {
            freezer.keep_own_filter();
        }

        // The engine may have removed the cgroups already.
        let _removed = freezer.thaw();
        suspended.resets
    }

    /// The time from which a grace period counts. It stands still during a suspension, whose duration [`Self::resume`] adds.
    pub(crate) fn grace_begins_ns(&self, now_ns: u64) -> u64 {
        self.suspended.as_ref().map_or(now_ns, |suspended| suspended.began_ns)
    }

    /// When a graceful stop escalates to SIGKILL. That time does not pass during a suspension.
    pub(crate) fn grace_ends_ns(&self) -> Option<u64> {
        if self.suspended.is_some() {
            return None;
        }
        self.kill_at_ns
    }

    /// See [`Freezer::event_fds`].
    pub(crate) fn freezer_fds(&self) -> impl Iterator<Item = RawFd> {
        // A doomed task is no longer inspected, so nothing would reset its events.
        let watched = if self.doomed { None } else { self.freezer() };
        watched.into_iter().flat_map(Freezer::event_fds)
    }

    fn freezer(&self) -> Option<&Freezer> {
        self.suspended.as_ref()?.freezer.as_ref()
    }

    fn withdrawal_socket(&self) -> io::Result<BorrowedFd<'_>> {
        self.withdrawal.as_ref().map(AsFd::as_fd).ok_or_else(|| io::ErrorKind::NotConnected.into())
    }
}

#[cfg(test)]
mod tests {
    use super::super::tasks::tests::wired;
    use super::*;

    const SECOND_NS: u64 = 1_000_000_000;

    #[test]
    fn a_stop_during_a_suspension_gets_its_grace_period_from_the_resume() {
        let ((mut task, _init), (orders, _command)) = (wired("db", 1), crate::link::pair().unwrap());
        task.state = TaskState::Running { pid: 7 };
        task.order.spec.withdraws = true;
        task.withdrawal = Some(orders.into());
        task.suspend(1, 10 * SECOND_NS, None).unwrap();
        task.stop(30 * SECOND_NS, 2000);
        assert_eq!(task.grace_ends_ns(), None);
        task.resume(40 * SECOND_NS).unwrap();
        assert_eq!(task.grace_ends_ns(), Some(52 * SECOND_NS));
    }
}
