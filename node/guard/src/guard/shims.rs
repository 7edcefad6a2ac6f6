//! The guard's shims: one for all exclusive tasks, one for the others, and one for each promotable slot.

use std::os::fd::AsFd;

use muster_core::id::{Epoch, SlotId};
use nix::errno::Errno;
use nix::sys::signal::{Signal, kill};
use nix::sys::wait::{WaitPidFlag, WaitStatus, waitpid};
use nix::unistd::Pid;
use serde::{Deserialize, Serialize};

use super::tasks::Task;
use crate::handle::Handle;
use crate::link::{self, ToInit, ToShim};
use crate::process::Process;
use crate::protocol::{Binding, PROTOCOL_HIGHEST};
use crate::shim;
use crate::timer_page::{INIT_KILLS_WITHIN_NS, TimerPage};

/// Whose tasks a shim holds.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum ShimKind {
    /// Exclusive tasks; its timer follows the lease.
    Leased,
    /// Tasks that know no lease; it has no timer.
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

    /// Whether both kinds mean the same shim.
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
    /// Its name for a successor; missing only where an older guard could not read it.
    pub(crate) process: Option<Process>,
    pub(crate) wire: Handle,
    /// It was reaped. Its inits may still be dying.
    pub(crate) dead: bool,
    /// Whom to tell that the timer is armed: client and request.
    pub(crate) confirm_to: Option<(u64, u64)>,
    /// What its inits know of its timer. `None` without a timer, and where an older guard forked it.
    #[serde(default, rename = "deadline")]
    pub(crate) timer_page: Option<TimerPage>,
    /// When it is killed, because its inits had their time to kill what they hold.
    #[serde(default, rename = "kill_at_ns")]
    kill_shim_at_ns: Option<u64>,
    /// The protocol version of the guard that forked it: its inits know no more than that.
    #[serde(default)]
    version: u32,
    /// The epoch for which it was asked to re-arm and has not replied yet. That reply precedes the one for `confirm_to`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    requested_epoch: Option<Epoch>,
    /// The newest epoch of the current session for which it has confirmed its timer.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    armed_epoch: Option<Epoch>,
}

impl Shim {
    pub(crate) fn pid(&self) -> Pid {
        Pid::from_raw(self.pid)
    }

    /// Whether the end of the lease ends it.
    pub(crate) fn is_bound(&self) -> bool {
        match &self.kind {
            ShimKind::Leased => true,
            ShimKind::Free => false,
            ShimKind::Promotable { primary, .. } => *primary,
        }
    }

    /// Whether an older guard forked it. It then starts inits of that guard's program: it keeps what it has, and gets no more.
    fn is_old(&self) -> bool {
        let is_shared = !matches!(self.kind, ShimKind::Promotable { .. });
        let has_no_page = self.kind == ShimKind::Leased && self.timer_page.is_none();
        is_shared && (self.version < PROTOCOL_HIGHEST || has_no_page)
    }

    /// Notes whether its slot is primary; the timer is moved by [`Self::arm`].
    pub(crate) fn set_primary(&mut self, now: bool) {
        if let ShimKind::Promotable { primary, .. } = &mut self.kind {
            *primary = now;
        }
    }

    /// Moves the timer; 0 disarms it. A shim that doesn't read any more dies by the value it had. True when the inits
    /// have to be woken ([`super::tasks::Tasks::wake_inits`]).
    pub(crate) fn arm(&self, boottime_ns: u64, confirm: bool) -> nix::Result<bool> {
        let set = || self.timer_page.as_ref().is_some_and(|page| page.set(boottime_ns));
        // The later moment must not hold alone: a guard may be stopped between the two.
        if boottime_ns == 0 {
            set();
        }
        link::send_bytes(self.wire.as_fd(), &ToShim::Arm { boottime_ns, confirm }.encode())?;
        Ok(set())
    }

    /// Whether its timer may still be armed for a later time than `epoch` allows.
    pub(crate) fn may_outlast(&self, epoch: Epoch) -> bool {
        self.is_bound() && !self.dead && self.armed_epoch < Some(epoch)
    }

    /// Whether a confirmation is outstanding. Replies carry no ID, so an epoch is requested only while none is.
    pub(crate) fn owes_reply(&self) -> bool {
        self.requested_epoch.is_some() || self.confirm_to.is_some()
    }

    /// Like [`Self::arm`], for a value that was computed while `epoch` was held. The shim confirms it.
    pub(crate) fn arm_for_epoch(&mut self, boottime_ns: u64, epoch: Epoch) -> nix::Result<bool> {
        let is_earlier = self.arm(boottime_ns, true)?;
        self.requested_epoch = Some(epoch);
        Ok(is_earlier)
    }

