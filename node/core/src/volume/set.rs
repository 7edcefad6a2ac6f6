//! The queries and state transitions of one set of volumes. The rule numbers are those of VOLUMES.md.

use super::report::{CopyReport, Disk, Link};
use super::rules::Rules;
use super::{
    Conversion, CopyId, Denied, FIRST_MINOR, FIRST_PORT, Kept, Restore, Volume, VolumeCopy, VolumeSet,
};
use crate::id::{NodeId, VolumeName};
use crate::spec::volume::MAX_VOLUMES;
use crate::time::Timestamp;

impl VolumeSet {
    /// A set whose hosts are not chosen yet.
    #[must_use]
    pub fn new(index: u8, volumes: Vec<Volume>) -> Self {
        Self {
            index,
            volumes,
            copies: Vec::new(),
            epoch: 0,
            is_initialized: false,
            forced: None,
            moving: None,
            retired: Vec::new(),
            verifying: None,
            verified: None,
            kept: None,
            history: None,
            is_local: false,
            conversion: None,
        }
    }

    /// The TCP port of the replication.
    #[must_use]
    pub fn port(&self) -> u16 {
        FIRST_PORT + u16::from(self.index)
    }

    /// The volumes with their DRBD minors.
    pub fn minors(&self) -> impl Iterator<Item = (u32, &Volume)> {
        let per_set = u32::try_from(MAX_VOLUMES).unwrap_or(u32::MAX);
        let first = FIRST_MINOR + u32::from(self.index) * per_set;
        (first..).zip(&self.volumes)
    }

    /// The volume of that name.
    #[must_use]
    pub fn volume(&self, name: &VolumeName) -> Option<&Volume> {
        self.volumes.iter().find(|volume| volume.name == *name)
    }

    /// The space that one copy takes, without DRBD's metadata.
    #[must_use]
    pub fn bytes(&self) -> u64 {
        self.volumes.iter().map(|volume| volume.wanted_bytes).fold(0, u64::saturating_add)
    }

    /// Its two copies, and the replaced ones that are not deleted yet.
    pub fn all_copies(&self) -> impl Iterator<Item = &CopyId> {
        self.copies.iter().map(|copy| &copy.id).chain(&self.retired)
    }

    /// The copy on a node.
    #[must_use]
    pub fn copy_on(&self, node: NodeId) -> Option<&VolumeCopy> {
        self.copies.iter().find(|copy| copy.id.node == node)
    }

    /// The copy that is not on this node.
    #[must_use]
    pub fn peer_of(&self, node: NodeId) -> Option<&VolumeCopy> {
        self.copies.iter().find(|copy| copy.id.node != node)
    }

    /// V12: the node that has to finish a restore before the service can start anywhere else.
    #[must_use]
    pub fn restoring_node(&self) -> Option<NodeId> {
        let mut snapshots = self.volumes.iter().filter_map(|volume| volume.snapshot);
        snapshots.find(|snapshot| snapshot.restore.is_some()).map(|snapshot| snapshot.node)
    }

    /// Forgets the restores of the snapshots that are not on this node.
    fn cancel_restores(&mut self, except: NodeId) {
        for volume in &mut self.volumes {
            if let Some(snapshot) = &mut volume.snapshot
                && snapshot.node != except
            {
                snapshot.restore = None;
            }
        }
    }

    /// V13: the request for a snapshot of this copy, unless the copy is newer.
    #[must_use]
    pub fn kept_of(&self, copy: &VolumeCopy) -> Option<Kept> {
        self.kept.filter(|kept| copy.id.number < kept.request)
    }

    /// Whether the copies still differ, according to the latest reports.
    #[must_use]
    pub fn has_differences(&self) -> bool {
        self.copies.iter().filter_map(|copy| copy.report.as_ref()).any(|report| report.has_differences)
    }

    /// The number of current copies.
    #[must_use]
    pub fn current_count(&self) -> usize {
        self.copies.iter().filter(|copy| copy.is_current()).count()
    }

    /// V16: the copy of a set that has never had a second one.
    #[must_use]
    pub fn single_copy(&self) -> Option<&VolumeCopy> {
        if let [only] = self.copies.as_slice() { Some(only) } else { None }
    }

    /// V11: whether the copies must not connect.
    #[must_use]
    pub fn has_rollback(&self) -> bool {
        self.copies.iter().any(|copy| copy.is_rolled_back)
    }

    /// V9: whether a copy replaces another one, and has not reported any data.
    #[must_use]
    pub fn is_empty_replacement(&self, copy: &VolumeCopy) -> bool {
        let is_newer = self.peer_of(copy.id.node).is_some_and(|peer| peer.id.number < copy.id.number);
        let has_data = copy.report.as_ref().is_some_and(|report| report.seen.disk.has_data());
        self.is_initialized && !self.retired.is_empty() && is_newer && !has_data
    }

    /// V1: whether the service may be placed on a node.
    #[must_use]
    pub fn allows_placement<R: Rules>(&self, node: NodeId) -> bool {
        self.copy_on(node).is_some_and(|copy| copy.is_current() || !R::PLACES_ON_CURRENT)
    }

