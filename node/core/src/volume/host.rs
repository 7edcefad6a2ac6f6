//! The rules that a host follows for its copy. The agent derives a [`Directive`] from the state; the privileged programs observe
//! DRBD and carry out the decisions of these functions.

use serde::{Deserialize, Serialize};

use super::report::{Disk, Link, Observation};
use super::rules::{Rules, Sound};
use super::{Endpoint, VolumeSet};
use crate::id::{Generation, NodeId, Revision};

/// Describes a copy to which V11 applies.
pub const ROLLED_BACK: &str =
    "a disk was restored from an older image, so this copy must be replaced by a full one";

/// The part of the record that a host acts on.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct Directive {
    /// The placement on this host, if there is one.
    pub placement: Option<Generation>,
    /// Whether this copy exists in the pool.
    pub is_allocated: bool,
    /// Whether this copy is current.
    pub is_current: bool,
    /// Whether an operator has accepted the loss of the writes that this copy lacks.
    pub is_forced: bool,
    /// V11: whether the copy only waits for its replacement. It is detached, so that an operator can delete its files.
    #[serde(default)]
    pub is_rolled_back: bool,
    /// Whether this host declares the two new copies identical, or its new single copy usable.
    pub initializes: bool,
    /// V16: whether the set has no second copy.
    #[serde(default)]
    pub is_single: bool,
    /// The other copy, unless it does not exist yet or its host is unknown.
    pub peer: Option<Peer>,
}

/// The other copy.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct Peer {
    /// Its number.
    pub number: Revision,
    /// Its host.
    pub endpoint: Endpoint,
    /// Whether it is current.
    pub is_current: bool,
    /// Whether an operator wants it replaced, so that the primary has to exclude it.
    pub is_leaving: bool,
    /// V9: whether it is a replacement that has no data yet.
    pub is_empty: bool,
}

impl VolumeSet {
    /// The directive for the copy on `node`. `endpoint` is that of the other copy's host.
    #[must_use]
    pub fn directive(
        &self,
        node: NodeId,
        placement: Option<Generation>,
        endpoint: Option<Endpoint>,
    ) -> Option<Directive> {
        let own = self.copy_on(node)?;
        Some(Directive {
            placement,
            is_allocated: own.is_allocated,
            is_current: own.is_current(),
            is_forced: self.forced == Some(node),
            is_rolled_back: own.is_rolled_back,
            initializes: !self.is_initialized && self.copies.first().is_some_and(|first| first.id == own.id),
            is_single: self.single_copy().is_some(),
            peer: endpoint.and_then(|endpoint| self.connectable_peer(node, endpoint)),
        })
    }

    /// The other copy, if the one on `node` may connect to it.
    fn connectable_peer(&self, node: NodeId, endpoint: Endpoint) -> Option<Peer> {
        let peer = self.peer_of(node)?;
        // V11: after a rollback, DRBD would not copy all blocks that differ.
        if !peer.is_allocated || self.has_rollback() {
            return None;
        }

        Some(Peer {
            number: peer.id.number,
            endpoint,
            is_current: peer.is_current(),
            is_leaving: self.moving.is_some_and(|moving| moving.from == peer.id.node),
            is_empty: self.is_empty_replacement(peer),
        })
    }
}

/// One change of a DRBD resource.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum Step {
    /// Creates the resource and attaches its disks, without connecting.
    Attach,
    /// Removes the resource from the kernel.
    Down,
    /// Waits for the peer.
    Connect {
        /// V7: whether this copy gives up its own changes after a split brain.
        discard: bool,
    },
    /// `disconnect --force`. Without `--force`, a secondary would mark itself `Outdated`.
    Disconnect,
    /// Declares two new copies identical, without a resynchronisation.
    Initialize,
    /// V16: `primary --force` for a new single copy. DRBD then remembers that no peer has any data.
    InitializeAlone,
    /// Makes it secondary.
    Demote,
    /// V6: disconnects, detaches and only then resumes I/O, so that the pending writes fail.
    Abandon,
}

/// Returns the next step that brings a copy in line with its directive.
#[must_use]
pub fn next_step(directive: &Directive, seen: &Observation) -> Option<Step> {
    if seen.link == Link::Unconfigured {
        let may_attach = directive.is_allocated && !directive.is_rolled_back;
        return may_attach.then_some(Step::Attach);
    }

    if seen.is_primary && seen.holder.is_none() {
        return Some(step_to_release(seen));
    }

    if seen.disk == Disk::Diskless {
        // A primary without a disk reads and writes through its peer until the service has moved there.
        return if seen.is_primary { None } else { Some(Step::Down) };
    }

    if (seen.is_rolled_back || directive.is_rolled_back) && !seen.is_primary {
        // V11: it stays attached until the record has the rollback. After an accepted loss, it is attached again with its own mark.
        let may_detach = directive.is_rolled_back || directive.is_forced;
        return may_detach.then_some(Step::Down);
    }

    if directive.is_single && directive.initializes && seen.disk == Disk::Inconsistent {
        return Some(Step::InitializeAlone);
    }

    step_of_connection(directive, seen)
}

/// The next step of a primary whose mount holder has ended.
fn step_to_release(seen: &Observation) -> Step {
    if seen.is_suspended {
        Step::Abandon
    } else if seen.disk == Disk::Diskless && seen.link != Link::StandAlone {
        // V5: DRBD makes any copy `UpToDate` that connects to a secondary without a disk.
        Step::Disconnect
    } else {
        Step::Demote
    }
}

