//! The faults and the operators' commands. The search counts these, and nothing else.

use muster_core::volume::host::Fencing;
use muster_core::volume::report::{Disk, Link};
use muster_core::volume::rules::Rules;

use super::Flaw;
use super::cluster::{CURRENT, Cluster, Freeze, Host, Lag, Model, Next, Phase};
use super::drbd::{HOSTS, History};
use super::record::{Change, RecordId, SPARE, node};

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Fault {
    LinkLoss,
    Reboot,
    /// The session closes, or the service is moved. The old holder keeps running indefinitely.
    PlacementLoss,
    /// The instance is restarted under the same placement.
    Restart,
    /// DRBD detaches the disk of a primary, or of a secondary whose peer has a good one. The disk works again later, with its old
    /// content.
    DiskFailure,
    /// `disconnect` without `--force`, as at a shutdown.
    GracefulDisconnect,
    /// A report or an exclusion is committed after any later command.
    Delay,
    /// An agent keeps acting on its present copy of the state.
    Lag,
    Replacement,
    AcceptLoss,
    /// `muster recover` from a backup that has the present copies, or only the single one with which the set began.
    Recovery,
    /// A host starts from an older image of its disk, in the worst case with the same metadata. The other copy has all writes.
    Rollback,
    /// V17: a secondary removes its resource and attaches it again, with a further volume. Its holder and its agent continue.
    Reattachment,
    /// The guard freezes the tasks. The session may then close without a further fault.
    Suspension,
    /// The session of a primary with a current peer closes, and its tasks stay frozen for ever.
    LastingSuspension,
    /// Like `LastingSuspension`, but its host takes no further step.
    Isolation,
}

impl Fault {
    /// The faults after which both copies can become current again.
    pub const ALL: [Self; 13] = [
        Self::LinkLoss,
        Self::Reboot,
        Self::PlacementLoss,
        Self::Restart,
        Self::DiskFailure,
        Self::GracefulDisconnect,
        Self::Delay,
        Self::Lag,
        Self::Replacement,
        Self::AcceptLoss,
        Self::Recovery,
        Self::Rollback,
        Self::Suspension,
    ];
}

impl<R: Rules> Model<R> {
    /// `backups`: the records that a recovery can start from.
    pub fn inject(&mut self, cluster: &Cluster, fault: Fault, backups: &[RecordId], next: &mut Next) {
        for host in 0..HOSTS {
            let mut after = *cluster;
            let name = match fault {
                Fault::Recovery => backups.get(host).and_then(|backup| self.recover(&mut after, *backup)),
                _ if self.directive(cluster, host).is_none() => None,
                Fault::Delay => self.delay(&mut after, host),
                Fault::Rollback => self.roll_back(&mut after, host),
                Fault::Replacement => self.replace(&mut after, host),
                Fault::AcceptLoss => self.accept_loss(&mut after, host),
                Fault::Suspension => self.suspend(&mut after, host, Freeze::Temporary),
                Fault::LastingSuspension => self.suspend(&mut after, host, Freeze::Lasting),
                Fault::Isolation => self.suspend(&mut after, host, Freeze::Isolated),
                _ => self.damage(&mut after, host, fault),
            };
            if let Some(name) = name.filter(|_| after != *cluster) {
                next.push((name, host, after));
            }
        }
    }

