//! The event loop. One thread serves all ports.
//!
//! Each turn first handles the events of existing sockets, and only then accepts connections, runs timers and applies control
//! requests. A token is therefore never reused while an event for its previous socket is still in the batch.

mod connections;
mod listeners;
mod probes;
mod relay;
mod requests;
pub mod response;

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::io;
use std::sync::Arc;
use std::sync::mpsc::{Receiver, sync_channel};
use std::time::{Duration, Instant};

use mio::event::Event;
use mio::{Events, Poll, Token, Waker};
use slab::Slab;
use socket2::TcpKeepalive;

use self::connections::Connection;
use self::listeners::Listeners;
use self::probes::{MAX_PROBES, Probe};
use self::relay::{Buffers, Side};
use crate::control::listener::{self, Call, Caller};
use crate::log::Log;
use crate::policy::{MemberId, Pool};
use crate::report::Counters;
use crate::table::{RouteId, Version};

const EVENTS_PER_TURN: usize = 256;
/// The interval at which ports are bound again and instances are probed.
const TICK: Duration = Duration::from_secs(1);
/// Open files that are not connections, probes or listening sockets.
const RESERVED_FILES: usize = 24;
/// Control requests that wait for the event loop. Each control thread has at most one.
const MAX_CALLS: usize = 4;
/// An instance that has disappeared is detected after a minute without traffic.
const KEEPALIVE: TcpKeepalive = TcpKeepalive::new()
    .with_time(Duration::from_secs(30))
    .with_interval(Duration::from_secs(10))
    .with_retries(3);
/// A client that has disappeared is detected after 25 s, so that a database releases its locks within 30 s.
const CLIENT_KEEPALIVE: TcpKeepalive = TcpKeepalive::new()
    .with_time(Duration::from_secs(10))
    .with_interval(Duration::from_secs(5))
    .with_retries(3);

/// The settings of a balancer.
#[derive(Clone, Debug)]
pub struct Options {
    /// The name of the abstract control socket.
    pub socket: String,
    /// The user who may use it, besides root.
    pub agent_user: u32,
    /// Repeated in reports.
    pub label: String,
    /// The number of files that it may open. Each connection takes two.
    pub open_files: u64,
}

/// The owner of an event or a timer.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Source {
    Client(usize),
    Backend(usize),
    Listener(usize),
    Probe(usize),
    Control,
}

impl Source {
    fn token(self) -> Token {
        Token(match self {
            Self::Client(key) => key << 3,
            Self::Backend(key) => (key << 3) | 1,
            Self::Listener(key) => (key << 3) | 2,
            Self::Probe(key) => (key << 3) | 3,
            Self::Control => 4,
        })
    }

    fn of(Token(token): Token) -> Self {
        match token & 7 {
            0 => Self::Client(token >> 3),
            1 => Self::Backend(token >> 3),
            2 => Self::Listener(token >> 3),
            3 => Self::Probe(token >> 3),
            _ => Self::Control,
        }
    }
}

/// Identifies a [`Port`].
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum PortId {
    Published(u16),
    Route(RouteId),
}

impl PortId {
    fn is_route(self) -> bool {
        matches!(self, Self::Route(_))
    }
}

/// A published or routed port. It outlives its entry in the table while it has connections.
#[derive(Default)]
struct Port {
    service: String,
    is_listed: bool,
    is_sticky: bool,
    /// How long a client waits for an instance.
    wait: Duration,
    pool: Pool,
    counters: Counters,
}

/// A load balancer.
pub struct Server {
    options: Options,
    poll: Poll,
    caller: Caller,
    calls: Receiver<Call>,
    log: Log,
    rng: fastrand::Rng,
    /// The time at which this turn began.
    now: Instant,
    version: Option<Version>,
    connect_timeout: Duration,
    /// See [`crate::table::Table::validity_ms`].
    validity: Option<Duration>,
    /// See [`crate::table::Table::health`].
    health: Option<RouteId>,
    ports: BTreeMap<PortId, Port>,
    listeners: Listeners,
    connections: Slab<Connection>,
    /// Connections that had more to transfer than one turn allows.
    unfinished: Vec<usize>,
    buffers: Buffers,
    /// For the head of a sticky request. It is empty until the first one.
    request_head: Vec<u8>,
    probes: Slab<Probe>,
    suspects: VecDeque<(PortId, MemberId)>,
    /// An instance's verdict or eligibility may have changed since the connections were last checked.
    needs_sweep: bool,
    timers: BTreeSet<(Instant, Source)>,
    next_tick: Instant,
    /// Set once it retires.
    exit_at: Option<Instant>,
}

#[expect(clippy::disallowed_methods, reason = "this is the balancer's only clock")]
fn now() -> Instant {
    Instant::now()
}

fn count(number: usize) -> u64 {
    u64::try_from(number).unwrap_or(u64::MAX)
}

