//! Detects a link to a witness that is too slow or lossy for the cluster's timing.
//!
//! While all voters are up, the other voters hide such a link. After the loss of one, every commit and every lease renewal
//! has to cross it.

use std::collections::{BTreeMap, VecDeque};

use muster_core::command::Role;
use muster_core::id::NodeId;
use muster_core::problem::{Problem, kind};
use muster_core::state::State;
use muster_core::time::Timing;
use muster_guard::protocol::LinkStatus;

/// The number of consecutive checks, one per second, over which a link is judged.
const WINDOW: usize = 10;
/// The round trip may take 0.75 Raft heartbeat intervals: microseconds per millisecond of the interval.
const ALLOWED_US_PER_MS: u64 = 750;
/// The heartbeat loss at which the problem is raised, and the loss below which it is cleared.
const LOSS_RAISED_PERCENT: u64 = 20;
const LOSS_CLEARED_PERCENT: u64 = 5;

/// The state of the probe between two checks.
#[derive(Debug, Default)]
pub(super) struct WitnessProbe {
    witnesses: BTreeMap<NodeId, Witness>,
    /// The Raft heartbeat interval against which the findings were made.
    raft_heartbeat_ms: u32,
}

#[derive(Debug, Default)]
struct Witness {
    samples: VecDeque<Sample>,
    /// Fixed when it is raised, so that the message stays the same.
    finding: Option<Finding>,
}

