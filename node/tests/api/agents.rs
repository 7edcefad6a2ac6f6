//! Security-relevant requests between agents: which sessions are closed, which nodes get secrets, and whose reports are recorded.

use std::time::Duration;

use muster_core::command::{Command, Proposal, Role};
use muster_core::id::{RequestId, SessionId};
use muster_core::time::Timestamp;
use muster_proto::v1;
use muster_proto::v1::node_link_client::NodeLinkClient;
use muster_test_support::PATIENCE;

use crate::solo::{Solo, exec_service, meta};

/// No guard renews the session, so it may be closed once it is old enough.
#[tokio::test]
async fn voter_reports_session_ages_and_promises_to_close_expired_ones() {
    let solo = Solo::start().await;
    solo.announce_voter().await;
    let (session, mut link) = (solo.open_session().await, solo.link());
    for (asked, expected_ages) in [(vec![], 1), (vec![session.0], 1), (vec![session.0 + 1], 0)] {
        let ask = v1::LeaseAgesRequest { sender: Some(solo.sender()), sessions: asked, release: Vec::new() };
        let reply = link.lease_ages(ask).await.unwrap().into_inner();
        assert_eq!((reply.voter, reply.boot, reply.ages.len()), (1, 11, expected_ages));
        assert!(reply.ages.iter().all(|age| age.session == session.0 && age.promised.is_none()));
    }
    let membership = solo.handles.published.state.borrow().membership.id.0;
    let sender = Some(solo.sender());
    let ask = v1::PromiseCloseRequest { sender, session: session.0, membership, reopens: 0, wait_ms: 50 };
    let promised = async {
        loop {
            let reply = link.promise_close(ask.clone()).await.unwrap().into_inner();
            assert_eq!(reply.voter, 1);
            match (reply.boot, reply.wait_us) {
                (Some(boot), _) => return boot,
                (None, Some(wait_us)) => tokio::time::sleep(Duration::from_micros(wait_us)).await,
                (None, None) => panic!("it will not promise: {}", reply.refusal),
            }
        }
    };
    // A voter that has stalled restarts the timers of all sessions.
    let staying_awake = async {
        loop {
            solo.handles.lease_voter.tick();
            tokio::time::sleep(Duration::from_millis(5)).await;
        }
    };
    let boot = async {
        tokio::select! {
            boot = promised => boot,
            () = staying_awake => unreachable!("it stays awake for ever"),
        }
    };
    assert_eq!(tokio::time::timeout(PATIENCE, boot).await, Ok(11));
    solo.stop().await;
}

#[tokio::test]
async fn guard_fence_proof_reaches_the_leader() {
    let mut solo = Solo::start().await;
    let relay = v1::RelayFencedRequest { sender: Some(solo.sender()), session: 7 };
    solo.link().relay_fenced(relay).await.unwrap();
    assert_eq!(solo.fenced.try_recv(), Ok(SessionId(7)));
    solo.stop().await;
}

#[tokio::test]
async fn node_gets_its_tasks_secrets_and_only_raft_members_get_the_key() {
    let solo = Solo::start().await;
    let mut api = solo.cluster();
    let value = b"correct horse".to_vec();
    let put = v1::PutSecretRequest {
        name: "db".into(),
        value: value.clone().into(),
        create: true,
        ..Default::default()
    };
    api.put_secret(put).await.unwrap();
    let mut web = exec_service("web", &[]);
    let Some(v1::task_spec::Driver::Exec(exec)) = &mut web.tasks[0].driver else { panic!("it is exec") };
    exec.secrets.insert("PASSWORD".to_owned(), "db".to_owned());
    api.apply(v1::ApplyRequest { services: vec![web], ..Default::default() }).await.unwrap();
    let generation = solo.place("web", solo.open_session().await).await;
    let slot = Some(v1::SlotId { service: "web".into(), index: 0 });
    let ask = v1::GetSecretsRequest {
        sender: Some(solo.sender()),
        slot,
        generation,
        task: "main".into(),
        ..Default::default()
    };
    let secrets = solo.link().get_secrets(ask).await.unwrap().into_inner().secrets;
    assert_eq!(secrets, [v1::SecretValue { name: "db".into(), value: value.into() }]);

    let id = solo.handles.published.state.borrow().sealing_key().unwrap().id.0.to_vec();
    let ask = |sender| v1::GetSecretKeyRequest { sender: Some(sender), id: id.clone().into() };
    let key = solo.link().get_secret_key(ask(solo.sender())).await.unwrap().into_inner().key;
    assert!(!key.is_empty());
    // It is eligible to become a member, but is not one yet.
    let (node, credentials) = solo.node("n2", Role::Auto).await;
    let mut link = NodeLinkClient::new(solo.with(credentials));
    let refused = link.get_secret_key(ask(v1::Sender { node: node.0, ..solo.sender() })).await.unwrap_err();
    assert_eq!(meta(&refused, "muster-code"), "MU2030");
    solo.stop().await;
}

