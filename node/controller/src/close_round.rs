//! The close round (LEASES.md R5, R7, R9): requests session ages and promises from the voters, and proposes the
//! resulting commands.

use std::sync::Arc;
use std::time::Duration;

use muster_core::command::Command;
use muster_core::detector::Request;
use muster_core::id::{BootId, NodeId, SessionId};
use muster_core::lease::voter::{AgeReports, CloseRequest, Promise, Refusal};
use muster_core::plan::Plan;
use muster_core::state::State;
use muster_core::time::HostInstant;
use muster_proto::v1;

use super::failover::Loss;
use super::{Controller, Leading, News, PROPOSAL_REPEAT, Proposed};
use muster_base::clock;
use muster_cluster::peers::sender;
use muster_cluster::session_health::Healths;

/// How long a voter may wait for a session's age to reach W before it refuses.
const PROMISE_WAIT_MS: u32 = 60;

/// A voter's response.
pub(super) enum VoterAnswer {
    Ages { at: HostInstant, reports: AgeReports, followers: Vec<NodeId>, election_max_ms: Option<u32> },
    Promised(Promise),
    Refused { at: HostInstant, voter: NodeId, session: SessionId, refusal: Refusal },
}

impl Controller {
    pub(super) fn run_detector(&self, leading: &mut Leading, state: &Arc<State>) {
        // The local voter responds immediately, so a few turns settle everything that needs no other voter.
        for _turn in 0..4 {
            let now = clock::host_now();
            leading.update_deferrals(state, now);
            let requests = leading.detector.poll(now);
            if requests.is_empty() {
                break;
            }

            let mut losses = Vec::new();
            for request in requests {
                if let Some(loss) = self.carry_out(leading, state, request) {
                    losses.push(loss);
                }
            }
            Self::fail_over(leading, state, losses);
        }

        self.publish_healths(leading, state);
    }

    /// Executes a request of the detector. A close needs a plan first.
    fn carry_out(&self, leading: &mut Leading, state: &Arc<State>, request: Request) -> Option<Loss> {
        match request {
            Request::AskAges { voters } => {
                // Non-voters are queried only for their followers.
                let standbys = state.standbys.iter().copied().filter(|standby| !voters.contains(standby));
                for member in voters.iter().copied().chain(standbys) {
                    self.ask_ages(leading, state, member);
                }
            }
            Request::AskPromise { voters, request } => {
                for voter in voters {
                    self.ask_promise(leading, state, voter, request);
                }
            }
            Request::Close(proof) => return Some(Loss::GivenUp(proof)),
            Request::Reopen { session, to } => {
                self.propose(Proposed::Reopen(session), Command::Reopen { session, to });
            }
        }
        None
    }

    fn ask_ages(&self, leading: &mut Leading, state: &Arc<State>, voter: NodeId) {
        if voter == self.me {
            self.lease_voter.set_release(&leading.released);
            leading.detector.on_ages(clock::host_now(), &self.lease_voter.ages());
            leading.followed.record_followers(clock::monotonic(), self.followers.now());
            return;
        }

        let Ok(mut link) = self.peers.link(voter) else { return };
        let peers = self.peers.clone();
        let news = self.news.clone();
        let has_vote = state.membership.contains(voter);
        let release = leading.released.iter().map(|session| session.0).collect();
        let request =
            v1::LeaseAgesRequest { sender: Some(sender(state, self.me)), sessions: Vec::new(), release };

        tokio::spawn(async move {
            match tokio::time::timeout(peers.call_timeout(), link.lease_ages(request)).await {
                Ok(Ok(reply)) => {
                    let answer = ages_answer(reply.into_inner(), has_vote);
                    let _sent = news.send(News::Voter(answer)).await;
                }
                Ok(Err(_)) | Err(_) => peers.failed(voter),
            }
        });
    }

    fn ask_promise(&self, leading: &mut Leading, state: &Arc<State>, voter: NodeId, request: CloseRequest) {
        if voter == self.me {
            let at = clock::host_now();
            match self.lease_voter.promise(request) {
                Ok(promise) => leading.detector.on_promise(promise),
                Err(refusal) => leading.detector.on_refusal(at, voter, request.session, refusal),
            }
            return;
        }

        let Ok(mut link) = self.peers.link(voter) else { return };
        let peers = self.peers.clone();
        let news = self.news.clone();
        let message = v1::PromiseCloseRequest {
            sender: Some(sender(state, self.me)),
            session: request.session.0,
            membership: request.membership.0,
            reopens: request.reopens.0,
            wait_ms: PROMISE_WAIT_MS,
        };

        tokio::spawn(async move {
            match tokio::time::timeout(peers.call_timeout(), link.promise_close(message)).await {
                Ok(Ok(reply)) => {
                    let answer = promise_answer(voter, request, &reply.into_inner());
                    let _sent = news.send(News::Voter(answer)).await;
                }
                Ok(Err(_)) | Err(_) => peers.failed(voter),
            }
        });
    }

