//! Three Raft nodes in one process, over gRPC on loopback.

#![allow(
    clippy::unwrap_used,
    clippy::cast_possible_truncation,
    clippy::disallowed_methods,
    reason = "a test that fails should panic where it fails"
)]

#[path = "support/toy.rs"]
#[allow(dead_code, reason = "each test file uses a part of the toy")]
mod toy;

#[path = "raft_cluster/reads.rs"]
mod reads;
#[path = "raft_cluster/rollback.rs"]
mod rollback;
#[path = "raft_cluster/snapshots.rs"]
mod snapshots;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use bytes::Bytes;
use muster_cluster::raft::{ChangeError, Group, Peer, ProposeError, ReadError, Role, TransferError};
use muster_core::time::Timing;
use muster_proto::v1;
use muster_proto::v1::raft_client::RaftClient;
use muster_test_support::PATIENCE;
use prost::Message;
use toy::{GROUP, GateEvent, NO_ELECTIONS, Node, Setup, UNKNOWN, hand_over, leader, propose, three, until};

fn directories() -> [tempfile::TempDir; 3] {
    std::array::from_fn(|_| tempfile::tempdir().unwrap())
}

fn command(number: u32) -> Bytes {
    Bytes::from(format!("command {number}"))
}

#[tokio::test(flavor = "multi_thread")]
async fn commands_reach_every_node_in_one_order() {
    let directories = directories();
    let nodes = three(&directories, NO_ELECTIONS, 10_000).await;
    let proposals = (0..200).map(|number| nodes[0].raft.propose(command(number)));
    let applied = futures::future::join_all(proposals).await;
    let mut indices = BTreeSet::new();
    for applied in applied {
        let applied = applied.unwrap();
        let reply = applied.reply::<(u64, usize)>().unwrap();
        assert_eq!(reply.0, applied.index);
        indices.insert(applied.index);
    }
    assert_eq!(indices.len(), 200);
    // The proposer sees its own writes at once.
    assert_eq!(nodes[0].published().commands.len(), 200);
    for node in &nodes {
        until("all commands are applied", || node.published().commands.len() == 200).await;
        assert_eq!(node.published().commands, nodes[0].published().commands);
        assert_eq!(node.published().membership.configs, [BTreeSet::from([1, 2, 3])]);
    }
    assert!(matches!(
        nodes[1].raft.propose(command(0)).await,
        Err(ProposeError::NotLeader { leader: Some(1) })
    ));
    toy::read_barrier(&nodes[0]).await;
    assert_eq!(nodes[1].raft.read_barrier().await, Err(ReadError::NotLeader { leader: Some(1) }));
    let status = nodes[0].raft.status();
    assert_eq!(status.role, Role::Leader);
    assert!(status.since_quorum_ack.is_some());
    assert_eq!(status.matched.len(), 3);
}

