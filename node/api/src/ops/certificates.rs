//! Operations on users, certificates and CAs.

use std::time::Duration;

use muster_core::command::{
    AuthorityKey, CertificateHolder, Command, NewAuthority, NewCertificate, UserRole,
};
use muster_core::id::{CertificateId, UserName};
use muster_core::refusal::Refusal;
use muster_core::state::State;
use muster_core::state::apply::{LONGEST_USER_LIFE, NODE_CERTIFICATE_LIFE};
use muster_core::state::trust::{Certificates, User};
use muster_core::time::Timestamp;
use muster_proto::v1;
use muster_tls::{Authority, Certificate, Subject};

use super::forward::CallKind;
use super::{CallContext, OpResult, Operations, convert};
use muster_auth::admission::{admit, may_be_member};
use muster_auth::api_error::ApiError;
use muster_auth::issue::{self, issued_to_proto};
use muster_auth::principal::Principal;

/// How long before a CA expires a warning is shown.
const CA_WARNING: Duration = Duration::from_secs(180 * 24 * 3600);
/// The default lifetime of a user's certificate.
const DEFAULT_USER_LIFE: Duration = Duration::from_secs(90 * 24 * 3600);

impl Operations {
    /// Lists the CAs and the holders of certificates.
    pub(crate) async fn list_certificates(
        &self,
        context: &CallContext,
        request: v1::ListCertificatesRequest,
    ) -> OpResult<v1::ListCertificatesReply> {
        let kind = CallKind::Read { stale: request.stale };
        self.on_leader(context, kind, request, |state, _| async move { Ok(list(&state)) }).await
    }

    /// Creates or updates a user and issues a certificate.
    pub(crate) async fn issue_user(
        &self,
        context: &CallContext,
        request: v1::IssueUserRequest,
    ) -> OpResult<v1::IssuedUser> {
        context.summarize(&request);
        self.on_leader(context, CallKind::Write, request, |_, request| {
            self.issue_user_on_leader(context, request)
        })
        .await
    }

    async fn issue_user_on_leader(
        &self,
        context: &CallContext,
        request: v1::IssueUserRequest,
    ) -> Result<v1::IssuedUser, ApiError> {
        let name = user_name(&request.name)?;
        let role = muster_wire::user_role_from_proto(request.role)?;
        let life =
            if request.life_ms == 0 { DEFAULT_USER_LIFE } else { Duration::from_millis(request.life_ms) };
        self.issue_to_user(context, name, role, life, &request.certificate_request).await
    }

    /// Renews the certificate of the calling user.
    pub(crate) async fn renew_certificate(
        &self,
        context: &CallContext,
        request: v1::RenewCertificateRequest,
    ) -> OpResult<v1::IssuedUser> {
        context.summarize(&request);
        let request = self.for_caller(context, request)?;
        self.on_leader(context, CallKind::Write, request, |_, request| {
            self.renew_certificate_on_leader(context, request)
        })
        .await
    }

    /// Issues the caller's next certificate. It has the same lifetime as the presented one, which an admin granted.
    async fn renew_certificate_on_leader(
        &self,
        context: &CallContext,
        request: v1::RenewCertificateRequest,
    ) -> Result<v1::IssuedUser, ApiError> {
        let name = user_name(&request.name)?;
        let role = muster_wire::user_role_from_proto(request.role)?;
        let life = match request.life_ms {
            // Without a lifetime, use the time that the user has left.
            0 => self.time_left(&name),
            life => Duration::from_millis(life),
        };
        // The contacted agent may not have learnt yet that the user was removed or revoked.
        let newest = |state: &State| state.users.get(&name).map(|user| user.certificates.newest);
        let shown = match request.certificate {
            0 => newest(&self.state()).ok_or_else(|| Refusal::NoSuchUser(name.clone()))?,
            certificate => CertificateId(certificate),
        };
        let ends = Timestamp(u64::MAX);
        let principal = Principal::User { name: name.clone(), role, certificate: shown, ends, life };
        admit(&self.state(), &principal, self.handles.proposer.now(&self.state()))?;
        let issued =
            self.issue_to_user(context, name.clone(), role, life, &request.certificate_request).await?;
        let is_revoked = |user: &User| user.certificates.is_revoked(shown);
        if self.state().users.get(&name).is_none_or(is_revoked) {
            let why = "its certificate was revoked".to_owned();
            return Err(ApiError::NotAdmitted { caller: principal.to_string(), why });
        }
        Ok(issued)
    }

