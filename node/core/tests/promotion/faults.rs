//! Faults, and requests of operators.

use std::rc::Rc;
use std::time::Duration;

use muster_core::promotion::{Change, Context, Data, Member, MemberId, ReplicaSet};

use crate::database::{Disk, Flaw};
use crate::runner::Task;
use crate::world::{World, node_id, node_of};

/// The most read-only standbys, so that nodes are left for replacements.
const MAX_READ_ONLY: usize = 3;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Fault {
    /// The primary's task or its host crashes.
    KillPrimary,
    /// The primary's session is closed, but its server continues to run.
    IsolatePrimary,
    /// Any host crashes, or loses its session.
    LoseHost,
    RestartTask,
    /// An agent restarts from an older state.
    RestartAgent,
    /// A task restarts together with its agent.
    RestartBoth,
    Wipe,
    /// A data directory is replaced by a backup.
    Restore,
    RestorePrimary,
    /// An image of a disk is taken, or the disk returns to the time of its image.
    RollBackDisk,
    RollBackPrimaryDisk,
    /// A data directory is replaced by another database.
    ForeignData,
    /// A standby needs records that the primary has discarded.
    DiscardLog,
    /// A standby is promoted outside Muster, and its runner notices.
    PromoteByHand,
    /// Like `PromoteByHand`, but the runner does not notice.
    UnrecordedTimeline,
    Switchover,
    /// Pauses or resumes automatic failover.
    Pause,
    Reinit,
    /// Begins or ends the drain of a host.
    Drain,
    /// Restarts a standby, as a step of a rollout does.
    Restart,
    /// Changes `count` and `confirmed_by`.
    Reconfigure,
    /// The node of a member is added to the read-only standbys, or removed from them.
    ChangeKind,
    Replace,
    RemoveNode,
    /// Stops or starts the service.
    StopService,
    Promote,
    ForcePromotion,
    /// All ordinary members are lost, and a read-only standby is promoted.
    TakeOver,
    /// The cluster is recovered from a backup of its state.
    Recover,
    /// The service is healed, and a major upgrade is begun or finished.
    Upgrade,
    RollBack,
}

impl World {
    pub fn inject(&mut self, fault: Fault) {
        let placed: Vec<_> =
            self.set.members.keys().filter_map(|id| Some((*id, node_of(&self.set, *id)?))).collect();
        if placed.is_empty() {
            return;
        }
        let (member, mut index) = self.random.pick(&placed);
        if matches!(
            fault,
            Fault::KillPrimary | Fault::IsolatePrimary | Fault::RestorePrimary | Fault::RollBackPrimaryDisk
        ) {
            let Some(primary) = self.primary_node() else { return };
            index = primary;
        }
        note!(self, "FAULT {fault:?}, n{index}");
        match fault {
            Fault::KillPrimary if self.random.percent(25) => self.kill_task(index),
            Fault::KillPrimary => self.lose_host(index, false),
            Fault::IsolatePrimary => self.lose_host(index, true),
            Fault::LoseHost => {
                let survives = self.random.percent(50);
                self.lose_host(index, survives);
            }
            Fault::RestartTask => self.kill_task(index),
            Fault::RestartAgent => self.restart_agent(index),
            Fault::RestartBoth => {
                self.kill_task(index);
                self.restart_agent(index);
            }
            Fault::Recover => self.recover(),
            Fault::Drain => {
                self.nodes[index].is_drained = !self.nodes[index].is_drained;
                self.advance();
            }
            Fault::Restart => {
                if !self.set.is_primary(member)
                    && self.set.need_against_restart(&self.context(), member).is_none()
                {
                    self.stop_as_planned(index);
                }
            }
            Fault::Pause => self.request(|set, _| {
                set.is_paused = !set.is_paused;
                Ok(None)
            }),
            Fault::StopService => self.is_wanted = !self.is_wanted,
            Fault::Reconfigure => {
                let (count, confirmed_by) = self.random.pick(self.scenario.sizes);
                note!(self, "count {count}, confirmed_by {confirmed_by}");
                self.resize(count, confirmed_by);
                self.advance();
            }
            Fault::Switchover | Fault::Reinit | Fault::Replace | Fault::Promote | Fault::ForcePromotion => {
                self.operate(fault, member);
            }
            // Before the first promotion, these would remove the data to adopt or leave the choice of data to an operator.
            _ if !self.set.is_initialized() => {}
            Fault::ChangeKind => self.change_kind(member, index),
            Fault::TakeOver => self.take_over(),
            Fault::Upgrade => self.upgrade(),
            Fault::RollBack => self.roll_back(),
            Fault::RemoveNode => self.remove_node(index),
            Fault::PromoteByHand | Fault::UnrecordedTimeline => {
                self.promote_by_hand(index, fault == Fault::PromoteByHand)
            }
            Fault::DiscardLog => self.nodes[index].disk.is_stranded = self.leader(index).is_none(),
            Fault::RollBackDisk | Fault::RollBackPrimaryDisk => self.roll_back_disk(index),
            Fault::Wipe | Fault::Restore | Fault::RestorePrimary | Fault::ForeignData => {
                self.replace_data(fault, index)
            }
        }
    }

    pub fn request(
        &mut self,
        edit: impl FnOnce(&mut ReplicaSet, &Context) -> Result<Option<Change>, String>,
    ) {
        if let Err(refusal) = self.edit(edit) {
            note!(self, "refused: {refusal}");
        }
    }

