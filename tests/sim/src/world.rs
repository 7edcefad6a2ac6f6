//! The run of one seed: an event queue in true time, and all participants.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use muster_core::id::{BootId, MembershipId, NodeId, SessionId};
use muster_core::lease::Membership;
use muster_core::time::Timing;

use super::adversary::Adversary;
use super::blips::Script;
use super::check::Violation;
use super::clocks::{Clocks, MS, Slew, Time};
use super::episodes::{Episodes, Theme};
use super::events::{Event, Queue};
use super::host::{Death, Host};
use super::ledger::{Ledger, Slot, list_of};
use super::network::{Message, Network};
use super::protocol::Protocol;
use super::replica::Replica;
use super::rng::Rng;
use super::roster::Roster;
use super::tally::Tally;
use super::twin::Twin;
use super::{FIRST_SUSPENSION_SEED, FIRST_TERMS_SEED};

/// The complete state of one run.
pub struct World {
    /// The protocol under test.
    pub protocol: Protocol,
    /// The only source of randomness.
    pub rng: Rng,
    /// True time.
    pub now: Time,
    /// The control plane.
    pub replicas: Roster<Replica>,
    /// The hosts of services.
    pub hosts: Roster<Host>,
    pub network: Network,
    /// Replays past promises and proposals.
    pub adversary: Adversary,
    /// The desired voters.
    pub wanted_voters: BTreeSet<NodeId>,
    /// The voters chosen by the last storm.
    pub storm_voters: BTreeSet<NodeId>,
    /// Whether leaders reopen sessions (R9).
    pub reopens: bool,
    /// All clocks run at their limits, hosts slow and voters fast: the worst case for W.
    pub worst_clocks: bool,
    /// The faults of the current episode.
    pub theme: Theme,
    /// Whether the run includes R14 to R16.
    pub has_terms: bool,
    /// Whether the run includes R28 and R29.
    pub suspends: bool,
    /// The script of the first episode, until that begins.
    pub script: Option<Script>,
    /// No address is withdrawn before its lease expires.
    pub withdrawals_hang: bool,
    /// The host whose tasks cannot run elsewhere.
    pub only_host: Option<NodeId>,
    /// This episode has requested an orderly voter change.
    pub is_resizing: bool,
    /// No lease may lapse before this time.
    pub protected_until: Time,
    pub episodes: Episodes,
    pub tally: Tally,
    /// Where each slot ran last, and under which session.
    pub last_ran: BTreeMap<Slot, (NodeId, SessionId)>,
    /// All faults have ended.
    pub healed: bool,
    /// The highest index that any replica has applied.
    pub applied: u64,
    /// The sessions closed up to that index.
    pub closed: BTreeSet<SessionId>,
    /// Those of them that were closed by promises.
    pub given_up: BTreeSet<SessionId>,
    /// The production state machine, for some seeds.
    pub(super) twin: Option<Twin>,
    /// The first violation.
    pub violation: Option<Violation>,
    /// The trace, if one was requested.
    pub story: Option<Vec<String>>,
    /// The initial TTL. The scenario's times are multiples of it.
    pub ttl_ms: u32,
    /// Since when no leader has had a majority.
    pub leaderless_since: Option<Time>,
    queue: Queue,
    next_number: u64,
}

/// Appends one line to the trace.
macro_rules! log_event {
    ($world:expr, $($arg:tt)*) => {
        if let Some(story) = &mut $world.story {
            let ms = $world.now / 1000;
            story.push(format!("{:>6}.{:03} ms  {}", ms / 1000, ms % 1000, format!($($arg)*)));
        }
    };
}
pub(super) use log_event;

/// One in this many seeds of the sound protocol has a [`Twin`], which roughly doubles the cost of a run.
pub const TWIN_EVERY: u64 = 8;

/// The same for runs that include R14 to R16, of which there are fewer.
const TERMS_TWIN_EVERY: u64 = 2;