/// The next step of an attached copy towards a connection with its peer, and with no other copy.
fn step_of_connection(directive: &Directive, seen: &Observation) -> Option<Step> {
    // V9: only a stale copy is replaced, so the primary disconnects from a leaving peer in order to exclude it.
    let can_write_alone = seen.is_primary && seen.disk == Disk::UpToDate;
    let wanted_peer = directive.peer.filter(|peer| !(peer.is_leaving && can_write_alone));

    if seen.link == Link::StandAlone {
        let peer = wanted_peer?;
        if seen.disk == Disk::Unknown {
            return None;
        }
        // V9: DRBD makes any copy `UpToDate` that connects to an empty one.
        if peer.is_empty && !is_complete::<Sound>(directive.is_forced, seen) {
            return None;
        }

        // V7: only a stale secondary gives up its changes, and only for those of a current copy.
        let discard = peer.is_current && !directive.is_current && !seen.is_primary;
        return Some(Step::Connect { discard });
    }

    let has_wanted_peer = wanted_peer.is_some_and(|peer| seen.peer_number == Some(peer.number));
    if !has_wanted_peer {
        return Some(Step::Disconnect);
    }

    let are_both_new = seen.link == Link::Connected
        && seen.disk == Disk::Inconsistent
        && seen.peer_disk == Disk::Inconsistent;
    (are_both_new && directive.initializes).then_some(Step::Initialize)
}

/// V5: whether the local disk has every write that DRBD has acknowledged with it, or an operator has accepted the loss.
#[must_use]
pub fn is_complete<R: Rules>(is_forced: bool, seen: &Observation) -> bool {
    match seen.disk {
        _ if seen.is_rolled_back => false,
        Disk::UpToDate => true,
        Disk::Consistent => seen.was_abandoned || is_forced || !R::DISTRUSTS_CONSISTENT,
        Disk::Outdated => is_forced || !R::NEVER_FORCES,
        Disk::Diskless | Disk::Inconsistent | Disk::Unknown => false,
    }
}

/// The next action of a mount holder that needs its copy to be primary.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Promotion {
    /// The copy cannot be promoted now, for this reason.
    Wait(&'static str),
    /// The old primary has lost its lease, but DRBD has not noticed yet.
    Disconnect,
    /// Runs `drbdsetup primary`. Without the peer, DRBD calls the handler.
    Promote {
        /// Whether to pass `--force`.
        force: bool,
    },
}

/// V1, V5: decides whether the holder of a placement promotes its copy.
#[must_use]
pub fn promotion<R: Rules>(directive: &Directive, seen: &Observation, generation: Generation) -> Promotion {
    if directive.placement != Some(generation) {
        Promotion::Wait("the agent has not confirmed this placement")
    } else if !directive.is_current && R::PLACES_ON_CURRENT {
        Promotion::Wait("this copy is not current")
    } else if !is_complete::<R>(directive.is_forced, seen) {
        Promotion::Wait(why_incomplete(seen))
    } else if seen.peer_is_primary {
        Promotion::Disconnect
    } else {
        Promotion::Promote { force: seen.disk == Disk::Outdated }
    }
}

/// V5: whether the holder of a promoted copy may use it. An accepted loss must not cover the writes that follow it, so the
/// holder waits until the record has seen the promotion.
#[must_use]
pub fn may_mount(directive: &Directive) -> bool {
    !directive.is_forced
}

/// Describes a copy that is not [complete](is_complete).
#[must_use]
pub fn why_incomplete(seen: &Observation) -> &'static str {
    match seen.disk {
        _ if seen.link == Link::Unconfigured => "this copy is not attached",
        _ if seen.is_rolled_back => ROLLED_BACK,
        Disk::Diskless => "the disk of this copy has failed",
        Disk::Inconsistent => "this copy is being resynchronised",
        Disk::Outdated => "this copy lacks writes that the other one has",
        Disk::Consistent => {
            "this copy may lack writes, and has not reached the other one since it was attached"
        }
        Disk::Unknown | Disk::UpToDate => "this copy is being attached",
    }
}

/// The next action of DRBD's `fence-peer` handler.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Fencing {
    /// V3: asks for the exclusion of the peer, and exits with 4 only after it is committed.
    Exclude(Generation),
    /// V6: fails the suspended writes, and exits with 1.
    Abandon,
    /// Exits with 1.
    Fail,
}

/// Decides the next action of the handler. It asks again until the exclusion is committed or refused.
#[must_use]
pub fn fencing<R: Rules>(is_forced: bool, seen: &Observation) -> Fencing {
    match seen.holder {
        // DRBD has resumed I/O by itself.
        _ if seen.link == Link::Connected && !seen.is_suspended => Fencing::Fail,
        Some(generation) if is_complete::<R>(is_forced, seen) || !R::EXCLUSION_NEEDS_DISK => {
            Fencing::Exclude(generation)
        }
        Some(_) | None => without_exclusion(seen),
    }
}

/// The action of the handler when the exclusion is impossible or refused.
#[must_use]
pub fn without_exclusion(seen: &Observation) -> Fencing {
    if seen.is_primary && seen.is_suspended { Fencing::Abandon } else { Fencing::Fail }
}
