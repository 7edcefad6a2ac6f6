//! Explores every state that a limited number of faults can reach, those with fewer faults first.

use std::collections::HashMap;
use std::collections::hash_map::Entry;
use std::fmt::Write as _;
use std::hash::{BuildHasher, BuildHasherDefault, Hasher};

use muster_core::volume::report::Disk;
use muster_core::volume::rules::Rules;

use super::Flaw;
use super::cluster::{CURRENT, Cluster, Host, Model, Next, Phase};
use super::drbd::{HOSTS, History};
use super::faults::{Fault, ONLY_COPY_REPLACED};
use super::record::{RecordId, Records, node};

/// The standard hasher would take most of the time.
#[derive(Default)]
pub struct FastHasher(u64);

impl Hasher for FastHasher {
    fn write(&mut self, bytes: &[u8]) {
        for chunk in bytes.chunks(8) {
            let word = chunk.iter().fold(1, |word: u64, byte| word.rotate_left(8) ^ u64::from(*byte));
            self.write_u64(word);
        }
    }

    fn write_u64(&mut self, word: u64) {
        let mixed = (self.0 ^ word).wrapping_add(1).wrapping_mul(0x9e37_79b9_7f4a_7c15);
        self.0 = mixed ^ (mixed >> 32);
    }

    fn write_usize(&mut self, word: usize) {
        self.write_u64(word as u64);
    }

    fn finish(&self) -> u64 {
        self.0
    }
}

pub type FastMap<K, V> = HashMap<K, V, BuildHasherDefault<FastHasher>>;

struct Visit {
    cluster: Cluster,
    parent: usize,
    host: usize,
    step: &'static str,
}

pub struct Violation {
    pub kind: &'static str,
    pub trace: String,
}

/// The faults of a search. Each can occur at any moment, or not at all.
#[derive(Clone, Copy, Debug)]
pub enum Faults<'a> {
    /// This number of faults of any kind, from the creation of the volume on.
    Any(usize),
    /// These faults in this order, once the service has written.
    Sequence(&'a [Fault]),
}

pub struct Search<R> {
    model: Model<R>,
    /// Whether [`ONLY_COPY_REPLACED`] is a violation.
    is_strict: bool,
    visits: Vec<Visit>,
    /// By the 64-bit hash of the state.
    positions: FastMap<u64, usize>,
    /// The steps without a fault, as the positions of their end and their start.
    edges: Vec<(u32, u32)>,
}

impl<R: Rules> Search<R> {
    pub fn run(flaw: Option<Flaw>, faults: Faults<'_>, is_strict: bool) -> Result<Self, Violation> {
        Self::run_with_copies(2, flaw, faults, is_strict)
    }

    /// The volume begins with so many copies.
    pub fn run_with_copies(
        copies: usize,
        flaw: Option<Flaw>,
        faults: Faults<'_>,
        is_strict: bool,
    ) -> Result<Self, Violation> {
        let mut search = Self {
            model: Model { records: Records::new(copies), flaw },
            is_strict,
            visits: vec![Visit { cluster: Model::<R>::start(), parent: 0, host: 0, step: "" }],
            positions: FastMap::default(),
            edges: Vec::new(),
        };
        search.explore(0)?;
        let (mut next, backups) = (Next::new(), search.backups());
        let (rounds, needs_data) = match faults {
            Faults::Any(count) => (vec![&Fault::ALL[..]; count], false),
            Faults::Sequence(faults) => (faults.chunks(1).collect(), true),
        };
        for round in rounds {
            let known = search.states();
            for from in 0..known {
                let cluster = search.visits[from].cluster;
                for fault in round.iter().filter(|_| cluster.has_data || !needs_data) {
                    search.model.inject(&cluster, *fault, &backups, &mut next);
                }
                search.visit(from, &mut next, false)?;
            }
            search.explore(known)?;
        }
        Ok(search)
    }

    pub fn states(&self) -> usize {
        self.visits.len()
    }

    /// Takes all steps without a fault, from the states at this and later positions.
    fn explore(&mut self, mut from: usize) -> Result<(), Violation> {
        let mut next = Next::new();
        while let Some(visit) = self.visits.get(from) {
            self.model.steps(&visit.cluster, &mut next);
            self.visit(from, &mut next, true)?;
            from += 1;
        }
        Ok(())
    }

    /// The records of a volume that is in use, and of a new one.
    fn backups(&self) -> Vec<RecordId> {
        let in_use = self.visits.iter().find(|visit| visit.cluster.has_data);
        vec![in_use.expect("the service starts").cluster.record, Records::<R>::FIRST]
    }