    fn time_left(&self, user: &UserName) -> Duration {
        let state = self.state();
        let ends = state.users.get(user).map_or(state.now, |user| user.certificates.ends);
        ends.since(state.now).min(DEFAULT_USER_LIFE)
    }

    /// Fills in the holder of the certificate to renew, which is the caller. An agent that forwards the call has already done so.
    fn for_caller(
        &self,
        context: &CallContext,
        request: v1::RenewCertificateRequest,
    ) -> Result<v1::RenewCertificateRequest, ApiError> {
        match &context.principal {
            Principal::User { name, role, life, certificate, .. } => Ok(v1::RenewCertificateRequest {
                certificate: certificate.0,
                name: name.to_string(),
                life_ms: u64::try_from(life.as_millis()).unwrap_or(u64::MAX),
                role: muster_wire::user_role_to_proto(*role).into(),
                ..request
            }),
            Principal::Node { id, .. } if context.forwarded && may_be_member(&self.state(), *id) => {
                Ok(request)
            }
            Principal::Node { .. }
            | Principal::Local { .. }
            | Principal::Bearer { .. }
            | Principal::Stranger => Err(ApiError::NotAllowed {
                caller: context.principal.to_string(),
                needs: "the certificate of a user",
            }),
        }
    }

    async fn issue_to_user(
        &self,
        context: &CallContext,
        name: UserName,
        role: UserRole,
        life: Duration,
        request: &[u8],
    ) -> Result<v1::IssuedUser, ApiError> {
        let command = NewCertificate::User { name: name.clone(), role, life };
        // The caller's request id is not used, because the response to a retry would name a certificate that was never signed.
        let reply = self.submit(context, convert::own_request()?, Command::IssueCertificate(command)).await?;
        let state = self.state_at(context, reply.revision).await?;
        if !state.users.contains_key(&name) {
            return Err(Refusal::NoSuchUser(name).into());
        }
        let id = CertificateId(reply.revision.0);
        // Count from the start of validity, so that no renewed certificate has a longer lifetime than its predecessor.
        let begins = issue::begins(&state);
        let ends = begins.plus(life.min(LONGEST_USER_LIFE));
        let subject = Subject::User { name, role };
        let issued = issue::issue_from(&state, request, subject, id, begins, ends)?;
        Ok(v1::IssuedUser {
            certificates: Some(issued_to_proto(&issued)),
            id: id.0,
            ends_ms: ends.0,
            addresses: super::tokens::join_addresses(&state),
        })
    }

    /// Creates a user without credentials, or changes the role of one.
    pub(crate) async fn put_user(
        &self,
        context: &CallContext,
        request: v1::PutUserRequest,
    ) -> OpResult<v1::ActReply> {
        context.summarize(&request);
        let name = user_name(&request.name)?;
        let role = muster_wire::user_role_from_proto(request.role).map_err(ApiError::from)?;
        let done = format!("user {name} has the role {} and no valid certificate or token", role.as_str());
        let command = Command::PutUser { name, role };
        Ok(self.act(context, request.request, command, done, "nothing to change").await?)
    }

    /// Removes a user, which invalidates the certificates of that user.
    pub(crate) async fn remove_user(
        &self,
        context: &CallContext,
        request: v1::RemoveUserRequest,
    ) -> OpResult<v1::ActReply> {
        context.summarize(&request);
        let name = user_name(&request.name)?;
        let done = format!("user {name} was removed; its certificates and tokens are no longer valid");
        Ok(self
            .act(context, request.request, Command::RemoveUser { name }, done, "nothing to change")
            .await?)
    }

    /// Revokes all certificates of a node or user.
    pub(crate) async fn revoke_certificates(
        &self,
        context: &CallContext,
        request: v1::RevokeCertificatesRequest,
    ) -> OpResult<v1::ActReply> {
        context.summarize(&request);
        self.on_leader(context, CallKind::Write, request, |state, request| async move {
            self.revoke_certificates_on_leader(context, &state, request).await
        })
        .await
    }

