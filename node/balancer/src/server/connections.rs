//! The life of a client connection: waiting for an instance, connecting to it, and relaying. The client's bytes stay in the
//! kernel until an instance has accepted, so a retry never repeats a byte.

mod outcomes;
mod routed;
mod silent;

use std::collections::BTreeSet;
use std::io;
use std::net::SocketAddr;
use std::time::{Duration, Instant};

use mio::event::Event;
use mio::net::TcpStream;
use mio::{Interest, Registry};
use nix::errno::Errno;
use socket2::{Domain, SockRef, Socket, Type};

use super::listeners::Accepted;
use super::relay::{Progress, Relay, Side};
use super::{KEEPALIVE, PortId, Server, Source, count};
use crate::policy::{self, Attempts, Member, MemberId, Step, Verdict};
use crate::proxy_header;
use crate::report::Counters;
use crate::table::Backend;

const INTEREST: Interest = Interest::READABLE.add(Interest::WRITABLE).add(Interest::PRIORITY);
/// Waiting connections resume at this interval, so that they do not overflow the listen queue of a new instance.
const WAKE_INTERVAL: Duration = Duration::from_micros(200);
/// After a write to one side has failed, the other has this long to read the remaining data.
const FLUSH_TIME: Duration = Duration::from_secs(5);
/// After the ingress has closed a connection, the instance has this long to close first. The side that closes first keeps
/// the connection in `TIME_WAIT`, which at one connection per request would exhaust this host's local ports.
const CLOSE_DELAY: Duration = Duration::from_millis(250);
/// Enlarges the full buffer of a slow client, so that the signal of a failure fits. The kernel may grant less.
const LAST_WRITE_BUFFER_BYTES: usize = 1 << 20;

pub(super) struct Connection {
    port: PortId,
    client: TcpStream,
    peer: Option<SocketAddr>,
    attempts: Attempts,
    timer: Option<Instant>,
    stage: Stage,
    pending: Option<outcomes::Pending>,
}

enum Stage {
    /// Between two other stages.
    Unassigned,
    /// The instance depends on the head of the request, which has not arrived yet.
    Inspecting,
    Waiting,
    /// The balancer has responded itself, and the ingress has not closed the connection yet.
    Responded,
    Connecting {
        member: MemberId,
        socket: TcpStream,
        started: Instant,
    },
    Open {
        member: MemberId,
        socket: TcpStream,
        relay: Relay,
        is_queued: bool,
        is_flushing: bool,
    },
}

/// Starts a connect. The client of a route sends first, so its request can carry the last ACK of the handshake, which saves a
/// packet. On a published port that would delay servers that send first.
fn connect(address: SocketAddr, port: PortId, registry: &Registry, source: Source) -> io::Result<TcpStream> {
    let socket = Socket::new(Domain::for_address(address), Type::STREAM.nonblocking(), None)?;
    if port.is_route() {
        socket.set_tcp_quickack(false)?;
    }
    match socket.connect(&address.into()) {
        Err(error) if error.raw_os_error().map(Errno::from_raw) != Some(Errno::EINPROGRESS) => {
            return Err(error);
        }
        Ok(()) | Err(_) => {}
    }
    let mut socket = TcpStream::from_std(socket.into());
    registry.register(&mut socket, source.token(), INTEREST)?;
    Ok(socket)
}

/// Returns the result of a connect, if this event reports it.
pub(super) fn connect_result(socket: &TcpStream, event: &Event) -> Option<io::Result<()>> {
    if event.is_error() || event.is_write_closed() {
        let error = socket.take_error().unwrap_or_else(Some);
        return Some(Err(error.unwrap_or_else(|| io::ErrorKind::ConnectionReset.into())));
    }
    event.is_writable().then_some(Ok(()))
}

/// Returns whether a connect failed because this host lacks files, memory or local ports, which says nothing about the instance.
fn is_local_shortage(error: &io::Error) -> bool {
    matches!(
        error.raw_os_error().map(Errno::from_raw),
        Some(
            Errno::EMFILE
                | Errno::ENFILE
                | Errno::ENOBUFS
                | Errno::ENOMEM
                | Errno::ENOSPC
                | Errno::EADDRNOTAVAIL
        )
    )
}

/// Makes closing the socket send a reset, so that the peer does not mistake a failure for the end of the data.
fn reset_on_close(socket: &TcpStream) {
    SockRef::from(socket).set_linger(Some(Duration::ZERO)).ok();
}

