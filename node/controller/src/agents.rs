//! Handles hosts whose agent is down while their guard keeps running (LEASES.md, 'Agent gone'): no new instances are
//! placed there, and after a delay they are asked to release their session.
//!
//! An agent that is running but does not receive the log from the leader would not learn of new placements either. It
//! gets no new instances, but keeps those it has.

use std::collections::BTreeSet;
use std::collections::btree_map::{BTreeMap, Entry};
use std::time::Duration;

use muster_core::command::{Command, Role};
use muster_core::detector::SessionHealth;
use muster_core::id::{NodeId, SessionId};
use muster_core::lease::voter::AgentHeard;
use muster_core::state::State;
use muster_core::state::node::{LostCause, Node};
use muster_core::state::session::Session;
use muster_core::time::Timing;
use tokio::time::Instant;

use super::{Controller, Leading, PROPOSAL_REPEAT, Proposed};
use muster_base::clock;
use muster_cluster::session_health::Healths;

/// The services of a host whose agent has been absent for this long may be moved away.
const AGENT_GRACE: Duration = Duration::from_secs(60);
/// An agent that has been absent for this long counts as gone. A mere restart takes less time. The guard observes the
/// absence locally, so the limit does not depend on the timing profile.
const AGENT_MISSED: Duration = Duration::from_secs(1);

/// With the default timing, a Raft member that has not responded to the leader for this long is silent.
const SILENT_AFTER: Duration = Duration::from_millis(500);
/// With the default timing, a member that has been silent for this long is assumed not to follow the log.
const OUT_OF_REACH: Duration = Duration::from_secs(2);
/// How often the leader checks which members respond.
const LOOK_EVERY: Duration = Duration::from_millis(250);

/// The state of the agent on a session's host.
type Note = (SessionId, Agent);

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Agent {
    There,
    Gone,
    /// The agent is running, but cannot follow the log.
    NotReplicating,
}

impl Controller {
    pub(super) fn look_after_agents(&self, leading: &mut Leading, state: &State, healths: &Healths) {
        let at = clock::monotonic();

        // A pause stops no service, whatever happens to its agent. After an outage of all agents, the voter processes report
        // long absences to the first leader, while the other agents are still starting.
        let waits = state.pause.is_some() || at - leading.since < AGENT_GRACE;
        let due = if waits { BTreeSet::new() } else { to_release(state, healths) };
        leading.released = self.releasable(&mut leading.replaceable, state, due);

        // An agent that has just returned gets time to find the other nodes.
        let is_there = |node: NodeId| {
            let health = state.session_of(node).and_then(|session| healths.get(&session.id));
            health.is_some_and(|health| matches!(health.agent, AgentHeard::Present))
        };
        let timing = state.cluster.as_ref().map_or(Timing::LAN, |cluster| cluster.timing);

        // Members of Raft that do not respond.
        leading.out_of_reach.look(at, timing, || {
            let raft = self.raft.status();
            leading.progress.observe(at, raft.last_log_index, &raft.matched);

            let mut others = raft.since_ack;
            others.retain(|id, _| *id != self.me.0 && is_there(NodeId(*id)));
            others
        });
        let mut not_replicating = leading.out_of_reach.by_now(at, timing);
        let mut silent = leading.out_of_reach.silent();

        // Nodes that respond, but do not store new entries.
        let stalled = leading.progress.stalled(at, scaled(OUT_OF_REACH, timing));
        not_replicating.extend(&stalled);
        self.stalled.send_replace(stalled);
        for node in state.nodes.values() {
            if node.report.stops_the_log() {
                not_replicating.insert(node.id);
            }
        }

        // Nodes outside Raft that follow no member.
        for missed in leading.followed.missed(at, state, is_there) {
            silent.insert(missed.node);
            if missed.is_not_replicating {
                not_replicating.insert(missed.node);
            }
        }

        let notes = to_note(state, healths, &not_replicating, &silent);
        for (session, agent) in leading.noted.now_due(at, notes) {
            let gone = agent != Agent::There;
            let not_replicating = agent == Agent::NotReplicating;
            self.propose(Proposed::Agent(session), Command::NoteAgent { session, gone, not_replicating });
        }
    }
}

