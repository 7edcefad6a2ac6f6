//! Detects a link between two voters that is too slow or lossy for the cluster's timing.
//!
//! While all voters are up, the other voters hide such a link. After the loss of one, every commit and every lease renewal
//! may have to cross it.

use std::collections::{BTreeMap, VecDeque};
use std::time::Duration;

use muster_core::command::Role;
use muster_core::id::NodeId;
use muster_core::problem::{Problem, kind};
use muster_core::state::State;
use muster_core::time::Timing;
use muster_guard::protocol::LinkStatus;

/// The number of consecutive checks, one per second, over which a link is judged.
const WINDOW: usize = 10;
/// The heartbeat loss at which the problem is raised, and the loss below which it is cleared.
const LOSS_RAISED_PERCENT: u64 = 20;
const LOSS_CLEARED_PERCENT: u64 = 5;
/// An acknowledgement that is this overdue indicates an interruption, such as a restart of the other agent, and not a lossy
/// link. Every interruption that could reach [`LOSS_RAISED_PERCENT`] lasts 2 s, so one check sees such a silence.
const INTERRUPTED_AFTER_MS: u64 = 700;

/// The state of the probe between two checks.
#[derive(Debug)]
pub(super) struct VoterLinkProbe {
    links: BTreeMap<NodeId, Link>,
    /// The Raft heartbeat interval of this agent, which changes only with a restart.
    in_use_ms: u32,
    /// The timing against which the findings were made.
    timing: Option<Timing>,
}

#[derive(Debug, Default)]
struct Link {
    samples: VecDeque<Sample>,
    /// Fixed when it is raised, so that the message stays the same.
    finding: Option<Finding>,
}

/// The counters and round trip of a voter's best address.
#[derive(Clone, Copy, Debug)]
struct Sample {
    sent: u64,
    acked: u64,
    round_trip: Duration,
    is_interrupted: bool,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Finding {
    Slow { round_trip: Duration },
    Lossy,
}

impl VoterLinkProbe {
    pub(super) fn new(in_use_ms: u32) -> Self {
        Self { links: BTreeMap::new(), in_use_ms, timing: None }
    }

