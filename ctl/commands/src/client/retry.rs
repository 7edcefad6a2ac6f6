//! Collects the failures of one pass over all endpoints, to decide whether to retry.

use std::time::Duration;

use muster_core::backoff::Backoff;

use super::{PAUSE_FIRST, PAUSE_LONGEST};
use crate::failure::Failure;

/// The reason for a retry.
pub(super) enum Again {
    /// The agent is unreachable.
    Unreachable(String),
    /// The connection was not established in time.
    TimedOut,
    /// The operating system does not permit the connection.
    Denied(String),
    /// The SSH login was refused, and is not repeated.
    LoginRefused(String),
    /// The agent returned a temporary error.
    Transient(Failure),
    /// This agent will never serve the request, but another one may.
    Elsewhere(Failure),
    /// The agent is reachable, but rejects this user.
    Rejected(Failure),
    /// This agent cannot reach a majority; one on the other side of the partition may.
    CutOff(Failure),
}

/// One round through all endpoints.
pub(super) struct RetryRound {
    pub(super) number: u32,
    pub(super) pause: Duration,
    endpoints: usize,
    unreachable: Vec<(String, String)>,
    /// The number of entries of `unreachable` that are refused logins.
    refused: usize,
    /// Whether `unreachable` has an entry for [`Again::TimedOut`].
    has_timed_out: bool,
    /// Whether `unreachable` has an entry for [`Again::Denied`].
    is_denied: bool,
    transient: Option<Failure>,
    /// The last temporary error of the previous rounds.
    previous_transient: Option<Failure>,
    elsewhere: Option<Failure>,
    cut_off: Option<Failure>,
    rejected: Option<Failure>,
    tries: usize,
}

impl RetryRound {
    pub(super) fn new(endpoints: usize) -> Self {
        Self {
            number: 0,
            pause: PAUSE_FIRST,
            endpoints,
            unreachable: Vec::new(),
            refused: 0,
            has_timed_out: false,
            is_denied: false,
            transient: None,
            previous_transient: None,
            elsewhere: None,
            cut_off: None,
            rejected: None,
            tries: 0,
        }
    }

    /// The temporary error of this round or the previous one, if any.
    pub(super) fn last_transient_error(self) -> Option<Failure> {
        self.transient.or(self.previous_transient)
    }

    /// Whether [`Self::last_transient_error`] has a failure.
    pub(super) fn has_transient_error(&self) -> bool {
        self.transient.is_some() || self.previous_transient.is_some()
    }

    /// Records a failed attempt. Returns whether all endpoints have been tried, so that a pause is due.
    pub(super) fn add(&mut self, endpoint: String, why: Again) -> bool {
        self.tries += 1;
        match why {
            Again::Unreachable(reason) => self.unreachable.push((endpoint, reason)),
            Again::TimedOut => {
                self.has_timed_out = true;
                self.unreachable.push((endpoint, "connection timed out".to_owned()));
            }
            Again::Denied(reason) => {
                self.is_denied = true;
                self.unreachable.push((endpoint, reason));
            }
            Again::LoginRefused(reason) => {
                self.refused += 1;
                self.unreachable.push((endpoint, reason));
            }
            Again::Transient(failure) => self.transient = Some(failure),
            Again::Elsewhere(failure) => self.elsewhere = Some(failure),
            Again::CutOff(failure) => self.cut_off = Some(failure),
            Again::Rejected(failure) => self.rejected = Some(failure),
        }
        self.tries >= self.endpoints
    }

    /// The number of endpoints that follow the current one in this round.
    pub(super) fn untried_after_this(&self) -> usize {
        self.endpoints.saturating_sub(self.tries + 1)
    }

    /// Whether every host has refused the SSH login.
    pub(super) fn is_refused_everywhere(&self) -> bool {
        self.refused == self.endpoints
    }

    /// Whether an endpoint that was unreachable may respond later.
    fn has_outage(&self) -> bool {
        self.unreachable.len() > self.refused
    }

    /// Whether an agent returned a temporary error in this round.
    pub(super) fn worth_waiting(&self) -> bool {
        self.transient.is_some()
    }

    /// Whether connections have the short time limit in this round.
    pub(super) fn skips_slow_agents(&self) -> bool {
        self.number == 0 && self.endpoints > 1
    }

    /// Whether a connection has exceeded the short time limit, and may succeed in the next round.
    pub(super) fn has_skipped_slow_agent(&self) -> bool {
        self.skips_slow_agents() && self.has_timed_out
    }

    /// Whether all agents were reached and none of them will ever serve the request.
    pub(super) fn is_unsupported_everywhere(&self) -> bool {
        self.elsewhere.is_some() && self.transient.is_none() && !self.has_outage()
    }

