//! Reads and creates the Raft files of a member whose agent is stopped, for disaster recovery (LEASES.md R17).

use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;
use std::sync::Arc;

use bytes::Bytes;
use muster_core::event::Event;
use muster_core::id::{NodeId, NodeName, Revision};
use muster_core::state::State;
use muster_proto::v1;
use muster_storage::Position;
use muster_storage::log::{Completion, EntryLog, Log, StoredVote};
use muster_storage::seal::SealingKey;
use muster_storage::snapshot::{SNAPSHOT_FORMAT, SnapshotFile, Snapshots};
use muster_wire::{SessionKeys, StateReader};
use openraft::EntryPayload;
use prost::Message;

use super::{LOG_DIRECTORY, SNAPSHOT_DIRECTORY, StartError, wire};

/// The maximum size of the entries that are in memory at once.
const READ_BATCH_BYTES: usize = 8 << 20;
/// The term of a recovered cluster's snapshot. The incarnation separates it from the terms of the old cluster.
const FIRST_TERM: u64 = 1;

/// The hosts and voters that may make up a cluster.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct KnownHosts {
    /// The addresses of each host.
    pub hosts: BTreeMap<NodeName, Vec<String>>,
    /// Every voter set that may be in force.
    pub voters: Vec<BTreeSet<NodeName>>,
}

impl KnownHosts {
    /// Adds the nodes and voters of a state, and those for which its unfinished recovery waits.
    pub fn add(&mut self, state: &State) {
        let nodes = state.nodes.values();
        self.hosts.extend(nodes.map(|node| (node.name.clone(), node.description.addresses.clone())));

        let names = |ids: &BTreeSet<NodeId>| {
            ids.iter().filter_map(|id| state.nodes.get(id)).map(|node| node.name.clone()).collect()
        };
        let mut sets: Vec<BTreeSet<NodeName>> = state.membership.configs.iter().map(names).collect();
        if let Some(restore) = &state.restore
            && state.is_held()
        {
            for name in restore.unknown_hosts() {
                self.hosts.entry(name.clone()).or_insert_with(|| restore.hosts[name].addresses.clone());
            }
            sets.extend(restore.old_voters.iter().cloned());
        }

        for set in sets {
            if !set.is_empty() && !self.voters.contains(&set) {
                self.voters.push(set);
            }
        }
    }
}

/// The result of applying a member's whole log.
#[derive(Debug)]
pub struct Replayed {
    /// The state after the last entry.
    pub state: State,
    /// The last entry.
    pub last: Position,
    /// The hosts and voters from the last entry that is known to be committed onwards.
    pub known: KnownHosts,
}

/// Applies the snapshot and the whole log in `directory`. Entries that are not known to be committed are included, because
/// the lost leader may have acknowledged them. Returns `None` if the node has no log. Blocks.
///
/// # Errors
/// [`StartError`] if a file is damaged or has a newer format.
pub fn replay(directory: &Path, key: Arc<SealingKey>) -> Result<Option<Replayed>, StartError> {
    replay_with(directory, key, |_, _| ())
}

/// Like [`replay`], and passes the state and the events to `after_entry` after each entry.
///
/// # Errors
/// As [`replay`].
pub fn replay_with(
    directory: &Path,
    key: Arc<SealingKey>,
    mut after_entry: impl FnMut(&mut State, &[Event]),
) -> Result<Option<Replayed>, StartError> {
    let log = Log::open(&directory.join(LOG_DIRECTORY))?;
    let stored = log.state().map_err(StartError::Read)?;
    let snapshot = Snapshots::open(&directory.join(SNAPSHOT_DIRECTORY), key)?.newest_usable(stored.purged)?;
    let mut state = snapshot.as_deref().map(read_snapshot).transpose()?.unwrap_or_default();
    let mut last = snapshot.and_then(|snapshot| snapshot.position());
    let mut known = KnownHosts::default();
    loop {
        let next = last.map_or(0, |last| last.index + 1);
        let batch = log.read(next..u64::MAX, READ_BATCH_BYTES).map_err(StartError::Read)?;
        if batch.is_empty() {
            break;
        }
        for (at, content) in batch {
            // A crash can leave entries of an older leader behind an installed snapshot.
            if last.is_some_and(|last| at.term < last.term) {
                return Ok(finish(state, last, known));
            }
            if stored.committed.is_none_or(|committed| at.index > committed.index) {
                known.add(&state);
            }
            let events = apply(&mut state, at, content)?;
            after_entry(&mut state, &events);
            last = Some(at);
        }
    }
    Ok(finish(state, last, known))
}

