//! The balancer's decisions: which instance gets a connection, when to retry, and which connections to reset. Time and
//! randomness are arguments.

mod history;
pub mod outliers;
pub mod probation;

use std::collections::{BTreeSet, HashMap};
use std::time::{Duration, Instant};

use fastrand::Rng;
use slab::Slab;

use self::outliers::{Responses, Traffic};
use self::probation::Probation;
use crate::sticky::Affinity;
use crate::table::{Admission, Backend};

/// After a failed connect an instance is set aside for the first of these times, doubling up to the second.
pub const SET_ASIDE: (Duration, Duration) = (Duration::from_secs(1), Duration::from_secs(10));
/// A connection tries this many instances in a row before it pauses.
pub const MAX_ATTEMPTS: usize = 3;
/// The pause between two rounds of attempts doubles from the first of these times to the second.
pub const RETRY_PAUSE: (Duration, Duration) = (Duration::from_millis(50), Duration::from_millis(500));
/// An instance is silent only after this many connects in a row without a response, so that one lost packet resets nothing.
const MIN_UNANSWERED: u32 = 3;
/// The most connections that wait for an instance of one port.
pub const MAX_WAITING: u64 = 4096;

/// Returns whether one more connection may wait on a port. One port's queue never takes more than a quarter of the connection
/// limit, so that a service that is down does not lock out the others.
#[must_use]
pub fn may_wait(waiting: u64, connection_limit: u64) -> bool {
    waiting < MAX_WAITING.min(connection_limit.div_ceil(4))
}

fn doubled((first, longest): (Duration, Duration), times: u32) -> Duration {
    first.saturating_mul(2_u32.saturating_pow(times)).min(longest)
}

/// Identifies a member of a [`Pool`] for as long as it has connections.
pub type MemberId = usize;

/// The action for the established connections of an instance.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Verdict {
    /// Leave them alone.
    Keep,
    /// Its host is lost, but it may still run: find out with a connect.
    Probe,
    /// Reset them.
    Reset,
}

/// An instance and the balancer's experience with it.
#[derive(Clone, Debug)]
pub struct Member {
    /// Its latest entry in the table.
    pub backend: Backend,
    is_listed: bool,
    is_lost: bool,
    /// A connect has failed since it was lost.
    is_unreachable: bool,
    connections: usize,
    failures: Option<Failures>,
    /// From this time on its port may belong to another service. `None`: no limit has been set since it became eligible.
    valid_until: Option<Instant>,
    /// When its host last responded to a connect, or the table was last confirmed.
    heard_at: Option<Instant>,
    /// The connects without a response since then.
    unanswered: u32,
    responses: Responses,
    /// Present while the table marks it as unproven.
    probation: Option<Probation>,
}

/// Consecutive failed connects.
#[derive(Clone, Copy, Debug)]
struct Failures {
    doublings: u32,
    last: Instant,
    aside_until: Instant,
}

impl Member {
    /// Returns whether it may be given a new connection.
    #[must_use]
    pub fn is_eligible(&self) -> bool {
        matches!(self.backend.admission, Admission::Ready | Admission::Fallback)
            && !(self.is_lost && self.backend.is_exclusive)
    }

    /// Returns the action for its established connections.
    #[must_use]
    pub fn verdict(&self) -> Verdict {
        match (self.backend.admission, self.is_lost) {
            (Admission::Demoted, _) => Verdict::Reset,
            (_, true) if self.backend.is_exclusive || self.is_unreachable => Verdict::Reset,
            (_, true) => Verdict::Probe,
            (_, false) => Verdict::Keep,
        }
    }

    /// Returns whether its port may belong to another service by now.
    #[must_use]
    pub fn is_expired(&self, now: Instant) -> bool {
        self.valid_until.is_some_and(|until| until <= now)
    }

    /// Returns whether a connect is needed: to decide on its connections, to renew a validity of which two fifths have passed,
    /// or to test a new instance.
    #[must_use]
    pub fn needs_probe(&self, now: Instant, validity: Option<Duration>) -> bool {
        let expires_soon = validity.is_some_and(|validity| self.is_expired(now + validity * 3 / 5));
        (self.connections > 0 && (self.verdict() == Verdict::Probe || (expires_soon && self.unanswered > 0)))
            || (self.is_eligible() && expires_soon && !self.is_expired(now))
            || (self.is_ready() && self.probation.is_some_and(|probation| probation.needs_connect()))
    }

