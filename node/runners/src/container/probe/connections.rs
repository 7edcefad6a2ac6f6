//! Tests connections into a container's network namespace, and from there to the host.

use std::collections::BTreeSet;
use std::fs::File;
use std::io;
use std::net::{Ipv4Addr, SocketAddr};
use std::time::Duration;

use nix::sched::{CloneFlags, setns};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::{TcpListener, TcpStream};

use super::syn;
use crate::task_clock;

/// The pause before a refused connection is repeated. An engine's proxy may not listen at once.
const RETRY_PAUSE: Duration = Duration::from_millis(200);

/// The network namespace of a container.
pub(super) struct Network(File);

impl Network {
    /// `pid` is the host's ID of a process in it.
    pub fn of(pid: i64) -> io::Result<Self> {
        File::open(format!("/proc/{pid}/ns/net")).map(Self)
    }

    /// Opens a socket in the namespace. It stays there, whichever thread uses it.
    fn open<T: Send>(&self, socket: impl FnOnce() -> io::Result<T> + Send) -> io::Result<T> {
        std::thread::scope(|scope| {
            let thread = std::thread::Builder::new().spawn_scoped(scope, || {
                setns(&self.0, CloneFlags::CLONE_NEWNET)?;
                socket()
            });
            thread?.join().map_err(|_| io::Error::other("a thread has panicked"))?
        })
    }

    /// Returns the error if the host receives no response from the container's `port` at `published`. A connection alone proves
    /// nothing, because an engine's proxy accepts it.
    pub async fn test_inbound(
        &self,
        published: SocketAddr,
        port: u16,
        limit: Duration,
    ) -> io::Result<Option<String>> {
        let listener = self.open(|| std::net::TcpListener::bind((Ipv4Addr::UNSPECIFIED, port)))?;
        listener.set_nonblocking(true)?;
        let listener = TcpListener::from_std(listener)?;
        let serve = async {
            loop {
                let (mut stream, _) = listener.accept().await?;
                // The client reports a failure.
                let _unsent = stream.write_u16(port).await;
            }
        };
        let mut error = "no response".to_owned();
        let request = async {
            loop {
                match async { TcpStream::connect(published).await?.read_u16().await }.await {
                    Ok(response) if response == port => return,
                    Ok(_) => "another program responds".clone_into(&mut error),
                    Err(failure) => error = failure.to_string(),
                }
                task_clock::sleep(RETRY_PAUSE).await;
            }
        };
        let result = tokio::select! {
            failure = serve => return failure,
            result = task_clock::timeout(limit, request) => result,
        };
        Ok(result.is_err().then_some(error))
    }

    /// Returns the ports of the host from which the container receives neither an acceptance nor a refusal.
    pub async fn blocked_ports(
        &self,
        host: Ipv4Addr,
        ports: &BTreeSet<u16>,
        limit: Duration,
    ) -> io::Result<BTreeSet<u16>> {
        let before = listen_drops();
        let blocked = syn::unanswered(self.open(syn::socket)?, host, ports.clone(), limit).await?;
        if !blocked.is_empty() && listen_drops() != before {
            return Err(io::Error::other("a listener of the host is overloaded, and drops connections"));
        }
        Ok(blocked)
    }
}

/// The number of connection requests that the host's listeners have dropped.
fn listen_drops() -> Option<String> {
    let table = std::fs::read_to_string("/proc/self/net/netstat").ok()?;
    let mut lines = table.lines().filter(|line| line.starts_with("TcpExt:")).map(str::split_whitespace);
    let mut counters = lines.next()?.zip(lines.next()?);
    counters.find(|(name, _)| *name == "ListenDrops").map(|(_, value)| value.to_owned())
}
