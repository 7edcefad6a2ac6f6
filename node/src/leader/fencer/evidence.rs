//! Checks that a host has really stopped (step 3 of LEASES.md R20).

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use futures::future::{join, join_all};
use muster_api::handles::Handles;
use muster_base::clock;
use muster_cluster::peers::sender;
use muster_core::id::{NodeId, SessionId};
use muster_core::state::State;
use muster_core::state::session::{Contact, Session};
use muster_proto::v1;
use tokio::time::{sleep, timeout};

/// The number of heartbeat periods for which a majority must hear nothing.
const SILENT_PERIODS: u32 = 3;
/// How long a voter may take to report its heartbeats.
const VOTER_TIMEOUT: Duration = Duration::from_millis(500);
/// How long the node's agent gets to answer at each of its addresses.
const AGENT_TIMEOUT: Duration = Duration::from_secs(1);
/// How long inconclusive observations are repeated.
const EVIDENCE_TIMEOUT: Duration = Duration::from_secs(10);

/// The result of observing a host.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Observation {
    /// A majority heard no heartbeat, or the session is closed.
    Silent,
    /// A voter received a new heartbeat.
    Heartbeat,
    /// The node's agent answered.
    AgentAnswers,
    /// Too few voters could report.
    Inconclusive,
}

/// One voter's report: the newest heartbeat of each requested session that is open and not promised away.
#[derive(Debug)]
struct Sample {
    boot: u64,
    heartbeats: BTreeMap<SessionId, u64>,
}

type Samples = BTreeMap<NodeId, Sample>;

/// Observes a host that is said to be off.
pub(super) async fn observe(handles: &Handles, node: NodeId, session: Option<SessionId>) -> Observation {
    let heartbeats = async {
        match session {
            Some(session) => listen(handles, session).await,
            None => Observation::Silent,
        }
    };
    let (observation, has_answered) = join(heartbeats, agent_answers(handles, node)).await;

    match observation {
        Observation::Silent | Observation::Inconclusive if has_answered => Observation::AgentAnswers,
        other => other,
    }
}

/// Observes a host that an administrator says is off or was reset. An agent that has reported another guard is expected to
/// answer, so only heartbeats refute the statement then (R26).
pub(super) async fn observe_confirmed(
    handles: &Handles,
    node: NodeId,
    session: Option<SessionId>,
) -> Observation {
    let has_restarted =
        |id: &SessionId| handles.published.state.borrow().sessions.get(id).is_some_and(is_restarted);
    match session.filter(has_restarted) {
        Some(session) => listen(handles, session).await,
        None => observe(handles, node, session).await,
    }
}

fn is_restarted(session: &Session) -> bool {
    session.contact == Contact::Restarted
}

/// Finds out whether the voters receive heartbeats of a session.
pub(super) async fn listen(handles: &Handles, id: SessionId) -> Observation {
    let give_up = clock::monotonic() + EVIDENCE_TIMEOUT;
    while clock::monotonic() < give_up {
        let state = handles.published.state.borrow().clone();
        let Some(session) = state.sessions.get(&id) else { return Observation::Silent };
        let heartbeat_ms = session.current_terms().timing.heartbeat_ms.max(session.timing.heartbeat_ms);
        let period = Duration::from_millis(u64::from(heartbeat_ms));

        // A heartbeat that was sent just before the power was cut may still be on its way.
        sleep(period).await;
        let before = sample(handles, &state, session).await;
        sleep(SILENT_PERIODS * period).await;
        let after = sample(handles, &state, session).await;

        let Some(silent) = silent_voters(id, &before, &after) else { return Observation::Heartbeat };
        if state.membership.is_majority(|voter| silent.contains(&voter)) {
            return Observation::Silent;
        }
    }
    Observation::Inconclusive
}