/// Extends a limit of the default timing in proportion to the election timeout, which reflects the expected delays. A faster
/// profile does not shorten it, because agents have no real-time priority.
fn scaled(limit: Duration, timing: Timing) -> Duration {
    limit.max(limit * timing.raft_election_max_ms / Timing::LAN.raft_election_max_ms)
}

/// The Raft members that do not respond to the leader, and since when.
#[derive(Debug, Default)]
pub(super) struct OutOfReach {
    looked: Option<Instant>,
    since: BTreeMap<NodeId, Instant>,
}

impl OutOfReach {
    /// Updates the list periodically. `since_ack` returns how long ago each member responded, if it ever did.
    fn look(
        &mut self,
        at: Instant,
        timing: Timing,
        since_ack: impl FnOnce() -> BTreeMap<u64, Option<Duration>>,
    ) {
        if self.looked.is_some_and(|last| at - last < LOOK_EVERY) {
            return;
        }
        self.looked = Some(at);

        let limit = scaled(SILENT_AFTER, timing);
        let previous = std::mem::take(&mut self.since);
        for (id, age) in since_ack() {
            // A member that has never responded to this leader counts as silent since the first check.
            if age.is_none_or(|age| age >= limit) {
                let node = NodeId(id);
                self.since.insert(node, previous.get(&node).copied().unwrap_or(at));
            }
        }
    }

    /// The members that are not responding, however briefly.
    fn silent(&self) -> BTreeSet<NodeId> {
        self.since.keys().copied().collect()
    }

    /// The members that have been silent for so long that they are assumed not to follow the log.
    fn by_now(&self, at: Instant, timing: Timing) -> BTreeSet<NodeId> {
        let is_long = |since: Instant| at.saturating_duration_since(since) >= scaled(OUT_OF_REACH, timing);
        self.since.iter().filter(|(_, since)| is_long(**since)).map(|(id, _)| *id).collect()
    }
}

/// The notes that were proposed recently and may not be applied yet.
#[derive(Debug, Default)]
pub(super) struct Noted(BTreeMap<Note, Instant>);

impl Noted {
    /// Returns the notes to propose now. Each is proposed again after a pause, until it is applied.
    fn now_due(&mut self, at: Instant, notes: Vec<Note>) -> Vec<Note> {
        self.0.retain(|_, proposed| at - *proposed < PROPOSAL_REPEAT);

        let mut due = Vec::new();
        for note in notes {
            if let Entry::Vacant(free) = self.0.entry(note) {
                free.insert(at);
                due.push(note);
            }
        }
        due
    }
}

/// The sessions whose agent is gone or has returned, where the state does not record that yet. An agent has returned only when a
/// heartbeat says so, because a short absence may just mean that the reporting voter was itself restarted. The `not_replicating`
/// agents are running, but do not receive the log.
fn to_note(
    state: &State,
    healths: &BTreeMap<SessionId, SessionHealth>,
    not_replicating: &BTreeSet<NodeId>,
    silent: &BTreeSet<NodeId>,
) -> Vec<Note> {
    let mut notes = Vec::new();
    for session in state.live_sessions() {
        let Some(health) = healths.get(&session.id) else { continue };
        if !is_heard(health) {
            continue;
        }

        let agent = match health.agent {
            AgentHeard::Present if not_replicating.contains(&session.node) => Agent::NotReplicating,
            // A new leader has not heard from any node yet. The previous leader's note stands until the node responds.
            AgentHeard::Present if session.agent_gone.is_some() && silent.contains(&session.node) => continue,
            AgentHeard::Present => Agent::There,
            AgentHeard::Absent(time) if time >= AGENT_MISSED => Agent::Gone,
            AgentHeard::Absent(_) | AgentHeard::Nothing => continue,
        };

        if agent != noted(session) {
            notes.push((session.id, agent));
        }
    }
    notes
}

