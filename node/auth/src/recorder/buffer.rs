//! A bounded buffer of calls that are waiting to be recorded. Identical calls are aggregated.

use std::collections::BTreeMap;
use std::time::Duration;

use muster_core::audit::{Actor, ActorRole, MAX_CALLS, RecordedCall};
use muster_core::backoff::Backoff;
use muster_core::time::Timestamp;
use tokio::time::Instant;

use super::AnsweredCall;

/// The number of different calls of one caller that are buffered individually. The rest are aggregated into one line.
const WAITING_PER_CALLER: usize = 8;
/// The total number of buffered lines. Callers beyond it are aggregated into one line.
const WAITING: usize = 128;
/// The number of lines of one caller that are recorded in a minute. All unauthenticated clients count as one caller.
const LINES_PER_CALLER: u32 = 10;
/// The total number of lines that are recorded in a minute. At a few hundred bytes each, the disk load is negligible.
const LINES: u32 = 60;
/// The window of [`LINES`].
const WINDOW: Duration = Duration::from_secs(60);
/// After a call is recorded, repetitions by the same caller are only counted for this time. It doubles each time.
const FIRST_THROTTLE: Duration = Duration::from_secs(60);
/// The upper limit of that time.
const LONGEST_THROTTLE: Duration = Duration::from_secs(3600);
/// The number of recorded calls that are remembered for that purpose.
const MAX_THROTTLED: usize = 256;
/// The operation name of a line that aggregates different calls.
const SEVERAL: &str = "several";

/// The fields by which calls are aggregated.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
struct Key {
    caller: CallerKey,
    from: String,
    verb: String,
    target: String,
    code: String,
}

/// The caller whose limits apply. Authenticated callers take precedence over unauthenticated ones.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
struct CallerKey {
    is_stranger: bool,
    role: &'static str,
    name: String,
}

#[derive(Clone, Debug)]
struct Waiting {
    call: AnsweredCall,
    first: Timestamp,
    count: u32,
}

#[derive(Clone, Copy, Debug)]
struct Throttle {
    until: Instant,
    rest: Duration,
}

/// A line that is to be recorded now.
pub(super) struct Due {
    key: Key,
    waiting: Waiting,
}

/// The calls that are waiting to be recorded, with identical calls aggregated.
#[derive(Default)]
pub(super) struct AuditBuffer {
    waiting: BTreeMap<Key, Waiting>,
    throttled: BTreeMap<Key, Throttle>,
    window_began: Option<Instant>,
    lines: BTreeMap<CallerKey, u32>,
    summed: u64,
}

impl Due {
    pub(super) fn call(&self) -> RecordedCall {
        let Waiting { call, first, count } = self.waiting.clone();
        RecordedCall {
            time: first,
            before: call.before,
            actor: call.actor,
            verb: call.verb,
            target: call.target,
            refused: call.refused,
            count,
        }
    }
}

impl AuditBuffer {
    pub(super) fn is_empty(&self) -> bool {
        self.waiting.is_empty()
    }

    pub(super) fn summed(&self) -> u64 {
        self.summed
    }

    /// Adds a call to its own line or, if the buffer is full, to a line that only counts calls.
    pub(super) fn take(&mut self, now: Timestamp, call: AnsweredCall) {
        let (key, call) = self.line_of(call);
        let waiting = self.waiting.entry(key).or_insert(Waiting { call, first: now, count: 0 });
        waiting.count = waiting.count.saturating_add(1);
    }

    /// The line of a call.
    fn line_of(&mut self, call: AnsweredCall) -> (Key, AnsweredCall) {
        let own = key_of(&call);
        if self.waiting.contains_key(&own) {
            return (own, call);
        }
        if self.waiting.len() >= WAITING {
            self.summed += 1;
            let others = Actor { name: "others".to_owned(), ..Actor::default() };
            let others = Actor { role: ActorRole::Stranger, via: call.actor.via.clone(), ..others };
            let call = several(AnsweredCall { actor: others, ..call });
            return (key_of(&call), call);
        }
        if self.waiting.keys().filter(|key| key.caller == own.caller).count() >= WAITING_PER_CALLER {
            self.summed += 1;
            let call = several(call);
            return (key_of(&call), call);
        }
        (own, call)
    }

