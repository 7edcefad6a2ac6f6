//! Tests that need two Raft members.

use muster_core::id::{NodeId, SessionId};
use muster_proto::v1;
use muster_proto::v1::raft_client::RaftClient;
use muster_tls::Subject;
use prost::Message;

use crate::access::status;
use crate::solo::{CLUSTER, Solo, change, found, until};

async fn state_in_raft(mut api: v1::cluster_client::ClusterClient<tonic::transport::Channel>) -> String {
    api.get_raft(v1::GetRaftRequest { stale: true }).await.unwrap().into_inner().state
}

#[tokio::test]
async fn raft_status_distinguishes_a_standby_from_a_worker() {
    let [first, mut second] = Solo::pair().await;
    assert_eq!(state_in_raft(second.cluster()).await, "learner");
    assert_eq!(state_in_raft(second.follower(NodeId(99)).await.0).await, "worker");
    tokio::join!(first.stop(), second.stop());
}

async fn two_voters() -> [Solo; 2] {
    let [first, second] = Solo::pair().await;
    change(async || first.handles.raft.change_voters([1, second.handles.me.0].into()).await).await;
    until("both vote", async || first.state().membership.contains(second.handles.me)).await;
    [first, second]
}

#[tokio::test]
async fn follower_forwards_a_guard_fence_proof() {
    let [mut first, second] = two_voters().await;
    let relay = v1::RelayFencedRequest { sender: Some(first.sender()), session: 7 };
    second.link().relay_fenced(relay).await.unwrap();
    assert_eq!(first.fenced.try_recv(), Ok(SessionId(7)));
    tokio::join!(first.stop(), second.stop());
}

#[tokio::test]
async fn leadership_is_transferred_and_a_lost_voter_is_reported() {
    let [first, second] = two_voters().await;
    until("it could take over", async || !first.handles.raft.successors().is_empty()).await;
    let revision = first.revision();
    let reply = first.cluster().transfer_leader(v1::HandOverRequest::default()).await.unwrap().into_inner();
    assert_eq!(
        (reply.message.as_str(), reply.changed, reply.warnings.len()),
        ("n2 is now the leader", true, 0)
    );
    assert!(reply.revision >= revision);

    first.stop().await;
    until("no majority is heard", async || second.handles.raft.status().leader.is_none()).await;
    until("it is missed", async || status(second.local()).await.unwrap().voters_alive == 1).await;
    let refused = second.cluster().get_raft(v1::GetRaftRequest { stale: false }).await.unwrap_err();
    assert_eq!(refused.message(), "no quorum: 1 of 2 voters reachable from n2");
    second.stop().await;
}

/// If they were disconnected, they would try the lost leader's host, and learn late which instances to take over from it.
#[tokio::test]
async fn follow_streams_survive_an_election_and_end_if_it_fails() {
    let [first, second] = two_voters().await;
    let (sender, raft) = (Some(first.sender()), &second.handles.raft);
    first.stop().await;
    let vote = Some(v1::RaftVote { term: raft.status().term + 1, node: 1, committed: false });
    let last_log = Some(v1::RaftLogId { term: raft.status().term, index: 1 << 20 });
    let mut request =
        tonic::Request::new(v1::VoteRequest { vote, last_log, pre_vote: false, leader_transfer: true });
    let cluster_id = CLUSTER.0.to_be_bytes().to_vec().into();
    let origin =
        v1::RaftOrigin { cluster_id, incarnation: 1, from: 1, to: raft.id(), stored: None }.encode_to_vec();
    let origin = tonic::metadata::BinaryMetadataValue::from_bytes(&origin);
    request.metadata_mut().insert_bin("muster-origin-bin", origin);
    let mut candidate = RaftClient::new(second.with(second.credentials(Subject::Node(NodeId(1)), 1)));
    assert!(candidate.vote(request).await.unwrap().into_inner().granted);
    until("nobody leads", async || raft.leader().is_none()).await;

    let request = v1::FollowRequest { sender, after_revision: second.revision() };
    let mut items = second.link().follow(request).await.unwrap().into_inner();
    let sent_away = found("it is sent away", async || items.message().await.err()).await;
    assert!(sent_away.message().contains("has no contact with a leader"), "{sent_away:?}");
    assert!(!raft.has_leader_contact(), "the last leader was heard only just now");
    second.stop().await;
}