fn noted(session: &Session) -> Agent {
    match session.agent_gone {
        None => Agent::There,
        Some(_) if session.agent_not_replicating => Agent::NotReplicating,
        Some(_) => Agent::Gone,
    }
}

/// Whether a majority has recently heard from the host's guard.
fn is_heard(health: &SessionHealth) -> bool {
    health.lease_age.is_some() && !health.overdue
}

/// The sessions that their hosts are asked to release: their agents have been gone for a long time, and another host with an
/// agent can take over. If more than half of all hosts are lost or have no agent, the cause is a bad rollout or the network, and
/// everything is left running (LEASES.md, 'Agent gone').
fn to_release(state: &State, healths: &BTreeMap<SessionId, SessionHealth>) -> BTreeSet<SessionId> {
    let has_joined = |node: &&Node| node.lost.is_none_or(|lost| lost.cause != LostCause::Joining);
    let hosts = || state.nodes.values().filter(has_joined);

    let health_of = |node: &Node| node.session.and_then(|session| healths.get(&session));
    let is_noted =
        |node: &Node| state.session_of(node.id).is_some_and(|session| session.agent_gone.is_some());
    let is_well = |node: &&Node| health_of(node).is_some_and(has_agent) && !is_noted(node);

    let host_count = hosts().count();
    let missing = host_count - hosts().filter(is_well).count();
    if missing >= 2 && 2 * missing > host_count {
        return BTreeSet::new();
    }

    let can_take_over = |node: &Node| {
        !node.cordoned && !node.maintenance && node.drain.is_none() && node.role != Role::Witness
    };
    if !hosts().filter(is_well).any(can_take_over) {
        return BTreeSet::new();
    }

    let is_due = |node: &&Node| {
        let Some(health) = health_of(node) else { return false };
        let is_long_absent = matches!(health.agent, AgentHeard::Absent(time) if time >= AGENT_GRACE);
        !node.maintenance && !health.overdue && is_long_absent
    };
    hosts().filter(is_due).filter_map(|node| node.session).collect()
}

/// Whether the host's guard and agent are known to be running.
fn has_agent(health: &SessionHealth) -> bool {
    is_heard(health)
        && match health.agent {
            AgentHeard::Present => true,
            AgentHeard::Absent(time) => time < AGENT_MISSED,
            AgentHeard::Nothing => false,
        }
}

#[cfg(test)]
pub(super) mod tests {
    use muster_core::command::{NodeDescription, SessionKey};
    use muster_core::id::{BootId, NodeName, Reopens, Revision};
    use muster_core::spec::Enforcement;
    use muster_core::state::node::Lost;
    use muster_core::state::session::Contact;
    use muster_core::time::Timestamp;

    use super::*;

    /// Nodes 1.. whose agents have been absent for the given number of seconds; `None`: the node is lost.
    pub fn cluster(absent_s: &[Option<u64>]) -> (State, BTreeMap<SessionId, SessionHealth>) {
        let (mut state, mut healths) = (State::default(), BTreeMap::new());
        for (number, absent_s) in (1..).zip(absent_s) {
            let (id, session) = (NodeId(number), SessionId(100 + number));
            let lost = Lost { since: Timestamp(0), cause: LostCause::Fenced };
            let node = Node {
                id,
                name: NodeName::new(&format!("n{number}")).unwrap(),
                role: Role::Auto,
                description: NodeDescription {
                    features: (1, muster_core::state::features::HIGHEST),
                    ..NodeDescription::default()
                },
                labels: muster_core::spec::Labels::new(),
                cordoned: false,
                maintenance: false,
                drain: None,
                reboot: None,
                session: absent_s.map(|_| session),
                lost: absent_s.is_none().then_some(lost),
                boot: None,
                joined: Timestamp(0),
                report: std::sync::Arc::default(),
                certificates: muster_core::state::trust::Certificates::default(),
            };
            state.nodes.insert(id, node);
            if let Some(absent_s) = absent_s {
                let health = SessionHealth {
                    node: id,
                    lease_age: Some(Duration::from_millis(50)),
                    headroom: Duration::from_millis(950),
                    least: Duration::from_millis(950),
                    overdue: false,
                    agent: if *absent_s == 0 {
                        AgentHeard::Present
                    } else {
                        AgentHeard::Absent(Duration::from_secs(*absent_s))
                    },
                    guard: None,
                };
                healths.insert(session, health);
                let open = Session {
                    id: session,
                    node: id,
                    guard_boot: BootId(1),
                    key: SessionKey([0; 32]),
                    timing: Timing::LAN,
                    enforcement: Enforcement::Kernel,
                    reopens: Reopens(0),
                    opened: Timestamp(0),
                    contact: Contact::Heard,
                    agent_gone: None,
                    agent_not_replicating: false,
                    missing: BTreeSet::new(),
                    looked: Revision(0),
                    last_suspension: None,
                    deferred_close: None,
                    terms: None,
                    watchdog: None,
                };
                state.sessions.insert(session, open);
            }
        }
        (state, healths)
    }