    /// Returns whether its host has been unreachable for `limit` while the table was not confirmed. This host is then probably
    /// isolated, and will not learn of a failover.
    #[must_use]
    pub fn is_silent(&self, now: Instant, limit: Duration) -> bool {
        self.is_expired(now)
            && self.unanswered >= MIN_UNANSWERED
            && self.heard_at.is_some_and(|at| at + limit <= now)
    }

    fn is_ready(&self) -> bool {
        self.backend.admission == Admission::Ready && !self.is_lost
    }

    fn is_set_aside(&self, now: Instant) -> bool {
        self.failures.is_some_and(|failures| now < failures.aside_until) || self.is_expired(now)
    }
}

/// The instances behind one port.
#[derive(Debug, Default)]
pub struct Pool {
    members: Slab<Member>,
    ready: Vec<MemberId>,
    /// The ready members that are local, or all ready ones if none is.
    nearest: Vec<MemberId>,
    traffic: Traffic,
}

impl Pool {
    /// Applies a table. An instance that it no longer lists is kept until its connections have ended. Returns whether an
    /// instance has become eligible or ready.
    pub fn update(&mut self, backends: &[Backend], sessions: &BTreeSet<u64>) -> bool {
        let key = |backend: &Backend| (backend.address, backend.generation);
        let is_lost = |backend: &Backend| !backend.session.is_some_and(|id| sessions.contains(&id));
        let mut listed: HashMap<_, _> = backends.iter().map(|backend| (key(backend), *backend)).collect();
        let mut has_gained = false;
        let probation = Probation::new(self.traffic.is_serving());
        self.members.retain(|_, member| {
            let entry = listed.remove(&key(&member.backend));
            let was_ready = member.is_ready();
            let was_eligible = member.is_eligible();
            member.is_listed = entry.is_some();
            member.backend = entry.unwrap_or(Backend { admission: Admission::Closed, ..member.backend });
            member.is_lost = is_lost(&member.backend);
            member.is_unreachable &= member.is_lost;
            member.probation = member.backend.is_unproven.then(|| member.probation.unwrap_or(probation));
            if member.is_ready() && !was_ready {
                member.failures = None;
                has_gained = true;
            }
            if member.is_eligible() && !was_eligible {
                member.valid_until = None;
                has_gained = true;
            }
            member.is_listed || member.connections > 0
        });
        for backend in backends.iter().filter_map(|backend| listed.remove(&key(backend))) {
            let member = Member {
                backend,
                is_listed: true,
                is_lost: is_lost(&backend),
                is_unreachable: false,
                connections: 0,
                failures: None,
                valid_until: None,
                heard_at: None,
                unanswered: 0,
                responses: Responses::default(),
                probation: backend.is_unproven.then_some(probation),
            };
            has_gained |= member.is_eligible();
            self.members.insert(member);
        }
        self.ready = self.members.iter().filter(|(_, member)| member.is_ready()).map(|(id, _)| id).collect();
        self.nearest = self.ready.iter().copied().filter(|id| !self.members[*id].backend.is_remote).collect();
        if self.nearest.is_empty() {
            self.nearest.clone_from(&self.ready);
        }
        has_gained
    }

    /// Limits the validity of the members that have just become eligible.
    pub fn limit_validity(&mut self, until: Instant) {
        for (_, member) in &mut self.members {
            member.valid_until.get_or_insert(until);
        }
    }

    /// Renews the validity of all members, because the table is current. Returns whether an eligible one had expired.
    pub fn confirm(&mut self, now: Instant, until: Instant) -> bool {
        let mut has_gained = false;
        for (_, member) in &mut self.members {
            has_gained |= member.is_eligible() && member.is_expired(now);
            member.valid_until = Some(until);
            member.heard_at = Some(now);
            member.unanswered = 0;
        }
        has_gained
    }

    /// Renews a member's validity after a successful connect that began at `started`. A host keeps a port closed for longer
    /// than the validity before another service opens it, so only a connect within the validity identifies the service.
    pub fn renew(&mut self, id: MemberId, started: Instant, validity: Duration) {
        if let Some(member) = self.members.get_mut(id).filter(|member| !member.is_expired(started)) {
            member.valid_until = member.valid_until.max(Some(started + validity));
        }
    }