    async fn revoke_certificates_on_leader(
        &self,
        context: &CallContext,
        state: &State,
        request: v1::RevokeCertificatesRequest,
    ) -> Result<v1::ActReply, ApiError> {
        use v1::revoke_certificates_request::Holder;
        let (holder, mut warnings) = match convert::required(request.holder, "holder")? {
            Holder::User(name) => (CertificateHolder::User(user_name(&name)?), Vec::new()),
            Holder::Node(name) => {
                let node = convert::node(state, &name)?;
                let mut warnings = Vec::new();
                if state.is_in_raft(node.id) {
                    warnings.push(format!(
                        "{name} is a Raft member and holds the CA key: if the host is no longer \
                         trusted, remove the node and replace the CA ('musterctl cert rotate-ca')"
                    ));
                }
                (CertificateHolder::Node(node.id), warnings)
            }
        };
        let done = match holder {
            CertificateHolder::User(_) => {
                "its certificates and tokens were revoked; its connections are being closed"
            }
            CertificateHolder::Node(_) => "its certificates were revoked; its connections are being closed",
        };
        let command = Command::RevokeCertificates(holder);
        let mut reply = self.act(context, request.request, command, done, "nothing to change").await?;
        reply.warnings.append(&mut warnings);
        Ok(reply)
    }

    /// Starts or finishes a rotation of the CA.
    pub(crate) async fn rotate_authority(
        &self,
        context: &CallContext,
        request: v1::RotateAuthorityRequest,
    ) -> OpResult<v1::RotateAuthorityReply> {
        context.summarize(&request);
        self.on_leader(context, CallKind::Write, request, |state, request| async move {
            self.rotate_authority_on_leader(context, &state, request).await
        })
        .await
    }

    async fn rotate_authority_on_leader(
        &self,
        context: &CallContext,
        state: &State,
        request: v1::RotateAuthorityRequest,
    ) -> Result<v1::RotateAuthorityReply, ApiError> {
        let reply = if let Some(reply) = super::retry::recorded(state, request.request)? {
            reply
        } else {
            let command = if request.finish {
                Command::RetireAuthority { forced: request.force }
            } else if state.authorities.len() > 1 {
                return Err(Refusal::RotationUnderWay.into());
            } else {
                Command::AddAuthority(next_authority(state, self.handles.proposer.now(state))?)
            };
            self.submit(context, convert::request_id(request.request), command).await?
        };
        let (old, message) = if request.finish {
            (Vec::new(), "the old CA is no longer trusted")
        } else {
            let state = self.state_at(context, reply.revision).await?;
            (
                state.holders_of_old_certificates(),
                "a new CA now signs certificates; the old one is still trusted",
            )
        };
        Ok(v1::RotateAuthorityReply { revision: reply.revision.0, message: message.to_owned(), old })
    }
}

/// Creates a CA to replace the one of this state, cross-signed by it.
fn next_authority(state: &State, now: Timestamp) -> Result<NewAuthority, ApiError> {
    let old = state.signing_authority().filter(|old| !old.key.0.is_empty());
    let (old, cluster) = old.zip(state.cluster.as_ref()).ok_or(issue::IssueError::NoKey)?;
    let make = || {
        let older = Authority::from_der(&old.key.0, &old.certificate)?;
        let new = Authority::generate(cluster.id, now)?;
        let introduction = new.introduced_by(&older, cluster.id, now)?;
        Ok::<_, muster_tls::CertificateError>(NewAuthority {
            certificate: new.certificate().der().as_ref().into(),
            introduction: Some(introduction.der().as_ref().into()),
            key: AuthorityKey(new.key_der().into()),
        })
    };
    make().map_err(|error| ApiError::Internal(error.to_string()))
}

pub(super) fn user_name(name: &str) -> Result<UserName, ApiError> {
    UserName::new(name).map_err(|error| ApiError::Invalid(error.to_string()))
}

