//! LEASES.md R27: a voter that is restored from an older copy of its disk.

use std::collections::BTreeSet;
use std::path::Path;

use muster_cluster::raft::Role;
use muster_core::time::Timing;

use super::toy::{Node, hand_over, propose, three, until};
use super::{command, directories};

async fn start(id: u64, directory: &Path, address: std::net::SocketAddr) -> Node {
    Node::start(id, directory, Some(address), 10_000).await.unwrap()
}

/// Copies the directory of the last node, which is restarted for that.
async fn take_image(nodes: &mut Vec<Node>, directory: &Path) -> tempfile::TempDir {
    until("the last node knows that it votes", || nodes[2].raft.status().role == Role::Follower).await;
    let (node, image) = (nodes.pop().unwrap(), tempfile::tempdir().unwrap());
    let (id, address) = (node.id, node.address);
    node.stop().await;
    let copied = std::process::Command::new("cp").arg("-aT").args([directory, image.path()]).status();
    assert!(copied.unwrap().success());
    nodes.push(start(id, directory, address).await);
    image
}

/// Commits a command, and returns once all nodes know that all of them have stored it.
async fn replicate(nodes: &[Node], number: u32) {
    propose(nodes, command(number)).await;
    until("all have the command", || {
        nodes.iter().all(|it| it.published().commands.contains(&command(number)))
    })
    .await;
    // Each new leader records the progress at its first heartbeats.
    for to in [2, 1, 2, 1] {
        hand_over(nodes, to).await;
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_restored_voter_receives_its_entries_again_and_votes() {
    let directories = directories();
    let mut nodes = three(&directories, Timing::LAN, 10_000).await;
    let image = take_image(&mut nodes, directories[2].path()).await;
    replicate(&nodes, 1).await;

    let address = nodes[2].address;
    nodes.pop().unwrap().stop().await;
    nodes.push(start(3, image.path(), address).await);
    until("the entry is back", || nodes[2].published().commands == [command(1)]).await;
    until("the recovery has ended", || nodes[2].raft.awaited_after_rollback().is_none()).await;

    nodes.remove(0).vanish().await;
    propose(&nodes, command(2)).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_voter_whose_image_predates_its_membership_recovers_in_an_idle_cluster() {
    let (directories, image) = (directories(), tempfile::tempdir().unwrap());
    let mut nodes = three(&directories, Timing::LAN, 10_000).await;
    replicate(&nodes, 1).await;

    let address = nodes[2].address;
    nodes.pop().unwrap().stop().await;
    nodes.push(start(3, image.path(), address).await);
    until("the entry is back", || nodes[2].published().commands == [command(1)]).await;
    until("the recovery has ended", || nodes[2].raft.awaited_after_rollback().is_none()).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_restored_voter_elects_no_voter_that_lacks_a_committed_entry() {
    let directories = directories();
    let mut nodes = three(&directories, Timing::LAN, 10_000).await;
    let addresses: Vec<_> = nodes.iter().map(|node| node.address).collect();
    let image = take_image(&mut nodes, directories[2].path()).await;
    replicate(&nodes, 1).await;
    let saved = directories[1].path().join("peers");
    let before = std::fs::read(&saved).ok();
    until("node 2 has saved the bounds", || std::fs::read(&saved).ok() != before).await;

    // Only nodes 1 and 3 have the second command. Node 1 fails, and node 3 is restored.
    nodes.remove(1).stop().await;
    propose(&nodes, command(2)).await;
    for node in nodes.drain(..) {
        node.stop().await;
    }
    nodes.push(start(2, directories[1].path(), addresses[1]).await);
    nodes.push(start(3, image.path(), addresses[2]).await);
    let waits_for_first = || nodes[1].raft.awaited_after_rollback() == Some(BTreeSet::from([1]));
    until("node 3 waits for node 1", waits_for_first).await;
    // Without R27, the first of these elections would succeed.
    tokio::time::sleep(std::time::Duration::from_millis(6 * u64::from(Timing::LAN.raft_election_max_ms)))
        .await;
    assert!(nodes.iter().all(|node| node.raft.status().role != Role::Leader));

    nodes.push(start(1, directories[0].path(), addresses[0]).await);
    for node in &nodes {
        until("no command is lost", || node.published().commands == [command(1), command(2)]).await;
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_voter_whose_image_is_older_than_the_log_receives_a_snapshot() {
    let directories = directories();
    let mut nodes = three(&directories, Timing::LAN, 5).await;
    let image = take_image(&mut nodes, directories[2].path()).await;
    let (address, mut count) = (nodes[2].address, 0);
    let image_end = nodes[2].raft.status().last_log_index;
    while nodes[..2]
        .iter()
        .any(|node| node.raft.status().purged.map(|at| at.index) <= image_end.map(|end| end + 5))
    {
        count += 1;
        propose(&nodes, command(count)).await;
    }
    replicate(&nodes, 0).await;
    nodes.pop().unwrap().stop().await;
    nodes.push(start(3, image.path(), address).await);
    // The leader commits before the restored voter has asked the others.
    for number in 1..=5 {
        propose(&nodes, command(count + number)).await;
    }
    until("it has all commands", || nodes[2].published().commands == nodes[0].published().commands).await;
    until("the recovery has ended", || nodes[2].raft.awaited_after_rollback().is_none()).await;
}
