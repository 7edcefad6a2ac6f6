//! What takes two members of Raft.

use muster_core::id::{NodeId, SessionId};
use muster_proto::v1;

use crate::access::status;
use crate::solo::{Solo, until};

async fn state_in_raft(mut api: v1::cluster_client::ClusterClient<tonic::transport::Channel>) -> String {
    api.get_raft(v1::GetRaftRequest { stale: true }).await.unwrap().into_inner().state
}

#[tokio::test]
async fn a_standby_is_told_from_a_worker() {
    let [first, mut second] = Solo::pair().await;
    assert_eq!(state_in_raft(second.cluster()).await, "learner");
    assert_eq!(state_in_raft(second.follower(NodeId(99)).await.0).await, "worker");
    tokio::join!(first.stop(), second.stop());
}

async fn two_voters() -> [Solo; 2] {
    let [first, second] = Solo::pair().await;
    first.handles.raft.change_voters([1, second.handles.me.0].into()).await.unwrap();
    until("both vote", async || first.state().membership.contains(second.handles.me)).await;
    [first, second]
}

#[tokio::test]
async fn a_follower_passes_the_proof_of_a_guard_on() {
    let [mut first, second] = two_voters().await;
    let relay = v1::RelayFencedRequest { sender: Some(first.sender()), session: 7 };
    second.link().relay_fenced(relay).await.unwrap();
    assert_eq!(first.fenced.try_recv(), Ok(SessionId(7)));
    tokio::join!(first.stop(), second.stop());
}

#[tokio::test]
async fn the_leadership_is_handed_over_and_a_voter_that_is_gone_is_missed() {
    let [first, second] = two_voters().await;
    until("it could take over", async || !first.handles.raft.successors().is_empty()).await;
    let revision = first.revision();
    let reply = first.cluster().transfer_leader(v1::HandOverRequest::default()).await.unwrap().into_inner();
    assert_eq!((reply.message.as_str(), reply.changed, reply.warnings.len()), ("n2 leads now", true, 0));
    assert!(reply.revision >= revision);

    first.stop().await;
    until("no majority is heard", async || second.handles.raft.status().leader.is_none()).await;
    until("it is missed", async || status(second.local()).await.unwrap().voters_alive == 1).await;
    let refused = second.cluster().get_raft(v1::GetRaftRequest { stale: false }).await.unwrap_err();
    assert_eq!(refused.message(), "no quorum: 1 of 2 voters reachable from n2");
    second.stop().await;
}