/// The largest number of replicas, which is also that of voters.
const MAX_REPLICAS: u64 = 7;
/// The first replica's id.
const FIRST_REPLICA: NodeId = NodeId(1);
/// The first host's id.
const FIRST_HOST: NodeId = NodeId(101);

impl World {
    /// The world of a seed before its first event.
    #[must_use]
    pub fn new(protocol: Protocol, seed: u64, keep_log: bool) -> Self {
        let mut rng = Rng::new(seed);
        let profiles = [Timing::FASTEST, Timing::FAST, Timing::LAN, Timing::LAN, Timing::CLOUD, Timing::WAN];
        let ttl_ms = rng.pick(&profiles).unwrap_or(Timing::LAN).lease_ttl_ms;
        let suspends = seed >= FIRST_SUSPENSION_SEED;
        let script = seed.checked_sub(FIRST_SUSPENSION_SEED).and_then(Script::of);
        let has_terms = if suspends { script.is_none() && rng.percent(50) } else { seed >= FIRST_TERMS_SEED };
        let voters = rng.pick(&[3, 3, 3, 5, if has_terms { 7 } else { 5 }, 1]).unwrap_or(3);
        let members: BTreeSet<NodeId> = (1..=voters).map(NodeId).collect();
        let mut initial = Ledger::new(if suspends { 2 } else { rng.between(1, 2) }, ttl_ms);
        initial.revision = 1;
        initial.list = Arc::new(list_of(Membership { id: MembershipId(1), configs: vec![members.clone()] }));
        let initial = Arc::new(initial);
        let mut world = Self {
            protocol,
            now: 0,
            replicas: Roster::from(FIRST_REPLICA),
            hosts: Roster::from(FIRST_HOST),
            network: Network::default(),
            adversary: Adversary::default(),
            storm_voters: members.clone(),
            wanted_voters: members,
            reopens: rng.percent(60) || has_terms || suspends,
            worst_clocks: rng.percent(40),
            theme: Theme::default(),
            has_terms,
            suspends,
            script,
            withdrawals_hang: false,
            only_host: None,
            is_resizing: false,
            protected_until: 0,
            episodes: Episodes::of(u64::from(ttl_ms) * MS, has_terms, suspends),
            tally: Tally { seeds: 1, ..Tally::default() },
            last_ran: BTreeMap::new(),
            healed: false,
            applied: 1,
            closed: BTreeSet::new(),
            given_up: BTreeSet::new(),
            twin: None,
            violation: None,
            story: keep_log.then(Vec::new),
            ttl_ms,
            leaderless_since: Some(0),
            queue: Queue::default(),
            next_number: 0,
            rng,
        };
        world.populate(voters, &initial);
        if protocol.is_sound() && seed.is_multiple_of(if has_terms { TERMS_TWIN_EVERY } else { TWIN_EVERY }) {
            let nodes = world.replicas.ids().chain(world.hosts.ids());
            world.twin = Some(Twin::of(&initial, nodes));
        }
        world.after(0, Event::Election);
        world.episode_begins();
        world
    }

    /// Adds the voters, at least two standbys unless there are seven voters, and the hosts.
    fn populate(&mut self, voters: u64, initial: &Arc<Ledger>) {
        let is_large = self.has_terms && self.rng.percent(25);
        let replicas = if is_large { MAX_REPLICAS } else { MAX_REPLICAS.min(voters + 2) };
        for id in (1..=replicas).map(NodeId) {
            let clocks = self.new_clocks(true);
            let boot = BootId(self.number());
            self.replicas.push(Replica::new(id, boot, clocks, initial, &self.protocol));
            self.after(0, Event::Replica { id, epoch: 0 });
        }
        let hosts = self.rng.between(2, 3);
        for id in (FIRST_HOST.0..FIRST_HOST.0 + hosts).map(NodeId) {
            let clocks = self.new_clocks(false);
            self.hosts.push(Host::new(id, clocks));
            self.after(0, Event::GuardStarts { host: id });
            let first = self.rng.below(30 * MS);
            self.after(first, Event::Agent { host: id });
        }
    }

