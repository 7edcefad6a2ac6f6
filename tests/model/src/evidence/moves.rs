//! The effect of each transition: the clauses of R20 and R21.

use super::{Device, Evidence, Grounds, Guard, Signal, Slot, State};
use crate::Weakened;

impl State {
    pub(super) fn power_off(&mut self) {
        self.guard = Guard::Off;
        (self.task_runs, self.writes_pending, self.storage_cut) = (false, false, false);
    }

    pub(super) fn lapse(&mut self, writes_pending: bool) {
        if let Guard::Leased(session) = self.guard {
            (self.guard, self.task_runs) = (Guard::Lapsed(session), false);
            self.writes_pending |= writes_pending;
        }
    }

    /// Proposes the confirmation of the standing attempt.
    pub(super) fn propose(&mut self, grounds: Grounds) -> Option<()> {
        let session = self.standing?.session;
        self.confirmations[self.attempts - 1] = Some((session, grounds));
        Some(())
    }

    /// Frees the slot if it waits for the fence of this session.
    fn release(&mut self, session: u8) {
        if self.slot == Slot::Waiting(session) {
            self.slot = Slot::Free;
        }
    }
}

impl Evidence {
    /// Closes the open session. R21: a slot that requires a fence waits for it.
    pub(super) fn close(&self, state: &mut State) {
        let Some(session) = state.open.take() else { return };
        let fenced = std::mem::take(&mut state.open_is_fenced);
        if state.slot == Slot::Assigned(session) {
            let waits = self.held && !fenced && !self.lacks(Weakened::CloseFreesAHeldSlot);
            state.slot = if waits { Slot::Waiting(session) } else { Slot::Free };
        }
    }

    pub(super) fn fenced(&self, state: &mut State) {
        let Guard::Lapsed(session) = state.guard else { return };
        if state.open == Some(session) {
            self.close(state);
        }
        state.release(session);
    }

    /// R20: no signal is evidence.
    pub(super) fn observe(&self, state: &mut State, signal: Signal) {
        let closes = match signal {
            Signal::ResetConnection => self.lacks(Weakened::ResetConnectionIsEvidence),
            Signal::DeadLink => self.lacks(Weakened::DeadLinkIsEvidence),
            Signal::CloneBoots => {
                self.lacks(Weakened::NewKernelBootIsEvidence) || self.lacks(Weakened::SealedFencedKeptOnDisk)
            }
        };
        if closes {
            self.close(state);
        }
    }

    /// R26: a proven exit lets promises close the session at once. Only the original file can be locked with the same inode
    /// in the same kernel, and only after its holder has exited; any other new guard may be that of a clone.
    pub(super) fn new_guard(&self, state: &mut State, same_kernel: bool, same_inode: bool) {
        if same_kernel && same_inode {
            state.lapse(self.held && state.task_runs);
        }
        if (same_kernel || self.lacks(Weakened::SameInodeProvesAnExit))
            && (same_inode || self.lacks(Weakened::SameKernelProvesAnExit))
        {
            self.close(state);
        }
    }

    /// The agent reports success even if it has switched off another host.
    pub(super) fn run_agent(&self, state: &mut State) -> Option<()> {
        state.standing.as_mut()?.reported_off = true;
        if self.device == Device::Storage {
            state.storage_cut = true;
        } else if !state.wrong_plug {
            state.power_off();
        }
        Some(())
    }

    /// The grounds on which the leader can confirm the standing attempt.
    pub(super) fn grounds(&self, state: &State) -> Option<Grounds> {
        let heartbeats_arrive = state.guard == Guard::Leased(state.standing?.session) && !state.network_cut;
        let refuted = heartbeats_arrive && !self.lacks(Weakened::HeartbeatsDoNotRefute);
        Some(if refuted { Grounds::Agent } else { Grounds::AgentAndSilence })
    }

    /// Applies `FenceConfirmed`. Returns `None` if it is rejected.
    pub(super) fn confirm(&self, state: &mut State, attempt: usize) -> Option<()> {
        let (mut session, grounds) = state.confirmations[attempt]?;
        if self.lacks(Weakened::ConfirmationNamesTheNode) {
            session = state.open.unwrap_or(session);
        } else if state.standing.is_none() || attempt + 1 != state.attempts {
            return None;
        }
        state.standing = None;
        if state.open == Some(session) {
            state.open_is_fenced = true;
            if self.closes_early(state, grounds) {
                self.close(state);
            } else if self.lacks(Weakened::FenceFreesAnOpenSession) && state.slot == Slot::Assigned(session) {
                state.slot = Slot::Free;
            }
        }
        state.release(session);
        Some(())
    }

    fn closes_early(&self, state: &State, grounds: Grounds) -> bool {
        let cuts_power = self.device != Device::Storage || self.lacks(Weakened::StorageFenceCloses);
        let tested = state.tested || self.lacks(Weakened::UntestedDeviceCloses);
        match grounds {
            Grounds::Agent => false,
            Grounds::AgentAndSilence => cuts_power && tested,
            Grounds::Administrator => true,
        }
    }
}
