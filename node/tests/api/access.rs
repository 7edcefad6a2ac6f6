//! Authorisation over real connections to a real listener: each refusal is reported, counted, and has no effect.

use std::time::Duration;

use muster_core::command::{CertificateHolder, Command, Role, UserRole};
use muster_core::id::{NodeId, UserName};
use muster_core::time::Timestamp;
use muster_proto::v1;
use muster_proto::v1::cluster_client::ClusterClient;
use muster_proto::v1::joining_client::JoiningClient;
use muster_proto::v1::node_link_client::NodeLinkClient;
use muster_proto::v1::raft_client::RaftClient;
use muster_tls::{Authority, Subject};
use prost::Message;
use tonic::transport::Channel;
use tonic::{Code, Status};

use crate::solo::{self, CLUSTER, Solo, meta};

fn label(node: &str) -> v1::ActOnNodeRequest {
    let change = v1::LabelChange { key: "k".into(), value: Some("v".into()) };
    let act = Some(v1::act_on_node_request::Act::Label(change));
    v1::ActOnNodeRequest { request: None, node: node.to_owned(), act, host_is_off: false, conditions: None }
}

fn unlabel(node: &str) -> v1::ActOnNodeRequest {
    let act = Some(v1::act_on_node_request::Act::Label(v1::LabelChange { key: "k".into(), value: None }));
    v1::ActOnNodeRequest { act, ..label(node) }
}

pub async fn status(channel: Channel) -> Result<v1::ClusterStatus, Status> {
    let reply = ClusterClient::new(channel)
        .get_status(v1::GetStatusRequest { stale: true, ..Default::default() })
        .await;
    reply.map(tonic::Response::into_inner)
}

async fn relabel(channel: Channel) -> Result<(), Status> {
    ClusterClient::new(channel).act_on_node(label("n1")).await.map(drop)
}

async fn create_token(channel: Channel) -> Result<(), Status> {
    ClusterClient::new(channel).create_token(v1::CreateTokenRequest::default()).await.map(drop)
}

pub fn code<T: std::fmt::Debug>(result: Result<T, Status>) -> String {
    let status = result.expect_err("it should be refused");
    assert_eq!(status.code(), Code::PermissionDenied, "{status:?}");
    meta(&status, "muster-code")
}

/// Returns the code of the refusal. The connection is closed, which may fail one call; any response from the agent is the result.
async fn shut_out(channel: &Channel) -> String {
    refusal_of(|| status(channel.clone())).await
}

/// The same for any call.
async fn refusal_of<T: std::fmt::Debug, F: Future<Output = Result<T, tonic::Status>>>(
    call: impl Fn() -> F,
) -> String {
    let first = call().await;
    let is_cut = first.as_ref().is_err_and(|status| {
        matches!(status.code(), Code::Cancelled | Code::Unavailable | Code::Unknown)
            && !status.metadata().contains_key("muster-code")
    });
    code(if is_cut { call().await } else { first })
}

#[tokio::test]
async fn each_role_has_exactly_its_permissions() {
    let solo = Solo::start().await;
    for (role, may) in [
        (UserRole::Viewer, [true, false, false]),
        (UserRole::Operator, [true, true, false]),
        (UserRole::Admin, [true; 3]),
    ] {
        let channel = solo.with(solo.user(role.as_str(), role).await);
        let done = [
            status(channel.clone()).await.map(drop),
            relabel(channel.clone()).await,
            create_token(channel.clone()).await,
        ];
        for (result, may) in done.into_iter().zip(may) {
            if may { result.unwrap() } else { assert_eq!(code(result), "MU2030", "{role:?}") }
        }
        // Only agents may call the methods that are used between agents.
        let sender = Some(solo.sender());
        let follow = v1::FollowRequest { sender: sender.clone(), after_revision: 0 };
        assert_eq!(code(NodeLinkClient::new(channel.clone()).follow(follow).await), "MU2030");
        let relay = v1::RelayFencedRequest { sender, session: 1 };
        assert_eq!(code(NodeLinkClient::new(channel.clone()).relay_fenced(relay).await), "MU2030");
        assert_eq!(code(NodeLinkClient::new(channel).leave(v1::LeaveRequest {}).await), "MU2030");
    }
    assert!(solo.rejections.counts()["call"] >= 3);
    solo.stop().await;
}