impl Server {
    pub(super) fn accept(&mut self) {
        for listener in self.listeners.accept_turns() {
            let Some(Accepted { port, socket, peer }) =
                self.listeners.accept(listener, &mut self.log, self.now)
            else {
                continue;
            };
            if count(self.connections.len()) >= self.connection_limit() {
                self.update_counters(port, |counters| counters.over_limit += 1);
                reset_on_close(&socket);
                continue;
            }
            self.update_counters(port, |counters| {
                counters.accepted += 1;
                counters.open += 1;
            });
            let wait = self.ports.get(&port).map_or(Duration::ZERO, |port| port.wait);
            let attempts = Attempts::until(self.now + wait);
            let stage = Stage::Unassigned;
            let key = self.connections.insert(Connection {
                port,
                client: socket,
                peer,
                attempts,
                timer: None,
                stage,
                pending: None,
            });
            if self.health.map(PortId::Route) == Some(port) {
                self.answer_health_check(key);
            } else if self.ports.get(&port).is_some_and(|port| port.is_sticky) {
                self.await_request(key);
            } else {
                self.dispatch(key);
            }
        }
    }

    /// Abandons the connection's current stage, and looks for an instance.
    fn dispatch(&mut self, key: usize) {
        self.leave_stage(key);
        let limit = self.connection_limit();
        loop {
            let connection = &mut self.connections[key];
            let id = connection.port;
            let Some(port) = self.ports.get_mut(&id) else { return self.reset(key) };
            match connection.attempts.next_step(&port.pool, self.now, &mut self.rng) {
                Step::Connect(member) => {
                    let Some(address) = port.pool.get(member).map(|it| it.backend.address) else { continue };
                    port.pool.acquire(member, self.now, self.connect_timeout);
                    match connect(address, id, self.poll.registry(), Source::Backend(key)) {
                        Ok(socket) => {
                            connection.stage = Stage::Connecting { member, socket, started: self.now };
                            return self.set_timer(key, Some(self.now + self.connect_timeout));
                        }
                        Err(error) => {
                            self.record_connect(id, member, self.now, Err(&error));
                            self.release(id, member);
                        }
                    }
                }
                Step::Wait(until) if policy::may_wait(port.counters.waiting, limit) => {
                    port.counters.waiting += 1;
                    connection.stage = Stage::Waiting;
                    return self.set_timer(key, Some(until));
                }
                Step::Wait(_) => {
                    port.counters.queue_full += 1;
                    return self.refuse(key);
                }
                Step::GiveUp => {
                    port.counters.no_instance += 1;
                    return self.refuse(key);
                }
            }
        }
    }

    pub(super) fn handle_connection(&mut self, key: usize, side: Side, event: &Event) {
        let Some(connection) = self.connections.get_mut(key) else { return };
        if matches!(connection.stage, Stage::Responded) && event.is_read_closed() {
            return self.close(key);
        }
        if matches!(connection.stage, Stage::Inspecting) {
            return self.inspect_request(key, event);
        }
        if let Stage::Connecting { socket, .. } = &connection.stage {
            let Some(result) = connect_result(socket, event) else { return };
            self.finish_connect(key, result);
        }
        if let Some(Stage::Open { relay, is_queued, .. }) =
            self.connections.get_mut(key).map(|it| &mut it.stage)
        {
            relay.note(side, event);
            if !*is_queued {
                self.transfer(key);
            }
        }
    }

    fn finish_connect(&mut self, key: usize, result: io::Result<()>) {
        let connection = &self.connections[key];
        let Stage::Connecting { member, started, .. } = connection.stage else { return };
        let port = connection.port;
        self.record_connect(port, member, started, result.as_ref().copied());
        if result.is_err() {
            return self.dispatch(key);
        }
        let backend = self.member(port, member).map(|member| member.backend);
        if self.open(key, backend).is_err() {
            return self.reset(key);
        }
        self.begin_request(key);
    }

