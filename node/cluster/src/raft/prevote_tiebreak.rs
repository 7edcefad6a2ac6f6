//! Breaks the tie when two voters request a pre-vote from each other at the same time, so that only one stands for
//! election.
//!
//! openraft grants a pre-vote while it is requesting one itself. If two requests cross, both nodes stand, each votes
//! for itself, and the next election comes too late for a failover. This module withholds only pre-votes, which are not
//! binding: it can delay an election by one round, but can never produce a second leader.

use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

use muster_core::time::Timing;
use openraft::errors::{RPCError, Unreachable};
use openraft::raft::{VoteRequest, VoteResponse};
use tokio::time::Instant;

use super::types::{LogId, TypeConfig};
use muster_base::clock;

type Answer = Result<VoteResponse<TypeConfig>, RPCError<TypeConfig>>;

/// The priority of a candidate: the later term wins, then the longer log, then the higher id.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Rank {
    term: u64,
    last_log: Option<LogId>,
    node: u64,
}

impl Rank {
    /// The rank of the node that sent this request.
    pub(super) fn of(node: u64, request: &VoteRequest<TypeConfig>) -> Self {
        Self { term: request.vote.leader_id().term, last_log: request.last_log_id, node }
    }
}

/// This node's position in the current pre-vote round.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum TiebreakDecision {
    /// It has requested pre-votes.
    Asks(Rank),
    /// It has received a pre-vote, which is not yet a majority with more than three voters.
    Stands(Rank),
    /// It has granted a pre-vote, and leaves this round to the other candidate.
    GaveWay,
}

#[derive(Default)]
struct Memory {
    stance: Option<(TiebreakDecision, Instant)>,
    /// The last term for which a pre-vote was withheld, and when that began.
    held_back: Option<(u64, Instant)>,
}

/// This node's recent pre-vote activity. Cheap to clone.
#[derive(Clone)]
pub(crate) struct PrevoteTiebreak {
    /// How long a decision is valid: half of the shortest election timeout, so that it expires before the next round.
    holds: Duration,
    memory: Arc<Mutex<Memory>>,
}

impl PrevoteTiebreak {
    pub(super) fn new(timing: &Timing) -> Self {
        Self { holds: Duration::from_millis(timing.raft_election_min_ms.into()) / 2, memory: Arc::default() }
    }

    /// Requests a pre-vote from a voter through `call`. The pre-vote does not count if this node yields before or during the
    /// call.
    pub(super) async fn ask(&self, own: Rank, call: impl Future<Output = Answer>) -> Answer {
        if !self.may_ask(own) {
            return Err(Unreachable::from_string("this node has just yielded to another candidate").into());
        }
        let mut response = call.await?;
        response.vote_granted = response.vote_granted && self.may_stand(own);
        Ok(response)
    }

    fn may_ask(&self, own: Rank) -> bool {
        self.change(own.term, |stance| match stance {
            Some(TiebreakDecision::GaveWay) => None,
            Some(TiebreakDecision::Stands(_)) => stance,
            Some(TiebreakDecision::Asks(_)) | None => Some(TiebreakDecision::Asks(own)),
        })
    }

    fn may_stand(&self, own: Rank) -> bool {
        self.change(own.term, |stance| {
            (stance != Some(TiebreakDecision::GaveWay)).then_some(TiebreakDecision::Stands(own))
        })
    }

    /// Whether to grant a pre-vote that Raft would grant.
    pub(super) fn may_grant(&self, rival: Rank) -> bool {
        self.change(rival.term, |stance| match stance {
            // The rival yields when this node's request arrives. If the request never arrives, the rival must be able to win.
            Some(TiebreakDecision::Asks(own)) if own > rival => stance,
            // A higher id is no longer a reason to yield. A longer log is, because that rival would refuse this node.
            Some(TiebreakDecision::Stands(own))
                if (own.term, own.last_log) >= (rival.term, rival.last_log) =>
            {
                None
            }
            Some(_) | None => Some(TiebreakDecision::GaveWay),
        })
    }

    /// Replaces the current decision with the result of `next`. Returns false if there is none, and the pre-vote is withheld.
    fn change(
        &self,
        term: u64,
        next: impl FnOnce(Option<TiebreakDecision>) -> Option<TiebreakDecision>,
    ) -> bool {
        let mut memory = self.memory.lock().unwrap_or_else(PoisonError::into_inner);
        let now = clock::monotonic();
        let is_recent = |since: Instant| now.saturating_duration_since(since) < self.holds;
        let holding = memory.stance.filter(|(_, since)| is_recent(*since));
        if let Some(stance) = next(holding.map(|(stance, _)| stance)) {
            memory.stance = Some((stance, now));
            return true;
        }
        // Withhold only for one round in each term. After that, the preferred node has not won, and may be unable to reach any
        // voter.
        let (_, since) = memory.held_back.filter(|(of, _)| *of == term).unwrap_or((term, now));
        memory.held_back = Some((term, since));
        !is_recent(since)
    }
}