    /// Handles a guard's proof that no task of its session is left (R4, R7).
    pub(super) fn fenced(&self, leading: &mut Leading, state: &Arc<State>, session: SessionId) {
        let at = clock::monotonic();
        let kind = Proposed::Fenced(session);

        // R21: the proof of a closed session still releases the slots that are held for it.
        let is_open = state.sessions.contains_key(&session);
        let is_needed = is_open || state.fencing.holds.values().any(|hold| hold.session == session);
        if !is_needed || !leading.proposed.is_due(at, kind.clone(), PROPOSAL_REPEAT) {
            return;
        }

        if is_open {
            Self::fail_over(leading, state, vec![Loss::Fenced(session)]);
        } else {
            self.propose(kind, Command::Fenced { session, plan: Plan::default(), last_heartbeat: None });
        }
    }

    /// Forwards a guard's proof to the leader. The guard repeats it until it gets a response.
    pub(super) fn relay_fenced(&self, session: SessionId) {
        let Some(leader) = self.raft.leader().map(NodeId) else { return };
        if leader == self.me {
            return;
        }

        let Ok(mut link) = self.peers.link(leader) else { return };
        let state = self.state.borrow().clone();
        let request = v1::RelayFencedRequest { sender: Some(sender(&state, self.me)), session: session.0 };
        let limit = self.peers.call_timeout();

        tokio::spawn(async move {
            if let Ok(Err(status)) = tokio::time::timeout(limit, link.relay_fenced(request)).await {
                tracing::debug!(%session, status = status.message(), "cannot forward a guard's proof");
            }
        });
    }

    fn publish_healths(&self, leading: &mut Leading, state: &State) {
        let at = clock::host_now();
        let with_health =
            |session: &SessionId| leading.detector.health(at, *session).map(|health| (*session, health));
        let healths: Healths = Arc::new(state.sessions.keys().filter_map(with_health).collect());

        self.look_after_agents(leading, state, &healths);
        self.healths.send_replace(healths);
    }
}

impl Leading {
    pub(super) fn handle_voter_answer(&mut self, answer: VoterAnswer) {
        match answer {
            VoterAnswer::Ages { at, reports, followers, election_max_ms } => {
                if let Some(max_ms) = election_max_ms {
                    self.election_timeouts.insert(reports.voter, max_ms);
                }
                self.detector.on_ages(at, &reports);
                self.followed.record_followers(clock::monotonic(), followers);
            }
            VoterAnswer::Promised(promise) => self.detector.on_promise(promise),
            VoterAnswer::Refused { at, voter, session, refusal } => {
                self.detector.on_refusal(at, voter, session, refusal);
            }
        }
    }
}

fn ages_answer(mut reply: v1::LeaseAgesReply, has_vote: bool) -> VoterAnswer {
    let followers = reply.followers.into_iter().map(NodeId).collect();

    // A standby's ages count for no lease (R14).
    if !has_vote {
        reply.ages.clear();
    }

    // The ages were read earlier than now, so they are slightly underestimated.
    let at = clock::host_now();
    let reports = AgeReports {
        voter: NodeId(reply.voter),
        boot: BootId(reply.boot),
        sessions: reply.ages.iter().map(muster_wire::age_from_proto).collect(),
    };
    VoterAnswer::Ages { at, reports, followers, election_max_ms: reply.raft_election_max_ms }
}

fn promise_answer(voter: NodeId, request: CloseRequest, reply: &v1::PromiseCloseReply) -> VoterAnswer {
    if let Some(boot) = reply.boot {
        return VoterAnswer::Promised(Promise {
            session: request.session,
            membership: request.membership,
            reopens: request.reopens,
            voter,
            boot: BootId(boot),
        });
    }

    // Only the wait time is useful here. The other refusals are transient, and the request is repeated.
    let refusal = match reply.wait_us {
        Some(wait_us) => Refusal::TooYoung { wait: Duration::from_micros(wait_us) },
        None => Refusal::NotUp,
    };
    VoterAnswer::Refused { at: clock::host_now(), voter, session: request.session, refusal }
}
