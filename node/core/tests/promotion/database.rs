//! A database with synchronous replication. Its data is a log of records, and a record's index is its offset.
//!
//! It protects itself as little as a real one may: a standby trusts the primary that it was told to follow, and a primary
//! remembers confirmations after a standby has disconnected.

use std::collections::BTreeMap;
use std::fmt;

use muster_core::promotion::instance::{Sample, Step};
use muster_core::promotion::notes::{Notes, Verdict};
use muster_core::promotion::{Data, Directive, MemberId, Order, Position, Quorum, is_prefix};

use crate::world::World;

/// The most writes on one timeline that are not acknowledged.
const MAX_WAITING_WRITES: usize = 6;

/// A violation of the contract between Muster and a database, its driver or its operator.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Flaw {
    /// P2: a promotion takes the next number after that of its own log.
    TwinTimelines,
    /// P2: a standby reports the timeline that it was told to follow.
    TimelineFromFollow,
    /// P2: the timeline is written to a table after clients can already write.
    TimelineInTable,
    /// P4: the response omits records that are received but not replayed.
    ResponseBeforeReplay,
    /// P4: the standby continues to receive after its response.
    StillReceiving,
    /// P7: restored data keeps the identity of the copy that it replaces.
    UnnoticedRestore,
    /// P7: the runner does not compare the counter on its disk with the state.
    UnnoticedRollback,
    /// P7: restarts lose records, but `resync_after_restart` is not set.
    UndeclaredVolatility,
    /// P7, P10: the barrier is a position that was read before it was requested.
    StaleBarrier,
    /// P10: the primary reports the barrier without having applied the quorum.
    QuorumNotApplied,
    /// P11: a replacement confirms under the name of its predecessor.
    SameName,
    /// A set that was restored from a backup is taken to be current.
    TrustedBackup,
    /// P12: a copy is not marked after it was promoted by hand, so only its timeline number could show it.
    UnnoticedPromotion,
    /// P12: a standby is trusted after it has received the records of a copy that was promoted by hand.
    UnnoticedForeignRecords,
    /// P13: a copy that missed the election after a recovery is trusted.
    UnnoticedRecovery,
    /// P14: the primary accepts the confirmations of any standby.
    ReadOnlyConfirms,
    /// P14: a member becomes a read-only standby under its own number, and leaves the quorum at once.
    KindChangedInPlace,
    /// P14: the promotion of a read-only standby uses up no member number.
    UnmarkedTakeover,
    /// P15: the old version keeps serving clients while its data is converted.
    ConvertedWhileServing,
    /// P15: the conversion leaves no mark in the old data.
    UnmarkedOldData,
    /// P17: the bound is the position of the replay, not the end of the log.
    BoundOfReplay,
    /// P17: the standby continues to receive after it has reported its bound.
    BoundWhileReceiving,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Record {
    pub id: u64,
    /// The timeline in the position of a log that ends here.
    pub label: u64,
    pub is_write: bool,
}

#[derive(Clone, Default)]
pub struct Disk {
    pub copy: u64,
    /// The counter of [`muster_core::promotion::DiskMark`].
    pub count: u64,
    pub data: Data,
    pub log: Vec<Record>,
    /// The number of records that are applied. Only those survive a restart of a volatile database.
    pub durable: usize,
    /// The timeline of the last `Follow`.
    pub followed: u64,
    /// Whether the primary has discarded records that this copy needs.
    pub is_stranded: bool,
    /// Whether an administrator has made the data writable since the runner last started it.
    pub has_left_recovery: bool,
    pub notes: Notes,
}

impl Disk {
    pub fn new(copy: u64, data: Data, log: Vec<Record>) -> Self {
        Self { copy, data, durable: log.len(), log, ..Self::default() }
    }
}

impl fmt::Display for Disk {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "copy {}, {:?}, {} records ending with", self.copy, self.data, self.log.len())?;
        let tail = &self.log[self.log.len().saturating_sub(6)..];
        tail.iter().try_for_each(|r| write!(f, " {}:{}{}", r.label, if r.is_write { "w" } else { "p" }, r.id))
    }
}

pub enum Server {
    Detached,
    /// It connects to the server on a node, in which it expects the primary of a timeline.
    Standby {
        node: usize,
        timeline: u64,
    },
    Primary(Leader),
}

pub struct Leader {
    pub timeline: u64,
    quorum: Quorum,
    /// The length of the log that each standby has confirmed.
    confirmed: BTreeMap<MemberId, usize>,
    /// The length of the log after the promotion.
    start: usize,
    /// The length of the log that is acknowledged.
    acknowledged: usize,
}