    /// Takes one sample of each other voter, if this node is a voter, and returns the problem of each unfit link.
    pub(super) fn check(
        &mut self,
        state: &State,
        me: NodeId,
        links: &[LinkStatus],
    ) -> BTreeMap<NodeId, Problem> {
        let Some(timing) = state.cluster.as_ref().map(|cluster| cluster.timing) else {
            return BTreeMap::new();
        };
        let is_voter = state.membership.contains(me);
        let others: Vec<NodeId> =
            state.membership.voters().into_iter().filter(|id| is_voter && *id != me).collect();
        let is_new_timing = self.timing.replace(timing) != Some(timing);
        self.links.retain(|id, _| others.contains(id));

        // A longer interval takes effect only when the agent restarts, and a shorter one may do so at any time.
        let raft_heartbeat_ms = timing.raft_heartbeat_ms.min(self.in_use_ms);
        let allowed = Timing { raft_heartbeat_ms, ..timing }.max_round_trip();

        let is_witness = |id: NodeId| state.nodes.get(&id).is_some_and(|node| node.role == Role::Witness);
        let problem = |id: NodeId| {
            let link = self.links.entry(id).or_default();
            if is_new_timing {
                link.finding = None;
            }
            link.observe(best_link(links, id, timing), allowed);

            let cause = describe(link.finding?, timing, allowed);
            let role = if is_witness(id) { "witness" } else { "voter" };
            let message =
                format!("the link from {} to {role} {} {cause}", state.name_of(me), state.name_of(id));
            let kind = if is_witness(id) || is_witness(me) { kind::WITNESS_SLOW } else { kind::VOTER_SLOW };
            Some((id, Problem::new(kind, message)))
        };
        others.into_iter().filter_map(problem).collect()
    }
}

impl Link {
    fn observe(&mut self, sample: Option<Sample>, allowed: Duration) {
        // A voter that does not answer at all is reported as missing.
        let Some(sample) = sample else { return *self = Self::default() };
        if sample.is_interrupted {
            return self.samples.clear();
        }
        if self.samples.back().is_some_and(|last| sample.sent < last.sent || sample.acked < last.acked) {
            // These are the counters of another session or address.
            self.samples.clear();
        }
        self.samples.push_back(sample);
        if self.samples.len() <= WINDOW {
            return;
        }
        let Some(first) = self.samples.pop_front() else { return };
        let sent = sample.sent - first.sent;
        let acked = sample.acked - first.acked;
        let loss_percent = 100 * sent.saturating_sub(acked) / sent.max(1);
        let mut round_trips: Vec<Duration> = self.samples.iter().map(|sample| sample.round_trip).collect();
        round_trips.sort_unstable();
        // A busy host lengthens only some samples, so the shortest one decides.
        let [least, median, most] = [0, WINDOW / 2, WINDOW - 1].map(|at| round_trips[at]);
        self.finding = match self.finding {
            Some(Finding::Slow { .. }) if most > allowed => self.finding,
            Some(Finding::Lossy) if loss_percent >= LOSS_CLEARED_PERCENT => self.finding,
            _ if least > allowed => Some(Finding::Slow { round_trip: median }),
            _ => (loss_percent >= LOSS_RAISED_PERCENT).then_some(Finding::Lossy),
        };
    }
}

/// Returns the counters of the address with the most acks, and the shortest round trip, among those that answer.
fn best_link(links: &[LinkStatus], voter: NodeId, timing: Timing) -> Option<Sample> {
    let answers = |link: &&LinkStatus| link.voter == voter && link.silent_ms < timing.lease_ttl_ms.into();
    let answering = links.iter().filter(answers);
    let round_trip = Duration::from_micros(answering.clone().filter_map(|link| link.round_trip_us).min()?);
    answering.max_by_key(|link| link.acked).map(|link| Sample {
        sent: link.sent,
        acked: link.acked,
        round_trip,
        is_interrupted: link.silent_ms >= u64::from(timing.heartbeat_ms) + INTERRUPTED_AFTER_MS,
    })
}

/// Returns the cause and the remedy. A recommended profile never lowers the greatest round trip, and shortens the lease
/// only from that of `cloud` to that of `sites`.
fn describe(finding: Finding, timing: Timing, allowed: Duration) -> String {
    let least_ttl = if timing == Timing::CLOUD { Timing::SITES.ttl() } else { timing.ttl() };
    let mut profiles = Timing::PROFILES.into_iter().filter(|(_, profile)| {
        profile.ttl() >= least_ttl && profile.max_round_trip() >= timing.max_round_trip()
    });
    let restart = "restart the voters' agents one at a time";
    let remedy = |repair: &str, fitting: Option<(&str, Timing)>| match fitting {
        Some((name, profile)) => {
            let old_ms = timing.lease_ttl_ms;
            let new_ms = profile.lease_ttl_ms;
            let caveat = if new_ms < old_ms {
                format!(
                    "; that shortens the lease from {old_ms} to {new_ms} ms, so use wan if hosts may pause"
                )
            } else {
                String::new()
            };
            format!("{repair}, or run 'musterctl cluster set timing.profile={name}' and {restart}{caveat}")
        }
        None => format!("{repair}; no timing profile allows for it"),
    };
    let (cause, remedy) = match finding {
        Finding::Slow { round_trip } => (
            format!("has a round trip above {} ms", allowed.as_millis()),
            if round_trip <= timing.max_round_trip() {
                format!("{restart}, so that they use the new timing")
            } else {
                let fitting = profiles.find(|(_, profile)| profile.max_round_trip() >= round_trip);
                remedy("move the voters closer together", fitting)
            },
        ),
        Finding::Lossy => (
            format!("loses {LOSS_RAISED_PERCENT} % of the heartbeats or more"),
            remedy("repair the link", profiles.find(|(_, profile)| profile.ttl() > timing.ttl())),
        ),
    };
    format!("{cause}, so the cluster may not survive the loss of another voter; {remedy}")
}

#[cfg(test)]
mod tests {
    use muster_core::id::MembershipId;
    use muster_core::lease::membership::Membership;

    use super::*;

