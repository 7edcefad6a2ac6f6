//! Probes instances with connects of the balancer's own.
//!
//! - The host of a lost instance may only have lost its contact with the voters, so its connections are reset only if a connect
//!   fails too.
//! - While the agent does not confirm the table, an instance stays valid only if its port keeps accepting connections.
//!   If its host stops responding, the probes continue for as long as it has connections.

use std::io;
use std::net::SocketAddr;
use std::time::{Duration, Instant};

use mio::event::Event;
use mio::net::TcpStream;
use mio::{Interest, Registry};
use nix::errno::Errno;
use socket2::{Domain, Socket, Type};

use super::connections::connect_result;
use super::{PortId, Server, Source};
use crate::policy::MemberId;

/// The most probes at one time. Each takes an open file.
pub(super) const MAX_PROBES: usize = 32;
/// The time limit of a probe while many others wait, so that unreachable instances do not keep the rest from being renewed.
const CROWDED_TIMEOUT: Duration = Duration::from_millis(200);

pub(super) struct Probe {
    pub port: PortId,
    member: MemberId,
    socket: TcpStream,
    started: Instant,
    deadline: Instant,
}

/// Starts a connect that is reset in place of its final ACK. The server's kernel answers it, but the program does not see it, so
/// a database does not log it or block this host for aborted connections.
fn connect(address: SocketAddr, registry: &Registry, source: Source) -> io::Result<TcpStream> {
    let socket = Socket::new(Domain::for_address(address), Type::STREAM.nonblocking(), None)?;
    socket.set_tcp_quickack(false)?;
    socket.set_linger(Some(Duration::ZERO))?;
    match socket.connect(&address.into()) {
        Err(error) if error.raw_os_error().map(Errno::from_raw) != Some(Errno::EINPROGRESS) => {
            return Err(error);
        }
        Ok(()) | Err(_) => {}
    }
    let mut socket = TcpStream::from_std(socket.into());
    registry.register(&mut socket, source.token(), Interest::WRITABLE)?;
    Ok(socket)
}

impl Server {
    /// Queues the instances that need a probe, unless the previous ones are still queued.
    pub(super) fn find_suspects(&mut self) {
        if self.suspects.is_empty() {
            for (id, port) in &self.ports {
                self.suspects.extend(port.pool.suspects(self.now, self.validity).map(|member| (*id, member)));
            }
        }
    }

    pub(super) fn start_probes(&mut self) {
        while self.probes.len() < MAX_PROBES
            && let Some((port, member)) = self.suspects.pop_front()
        {
            let is_probed = self.probes.iter().any(|(_, probe)| (probe.port, probe.member) == (port, member));
            let Some(pool) = self.ports.get_mut(&port).map(|port| &mut port.pool) else { continue };
            let Some(suspect) =
                pool.get(member).filter(|it| it.needs_probe(self.now, self.validity) && !is_probed)
            else {
                continue;
            };
            let address = suspect.backend.address;
            let source = Source::Probe(self.probes.vacant_key());
            pool.acquire(member, self.now, self.connect_timeout);
            let is_crowded = self.suspects.len() > MAX_PROBES;
            let limit =
                if is_crowded { self.connect_timeout.min(CROWDED_TIMEOUT) } else { self.connect_timeout };
            match connect(address, self.poll.registry(), source) {
                Ok(socket) => {
                    let started = self.now;
                    let deadline = self.now + limit;
                    self.probes.insert(Probe { port, member, socket, started, deadline });
                    self.timers.insert((deadline, source));
                }
                Err(error) => {
                    self.record_connect(port, member, self.now, Err(&error));
                    self.release(port, member);
                }
            }
        }
    }

    pub(super) fn handle_probe(&mut self, key: usize, event: &Event) {
        if let Some(result) = self.probes.get(key).and_then(|probe| connect_result(&probe.socket, event)) {
            self.finish_probe(key, result);
        }
    }

    pub(super) fn finish_probe(&mut self, key: usize, result: io::Result<()>) {
        let Some(probe) = self.probes.try_remove(key) else { return };
        self.timers.remove(&(probe.deadline, Source::Probe(key)));
        self.record_connect(probe.port, probe.member, probe.started, result.as_ref().copied());
        self.release(probe.port, probe.member);
    }
}