impl World {
    pub fn install_database_to_adopt(&mut self, index: usize) {
        let log: Vec<_> = (0..3).map(|_| Record { id: self.unique(), label: 4, is_write: true }).collect();
        self.promise(0, &log, 0);
        self.nodes[index].disk = Disk::new(0, Data::Foreign, log);
    }

    fn server(&self, index: usize) -> Option<&Server> {
        self.nodes[index].task.as_ref()?.server.as_ref()
    }

    pub fn leader(&self, index: usize) -> Option<&Leader> {
        if let Server::Primary(leader) = self.server(index)? { Some(leader) } else { None }
    }

    fn leader_mut(&mut self, index: usize) -> Option<&mut Leader> {
        let server = self.nodes[index].task.as_mut()?.server.as_mut()?;
        if let Server::Primary(leader) = server { Some(leader) } else { None }
    }

    /// The position after the first `length` records.
    fn position(&self, index: usize, length: usize) -> Position {
        let disk = &self.nodes[index].disk;
        let followed = if self.has(Flaw::TimelineFromFollow) { disk.followed } else { 0 };
        Position { timeline: disk.log[length - 1].label.max(followed), offset: length as u64 }
    }

    /// Carries out a step. Returns `None` if it fails, and otherwise the position that it yields.
    pub fn perform(&mut self, index: usize, step: Step, directive: &Directive) -> Option<Option<Position>> {
        if self.has(Flaw::UnnoticedRecovery) && self.nodes[index].disk.data == Data::Present {
            self.nodes[index].disk.notes.incarnation = 0;
        }
        let disk = &mut self.nodes[index].disk;
        match disk.notes.begin(step, directive, disk.data, disk.has_left_recovery) {
            Verdict::Proceed => {}
            Verdict::ChooseAgain => return None,
            Verdict::Exit => {
                self.kill_task(index);
                return None;
            }
        }
        let result = self.change_data(index, step, directive)?;
        let response = result.filter(|_| step == Step::Detach && !self.has(Flaw::UnnoticedForeignRecords));
        let disk = &mut self.nodes[index].disk;
        if let Some(position) = response {
            disk.notes.check_response(position);
        }
        disk.has_left_recovery &= step != Step::Start;
        disk.notes.finish(step, directive);
        Some(result)
    }

    /// Gives a node new data, as a step of its runner does.
    fn install(&mut self, index: usize, new: Disk) {
        let disk = &mut self.nodes[index].disk;
        *disk = Disk { notes: disk.notes.for_new_data(), count: disk.count, ..new };
    }

    /// An administrator makes a standby writable and writes to it. Its task then exits.
    pub fn promote_by_hand(&mut self, index: usize, is_marked: bool) {
        if self.leader(index).is_some() || self.nodes[index].disk.data != Data::Present {
            return;
        }
        self.kill_task(index);
        let last = self.nodes[index].disk.log.last().unwrap().label;
        // Without the mark, only a number that the set never reaches shows the difference.
        let label = if is_marked {
            last + self.random.pick(&[0, 1])
        } else {
            self.set.timeline + 1000 * self.unique()
        };
        (0..self.random.pick(&[1, 9])).for_each(|_| self.append(index, label, true));
        if is_marked && !self.has(Flaw::UnnoticedPromotion) {
            let disk = &mut self.nodes[index].disk;
            disk.has_left_recovery = true;
            // That is no evidence unless the runner last started a standby. The database is then assumed to report its own records.
            if !disk.notes.is_standby {
                disk.notes.distrust("it has records of its own");
            }
        }
    }

    fn change_data(&mut self, index: usize, step: Step, directive: &Directive) -> Option<Option<Position>> {
        match step {
            Step::Create => {
                self.note_creation();
                let id = self.unique();
                let log = vec![Record { id, label: 0, is_write: false }];
                self.install(index, Disk::new(id, Data::Present, log));
            }
            Step::Adopt => {
                (self.nodes[index].disk.copy, self.nodes[index].disk.data) = (self.unique(), Data::Present)
            }
            Step::Start => self.task(index).server = Some(Server::Detached),
            Step::Detach if directive.delay().is_some() => {
                self.task(index).server = Some(Server::Detached);
                return Some(Some(self.replay_some(index)));
            }
            Step::Detach => return Some(Some(self.detach(index))),
            Step::Rewind | Step::Copy => self.resync(index, step)?,
            Step::Follow => {
                let node = self.task(index).upstream?;
                self.discard_unapplied(index, directive)?;
                self.task(index).server = Some(Server::Standby { node, timeline: directive.timeline });
                self.nodes[index].disk.followed = directive.timeline;
            }
            Step::Promote => self.promote(index, directive),
            Step::Barrier => return Some(Some(self.barrier(index, directive))),
            Step::Upgrade => self.stop_for_upgrade(index, directive),
            Step::Exit => {}
        }
        Some(None)
    }