#[tokio::test(flavor = "multi_thread")]
async fn the_leadership_moves_on_request_and_when_the_leader_is_gone() {
    let directories = directories();
    let mut nodes = three(&directories, Timing::LAN, 10_000).await;
    until("node 2 has caught up", || nodes[1].raft.status().applied == nodes[0].raft.status().applied).await;
    hand_over(&nodes, 2).await;
    propose(&nodes, command(1)).await;

    nodes.remove(1).vanish().await;
    until("another node leads", || nodes.iter().any(|node| node.raft.status().role == Role::Leader)).await;
    propose(&nodes, command(2)).await;
    for node in &nodes {
        until("both commands are applied", || node.published().commands == [command(1), command(2)]).await;
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn former_leader_can_be_elected_again() {
    let directories = directories();
    let mut nodes = three(&directories, Timing::LAN, 10_000).await;
    for successor in [2, 3] {
        let old = &nodes[leader(&nodes).await].raft;
        let position = old.status().applied;
        until("all have caught up", || nodes.iter().all(|node| node.raft.status().applied >= position)).await;
        hand_over(&nodes, successor).await;
    }
    // Both others have led, so their ticks were off for a time.
    nodes.remove(2).vanish().await;
    leader(&nodes).await;
}

async fn without_elections(id: u64, directory: &std::path::Path) -> Node {
    Node::start_with(id, directory, Setup { timing: NO_ELECTIONS, ..Setup::default() }).await.unwrap()
}

/// Runs a node on a separate thread that can be frozen, so that its peers see a stopped process.
struct Apart {
    node: Node,
    freeze: std::sync::mpsc::SyncSender<std::sync::mpsc::Receiver<()>>,
}

impl Apart {
    fn start(id: u64, directory: std::path::PathBuf) -> Self {
        let (node_sender, node_receiver) = std::sync::mpsc::sync_channel(1);
        // A rendezvous channel: once a send returns, this thread is frozen.
        let (freeze, freeze_requests) = std::sync::mpsc::sync_channel::<std::sync::mpsc::Receiver<()>>(0);
        std::thread::spawn(move || {
            let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap();
            runtime.block_on(async {
                node_sender.send(without_elections(id, &directory).await).unwrap();
                loop {
                    match freeze_requests.try_recv() {
                        Ok(thaw) => drop(thaw.recv()),
                        Err(std::sync::mpsc::TryRecvError::Empty) => {
                            tokio::time::sleep(Duration::from_millis(1)).await;
                        }
                        Err(std::sync::mpsc::TryRecvError::Disconnected) => return,
                    }
                }
            });
        });
        Self { node: node_receiver.recv().unwrap(), freeze }
    }
}

/// No election timer can expire here, so node 3 is elected only if the leader names it as the next successor.
#[tokio::test(flavor = "multi_thread")]
async fn writes_go_on_when_a_successor_freezes_before_it_takes_over() {
    let directories = directories();
    let second = Apart::start(2, directories[1].path().to_owned());
    let freeze = second.freeze.clone();
    let mut nodes = vec![without_elections(1, directories[0].path()).await, second.node];
    nodes.push(without_elections(3, directories[2].path()).await);
    toy::form_cluster(&nodes).await;
    let frozen = nodes.remove(1);
    let transfer = async {
        loop {
            until("both can take over", || nodes[0].raft.successors().len() == 2).await;
            let (thaw, thawed) = std::sync::mpsc::sync_channel(1);
            freeze.send(thawed).unwrap();
            match nodes[0].raft.transfer_leader(frozen.id).await {
                Ok(()) => return thaw,
                // Its last response had become too old before the request was made.
                Err(refusal) => assert_eq!(refusal, TransferError::Silent(frozen.id)),
            }
        }
    };
    let thaw = tokio::time::timeout(PATIENCE, transfer).await.expect("the transfer is accepted");
    propose(&nodes, command(1)).await;
    assert_eq!(nodes[leader_of(&nodes)].id, 3);
    drop(thaw);
    until("the frozen one has caught up", || frozen.published().commands == [command(1)]).await;
}

fn leader_of(nodes: &[Node]) -> usize {
    nodes.iter().position(|node| node.raft.status().role == Role::Leader).unwrap()
}

#[tokio::test(flavor = "multi_thread")]
async fn unresponsive_voter_is_not_chosen_as_successor() {
    let directories = directories();
    let mut nodes = three(&directories, NO_ELECTIONS, 10_000).await;
    until("both can take over", || nodes[0].raft.successors().len() == 2).await;
    nodes.remove(1).vanish().await;
    until("one is silent", || nodes[0].raft.successors() == [3]).await;
    assert_eq!(nodes[0].raft.transfer_leader(2).await, Err(TransferError::Silent(2)));
    nodes[0].raft.propose(command(1)).await.unwrap();
}

#[tokio::test(flavor = "multi_thread")]
async fn a_leader_follows_its_peers_to_new_addresses() {
    let directories = directories();
    let known: Arc<Mutex<BTreeMap<u64, String>>> = Arc::default();
    let start = async |id: u64| {
        let book = Arc::clone(&known);
        let locate =
            Arc::new(move |id| book.lock().unwrap().get(&id).cloned().into_iter().collect::<Vec<_>>());
        let directory = directories[id as usize - 1].path();
        // The leader abandons a silent connection after an election timeout, so that must be long but reachable.
        let setup = Setup { timing: Timing::WAN, locate, ..Setup::default() };
        let node = Node::start_with(id, directory, setup).await.unwrap();
        known.lock().unwrap().insert(id, node.address.to_string());
        node
    };
    let mut nodes = vec![start(1).await, start(2).await, start(3).await];
    toy::form_cluster(&nodes).await;
    propose(&nodes, command(0)).await;
    let before = nodes[0].raft.leadership().now();
    for number in 1..=2 {
        // One node after the other restarts on another port; a write then needs the second one.
        let moved = nodes.remove(1);
        let (id, old) = (moved.id, moved.address);
        moved.stop().await;
        // An unrelated listener takes its old port.
        let _squatter = tokio::net::TcpListener::bind(old).await.unwrap();
        nodes.push(start(id).await);
        nodes[0].raft.propose(command(number)).await.unwrap();
        for node in &nodes {
            until("the command arrives", || node.published().commands.len() == number as usize + 1).await;
        }
    }
    assert_eq!(nodes[0].raft.leadership().now(), before, "without an election");
}

#[tokio::test(flavor = "multi_thread")]
async fn appends_do_not_wake_a_watch_of_the_leadership() {
    let directories = directories();
    let nodes = three(&directories, NO_ELECTIONS, 10_000).await;
    let follower = &nodes[1].raft;
    let replicate = async |number| {
        let index = nodes[0].raft.propose(command(number)).await.unwrap().index;
        until("it is applied", || follower.status().applied.is_some_and(|at| at.index >= index)).await;
    };
    replicate(1).await;
    let mut leadership = follower.leadership();
    // The first call may report the state at which the watch began.
    let _initial = tokio::time::timeout(Duration::ZERO, leadership.changed()).await;
    replicate(2).await;
    tokio::time::timeout(Duration::ZERO, leadership.changed()).await.unwrap_err();
}

#[tokio::test(flavor = "multi_thread")]
async fn a_lone_follower_stops_naming_its_leader() {
    let directories = directories();
    let mut nodes = three(&directories, Timing::LAN, 10_000).await;
    let first = leader(&nodes).await;
    nodes.swap(0, first);
    nodes.remove(2).vanish().await;
    nodes.remove(0).vanish().await;
    until("nobody is known to lead", || nodes[0].raft.status().leader.is_none()).await;
    assert_ne!(nodes[0].raft.status().role, Role::Leader);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_leader_without_a_quorum_does_not_count_as_one() {
    let directories = directories();
    let mut nodes = three(&directories, Timing::LAN, 10_000).await;
    let first = leader(&nodes).await;
    nodes.swap(0, first);
    nodes.remove(2).vanish().await;
    nodes.remove(1).vanish().await;
    until("the quorum is lost", || nodes[0].raft.status().leader.is_none()).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn acknowledged_entries_survive_a_restart_of_all_nodes() {
    let directories = directories();
    let mut nodes = three(&directories, Timing::LAN, 50).await;
    for number in 0..120 {
        propose(&nodes, command(number)).await;
    }
    for round in 0..3 {
        let addresses: Vec<_> = nodes.iter().map(|node| node.address).collect();
        for node in nodes {
            if round == 1 { node.stop().await } else { node.vanish().await }
        }
        nodes = Vec::new();
        for ((id, directory), address) in (1..).zip(&directories).zip(addresses) {
            nodes.push(Node::start(id, directory.path(), Some(address), 50).await.unwrap());
        }
        leader(&nodes).await;
        propose(&nodes, command(1_000 + round)).await;
        for node in &nodes {
            let expected = 121 + round as usize;
            until("everything is there again", || node.published().commands.len() == expected).await;
            assert_eq!(node.published().commands[..120], (0..120).map(command).collect::<Vec<_>>());
        }
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_new_member_gets_a_snapshot_when_the_log_is_gone() {
    let directories = directories();
    let first = Node::start(1, directories[0].path(), None, 20).await.unwrap();
    first.raft.initialize_single(first.peer()).await.unwrap();
    let content = Bytes::from(vec![7; 40_000]);
    for _ in 0..150 {
        first.raft.propose(content.clone()).await.unwrap();
    }
    until("the log was shortened", || first.raft.status().purged.is_some()).await;

    let second = Node::start(2, directories[1].path(), None, 20).await.unwrap();
    first.raft.add_learner(2, second.peer()).await.unwrap();
    until("the state has arrived", || second.published().commands.len() == 150).await;
    assert!(second.published().installs > 0);
    assert!(second.published().commands.iter().all(|command| *command == content));
    until("the member knows itself", || second.raft.status().learners == BTreeSet::from([2])).await;

    let address = second.address;
    second.stop().await;
    let second = Node::start(2, directories[1].path(), Some(address), 20).await.unwrap();
    assert_eq!(second.published().commands.len(), 150, "restored before Raft has heard from anyone");
    first.raft.propose(command(1)).await.unwrap();
    until("it follows again", || second.published().commands.len() == 151).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_few_large_commands_are_saved_and_purged_as_many_small_ones_are() {
    let directory = tempfile::tempdir().unwrap();
    let node = Node::start(1, directory.path(), None, 10_000).await.unwrap();
    node.raft.initialize_single(node.peer()).await.unwrap();
    let content = Bytes::from(vec![7; 256 << 10]);
    let mut proposed = 0;
    // Three snapshots' worth: then the log need not reach back to the first one.
    while node.raft.status().purged.is_none() {
        assert!(proposed < 500, "nothing was purged: {:?}", node.raft.status());
        node.raft.propose(content.clone()).await.unwrap();
        proposed += 1;
    }
    assert!(u64::try_from(proposed * content.len()).unwrap() >= 2 * toy::SNAPSHOT_BYTES);
    let address = node.address;
    node.stop().await;
    let node = Node::start(1, directory.path(), Some(address), 10_000).await.unwrap();
    assert_eq!(node.published().commands.len(), proposed);
}

#[tokio::test(flavor = "multi_thread")]
async fn an_unknown_command_stops_the_agent_and_is_never_skipped() {
    let directory = tempfile::tempdir().unwrap();
    let node = Node::start(1, directory.path(), None, 10_000).await.unwrap();
    node.raft.initialize_single(node.peer()).await.unwrap();
    node.raft.propose(command(1)).await.unwrap();
    assert!(matches!(node.raft.propose(Bytes::from_static(UNKNOWN)).await, Err(ProposeError::Fatal { .. })));
    let reason = tokio::time::timeout(PATIENCE, node.raft.stopped()).await.unwrap();
    assert!(reason.contains("upgrade this agent"), "{reason}");
    assert_eq!(node.published().commands, [command(1)]);
}

#[tokio::test(flavor = "multi_thread")]
async fn raft_calls_with_a_missing_or_wrong_origin_are_refused() {
    let directory = tempfile::tempdir().unwrap();
    let node = Node::start(1, directory.path(), None, 10_000).await.unwrap();
    let ours = v1::RaftOrigin {
        cluster_id: Bytes::copy_from_slice(&GROUP.cluster_id.to_be_bytes()),
        incarnation: GROUP.incarnation,
        from: 2,
        to: 1,
        stored: None,
    };
    let vote = v1::VoteRequest {
        vote: Some(v1::RaftVote { term: 9, node: 2, committed: false }),
        pre_vote: true,
        ..v1::VoteRequest::default()
    };
    let mut client = RaftClient::new(
        tonic::transport::Endpoint::new(format!("http://{}", node.address)).unwrap().connect().await.unwrap(),
    );
    let mut ask = async |origin: Option<v1::RaftOrigin>| {
        let mut request = tonic::Request::new(vote);
        if let Some(origin) = origin {
            let value = tonic::metadata::BinaryMetadataValue::from_bytes(&origin.encode_to_vec());
            request.metadata_mut().insert_bin("muster-origin-bin", value);
        }
        client.vote(request).await.map(|_| ()).map_err(|status| status.code())
    };
    assert_eq!(ask(Some(ours.clone())).await, Ok(()));
    let refused = Err(tonic::Code::FailedPrecondition);
    assert_eq!(ask(None).await, refused);
    assert_eq!(ask(Some(v1::RaftOrigin { to: 3, ..ours.clone() })).await, refused);
    assert_eq!(ask(Some(v1::RaftOrigin { incarnation: 2, ..ours.clone() })).await, refused);
    assert_eq!(ask(Some(v1::RaftOrigin { cluster_id: Bytes::from_static(&[1; 16]), ..ours })).await, refused);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_node_of_another_incarnation_gets_nothing() {
    let directories = directories();
    let first = Node::start(1, directories[0].path(), None, 10_000).await.unwrap();
    first.raft.initialize_single(first.peer()).await.unwrap();
    let other = Group { incarnation: 2, ..GROUP };
    let stranger =
        Node::start_with(2, directories[1].path(), Setup { group: other, ..Setup::default() }).await.unwrap();
    first.raft.add_learner(2, stranger.peer()).await.unwrap();
    first.raft.propose(command(1)).await.unwrap();
    until("the leader has tried", || first.raft.status().matched.contains_key(&2)).await;
    tokio::time::sleep(Duration::from_millis(300)).await;
    assert_eq!(stranger.raft.status().last_log_index, None);
    assert_eq!(first.raft.status().matched[&2], None);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_second_address_is_used_when_the_first_is_dead() {
    let directories = directories();
    let first = Node::start(1, directories[0].path(), None, 10_000).await.unwrap();
    let second = Node::start(2, directories[1].path(), None, 10_000).await.unwrap();
    first.raft.initialize_single(first.peer()).await.unwrap();
    // Nothing listens on port 1.
    let addresses = vec!["127.0.0.1:1".to_owned(), second.address.to_string()];
    first.raft.add_learner(2, Peer { name: "n2".into(), addresses }).await.unwrap();
    first.raft.propose(command(1)).await.unwrap();
    until("the command arrives", || second.published().commands == [command(1)]).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn non_member_cannot_become_a_voter_and_a_voter_cannot_be_removed() {
    let directories = directories();
    let nodes = three(&directories, NO_ELECTIONS, 10_000).await;
    let refused = nodes[0].raft.change_voters(BTreeSet::from([1, 2, 9])).await;
    assert!(matches!(refused, Err(ChangeError::Refused { .. })), "{refused:?}");
    toy::change(&nodes, async |raft| raft.change_voters(BTreeSet::from([1, 2])).await).await;
    toy::change(&nodes, async |raft| raft.remove_learner(3).await).await;
    assert_eq!(nodes[0].raft.status().voters, [BTreeSet::from([1, 2])]);
    let removed = nodes[0].raft.remove_learner(2).await;
    assert!(matches!(removed, Err(ChangeError::Refused { .. })), "{removed:?}");
}

#[tokio::test(flavor = "multi_thread")]
async fn gate_is_notified_of_membership_entries_and_again_at_start() {
    let directories = directories();
    let nodes = three(&directories, NO_ELECTIONS, 10_000).await;
    for node in &nodes {
        until("the change is applied", || node.published().membership.configs == [BTreeSet::from([1, 2, 3])])
            .await;
        let at = node.published().membership.at.unwrap().index;
        let events = node.gate.0.lock().unwrap().clone();
        assert_eq!(events[0], GateEvent::Truncated(None), "an empty log has no membership");
        assert!(events.contains(&GateEvent::Appended(at)), "{events:?}");
    }
    let at = nodes[1].published().membership.at.unwrap().index;
    let mut nodes = nodes;
    nodes.remove(1).stop().await;
    let again = Node::start(2, directories[1].path(), None, 10_000).await.unwrap();
    assert_eq!(again.gate.0.lock().unwrap()[0], GateEvent::Truncated(Some(at)));
}