impl Server {
    /// Opens the control socket. No port is opened before the first table.
    ///
    /// # Errors
    /// If the socket's name is in use, or the process lacks resources.
    pub fn bind(options: Options) -> io::Result<Self> {
        let poll = Poll::new()?;
        let now = now();
        let (sender, calls) = sync_channel(MAX_CALLS);
        let waker = Arc::new(Waker::new(poll.registry(), Source::Control.token())?);
        let caller = Caller { calls: sender, waker };
        listener::start(&options.socket, options.agent_user, caller.clone())?;
        Ok(Self {
            options,
            poll,
            caller,
            calls,
            log: Log::new(now),
            rng: fastrand::Rng::new(),
            now,
            version: None,
            connect_timeout: Duration::ZERO,
            validity: None,
            health: None,
            ports: BTreeMap::new(),
            listeners: Listeners::default(),
            connections: Slab::new(),
            unfinished: Vec::new(),
            buffers: Buffers::new(),
            request_head: Vec::new(),
            probes: Slab::new(),
            suspects: VecDeque::new(),
            needs_sweep: false,
            timers: BTreeSet::new(),
            next_tick: now + TICK,
            exit_at: None,
        })
    }

    pub(crate) fn caller(&self) -> Caller {
        self.caller.clone()
    }

    /// Serves until it has retired.
    ///
    /// # Errors
    /// If the kernel cannot report events.
    pub fn run(mut self) -> io::Result<()> {
        let label = &self.options.label;
        let limit = self.connection_limit();
        self.log.write(self.now, format_args!("started ({label}) with a limit of {limit} connections"));
        let mut events = Events::with_capacity(EVENTS_PER_TURN);
        // The exit is checked only at a tick, which leaves time to send the reply to the request to retire.
        loop {
            let timeout = self.timeout();
            match self.poll.poll(&mut events, Some(timeout)) {
                Err(error) if error.kind() == io::ErrorKind::Interrupted => continue,
                result => result?,
            }
            self.now = now();
            self.turn(&events);
            if self.now >= self.next_tick {
                if self.exit_at.is_some_and(|at| self.connections.is_empty() || self.now >= at) {
                    break;
                }
                self.tick();
            }
        }
        let remaining: Vec<usize> = self.connections.iter().map(|(key, _)| key).collect();
        self.log.write(self.now, format_args!("exiting; {} connections are reset", remaining.len()));
        remaining.into_iter().for_each(|key| self.reset(key));
        Ok(())
    }

    fn timeout(&self) -> Duration {
        if !self.unfinished.is_empty() || self.listeners.has_backlog() {
            return Duration::ZERO;
        }
        let next = self.timers.first().map_or(self.next_tick, |(at, _)| self.next_tick.min(*at));
        next.saturating_duration_since(self.now)
    }

    fn turn(&mut self, events: &Events) {
        let unfinished = std::mem::take(&mut self.unfinished);
        let mut has_calls = false;
        for event in events {
            has_calls |= event.token() == Source::Control.token();
            self.handle(event);
        }
        unfinished.into_iter().for_each(|key| self.resume(key));
        self.accept();
        // A full batch may have left out the event that a timer is waiting for. Its timer gets one more timeout.
        let is_behind = events.iter().count() == EVENTS_PER_TURN;
        let grace = if is_behind { self.connect_timeout } else { Duration::ZERO };
        while let Some(&(at, source)) = self.timers.first().filter(|(at, _)| *at + grace <= self.now) {
            self.timers.remove(&(at, source));
            match source {
                Source::Probe(key) => self.finish_probe(key, Err(io::ErrorKind::TimedOut.into())),
                Source::Client(key) => self.expire(key),
                Source::Backend(_) | Source::Listener(_) | Source::Control => {}
            }
        }
        if has_calls {
            self.answer_calls();
        }
        self.start_probes();
        self.sweep();
    }

    fn handle(&mut self, event: &Event) {
        match Source::of(event.token()) {
            Source::Client(key) => self.handle_connection(key, Side::Client, event),
            Source::Backend(key) => self.handle_connection(key, Side::Backend, event),
            Source::Listener(key) => self.listeners.note_backlog(key),
            Source::Probe(key) => self.handle_probe(key, event),
            Source::Control => {}
        }
    }

    fn tick(&mut self) {
        self.next_tick = self.now + TICK;
        self.listeners.retry(self.poll.registry(), &mut self.log, self.now);
        let probed: BTreeSet<PortId> = self.probes.iter().map(|(_, probe)| probe.port).collect();
        self.ports.retain(|id, port| port.is_listed || port.counters.open > 0 || probed.contains(id));
        self.reset_silent();
        self.find_outliers();
        self.find_suspects();
    }

    fn connection_limit(&self) -> u64 {
        let reserved = count(RESERVED_FILES + MAX_PROBES + self.listeners.len());
        self.options.open_files.saturating_sub(reserved) / 2
    }
}