    fn released(absent_s: &[Option<u64>]) -> Vec<u64> {
        let (state, healths) = cluster(absent_s);
        to_release(&state, &healths).into_iter().map(|session| session.0 - 100).collect()
    }

    #[test]
    fn a_host_without_an_agent_is_released_after_the_grace() {
        assert_eq!(released(&[Some(0), Some(0), Some(59)]), [0; 0]);
        assert_eq!(released(&[Some(0), Some(0), Some(60)]), [3]);
        assert_eq!(released(&[Some(0), Some(60)]), [2]);
    }

    #[test]
    fn bad_agent_rollout_releases_no_host() {
        assert_eq!(released(&[Some(61), Some(61), Some(61)]), [0; 0]);
        assert_eq!(released(&[Some(0), Some(61), Some(5)]), [0; 0], "most of them are gone");
        assert_eq!(released(&[Some(0), None, Some(61)]), [0; 0], "one after the other, too");
        assert_eq!(released(&[Some(61)]), [0; 0]);
    }

    #[test]
    fn no_host_is_released_if_the_only_target_is_marked_agentless() {
        let (mut state, healths) = cluster(&[Some(0), Some(61)]);
        state.sessions.get_mut(&SessionId(101)).unwrap().agent_gone = Some(Timestamp(7));
        assert!(to_release(&state, &healths).is_empty());
    }

    #[test]
    fn no_host_is_released_if_the_only_target_is_cordoned() {
        let (mut state, healths) = cluster(&[Some(0), Some(61)]);
        state.nodes.get_mut(&NodeId(1)).unwrap().cordoned = true;
        assert!(to_release(&state, &healths).is_empty());
    }

    #[test]
    fn a_host_in_maintenance_is_left_alone() {
        let (mut state, healths) = cluster(&[Some(0), Some(61)]);
        state.nodes.get_mut(&NodeId(2)).unwrap().maintenance = true;
        assert!(to_release(&state, &healths).is_empty());
    }

    #[test]
    fn agent_presence_change_is_recorded_once() {
        let (mut state, mut healths) = cluster(&[Some(0), Some(1), None]);
        assert_eq!(
            to_note(&state, &healths, &BTreeSet::new(), &BTreeSet::new()),
            [(SessionId(102), Agent::Gone)]
        );
        state.sessions.get_mut(&SessionId(102)).unwrap().agent_gone = Some(Timestamp(7));
        assert_eq!(to_note(&state, &healths, &BTreeSet::new(), &BTreeSet::new()), []);
        let mut notes_for = |agent| {
            healths.get_mut(&SessionId(102)).unwrap().agent = agent;
            to_note(&state, &healths, &BTreeSet::new(), &BTreeSet::new())
        };
        assert_eq!(notes_for(AgentHeard::Nothing), [], "all voters have just started");
        assert_eq!(
            notes_for(AgentHeard::Absent(Duration::from_millis(200))),
            [],
            "one has, and heard no more yet"
        );
        assert_eq!(notes_for(AgentHeard::Present), [(SessionId(102), Agent::There)]);
    }

