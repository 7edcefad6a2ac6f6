//! The UDP and TCP servers.

mod tcp;
mod udp;

use std::convert::Infallible;
use std::io;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use socket2::{Domain, Socket, Type};
use tokio::net::{TcpListener, UdpSocket};

use crate::{Outcome, Response, Transport, View};

/// The largest query. A query with the longest name and common EDNS options has less than 600 bytes.
pub const MAX_QUERY_BYTES: usize = 4096;
/// The TCP connections of one listening address. Their responses take at most 32 MiB.
const MAX_CONNECTIONS: usize = 512;
/// Those of one client. A forwarder opens one for each of its own TCP clients.
const MAX_CONNECTIONS_PER_CLIENT: usize = 64;
/// RFC 7766 recommends an idle timeout of the order of seconds.
const IDLE_TIMEOUT: Duration = Duration::from_secs(10);
/// The pause after an error of a socket itself, such as too many open files.
const ERROR_PAUSE: Duration = Duration::from_millis(100);

/// The agent, as the servers see it.
pub trait Backend: Send + Sync + 'static {
    /// The current inputs of a response.
    fn view(&self) -> View;
    /// Counts a query.
    fn count_query(&self, transport: Transport, outcome: Outcome);
    /// Counts a TCP connection that was closed because of [`Limits`].
    fn count_rejected_connection(&self);
}

/// The limits of TCP, for each listening address.
#[derive(Clone, Copy, Debug)]
pub struct Limits {
    /// Open connections. Each holds at most one response of 64 KiB.
    pub connections: usize,
    /// Open connections from one IP address.
    pub connections_per_client: usize,
    /// The time in which a client must send a whole query and accept its response.
    pub idle: Duration,
}

impl Limits {
    /// The limits of an agent.
    pub const DEFAULT: Self = Self {
        connections: MAX_CONNECTIONS,
        connections_per_client: MAX_CONNECTIONS_PER_CLIENT,
        idle: IDLE_TIMEOUT,
    };
}

/// The UDP and TCP sockets of one address.
#[derive(Debug)]
pub struct Listener {
    udp: UdpSocket,
    tcp: TcpListener,
}

impl Listener {
    /// Binds both sockets, or neither. An IPv6 address does not accept IPv4 clients. It must be called in a Tokio runtime.
    ///
    /// # Errors
    /// The address is in use or not on this host, or its port needs a capability.
    pub fn bind(address: SocketAddr) -> io::Result<Self> {
        let tcp = tcp::bind(address)?;
        Ok(Self { udp: udp::bind(tcp.local_addr()?)?, tcp })
    }

    /// The bound address.
    ///
    /// # Errors
    /// Those of `getsockname`.
    pub fn local_addr(&self) -> io::Result<SocketAddr> {
        self.tcp.local_addr()
    }

    /// Serves queries. Dropping the future closes the sockets and all connections.
    pub async fn serve(self, backend: Arc<dyn Backend>, limits: Limits) -> Infallible {
        tokio::select! {
            never = udp::serve(&self.udp, &*backend) => never,
            never = tcp::serve(&self.tcp, &backend, limits) => never,
        }
    }
}

fn socket(address: SocketAddr, kind: Type) -> io::Result<Socket> {
    let socket = Socket::new(Domain::for_address(address), kind, None)?;
    socket.set_nonblocking(true)?;
    if address.is_ipv6() {
        socket.set_only_v6(true)?;
    }
    Ok(socket)
}

/// Responds to a message and counts it.
fn handle(backend: &dyn Backend, message: &[u8], transport: Transport) -> Option<Response> {
    let response = crate::respond(message, &backend.view(), transport, fastrand::u64(..));
    backend.count_query(transport, response.as_ref().map_or(Outcome::Dropped, |response| response.outcome));
    response
}