    /// The running leader with the newest term.
    #[must_use]
    pub fn leader(&self) -> Option<&Replica> {
        let leaders = self.replicas.values().filter(|replica| replica.up && replica.leading.is_some());
        leaders.max_by_key(|replica| replica.term)
    }

    /// Runs to the end, or to the first violation.
    pub fn run(&mut self) {
        while self.violation.is_none() && self.episodes.left > 0 {
            let Some((at, place)) = self.queue.pop() else { break };
            self.now = at;
            match self.held_up(self.queue.event(place)) {
                Some(until) => self.queue.queue(until, place),
                None => {
                    let event = self.queue.take(place);
                    self.handle(&event);
                }
            }
        }
        self.tally.simulated_ms = self.now / MS;
    }

    /// A TTL of this scenario in true time.
    #[must_use]
    pub fn ttl(&self) -> Time {
        u64::from(self.ttl_ms) * MS
    }

    /// The cluster's timing for this TTL: a matching profile, or values derived from the TTL.
    #[must_use]
    pub fn timing(ttl_ms: u32) -> Timing {
        let profiles = Timing::PROFILES.map(|(_, timing)| timing);
        let between = Timing {
            heartbeat_ms: ttl_ms / 16,
            lease_ttl_ms: ttl_ms,
            kill_budget_ms: (ttl_ms / 20).max(40),
            ..Timing::LAN
        };
        // Twice the lease of `lan` equals that of `sites`. It keeps the sparser heartbeats, which the recorded seeds use.
        let matches = |profile: &Timing| profile.lease_ttl_ms == ttl_ms && *profile != Timing::SITES;
        profiles.into_iter().find(matches).unwrap_or(between)
    }

    /// A number that is unique within the run.
    pub fn number(&mut self) -> u64 {
        self.next_number += 1;
        self.next_number
    }

    /// Schedules an event.
    #[inline]
    pub fn after(&mut self, delay: Time, event: Event) {
        self.queue.push(self.now + delay, event);
    }

    pub fn send(&mut self, from: NodeId, to: NodeId, message: Message) {
        let (delayed_until, arrival) = match message {
            Message::Beat(..) => self.hosts[from].heartbeats_delayed,
            Message::Answer(_) => self.hosts[to].acks_delayed,
            _ => (0, 0),
        };
        if self.now < delayed_until {
            return self.after(arrival - self.now, Event::Deliver { to, from, message });
        }
        let datagram = message.is_datagram();
        let [first, second] = self.network.arrivals(from, to, datagram, self.now, &mut self.rng);
        if let Some(arrival) = second {
            let message = message.clone();
            self.tally.doubled += 1;
            self.after(arrival - self.now, Event::Deliver { to, from, message });
        }
        if let Some(arrival) = first {
            self.tally.sent += 1;
            self.after(arrival - self.now, Event::Deliver { to, from, message });
        } else {
            self.tally.lost += 1;
        }
    }

    /// Counts a violation, and keeps the first one.
    pub fn violated(&mut self, violation: Violation) {
        log_event!(self, "VIOLATION: {violation}");
        self.tally.violations += 1;
        self.violation.get_or_insert(violation);
    }

    fn new_clocks(&mut self, fast: bool) -> Clocks {
        let mut clocks = Clocks::new(&mut self.rng);
        if self.worst_clocks {
            clocks.run_at_limit(0, fast);
        } else {
            clocks.slew(0, Slew::any(&mut self.rng));
        }
        clocks
    }

