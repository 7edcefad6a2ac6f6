//! The only name server of a container: passes queries for the cluster's zone to the agent, and all others to the name servers
//! that the engine chose (decision 41).
//!
//! It listens on a loopback address of the container's network namespace, so nothing outside can reach it. It contacts the
//! engine's name servers from that namespace too, so the container's routes and firewall rules apply to them.

use std::fs::File;
use std::io;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr};
use std::os::unix::fs::FileExt;
use std::sync::Arc;
use std::time::Duration;

use serde_json::Value;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::{TcpListener, TcpStream, UdpSocket};
use tokio::runtime::{Builder, Handle, Runtime};
use tokio::sync::Semaphore;
use tokio::time::{sleep, timeout};

use super::RETRY_PAUSE;
use super::order::ClusterDns;

const PORT: u16 = 53;
const HEADER_BYTES: usize = 12;
/// The largest datagram that common resolvers ask for.
const MAX_DATAGRAM_BYTES: usize = 4096;
/// The part of `resolv.conf` that is read.
const MAX_CONFIGURATION_BYTES: usize = 16 << 10;
/// glibc and musl ignore further name servers too.
const MAX_NAME_SERVERS: usize = 3;
/// The most UDP queries in progress. Further ones wait in the socket's buffer.
const MAX_QUERIES: usize = 256;
/// The most TCP connections. Further ones wait in the listener's backlog.
const MAX_CONNECTIONS: usize = 32;
/// The wait for a server before the next one is asked. Two such waits fit into a client's default timeout of 5 s.
const NEXT_SERVER_AFTER: Duration = Duration::from_secs(2);
/// The wait for the last server, and for a TCP client.
const TIMEOUT: Duration = Duration::from_secs(5);

const NO_ERROR: u8 = 0;
const SERVER_FAILURE: u8 = 2;
const NOT_IMPLEMENTED: u8 = 4;
const REFUSED: u8 = 5;

#[derive(Clone, Copy)]
enum Transport {
    Udp,
    Tcp,
}

/// A resolver whose sockets are bound.
pub(super) struct Resolver {
    pub address: Ipv4Addr,
    udp: UdpSocket,
    tcp: TcpListener,
    routes: Routes,
    runtime: Runtime,
}

struct Routes {
    cluster: ClusterDns,
    /// The engine's `resolv.conf`. It is read for each query, because the engine may rewrite it.
    configuration: File,
    /// A runtime in the host's network namespace.
    host: Handle,
}

impl Resolver {
    /// Binds the first free address of 127.0.53.0/24. The containers of a shared network each have their own.
    pub fn bind(cluster: ClusterDns, configuration: File, host: Handle) -> io::Result<Self> {
        let runtime = Builder::new_current_thread().enable_all().build()?;
        let bind = |address: Ipv4Addr| async move {
            io::Result::Ok((
                UdpSocket::bind((address, PORT)).await?,
                TcpListener::bind((address, PORT)).await?,
            ))
        };
        for address in (1..u8::MAX).map(|last| Ipv4Addr::new(127, 0, 53, last)) {
            match runtime.block_on(bind(address)) {
                Ok((udp, tcp)) => {
                    let routes = Routes { cluster, configuration, host };
                    return Ok(Self { address, udp, tcp, routes, runtime });
                }
                Err(error) if error.kind() == io::ErrorKind::AddrInUse => {}
                Err(error) => return Err(error),
            }
        }
        Err(io::Error::other("another container of its network uses port 53"))
    }

    /// Answers queries until the process exits.
    pub fn serve(self) {
        let Self { udp, tcp, routes, runtime, .. } = self;
        let routes = Arc::new(routes);
        runtime.spawn(serve_tcp(tcp, Arc::clone(&routes)));
        runtime.block_on(serve_udp(Arc::new(udp), routes));
    }
}

async fn serve_udp(socket: Arc<UdpSocket>, routes: Arc<Routes>) {
    let turns = Arc::new(Semaphore::new(MAX_QUERIES));
    while let Ok(turn) = Arc::clone(&turns).acquire_owned().await {
        let mut query = vec![0; MAX_DATAGRAM_BYTES];
        let Ok((length, client)) = socket.recv_from(&mut query).await else {
            sleep(RETRY_PAUSE).await;
            continue;
        };
        query.truncate(length);
        let socket = Arc::clone(&socket);
        let routes = Arc::clone(&routes);
        tokio::spawn(async move {
            if let Some(response) = routes.answer(&query, Transport::Udp).await {
                let _client_gone = socket.send_to(&response, client).await;
            }
            drop(turn);
        });
    }
}

async fn serve_tcp(listener: TcpListener, routes: Arc<Routes>) {
    let turns = Arc::new(Semaphore::new(MAX_CONNECTIONS));
    while let Ok(turn) = Arc::clone(&turns).acquire_owned().await {
        let Ok((mut stream, _)) = listener.accept().await else {
            sleep(RETRY_PAUSE).await;
            continue;
        };
        let routes = Arc::clone(&routes);
        tokio::spawn(async move {
            while let Ok(Ok(query)) = timeout(TIMEOUT, read_message(&mut stream)).await
                && let Some(response) = routes.answer(&query, Transport::Tcp).await
                && let Ok(Ok(())) = timeout(TIMEOUT, write_message(&mut stream, &response)).await
            {
            }
            drop(turn);
        });
    }
}

