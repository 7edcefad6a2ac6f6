//! Chooses among endpoints that are reached over SSH.
//!
//! For seconds, a dead host cannot be told from a slow login. A login is therefore never cancelled: another starts beside it,
//! and the client uses the first that completes.

use std::time::Duration;

use muster_proto::v1 as pb;
use tokio::time::{Instant, sleep};

use super::login::{Login, LoginState};
use super::relay_session::LoginError;
use super::retry::{Again, RetryRound};
use super::{Client, Grpc, Transport};
use crate::context::Endpoint;
use crate::failure::Failure;

/// The time for which a login runs alone. Most logins take less, so that a command usually needs only one.
const HEAD_START: Duration = Duration::from_secs(1);
/// Once another agent has been asked, a login gets this multiple of the duration of that agent's login, and its head start.
const SLOW_FACTOR: u32 = 2;
/// The interval at which the logins are compared.
const POLL_INTERVAL: Duration = Duration::from_millis(10);

impl Client {
    /// Whether an endpoint needs an SSH login.
    #[must_use]
    pub fn uses_ssh(&self) -> bool {
        self.endpoints.iter().any(|endpoint| endpoint.ssh_destination().is_some())
    }

    /// Completes the first SSH login, if one is needed. Call this before setting a limit that allows only for the response.
    ///
    /// # Errors
    /// As for any call.
    pub async fn log_in(&mut self) -> Result<(), Failure> {
        if self.uses_ssh() && !self.answered {
            // The relay also reaches a frozen agent. This request needs no quorum.
            self.get_raft(pb::GetRaftRequest { stale: true }).await?;
        }
        Ok(())
    }

    /// Waits for the login at the current endpoint, until it ends or another endpoint is more promising.
    pub(super) async fn connect_over_ssh(&mut self, round: &RetryRound) -> Result<Grpc, Again> {
        let login = Login::start(&self.endpoints[self.next], self.live.as_ref())
            .ok_or_else(|| Again::Unreachable(super::NO_CERTIFICATE.to_owned()))?;
        self.disconnect = login.disconnect.clone();
        let mut others = self.endpoints.clone();
        others.rotate_left(self.next);
        let (untried, tried) = others[1..].split_at(round.untried_after_this());
        loop {
            match login.state() {
                LoginState::Open { channel, .. } => return Ok(self.adopt(Transport::new(channel))),
                LoginState::Failed(LoginError::Refused(why)) => return Err(Again::LoginRefused(why)),
                LoginState::Failed(LoginError::Unreachable(why)) => {
                    return Err(self.unless_rejected(Again::Unreachable(why)));
                }
                LoginState::Pending => {}
            }
            let waited = login.started.elapsed();
            let is_overtaken = self.is_other_ready(untried, waited, round);
            let is_overdue =
                tried.iter().filter_map(login_duration).any(|took| waited >= HEAD_START + took * SLOW_FACTOR);
            if is_overtaken || is_overdue || Instant::now() >= self.deadline {
                return Err(Again::TimedOut);
            }
            sleep(POLL_INTERVAL).await;
        }
    }

    /// Starts one further login for each head start that has passed. Returns whether one of those endpoints can be used now.
    fn is_other_ready(&self, untried: &[Endpoint], waited: Duration, round: &RetryRound) -> bool {
        let mut due = untried.iter().zip(1..).take_while(|(_, turn)| waited >= HEAD_START * *turn);
        due.any(|(endpoint, _)| match Login::start(endpoint, self.live.as_ref()) {
            Some(login) => matches!(login.state(), LoginState::Open { .. }),
            None => round.skips_slow_agents(),
        })
    }
}

/// The duration of the login at an endpoint, if its connection is open.
fn login_duration(endpoint: &Endpoint) -> Option<Duration> {
    match Login::find(endpoint)?.state() {
        LoginState::Open { took, .. } => Some(took),
        LoginState::Pending | LoginState::Failed(_) => None,
    }
}