/// A node with an outdated copy of the state repeats the same report.
#[tokio::test]
async fn node_description_is_written_once_and_audited_as_that_node() {
    let solo = Solo::start().await;
    let (node, credentials) = solo.node("w1", Role::Worker).await;
    let mut link = NodeLinkClient::new(solo.with(credentials));
    let mut description = solo.handles.published.state.borrow().nodes[&node].description.clone();
    description.version = "newer".to_owned();
    let proposal = Proposal {
        stamp: Timestamp(0),
        request: RequestId::default(),
        actor: "somebody else".into(),
        command: Command::DescribeNode { node, description: description.clone() },
    };
    let proposal = muster_wire::encode_proposal(&proposal);
    let sender = Some(v1::Sender { node: node.0, ..solo.sender() });
    let mut revisions = Vec::new();
    for _ in 0..2 {
        let request = v1::ForwardRequest { sender: sender.clone(), proposal: proposal.clone() };
        let reply = link.forward(request).await.unwrap().into_inner();
        let reply = muster_wire::reply_from_proto(reply).unwrap().unwrap();
        assert_eq!(reply.revision.0, solo.revision());
        revisions.push(reply.revision);
    }
    assert_eq!(revisions[0], revisions[1]);
    assert_eq!(solo.handles.published.state.borrow().nodes[&node].description, description);
    let latest = v1::ReadAuditRequest { latest: true, limit: 1, ..Default::default() };
    let record = solo.cluster().read_audit(latest).await.unwrap().into_inner().records.remove(0);
    assert_eq!(record.actor.unwrap().name, "node w1");
    solo.stop().await;
}

/// There is no guard here to confirm that no task runs.
#[tokio::test]
async fn host_leaves_only_after_its_guard_has_stopped_all_tasks() {
    let solo = Solo::start().await;
    let refused = NodeLinkClient::new(solo.local()).leave(v1::LeaveRequest {}).await.unwrap_err();
    assert!(refused.message().starts_with("the guard did not close its session"), "{refused:?}");
    solo.stop().await;
}

#[tokio::test]
async fn follower_of_an_idle_cluster_gets_only_periodic_keepalives() {
    let (solo, begun) = (Solo::start().await, muster_base::clock::monotonic());
    let request = v1::FollowRequest { sender: Some(solo.sender()), after_revision: solo.revision() };
    let mut items = solo.link().follow(request).await.unwrap().into_inner();
    for _ in 0..5 {
        let v1::FollowItem { item, leader } = items.message().await.unwrap().unwrap();
        assert_eq!(leader, Some(solo.handles.me.0));
        assert!(matches!(item, Some(v1::follow_item::Item::Alive(_))), "{item:?}");
    }
    assert!(
        begun.elapsed() >= muster_cluster::follow::keepalive_interval(&muster_core::time::Timing::FAST) * 5
    );
    solo.stop().await;
}

#[tokio::test]
async fn promise_close_returns_early_if_the_wait_exceeds_the_callers_limit() {
    let solo = Solo::start().await;
    solo.announce_voter().await;
    solo.write(Command::SetTiming(muster_core::time::Timing::WAN)).await;
    let (session, membership) = (solo.open_session().await.0, solo.state().membership.id.0);
    let ask =
        v1::PromiseCloseRequest { sender: Some(solo.sender()), session, membership, reopens: 0, wait_ms: 50 };
    let begun = muster_base::clock::monotonic();
    let reply = solo.link().promise_close(ask).await.unwrap().into_inner();
    assert!(begun.elapsed() < Duration::from_micros(reply.wait_us.unwrap()), "{reply:?}");
    solo.stop().await;
}
