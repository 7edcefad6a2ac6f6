//! The guard's shims: a few for exclusive tasks, one for tasks without a lease, and one for each promotable slot.

use std::os::fd::AsFd;

use muster_core::id::{Epoch, SlotId};
use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;
use serde::{Deserialize, Serialize};

use super::tasks::Task;
use crate::handle::Handle;
use crate::link::{self, ToInit, ToShim};
use crate::priority;
use crate::process::Process;
use crate::protocol::{Binding, PROTOCOL_HIGHEST};
use crate::reaping;
use crate::shim;
use crate::timer_page::{INIT_KILLS_WITHIN_NS, TimerPage};

/// The maximum number of shims for suspendable tasks. Each is woken at every heartbeat, so further slots share them.
const SUSPENDABLE_GROUPS: usize = 8;

/// The class of tasks that run under a shim.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum ShimKind {
    /// Exclusive tasks; its timer follows the lease.
    Leased,
    /// One group of exclusive tasks that can be suspended. A timer is postponed only if all of its tasks are frozen, so a task
    /// that is blocked in the kernel causes the kill of its group.
    Suspendable { group: usize },
    /// Tasks that are not bound to the lease; it has no timer.
    Free,
    /// One promotable slot; its timer follows the lease while the slot is primary.
    Promotable { slot: SlotId, primary: bool },
}

impl ShimKind {
    pub(crate) fn of(binding: Binding, slot: &SlotId) -> Self {
        match binding {
            Binding::Exclusive => Self::Leased,
            Binding::Free => Self::Free,
            Binding::Promotable => Self::Promotable { slot: slot.clone(), primary: false },
        }
    }

    /// Whether both values identify the same shim, regardless of `primary`.
    fn is(&self, other: &Self) -> bool {
        match (self, other) {
            (Self::Promotable { slot: a, .. }, Self::Promotable { slot: b, .. }) => a == b,
            _ => self == other,
        }
    }
}

/// One shim.
#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct Shim {
    pub(crate) number: u64,
    pub(crate) kind: ShimKind,
    pid: i32,
    /// Its identity in the crash recovery file.
    pub(crate) process: Option<Process>,
    pub(crate) wire: Handle,
    /// The shim has exited or was retired. Its inits may still be exiting.
    pub(crate) dead: bool,
    /// The client and request to answer when the shim confirms its timer.
    pub(crate) confirm_to: Option<(u64, u64)>,
    /// Publishes the timer's value to the inits. `None` if the shim has no timer.
    #[serde(default, rename = "deadline")]
    pub(crate) timer_page: Option<TimerPage>,
    /// When to kill the shim, after its inits have had time to kill their tasks. On `CLOCK_BOOTTIME`.
    #[serde(default, rename = "kill_at_ns")]
    kill_shim_at_ns: Option<u64>,
    /// Only 0.6.0 reads this, after a rollback.
    #[serde(default)]
    version: u32,
    /// Whether its inits leave reaping to a process of ordinary priority. Those of 0.5.0 and older do not.
    #[serde(default)]
    has_reapers: bool,
    /// The epoch for which it was asked to re-arm and has not replied yet. That reply precedes the one for `confirm_to`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    requested_epoch: Option<Epoch>,
    /// The newest epoch of the current session for which it has confirmed its timer.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    armed_epoch: Option<Epoch>,
    /// R29: its timer was last set for the end of a suspension.
    #[serde(skip)]
    is_postponed: bool,
    /// R29: it was asked to re-arm for a resume and has not replied yet.
    #[serde(skip)]
    requested_resume: bool,
}

impl Shim {
    pub(crate) fn pid(&self) -> Pid {
        Pid::from_raw(self.pid)
    }

    /// Whether the shim is killed when the lease expires.
    pub(crate) fn is_bound(&self) -> bool {
        match &self.kind {
            ShimKind::Leased | ShimKind::Suspendable { .. } => true,
            ShimKind::Free => false,
            ShimKind::Promotable { primary, .. } => *primary,
        }
    }

    /// Whether this is a shared shim of 0.5.0 or older. It outlives its tasks, and gets no new ones, because its inits would run the
    /// old binary's code.
    fn is_old(&self) -> bool {
        !matches!(self.kind, ShimKind::Promotable { .. }) && !self.has_reapers
    }

    /// Records whether its slot is primary. The caller sets the timer with [`Self::arm`].
    pub(crate) fn set_primary(&mut self, now: bool) {
        if let ShimKind::Promotable { primary, .. } = &mut self.kind {
            *primary = now;
        }
    }

    /// Sets the timer and the timer page; 0 disarms them. If the shim has stopped reading its socket, the timer fires at its
    /// previous value. Returns true if the inits must be woken ([`super::tasks::Tasks::wake_inits`]).
    pub(crate) fn arm(&self, boottime_ns: u64, confirm: bool) -> nix::Result<bool> {
        let update_page = || self.timer_page.as_ref().is_some_and(|page| page.set(boottime_ns));

        // The guard may stall between the two updates. When disarming, clear the page first, so that the inits do not kill at a
        // time that no longer applies. Otherwise update the page only after the message to the shim has been sent.
        if boottime_ns == 0 {
            update_page();
        }
        link::send_bytes(self.wire.as_fd(), &ToShim::Arm { boottime_ns, confirm }.encode())?;
        let is_earlier = update_page();
        Ok(is_earlier)
    }