fn finish(state: State, last: Option<Position>, mut known: KnownHosts) -> Option<Replayed> {
    known.add(&state);
    let last = last?;
    if state.cluster.is_some() { Some(Replayed { state, last, known }) } else { None }
}

fn unusable(error: impl std::fmt::Display) -> StartError {
    StartError::Restore { detail: error.to_string() }
}

fn read_snapshot(snapshot: &SnapshotFile) -> Result<State, StartError> {
    let mut records = snapshot.records()?;
    let mut reader = StateReader::new();
    while let Some(bytes) = records.next()? {
        reader.push(v1::StateRecord::decode(bytes).map_err(unusable)?).map_err(unusable)?;
    }
    reader.finish().map_err(unusable)
}

fn apply(state: &mut State, at: Position, content: Bytes) -> Result<Vec<Event>, StartError> {
    let unknown = |error: &dyn std::fmt::Display| {
        unusable(format!("log entry {}: {error}; install the version of Muster that wrote it", at.index))
    };
    let revision = Revision(at.index);
    Ok(match wire::entry_from_disk(at, content).map_err(|error| unknown(&error))?.payload {
        EntryPayload::Blank => {
            state.apply_blank(revision);
            Vec::new()
        }
        EntryPayload::Normal(command) => {
            let proposal = muster_wire::decode_proposal(&command.0).map_err(|error| unknown(&error))?;
            state.apply(revision, &proposal).events
        }
        EntryPayload::Membership(membership) => {
            let voters =
                membership.get_joint_config().iter().map(|set| set.iter().copied().map(NodeId).collect());
            let standbys = membership.non_write_voter_ids().map(NodeId).collect();
            state.apply_membership(revision, voters.collect(), standbys)
        }
    })
}

/// Creates a snapshot of `state` at its revision, with `voter` as the only member, and an empty log that follows it. Blocks.
///
/// # Errors
/// [`StartError`] if a file cannot be written.
pub fn create(
    directory: &Path,
    key: Arc<SealingKey>,
    state: &State,
    voter: NodeId,
) -> Result<(), StartError> {
    let at = Position { term: FIRST_TERM, index: state.revision.0 };
    let addresses = state.nodes.get(&voter).map(|node| node.description.addresses.clone());
    let peer = v1::RaftPeer { name: state.name_of(voter), addresses: addresses.unwrap_or_default() };
    let membership = v1::RaftMembership {
        configs: vec![v1::RaftVoterSet { ids: vec![voter.0] }],
        peers: [(voter.0, peer)].into(),
    };
    let id = Some(wire::position_to_wire(at));
    let header = v1::SnapshotHeader {
        format: SNAPSHOT_FORMAT,
        last_applied: id,
        last_membership: Some(v1::RaftStoredMembership { log_id: id, membership: Some(membership) }),
    };
    muster_storage::durable::create_directory(directory)?;
    let snapshots = Snapshots::open(&directory.join(SNAPSHOT_DIRECTORY), key)?;
    let mut writer = snapshots.begin(&header)?;
    muster_wire::write_state(state, SessionKeys::Include, |record| writer.record(&record.encode_to_vec()))?;
    let snapshot = writer.finish()?;
    // The old membership is about to be retired, so make sure that the agent will be able to load this one.
    read_snapshot(&snapshot)?;
    snapshots.keep(&snapshot)?;

    let log = Log::open(&directory.join(LOG_DIRECTORY))?;
    let (sender, written) = std::sync::mpsc::sync_channel(1);
    let vote = StoredVote { term: FIRST_TERM, node: voter.0, committed: false };
    log.purge(at).map_err(unusable)?;
    log.save_vote(vote, Completion::new(move |outcome| drop(sender.send(outcome)))).map_err(unusable)?;
    written.recv().map_err(unusable)?.map_err(unusable)?;
    log.close();
    Ok(())
}
