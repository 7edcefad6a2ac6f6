//! Connections over real loopback sockets: which peers are accepted, and how the others are refused.

#![allow(clippy::unwrap_used, reason = "a step that fails fails the test")]

mod refused;
mod renewed;
mod scene;
mod watched;

use std::time::Duration;

use muster_core::command::UserRole;
use muster_core::id::{NodeId, UserName};
use muster_tls::{Acceptor, Expected, Pinned, SecureConnector, Subject};
use scene::{Scene, node, now};
use tokio::net::TcpListener;
use tonic::transport::Endpoint;
use tower::Service;

#[tokio::test]
async fn nodes_and_users_are_known_by_their_certificates() {
    let scene = Scene::new();
    let server = scene.serve(&scene.credentials(node(1), 1)).await;
    let alice = Subject::User { name: UserName::new("alice").unwrap(), role: UserRole::Viewer };
    for (subject, serial) in [(node(2), 2), (alice, 300)] {
        let client = scene.live(subject.clone(), serial);
        server.connect(client, Expected::Node(NodeId(1))).await.unwrap();
        let identity = server.next().await.unwrap().unwrap();
        assert_eq!((identity.subject, identity.certificate.0), (subject, serial));
    }
}

#[tokio::test]
async fn client_with_only_the_pin_connects_unauthenticated() {
    let scene = Scene::new();
    let server = scene.serve(&scene.credentials(node(1), 1)).await;
    let pinned = Pinned::new(scene.authority.certificate().pin()).unwrap();
    SecureConnector::pinned(&pinned, &server.address).connect().await.unwrap();
    assert_eq!(server.next().await.unwrap(), None);
    let other = Pinned::new(muster_tls::Pin::of(b"another CA")).unwrap();
    let error = SecureConnector::pinned(&other, &server.address).connect().await.unwrap_err().to_string();
    assert!(error.contains("not signed by the CA that is trusted here"), "{error}");
}

#[tokio::test]
async fn the_connect_timeout_does_not_limit_the_handshake() {
    const CONNECT_TIMEOUT: Duration = Duration::from_millis(250);
    let scene = Scene::new();
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let address = listener.local_addr().unwrap().to_string();
    let settings = Endpoint::from_static("http://agent").connect_timeout(CONNECT_TIMEOUT);
    let connector = SecureConnector::new(scene.live(node(2), 2), &address, Expected::Node(NodeId(1)));
    let mut channel = muster_tls::channel(&settings, connector);
    let call = async {
        std::future::poll_fn(|context| channel.poll_ready(context)).await.unwrap();
        // A lazy channel connects for its first request, which this server never answers.
        let _unanswered = channel.call(tonic::codegen::http::Request::default()).await;
        std::future::pending::<()>().await;
    };
    let slow_server = async {
        let (tcp, _) = listener.accept().await.unwrap();
        tokio::time::sleep(2 * CONNECT_TIMEOUT).await;
        Acceptor::new(scene.live(node(1), 1)).accept(tcp, now()).await.map(|accepted| accepted.identity)
    };
    tokio::select! {
        identity = slow_server => assert_eq!(identity.unwrap().unwrap().subject, node(2)),
        () = call => {}
    }
}