    /// P17: returns the end of the log of a standby that cannot replay it.
    pub fn stop_receiving(&mut self, index: usize) -> Position {
        if !self.has(Flaw::BoundWhileReceiving) {
            self.task(index).server = Some(Server::Detached);
        }
        let disk = &self.nodes[index].disk;
        let length = if self.has(Flaw::BoundOfReplay) { disk.durable } else { disk.log.len() };
        self.position(index, length)
    }

    fn detach(&mut self, index: usize) -> Position {
        if !self.has(Flaw::StillReceiving) {
            self.task(index).server = Some(Server::Detached);
        }
        let length = self.nodes[index].disk.log.len();
        self.nodes[index].disk.durable = length;
        let unreplayed =
            if self.has(Flaw::ResponseBeforeReplay) { self.random.below(length.min(4)) } else { 0 };
        self.position(index, length - unreplayed)
    }

    /// A delayed standby continues to apply records after its response. Returns the position of the last one.
    fn replay_some(&mut self, index: usize) -> Position {
        let disk = &mut self.nodes[index].disk;
        disk.durable = disk.log.len().min(disk.durable + self.random.below(4));
        self.position(index, self.nodes[index].disk.durable)
    }

    /// A delayed standby discards the records of an abandoned history. That fails if it has applied one of them.
    fn discard_unapplied(&mut self, index: usize, directive: &Directive) -> Option<()> {
        let is_delayed = directive.delay().is_some() && self.nodes[index].disk.data == Data::Present;
        let (Order::Follow { forks, .. }, true) = (&directive.order, is_delayed) else { return Some(()) };
        let applied = self.replay_some(index);
        let is_kept =
            |at: Position| at.timeline == applied.timeline && is_prefix(at, directive.timeline, forks);
        let length =
            (1..=self.nodes[index].disk.log.len()).rfind(|length| is_kept(self.position(index, *length)));
        self.nodes[index].disk.log.truncate(length.filter(|_| is_kept(applied))?);
        Some(())
    }

    fn resync(&mut self, index: usize, step: Step) -> Option<()> {
        self.task(index).server = None;
        let source = self.task(index).upstream?;
        self.leader(source).filter(|_| self.nodes[source].side == self.nodes[index].side)?;
        let mut log = self.nodes[source].disk.log.clone();
        if step == Step::Rewind {
            let common = log.iter().zip(&self.nodes[index].disk.log).take_while(|(a, b)| a == b).count();
            log.truncate(common.max(1));
        } else {
            // The primary has continued to write while it was copied.
            log.truncate(log.len() - self.random.below(log.len().min(4)));
        }
        let copy = self.unique();
        self.install(index, Disk::new(copy, Data::Partial, log));
        Some(())
    }

    fn promote(&mut self, index: usize, directive: &Directive) {
        if self.leader(index).is_some() {
            return;
        }
        let last = self.nodes[index].disk.log.last().unwrap().label;
        let label = match self.variant.flaw {
            Some(Flaw::TwinTimelines) => last + 1,
            Some(Flaw::TimelineInTable) => last,
            _ => directive.timeline,
        };
        self.append(index, label, false);
        self.nodes[index].disk.is_stranded = false;
        let start = self.nodes[index].disk.log.len();
        self.task(index).server = Some(Server::Primary(Leader {
            timeline: directive.timeline,
            quorum: directive.quorum.clone(),
            confirmed: BTreeMap::new(),
            start,
            acknowledged: start,
        }));
        self.note_promotion(index, directive.timeline);
    }

    fn barrier(&mut self, index: usize, directive: &Directive) -> Position {
        if self.has(Flaw::TimelineInTable) {
            self.append(index, directive.timeline, false);
        }
        if !self.has(Flaw::QuorumNotApplied) {
            self.leader_mut(index).unwrap().quorum = directive.quorum.clone();
            self.acknowledge(index);
        }
        let (start, end) = (self.leader(index).unwrap().start, self.nodes[index].disk.log.len());
        self.position(index, if self.has(Flaw::StaleBarrier) { start } else { end })
    }

    fn append(&mut self, index: usize, label: u64, is_write: bool) {
        let id = self.unique();
        let disk = &mut self.nodes[index].disk;
        disk.log.push(Record { id, label, is_write });
        disk.durable = disk.log.len();
    }

