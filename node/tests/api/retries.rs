//! The retry of a write gets the original result, and an error says whether the write may have been applied.

use muster_core::command::Role;
use muster_proto::outcome::{NOT_APPLIED, OUTCOME_KEY, is_recorded_refusal, may_be_applied};
use muster_proto::v1;
use muster_proto::v1::act_on_node_request::Act;

use crate::solo::{Solo, meta};

fn id(client: u64) -> v1::RequestId {
    v1::RequestId { client, seq: 1 }
}

fn on_node(client: u64, act: Act) -> v1::ActOnNodeRequest {
    v1::ActOnNodeRequest {
        request: Some(id(client)),
        node: "n2".into(),
        act: Some(act),
        ..Default::default()
    }
}

#[tokio::test]
async fn a_retry_gets_its_result_although_the_request_is_no_longer_valid() {
    let solo = Solo::start().await;
    solo.node("n2", Role::Worker).await;
    let mut api = solo.cluster();
    let drain = v1::DrainRequest { request: Some(id(1)), node: "n2".into(), ..Default::default() };
    let drained = api.drain(drain.clone()).await.unwrap().into_inner();
    let cordoned = api.act_on_node(on_node(2, Act::Cordon(true))).await.unwrap().into_inner();
    let removed = api.act_on_node(on_node(3, Act::Remove(true))).await.unwrap().into_inner();

    assert_eq!(api.drain(drain).await.unwrap().into_inner().revision, drained.revision);
    let retried = api.act_on_node(on_node(2, Act::Cordon(true))).await.unwrap().into_inner();
    assert_eq!((retried.revision, retried.changed), (cordoned.revision, true));
    assert_eq!(api.act_on_node(on_node(3, Act::Remove(true))).await.unwrap().into_inner(), removed);
    let other = api.act_on_node(on_node(4, Act::Remove(true))).await.unwrap_err();
    assert_eq!(
        (meta(&other, "muster-code"), meta(&other, OUTCOME_KEY)),
        ("MU1003".into(), NOT_APPLIED.into())
    );

    let rotate = v1::RotateAuthorityRequest { request: Some(id(5)), ..Default::default() };
    let rotated = api.rotate_authority(rotate).await.unwrap().into_inner();
    assert_eq!(api.rotate_authority(rotate).await.unwrap().into_inner(), rotated);
    solo.stop().await;
}

#[tokio::test]
async fn an_error_after_a_proposal_differs_from_a_recorded_refusal() {
    let solo = Solo::start().await;
    let mut api = solo.cluster();
    let remove = v1::RemoveSecretRequest { request: Some(id(1)), name: "absent".into(), force: false };
    assert!(is_recorded_refusal(&api.remove_secret(remove).await.unwrap_err()));

    // The second voter has stopped, so the entry stays in the leader's log.
    let [first, second] = Solo::pair().await;
    first.handles.raft.change_voters([1, second.handles.me.0].into()).await.unwrap();
    second.stop().await;
    let annotate =
        v1::AnnotateRequest { request: Some(id(2)), service: "db".into(), key: "k".into(), value: None };
    let mut request = tonic::Request::new(annotate);
    request.set_timeout(std::time::Duration::from_secs(1));
    let failed = first.cluster().annotate(request).await.unwrap_err();
    assert!(may_be_applied(&failed), "{failed:?}");
    first.stop().await;
    solo.stop().await;
}