    #[test]
    fn member_that_stops_replicating_is_marked_unschedulable() {
        let (mut state, healths) = cluster(&[Some(0), Some(0)]);
        let (start, mut out_of_reach) = (clock::monotonic(), OutOfReach::default());
        let after = |ms| start + Duration::from_millis(ms);
        let mut not_replicating = |ms, age: Option<u64>| {
            let age = age.map(Duration::from_millis);
            out_of_reach
                .look(after(ms), Timing::LAN, || BTreeMap::from([(1, Some(Duration::ZERO)), (2, age)]));
            out_of_reach.by_now(after(ms), Timing::LAN)
        };
        assert_eq!(not_replicating(0, None), [].into(), "this leader has just been elected");
        assert_eq!(not_replicating(1900, Some(1900)), [].into());
        let found = not_replicating(2200, Some(2200));
        assert_eq!(found, [NodeId(2)].into());
        assert_eq!(
            to_note(&state, &healths, &found, &BTreeSet::new()),
            [(SessionId(102), Agent::NotReplicating)]
        );
        state.sessions.get_mut(&SessionId(102)).unwrap().agent_gone = Some(Timestamp(7));

        assert_eq!(to_note(&state, &healths, &found, &found), [(SessionId(102), Agent::NotReplicating)]);
        assert_eq!(
            to_note(&state, &healths, &not_replicating(2500, Some(100)), &BTreeSet::new()),
            [(SessionId(102), Agent::There)]
        );
    }

    #[test]
    fn a_slower_profile_gives_a_member_more_time_to_respond() {
        for (timing, expected_ms) in
            [(Timing::FASTEST, 2500), (Timing::LAN, 2500), (Timing::CLOUD, 6250), (Timing::WAN, 18_750)]
        {
            let (start, mut out_of_reach) = (clock::monotonic(), OutOfReach::default());
            let found = (0..100).map(|look| LOOK_EVERY * look).find(|age| {
                out_of_reach.look(start + *age, timing, || BTreeMap::from([(2, Some(*age))]));
                !out_of_reach.by_now(start + *age, timing).is_empty()
            });
            assert_eq!(found, Some(Duration::from_millis(expected_ms)), "{timing}");
        }
    }

    #[test]
    fn repeated_note_is_throttled_but_its_opposite_is_not() {
        let (gone, back) = ((SessionId(1), Agent::Gone), (SessionId(1), Agent::There));
        let (start, mut noted) = (clock::monotonic(), Noted::default());
        let mut due = |ms, note| !noted.now_due(start + Duration::from_millis(ms), vec![note]).is_empty();
        assert!(due(0, gone));
        // The agent returns immediately, and the first proposal is never applied, however often the check runs.
        assert_eq!(
            [200, 250, 300, 350, 400, 450, 499].map(|ms| due(ms, back)),
            [true, false, false, false, false, false, false]
        );
        assert!(due(500, back), "it is proposed again");
    }

    #[test]
    fn agent_presence_is_not_recorded_for_a_silent_host() {
        let (mut state, mut healths) = cluster(&[Some(0), Some(2)]);
        let health = healths.get_mut(&SessionId(102)).unwrap();
        health.overdue = true;
        assert_eq!(to_note(&state, &healths, &BTreeSet::new(), &BTreeSet::new()), []);
        state.sessions.get_mut(&SessionId(102)).unwrap().agent_gone = Some(Timestamp(7));
        *healths.get_mut(&SessionId(102)).unwrap() =
            SessionHealth { lease_age: None, ..healths[&SessionId(101)] };
        assert_eq!(
            to_note(&state, &healths, &BTreeSet::new(), &BTreeSet::new()),
            [],
            "a new leader has not heard of it yet"
        );
    }
}