/// The counters and round trip of a witness's best address.
#[derive(Clone, Copy, Debug)]
struct Sample {
    sent: u64,
    acked: u64,
    round_trip_us: u64,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Finding {
    Slow { round_trip_us: u64 },
    Lossy,
}

impl WitnessProbe {
    /// Takes one sample of each witness, if this node is a voter but not a witness itself, and returns the problems.
    pub(super) fn check(&mut self, state: &State, me: NodeId, links: &[LinkStatus]) -> Vec<Problem> {
        let Some(timing) = state.cluster.as_ref().map(|cluster| cluster.timing) else { return Vec::new() };
        let is_witness = |id: NodeId| state.nodes.get(&id).is_some_and(|node| node.role == Role::Witness);
        let judges = state.membership.contains(me) && !is_witness(me);
        let voters = state.membership.voters();
        let witnesses: Vec<NodeId> = voters.into_iter().filter(|id| judges && is_witness(*id)).collect();
        let is_same_timing = std::mem::replace(&mut self.raft_heartbeat_ms, timing.raft_heartbeat_ms)
            == timing.raft_heartbeat_ms;
        self.witnesses.retain(|id, _| is_same_timing && witnesses.contains(id));
        let problem = |id: NodeId| {
            let witness = self.witnesses.entry(id).or_default();
            witness.observe(best_link(links, id, timing), allowed_us(timing));
            let cause = describe(witness.finding?, timing);
            let message =
                format!("the link from {} to witness {} {cause}", state.name_of(me), state.name_of(id));
            Some(Problem::new(kind::WITNESS_SLOW, message))
        };
        witnesses.into_iter().filter_map(problem).collect()
    }
}

impl Witness {
    fn observe(&mut self, sample: Option<Sample>, allowed_us: u64) {
        // A witness that does not answer at all is reported as a missing voter.
        let Some(sample) = sample else { return *self = Self::default() };
        if self.samples.back().is_some_and(|last| sample.sent < last.sent || sample.acked < last.acked) {
            // These are the counters of another session or address.
            self.samples.clear();
        }
        self.samples.push_back(sample);
        if self.samples.len() <= WINDOW {
            return;
        }
        let Some(first) = self.samples.pop_front() else { return };
        let (sent, acked) = (sample.sent - first.sent, sample.acked - first.acked);
        let loss_percent = 100 * sent.saturating_sub(acked) / sent.max(1);
        let round_trips = self.samples.iter().map(|sample| sample.round_trip_us);
        let (least_us, most_us) = (round_trips.clone().min().unwrap_or(0), round_trips.max().unwrap_or(0));
        self.finding = match self.finding {
            Some(Finding::Slow { .. }) if most_us > allowed_us => self.finding,
            Some(Finding::Lossy) if loss_percent >= LOSS_CLEARED_PERCENT => self.finding,
            _ if least_us > allowed_us => Some(Finding::Slow { round_trip_us: most_us }),
            _ => (loss_percent >= LOSS_RAISED_PERCENT).then_some(Finding::Lossy),
        };
    }
}

/// Returns the counters of the address with the most acks, and the shortest round trip, among those that answer.
fn best_link(links: &[LinkStatus], witness: NodeId, timing: Timing) -> Option<Sample> {
    let answers = |link: &&LinkStatus| link.voter == witness && link.silent_ms < timing.lease_ttl_ms.into();
    let answering = links.iter().filter(answers);
    let round_trip_us = answering.clone().filter_map(|link| link.round_trip_us).min()?;
    answering.max_by_key(|link| link.acked).map(|link| Sample {
        sent: link.sent,
        acked: link.acked,
        round_trip_us,
    })
}

fn allowed_us(timing: Timing) -> u64 {
    u64::from(timing.raft_heartbeat_ms) * ALLOWED_US_PER_MS
}

/// Returns the cause and the remedy.
fn describe(finding: Finding, timing: Timing) -> String {
    let mut profiles = Timing::PROFILES.into_iter();
    let (cause, repair, fitting) = match finding {
        Finding::Slow { round_trip_us } => (
            format!("has a round trip above {} ms", allowed_us(timing) / 1000),
            "move the witness closer",
            profiles.find(|(_, profile)| allowed_us(*profile) >= round_trip_us),
        ),
        Finding::Lossy => (
            format!("loses {LOSS_RAISED_PERCENT} % of the heartbeats or more"),
            "repair the link",
            profiles.find(|(_, profile)| profile.lease_ttl_ms > timing.lease_ttl_ms),
        ),
    };
    let alternative = fitting.map_or_else(
        || "; no timing profile allows for it".to_owned(),
        |(name, _)| format!(", or run 'musterctl cluster set timing.profile={name}' and restart the voters' agents one at a time"),
    );
    format!("{cause}, so the cluster may not survive the loss of another voter; {repair}{alternative}")
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Feeds seconds of 20 heartbeats each, and returns the finding after each.
    fn observe(witness: &mut Witness, seconds: usize, acks: u64, round_trip_ms: u64) -> Vec<Option<Finding>> {
        let second = |_| {
            let (sent, acked) = witness.samples.back().map_or((0, 0), |last| (last.sent, last.acked));
            let sample = Sample { sent: sent + 20, acked: acked + acks, round_trip_us: round_trip_ms * 1000 };
            witness.observe(Some(sample), allowed_us(Timing::LAN));
            witness.finding
        };
        (0..seconds).map(second).collect()
    }

    #[test]
    fn only_a_lasting_delay_is_reported_and_its_message_is_stable() {
        let mut witness = Witness::default();
        assert_eq!(observe(&mut witness, 20, 20, 50), [None; 20]);
        assert_eq!(observe(&mut witness, WINDOW - 1, 20, 90), [None; WINDOW - 1]);
        let slow = Finding::Slow { round_trip_us: 90_000 };
        assert_eq!(observe(&mut witness, 1, 20, 90), [Some(slow)]);
        assert_eq!(observe(&mut witness, 20, 20, 120), [Some(slow); 20]);
        assert_eq!(observe(&mut witness, WINDOW, 20, 50).last(), Some(&None));
        assert!(describe(slow, Timing::LAN).contains("timing.profile=wan"));
        assert!(
            describe(Finding::Slow { round_trip_us: 400_000 }, Timing::LAN).contains("no timing profile")
        );
    }

    #[test]
    fn loss_is_reported_until_it_has_nearly_stopped() {
        let mut witness = Witness::default();
        let last = [18, 14, 18, 20].map(|acks| observe(&mut witness, 20, acks, 1)[19]);
        assert_eq!(last, [None, Some(Finding::Lossy), Some(Finding::Lossy), None]);
    }
}
