//! Tests of when a follower acknowledges a snapshot. The test acts as the leaders.

use std::io;
use std::ops::Range;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use muster_proto::v1;
use muster_proto::v1::raft_client::RaftClient;
use muster_proto::v1::snapshot_part::Part;
use muster_storage::Position;
use muster_storage::log::{Completion, EntryLog, Log, LogState, StoredVote};
use muster_storage::snapshot::{SNAPSHOT_FORMAT, Snapshots};
use muster_test_support::PATIENCE;
use prost::Message;
use tokio::sync::RwLock;
use tokio::time::timeout;
use tonic::transport::Channel;

use crate::command;
use crate::toy::{GROUP, Node, Setup, until};

const FOLLOWER: u64 = 2;
const LEADER: v1::RaftVote = v1::RaftVote { term: 1, node: 1, committed: true };
const NEXT_LEADER: v1::RaftVote = v1::RaftVote { term: 2, node: 3, committed: true };
/// The last entry of the leader's log and of its snapshot.
const LAST: v1::RaftLogId = v1::RaftLogId { term: 1, index: 2 };
/// How long a premature response is waited for. A slow machine may miss one, but cannot fail because of this.
const PREMATURE: Duration = Duration::from_millis(500);

/// The real log, whose appends do not complete while `stall` is locked for writing.
struct SlowLog {
    log: Log,
    stall: Arc<RwLock<()>>,
}

impl EntryLog for SlowLog {
    fn append(
        &self,
        entries: &mut dyn Iterator<Item = (Position, Bytes)>,
        done: Completion,
    ) -> io::Result<()> {
        let stall = Arc::clone(&self.stall);
        // This runs on the log's writer thread, so later writes wait too, as they do for a slow sync.
        let delayed = Completion::new(move |outcome| {
            drop(stall.blocking_read());
            done.finish(outcome);
        });
        self.log.append(entries, delayed)
    }
    fn torn_tail_bytes(&self) -> u64 {
        self.log.torn_tail_bytes()
    }
    fn state(&self) -> io::Result<LogState> {
        self.log.state()
    }
    fn save_vote(&self, vote: StoredVote, done: Completion) -> io::Result<()> {
        self.log.save_vote(vote, done)
    }
    fn save_committed(&self, committed: Position) -> io::Result<()> {
        self.log.save_committed(committed)
    }
    fn truncate_after(&self, keep: Option<Position>, done: Completion) -> io::Result<()> {
        self.log.truncate_after(keep, done)
    }
    fn purge(&self, upto: Position) -> io::Result<()> {
        self.log.purge(upto)
    }
    fn read(&self, range: Range<u64>, max_bytes: usize) -> io::Result<Vec<(Position, Bytes)>> {
        self.log.read(range, max_bytes)
    }
    fn disk_bytes(&self) -> u64 {
        self.log.disk_bytes()
    }
    fn close(&self) {
        self.log.close();
    }
}

fn commands() -> Vec<Bytes> {
    (0..=LAST.index as u32).map(command).collect()
}

fn request<T>(leader: v1::RaftVote, message: T) -> tonic::Request<T> {
    let origin = v1::RaftOrigin {
        cluster_id: Bytes::copy_from_slice(&GROUP.cluster_id.to_be_bytes()),
        incarnation: GROUP.incarnation,
        from: leader.node,
        to: FOLLOWER,
        stored: None,
    };
    let mut request = tonic::Request::new(message);
    let value = tonic::metadata::BinaryMetadataValue::from_bytes(&origin.encode_to_vec());
    request.metadata_mut().insert_bin("muster-origin-bin", value);
    request
}

async fn connect(node: &Node) -> RaftClient<Channel> {
    RaftClient::new(
        tonic::transport::Endpoint::new(format!("http://{}", node.address)).unwrap().connect().await.unwrap(),
    )
}

/// Sends the whole log as committed, and waits until the follower has applied it, but not for its acknowledgement.
async fn replicate(node: &Node) -> tonic::Streaming<v1::AppendResponse> {
    let entry = |(index, command)| v1::RaftEntry {
        id: Some(v1::RaftLogId { index, ..LAST }),
        payload: Some(v1::raft_entry::Payload::Command(command)),
    };
    let entries = (0..).zip(commands()).map(entry).collect();
    let append = v1::AppendRequest {
        vote: Some(LEADER),
        previous: None,
        committed: Some(LAST),
        entries,
        stored: Vec::new(),
    };
    let responses = connect(node).await.append(request(LEADER, tokio_stream::iter([append]))).await;
    until("the entries are applied", || node.published().commands == commands()).await;
    responses.unwrap().into_inner()
}

/// Sends a snapshot of the whole log and returns the vote in the response.
async fn send_snapshot(node: &Node, leader: v1::RaftVote) -> v1::RaftVote {
    let directory = tempfile::tempdir().unwrap();
    let key = Arc::new(muster_storage::keys::storage_key(directory.path()).unwrap());
    let snapshots = Snapshots::open(&directory.path().join("snapshots"), key).unwrap();
    let header =
        v1::SnapshotHeader { format: SNAPSHOT_FORMAT, last_applied: Some(LAST), last_membership: None };
    let mut writer = snapshots.begin(&header).unwrap();
    for command in commands() {
        writer.record(&command).unwrap();
    }
    let file = writer.finish().unwrap();
    let opening = v1::SnapshotOpening { vote: Some(leader), size_bytes: file.size_bytes() };
    let parts = [Part::Opening(opening), Part::Data(file.read_part(0, 1 << 16).unwrap())];
    let parts = tokio_stream::iter(parts.map(|part| v1::SnapshotPart { part: Some(part) }));
    let mut client = connect(node).await;
    let response = timeout(PATIENCE, client.install_snapshot(request(leader, parts))).await;
    response.unwrap().unwrap().into_inner().vote.unwrap()
}

#[tokio::test(flavor = "multi_thread")]
async fn a_snapshot_is_not_acknowledged_before_the_entries_that_it_covers_are_synced() {
    let directory = tempfile::tempdir().unwrap();
    let stall = Arc::new(RwLock::new(()));
    let log = Log::open(&directory.path().join(muster_cluster::raft::LOG_DIRECTORY)).unwrap();
    let log = Arc::new(SlowLog { log, stall: Arc::clone(&stall) });
    let node = Node::start_with(FOLLOWER, directory.path(), Setup { log: Some(log), ..Setup::default() })
        .await
        .unwrap();
    let stalled = stall.write().await;
    let _responses = replicate(&node).await;

    let mut response = std::pin::pin!(send_snapshot(&node, LEADER));
    assert!(timeout(PREMATURE, &mut response).await.is_err(), "acknowledged before the sync");
    drop(stalled);
    assert_eq!(response.await, LEADER);
    assert_eq!(node.published().installs, 0, "the log already holds these entries");
}

/// No write follows here, so a follower that only waited for its next sync would never respond.
#[tokio::test(flavor = "multi_thread")]
async fn a_redundant_snapshot_is_acknowledged_to_a_new_leader_and_refused_to_the_old_one() {
    let directory = tempfile::tempdir().unwrap();
    let node = Node::start(FOLLOWER, directory.path(), None, 10_000).await.unwrap();
    replicate(&node).await.message().await.unwrap().unwrap();
    assert_eq!(send_snapshot(&node, NEXT_LEADER).await, NEXT_LEADER);
    assert_eq!(send_snapshot(&node, LEADER).await, NEXT_LEADER);
    assert_eq!(node.raft.status().last_log_index, Some(LAST.index));
    assert_eq!(node.published().commands, commands());
}