    /// A client writes to any server that accepts writes, whether or not Muster sends clients to it.
    pub fn write(&mut self, index: usize) {
        let log = &self.nodes[index].disk.log;
        let has_room = |leader: &Leader| log.len() < leader.acknowledged + MAX_WAITING_WRITES;
        if self.leader(index).is_some_and(has_room) && !self.is_spared(index) {
            self.append(index, log.last().unwrap().label, true);
            self.acknowledge(index);
        }
    }

    /// The name under which a member confirms.
    fn name(&self, member: MemberId) -> MemberId {
        self.predecessors.get(&member).copied().filter(|_| self.has(Flaw::SameName)).unwrap_or(member)
    }

    fn acknowledge(&mut self, index: usize) {
        let Some(leader) = self.leader(index) else { return };
        let log = &self.nodes[index].disk.log;
        let confirmed = |id: &MemberId| leader.confirmed.get(&self.name(*id)).copied();
        let others = leader
            .confirmed
            .keys()
            .filter(|id| self.has(Flaw::ReadOnlyConfirms) && self.set.is_read_only(**id));
        let mut lengths: Vec<_> =
            leader.quorum.members.iter().chain(others).filter_map(confirmed).chain([log.len()]).collect();
        lengths.sort_unstable();
        let length = lengths.iter().rev().nth(leader.quorum.confirmed_by as usize).copied().unwrap_or(0);
        let (timeline, from) = (leader.timeline, leader.acknowledged);
        let Some(end) = (from..length.min(log.len())).rfind(|at| log[*at].is_write).map(|at| at + 1) else {
            return;
        };
        // A client that has a write acknowledged also relies on all rows before it.
        let (skipped, log) = (if from == leader.start { 0 } else { from }, log[..end].to_vec());
        self.leader_mut(index).unwrap().acknowledged = end;
        note!(
            self,
            "n{index}: acknowledges {end} records, up to w{}, on timeline {timeline}",
            log[end - 1].id
        );
        self.note_acknowledgement(timeline, log[end - 1]);
        self.promise(timeline, &log, skipped);
    }

    /// The node from which a standby can receive. It compares the logs only if that is not the primary that it expects.
    fn source(&self, index: usize) -> Option<usize> {
        let Server::Standby { node, timeline } = *self.server(index)? else { return None };
        // Another major version has another system identifier.
        self.server(node).filter(|_| self.nodes[node].side == self.nodes[index].side)?;
        let (own, theirs) = (&self.nodes[index].disk, &self.nodes[node].disk);
        let is_expected = self.leader(node).is_some_and(|leader| leader.timeline == timeline);
        let is_prefix = || theirs.log.get(own.log.len() - 1) == own.log.last();
        (self.nodes[index].pace.is_connected && !own.is_stranded && (is_expected || is_prefix()))
            .then_some(node)
    }

    /// Receives up to `limit` records, and confirms the whole log.
    pub fn receive(&mut self, index: usize, limit: usize) {
        let Some(source) = self.source(index) else { return };
        let had = self.nodes[index].disk.log.len();
        let new: Vec<_> = self.nodes[source].disk.log.iter().skip(had).take(limit).copied().collect();
        let length = had + new.len();
        self.nodes[index].disk.log.extend(new);
        if length > had {
            note!(self, "n{index}: has {length} records from n{source}");
        }
        let member = self.task(index).member;
        let name = self.name(member);
        let Some(leader) = self.leader_mut(source) else { return };
        let confirmed = leader.confirmed.entry(name).or_default();
        if length > *confirmed {
            *confirmed = length;
            self.acknowledge(source);
        }
    }

    /// The first part of a graceful shutdown.
    pub fn send_whole_log(&mut self, index: usize) {
        for standby in 0..self.nodes.len() {
            if self.source(standby) == Some(index) {
                self.receive(standby, usize::MAX);
            }
        }
    }

    pub fn sample(&self, index: usize) -> Sample {
        let disk = &self.nodes[index].disk;
        let connected = (0..self.nodes.len()).filter(|standby| self.source(*standby) == Some(index));
        let members = connected.filter_map(|standby| Some((self.nodes[standby].task.as_ref()?.member, 0)));
        Sample {
            position: Some(self.position(index, disk.log.len())),
            is_streaming: self.source(index).is_some(),
            needs_copy: disk.is_stranded,
            is_source: self.leader(index).is_some(),
            // Role commands, which the volatile databases use, cannot list the standbys.
            standbys: (self.leader(index).is_some() && !self.scenario.is_volatile).then(|| members.collect()),
            pending_restart: Vec::new(),
            slots: None,
        }
    }
}