    pub fn operate(&mut self, fault: Fault, member: MemberId) {
        let number = self.unique();
        match fault {
            Fault::Switchover => {
                let to = self.random.percent(50).then_some(member);
                self.request(|set, context| set.request_switchover(context, to).map(|_| None));
            }
            Fault::Reinit => {
                self.request(|set, context| set.request_reinit(context, member, number).map(|()| None))
            }
            Fault::Replace if self.set.is_initialized() => {
                let new = self.set.next_member;
                self.request(|set, context| set.request_replacement(context, member, None).map(|()| None));
                if self.set.next_member > new {
                    self.predecessors.insert(new, self.predecessors.get(&member).copied().unwrap_or(member));
                }
            }
            Fault::Promote | Fault::ForcePromotion => {
                self.promote_on_request(member, fault == Fault::ForcePromotion);
            }
            _ => {}
        }
    }

    fn change_kind(&mut self, member: MemberId, index: usize) {
        let delay = Duration::from_secs(self.random.pick(&[0, 60]));
        if self.read_only.remove(&index).is_none() && self.read_only.len() < MAX_READ_ONLY {
            self.read_only.insert(index, delay);
            if self.has(Flaw::KindChangedInPlace) && self.set.last_primary != Some(member) {
                let set = Rc::make_mut(&mut self.set);
                set.members.insert(
                    member,
                    Member { node: Some(node_id(index)), read_only: Some(delay), ..Member::default() },
                );
                for quorum in std::iter::once(&mut set.quorum).chain(&mut set.next_quorum) {
                    quorum.members.remove(&member);
                }
            }
        }
        note!(self, "read-only standbys: {:?}", self.read_only);
        self.advance();
    }

    /// Closes the host's session.
    pub fn lose_host(&mut self, index: usize, task_survives: bool) {
        if !task_survives {
            self.kill_task(index);
            self.nodes[index].placement = None;
        }
        self.nodes[index].lost_since.get_or_insert(self.now);
        self.advance();
    }

    /// Opens a new session for a lost host.
    pub fn return_host(&mut self, index: usize) {
        if !self.nodes[index].is_removed && self.nodes[index].lost_since.take().is_some() {
            note!(self, "n{index}: returns");
            self.nodes[index].session = self.unique();
            self.advance();
        }
    }

    fn remove_node(&mut self, index: usize) {
        if self.nodes.iter().all(|node| !node.is_removed) {
            self.nodes[index].is_removed = true;
            self.lose_host(index, false);
        }
    }

    fn restart_agent(&mut self, index: usize) {
        let node = &mut self.nodes[index];
        node.view = node.view.saturating_sub(self.random.below(40)).max(self.recovered.unwrap_or(0));
        node.pace.catch_up = self.random.pick(&[0, 0, 100]);
        if let Some(task) = &mut node.task {
            task.directed_at = None;
        }
    }

    /// The runner exits when its data is replaced, and the next one records a new copy.
    fn replace_data(&mut self, fault: Fault, index: usize) {
        let copy = if self.has(Flaw::UnnoticedRestore) { self.nodes[index].disk.copy } else { self.unique() };
        let disk = match fault {
            Fault::Wipe => Disk::new(copy, Data::Empty, Vec::new()),
            Fault::ForeignData => Disk::new(copy, Data::Foreign, Vec::new()),
            _ if self.backups.is_empty() => return,
            _ => Disk::new(copy, Data::Present, self.backups[self.random.below(self.backups.len())].clone()),
        };
        self.kill_task(index);
        self.nodes[index].disk = disk;
    }

    /// An image is restored only if the state has recorded a later mark; P7 does not cover a younger one.
    fn roll_back_disk(&mut self, index: usize) {
        let member = self.set.member_on(node_id(index)).and_then(|id| self.set.members.get(&id));
        let recorded = member.and_then(|member| member.report.disk_mark).unwrap_or_default();
        let node = &mut self.nodes[index];
        let image = node
            .image
            .take()
            .filter(|image| image.copy == node.disk.copy)
            .unwrap_or_else(|| node.disk.clone());
        if image.copy == recorded.copy && image.count < recorded.count {
            self.kill_task(index);
            self.nodes[index].disk = image;
            note!(self, "n{index}: the disk returns to {}", self.nodes[index].disk);
        } else {
            node.image = Some(image);
        }
    }

    /// Restores an earlier set, once in a run.
    fn recover(&mut self) {
        let revision = self.random.below(self.history.len());
        if self.hides_takeover(revision) {
            return;
        }
        let backup = Rc::clone(&self.history[revision]);
        // P1 has only the recorded hosts to ask whether the data was created, so the backup must know those of the first copies.
        let nodes =
            |set: &ReplicaSet| set.members.iter().map(|(id, member)| (*id, member.node)).collect::<Vec<_>>();
        if self.recovered.is_none() && (backup.is_initialized() || nodes(&backup) == nodes(&self.set)) {
            self.restore_set(backup);
        }
    }

    /// All sessions end. A standby that has carried out its directive may continue to run.
    pub fn restore_set(&mut self, backup: Rc<ReplicaSet>) {
        for index in 0..self.nodes.len() {
            let is_idle = |task: &Task| task.inbox.is_none() && task.instance.next().is_none();
            let is_standby =
                self.leader(index).is_none() && self.nodes[index].task.as_ref().is_some_and(is_idle);
            if !is_standby || self.nodes[index].side != backup.id || self.random.percent(50) {
                self.kill_task(index);
                self.nodes[index].placement = None;
            }
            (self.nodes[index].session, self.nodes[index].view) = (self.unique(), self.history.len());
        }
        self.network.clear();
        (self.set, self.recovered) = (backup, Some(self.history.len()));
        note!(self, "the set is restored at timeline {}", self.set.timeline);
        if !self.has(Flaw::TrustedBackup) {
            Rc::make_mut(&mut self.set).distrust(self.now);
        }
        self.note_recovery();
        self.advance();
    }
}