    fn open(&mut self, key: usize, backend: Option<Backend>) -> io::Result<()> {
        let Connection { port, client, peer, attempts, stage, .. } = &mut self.connections[key];
        let wants_header = backend.is_some_and(|backend| backend.proxy_protocol);
        let line =
            attempts.affinity.zip(backend).and_then(|(affinity, backend)| affinity.response_line(&backend));
        let header = match *peer {
            Some(peer) if wants_header => proxy_header::encode(peer, client.local_addr()?),
            Some(_) | None => Vec::new(),
        };
        self.poll.registry().register(client, Source::Client(key).token(), INTEREST)?;
        *stage = match std::mem::replace(stage, Stage::Unassigned) {
            Stage::Connecting { member, socket, .. } => {
                socket.set_nodelay(true).ok();
                let mut relay = Relay::new(header, port.is_route(), &mut self.buffers);
                relay.add_to_response(line.unwrap_or_default());
                Stage::Open { member, socket, relay, is_queued: false, is_flushing: false }
            }
            other => other,
        };
        Ok(())
    }

    /// Continues a transfer that the previous turn interrupted.
    pub(super) fn resume(&mut self, key: usize) {
        if let Some(Stage::Open { is_queued, .. }) = self.connections.get_mut(key).map(|it| &mut it.stage)
            && std::mem::take(is_queued)
        {
            self.transfer(key);
        }
    }

    fn transfer(&mut self, key: usize) {
        let Connection { port, client, stage, .. } = &mut self.connections[key];
        let Stage::Open { socket, relay, .. } = stage else { return };
        let was_deferring = relay.is_deferring_close();
        let (progress, [received, sent]) = relay.transfer([client, socket], &mut self.buffers);
        if received > 0 && relay.awaits_response() {
            // Reverses `connect`. A server with Nagle's algorithm sends its body only after the head was acknowledged.
            SockRef::from(&*socket).set_tcp_quickack(true).ok();
        }
        if let Some(port) = self.ports.get_mut(port) {
            port.counters.received_bytes += count(received);
            port.counters.sent_bytes += count(sent);
        }
        self.follow_request(key, received > 0, matches!(progress, Progress::Failed));
        let Stage::Open { relay, is_queued, is_flushing, .. } = &mut self.connections[key].stage else {
            return;
        };
        match progress {
            Progress::Finished => return self.close(key),
            Progress::Failed => return self.reset(key),
            Progress::Blocked => {}
            Progress::Interrupted => {
                *is_queued = true;
                self.unfinished.push(key);
            }
        }
        if relay.has_failed_write() && !std::mem::replace(is_flushing, true) {
            self.set_timer(key, Some(self.now + FLUSH_TIME));
        } else if relay.is_deferring_close() && !was_deferring && !*is_flushing {
            self.set_timer(key, Some(self.now + CLOSE_DELAY));
        }
    }

    /// Handles the connection's timer.
    pub(super) fn expire(&mut self, key: usize) {
        let Some(connection) = self.connections.get_mut(key) else { return };
        connection.timer = None;
        match &mut connection.stage {
            Stage::Unassigned | Stage::Inspecting | Stage::Waiting => self.dispatch(key),
            Stage::Responded => self.close(key),
            Stage::Connecting { .. } => self.finish_connect(key, Err(io::ErrorKind::TimedOut.into())),
            Stage::Open { is_flushing: true, .. } => self.reset(key),
            // This is the timer of the connect or of a deferred close. Short connections end before it, which saves them four
            // system calls.
            Stage::Open { socket, relay, .. } => {
                SockRef::from(&*socket).set_tcp_keepalive(&KEEPALIVE).ok();
                relay.forward_deferred_close(socket);
            }
        }
    }

    /// Resets the connections of instances that are gone, and redirects connects to instances that may get no new ones.
    pub(super) fn sweep(&mut self) {
        while std::mem::take(&mut self.needs_sweep) {
            for key in self.select(|connection| match connection.stage {
                Stage::Open { member, .. } => self
                    .member(connection.port, member)
                    .is_none_or(|member| member.verdict() == Verdict::Reset),
                _ => false,
            }) {
                self.update_counters(self.connections[key].port, |counters| counters.instance_lost += 1);
                self.reset(key);
            }
            for key in self.select(|connection| match connection.stage {
                Stage::Connecting { member, .. } => {
                    !self.member(connection.port, member).is_some_and(Member::is_eligible)
                }
                _ => false,
            }) {
                self.dispatch(key);
            }
        }
    }

    /// Resumes the waiting connections of these ports, the oldest first.
    pub(super) fn wake_waiting(&mut self, ports: &BTreeSet<PortId>) {
        let mut keys = self.select(|it| matches!(it.stage, Stage::Waiting) && ports.contains(&it.port));
        keys.sort_by_key(|key| self.connections[*key].attempts.deadline());
        for (position, key) in (0..).zip(keys) {
            let at = self.now + WAKE_INTERVAL * position;
            self.set_timer(key, Some(self.connections[key].timer.map_or(at, |timer| timer.min(at))));
        }
    }

