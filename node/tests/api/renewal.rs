//! Certificates are renewed before they expire, and CAs are replaced, without locking out any node or user.

use std::sync::Arc;
use std::time::Duration;

use muster_auth::dial::SecureDial;
use muster_auth::store::Store;
use muster_cluster::peers::Peers;
use muster_cluster::renewal::Renewal;
use muster_core::command::{CertificateHolder, Command, Role, UserRole};
use muster_core::id::{NodeId, UserName};
use muster_core::time::Timestamp;
use muster_proto::v1;
use muster_proto::v1::cluster_client::ClusterClient;
use muster_proto::v1::node_link_client::NodeLinkClient;
use muster_tls::{Authority, KeyPair, ReloadableCredentials, Subject, Trust};
use tokio_util::sync::CancellationToken;

use crate::access::{code, status};
use crate::solo::{self, Solo, meta};

/// The renewal of a node's credentials, which runs in the agent.
fn renewal(solo: &Solo, me: NodeId, live: &ReloadableCredentials, store: &Store) -> Renewal {
    let (live, store, state) = (live.clone(), store.clone(), solo.handles.published.state.clone());
    let peers = Peers::new(state.clone(), Arc::new(SecureDial(live.clone())));
    Renewal { me, live, store, state, proposer: solo.handles.proposer.clone(), peers }
}

/// The certificate itself is not due for renewal.
#[tokio::test]
async fn a_ca_that_the_cluster_does_not_trust_is_forgotten() {
    let solo = Solo::start().await;
    let (now, day) = (muster_base::clock::wall_now(), Duration::from_secs(24 * 3600));
    let own = solo::between(&solo.authority, Subject::Node(NodeId(1)), 1, now, now.plus(day * 30));
    let former = Authority::generate(solo::CLUSTER, now).unwrap();
    let both = [&solo.authority, &former].map(|authority| authority.certificate().clone()).to_vec();
    let own = own.with_trust_and_chain(Trust::new(solo::CLUSTER, both), own.chain()[1..].to_vec()).unwrap();
    let (directory, live) = (tempfile::tempdir().unwrap(), ReloadableCredentials::new(own).unwrap());
    let (store, stop) = (Store::new(directory.path()), CancellationToken::new());
    let renewing = tokio::spawn(renewal(&solo, NodeId(1), &live, &store).run(stop.clone()));
    solo::until("it is forgotten", async || live.credentials().trust().authorities().len() == 1).await;
    stop.cancel();
    renewing.await.unwrap();
    assert_eq!(live.credentials().identity().certificate.0, 1, "it took no renewal");
    assert_eq!(store.load().unwrap().to_pem(), live.credentials().to_pem());
    solo.stop().await;
}

/// A Raft member signs its own certificate; a worker requests one from a member. Both start with certificates at half of their
/// lifetime.
#[tokio::test]
async fn a_node_renews_its_certificate_by_itself() {
    let solo = Solo::start().await;
    let (worker, of_worker) = solo.node("w1", Role::Worker).await;
    let of_member = solo.credentials(Subject::Node(NodeId(1)), 1);
    for (me, credentials) in [(NodeId(1), of_member), (worker, of_worker)] {
        let (directory, live) =
            (tempfile::tempdir().unwrap(), ReloadableCredentials::new(credentials).unwrap());
        let (store, stop) = (Store::new(directory.path()), CancellationToken::new());
        let old = live.credentials().identity().certificate;
        let renewing = tokio::spawn(renewal(&solo, me, &live, &store).run(stop.clone()));
        solo::until("it is renewed", async || live.credentials().identity().certificate != old).await;
        stop.cancel();
        renewing.await.unwrap();
        let kept = store.load().unwrap();
        assert_eq!(kept.to_pem(), live.credentials().to_pem());
        assert_eq!(kept.identity().subject, Subject::Node(me));
        assert!(kept.identity().issued_life() > Duration::from_secs(29 * 24 * 3600));
        let mut api = ClusterClient::new(solo.with(kept));
        api.get_status(v1::GetStatusRequest { stale: true, ..Default::default() })
            .await
            .expect("it is let in");
    }
    solo.stop().await;
}

#[tokio::test]
async fn certificate_is_extended_locally_only_near_expiry() {
    let solo = Solo::start().await;
    let (now, day) = (muster_base::clock::wall_now(), Duration::from_secs(24 * 3600));
    let mut alone = solo.state();
    Arc::make_mut(&mut alone).membership = Default::default();
    for (days_left, is_extended) in [(15, false), (1, true)] {
        let begins = Timestamp(now.0 - 20 * 86_400_000);
        let own =
            solo::between(&solo.authority, Subject::Node(NodeId(1)), 1, begins, now.plus(day * days_left));
        let (directory, ends, live) =
            (tempfile::tempdir().unwrap(), own.identity().ends, ReloadableCredentials::new(own).unwrap());
        let renewal = renewal(&solo, NodeId(1), &live, &Store::new(directory.path()));
        // This state has no sender, so the renewal checks only once.
        let state = tokio::sync::watch::channel(Arc::clone(&alone)).1;
        Renewal { state, ..renewal }.run(CancellationToken::new()).await;
        assert_eq!(live.credentials().identity().ends > ends, is_extended, "{days_left}");
    }
    solo.stop().await;
}