/// Early warnings: certificates that were not renewed, a CA that expires soon, and a CA rotation in progress.
pub(super) fn warnings(state: &State, now: Timestamp) -> Vec<String> {
    let mut warnings = Vec::new();
    let days = |ends: Timestamp| ends.since(now).as_secs() / (24 * 3600);
    for node in state.nodes.values() {
        let ends = node.certificates.ends;
        if ends <= now {
            warnings.push(format!(
                "the certificate of node {} has expired: run 'muster join' there with a new token",
                node.name
            ));
        } else if ends.since(now) < NODE_CERTIFICATE_LIFE / 4 {
            let days = days(ends);
            warnings.push(format!(
                "the certificate of node {} expires in {days} days and has not been renewed",
                node.name
            ));
        }
    }
    if let Some(authority) = state.signing_authority()
        && let Ok(certificate) = Certificate::from_der(&authority.certificate)
        && certificate.ends().since(now) < CA_WARNING
    {
        let days = days(certificate.ends());
        warnings.push(format!(
            "the cluster's CA expires in {days} days: replace it with 'musterctl cert rotate-ca'"
        ));
    }
    if state.authorities.len() > 1 {
        let left = state.holders_of_old_certificates();
        let holders = if left.is_empty() { "none".to_owned() } else { left.join(", ") };
        warnings.push(format!(
            "the CA is being replaced; remaining holders of certificates from the old CA: {holders}"
        ));
    }
    warnings
}

/// All CAs, and all holders of certificates.
fn list(state: &State) -> v1::ListCertificatesReply {
    let authorities = state.authorities.iter().map(|authority| {
        let read = Certificate::from_der(&authority.certificate).ok();
        v1::AuthorityView {
            id: authority.id.0,
            certificate: authority.certificate.to_vec().into(),
            pin: read.as_ref().map(|c| c.pin().to_string()).unwrap_or_default(),
            since_ms: authority.since.0,
            ends_ms: read.map_or(0, |c| c.ends().0),
        }
    });
    let view = |holder: &str, name: String, role: &str, certificates: Certificates| v1::CertificateView {
        holder: holder.to_owned(),
        name,
        role: role.to_owned(),
        id: certificates.newest.0,
        ends_ms: certificates.ends.0,
        revoked: certificates.is_revoked(certificates.newest),
    };
    let nodes = state.nodes.values().map(|n| view("node", n.name.to_string(), "", n.certificates));
    let users =
        state.users.values().map(|u| view("user", u.name.to_string(), u.role.as_str(), u.certificates));
    let rotating = state.authorities.len() > 1;
    v1::ListCertificatesReply {
        authorities: authorities.collect(),
        certificates: nodes.chain(users).collect(),
        old: if rotating { state.holders_of_old_certificates() } else { Vec::new() },
    }
}

#[cfg(test)]
mod tests {
    use muster_core::command::NodeDescription;

    use super::*;

    #[test]
    fn unrenewed_certificate_causes_a_warning_before_expiry() {
        let stamp = Timestamp(1_000_000);
        let state = muster_fixtures::founded(stamp, NodeDescription::default());
        let after = |days: u64| stamp.plus(Duration::from_secs(days * 24 * 3600));
        assert!(
            warnings(&state, stamp.plus(NODE_CERTIFICATE_LIFE * 3 / 4)).is_empty(),
            "it is being renewed"
        );
        assert!(warnings(&state, after(25))[0].contains("expires in 5 days"));
        assert!(warnings(&state, after(31))[0].contains("muster join"));
    }

    #[test]
    fn ca_expiry_causes_a_warning_180_days_ahead() {
        let (mut state, authority) = (muster_fixtures::newest(), muster_fixtures::authority());
        let (certificate, key) = (authority.certificate(), AuthorityKey(authority.key_der().into()));
        let new = NewAuthority { certificate: certificate.der().as_ref().into(), introduction: None, key };
        muster_fixtures::write(&mut state, Timestamp(0), Command::AddAuthority(new));
        let before =
            |days: u64| warnings(&state, Timestamp(certificate.ends().0 - days * 86_400_000)).join("\n");
        assert!(!before(180).contains("CA"), "{}", before(180));
        assert!(before(179).contains("the cluster's CA expires in 179 days"));
    }
}