    /// Removes and returns the lines that may be recorded now.
    pub(super) fn due(&mut self, now: Instant) -> Vec<Due> {
        if self.window_began.is_none_or(|began| now.duration_since(began) >= WINDOW) {
            self.window_began = Some(now);
            self.lines.clear();
        }
        // The backoff is reset once a caller has been quiet for as long again after its last one expired.
        self.throttled.retain(|_, rest| rest.until + rest.rest > now);
        let mut total: u32 = self.lines.values().sum();
        let mut due = Vec::new();
        let keys: Vec<Key> = self.waiting.keys().cloned().collect();
        for key in keys {
            let lines = self.lines.entry(key.caller.clone()).or_default();
            let is_throttled = self.throttled.get(&key).is_some_and(|rest| rest.until > now);
            if is_throttled || *lines >= LINES_PER_CALLER || total >= LINES || due.len() >= MAX_CALLS {
                continue;
            }
            *lines += 1;
            total += 1;
            if let Some(waiting) = self.waiting.remove(&key) {
                self.throttle(now, &key);
                due.push(Due { key, waiting });
            }
        }
        // A caller with no recorded lines in this minute needs no entry.
        self.lines.retain(|_, lines| *lines > 0);
        due
    }

    /// Removes and returns all lines.
    pub(super) fn drain(&mut self) -> Vec<Due> {
        std::mem::take(&mut self.waiting).into_iter().map(|(key, waiting)| Due { key, waiting }).collect()
    }

    fn throttle(&mut self, now: Instant, key: &Key) {
        let previous = self.throttled.get(key).map_or(Duration::ZERO, |rest| rest.rest);
        let rest = Backoff::new(FIRST_THROTTLE, LONGEST_THROTTLE).after(previous);
        if self.throttled.len() < MAX_THROTTLED || self.throttled.contains_key(key) {
            self.throttled.insert(key.clone(), Throttle { until: now + rest, rest });
        }
    }

    /// Returns lines that could not be submitted to the buffer.
    pub(super) fn put_back(&mut self, due: Vec<Due>) {
        for Due { key, waiting } in due {
            self.throttled.remove(&key);
            match self.waiting.get_mut(&key) {
                Some(newer) => {
                    newer.count = newer.count.saturating_add(waiting.count);
                    newer.first = waiting.first;
                }
                None => {
                    self.waiting.insert(key, waiting);
                }
            }
        }
    }
}

/// A line that aggregates different calls of one caller.
fn several(call: AnsweredCall) -> AnsweredCall {
    let refused =
        call.refused.map(|_| (String::new(), "too many different calls to record individually".to_owned()));
    let actor = Actor { from: String::new(), ..call.actor };
    AnsweredCall { actor, verb: SEVERAL.to_owned(), target: String::new(), refused, ..call }
}

fn key_of(call: &AnsweredCall) -> Key {
    let role = call.actor.role;
    Key {
        caller: CallerKey {
            is_stranger: role == ActorRole::Stranger,
            role: role.as_str(),
            name: call.actor.name.clone(),
        },
        from: call.actor.from.clone(),
        verb: call.verb.clone(),
        target: call.target.clone(),
        code: call.refused.as_ref().map_or_else(String::new, |(code, _)| code.clone()),
    }
}

#[cfg(test)]
mod tests {
    use muster_core::command::UserRole;
    use muster_core::id::Revision;

    use super::*;

    fn call(name: &str, role: ActorRole, verb: &str) -> AnsweredCall {
        AnsweredCall {
            actor: Actor { name: name.to_owned(), role, from: "10.0.0.9".to_owned(), via: "n1".to_owned() },
            verb: verb.to_owned(),
            target: String::new(),
            refused: Some(("MU2030".to_owned(), "no".to_owned())),
            before: Revision(7),
        }
    }

    fn counts(due: &[Due]) -> Vec<(String, u32)> {
        due.iter().map(Due::call).map(|call| (call.verb, call.count)).collect()
    }

    #[test]
    fn repeated_calls_are_merged_and_throttled_with_backoff() {
        let mut buffer = AuditBuffer::default();
        let alice = || call("user alice", ActorRole::User(UserRole::Viewer), "token create");
        let start = muster_base::clock::monotonic();
        (0..3).for_each(|at| buffer.take(Timestamp(at), alice()));
        let due = buffer.due(start);
        assert_eq!((counts(&due), due[0].call().time), (vec![("token create".to_owned(), 3)], Timestamp(0)));
        (0..100).for_each(|at| buffer.take(Timestamp(at), alice()));
        assert!(buffer.due(start + Duration::from_secs(59)).is_empty(), "it was told a moment ago");
        assert_eq!(counts(&buffer.due(start + FIRST_THROTTLE)), [("token create".to_owned(), 100)]);
        buffer.take(Timestamp(9), alice());
        assert!(buffer.due(start + FIRST_THROTTLE * 2).is_empty(), "it rests twice as long now");
        assert_eq!(counts(&buffer.due(start + FIRST_THROTTLE * 3)), [("token create".to_owned(), 1)]);
    }