    /// Resets the connections that have no instance yet on ports that now belong to another service.
    pub(super) fn reset_unconnected(&mut self, ports: &BTreeSet<PortId>) {
        for key in self.select(|it| !matches!(it.stage, Stage::Open { .. }) && ports.contains(&it.port)) {
            self.update_counters(self.connections[key].port, |counters| counters.no_instance += 1);
            self.reset(key);
        }
    }

    /// Tells the pool the result of a connect.
    pub(super) fn record_connect(
        &mut self,
        id: PortId,
        member: MemberId,
        started: Instant,
        result: Result<(), &io::Error>,
    ) {
        let Some(port) = self.ports.get_mut(&id) else { return };
        let Some((address, verdict)) = port.pool.get(member).map(|it| (it.backend.address, it.verdict()))
        else {
            return;
        };
        let service = &port.service;
        if !result.is_err_and(is_local_shortage) {
            let has_responded = !result.is_err_and(|error| error.kind() != io::ErrorKind::ConnectionRefused);
            port.pool.record_response(member, self.now, has_responded);
        }
        match result {
            Ok(()) => {
                if let Some(validity) = self.validity {
                    port.pool.renew(member, started, validity);
                }
                if port.pool.record_success(member) {
                    self.log.write(self.now, format_args!("{service}: {address} accepts connections again"));
                }
            }
            Err(error) => {
                port.counters.connect_failures += 1;
                let is_local = is_local_shortage(error);
                self.needs_sweep |= verdict == Verdict::Probe && !is_local;
                if is_local || port.pool.record_failure(member, started, self.now) {
                    self.log.write(self.now, format_args!("{service}: cannot connect to {address}: {error}"));
                }
            }
        }
    }

    pub(super) fn release(&mut self, port: PortId, member: MemberId) {
        if let Some(port) = self.ports.get_mut(&port) {
            port.pool.release(member);
        }
    }

    pub(super) fn reset(&mut self, key: usize) {
        let connection = &self.connections[key];
        reset_on_close(&connection.client);
        if let Stage::Open { socket, relay, .. } = &connection.stage {
            reset_on_close(socket);
            if let Some(last) = relay.failure() {
                SockRef::from(&connection.client).set_send_buffer_size(LAST_WRITE_BUFFER_BYTES).ok();
                return self.respond(key, &last);
            }
        }
        self.close(key);
    }

    fn close(&mut self, key: usize) {
        self.leave_stage(key);
        let port = self.connections.remove(key).port;
        self.update_counters(port, |counters| counters.open -= 1);
    }

    fn leave_stage(&mut self, key: usize) {
        self.set_timer(key, None);
        let connection = &mut self.connections[key];
        let port = connection.port;
        match std::mem::replace(&mut connection.stage, Stage::Unassigned) {
            Stage::Unassigned | Stage::Responded => {}
            // A later stage registers it again.
            Stage::Inspecting => drop(self.poll.registry().deregister(&mut connection.client)),
            Stage::Waiting => self.update_counters(port, |counters| counters.waiting -= 1),
            Stage::Connecting { member, .. } => self.release(port, member),
            Stage::Open { member, relay, .. } => {
                relay.discard(&mut self.buffers);
                self.release(port, member);
            }
        }
    }

    fn set_timer(&mut self, key: usize, at: Option<Instant>) {
        if let Some(previous) = std::mem::replace(&mut self.connections[key].timer, at) {
            self.timers.remove(&(previous, Source::Client(key)));
        }
        self.timers.extend(at.map(|at| (at, Source::Client(key))));
    }

    fn select(&self, is_selected: impl Fn(&Connection) -> bool) -> Vec<usize> {
        self.connections
            .iter()
            .filter(|(_, connection)| is_selected(connection))
            .map(|(key, _)| key)
            .collect()
    }

    fn member(&self, port: PortId, member: MemberId) -> Option<&Member> {
        self.ports.get(&port)?.pool.get(member)
    }

    fn update_counters(&mut self, port: PortId, update: impl FnOnce(&mut Counters)) {
        if let Some(port) = self.ports.get_mut(&port) {
            update(&mut port.counters);
        }
    }
}