    /// Whether no responding agent can reach a majority or expects to do so soon.
    pub(super) fn has_no_quorum(&self) -> bool {
        self.cut_off.is_some() && self.transient.is_none()
    }

    /// Whether the only agents that responded reject this user, so that waiting is pointless.
    pub(super) fn is_rejected(&self) -> bool {
        self.rejected.is_some() && self.transient.is_none() && self.cut_off.is_none() && !self.has_outage()
    }

    pub(super) fn start_next(&mut self) {
        self.number += 1;
        self.pause = Backoff::new(PAUSE_FIRST, PAUSE_LONGEST).after(self.pause);
        self.unreachable.clear();
        self.refused = 0;
        self.has_timed_out = false;
        self.is_denied = false;
        self.previous_transient = self.transient.take();
        self.elsewhere = None;
        self.cut_off = None;
        self.rejected = None;
        self.tries = 0;
    }

    pub(super) fn into_failure(self) -> Failure {
        if self.is_refused_everywhere() {
            return Failure::LoginRefused { tried: self.unreachable };
        }
        let transient = self.transient.or(self.cut_off).or(self.elsewhere).or(self.rejected);
        transient.unwrap_or(Failure::NoAgent { tried: self.unreachable, is_denied: self.is_denied })
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::exit::Exit;

    #[test]
    fn a_round_ends_when_all_were_tried() {
        let mut round = RetryRound::new(2);
        assert!(!round.add("a".to_owned(), Again::Unreachable("refused".to_owned())));
        assert!(round.add("b".to_owned(), Again::Unreachable("refused".to_owned())));
        assert!(!round.worth_waiting());
        let text = round.into_failure().to_string();
        assert_eq!(text, "no agent could be reached; tried a (refused), b (refused)");
    }

    #[test]
    fn a_slow_agent_gets_one_more_round() {
        let mut round = RetryRound::new(2);
        round.add("a".to_owned(), Again::Unreachable("refused".to_owned()));
        assert!(!round.has_skipped_slow_agent());
        round.add("b".to_owned(), Again::TimedOut);
        assert!(round.has_skipped_slow_agent());
        round.start_next();
        round.add("a".to_owned(), Again::TimedOut);
        assert!(!round.has_skipped_slow_agent());
        let mut alone = RetryRound::new(1);
        alone.add("a".to_owned(), Again::TimedOut);
        assert!(!alone.has_skipped_slow_agent(), "it had the long limit");
    }

    #[test]
    fn a_refused_login_is_final_only_if_no_other_host_can_return() {
        let refused = || Again::LoginRefused("denied".to_owned());
        for (second, exit) in
            [(refused(), Exit::Denied), (Again::Unreachable("off".to_owned()), Exit::NoAgent)]
        {
            let mut round = RetryRound::new(2);
            round.add("a".to_owned(), refused());
            round.add("b".to_owned(), second);
            assert_eq!(round.is_refused_everywhere(), exit == Exit::Denied);
            let failure = round.into_failure();
            assert_eq!(failure.exit(), exit);
            assert!(failure.to_string().contains("a (denied), b ("), "{failure}");
        }
    }

    fn failure_with(exit: Exit) -> Failure {
        Failure::Remote { code: "MU".to_owned(), message: String::new(), hint: None, exit, reason: None }
    }

    #[test]
    fn transient_error_is_remembered_for_one_round() {
        let mut round = RetryRound::new(1);
        round.add("a".to_owned(), Again::Transient(failure_with(Exit::TryAgain)));
        round.start_next();
        round.start_next();
        assert!(round.last_transient_error().is_none());
        let mut round = RetryRound::new(1);
        round.add("a".to_owned(), Again::Transient(failure_with(Exit::TryAgain)));
        round.start_next();
        assert_eq!(round.last_transient_error().map(|failure| failure.exit()), Some(Exit::TryAgain));
    }

    #[test]
    fn lost_quorum_is_final_only_if_no_other_agent_expects_a_leader() {
        let mut round = RetryRound::new(2);
        round.add("a".to_owned(), Again::CutOff(failure_with(Exit::NoQuorum)));
        round.add("b".to_owned(), Again::Unreachable("refused".to_owned()));
        assert!(round.has_no_quorum());
        assert_eq!(round.into_failure().exit(), Exit::NoQuorum);
        let mut round = RetryRound::new(2);
        round.add("a".to_owned(), Again::CutOff(failure_with(Exit::NoQuorum)));
        round.add("b".to_owned(), Again::Transient(failure_with(Exit::TryAgain)));
        assert!(!round.has_no_quorum() && round.worth_waiting());
        assert_eq!(round.into_failure().exit(), Exit::TryAgain);
    }
}