    /// Whether its timer may still be armed for a later time than `epoch` allows.
    pub(crate) fn may_outlast(&self, epoch: Epoch) -> bool {
        self.is_bound() && !self.dead && self.armed_epoch < Some(epoch)
    }

    /// Whether a confirmation is outstanding. Replies carry no ID, so an epoch is requested only while none is.
    pub(crate) fn owes_reply(&self) -> bool {
        self.requested_epoch.is_some() || self.confirm_to.is_some() || self.requested_resume
    }

    /// Like [`Self::arm`], for a value that was computed while `epoch` was held. The shim confirms it.
    pub(crate) fn arm_for_epoch(&mut self, boottime_ns: u64, epoch: Epoch) -> nix::Result<bool> {
        let is_earlier = self.arm(boottime_ns, true)?;
        self.requested_epoch = Some(epoch);
        Ok(is_earlier)
    }

    /// Handles one confirmation. Returns the client and request that it answers, unless it was for an epoch or a resume.
    pub(crate) fn take_reply(&mut self) -> Option<(u64, u64)> {
        if self.requested_resume {
            self.requested_resume = false;
            return None;
        }
        if let Some(epoch) = self.requested_epoch.take() {
            self.armed_epoch = Some(epoch);
            return None;
        }
        self.confirm_to.take()
    }

    pub(crate) fn is_postponed(&self) -> bool {
        self.is_postponed
    }

    /// Whether it is being killed.
    pub(crate) fn is_ending(&self) -> bool {
        !self.dead && self.kill_shim_at_ns.is_some()
    }

    pub(crate) fn may_be_postponed(&self) -> bool {
        self.is_bound() && !self.dead && !self.is_postponed && !self.is_ending()
    }

    /// R29: sets the timer for the end of a suspension. Every process under the shim must be proven not to run.
    pub(crate) fn postpone(&mut self, boottime_ns: u64) -> nix::Result<()> {
        self.arm(boottime_ns, false)?;
        self.is_postponed = true;
        Ok(())
    }

    /// Like [`Self::arm`], for the lease under which its tasks will resume. The shim must not owe a reply: confirmations carry no
    /// ID, so an earlier one would be taken for this one.
    pub(crate) fn arm_for_resume(&mut self, boottime_ns: u64) -> nix::Result<bool> {
        let is_earlier = self.arm(boottime_ns, true)?;
        self.is_postponed = false;
        self.requested_resume = true;
        Ok(is_earlier)
    }

    /// Whether its timer is known to follow the lease, or it has exited.
    pub(crate) fn allows_resume(&self) -> bool {
        self.dead || !(self.is_postponed || self.requested_resume || self.is_ending())
    }

    /// Marks the timer page as expired, and kills the shim once its inits have had [`INIT_KILLS_WITHIN_NS`] to kill their tasks.
    /// Called repeatedly while the lease is in its killing phase.
    pub(crate) fn end(&mut self, now_ns: u64, has_inits_that_kill: bool) {
        if let Some(page) = &self.timer_page {
            page.pass();
        }

        let kill_at_ns = *self.kill_shim_at_ns.get_or_insert(now_ns.saturating_add(INIT_KILLS_WITHIN_NS));
        if !has_inits_that_kill || kill_at_ns <= now_ns {
            self.kill();
        }
    }

    /// Kills the shim and all inits under it, which share its process group.
    pub(crate) fn kill(&self) {
        if !self.dead {
            reaping::signal_child(self.pid(), Signal::SIGKILL);
        }
        // The ID of an empty group may have been reused.
        if reaping::has_child_in(self.pid()) {
            let _ended = kill(Pid::from_raw(-self.pid), Signal::SIGKILL);
        }
    }

    /// Whether the shim and all its inits have exited, each with its PID namespace. The guard is a subreaper and adopts the inits
    /// of a dead shim, so none is left once the guard has no child in the shim's process group.
    pub(crate) fn is_gone(&mut self) -> bool {
        if reaping::has_child_in(self.pid()) {
            return false;
        }

        // The shim leads the group, so it has exited too.
        self.dead = true;
        true
    }
}

/// All shims.
#[derive(Debug, Default, Serialize, Deserialize)]
pub(crate) struct Shims {
    pub(crate) all: Vec<Shim>,
    made: u64,
}