    fn handle(&mut self, event: &Event) {
        match *event {
            Event::Deliver { to, from, ref message } => self.deliver(to, from, message),
            Event::Guard { host, epoch } => self.guard_tick(host, epoch),
            Event::Arm { host, epoch, value, left, confirms } => {
                self.guard_arms(host, epoch, value, left, confirms)
            }
            Event::Timer { host, number } => self.timer_due(host, number),
            Event::Dies { host, slot, task } => self.task_dies(host, slot, task),
            Event::Halts { host, slot, number } => self.task_halts(host, slot, number),
            Event::SuspensionStep { host, number } => self.take_suspension_step(host, number),
            Event::MustBeClosed { session } => self.check_closed(session),
            Event::Agent { host } => self.agent_tick(host),
            Event::Order { host, order } => self.guard_takes(host, order),
            Event::GuardStarts { host } => self.guard_starts(host),
            Event::Thaws { host } => self.machine_thaws(host),
            Event::Replica { id, epoch } => self.replica_works(id, epoch),
            Event::ReplicaStarts { id } => self.replica_starts(id),
            Event::Election => self.election_due(),
            Event::Fault => self.next_fault(),
            Event::Step(step) => self.take_step(step),
            Event::Terms(step) => self.take_terms_step(step),
            Event::Adversary => self.adversary_acts(),
            Event::Heal => self.heal(),
            Event::EpisodeEnds => self.episode_ends(),
        }
    }

    /// The time until which this event is deferred because its process or machine is frozen.
    fn held_up(&self, event: &Event) -> Option<Time> {
        let stopped = match event {
            Event::Deliver { to, .. } => match self.hosts.get(to) {
                Some(host) => host.stopped_until(self.now),
                None => self.replicas.get(to).map_or(0, |replica| replica.frozen_until),
            },
            Event::Guard { host, .. }
            | Event::Arm { host, .. }
            | Event::SuspensionStep { host, .. }
            | Event::Agent { host }
            | Event::Order { host, .. }
            | Event::GuardStarts { host } => {
                self.hosts.get(host).map_or(0, |known| known.stopped_until(self.now))
            }
            Event::Timer { host, .. } | Event::Dies { host, .. } | Event::Halts { host, .. } => {
                self.hosts.get(host).map_or(0, |known| known.machine_frozen_until)
            }
            Event::Replica { id, .. } => self.replicas.get(id).map_or(0, |replica| replica.frozen_until),
            Event::Thaws { .. }
            | Event::ReplicaStarts { .. }
            | Event::Election
            | Event::Fault
            | Event::Step(_)
            | Event::Terms(_)
            | Event::Adversary
            | Event::MustBeClosed { .. }
            | Event::Heal
            | Event::EpisodeEnds => 0,
        };
        (stopped > self.now).then_some(stopped)
    }

    fn deliver(&mut self, to: NodeId, from: NodeId, message: &Message) {
        if self.hosts.contains(to) {
            if let Message::Answer(answer) = message {
                self.guard_receives(to, answer);
            }
        } else if self.replicas.get(&to).is_some_and(|replica| replica.up) {
            self.replica_receives(to, from, message);
        }
    }

    /// Kills every task of a host within `within`.
    pub fn kill_all(&mut self, host: NodeId, within: Time, why: Death) {
        let slots: Vec<Slot> =
            self.hosts.get(&host).map_or(Vec::new(), |known| known.tasks.keys().copied().collect());
        for slot in slots {
            self.kill(host, slot, within, why);
        }
    }

    /// Kills one task within `within`. This never delays a task that is already dying.
    pub fn kill(&mut self, host: NodeId, slot: Slot, within: Time, why: Death) {
        let delay = self.rng.below(within.max(1));
        let Some(task) = self.hosts.get_mut(&host).and_then(|known| known.tasks.get_mut(&slot)) else {
            return;
        };
        task.dying.get_or_insert(why);
        let task = task.id;
        self.after(delay, Event::Dies { host, slot, task });
        if why == Death::Lease && self.now < self.protected_until {
            self.violated(Violation::KilledWithoutCause { host, slot });
        }
    }
}