    fn visit(&mut self, parent: usize, next: &mut Next, is_step: bool) -> Result<(), Violation> {
        for (step, host, mut cluster) in next.drain(..) {
            let violation = self
                .model
                .write_and_check(&mut cluster)
                .filter(|kind| self.is_strict || *kind != ONLY_COPY_REPLACED);
            let hash = self.positions.hasher().hash_one(cluster);
            let position = match self.positions.entry(hash) {
                Entry::Occupied(known) if violation.is_none() => *known.get(),
                entry => {
                    self.visits.push(Visit { cluster, parent, host, step });
                    *entry.insert_entry(self.visits.len() - 1).get()
                }
            };
            if let Some(kind) = violation {
                return Err(Violation { kind, trace: self.trace(position) });
            }
            if is_step {
                self.edges.push((position.try_into().unwrap(), parent.try_into().unwrap()));
            }
        }
        Ok(())
    }

    /// The trace to a state from which the service cannot run on two current copies again, although no rule asks for an operator.
    pub fn stuck(&mut self) -> Option<String> {
        self.edges.sort_unstable();
        let mut recovers: Vec<bool> = self.visits.iter().map(|visit| self.is_final(&visit.cluster)).collect();
        let mut pending: Vec<u32> = (0..).zip(&recovers).filter(|(_, is)| **is).map(|(at, _)| at).collect();
        while let Some(end) = pending.pop() {
            let first = self.edges.partition_point(|edge| edge.0 < end);
            for (_, start) in self.edges[first..].iter().take_while(|edge| edge.0 == end) {
                if !std::mem::replace(&mut recovers[*start as usize], true) {
                    pending.push(*start);
                }
            }
        }
        recovers.iter().position(|recovers| !recovers).map(|position| self.trace(position))
    }

    fn is_final(&self, cluster: &Cluster) -> bool {
        let set = &self.model.records.get(cluster.record).set;
        let runs = |host: usize| {
            let own = cluster.hosts[host];
            own.holder == Some((CURRENT, Phase::Running)) && own.freeze.is_none()
        };
        if cluster.hosts.iter().any(Host::stays_frozen) {
            // The frozen host never becomes a secondary, so one copy has to do.
            return (0..HOSTS).any(|host| runs(host) && cluster.drbd.writes_to(host).is_some());
        }
        let serves = |host: usize| {
            runs(host) && cluster.drbd.partner(host).is_some() && cluster.observe(host).is_in_sync()
        };
        let copies =
            || (0..HOSTS).filter(|host| set.copy_on(node(*host)).is_some()).map(|host| &cluster.drbd.0[host]);
        // V10: DRBD cannot order two copies that have both changed.
        let is_split = set.current_count() == 0
            && copies().all(|it| matches!(it.stored.history, History::Changed | History::ChangedLater));
        // V9: the source of a replacement cannot prove that it has all writes.
        let lacks_source = !set.retired.is_empty()
            && copies()
                .all(|it| it.disk != Disk::UpToDate && !matches!(it.disk, Disk::Diskless | Disk::Unknown))
            && copies().any(|it| it.stored.history == History::Blank);
        // V16: after a recovery, an operator has to promote a single copy.
        let is_distrusted = set.is_initialized && set.single_copy().is_some_and(|copy| !copy.is_current());
        // V11: replacements are faults in this model.
        (set.current_count() == 2 && (0..HOSTS).any(serves))
            || is_distrusted
            || set.has_rollback()
            || is_split
            || lacks_source
    }

    fn trace(&self, end: usize) -> String {
        let mut path: Vec<usize> = std::iter::successors(Some(end), |at| Some(self.visits[*at].parent))
            .take_while(|at| *at != 0)
            .collect();
        path.reverse();
        // The creation of the volume is omitted, unless a fault occurs in it.
        let is_relevant =
            |at: &usize| self.visits[*at].cluster.has_data || self.visits[*at].step.contains(':');
        path.drain(..path.iter().position(is_relevant).unwrap_or(0));
        let mut trace = String::new();
        for visit in path.iter().map(|at| &self.visits[*at]) {
            let names = ["a", "b", "c"];
            let set = &self.model.records.get(visit.cluster.record).set;
            write!(trace, "  {}: {:<50}", names[visit.host], visit.step).unwrap();
            for (host, own) in visit.cluster.drbd.0.iter().enumerate() {
                let Some(copy) = set.copy_on(node(host)) else { continue };
                let role = if own.is_primary { " primary" } else { "" };
                let record = if copy.is_current() { "current" } else { "stale" };
                let writes = if own.stored.has_all_writes { "" } else { ", lacks writes" };
                write!(trace, " [{}{role} {:?}, {record}{writes}]", names[host], own.disk).unwrap();
            }
            trace.push('\n');
        }
        trace
    }
}