#[tokio::test]
async fn unauthenticated_client_may_only_join() {
    let solo = Solo::start().await;
    assert_eq!(code(status(solo.stranger()).await), "MU2030");
    assert_eq!(code(relabel(solo.stranger()).await), "MU2030");
    let vote = RaftClient::new(solo.stranger()).vote(v1::VoteRequest::default()).await;
    assert_eq!(code(vote), "MU2030");
    let before = solo.revision();
    let wrong = v1::JoinRequest { token: "muster1.x.y.z".into(), name: "n2".into(), ..Default::default() };
    assert_eq!(code(JoiningClient::new(solo.stranger()).join(wrong).await), "MU1008");
    let forged = muster_auth::token::Token::generate(solo.authority.certificate().pin()).unwrap().text;
    let description = v1::NodeDescription {
        addresses: vec!["127.0.0.1:1".into()],
        feature_highest: muster_core::state::features::HIGHEST,
        ..Default::default()
    };
    let wrong = v1::JoinRequest {
        token: forged,
        name: "n2".into(),
        description: Some(description),
        ..Default::default()
    };
    assert_eq!(code(JoiningClient::new(solo.stranger()).join(wrong).await), "MU1008");
    assert_eq!(solo.revision(), before, "a stranger's try is not even written down");
    let large = v1::JoinRequest { token: "x".repeat(1 << 20), ..Default::default() };
    let refused = JoiningClient::new(solo.stranger()).join(large).await.unwrap_err();
    assert_eq!(refused.code(), Code::OutOfRange, "{refused:?}");
    solo.stop().await;
}

/// A token cannot be guessed at this rate.
#[tokio::test]
async fn unauthenticated_join_attempts_are_rate_limited() {
    let solo = Solo::start().await;
    let mut joining = solo.joining();
    let wrong = v1::JoinRequest { token: "muster1.x.y.z".into(), name: "n2".into(), ..Default::default() };
    let mut codes = Vec::new();
    while codes.last().is_none_or(|code| code == "MU1008") && codes.len() < 1000 {
        codes.push(meta(&joining.join(wrong.clone()).await.unwrap_err(), "muster-code"));
    }
    assert_eq!(codes.last().map(String::as_str), Some("MU2036"));
    assert!(codes.len() > 64, "a rack of hosts may join at once");
    solo.stop().await;
}

/// Unauthenticated clients are limited to 64 connections per address.
#[tokio::test]
async fn authenticated_connections_have_no_per_address_limit() {
    let solo = Solo::start().await;
    let mut connected = Vec::new();
    for _ in 0..65 {
        let channel = solo.with(solo.credentials(Subject::Node(NodeId(1)), 1));
        status(channel.clone()).await.unwrap();
        connected.push(channel);
    }
    solo.stop().await;
}

#[tokio::test]
async fn join_token_is_limited_to_a_month_and_a_thousand_uses() {
    let solo = Solo::start().await;
    let month_ms = 30 * 24 * 3_600_000;
    let mut api = solo.cluster();
    for (ttl_ms, uses, is_made) in
        [(month_ms, 1000, true), (month_ms + 1, 1, false), (1000, 1001, false), (0, 0, true)]
    {
        let now_ms = muster_base::clock::wall_now().0;
        let made = api.create_token(v1::CreateTokenRequest { ttl_ms, uses, ..Default::default() }).await;
        assert_eq!(made.is_ok(), is_made, "{ttl_ms} {uses}: {made:?}");
        if ttl_ms == 0 {
            let hour_ms = made.unwrap().into_inner().expires_ms - now_ms;
            assert!((3_600_000..3_700_000).contains(&hour_ms), "{hour_ms}");
        }
    }
    solo.stop().await;
}