    /// Whether the primary on `node` has to wait for the other copy, if the service has `when_alone = "wait"`.
    #[must_use]
    pub fn waits_for_peer(&self, node: NodeId) -> bool {
        self.peer_of(node).is_some_and(|peer| {
            peer.is_current() && self.moving.is_none_or(|moving| moving.from != peer.id.node)
        })
    }

    /// V3: makes the copy on `node` the only current one. `is_placed`: the request is from the current placement. `waits`: the
    /// service has `when_alone = "wait"`.
    ///
    /// # Errors
    /// If the primary must not write alone.
    pub fn exclude_peer<R: Rules>(
        &mut self,
        node: NodeId,
        is_placed: bool,
        waits: bool,
        now: Timestamp,
    ) -> Result<(), Denied> {
        let own = self.copy_on(node).ok_or(Denied::NoCopy)?;
        if !is_placed && R::EXCLUSION_NEEDS_PLACEMENT {
            return Err(Denied::NotPlaced);
        }
        if !own.is_current() && R::EXCLUSION_NEEDS_CURRENT {
            return Err(Denied::NotCurrent);
        }
        if waits && self.waits_for_peer(node) {
            return Err(Denied::Waits);
        }

        self.keep_only(node, now);
        Ok(())
    }

    /// Overrides V1, V5 and V11 for the copy on `node`.
    pub fn accept_loss<R: Rules>(&mut self, node: NodeId, now: Timestamp) {
        if self.copy_on(node).is_some_and(|copy| copy.is_rolled_back) {
            // V11: DRBD does not know in which blocks the copies differ, so the other one is replaced instead.
            for copy in &mut self.copies {
                copy.mark = 0;
                copy.is_rolled_back = copy.id.node != node && R::ROLLBACK_SEPARATES;
            }
        }

        self.keep_only(node, now);
        self.cancel_restores(node);
        self.forced = Some(node);
        self.moving = None;
    }

    /// Makes the copy on `node` the only current one, and begins a new epoch, in which earlier reports do not count (V4).
    pub(crate) fn keep_only(&mut self, node: NodeId, now: Timestamp) {
        for copy in &mut self.copies {
            if copy.id.node == node {
                copy.stale_since = None;
            } else if copy.is_current() {
                copy.stale_since = Some(now);
            }
        }
        self.epoch = self.epoch.saturating_add(1);
    }

    fn make_all_current(&mut self) {
        for copy in &mut self.copies {
            copy.stale_since = None;
        }
        self.is_initialized = true;
    }

    /// V4: updates the current copies from a report of the copy on `node`. `is_placed`: its holder is the current placement.
    pub fn observe<R: Rules>(&mut self, node: NodeId, report: &CopyReport, is_placed: bool, now: Timestamp) {
        let Some(own) = self.copy_on(node) else { return };
        let is_current = own.is_current();
        let seen = report.seen;

        // V4: the observation may precede an exclusion or a replacement.
        if report.epoch != self.epoch && R::REPORT_NEEDS_EPOCH {
            return;
        }
        if seen.is_rolled_back {
            self.note_rollback(node, now);
            return;
        }
        // V5: an accepted loss ends with the promotion, so that it does not cover later writes.
        if self.forced == Some(node) && seen.is_primary {
            self.forced = None;
        }

        let Some(peer) = self.peer_of(node) else {
            self.observe_single_copy::<R>(seen.disk);
            return;
        };
        // V9: a connection to a replaced copy says nothing about its replacement.
        if seen.peer_number != Some(peer.id.number) && R::REPORT_NEEDS_PEER_NUMBER {
            return;
        }
        let peer_node = peer.id.node;
        let peer_is_current = peer.is_current();

        // V10: without a current copy, DRBD's own comparison decides. One host alone may have missed the loss of the connection.
        let peer_agrees = peer
            .report
            .as_ref()
            .is_some_and(|peer_report| peer_report.epoch == self.epoch && peer_report.seen.is_in_sync());
        let is_compared = !peer_is_current && (peer_agrees || !R::COMPARISON_NEEDS_BOTH);
        if seen.is_in_sync() && (is_current || is_compared) && !self.has_rollback() {
            self.make_all_current();
            self.forced = None;
            return;
        }

        // DRBD continues without its handler in these two cases. V5 keeps them safe; the record only improves placement.
        if is_placed && seen.is_primary && is_current {
            let writes_without_peer = seen.disk == Disk::UpToDate && seen.peer_disk.is_behind();
            let writes_through_peer = seen.disk == Disk::Diskless
                && seen.link == Link::Connected
                && seen.peer_disk == Disk::UpToDate;

            if peer_is_current && writes_without_peer {
                self.keep_only(node, now);
            } else if writes_through_peer {
                self.keep_only(peer_node, now);
            }
        }
    }