impl Shims {
    /// Returns the running shim of that kind, and forks one if there is none. A new shim's timer is not armed.
    pub(crate) fn get_or_fork(&mut self, kind: &ShimKind) -> nix::Result<&Shim> {
        let running = self.all.iter().position(|shim| shim.kind.is(kind) && !shim.dead && !shim.is_old());
        if let Some(index) = running {
            return Ok(&self.all[index]);
        }

        let with_timer = *kind != ShimKind::Free;
        let timer_page = if with_timer { Some(TimerPage::new()?) } else { None };
        let forked = shim::fork(with_timer)?;
        // A shim that cannot be recorded for crash recovery must not run tasks.
        let process = Process::of_child(forked.pid)
            .inspect_err(|_| reaping::signal_child(forked.pid, Signal::SIGKILL))?;

        self.made += 1;
        self.all.push(Shim {
            number: self.made,
            kind: kind.clone(),
            pid: forked.pid.as_raw(),
            process: Some(process),
            wire: forked.wire.into(),
            dead: false,
            confirm_to: None,
            timer_page,
            kill_shim_at_ns: None,
            version: PROTOCOL_HIGHEST,
            has_reapers: true,
            requested_epoch: None,
            armed_epoch: None,
            is_postponed: false,
            requested_resume: false,
        });
        Ok(&self.all[self.all.len() - 1])
    }

    /// Like [`Self::get_or_fork`], for a task of this slot. A promotable slot first loses an idle shim of 0.5.0 or older.
    pub(crate) fn for_task(&mut self, kind: &ShimKind, slot: &SlotId) -> nix::Result<&Shim> {
        if matches!(kind, ShimKind::Promotable { .. })
            && self.of_slot(slot).is_some_and(|shim| !shim.has_reapers && !shim.is_bound())
        {
            self.retire(slot);
        }
        self.get_or_fork(kind)
    }

    /// Chooses the shim for a suspendable task: that of its slot's other tasks, or else the one with the fewest tasks.
    pub(crate) fn suspendable_kind(&self, slot: &SlotId, tasks: &[Task]) -> ShimKind {
        let mut counts = [0_usize; SUSPENDABLE_GROUPS];
        for shim in &self.all {
            let ShimKind::Suspendable { group } = shim.kind else { continue };
            for task in tasks.iter().filter(|task| task.shim == shim.number && task.has_processes()) {
                if task.order.slot == *slot {
                    return shim.kind.clone();
                }
                counts[group % SUSPENDABLE_GROUPS] += 1;
            }
        }

        let least_used = (0..SUSPENDABLE_GROUPS).min_by_key(|group| counts[*group]).unwrap_or(0);
        ShimKind::Suspendable { group: least_used }
    }

    /// Kills the shim of a promotable slot that has no tasks left.
    pub(crate) fn retire(&mut self, slot: &SlotId) {
        if let Some(shim) = self.of_slot(slot).filter(|shim| shim.confirm_to.is_none()) {
            shim.set_primary(false);
            // No kill depends on its exit.
            priority::lower(shim.pid());
            shim.kill();
            shim.dead = true;
        }
    }

    /// Sends the shim's timer page, if it has one, to the task's init.
    pub(crate) fn show_timer(&self, task: &Task) -> nix::Result<()> {
        let shim = self.all.iter().find(|shim| shim.number == task.shim);
        match shim.and_then(|shim| shim.timer_page.as_ref()) {
            Some(page) => task.send_with_fd(&ToInit::Deadline, page.file()),
            None => Ok(()),
        }
    }

    pub(crate) fn of_slot(&mut self, slot: &SlotId) -> Option<&mut Shim> {
        self.all.iter_mut().find(|shim| {
            !shim.dead && matches!(&shim.kind, ShimKind::Promotable { slot: mine, .. } if mine == slot)
        })
    }

    /// A new session begins: confirmations for the epochs of the previous one, including outstanding ones, no longer count.
    pub(crate) fn forget_epochs(&mut self) {
        for shim in &mut self.all {
            // The reply still arrives, and must not be taken for that of a later request.
            if shim.requested_epoch.is_some() {
                shim.requested_epoch = Some(Epoch(0));
            }
            shim.armed_epoch = None;
        }
    }

    /// Whether all bound shims have exited, along with all their inits.
    pub(crate) fn bound_are_gone(&mut self) -> bool {
        self.all.iter_mut().filter(|shim| shim.is_bound()).all(Shim::is_gone)
    }

    pub(crate) fn bound(&self) -> impl Iterator<Item = &Shim> {
        self.all.iter().filter(|shim| shim.is_bound())
    }

    /// Finds a shim that has exited, and marks it as dead. Returns its PID, and whether it was bound to the lease.
    pub(crate) fn take_exit(&mut self) -> Option<(Pid, bool)> {
        let shim = self.all.iter_mut().find(|shim| !shim.dead && !reaping::is_running(shim.pid()))?;
        shim.dead = true;
        Some((shim.pid(), shim.is_bound()))
    }

    /// Tells the shims that the guard's loop runs.
    pub(crate) fn ping(&self) {
        for shim in self.all.iter().filter(|shim| !shim.dead) {
            // A shim with unread messages needs no further one.
            let _full = link::send_bytes(shim.wire.as_fd(), &ToShim::Ping.encode());
        }
    }
}

#[cfg(test)]
pub(super) mod tests;