    #[test]
    fn unauthenticated_flood_is_bounded_and_hides_no_user() {
        let mut buffer = AuditBuffer::default();
        let start = muster_base::clock::monotonic();
        let mut recorded = 0;
        for second in 0..600u64 {
            for at in 0..1000 {
                let mut stranger = call("an unauthenticated client", ActorRole::Stranger, &format!("x{at}"));
                stranger.actor.from = format!("10.{}.{}.{}", second % 250, at / 250, at % 250);
                stranger.target = format!("t{at}");
                stranger.refused = Some((format!("MU{at}"), String::new()));
                buffer.take(Timestamp(second), stranger);
            }
            if second == 300 {
                buffer.take(
                    Timestamp(second),
                    call("user alice", ActorRole::User(UserRole::Viewer), "token create"),
                );
            }
            let due = buffer.due(start + Duration::from_secs(second));
            assert!(buffer.waiting.len() <= WAITING + 1 && buffer.throttled.len() <= MAX_THROTTLED);
            let alice = due.iter().any(|due| due.call().actor.name == "user alice");
            assert_eq!(alice, second == 300, "whoever has a certificate does not wait for strangers");
            recorded += due.len();
        }
        assert!(recorded <= 10 * 10 + 1 + 10, "{recorded} lines in ten minutes");
        assert!(buffer.summed() > 500_000);
    }

    #[test]
    fn many_callers_cannot_exceed_the_global_limit() {
        let mut buffer = AuditBuffer::default();
        let start = muster_base::clock::monotonic();
        buffer.take(Timestamp(0), call("an unauthenticated client", ActorRole::Stranger, "join"));
        for at in 0..10_000 {
            let name = format!("user u{at}");
            buffer.take(Timestamp(at), call(&name, ActorRole::User(UserRole::Viewer), "token create"));
        }
        assert_eq!(buffer.waiting.len(), WAITING + 1);
        let others = buffer.waiting.values().find(|line| line.call.actor.name == "others").unwrap();
        assert_eq!((others.count, buffer.summed()), (9873, 9873), "all but those that have a line");
        let actor = Actor { from: String::new(), ..call("others", ActorRole::Stranger, "").actor };
        assert_eq!(others.call.actor, actor);
        let (first, second) = (buffer.due(start), buffer.due(start + Duration::from_secs(1)));
        assert_eq!((first.len(), second.len(), buffer.lines.len()), (60, 0, 60));
        assert!(first.iter().all(|due| !due.key.caller.is_stranger), "strangers come last");
    }

    #[test]
    fn audit_throttle_resets_when_idle_and_its_table_is_bounded() {
        let (mut buffer, start) = (AuditBuffer::default(), muster_base::clock::monotonic());
        let alice = || call("user alice", ActorRole::User(UserRole::Viewer), "token create");
        for rests in [0, 2, 3] {
            buffer.take(Timestamp(0), alice());
            assert_eq!(buffer.due(start + FIRST_THROTTLE * rests).len(), 1, "after {rests} minutes");
        }
        for at in 0..MAX_THROTTLED + 9 {
            buffer.throttle(start, &key_of(&call(&at.to_string(), ActorRole::Node, "drain")));
        }
        assert_eq!(buffer.throttled.len(), MAX_THROTTLED);
    }

    #[test]
    fn failed_submission_is_retried_later() {
        let mut buffer = AuditBuffer::default();
        let start = muster_base::clock::monotonic();
        let alice = || call("user alice", ActorRole::User(UserRole::Viewer), "token create");
        buffer.take(Timestamp(1), alice());
        let due = buffer.due(start);
        buffer.take(Timestamp(2), alice());
        buffer.put_back(due);
        let again = buffer.due(start + Duration::from_secs(5));
        assert_eq!(
            (counts(&again), again[0].call().time),
            (vec![("token create".to_owned(), 2)], Timestamp(1))
        );
    }
}