    const ME: NodeId = NodeId(1);
    const OTHER: NodeId = NodeId(2);

    /// A voter under `cloud` that sends ten heartbeats per second to another voter.
    struct Pair {
        state: State,
        probe: VoterLinkProbe,
        link: LinkStatus,
    }

    impl Pair {
        fn new() -> Self {
            let mut state = muster_fixtures::newest();
            state.membership = Membership::uniform(MembershipId(1), vec![ME, OTHER]);
            state.cluster.as_mut().unwrap().timing = Timing::CLOUD;
            let address = ([10, 0, 0, 2], 7420).into();
            let link =
                LinkStatus { voter: OTHER, address, sent: 0, acked: 0, silent_ms: 0, round_trip_us: None };
            Self { state, probe: VoterLinkProbe::new(Timing::CLOUD.raft_heartbeat_ms), link }
        }

        /// Returns the message after each second, or an empty string.
        fn run(&mut self, seconds: usize, acks: u64, round_trip_ms: u64) -> Vec<String> {
            let second = |_| {
                self.link.sent += 10;
                self.link.acked += acks;
                self.link.silent_ms = if acks == 0 { self.link.silent_ms + 1000 } else { 0 };
                self.link.round_trip_us = Some(round_trip_ms * 1000);
                let mut found = self.probe.check(&self.state, ME, std::slice::from_ref(&self.link));
                found.remove(&OTHER).map(|problem| problem.message).unwrap_or_default()
            };
            (0..seconds).map(second).collect()
        }
    }

    #[test]
    fn only_a_lasting_delay_is_reported_and_its_message_is_stable() {
        let mut pair = Pair::new();
        for _busy_period in 0..3 {
            assert_eq!(pair.run(2, 10, 50), [""; 2]);
            assert_eq!(pair.run(WINDOW - 1, 10, 90), [""; WINDOW - 1]);
        }
        let message = pair.run(1, 10, 900).remove(0);
        assert!(message.contains("above 75 ms") && message.contains("timing.profile=sites"), "{message}");
        assert_eq!(pair.run(20, 10, 120), [message.as_str(); 20]);
        assert_eq!(pair.run(WINDOW, 10, 50)[WINDOW - 1], "");
        assert!(pair.run(WINDOW, 10, 400)[WINDOW - 1].contains("no timing profile"));
    }

    #[test]
    fn a_sufficient_profile_clears_the_problem_only_after_a_restart() {
        let mut pair = Pair::new();
        pair.run(20, 10, 90);
        pair.state.cluster.as_mut().unwrap().timing = Timing::SITES;
        assert!(pair.run(20, 10, 90).iter().all(|message| message.ends_with("use the new timing")));
        pair.probe = VoterLinkProbe::new(Timing::SITES.raft_heartbeat_ms);
        assert_eq!(pair.run(20, 10, 90), [""; 20]);
    }

    #[test]
    fn loss_is_reported_until_it_has_nearly_stopped() {
        let mut pair = Pair::new();
        let is_reported = [9, 7, 9, 10].map(|acks| pair.run(20, acks, 1)[19].contains("timing.profile=wan"));
        assert_eq!(is_reported, [false, true, true, false]);
    }

    #[test]
    fn the_remedy_for_loss_keeps_the_greatest_round_trip() {
        let message = describe(Finding::Lossy, Timing::SITES, Timing::SITES.max_round_trip());
        assert!(message.contains("timing.profile=wan"), "{message}");
    }

    #[test]
    fn remedy_warns_if_it_shortens_the_lease() {
        let slow = |timing: Timing| {
            let finding = Finding::Slow { round_trip: Duration::from_millis(90) };
            describe(finding, timing, timing.max_round_trip())
        };
        assert!(slow(Timing::CLOUD).contains("shortens the lease from 3000 to 2000 ms"));
        assert!(!slow(Timing::LAN).contains("shortens"));
    }

    #[test]
    fn a_restart_of_the_other_agent_is_not_loss() {
        let mut pair = Pair::new();
        let messages = [(20, 10), (2, 0), (20, 10)].map(|(seconds, acks)| pair.run(seconds, acks, 1));
        assert_eq!(messages.concat(), [""; 42]);
    }
}
