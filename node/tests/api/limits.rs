//! The agent's timeouts and limits.

use std::sync::Arc;
use std::time::Duration;

use muster_auth::api_error::ApiError;
use muster_core::command::Command;
use muster_core::id::NodeId;
use muster_core::refusal::Refusal;
use muster_core::time::Timing;
use muster_proto::v1;
use tokio::io::{AsyncReadExt, AsyncWriteExt};

use crate::solo::{Solo, exec_service, meta};

#[tokio::test]
async fn a_connection_has_1024_calls_and_16_kib_of_headers_at_most() {
    let solo = Solo::start().await;
    let mut socket = tokio::net::UnixStream::connect(solo.data_dir().join("api.sock")).await.unwrap();
    socket.write_all(b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n").await.unwrap();
    // RFC 9113, 6.5: the first frame has the settings, and these limits are numbers 3 and 6.
    let mut head = [0; 9];
    socket.read_exact(&mut head).await.unwrap();
    let mut settings = vec![0; head[2].into()];
    socket.read_exact(&mut settings).await.unwrap();
    for limit in [[0, 3, 0, 0, 4, 0], [0, 6, 0, 0, 64, 0]] {
        assert!(settings.chunks(6).any(|setting| setting == limit), "{settings:?}");
    }
    drop(socket);
    solo.stop().await;
}

#[tokio::test]
async fn token_is_valid_for_at_most_30_days() {
    let solo = Solo::start().await;
    let request = v1::CreateTokenRequest { ttl_ms: 31 * 86_400_000, ..Default::default() };
    let refused = solo.cluster().create_token(request).await.unwrap_err();
    assert!(refused.message().contains("for at most 30 days"), "{refused}");
    solo.stop().await;
}

#[tokio::test]
async fn a_second_rotation_of_the_ca_puts_no_key_into_the_log() {
    let solo = Solo::start().await;
    let first = solo.cluster().rotate_authority(v1::RotateAuthorityRequest::default()).await.unwrap();
    solo.cluster().rotate_authority(v1::RotateAuthorityRequest::default()).await.unwrap_err();
    assert_eq!(solo.revision(), first.into_inner().revision);
    solo.stop().await;
}

#[tokio::test]
async fn nothing_is_proposed_before_bootstrap() {
    let mut solo = Solo::start().await;
    let (mut api, copy) = solo.follower(NodeId(1)).await;
    copy.send_modify(|state| Arc::make_mut(state).cluster = None);
    let apply = v1::ApplyRequest { services: vec![exec_service("db", &[])], ..Default::default() };
    assert_eq!(meta(&api.apply(apply).await.unwrap_err(), "muster-code"), Refusal::NoCluster.code());
    solo.stop().await;
}

#[tokio::test]
async fn an_agent_that_lags_behind_leaves_its_caller_time_for_another() {
    let mut solo = Solo::start().await;
    let (mut api, _copy) = solo.follower(NodeId(99)).await;
    solo.write(Command::SetTiming(Timing::WAN)).await;
    let mut request = tonic::Request::new(v1::ExplainRequest { service: "db".into(), ..Default::default() });
    request.set_timeout(Duration::from_millis(1400));
    let refused = api.explain(request).await.unwrap_err();
    assert_eq!(meta(&refused, "muster-code"), ApiError::LagsBehind(String::new()).code(), "{refused}");
    solo.stop().await;
}