#[tokio::test]
async fn ca_rotation_locks_out_no_client() {
    let solo = Solo::start().await;
    let mut alice = ClusterClient::new(solo.with(solo.user("alice", UserRole::Viewer).await));
    let mut api = solo.cluster();
    let rotate = |finish, force| v1::RotateAuthorityRequest { request: None, finish, force };
    let begun = api.rotate_authority(rotate(false, false)).await.unwrap().into_inner();
    assert!(begun.old.contains(&"user alice".to_owned()), "{begun:?}");
    let again = api.rotate_authority(rotate(false, false)).await.unwrap_err();
    assert_eq!(meta(&again, "muster-code"), "MU1041");
    let listed = api.list_certificates(v1::ListCertificatesRequest::default()).await.unwrap().into_inner();
    assert_eq!((listed.authorities.len(), listed.old), (2, begun.old));
    let status = alice.get_status(v1::GetStatusRequest::default()).await.unwrap().into_inner();
    assert!(status.warnings.iter().any(|warning| warning.contains("the CA is being replaced")), "{status:?}");
    let early = api.rotate_authority(rotate(true, false)).await.unwrap_err();
    assert_eq!(meta(&early, "muster-code"), "MU1043");
    api.rotate_authority(rotate(true, true)).await.unwrap();
    let listed = api.list_certificates(v1::ListCertificatesRequest::default()).await.unwrap().into_inner();
    assert_eq!((listed.authorities.len(), listed.old.len()), (1, 0));
    solo.stop().await;
}

#[tokio::test]
async fn node_renews_with_its_certificate_and_rejoins_with_a_token() {
    let solo = Solo::start().await;
    let (id, credentials) = solo.node("w1", Role::Worker).await;
    let key = KeyPair::generate().unwrap();
    let request = key.request().unwrap();
    let sender = Some(v1::Sender { node: id.0, ..solo.sender() });
    let renew = v1::RenewRequest { sender, certificate_request: request.clone().into() };
    let mut link = NodeLinkClient::new(solo.with(credentials));
    let issued = link.renew(renew).await.unwrap().into_inner();
    let issued = muster_auth::issue::issued_from_proto(&issued).unwrap();
    let identity = issued.chain[0].identity().unwrap();
    assert_eq!(identity.subject, Subject::Node(id));
    assert!(identity.certificate.0 > id.0);
    // Much later: the certificate has expired, and the host proves that it has the key.
    let now = muster_base::clock::wall_now();
    let old = solo::between(&solo.authority, Subject::Node(id), id.0, Timestamp(0), Timestamp(now.0 - 1000));
    let token = solo.cluster().create_token(v1::CreateTokenRequest { uses: 1, ..Default::default() }).await;
    let token = token.unwrap().into_inner().token;
    let come_back = |proof_of: &muster_tls::Credentials, shown: &muster_tls::Credentials, name: &str| {
        let message = muster_api::joining::proven(&request, &token);
        let returning = v1::Returning {
            node: id.0,
            certificate: shown.chain()[0].der().to_vec().into(),
            proof: proof_of.key().prove(&message).unwrap().0.into(),
        };
        v1::JoinRequest {
            token: token.clone(),
            name: name.to_owned(),
            certificate_request: request.clone().into(),
            returning: Some(returning),
            ..Default::default()
        }
    };
    let other =
        solo::between(&solo.authority, Subject::Node(NodeId(1)), 1, Timestamp(0), Timestamp(now.0 - 1000));
    let mut joining = solo.joining();
    for wrong in [come_back(&other, &old, "w1"), come_back(&other, &other, "w1"), come_back(&old, &old, "n1")]
    {
        assert_eq!(code(joining.join(wrong).await), "MU2038");
    }
    let reply = joining.join(come_back(&old, &old, "w1")).await.unwrap().into_inner();
    assert_eq!(reply.node, id.0);
    let issued = muster_auth::issue::issued_from_proto(&reply.certificates.unwrap()).unwrap();
    assert_eq!(issued.chain[0].identity().unwrap().subject, Subject::Node(id));
    solo.stop().await;
}