    /// Returns a member.
    #[must_use]
    pub fn get(&self, id: MemberId) -> Option<&Member> {
        self.members.get(id)
    }

    /// Returns the members that need a probe.
    pub fn suspects(&self, now: Instant, validity: Option<Duration>) -> impl Iterator<Item = MemberId> {
        self.members.iter().filter(move |(_, member)| member.needs_probe(now, validity)).map(|(id, _)| id)
    }

    /// Counts the ready members that are usable, and those that are set aside.
    #[must_use]
    pub fn count_ready(&self, now: Instant) -> (usize, usize) {
        let aside = self.ready.iter().filter(|id| self.members[**id].is_set_aside(now)).count();
        (self.ready.len() - aside, aside)
    }

    /// Of two random members, returns the one with fewer connections. Members that are set aside, lost or outliers are
    /// considered only if there are no others, and expired ones never. Among otherwise equal members, local ones come first, or
    /// last with `prefers_remote`.
    fn choose(
        &self,
        now: Instant,
        excluded: &[MemberId],
        prefers_remote: bool,
        rng: &mut Rng,
    ) -> Option<MemberId> {
        let is_usable = |id: &MemberId| {
            let member = &self.members[*id];
            !member.is_set_aside(now) && !member.responses.is_ejected(now) && !excluded.contains(id)
        };
        // Local members that fail can be judged only if the others get requests too.
        let are_nearest_failing = self.traffic.needs_random_choice(now)
            && self.nearest.iter().all(|id| self.members[*id].responses.is_failing());
        // The usual case takes constant time.
        let pair = two_of(if are_nearest_failing { &self.ready } else { &self.nearest }, rng)
            .filter(|pair| !prefers_remote && pair.iter().all(is_usable))
            .or_else(|| {
                let rank = |member: &Member| {
                    let is_far = member.backend.is_remote != prefers_remote;
                    (member.is_set_aside(now), !member.is_ready(), member.responses.is_ejected(now), is_far)
                };
                let eligible = self.members.iter().filter(|(id, member)| {
                    member.is_eligible() && !member.is_expired(now) && !excluded.contains(id)
                });
                let best = eligible.clone().map(|(_, member)| rank(member)).min()?;
                let ids: Vec<_> =
                    eligible.filter(|(_, member)| rank(member) == best).map(|(id, _)| id).collect();
                two_of(&ids, rng)
            })?;
        if self.traffic.needs_random_choice(now) {
            return Some(pair[0]);
        }
        pair.into_iter().min_by_key(|id| self.members[*id].connections)
    }

    /// Returns the ready member for a sticky request. One that its cookie names is tried even if it is set aside, because one
    /// failed connect must not end all of its sessions.
    fn choose_sticky(&self, affinity: Affinity, now: Instant, excluded: &[MemberId]) -> Option<MemberId> {
        let is_usable = |member: &Member| {
            !member.responses.is_ejected(now)
                && (!member.is_set_aside(now) || (affinity.names(&member.backend) && !member.is_expired(now)))
        };
        // Sessions also survive while all instances fail their health checks.
        let unready = self.ready.is_empty().then(|| self.members.iter().filter(|(_, it)| it.is_eligible()));
        let all = self.ready.iter().copied().chain(unready.into_iter().flatten().map(|(id, _)| id));
        let usable = all.filter(|id| is_usable(&self.members[*id]) && !excluded.contains(id));
        usable.max_by_key(|id| affinity.rank(&self.members[*id].backend))
    }

    /// Counts a connect that starts now. After a member was set aside, only one connect at a time tests it.
    pub fn acquire(&mut self, id: MemberId, now: Instant, connect_timeout: Duration) {
        let Some(member) = self.members.get_mut(id) else { return };
        member.connections += 1;
        if let Some(failures) = &mut member.failures {
            failures.aside_until = failures.aside_until.max(now + connect_timeout);
        }
    }

    /// Counts the end of a connection, or of a connect that did not lead to one.
    pub fn release(&mut self, id: MemberId) {
        let Some(member) = self.members.get_mut(id) else { return };
        member.connections = member.connections.saturating_sub(1);
        if !member.is_listed && member.connections == 0 {
            self.members.remove(id);
        }
    }