#[tokio::test]
async fn revoked_user_loses_access_and_streams_immediately() {
    let solo = Solo::start().await;
    let alice = solo.user("alice", UserRole::Admin).await;
    let channel = solo.with(alice);
    let watch = v1::WatchRequest { follow: true, ..Default::default() };
    let mut events = ClusterClient::new(channel.clone()).watch(watch).await.unwrap().into_inner();
    relabel(channel.clone()).await.unwrap();
    assert!(events.message().await.unwrap().is_some());
    let name = UserName::new("alice").unwrap();
    solo.write(Command::RevokeCertificates(CertificateHolder::User(name.clone()))).await;
    let ended = async { while let Ok(Some(_)) = events.message().await {} };
    tokio::time::timeout(Duration::from_secs(5), ended).await.expect("the stream ends");
    assert_eq!(shut_out(&channel).await, "MU2031");
    // A new certificate is valid again; once the user is removed, none is.
    let again = solo.user("alice", UserRole::Admin).await;
    let channel = solo.with(again);
    status(channel.clone()).await.unwrap();
    solo.write(Command::RemoveUser { name }).await;
    assert_eq!(shut_out(&channel).await, "MU2031");
    solo.stop().await;
}

#[tokio::test]
async fn revoked_tokens_certificates_and_users_are_rejected() {
    let solo = Solo::start().await;
    let mut api = solo.cluster();
    let token = api.create_token(v1::CreateTokenRequest { uses: 1, ..Default::default() }).await.unwrap();
    let v1::CreateTokenReply { id, token, .. } = token.into_inner();
    api.revoke_token(v1::RevokeTokenRequest { request: None, id }).await.unwrap();
    let description = v1::NodeDescription {
        addresses: vec!["127.0.0.1:1".into()],
        feature_highest: muster_core::state::features::HIGHEST,
        ..Default::default()
    };
    let (name, description) = ("n2".to_owned(), Some(description));
    let join = v1::JoinRequest { token, name, description, ..Default::default() };
    assert_eq!(code(solo.joining().join(join).await), "MU1008");

    let alice = solo.with(solo.user("alice", UserRole::Viewer).await);
    status(alice.clone()).await.unwrap();
    let holder = Some(v1::revoke_certificates_request::Holder::User("alice".into()));
    api.revoke_certificates(v1::RevokeCertificatesRequest { request: None, holder }).await.unwrap();
    assert_eq!(shut_out(&alice).await, "MU2031");
    let alice = solo.with(solo.user("alice", UserRole::Viewer).await);
    status(alice.clone()).await.unwrap();
    api.remove_user(v1::RemoveUserRequest { request: None, name: "alice".into() }).await.unwrap();
    assert_eq!(shut_out(&alice).await, "MU2031");
    solo.stop().await;
}

#[tokio::test]
async fn a_stream_ends_with_its_certificate_on_a_busy_cluster() {
    let solo = Solo::start().await;
    let issued = solo.user("alice", UserRole::Operator).await.identity().clone();
    let now = muster_base::clock::wall_now();
    let ends = now.plus(Duration::from_secs(3));
    let short = solo::between(&solo.authority, issued.subject, issued.certificate.0, now, ends);
    let watch = v1::WatchRequest { follow: true, ..Default::default() };
    let mut events = ClusterClient::new(solo.with(short)).watch(watch).await.unwrap().into_inner();
    let ended = async { while let Ok(Some(_)) = events.message().await {} };
    // The state changes continuously.
    let busy = async {
        loop {
            relabel(solo.local()).await.unwrap();
            solo.cluster().act_on_node(unlabel("n1")).await.unwrap();
        }
    };
    tokio::select! {
        () = busy => {}
        ended = tokio::time::timeout(Duration::from_secs(10), ended) => ended.expect("the stream ends"),
    }
    assert!(muster_base::clock::wall_now() >= Timestamp(ends.0 / 1000 * 1000), "it ended too early");
    solo.stop().await;
}