    fn damage(&self, cluster: &mut Cluster, host: usize, fault: Fault) -> Option<&'static str> {
        let (seen, partner) = (cluster.observe(host), cluster.drbd.partner(host));
        let has_good_peer = partner.is_some() && seen.peer_disk == Disk::UpToDate;
        Some(match fault {
            Fault::LinkLoss if partner.is_some() => {
                cluster.drbd.disconnect(host, Link::Connecting, self.flaw);
                "FAULT: loses the connection"
            }
            Fault::Reboot => {
                cluster.drbd.down(host);
                cluster.hosts[host] = Host::default();
                if cluster.placed == Some(host) {
                    cluster.end_placement();
                }
                "FAULT: reboots"
            }
            Fault::Reattachment if !seen.is_primary => {
                cluster.drbd.down(host);
                cluster.hosts[host].was_abandoned = false;
                "FAULT: removes its resource to add a volume"
            }
            Fault::PlacementLoss if cluster.placed == Some(host) => {
                cluster.end_placement();
                "FAULT: loses the placement"
            }
            Fault::Restart => cluster.hosts[host].holder.take().and(Some("FAULT: the instance fails"))?,
            Fault::DiskFailure if seen.disk != Disk::Diskless && (seen.is_primary || has_good_peer) => {
                cluster.drbd.detach(host);
                "FAULT: the disk fails"
            }
            Fault::GracefulDisconnect if seen.is_in_sync() && seen.peer_is_primary => {
                (cluster.drbd.0[host].disk, cluster.drbd.0[partner?].peer_disk) =
                    (Disk::Outdated, Disk::Outdated);
                cluster.drbd.disconnect(host, Link::StandAlone, self.flaw);
                cluster.drbd.disconnect(partner?, Link::Connecting, self.flaw);
                "FAULT: disconnects gracefully"
            }
            Fault::Lag if cluster.hosts[host].lag.is_none() => {
                let lag = Lag { record: cluster.record, placement: cluster.placement(host), has_epoch: true };
                cluster.hosts[host].lag = Some(lag);
                "FAULT: stops following the log"
            }
            _ => return None,
        })
    }

    /// The guard kills a holder that has not mounted its volume yet.
    fn suspend(&self, cluster: &mut Cluster, host: usize, freeze: Freeze) -> Option<&'static str> {
        if cluster.hosts[host].holder != Some((CURRENT, Phase::Running)) {
            return None;
        }
        cluster.hosts[host].freeze = Some(freeze);
        if freeze == Freeze::Temporary {
            return Some("FAULT: freezes its tasks");
        }
        cluster.end_placement();
        let has_peer = self.records.get(cluster.record).set.current_count() == 2;
        has_peer.then_some("FAULT: loses the placement, and stays frozen")
    }

    fn roll_back(&self, cluster: &mut Cluster, host: usize) -> Option<&'static str> {
        let has_all_writes = |other: usize| {
            self.directive(cluster, other).is_some() && cluster.drbd.0[other].stored.has_all_writes
        };
        let has_source = (0..HOSTS).any(|other| other != host && has_all_writes(other));
        if !(cluster.has_data && has_source) || cluster.drbd.0[host].stored.history == History::Blank {
            return None;
        }
        self.damage(cluster, host, Fault::Reboot)?;
        let stored = &mut cluster.drbd.0[host].stored;
        (stored.has_all_writes, stored.has_gap, stored.has_old_mark) = (false, true, true);
        Some("FAULT: its disk returns to an earlier time")
    }

    fn delay(&self, cluster: &mut Cluster, host: usize) -> Option<&'static str> {
        let seen = cluster.observe(host);
        let may_matter = seen.is_primary || seen.is_in_sync() || host == SPARE;
        let (change, name) = match self.fencing(cluster, host) {
            _ if cluster.delayed.is_some() => return None,
            Some(Fencing::Exclude(generation)) => {
                (Change::Exclude { is_placed: generation == CURRENT }, "FAULT: its exclusion is delayed")
            }
            _ if !may_matter => return None,
            _ => (cluster.report(host), "FAULT: its report is delayed"),
        };
        cluster.delayed = Some((host, change));
        Some(name)
    }

    fn has_replacement(&self, cluster: &Cluster) -> bool {
        self.records.get(cluster.record).directives[SPARE].is_some()
    }

    /// `apply` also checks the source's latest report, which can be arbitrarily old here.
    fn replace(&mut self, cluster: &mut Cluster, host: usize) -> Option<&'static str> {
        if self.has_replacement(cluster) || cluster.placed == Some(host) {
            return None;
        }
        self.commit(cluster, host, Change::Replace).ok()?;
        Some("OPERATOR: its copy is replaced by one on c")
    }

    /// The operator gives up the writes that this copy lacks, and the other host, which runs no tasks.
    fn accept_loss(&mut self, cluster: &mut Cluster, host: usize) -> Option<&'static str> {
        let (seen, set) = (cluster.observe(host), &self.records.get(cluster.record).set);
        let is_idle = cluster.placed.is_none()
            && cluster
                .hosts
                .iter()
                .all(|it| it.holder.is_none() && it.lag.is_none_or(|lag| lag.placement.is_none()));
        let has_data = seen.disk.has_data() || set.copy_on(node(host))?.is_rolled_back;
        let has_data = has_data && cluster.drbd.0[host].stored.disk.has_data();
        if !(is_idle && set.is_initialized && has_data && seen.link != Link::Connected) {
            return None;
        }
        let resets_mark = set.copy_on(node(host))?.is_rolled_back;
        // `apply` acts on a report of the host's present session, which shows a rollback.
        if seen.is_rolled_back && !resets_mark {
            return None;
        }
        self.commit(cluster, host, Change::AcceptLoss).ok()?;
        // The other copy has the writes that this one has lost, and DRBD does not know of them.
        if cluster.drbd.0[host].stored.has_gap {
            for other in &mut cluster.drbd.0 {
                other.stored.has_gap = other.stored.history != History::Blank;
            }
        }
        let stored = &mut cluster.drbd.0[host].stored;
        (stored.has_all_writes, stored.has_gap) = (true, false);
        stored.has_old_mark &= !resets_mark;
        Some("OPERATOR: accepts a loss on this host")
    }

    /// The commands and the state of the old cluster are gone. Its primary may still write.
    fn recover(&mut self, cluster: &mut Cluster, backup: RecordId) -> Option<&'static str> {
        // Copies that were never in sync hold no data. After a recovery, the operator has to remove them.
        if cluster.drbd.0.iter().all(|it| it.stored.history == History::Blank) {
            return None;
        }
        if !self.has_replacement(cluster) {
            cluster.record = backup;
        }
        cluster.end_placement();
        cluster.delayed = None;
        for host in &mut cluster.hosts {
            host.lag = None;
            host.holder.take_if(|(_, phase)| *phase != Phase::Running);
        }
        self.commit(cluster, 0, Change::Recover).ok()?;
        Some("OPERATOR: recovers the cluster from a backup")
    }

    /// Lets every task write that can, and returns the violation in the resulting state.
    pub fn write_and_check(&self, cluster: &mut Cluster) -> Option<&'static str> {
        cluster.drbd.settle();
        for host in 0..HOSTS {
            if !matches!(cluster.drbd.0[host].disk, Disk::Diskless | Disk::Unknown | Disk::Consistent) {
                cluster.hosts[host].was_abandoned = false;
            }
            if cluster.hosts[host].holder.is_none() && self.flaw != Some(Flaw::ThawsWithoutHolder) {
                // Frozen tasks are killed with their holder.
                cluster.hosts[host].freeze = None;
            }
            let own = &cluster.drbd.0[host];
            if own.disk == Disk::Diskless && own.link != Link::Connected {
                // mkfs exits at its first I/O error.
                cluster.hosts[host].holder.take_if(|(_, phase)| *phase == Phase::Formatting);
            }
            let (Some((_, phase)), Some(stores)) = (cluster.hosts[host].holder, cluster.drbd.writes_to(host))
            else {
                continue;
            };
            for (copy, stores) in cluster.drbd.0.iter_mut().map(|it| &mut it.stored).zip(stores) {
                match phase {
                    Phase::Promoting | Phase::Promoted => {}
                    Phase::Formatting if !cluster.has_data => copy.has_all_writes = stores,
                    Phase::Formatting if stores && copy.has_all_writes => return Some(FORMATTED_AGAIN),
                    Phase::Formatting => {}
                    Phase::Running => copy.has_all_writes &= stores,
                }
            }
            cluster.has_data |= phase == Phase::Running;
        }
        let set = &self.records.get(cluster.record).set;
        let (mut is_kept, mut is_in_use) = (false, false);
        for (host, own) in cluster.drbd.0.iter().enumerate() {
            let copy = set.copy_on(node(host));
            if copy.is_some_and(|copy| copy.is_current()) && own.stored.history == History::Blank {
                return Some(EMPTY_IS_CURRENT);
            }
            is_in_use |= own.stored.has_all_writes && copy.is_some();
            // A host never deletes a copy that a recovered record does not know.
            let is_unrecorded = copy.is_none() && set.single_copy().is_some();
            is_kept |= own.stored.has_all_writes
                && (is_unrecorded || set.retired.iter().any(|id| id.node == node(host)));
        }
        match (is_in_use || !cluster.has_data, is_kept) {
            (false, false) => Some(LOST_WRITE),
            (false, true) => Some(ONLY_COPY_REPLACED),
            (true, _) => None,
        }
    }
}

pub const LOST_WRITE: &str = "no copy has all acknowledged writes";
pub const FORMATTED_AGAIN: &str = "a volume with data is formatted";
pub const EMPTY_IS_CURRENT: &str = "an empty copy is current, so the copy that it replaces is deleted";
/// A late record allows this after three faults. The copy is then kept, and the service waits.
pub const ONLY_COPY_REPLACED: &str = "the only copy with all acknowledged writes is replaced";
