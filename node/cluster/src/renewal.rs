//! Renews this node's certificate at half of its lifetime or when the signing CA or the node's addresses change, and
//! keeps the trusted CAs in sync with the state. Established connections are not affected.

mod names;

use std::sync::Arc;
use std::time::Duration;

use muster_core::command::{Command, NewCertificate};
use muster_core::id::{CertificateId, NodeId};
use muster_core::state::State;
use muster_core::state::apply::NODE_CERTIFICATE_LIFE;
use muster_core::time::Timestamp;
use muster_proto::v1;
use muster_tls::{CertificateError, Credentials, KeyPair, ReloadableCredentials, Subject};
use tokio::sync::watch;
use tokio_util::sync::CancellationToken;

use crate::peers::{Peers, sender};
use crate::proposer::Proposer;
use muster_auth::issue::{self, IssueError, Issued};
use muster_auth::store::{Store, StoreError};
use muster_base::catch_up::{Behind, state_at};
use muster_base::submit::{Submit, SubmitError};

/// The pause between two attempts.
const RETRY: Duration = Duration::from_secs(5);
/// The minimum interval between two checks that state changes cause.
const PAUSE: Duration = Duration::from_millis(500);
/// How often the remaining lifetime is checked.
const LOOK_EVERY: Duration = Duration::from_secs(60);
/// How long another agent may take to sign; it commits an entry.
const ASK_TIMEOUT: Duration = Duration::from_secs(10);
/// How long to wait for the local state to include the new certificate. Each further attempt adds an entry to the log.
const CATCH_UP_TIME: Duration = Duration::from_secs(600);

/// The dependencies of the renewal loop.
pub struct Renewal {
    /// This node.
    pub me: NodeId,
    /// The credentials in use.
    pub live: ReloadableCredentials,
    /// Stores the credentials on disk.
    pub store: Store,
    /// The state as applied.
    pub state: watch::Receiver<Arc<State>>,
    pub proposer: Proposer,
    /// The other agents.
    pub peers: Peers,
}