/// Returns the voters that were listening and heard nothing of the session, or `None` if one of them heard it.
fn silent_voters(session: SessionId, before: &Samples, after: &Samples) -> Option<BTreeSet<NodeId>> {
    let mut silent = BTreeSet::new();
    for (voter, after) in after {
        // R20: a voter that has restarted between the samples gives no evidence.
        let Some(before) = before.get(voter).filter(|before| before.boot == after.boot) else { continue };

        // `None` unless both samples have the session.
        let has_heard = |id: &SessionId| Some(after.heartbeats.get(id)? > before.heartbeats.get(id)?);

        // A voter ignores all heartbeats while it starts or changes its membership. Its silence then proves nothing.
        let others_heard: Vec<bool> =
            after.heartbeats.keys().filter(|id| **id != session).filter_map(has_heard).collect();
        let was_listening = others_heard.is_empty() || others_heard.contains(&true);

        match has_heard(&session) {
            Some(true) => return None,
            Some(false) if was_listening => {
                silent.insert(*voter);
            }
            Some(false) | None => {}
        }
    }
    Some(silent)
}

/// Asks the other voters about the session, and for comparison about their own sessions.
///
/// After a power cut no session may have heartbeats. The sessions of restarted hosts are therefore not used for comparison,
/// and need none. Such a host is also asked itself, because the majority may depend on it.
async fn sample(handles: &Handles, state: &State, session: &Session) -> Samples {
    let has_restarted = is_restarted(session);
    let voters: Vec<NodeId> =
        state.membership.voters().into_iter().filter(|id| has_restarted || *id != session.node).collect();

    let mut sessions = Vec::new();
    if !has_restarted {
        let others = voters.iter().filter_map(|voter| state.session_of(*voter));
        sessions.extend(others.filter(|other| !is_restarted(other)).map(|other| other.id.0));
    }
    sessions.push(session.id.0);

    let request =
        v1::LeaseAgesRequest { sender: Some(sender(state, handles.me)), sessions, ..Default::default() };
    let samples = join_all(voters.iter().map(|voter| ask(handles, *voter, request.clone()))).await;
    voters.into_iter().zip(samples).filter_map(|(voter, sample)| Some((voter, sample?))).collect()
}

async fn ask(handles: &Handles, voter: NodeId, request: v1::LeaseAgesRequest) -> Option<Sample> {
    let (boot, ages) = if voter == handles.me {
        let reports = handles.lease_voter.ages();
        let wanted = reports.sessions.iter().filter(|report| request.sessions.contains(&report.session.0));
        (reports.boot.0, wanted.map(muster_wire::age_to_proto).collect())
    } else {
        let mut link = handles.peers.link(voter).ok()?;
        let reply = timeout(VOTER_TIMEOUT, link.lease_ages(request)).await.ok()?.ok()?.into_inner();
        (reply.boot, reply.ages)
    };

    // After a promise a voter no longer records the session's heartbeats.
    let recorded = ages.iter().filter(|age| age.promised.is_none());
    Some(Sample { boot, heartbeats: recorded.map(|age| (SessionId(age.session), age.seq)).collect() })
}

async fn agent_answers(handles: &Handles, node: NodeId) -> bool {
    let address_count = match handles.published.state.borrow().nodes.get(&node) {
        Some(known) => known.description.addresses.len(),
        None => 0,
    };

    for _ in 0..address_count {
        let Ok(mut client) = handles.peers.cluster(node) else { return false };
        if let Ok(Ok(_)) = timeout(AGENT_TIMEOUT, client.get_raft(v1::GetRaftRequest { stale: true })).await {
            return true;
        }
        handles.peers.failed(node);
    }
    false
}

#[cfg(test)]
mod tests {
    use super::*;

    const FENCED: SessionId = SessionId(7);

    /// Each voter's boot, its newest heartbeat of the fenced session, and that of another session.
    fn samples(voters: &[(u64, u64, u64)]) -> Samples {
        let sample = |&(boot, fenced, other)| Sample {
            boot,
            heartbeats: [(FENCED, fenced), (SessionId(8), other)].into(),
        };
        (1..).map(NodeId).zip(voters.iter().map(sample)).collect()
    }

    #[test]
    fn one_heartbeat_at_any_voter_refutes_the_fence() {
        let before = samples(&[(1, 5, 5); 3]);
        assert_eq!(silent_voters(FENCED, &before, &samples(&[(1, 5, 8), (1, 5, 8), (1, 6, 8)])), None);
    }

    #[test]
    fn restarted_or_isolated_voter_gives_no_fence_evidence() {
        let (before, after) = (samples(&[(1, 5, 5); 3]), samples(&[(1, 5, 8), (2, 0, 8), (1, 5, 5)]));
        assert_eq!(silent_voters(FENCED, &before, &after), Some([NodeId(1)].into()));
    }
}
