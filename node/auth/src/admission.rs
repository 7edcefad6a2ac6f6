//! Checks a verified certificate against the replicated state: it must not be revoked, and its holder must not be
//! removed.
//!
//! A node is rejected only on evidence against it: an agent that has been offline does not know the newest nodes or
//! their certificates, and must learn about them from those very nodes. A user is accepted only on evidence in its
//! favour.

use muster_core::command::Role;
use muster_core::id::{CertificateId, NodeId};
use muster_core::state::State;
use muster_core::time::Timestamp;

use super::principal::Principal;
use crate::api_error::ApiError;

/// Checks whether a caller is still admitted.
///
/// # Errors
/// [`ApiError::NotAdmitted`], [`ApiError::NodeRemoved`], or [`ApiError::NotYetKnown`] when the certificate is newer than
/// this state. [`ApiError::Unauthenticated`] for a bearer token that is no longer valid.
pub fn admit(state: &State, principal: &Principal, now: Timestamp) -> Result<(), ApiError> {
    match principal {
        Principal::Local { .. } | Principal::Stranger => Ok(()),
        Principal::Node { id, certificate, ends } => admit_node(state, *id, *certificate, *ends, now),
        Principal::Bearer { hash, scope, .. } => {
            // A stream must not continue with a later service of the same name.
            let is_current = crate::bearer::admit(state, hash, now)?.grant.scope == *scope;
            is_current
                .then_some(())
                .ok_or(ApiError::Unauthenticated("a service in the scope of the token was removed"))
        }
        Principal::User { name, role, certificate, ends, life: _ } => {
            let refused =
                |why: &str| Err(ApiError::NotAdmitted { caller: principal.to_string(), why: why.to_owned() });
            if *ends <= now {
                return refused("its certificate has expired");
            }
            if state.cluster.is_none() || certificate.0 > state.revision.0 {
                return Err(ApiError::NotYetKnown(principal.to_string()));
            }
            match state.users.get(name) {
                None => refused("the user no longer exists"),
                Some(user) if user.certificates.is_revoked(*certificate) || user.role != *role => {
                    refused("its certificate was revoked")
                }
                Some(_) => Ok(()),
            }
        }
    }
}

fn admit_node(
    state: &State,
    id: NodeId,
    certificate: CertificateId,
    ends: Timestamp,
    now: Timestamp,
) -> Result<(), ApiError> {
    let refused =
        |why: &str| Err(ApiError::NotAdmitted { caller: format!("node #{id}"), why: why.to_owned() });
    if state.cluster.is_none() || id.0 > state.revision.0 {
        return Ok(());
    }
    let Some(node) = state.nodes.get(&id) else { return Err(ApiError::NodeRemoved(id)) };
    if node.certificates.is_revoked(certificate) {
        return refused("its certificate was revoked");
    }
    // A connection outlives the certificate that it was made with, for as long as the node keeps renewing.
    if ends <= now && node.certificates.ends <= now {
        return refused("its certificate has expired");
    }
    Ok(())
}

/// Whether a node may be a Raft member. Members hold the CA's key, so the requests that they forward are trusted; those of a
/// worker are not. A node that is not in this state yet may be a member.
#[must_use]
pub fn may_be_member(state: &State, id: NodeId) -> bool {
    state.nodes.get(&id).is_none_or(|node| node.role != Role::Worker)
}

#[cfg(test)]
mod tests {
    use muster_core::command::{
        AddNode, CertificateHolder, Command, NewCertificate, NodeDescription, TokenGrant, UserRole,
    };
    use muster_core::id::{NodeName, UserName};
    use std::time::Duration;

    use super::*;

    const NOW: Timestamp = Timestamp(1_000_000);
    const LATER: Timestamp = Timestamp(u64::MAX);

    struct Log(State);