/// Why a renewal failed.
#[derive(Debug, thiserror::Error)]
enum RenewError {
    #[error(transparent)]
    Submit(#[from] SubmitError),
    #[error(transparent)]
    Issue(#[from] IssueError),
    #[error(transparent)]
    Certificate(#[from] CertificateError),
    #[error(transparent)]
    Store(#[from] StoreError),
    #[error("no Raft member could be reached: {0}")]
    NoMemberReachable(String),
    #[error("this agent is far behind the leader")]
    Behind,
    #[error("the agent is stopping")]
    Stopping,
}

impl Renewal {
    /// Runs until `stop`.
    pub async fn run(mut self, stop: CancellationToken) {
        let mut last_request = None;
        loop {
            let wait = self.look_after(&mut last_request).await;
            tokio::select! {
                () = stop.cancelled() => return,
                changed = self.state.changed() => if changed.is_err() { return },
                () = tokio::time::sleep(wait) => {}
            }
            // On a busy cluster the state changes all the time.
            tokio::select! {
                () = stop.cancelled() => return,
                () = tokio::time::sleep(PAUSE) => {}
            }
        }
    }

    /// Performs any renewal that is due. Returns the maximum time until the next check.
    async fn look_after(&mut self, last_request: &mut Option<names::Request>) -> Duration {
        let state = self.state.borrow_and_update().clone();
        if let Err(error) = self.follow_trust(&state) {
            tracing::error!(%error, "cannot load the trusted CAs");
            return RETRY;
        }
        let now = self.proposer.clock().agreed();
        let identity = self.live.credentials().identity().clone();
        if !is_due(&state, &identity, now) {
            return self.follow_names(&state, last_request).await;
        }
        let why = match self.renew(&state).await {
            Ok(()) | Err(RenewError::Stopping) => return LOOK_EVERY,
            Err(error) => error,
        };
        if !is_urgent(&identity, now) {
            tracing::debug!(%why, "the certificate has not been renewed yet");
            return RETRY;
        }
        let alone = sign_alone(&state, self.me, identity.certificate, now);
        match alone.and_then(|(key, issued)| self.take(key, issued)) {
            Ok(()) => tracing::info!("this Raft member has temporarily signed its own certificate"),
            Err(_) if identity.ends <= now => tracing::error!(
                %why,
                "this node's certificate has expired: stop the agent, run 'muster join' on this host \
                 with a token, then start the agent"
            ),
            Err(_) => {
                tracing::warn!(%why, ends_ms = identity.ends.0, "the certificate has not been renewed and expires soon")
            }
        }
        LOOK_EVERY
    }

    /// Updates the trusted CAs from the state.
    fn follow_trust(&self, state: &State) -> Result<(), RenewError> {
        let Some(next) = trusting(state, &self.live.credentials())? else { return Ok(()) };
        self.store.save(&next)?;
        self.live.replace(next)?;
        tracing::info!("the trusted CAs have changed");
        Ok(())
    }

    async fn renew(&mut self, state: &State) -> Result<(), RenewError> {
        let key = KeyPair::generate()?;
        let request = key.request()?;
        let issued = if state.is_in_raft(self.me) {
            self.sign_here(&request).await?
        } else {
            self.ask_a_member(state, &request).await?
        };
        self.take(key, issued)
    }

    /// Renews on a Raft member: the leader commits the entry, and this node signs the certificate.
    async fn sign_here(&mut self, request: &[u8]) -> Result<Issued, RenewError> {
        let command = Command::IssueCertificate(NewCertificate::Node { node: self.me, token_hash: None });
        let revision = self.proposer.submit(command).await?.revision;
        let state =
            state_at(&mut self.state, CATCH_UP_TIME, revision).await.map_err(|behind| match behind {
                Behind::Late => RenewError::Behind,
                Behind::Stopping => RenewError::Stopping,
            })?;
        let ends = state.nodes.get(&self.me).map_or(state.now, |node| node.certificates.ends);
        Ok(issue::issue(&state, request, Subject::Node(self.me), CertificateId(revision.0), ends)?)
    }

    async fn ask_a_member(&self, state: &State, request: &[u8]) -> Result<Issued, RenewError> {
        let mut why = String::from("there is no other member");
        for member in state.members_besides(self.me) {
            let mut link = match self.peers.link(member) {
                Ok(link) => link,
                Err(error) => {
                    why = error.to_string();
                    continue;
                }
            };
            let message = v1::RenewRequest {
                sender: Some(sender(state, self.me)),
                certificate_request: request.to_vec().into(),
            };
            match tokio::time::timeout(ASK_TIMEOUT, link.renew(message)).await {
                Ok(Ok(answer)) => return Ok(issue::issued_from_proto(&answer.into_inner())?),
                Ok(Err(status)) => status.message().clone_into(&mut why),
                Err(_) => "no response".clone_into(&mut why),
            }
        }
        Err(RenewError::NoMemberReachable(why))
    }

    fn take(&self, key: KeyPair, issued: Issued) -> Result<(), RenewError> {
        let next = Credentials::new(key, issued.chain, issued.trust)?;
        let identity = next.identity().clone();
        self.store.save(&next)?;
        self.live.replace(next)?;
        tracing::info!(certificate = %identity.certificate, ends_ms = identity.ends.0, "the certificate was renewed");
        Ok(())
    }
}

/// Returns the credentials updated with the CAs of this state, or `None` if they are up to date.
fn trusting(state: &State, credentials: &Credentials) -> Result<Option<Credentials>, RenewError> {
    // After a restart, the state may be older than the credentials, and must not roll back their trusted CAs: it may not have the
    // CA that signed them yet.
    if state.revision.0 < credentials.identity().certificate.0 {
        return Ok(None);
    }
    let Some(trust) = issue::trust_of(state)? else { return Ok(None) };
    let above = issue::ca_chain(state)?;
    if *credentials.trust() == trust && credentials.chain()[1..] == above[..] {
        return Ok(None);
    }
    Ok(Some(credentials.with_trust_and_chain(trust, above)?))
}

/// Renews without a quorum, for example after the whole cluster was off for a long time. A Raft member holds the CA's key, and
/// extends its current certificate.
fn sign_alone(
    state: &State,
    me: NodeId,
    certificate: CertificateId,
    now: Timestamp,
) -> Result<(KeyPair, Issued), RenewError> {
    let key = KeyPair::generate()?;
    let ends = now.plus(NODE_CERTIFICATE_LIFE);
    let issued = issue::issue_from(state, &key.request()?, Subject::Node(me), certificate, now, ends)?;
    Ok((key, issued))
}

/// Renewal is due at half of the lifetime, when the signing CA has changed, or if the certificate was issued while a clock was
/// ahead.
fn is_due(state: &State, identity: &muster_tls::Identity, now: Timestamp) -> bool {
    let replaced =
        state.signing_authority().is_some_and(|a| a.id > identity.certificate && state.authorities.len() > 1);
    // While the cluster time is ahead too, a new certificate might be no better.
    let is_from_the_future = identity.begins > now.max(state.now);
    replaced || is_from_the_future || identity.half_life() <= now
}

/// Whether the certificate is in the last quarter of its lifetime.
fn is_urgent(identity: &muster_tls::Identity, now: Timestamp) -> bool {
    let half = identity.half_life().0;
    let three_quarters = half + identity.ends.0.saturating_sub(half) / 2;
    now.0 >= three_quarters
}

#[cfg(test)]
mod tests {
    use muster_core::command::{AuthorityKey, NodeDescription};
    use muster_core::id::{ClusterId, Revision};
    use muster_core::state::trust::Authority;

    use super::*;

    fn identity() -> muster_tls::Identity {
        muster_tls::Identity {
            cluster: ClusterId(1),
            subject: Subject::Node(NodeId(1)),
            certificate: CertificateId(7),
            begins: Timestamp(1000),
            ends: Timestamp(5000),
        }
    }

    #[test]
    fn a_certificate_is_due_as_soon_as_another_ca_signs() {
        let authority = |id| {
            let (certificate, key) = ([0].into(), AuthorityKey([0].into()));
            let (id, since) = (CertificateId(id), Timestamp(0));
            Arc::new(Authority { id, since, certificate, introduction: None, key })
        };
        let is_due = |authorities| {
            let state = State { authorities, ..State::default() };
            is_due(&state, &identity(), Timestamp(1000))
        };
        assert!(is_due(vec![authority(1), authority(8)]));
        assert!(!is_due(vec![authority(1), authority(6)]), "the new one signed it");
        assert!(!is_due(vec![authority(8)]), "there is no other one that would end");
    }

    #[test]
    fn a_certificate_is_due_at_half_of_its_life_and_urgent_in_its_last_quarter() {
        let (identity, state) = (identity(), State::default());
        let at = |ms| (is_due(&state, &identity, Timestamp(ms)), is_urgent(&identity, Timestamp(ms)));
        assert_eq!(at(999), (true, false), "it is not valid yet");
        assert_eq!(at(2999), (false, false));
        assert_eq!(at(3000), (true, false));
        assert_eq!(at(4000), (true, true));
        assert_eq!(at(9000), (true, true));
    }

    /// A state of this revision with these CAs.
    fn state(revision: u64, authorities: &[&muster_tls::Authority]) -> State {
        let known = |(id, authority): (u64, &&muster_tls::Authority)| {
            let (certificate, key) = (authority.certificate().der().as_ref().into(), authority.key_der());
            let (id, since) = (CertificateId(id), Timestamp(0));
            Arc::new(Authority { id, since, certificate, introduction: None, key: AuthorityKey(key.into()) })
        };
        let mut state = muster_fixtures::founded(Timestamp(0), NodeDescription::default());
        state.authorities = (1..).zip(authorities).map(known).collect();
        state.revision = Revision(revision);
        state
    }

    #[test]
    fn node_trusts_the_cas_of_the_state_unless_its_certificate_is_newer() {
        let (old, new) = (muster_fixtures::authority(), muster_fixtures::authority());
        let own = muster_fixtures::credentials(&old, Timestamp(0), Timestamp(1));
        let trusted = |state: &State, own: &Credentials| {
            let next = trusting(state, own).unwrap();
            next.map(|next| (next.trust().authorities().to_vec(), next.chain()[1..].to_vec()))
        };
        let [of_old, of_new] = [&old, &new].map(|authority| authority.certificate().clone());
        let both = vec![of_old.clone(), of_new];
        assert_eq!(trusted(&state(6, &[&old, &new]), &own), None, "it is older than the certificate 7");
        assert_eq!(trusted(&state(7, &[&old, &new]), &own), Some((both.clone(), both)));
        assert_eq!(trusted(&state(8, &[&old]), &own), None, "it is so already");
        let alone = own.with_trust_and_chain(own.trust().clone(), Vec::new()).unwrap();
        assert_eq!(trusted(&state(8, &[&old]), &alone), Some((vec![of_old.clone()], vec![of_old])));
    }

    #[test]
    fn isolated_raft_member_renews_its_own_certificate() {
        let (authority, now) = (muster_fixtures::authority(), Timestamp(1_000_000));
        let (key, issued) = sign_alone(&state(9, &[&authority]), NodeId(1), CertificateId(7), now).unwrap();
        let next = Credentials::new(key, issued.chain, issued.trust).unwrap();
        let identity = next.identity();
        assert_eq!((&identity.subject, identity.certificate), (&Subject::Node(NodeId(1)), CertificateId(7)));
        assert_eq!(identity.ends, now.plus(NODE_CERTIFICATE_LIFE));
        let outside = sign_alone(&state(9, &[]), NodeId(1), CertificateId(7), now);
        assert!(matches!(outside, Err(RenewError::Issue(IssueError::NoKey))));
    }
}