    /// V16. After a recovery, `UpToDate` proves nothing: the set may have had a second copy since the backup.
    fn observe_single_copy<R: Rules>(&mut self, disk: Disk) {
        let is_new = !self.is_initialized;
        if disk == Disk::UpToDate && (is_new || !R::DISTRUSTS_SINGLE_COPY) {
            self.make_all_current();
        }
    }

    /// V11: makes a copy whose disk was rolled back stale, and keeps it from connecting.
    fn note_rollback(&mut self, node: NodeId, now: Timestamp) {
        // The host of a forced copy has yet to attach it again.
        if self.forced == Some(node) {
            return;
        }
        let own = self.copies.iter_mut().find(|copy| copy.id.node == node && !copy.is_rolled_back);
        let Some(own) = own else { return };

        own.is_rolled_back = true;
        own.stale_since.get_or_insert(now);

        self.moving = None;
        self.verifying = None;
        self.epoch = self.epoch.saturating_add(1);
    }

    /// V8: checks that the copy on `node` may format a volume, or record that it has.
    ///
    /// # Errors
    /// If the volume may hold data, or the request is not from the current placement.
    pub fn may_format<R: Rules>(
        &self,
        node: NodeId,
        is_placed: bool,
        name: &VolumeName,
    ) -> Result<(), Denied> {
        let own = self.copy_on(node).ok_or(Denied::NoCopy)?;
        let volume = self.volume(name).ok_or(Denied::NoCopy)?;

        if volume.is_formatted && R::FORMATS_ONCE {
            Err(Denied::Formatted)
        } else if !is_placed {
            Err(Denied::NotPlaced)
        } else if own.is_current() {
            Ok(())
        } else {
            Err(Denied::NotCurrent)
        }
    }

    /// V9: checks that the copy on `from` can be replaced now.
    ///
    /// # Errors
    /// If it may be the only one that has all acknowledged writes.
    pub fn may_replace<R: Rules>(&self, from: NodeId) -> Result<(), Denied> {
        let old = self.copy_on(from).ok_or(Denied::NoCopy)?;
        let source = self.peer_of(from).ok_or(Denied::NoCopy)?;

        if old.is_current() && R::REPLACES_ONLY_STALE {
            Err(Denied::Current)
        } else if self.is_initialized && !source.is_current() {
            Err(Denied::NoSource)
        } else {
            Ok(())
        }
    }

    /// V9: replaces the copy on `from` by a new one, which is not current.
    ///
    /// # Errors
    /// See [`Self::may_replace`].
    pub fn replace<R: Rules>(&mut self, from: NodeId, new: CopyId, now: Timestamp) -> Result<(), Denied> {
        self.may_replace::<R>(from)?;

        for copy in self.copies.iter_mut().filter(|copy| copy.id.node == from) {
            self.retired.push(copy.id);
            *copy = VolumeCopy::new(new, now);
            if !R::REPLACEMENT_IS_STALE {
                copy.stale_since = None;
            }
        }

        // A snapshot is deleted with its copy.
        for volume in &mut self.volumes {
            if volume.snapshot.is_some_and(|snapshot| snapshot.node == from) {
                volume.snapshot = None;
            }
        }

        self.moving = None;
        self.verifying = None;
        self.verified = None;
        self.epoch = self.epoch.saturating_add(1);
        Ok(())
    }

    /// V16: gives a single copy a second one. Like a replacement, that one is empty and not current.
    ///
    /// # Errors
    /// If the set has two copies, or its only one may lack writes.
    pub fn add_copy<R: Rules>(&mut self, new: CopyId, now: Timestamp) -> Result<(), Denied> {
        let source = self.single_copy().ok_or(Denied::NoCopy)?;
        if !source.is_current() && R::SECOND_COPY_NEEDS_SOURCE {
            return Err(Denied::NoSource);
        }

        let mut copy = VolumeCopy::new(new, now);
        if !R::REPLACEMENT_IS_STALE {
            copy.stale_since = None;
        }
        self.copies.push(copy);
        self.epoch = self.epoch.saturating_add(1);
        Ok(())
    }

    /// V10: forgets everything that may have changed since a backup was taken.
    pub fn distrust<R: Rules>(&mut self, now: Timestamp) {
        if self.copies.is_empty() || !R::RECOVERY_DISTRUSTS {
            return;
        }

        for copy in &mut self.copies {
            copy.stale_since = Some(now);
            copy.is_allocated = true;
            copy.report = None;
        }

        for volume in &mut self.volumes {
            if volume.pending_since.is_some() {
                // V17: it may have been in use since the backup. With another time, hosts refuse the files that they have.
                volume.pending_since = Some(now);
            } else {
                volume.is_formatted = true;
            }

            if let Some(snapshot) = &mut volume.snapshot
                && snapshot.restore.is_some()
            {
                snapshot.restore = Some(Restore::Unknown);
            }
        }

        // V18: the service may have returned to its directories, which hosts keep if the record does not have them.
        if self.conversion.take() == Some(Conversion::Importing) {
            self.retired.clear();
        }
        self.is_initialized = true;
        self.forced = None;
        self.moving = None;
        self.verifying = None;
        self.epoch = self.epoch.saturating_add(1);
    }
}