#[tokio::test]
async fn role_claimed_only_by_the_certificate_is_ignored() {
    let solo = Solo::start().await;
    let viewer = solo.user("bob", UserRole::Viewer).await;
    let id = viewer.identity().certificate.0;
    let name = UserName::new("bob").unwrap();
    // Signed by the CA, but never issued, as with a stolen CA key.
    let forged = solo.credentials(Subject::User { name, role: UserRole::Admin }, id);
    let forged = solo.with(forged);
    assert_eq!(refusal_of(|| create_token(forged.clone())).await, "MU2031");
    let future = Subject::User { name: UserName::new("carol").unwrap(), role: UserRole::Admin };
    let early = status(solo.with(solo.credentials(future, 1_000_000))).await.unwrap_err();
    assert_eq!((early.code(), meta(&early, "muster-exit")), (Code::Unavailable, "75".into()));
    solo.stop().await;
}

#[tokio::test]
async fn expired_premature_or_foreign_certificates_cannot_connect() {
    let solo = Solo::start().await;
    let user = || Subject::User { name: UserName::new("alice").unwrap(), role: UserRole::Admin };
    let now = muster_base::clock::wall_now();
    let ago = |hours: u64| Timestamp(now.0 - hours * 3_600_000);
    let later = |hours: u64| Timestamp(now.0 + hours * 3_600_000);
    let impostor = Authority::generate(CLUSTER, now).unwrap();
    let of_impostor = solo::credentials(&impostor, user(), 5);
    let ours = muster_tls::Trust::new(CLUSTER, vec![solo.authority.certificate().clone()]);
    let cases = [
        ("expired", solo::between(&solo.authority, user(), 5, ago(48), ago(24))),
        ("not_yet_valid", solo::between(&solo.authority, user(), 5, later(48), later(72))),
        ("untrusted", of_impostor.trusting(ours).unwrap()),
    ];
    for (reason, credentials) in cases {
        let refused = status(solo.with(credentials)).await.unwrap_err();
        assert!(!meta(&refused, "muster-code").starts_with("MU"), "{reason}: no handler was reached");
        assert!(solo.rejections.counts().contains_key(reason), "{reason}: {:?}", solo.rejections.counts());
    }
    solo.stop().await;
}

#[tokio::test]
async fn node_cannot_act_as_another_node() {
    let solo = Solo::start().await;
    let (worker, of_worker) = solo.node("w1", Role::Worker).await;
    let (member, of_member) = solo.node("n2", Role::Auto).await;
    let before = solo.revision();
    let up =
        |node: NodeId| Command::VoterUp { voter: node, boot: muster_core::id::BootId(5), replaces: None };
    let fenced = Command::Fenced {
        session: muster_core::id::SessionId(1),
        plan: muster_core::plan::Plan { base: muster_core::id::Revision(1), actions: Vec::new() },
        last_heartbeat: None,
    };
    let revoke_token = || Command::RevokeToken { id: "t".to_owned() };
    for (node, credentials, command, allowed) in [
        (worker, &of_worker, up(member), false),
        (worker, &of_worker, revoke_token(), false),
        (worker, &of_worker, fenced.clone(), false),
        (member, &of_member, up(worker), false),
        (member, &of_member, fenced, false),
        (member, &of_member, revoke_token(), true),
        (worker, &of_worker, up(worker), true),
    ] {
        let mut link =
            NodeLinkClient::new(solo.with(solo.credentials(credentials.identity().subject.clone(), node.0)));
        let sender = v1::Sender { node: node.0, ..solo.sender() };
        let proposal = muster_core::command::Proposal {
            stamp: Timestamp(0),
            request: muster_core::id::RequestId::default(),
            actor: "somebody else".into(),
            command: command.clone(),
        };
        let request =
            v1::ForwardRequest { sender: Some(sender), proposal: muster_wire::encode_proposal(&proposal) };
        let result = link.forward(request).await;
        if allowed {
            result.unwrap();
        } else {
            assert_eq!(code(result), "MU2033", "{command:?}");
            assert_eq!(solo.revision(), before, "nothing was written");
        }
    }
    // It cannot act as another node either.
    let mut link = NodeLinkClient::new(solo.with(of_worker));
    let follow = v1::FollowRequest { sender: Some(solo.sender()), after_revision: 0 };
    assert_eq!(code(link.follow(follow).await), "MU2033");
    solo.stop().await;
}

