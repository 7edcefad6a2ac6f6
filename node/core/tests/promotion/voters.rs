//! LEASES.md R27: a model of Raft with three voters, in which the disk of one returns to an earlier time. It runs the production
//! [`Recovery`], and visits every order of steps. It assumes that the voter detects the rollback before its first vote.

use std::collections::{BTreeSet, HashSet};
use std::sync::LazyLock;

use muster_core::voter_rollback::{LogPosition, Recovery, Stored};

const VOTERS: u64 = 3;
const MAX_TERM: u64 = 3;
/// Three entries take a minute.
static MAX_ENTRIES: LazyLock<usize> =
    LazyLock::new(|| if std::env::var_os("MUSTER_LONG").is_some() { 3 } else { 2 });
/// The voter whose disk is rolled back.
const RESTORED: u64 = 0;

const LOST_ENTRY: &str = "a committed entry is replaced";
const TWO_LEADERS: &str = "a term has two leaders";

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Flaw {
    IgnoresRollback,
    VotesForAnyone,
    FollowsAnyLeader,
    EndsAtFirstEntry,
}

#[derive(Clone, Default, PartialEq, Eq, Hash)]
struct Voter {
    term: u64,
    /// The term of each entry.
    log: Vec<u64>,
    /// On a leader: its commit position.
    leading: Option<LogPosition>,
}

fn last(log: &[u64]) -> LogPosition {
    (log.last().copied().unwrap_or(0), log.len() as u64)
}

impl Voter {
    fn stored(&self) -> Stored {
        Stored { term: self.term, log: last(&self.log) }
    }
}

#[derive(Clone, Default, PartialEq, Eq, Hash)]
struct Cluster {
    voters: [Voter; 3],
    was_restored: bool,
    recovery: Option<Recovery>,
    /// Known only to the model.
    committed: Vec<u64>,
    elected_terms: BTreeSet<u64>,
}

type Step = Result<Option<Cluster>, &'static str>;

impl Cluster {
    fn voter(&mut self, id: u64) -> &mut Voter {
        &mut self.voters[usize::try_from(id).unwrap()]
    }

    fn elect(mut self, candidate: u64, voter: u64, flaw: Option<Flaw>) -> Step {
        let (own, other) = (self.voter(candidate).stored(), self.voter(voter).stored());
        // A voter learns of a higher term from a refusal.
        let claim = Stored { term: own.term.max(other.term) + 1, log: own.log };
        let abstains = [candidate, voter].contains(&RESTORED)
            && flaw != Some(Flaw::VotesForAnyone)
            && self.recovery.as_ref().is_some_and(|recovery| !recovery.may_vote_for(candidate, claim));
        if abstains || claim.term > MAX_TERM || own.log < other.log {
            return Ok(None);
        }
        if !self.elected_terms.insert(claim.term) {
            return Err(TWO_LEADERS);
        }
        (self.voter(voter).term, self.voter(voter).leading) = (claim.term, None);
        (self.voter(candidate).term, self.voter(candidate).leading) = (claim.term, Some((0, 0)));
        self.recovery.take_if(|_| candidate == RESTORED);
        Ok(Some(self))
    }

    fn write(mut self, leader: u64) -> Option<Self> {
        let leader = self.voter(leader);
        leader.leading.filter(|_| leader.log.len() < *MAX_ENTRIES)?;
        leader.log.push(leader.term);
        Some(self)
    }

    /// Sends the next entry that the follower lacks, or a heartbeat.
    fn replicate(mut self, from: u64, to: u64, flaw: Option<Flaw>) -> Step {
        let leader = self.voter(from).clone();
        let Some(committed) = leader.leading else { return Ok(None) };
        let recovery = self.recovery.as_mut().filter(|_| to == RESTORED);
        let is_admitted = recovery.is_none_or(|recovery| recovery.admit(from, leader.term, committed));
        let follower = self.voter(to);
        if follower.term > leader.term || !(is_admitted || flaw == Some(Flaw::FollowsAnyLeader)) {
            return Ok(Some(self));
        }
        (follower.term, follower.leading) = (leader.term, None);
        let shared = follower.log.iter().zip(&leader.log).take_while(|(own, sent)| own == sent).count();
        let matched = &leader.log[..leader.log.len().min(shared + 1)];
        if shared < matched.len() {
            follower.log = matched.to_vec();
        }
        self.recovery.take_if(|recovery| {
            to == RESTORED && (recovery.ends_at(last(matched)) || flaw == Some(Flaw::EndsAtFirstEntry))
        });
        if matched.last() == Some(&leader.term) {
            self.voter(from).leading = Some(committed.max(last(matched)));
            if matched.starts_with(&self.committed) {
                self.committed = matched.to_vec();
            } else if !self.committed.starts_with(matched) {
                return Err(LOST_ENTRY);
            }
        }
        Ok(Some(self))
    }

    fn hear(mut self, voter: u64) -> Option<Self> {
        let shown = self.voter(voter).stored();
        self.recovery.as_mut().filter(|_| voter != RESTORED)?.hear(voter, shown);
        Some(self)
    }

    fn restore(mut self, term: u64, entries: usize, flaw: Option<Flaw>) -> Option<Self> {
        let known = self.voter(RESTORED).stored();
        let image = Voter { term, log: self.voter(RESTORED).log.get(..entries)?.to_vec(), leading: None };
        let is_earlier =
            (last(&image.log).0..=known.term).contains(&term) && image.stored().is_rollback_of(known);
        if std::mem::replace(&mut self.was_restored, true) || !is_earlier {
            return None;
        }
        *self.voter(RESTORED) = image;
        self.recovery = (flaw != Some(Flaw::IgnoresRollback))
            .then(|| Recovery::new(RESTORED, vec![(0..VOTERS).collect()]));
        Some(self)
    }

    fn successors(&self, flaw: Option<Flaw>) -> Result<Vec<Self>, &'static str> {
        let mut next = Vec::new();
        for one in 0..VOTERS {
            next.extend(self.clone().write(one).into_iter().chain(self.clone().hear(one)));
            for other in (0..VOTERS).filter(|other| *other != one) {
                next.extend(self.clone().elect(one, other, flaw)?);
                next.extend(self.clone().replicate(one, other, flaw)?);
            }
        }
        for term in (0..=MAX_TERM).filter(|_| !self.was_restored) {
            next.extend((0..=*MAX_ENTRIES).filter_map(|entries| self.clone().restore(term, entries, flaw)));
        }
        Ok(next)
    }
}

/// Returns all states, or the first violation.
fn search(flaw: Option<Flaw>) -> Result<HashSet<Cluster>, &'static str> {
    let (mut seen, mut open) = (HashSet::new(), vec![Cluster::default()]);
    while let Some(cluster) = open.pop() {
        open.extend(cluster.successors(flaw)?.into_iter().filter(|next| seen.insert(next.clone())));
    }
    Ok(seen)
}

#[test]
fn a_restored_voter_loses_no_committed_entry_and_recovers() {
    let states = search(None).unwrap();
    println!("{} states", states.len());
    assert!(
        states
            .iter()
            .any(|it| it.was_restored && it.recovery.is_none() && it.committed.len() == *MAX_ENTRIES)
    );
}

#[test]
fn every_mutant_is_caught() {
    for flaw in [Flaw::IgnoresRollback, Flaw::VotesForAnyone, Flaw::FollowsAnyLeader, Flaw::EndsAtFirstEntry]
    {
        let violation = search(Some(flaw)).err().unwrap_or_else(|| panic!("{flaw:?} is not caught"));
        println!("{flaw:?}: {violation}");
    }
}
