//! Bearer tokens: their operations, and how an agent authenticates them.

use futures::FutureExt;
use muster_auth::authorizer::Authorizer;
use muster_auth::bearer::Secret;
use muster_auth::principal::{Caller, Principal};
use muster_core::command::UserRole;
use muster_core::id::{NodeId, Revision};
use muster_proto::v1;
use muster_proto::v1::cluster_client::ClusterClient;
use tokio::sync::watch;
use tokio_util::sync::CancellationToken;

use crate::solo::{Solo, meta};

fn request(secret: &Secret, user: &str, role: UserRole) -> v1::CreateBearerTokenRequest {
    let (role, hash) = (Some(muster_wire::user_role_to_proto(role).into()), secret.hash().to_vec().into());
    v1::CreateBearerTokenRequest {
        user: user.to_owned(),
        role,
        hash,
        create_user: true,
        ..Default::default()
    }
}

/// Creates a user with a token, and returns the token.
pub async fn token(solo: &Solo, user: &str, role: UserRole) -> String {
    let secret = Secret::generate().unwrap();
    let reply = solo.cluster().create_bearer_token(request(&secret, user, role)).await.unwrap().into_inner();
    secret.token(Revision(reply.revision))
}

/// Returns the transport that an HTTP request with this token uses.
pub async fn transport(solo: &Solo, token: &str) -> muster_api::InProcess {
    let caller = solo.handles.authorizer.authenticate(Caller::new(Principal::Stranger), Some(token)).await;
    muster_api::Api::new(solo.handles.clone(), CancellationToken::new()).in_process(caller.unwrap())
}

#[tokio::test]
async fn a_token_is_checked_on_every_call_and_cannot_become_a_certificate() {
    let solo = Solo::start().await;
    let mut ci = ClusterClient::new(transport(&solo, &token(&solo, "ci", UserRole::Admin).await).await);
    let caller = ci.get_caller(v1::GetCallerRequest {}).await.unwrap().into_inner();
    assert_eq!((caller.role(), &*caller.name, &*caller.authentication), (v1::UserRole::Admin, "ci", "token"));
    let certificate_request = muster_tls::KeyPair::generate().unwrap().request().unwrap().into();
    let renew = v1::RenewCertificateRequest { certificate_request, name: "ci".into(), ..Default::default() };
    assert_eq!(meta(&ci.renew_certificate(renew).await.unwrap_err(), "muster-code"), "MU2030");

    let listed = ci.list_bearer_tokens(v1::ListBearerTokensRequest::default()).await.unwrap().into_inner();
    let revoke = v1::RevokeBearerTokenRequest { id: listed.tokens[0].id.clone(), request: None };
    let revision = ci.revoke_bearer_token(revoke).await.unwrap().into_inner().revision;
    crate::solo::until("the revocation is applied", async || solo.revision() >= revision).await;
    assert_eq!(meta(&ci.get_caller(v1::GetCallerRequest {}).await.unwrap_err(), "muster-code"), "MU2042");
    solo.stop().await;
}

#[tokio::test]
async fn a_retry_returns_the_same_token_and_invalid_requests_create_none() {
    let solo = Solo::start().await;
    let (mut api, id) = (solo.cluster(), Some(v1::RequestId { client: 7, seq: 1 }));
    let fresh = || request(&Secret::generate().unwrap(), "ci", UserRole::Operator);
    let first = v1::CreateBearerTokenRequest { request: id, ..fresh() };
    let reply = api.create_bearer_token(first.clone()).await.unwrap().into_inner();
    assert_eq!(api.create_bearer_token(first).await.unwrap().into_inner(), reply);
    let invalid = [
        v1::CreateBearerTokenRequest { request: id, ..fresh() },
        v1::CreateBearerTokenRequest { hash: vec![1].into(), ..fresh() },
        v1::CreateBearerTokenRequest { ttl_ms: u64::MAX, ..fresh() },
        v1::CreateBearerTokenRequest { user: "nobody".into(), create_user: false, ..fresh() },
        request(&Secret::generate().unwrap(), "ci", UserRole::Viewer),
    ];
    for request in invalid {
        let refused = api.create_bearer_token(request).await.unwrap_err();
        assert_ne!(meta(&refused, "muster-code"), "", "{refused:?}");
    }
    assert_eq!(solo.state().bearers.len(), 1);
    solo.stop().await;
}

#[tokio::test]
async fn an_agent_that_lags_waits_for_a_new_token() {
    let solo = Solo::start().await;
    let (copy, state) = watch::channel(solo.state());
    let lagging = Authorizer::new(NodeId(1), state, Default::default(), Default::default());
    let token = token(&solo, "ci", UserRole::Viewer).await;
    let authenticate = || lagging.authenticate(Caller::new(Principal::Stranger), Some(&token));
    assert_eq!(authenticate().await.unwrap_err().code(), "MU2041", "the token is not called invalid");

    let mut waiting = Box::pin(authenticate());
    assert!((&mut waiting).now_or_never().is_none());
    copy.send_replace(solo.state());
    assert_eq!(waiting.await.unwrap().principal.to_string(), "user ci");
    solo.stop().await;
}