    impl Log {
        fn new() -> Self {
            let mut log = Self(muster_fixtures::founded(NOW, NodeDescription::default()));
            let (role, hash) = (Role::Worker, [7; 32]);
            let token = TokenGrant { id: "t".into(), hash, role, expires: LATER, uses: 9 };
            log.write(Command::CreateToken(token));
            log.write(Command::AddNode(AddNode {
                name: NodeName::new("n2").unwrap(),
                description: NodeDescription::default(),
                role,
                token_hash: hash,
            }));
            log
        }

        fn write(&mut self, command: Command) -> u64 {
            muster_fixtures::write(&mut self.0, NOW, command).0
        }

        fn refusal(&self, principal: &Principal, now: Timestamp) -> String {
            admit(&self.0, principal, now).unwrap_err().to_string()
        }
    }

    fn node(id: u64, certificate: u64) -> Principal {
        Principal::Node {
            id: NodeId(id),
            certificate: CertificateId(certificate),
            ends: NOW.plus(Duration::from_secs(1)),
        }
    }

    fn alice(role: UserRole, certificate: u64) -> Principal {
        let ends = NOW.plus(Duration::from_secs(60));
        Principal::User {
            name: UserName::new("alice").unwrap(),
            role,
            certificate: CertificateId(certificate),
            ends,
            life: Duration::from_secs(60),
        }
    }

    #[test]
    fn nodes_are_admitted_unless_the_state_rejects_them() {
        let mut log = Log::new();
        assert_eq!(admit(&log.0, &node(3, 3), NOW), Ok(()));
        assert_eq!(admit(&log.0, &node(99, 99), NOW), Ok(()), "it may have joined meanwhile");
        assert_eq!(admit(&State::default(), &node(3, 3), NOW), Ok(()));
        assert!(log.refusal(&node(2, 2), NOW).contains("removed"), "no entry added node 2");
        assert!(log.refusal(&node(3, 3), LATER).contains("expired"));
        // The connection's certificate has since expired, but the node renewed it in time.
        assert_eq!(admit(&log.0, &node(3, 3), NOW.plus(Duration::from_secs(2))), Ok(()));
        log.write(Command::RevokeCertificates(CertificateHolder::Node(NodeId(3))));
        assert!(log.refusal(&node(3, 3), NOW).contains("revoked"));
        let again =
            log.write(Command::IssueCertificate(NewCertificate::Node { node: NodeId(3), token_hash: None }));
        assert_eq!(admit(&log.0, &node(3, again), NOW), Ok(()));
        log.write(Command::RemoveNode { node: NodeId(3), host_is_off: true });
        assert!(log.refusal(&node(3, again), NOW).contains("removed"));
        assert!(!may_be_member(&Log::new().0, NodeId(3)) && may_be_member(&log.0, NodeId(1)));
    }

    #[test]
    fn users_are_admitted_while_they_are_known_with_that_role() {
        let mut log = Log::new();
        let name = UserName::new("alice").unwrap();
        let issue = |role| {
            let (name, life) = (UserName::new("alice").unwrap(), Duration::from_secs(60));
            Command::IssueCertificate(NewCertificate::User { name, role, life })
        };
        let future = alice(UserRole::Viewer, 4);
        assert!(matches!(admit(&log.0, &future, NOW), Err(ApiError::NotYetKnown(_))));
        let viewer = log.write(issue(UserRole::Viewer));
        assert_eq!(admit(&log.0, &alice(UserRole::Viewer, viewer), NOW), Ok(()));
        assert!(log.refusal(&alice(UserRole::Admin, viewer), NOW).contains("revoked"), "a forged role");
        assert!(log.refusal(&alice(UserRole::Viewer, viewer), LATER).contains("expired"));
        let operator = log.write(issue(UserRole::Operator));
        assert!(log.refusal(&alice(UserRole::Viewer, viewer), NOW).contains("revoked"));
        log.write(Command::RemoveUser { name });
        assert!(log.refusal(&alice(UserRole::Operator, operator), NOW).contains("the user no longer exists"));
    }
}