    /// Records whether the member's host has responded to a connect, even with a refusal.
    pub fn record_response(&mut self, id: MemberId, now: Instant, has_responded: bool) {
        let Some(member) = self.members.get_mut(id) else { return };
        if has_responded {
            member.heard_at = Some(now);
            member.unanswered = 0;
        } else {
            member.unanswered = member.unanswered.saturating_add(1);
        }
    }

    /// Returns whether a member with connections [is silent](Member::is_silent).
    #[must_use]
    pub fn has_silent_member(&self, now: Instant, limit: Duration) -> bool {
        self.members.iter().any(|(_, member)| member.connections > 0 && member.is_silent(now, limit))
    }

    /// Records a successful connect. Returns whether the previous one had failed.
    pub fn record_success(&mut self, id: MemberId) -> bool {
        self.members.get_mut(id).is_some_and(|member| {
            member.is_unreachable = false;
            member.probation.iter_mut().for_each(Probation::record_connect);
            member.failures.take().is_some()
        })
    }

    /// Records the failure of a connect that began at `started`. Concurrent connects count as one failure. Returns whether it
    /// is the first in a row.
    pub fn record_failure(&mut self, id: MemberId, started: Instant, now: Instant) -> bool {
        let Some(member) = self.members.get_mut(id) else { return false };
        member.is_unreachable = member.is_lost;
        let doublings = match member.failures {
            None => 0,
            Some(failures) if started <= failures.last => return false,
            Some(failures) => failures.doublings.saturating_add(1),
        };
        let aside_until = now + doubled(SET_ASIDE, doublings);
        member.failures.replace(Failures { doublings, last: now, aside_until }).is_none()
    }
}

/// Returns two different random entries, or the only one twice.
fn two_of(ids: &[MemberId], rng: &mut Rng) -> Option<[MemberId; 2]> {
    if ids.len() < 2 {
        return ids.first().map(|only| [*only; 2]);
    }
    let first = rng.usize(..ids.len());
    Some([ids[first], ids[(first + rng.usize(1..ids.len())) % ids.len()]])
}

/// The next step of a client connection that has no instance yet.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Step {
    /// Connect to this member.
    Connect(MemberId),
    /// Wait until this time, or until the pool gains an instance.
    Wait(Instant),
    /// Reset the connection.
    GiveUp,
}

/// A client connection's search for an instance.
#[derive(Clone, Debug)]
pub struct Attempts {
    /// The preference of a sticky request.
    pub affinity: Option<Affinity>,
    deadline: Instant,
    tried: [MemberId; MAX_ATTEMPTS],
    count: usize,
    rounds: u32,
}

impl Attempts {
    /// Starts a search that begins no connect after `deadline`.
    #[must_use]
    pub fn until(deadline: Instant) -> Self {
        Self { affinity: None, deadline, tried: [0; MAX_ATTEMPTS], count: 0, rounds: 0 }
    }

    /// Returns the end of the search.
    #[must_use]
    pub fn deadline(&self) -> Instant {
        self.deadline
    }

    /// Decides the next step: at first, after a failed connect, and after a wait.
    pub fn next_step(&mut self, pool: &Pool, now: Instant, rng: &mut Rng) -> Step {
        if now >= self.deadline {
            return Step::GiveUp;
        }
        // Connects that time out can outlast the time for which their instances are set aside. If all rounds preferred local
        // instances, a connection could then spend its whole wait on them.
        let prefers_remote = self.rounds % 2 == 1;
        let tried = &self.tried[..self.count];
        let sticky = self.affinity.and_then(|affinity| pool.choose_sticky(affinity, now, tried));
        if self.count < MAX_ATTEMPTS
            && let Some(id) = sticky.or_else(|| pool.choose(now, tried, prefers_remote, rng))
        {
            self.tried[self.count] = id;
            self.count += 1;
            return Step::Connect(id);
        }
        if std::mem::take(&mut self.count) == 0 {
            return Step::Wait(self.deadline);
        }
        let pause = doubled(RETRY_PAUSE, self.rounds);
        self.rounds = self.rounds.saturating_add(1);
        Step::Wait(self.deadline.min(now + pause))
    }
}
