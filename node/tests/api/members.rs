//! Lost Raft members: the operations that are refused without them, and their removal.

use std::sync::Arc;
use std::time::Duration;

use muster_auth::principal::FORWARDED_KEY;
use muster_cluster::raft::Peer;
use muster_core::command::{Command, Role};
use muster_core::detector::SessionHealth;
use muster_core::id::{MembershipId, NodeId};
use muster_core::lease::membership::Membership;
use muster_core::lease::voter::{AgentHeard, GuardReport};
use muster_proto::v1;
use muster_tls::Subject;

use crate::solo::{Solo, exec_service, meta, until};

/// Adds a second Raft member that never responds.
async fn with_standby(solo: &Solo) -> NodeId {
    let (id, _) = solo.node("n2", Role::Auto).await;
    let peer = Peer { name: "n2".into(), addresses: vec!["127.0.0.1:1".into()] };
    solo.handles.raft.add_learner(id.0, peer).await.unwrap();
    let mut state = solo.handles.published.state.clone();
    state.wait_for(|state| state.standbys.contains(&id)).await.unwrap();
    id
}

#[tokio::test]
async fn lost_standby_is_removed_unless_a_node_is_suspect() {
    let solo = Solo::start().await;
    let mut api = solo.cluster();
    let gone = with_standby(&solo).await;
    let mut remove = async |really| {
        let act = Some(v1::act_on_node_request::Act::Remove(really));
        let remove = v1::ActOnNodeRequest { node: "n2".into(), act, ..Default::default() };
        api.act_on_node(remove).await.map(|reply| reply.into_inner().message)
    };
    let session = solo.open_session().await;
    let (lease_age, headroom) = (Some(Duration::from_secs(1)), Duration::ZERO);
    let suspect = SessionHealth {
        node: NodeId(1),
        lease_age,
        headroom,
        least: headroom,
        overdue: true,
        agent: AgentHeard::Present,
        guard: Some(GuardReport { membership: solo.state().membership.id, lease: None }),
    };
    solo.healths.send_replace(Arc::new([(session, suspect)].into()));
    for really in [false, true] {
        let refused = remove(really).await.unwrap_err();
        assert!(refused.message().contains("n1 is suspect"), "{refused}");
    }
    let alive = SessionHealth { overdue: false, ..suspect };
    solo.healths.send_replace(Arc::new([(session, alive)].into()));
    assert_eq!(remove(false).await.unwrap(), "node n2 can be removed");
    assert_eq!(remove(true).await.unwrap(), "node n2 was removed");
    let state = solo.handles.published.state.borrow().clone();
    assert!(!state.nodes.contains_key(&gone) && state.standbys.is_empty());
    solo.stop().await;
}

#[tokio::test]
async fn leader_without_a_quorum_serves_only_stale_reads() {
    let solo = Solo::start().await;
    let mut api = solo.cluster();
    let gone = with_standby(&solo).await;
    let mut raft = async |stale| api.get_raft(v1::GetRaftRequest { stale }).await;
    let leads = raft(false).await.unwrap().into_inner();
    let own = leads.members.iter().find(|member| member.id == 1).and_then(|member| member.matched_index);
    assert_eq!((own, leads.members[1].matched_index), (Some(leads.last_log_index), None));
    let handle = solo.handles.raft.clone();
    let changing = tokio::spawn(async move { handle.change_voters([1, gone.0].into()).await });
    until("the quorum is lost", async || solo.handles.raft.status().leader.is_none()).await;
    assert_eq!(meta(&raft(false).await.unwrap_err(), "muster-code"), "MU2001");
    let old = raft(true).await.unwrap().into_inner();
    assert_eq!((old.leader.as_str(), old.joint), ("", true));
    changing.abort();
    solo.stop().await;
}

#[tokio::test]
async fn call_is_forwarded_only_once() {
    let solo = Solo::start_as(NodeId(2)).await;
    let mut api =
        v1::cluster_client::ClusterClient::new(solo.with(solo.credentials(Subject::Node(NodeId(1)), 1)));
    for (is_passed_on, named) in [(true, "1"), (false, "")] {
        let mut request = tonic::Request::new(v1::GetRaftRequest { stale: false });
        if is_passed_on {
            request.metadata_mut().insert(FORWARDED_KEY, "1".parse().unwrap());
        }
        let refused = api.get_raft(request).await.unwrap_err();
        assert_eq!(meta(&refused, "muster-leader"), named, "{refused}");
    }
    // This agent's own copy of the state is not used either while there is a leader.
    let services = vec![muster_wire::spec_from_proto(exec_service("web", &[])).unwrap()];
    solo.write(Command::PutServices { services, if_revision: None }).await;
    let mut request = tonic::Request::new(v1::LogsRequest { service: "web".into(), ..Default::default() });
    request.metadata_mut().insert(FORWARDED_KEY, "1".parse().unwrap());
    assert_eq!(meta(&api.logs(request).await.unwrap_err(), "muster-leader"), "1");
    solo.stop().await;
}

#[tokio::test]
async fn agent_without_a_known_leader_tries_each_member_in_turn() {
    let mut solo = Solo::start().await;
    let (gone, _) = solo.node("n2", Role::Auto).await;
    let (mut api, copy) = solo.follower(NodeId(99)).await;
    copy.send_modify(|state| {
        let state = Arc::make_mut(state);
        (state.membership, state.standbys) =
            (Membership::uniform(MembershipId(9), [gone]), vec![NodeId(1)].into());
    });
    assert_eq!(api.get_raft(v1::GetRaftRequest { stale: false }).await.unwrap().into_inner().leader, "n1");
    solo.stop().await;
}

#[tokio::test]
async fn heartbeat_load_beyond_voter_capacity_causes_a_warning() {
    let mut solo = Solo::start().await;
    let (mut api, copy) = solo.follower(NodeId(1)).await;
    copy.send_modify(|state| {
        let state = Arc::make_mut(state);
        let node = state.nodes[&NodeId(1)].clone();
        state.nodes.extend((2..=500).map(|id| (NodeId(id), node.clone())));
    });
    let timing = Some(muster_wire::timing_to_proto(&muster_core::time::Timing::FASTEST));
    let reply = api.set_timing(v1::SetTimingRequest { request: None, timing }).await.unwrap().into_inner();
    assert!(
        reply.warnings.iter().any(|warning| warning.starts_with("500 nodes send each voter 50000 ")),
        "{reply:?}"
    );
    solo.stop().await;
}

#[tokio::test]
async fn a_removal_waits_for_the_end_of_a_joint_membership() {
    let mut solo = Solo::start().await;
    let (me, (gone, _)) = (NodeId(1), solo.node("n2", Role::Auto).await);
    let (mut api, copy) = solo.follower(me).await;
    copy.send_modify(|state| {
        let at = state.revision;
        Arc::make_mut(state).apply_membership(at, vec![[me, gone].into(), [me].into()], [].into());
    });
    let act = Some(v1::act_on_node_request::Act::Remove(true));
    let mut removal =
        Box::pin(api.act_on_node(v1::ActOnNodeRequest { node: "n2".into(), act, ..Default::default() }));
    tokio::time::timeout(Duration::from_millis(300), &mut removal).await.expect_err("it waits");
    copy.send_replace(solo.state());
    assert!(removal.await.unwrap().into_inner().changed);
    solo.stop().await;
}