#[tokio::test]
async fn a_user_gets_a_certificate_and_renews_it() {
    let solo = Solo::start().await;
    let key = KeyPair::generate().unwrap();
    let issue = v1::IssueUserRequest {
        name: "alice".into(),
        role: v1::UserRole::Viewer.into(),
        certificate_request: key.request().unwrap().into(),
        life_ms: 600_000,
        ..Default::default()
    };
    let issued = solo.cluster().issue_user(issue).await.unwrap().into_inner();
    let issued_as = issued.id;
    let of = |key: KeyPair, issued: v1::IssuedUser| {
        let issued = muster_auth::issue::issued_from_proto(&issued.certificates.unwrap()).unwrap();
        muster_tls::Credentials::new(key, issued.chain, issued.trust).unwrap()
    };
    let mut alice = ClusterClient::new(solo.with(of(key, issued)));
    let next = KeyPair::generate().unwrap();
    // It cannot obtain another identity by requesting it.
    let renew = v1::RenewCertificateRequest {
        certificate_request: next.request().unwrap().into(),
        name: "root".into(),
        role: v1::UserRole::Admin.into(),
        life_ms: u64::MAX,
        certificate: u64::MAX,
    };
    let renewed = of(next, alice.renew_certificate(renew).await.unwrap().into_inner());
    let Subject::User { name, role } = renewed.identity().subject.clone() else { panic!("a user's") };
    assert_eq!((name.as_str(), role), ("alice", UserRole::Viewer));
    let identity = renewed.identity();
    assert_eq!(identity.issued_life().as_secs(), 600, "what was granted, not more");
    status(solo.with(renewed)).await.unwrap();
    // An agent that has not learned of the revocation yet forwards a renewal to the leader, which has.
    let (_, member) = solo.node("n2", Role::Auto).await;
    let name = UserName::new("alice").unwrap();
    solo.write(Command::RevokeCertificates(CertificateHolder::User(name))).await;
    let late = v1::RenewCertificateRequest {
        certificate_request: KeyPair::generate().unwrap().request().unwrap().into(),
        name: "alice".into(),
        role: v1::UserRole::Viewer.into(),
        life_ms: 600_000,
        certificate: issued_as,
    };
    let mut passed_on = tonic::Request::new(late);
    passed_on.metadata_mut().insert("muster-forwarded", "1".parse().unwrap());
    let refused = ClusterClient::new(solo.with(member)).renew_certificate(passed_on).await;
    assert_eq!(code(refused), "MU2031");
    let listed = solo.cluster().list_certificates(v1::ListCertificatesRequest::default()).await.unwrap();
    let listed = listed.into_inner();
    assert_eq!((listed.authorities.len(), listed.certificates.len(), listed.old.len()), (1, 3, 0));
    solo.stop().await;
}

#[tokio::test]
async fn renewal_forwarded_by_an_older_agent_keeps_the_users_validity() {
    let solo = Solo::start().await;
    solo.user("alice", UserRole::Viewer).await;
    let mut passed_on = tonic::Request::new(v1::RenewCertificateRequest {
        certificate_request: KeyPair::generate().unwrap().request().unwrap().into(),
        name: "alice".into(),
        role: v1::UserRole::Viewer.into(),
        ..Default::default()
    });
    passed_on.metadata_mut().insert("muster-forwarded", "1".parse().unwrap());
    let mut api = ClusterClient::new(solo.with(solo.node("n2", Role::Auto).await.1));
    let issued = api.renew_certificate(passed_on).await.unwrap().into_inner().certificates.unwrap();
    let issued = muster_auth::issue::issued_from_proto(&issued).unwrap();
    assert!((3500..=3600).contains(&issued.chain[0].identity().unwrap().issued_life().as_secs()));
    solo.stop().await;
}

/// A worker's join request, with a new token.
pub async fn join_request(solo: &Solo, name: &str) -> v1::JoinRequest {
    v1::JoinRequest {
        token: solo
            .cluster()
            .create_token(v1::CreateTokenRequest::default())
            .await
            .unwrap()
            .into_inner()
            .token,
        name: name.to_owned(),
        description: Some(v1::NodeDescription {
            addresses: vec!["127.0.0.1:1".into()],
            feature_highest: muster_core::state::features::HIGHEST,
            ..Default::default()
        }),
        role: v1::Role::Worker.into(),
        certificate_request: KeyPair::generate().unwrap().request().unwrap().into(),
        ..Default::default()
    }
}

#[tokio::test]
async fn join_with_the_name_of_a_lost_node_gets_a_replacement_hint() {
    let solo = Solo::start().await;
    let session = solo.open_session_of(solo.node("w1", Role::Worker).await.0).await;
    let join_error = async || solo.joining().join(join_request(&solo, "w1").await).await.unwrap_err();
    let hint = |status| solo::meta(&status, "muster-hint");
    let how = hint(muster_auth::api_error::ApiError::NameOfLostNode("w1".into()).into());
    assert_ne!(hint(join_error().await), how);
    solo.write(Command::Fenced { session, plan: Default::default(), last_heartbeat: None }).await;
    assert_eq!(hint(join_error().await), how);
    solo.stop().await;
}