#[cfg(test)]
mod tests {
    use tokio::time::advance;

    use super::*;
    use crate::raft::types::{Vote, log_id};
    use muster_storage::Position;

    fn rank(term: u64, index: u64, node: u64) -> Rank {
        Rank { term, last_log: Some(log_id(Position { term: 1, index })), node }
    }

    /// Each node takes three steps: it sends a request, the peer responds, and it receives the response. Each bit of `order`
    /// selects the node that takes the next step.
    fn candidacies(ranks: [Rank; 2], order: u8) -> [bool; 2] {
        let nodes = [(); 2].map(|()| PrevoteTiebreak::new(&Timing::LAN));
        let (mut steps, mut goes_on) = ([0; 2], [true; 2]);
        for index in (0..6).map(|turn| usize::from(order >> turn & 1)) {
            goes_on[index] = goes_on[index]
                && match steps[index] {
                    0 => nodes[index].may_ask(ranks[index]),
                    1 => nodes[1 - index].may_grant(ranks[index]),
                    _ => nodes[index].may_stand(ranks[index]),
                };
            steps[index] += 1;
        }
        goes_on
    }

    #[tokio::test(start_paused = true)]
    async fn one_of_two_pre_candidates_proceeds_in_any_message_order() {
        for order in (0..64_u8).filter(|order| order.count_ones() == 3) {
            let [first, second] = candidacies([rank(2, 5, 1), rank(2, 5, 2)], order);
            assert!(first != second, "{order:06b}: {first} and {second}");
        }
    }

    #[tokio::test(start_paused = true)]
    async fn rank_prefers_the_later_term_and_then_the_longer_log() {
        for better in [rank(3, 4, 1), rank(2, 6, 1), rank(2, 5, 3)] {
            assert_eq!(candidacies([better, rank(2, 5, 2)], 0b01_01_01), [true, false], "{better:?}");
        }
    }

    #[tokio::test(start_paused = true)]
    async fn node_with_a_pre_vote_yields_only_to_a_rival_it_cannot_beat() {
        let (node, own) = (PrevoteTiebreak::new(&Timing::LAN), rank(2, 5, 1));
        assert!(node.may_ask(own) && node.may_stand(own) && node.may_ask(own));
        assert_eq!([rank(2, 5, 2), rank(2, 6, 2)].map(|rival| node.may_grant(rival)), [false, true]);
    }

    #[tokio::test(start_paused = true)]
    async fn yielding_node_ignores_grants_and_stops_requesting_pre_votes() {
        let (node, own) = (PrevoteTiebreak::new(&Timing::LAN), rank(2, 5, 1));
        let granted = || Ok(VoteResponse::new(Vote::new(1, 3), None, true));
        assert!(PrevoteTiebreak::new(&Timing::LAN).ask(own, async { granted() }).await.unwrap().vote_granted);
        let crossed = async {
            assert!(node.may_grant(rank(2, 5, 2)));
            granted()
        };
        assert!(!node.ask(own, crossed).await.unwrap().vote_granted);
        node.ask(own, async { granted() }).await.unwrap_err();
    }

    #[tokio::test(start_paused = true)]
    async fn tiebreak_decision_expires_before_the_next_round() {
        for (ms, may) in [(99, false), (100, true)] {
            let node = PrevoteTiebreak::new(&Timing::LAN);
            assert!(node.may_grant(rank(2, 5, 2)));
            advance(Duration::from_millis(ms)).await;
            assert_eq!(node.may_ask(rank(2, 5, 3)), may);
        }
    }

    #[tokio::test(start_paused = true)]
    async fn lost_pre_vote_request_blocks_no_candidate() {
        let [better, other] = [(); 2].map(|()| PrevoteTiebreak::new(&Timing::LAN));
        let own = rank(2, 5, 1);
        assert!(better.may_ask(rank(2, 5, 2)));
        assert!(other.may_ask(own) && better.may_grant(own) && other.may_stand(own));
    }

    #[tokio::test(start_paused = true)]
    async fn rival_that_cannot_win_delays_only_one_round_per_term() {
        let node = PrevoteTiebreak::new(&Timing::LAN);
        for (term, may) in [(2, false), (2, true), (2, true), (3, false)] {
            assert!(node.may_grant(rank(term, 5, 2)));
            assert_eq!(node.may_ask(rank(term, 5, 3)), may);
            advance(Duration::from_millis(200)).await;
        }
    }
}
