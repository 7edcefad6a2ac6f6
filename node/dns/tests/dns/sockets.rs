//! The UDP and TCP servers, on loopback.

use std::net::{Ipv4Addr, SocketAddr};
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use domain::base::iana::Rtype;
use muster_dns::server::{Backend, Limits, Listener, MAX_QUERY_BYTES};
use muster_dns::{Outcome, Transport, View};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::{TcpSocket, TcpStream, UdpSocket};
use tokio::time::timeout;

use crate::client::{Reply, query};
use crate::cluster::Cluster;

/// Only a failing test waits this long.
const TIMEOUT: Duration = Duration::from_secs(60);
/// No connection is closed for idleness within [`TIMEOUT`].
const PATIENT: Limits = Limits { idle: Duration::from_secs(3600), ..Limits::DEFAULT };

struct Agent {
    view: View,
    dropped: AtomicUsize,
    rejected: AtomicUsize,
}

impl Backend for Agent {
    fn view(&self) -> View {
        self.view.clone()
    }

    fn count_query(&self, _transport: Transport, outcome: Outcome) {
        self.dropped.fetch_add(usize::from(outcome == Outcome::Dropped), Ordering::Relaxed);
    }

    fn count_rejected_connection(&self) {
        self.rejected.fetch_add(1, Ordering::Relaxed);
    }
}

fn start(ip: Ipv4Addr, limits: Limits) -> (SocketAddr, Arc<Agent>) {
    // A port that is free for TCP may be in use for UDP.
    let listener = (0..100).find_map(|_| Listener::bind((ip, 0).into()).ok()).unwrap();
    let address = listener.local_addr().unwrap();
    let agent = Arc::new(Agent { view: Cluster::example().view(), dropped: 0.into(), rejected: 0.into() });
    tokio::spawn(listener.serve(agent.clone(), limits));
    (address, agent)
}

fn framed(name: &str) -> Vec<u8> {
    let message = query(name, Rtype::A, None);
    [&u16::try_from(message.len()).unwrap().to_be_bytes(), &message[..]].concat()
}

/// The summary of the next response; `None` if the server closed the connection.
async fn read_response(stream: &mut TcpStream) -> Option<String> {
    let mut bytes = vec![0; timeout(TIMEOUT, stream.read_u16()).await.unwrap().ok()?.into()];
    stream.read_exact(&mut bytes).await.unwrap();
    Some(Reply::decode(&bytes).summary())
}

/// A connection from 127.0.0.`client` on which a query was answered.
async fn connect(server: SocketAddr, client: u8) -> Option<TcpStream> {
    let socket = TcpSocket::new_v4().unwrap();
    socket.bind(([127, 0, 0, client], 0).into()).unwrap();
    let mut stream = socket.connect(server).await.ok()?;
    stream.write_all(&framed("n1.node.muster")).await.ok()?;
    read_response(&mut stream).await.map(|_| stream)
}

#[tokio::test]
async fn a_wildcard_socket_responds_from_the_address_that_was_asked() {
    let (address, agent) = start(Ipv4Addr::UNSPECIFIED, PATIENT);
    let asked = SocketAddr::from(([127, 0, 0, 7], address.port()));
    let socket = UdpSocket::bind("127.0.0.1:0").await.unwrap();
    let mut oversized = query("n1.node.muster", Rtype::A, None);
    oversized.resize(MAX_QUERY_BYTES + 1, 0);
    for message in [Vec::new(), oversized, query("n3.node.muster", Rtype::A, None)] {
        socket.send_to(&message, asked).await.unwrap();
    }
    let mut buffer = [0; 512];
    let (length, source) = timeout(TIMEOUT, socket.recv_from(&mut buffer)).await.unwrap().unwrap();
    assert_eq!((source, Reply::decode(&buffer[..length]).summary().as_str()), (asked, "10.0.0.3"));
    assert_eq!(agent.dropped.load(Ordering::Relaxed), 2);
}

#[tokio::test]
async fn pipelined_queries_are_answered_in_order() {
    let (address, _) = start(Ipv4Addr::LOCALHOST, PATIENT);
    let mut stream = TcpStream::connect(address).await.unwrap();
    stream.write_all(&[framed("n3.node.muster"), framed("n1.node.muster")].concat()).await.unwrap();
    stream.shutdown().await.unwrap();
    for expected in [Some("10.0.0.3"), Some("10.0.0.1"), None] {
        assert_eq!(read_response(&mut stream).await.as_deref(), expected);
    }
}

#[tokio::test]
async fn an_oversized_query_closes_its_connection() {
    let (address, agent) = start(Ipv4Addr::LOCALHOST, PATIENT);
    let mut stream = TcpStream::connect(address).await.unwrap();
    stream.write_u16(u16::MAX).await.unwrap();
    assert_eq!(read_response(&mut stream).await, None);
    assert_eq!(agent.dropped.load(Ordering::Relaxed), 1);
}

#[tokio::test]
async fn idle_and_slow_connections_are_closed() {
    let (address, _) = start(Ipv4Addr::LOCALHOST, Limits { idle: Duration::from_millis(50), ..PATIENT });
    for sent in [0, 5] {
        let mut stream = TcpStream::connect(address).await.unwrap();
        stream.write_all(&framed("n1.node.muster")[..sent]).await.unwrap();
        assert_eq!(read_response(&mut stream).await, None);
    }
}

#[tokio::test]
async fn connections_are_limited_for_each_client_and_in_total() {
    let limits = Limits { connections: 3, connections_per_client: 2, ..PATIENT };
    let (address, agent) = start(Ipv4Addr::LOCALHOST, limits);
    let mut open = Vec::new();
    for (client, is_accepted) in [(1, true), (1, true), (1, false), (2, true), (3, false)] {
        let stream = connect(address, client).await;
        assert_eq!(stream.is_some(), is_accepted, "client {client}");
        open.extend(stream);
    }
    assert_eq!(agent.rejected.load(Ordering::Relaxed), 2);
    open[0].shutdown().await.unwrap();
    assert_eq!(read_response(&mut open[0]).await, None);
    assert!(connect(address, 1).await.is_some());
}

#[tokio::test]
async fn an_address_in_use_is_an_error() {
    let (address, _) = start(Ipv4Addr::LOCALHOST, PATIENT);
    assert_eq!(Listener::bind(address).unwrap_err().kind(), std::io::ErrorKind::AddrInUse);
}