impl Routes {
    /// Returns `None` for a malformed query.
    async fn answer(&self, query: &[u8], transport: Transport) -> Option<Vec<u8>> {
        let question = Question::parse(query)?;
        let response = if question.is_in(&self.cluster.domain) {
            let asked =
                self.host.spawn(ask(self.cluster.server, query.to_vec(), transport, NEXT_SERVER_AFTER));
            match asked.await.ok().flatten() {
                Some(response) => Some(response),
                // They may forward the zone to other agents. If they do not, their NXDOMAIN is wrong.
                None => self.ask_others(query, transport).await.filter(|other| code(other) == Some(NO_ERROR)),
            }
        } else {
            self.ask_others(query, transport).await
        };
        Some(response.unwrap_or_else(|| question.failure()))
    }

    async fn ask_others(&self, query: &[u8], transport: Transport) -> Option<Vec<u8>> {
        let servers = name_servers(&read_configuration(&self.configuration).ok()?);
        for (at, server) in servers.iter().enumerate() {
            let limit = if at + 1 < servers.len() { NEXT_SERVER_AFTER } else { TIMEOUT };
            if let Some(response) = ask((*server, PORT).into(), query.to_vec(), transport, limit).await {
                return Some(response);
            }
        }
        None
    }
}

/// Returns `None` if another server should be asked.
async fn ask(server: SocketAddr, query: Vec<u8>, transport: Transport, limit: Duration) -> Option<Vec<u8>> {
    let response = timeout(limit, exchange(server, &query, transport)).await.ok()?.ok()?;
    (![SERVER_FAILURE, NOT_IMPLEMENTED, REFUSED].contains(&code(&response)?)).then_some(response)
}

async fn exchange(server: SocketAddr, query: &[u8], transport: Transport) -> io::Result<Vec<u8>> {
    if let Transport::Tcp = transport {
        let mut stream = TcpStream::connect(server).await?;
        write_message(&mut stream, query).await?;
        return read_message(&mut stream).await;
    }
    // Each query has its own random port, which makes responses hard to forge.
    let any: IpAddr =
        if server.is_ipv4() { Ipv4Addr::UNSPECIFIED.into() } else { Ipv6Addr::UNSPECIFIED.into() };
    let socket = UdpSocket::bind((any, 0)).await?;
    socket.connect(server).await?;
    socket.send(query).await?;
    let mut response = vec![0; MAX_DATAGRAM_BYTES];
    loop {
        let length = socket.recv(&mut response).await?;
        if length >= HEADER_BYTES && response.get(..2) == query.get(..2) {
            response.truncate(length);
            return Ok(response);
        }
    }
}

async fn read_message(stream: &mut TcpStream) -> io::Result<Vec<u8>> {
    let mut message = vec![0; stream.read_u16().await?.into()];
    stream.read_exact(&mut message).await?;
    Ok(message)
}

async fn write_message(stream: &mut TcpStream, message: &[u8]) -> io::Result<()> {
    let length = u16::try_from(message.len()).map_err(io::Error::other)?;
    stream.write_all(&[&length.to_be_bytes(), message].concat()).await
}

fn code(response: &[u8]) -> Option<u8> {
    response.get(3).map(|flags| flags & 0x0f)
}

/// The first question of a query.
struct Question<'a> {
    labels: Vec<&'a [u8]>,
    /// The query up to the end of the question.
    start: &'a [u8],
}

impl<'a> Question<'a> {
    fn parse(query: &'a [u8]) -> Option<Self> {
        let mut labels = Vec::new();
        let mut at = HEADER_BYTES;
        while let length @ 1.. = usize::from(*query.get(at)?) {
            labels.push(query.get(at + 1..=at + length)?);
            at += 1 + length;
        }
        // The root label, the type and the class follow.
        Some(Self { labels, start: query.get(..at + 5)? })
    }

    fn is_in(&self, domain: &str) -> bool {
        let mut labels = self.labels.iter().rev();
        let mut wanted = domain.trim_end_matches('.').rsplit('.');
        wanted.all(|wanted| labels.next().is_some_and(|label| label.eq_ignore_ascii_case(wanted.as_bytes())))
    }

    /// A SERVFAIL response with the query's ID, opcode and RD flag.
    fn failure(&self) -> Vec<u8> {
        let mut response = self.start.to_vec();
        let flags = 0x80 | (response[2] & 0x79);
        response[2..HEADER_BYTES].copy_from_slice(&[flags, 0x80 | SERVER_FAILURE, 0, 1, 0, 0, 0, 0, 0, 0]);
        response
    }
}

/// Whether an image declares port 53. Its program could not bind that port on all addresses while a resolver has it on one.
pub(super) fn is_name_server(image: &Value) -> bool {
    ["53/udp", "53/tcp"].iter().any(|port| image["Config"]["ExposedPorts"].get(port).is_some())
}

pub(super) fn read_configuration(file: &File) -> io::Result<String> {
    let mut bytes = vec![0; MAX_CONFIGURATION_BYTES];
    let length = file.read_at(&mut bytes, 0)?;
    Ok(String::from_utf8_lossy(&bytes[..length]).into_owned())
}

fn name_server(line: &str) -> Option<&str> {
    line.strip_prefix("nameserver")?.split_whitespace().next()
}

fn name_servers(configuration: &str) -> Vec<IpAddr> {
    configuration.lines().filter_map(|line| name_server(line)?.parse().ok()).take(MAX_NAME_SERVERS).collect()
}

/// Replaces the name servers of a `resolv.conf`. None may remain: musl asks all of them at once, and accepts the first NXDOMAIN.
pub(super) fn with_name_server(configuration: &str, address: Ipv4Addr) -> String {
    let others: Vec<&str> = configuration.lines().filter(|line| name_server(line).is_none()).collect();
    format!("nameserver {address}\n{}\n", others.join("\n"))
}

#[cfg(test)]
mod tests;