    /// Handles one confirmation. Returns the client and request that it answers, unless it was for an epoch.
    pub(crate) fn take_reply(&mut self) -> Option<(u64, u64)> {
        let Some(epoch) = self.requested_epoch.take() else { return self.confirm_to.take() };
        self.armed_epoch = Some(epoch);
        None
    }

    /// Ends it with everything under it: its inits kill what they hold, and have a moment for that.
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
            let _ended = kill(self.pid(), Signal::SIGKILL);
        }
        let _ended = kill(Pid::from_raw(-self.pid), Signal::SIGKILL);
    }

    /// Whether the shim and every init that was ever under it are gone, each with its PID namespace. As the
    /// subreaper the guard becomes the parent of a dead shim's inits: no child in the group, nobody left.
    pub(crate) fn is_gone(&mut self) -> bool {
        loop {
            match waitpid(Pid::from_raw(-self.pid), Some(WaitPidFlag::WNOHANG)) {
                Err(Errno::ECHILD) => {
                    // The shim itself leads the group, so it was reaped too, perhaps just now.
                    self.dead = true;
                    return true;
                }
                Ok(WaitStatus::StillAlive) => return false,
                // One was reaped just now: look again.
                Ok(_) | Err(_) => {}
            }
        }
    }
}

/// All shims.
#[derive(Debug, Default, Serialize, Deserialize)]
pub(crate) struct Shims {
    pub(crate) all: Vec<Shim>,
    made: u64,
}

impl Shims {
    /// The living shim of that kind, forked if there is none. A new one's timer is not armed.
    pub(crate) fn get_or_fork(&mut self, kind: &ShimKind) -> nix::Result<&Shim> {
        let known = self.all.iter().position(|shim| shim.kind.is(kind) && !shim.dead && !shim.is_old());
        let index = match known {
            Some(index) => index,
            None => {
                let with_timer = *kind != ShimKind::Free;
                let timer_page = if with_timer { Some(TimerPage::new()?) } else { None };
                let forked = shim::fork(with_timer)?;
                // Without its name for a successor it may hold nothing.
                let process = Process::of_child(forked.pid).inspect_err(|_| {
                    // It is reaped like any other child.
                    let _ended = kill(forked.pid, Signal::SIGKILL);
                })?;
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
                    requested_epoch: None,
                    armed_epoch: None,
                });
                self.all.len() - 1
            }
        };
        Ok(&self.all[index])
    }

    /// Ends the shim of a promotable slot that has no tasks left.
    pub(crate) fn retire(&mut self, slot: &SlotId) {
        if let Some(shim) = self.of_slot(slot).filter(|shim| shim.confirm_to.is_none()) {
            shim.set_primary(false);
            shim.kill();
            shim.dead = true;
        }
    }

    /// Gives the task's init the page on which its shim's timer stands, if there is one.
    pub(crate) fn show_timer(&self, task: &Task) -> nix::Result<()> {
        let shim = self.all.iter().find(|shim| shim.number == task.shim);
        match shim.and_then(|shim| shim.timer_page.as_ref()) {
            Some(page) => task.tell_with(&ToInit::Deadline, page.file()),
            None => Ok(()),
        }
    }

    pub(crate) fn of_slot(&mut self, slot: &SlotId) -> Option<&mut Shim> {
        self.all.iter_mut().find(|shim| {
            !shim.dead && matches!(&shim.kind, ShimKind::Promotable { slot: mine, .. } if mine == slot)
        })
    }

    /// Whether there are inits that go by a page of this guard's.
    pub(crate) fn have_timer_pages(&self) -> bool {
        self.all.iter().any(|shim| shim.timer_page.is_some())
    }

    /// A new session begins: confirmations for the epochs of the previous one, including outstanding ones, no longer count.
    pub(crate) fn forget_epochs(&mut self) {
        for shim in &mut self.all {
            (shim.requested_epoch, shim.armed_epoch) = (shim.requested_epoch.map(|_| Epoch(0)), None);
        }
    }

    /// Whether a shim still has to confirm an epoch.
    pub(crate) fn await_epoch(&self) -> bool {
        self.all.iter().any(|shim| !shim.dead && shim.requested_epoch.is_some())
    }

    /// Whether all bound shims are gone, with everything that was ever under them.
    pub(crate) fn bound_are_gone(&mut self) -> bool {
        self.all.iter_mut().filter(|shim| shim.is_bound()).all(Shim::is_gone)
    }

    pub(crate) fn bound(&self) -> impl Iterator<Item = &Shim> {
        self.all.iter().filter(|shim| shim.is_bound())
    }

    /// Notes that a child was reaped. When it was a shim: whether the end of the lease ends that one.
    pub(crate) fn note_reaped(&mut self, pid: Pid) -> Option<bool> {
        let shim = self.all.iter_mut().find(|shim| shim.pid() == pid)?;
        shim.dead = true;
        Some(shim.is_bound())
    }
}

#[cfg(test)]
pub(super) mod tests;
