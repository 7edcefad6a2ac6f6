//! Keeps the addresses and DNS names in this node's certificate equal to those in the replicated state.

use std::collections::BTreeSet;
use std::time::Duration;

use muster_auth::issue::{self, Issued};
use muster_base::clock;
use muster_core::state::State;

use muster_core::time::Timestamp;
use muster_tls::{HostName, Identity, KeyPair};
use tokio::time::Instant;

use super::{LOOK_EVERY, RenewError, Renewal};

/// The pause before another node is asked for the same names again. Each request can add an entry to the log.
const REQUEST_INTERVAL: Duration = Duration::from_secs(30);

/// The names that this node last requested from a Raft member, and the time of that request.
pub(super) struct Request(BTreeSet<HostName>, Instant);

impl Renewal {
    /// Replaces a certificate whose names are out of date. Returns the time until the next check.
    pub(super) async fn follow_names(
        &mut self,
        state: &State,
        last_request: &mut Option<Request>,
    ) -> Duration {
        let credentials = self.live.credentials();
        let wanted = issue::host_names(state, self.me);
        let identity = credentials.identity();
        // After a restart, the state can be older than the certificate.
        let is_known = state.revision.0 >= identity.certificate.0 && state.nodes.contains_key(&self.me);
        if !is_known || credentials.chain().first().is_none_or(|own| own.host_names() == wanted) {
            return LOOK_EVERY;
        }
        let is_recent =
            |Request(names, at): &Request| *names == wanted && clock::monotonic() < *at + REQUEST_INTERVAL;
        let outcome = if state.signing_authority().is_some_and(|authority| !authority.key.0.is_empty()) {
            sign_again(state, identity).and_then(|(key, issued)| self.take(key, issued))
        } else if !last_request.as_ref().is_some_and(is_recent) {
            *last_request = Some(Request(wanted.clone(), clock::monotonic()));
            self.renew(state).await
        } else {
            Ok(())
        };
        if let Err(error) = outcome {
            tracing::debug!(%error, "the certificate does not name this node's current addresses yet");
        }
        REQUEST_INTERVAL
    }
}

/// Signs the current certificate again with the names of `state`. The serial number and the validity period stay the
/// same, so this needs neither a log entry nor a quorum.
fn sign_again(state: &State, identity: &Identity) -> Result<(KeyPair, Issued), RenewError> {
    let life_ms = u64::try_from(identity.issued_life().as_millis()).unwrap_or(u64::MAX);
    let begins = Timestamp(identity.ends.0.saturating_sub(life_ms));
    let key = KeyPair::generate()?;
    let subject = identity.subject.clone();
    let issued =
        issue::issue_from(state, &key.request()?, subject, identity.certificate, begins, identity.ends)?;
    Ok((key, issued))
}

#[cfg(test)]
mod tests {
    use muster_core::command::{AuthorityKey, Command, NewAuthority, NodeDescription};
    use muster_core::state::apply::NODE_CERTIFICATE_LIFE;

    use super::*;

    #[test]
    fn signing_again_changes_the_names_and_not_the_identity() {
        let (authority, now) = (muster_fixtures::authority(), Timestamp(1_000_000_000));
        let description =
            NodeDescription { addresses: vec!["10.0.0.1:7420".to_owned()], ..Default::default() };
        let mut state = muster_fixtures::founded(now, description);
        let (certificate, key) =
            (authority.certificate().der().as_ref().into(), AuthorityKey(authority.key_der().into()));
        muster_fixtures::write(
            &mut state,
            now,
            Command::AddAuthority(NewAuthority { certificate, introduction: None, key }),
        );
        let old = muster_fixtures::credentials(&authority, now, now.plus(NODE_CERTIFICATE_LIFE));
        let (_, issued) = sign_again(&state, old.identity()).unwrap();
        assert_eq!(&issued.chain[0].identity().unwrap(), old.identity());
        assert!(issued.chain[0].host_names().contains(&HostName::of_address("10.0.0.1:7420").unwrap()));
    }
}