#[tokio::test]
async fn worker_cannot_forward_the_writes_of_other_callers() {
    let solo = Solo::start().await;
    let (worker, credentials) = solo.node("w1", Role::Worker).await;
    let channel = solo.with(credentials);
    status(channel.clone()).await.unwrap();
    let passed_on = |mut request: tonic::Request<v1::ActOnNodeRequest>| {
        let metadata = request.metadata_mut();
        metadata.insert("muster-forwarded", "1".parse().unwrap());
        metadata.insert("muster-actor", "user root".parse().unwrap());
        request
    };
    let mut cluster = ClusterClient::new(channel.clone());
    let others = cluster.act_on_node(passed_on(tonic::Request::new(label("n1")))).await;
    assert_eq!(code(others), "MU2033");
    // A worker may not set its own labels as an operator would.
    assert_eq!(code(cluster.act_on_node(passed_on(tonic::Request::new(label("w1")))).await), "MU2034");
    let cordon = Some(v1::act_on_node_request::Act::Cordon(true));
    let itself = v1::ActOnNodeRequest { act: cordon, ..label("w1") };
    cluster.act_on_node(passed_on(tonic::Request::new(itself))).await.unwrap();
    let latest = v1::ReadAuditRequest { latest: true, limit: 1, ..Default::default() };
    let mut reader = solo.cluster();
    let record = reader.read_audit(latest).await.unwrap().into_inner().records.remove(0);
    let actor = record.actor.unwrap();
    assert_eq!(
        (record.verb.as_str(), actor.name.as_str()),
        ("node cordon", "node w1"),
        "whatever a worker says"
    );
    assert_eq!(code(create_token(channel.clone()).await), "MU2030");
    let renew = v1::RenewCertificateRequest { name: "root".into(), role: 2, ..Default::default() };
    let mut request = tonic::Request::new(renew);
    request.metadata_mut().insert("muster-forwarded", "1".parse().unwrap());
    assert_eq!(code(ClusterClient::new(channel.clone()).renew_certificate(request).await), "MU2030");
    let vote = RaftClient::new(channel.clone()).vote(v1::VoteRequest::default()).await;
    assert_eq!(code(vote), "MU2030");
    let ages = v1::LeaseAgesRequest {
        sender: Some(v1::Sender { node: worker.0, ..solo.sender() }),
        ..Default::default()
    };
    assert_eq!(code(NodeLinkClient::new(channel).lease_ages(ages).await), "MU2030");
    solo.stop().await;
}

#[tokio::test]
async fn raft_peer_must_present_its_own_certificate() {
    let solo = Solo::start().await;
    let (member, credentials) = solo.node("n2", Role::Auto).await;
    let mut raft = RaftClient::new(solo.with(credentials));
    let mut ask = async |from: u64, candidate: u64| {
        let origin = v1::RaftOrigin {
            cluster_id: CLUSTER.0.to_be_bytes().to_vec().into(),
            incarnation: 1,
            from,
            to: 1,
            stored: None,
        };
        let vote = Some(v1::RaftVote { term: 99, node: candidate, committed: false });
        let mut request = tonic::Request::new(v1::VoteRequest { vote, pre_vote: true, ..Default::default() });
        let value = tonic::metadata::BinaryMetadataValue::from_bytes(&origin.encode_to_vec());
        request.metadata_mut().insert_bin("muster-origin-bin", value);
        raft.vote(request).await.map(drop).map_err(|status| status.code())
    };
    assert_eq!(ask(member.0, member.0).await, Ok(()));
    assert_eq!(ask(1, 1).await, Err(Code::PermissionDenied));
    assert_eq!(ask(member.0, 1).await, Err(Code::PermissionDenied));
    solo.stop().await;
}

#[tokio::test]
async fn removed_node_loses_access_immediately() {
    let solo = Solo::start().await;
    let (id, credentials) = solo.node("w1", Role::Worker).await;
    let channel = solo.with(credentials);
    status(channel.clone()).await.unwrap();
    solo.write(Command::RevokeCertificates(CertificateHolder::Node(id))).await;
    assert_eq!(shut_out(&channel).await, "MU2031");
    solo.write(Command::RemoveNode { node: id, host_is_off: true }).await;
    assert_eq!(shut_out(&channel).await, "MU2031");
    solo.stop().await;
}
