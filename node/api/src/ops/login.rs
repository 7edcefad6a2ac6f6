//! Operations on dashboard logins.

use muster_auth::admission::admit;
use muster_auth::api_error::ApiError;
use muster_auth::principal::Principal;
use muster_base::clock;
use muster_core::command::{Command, UserRole};
use muster_core::refusal::Refusal;
use muster_core::state::bearer::{BearerCommand, BearerGrant, BearerKind, BearerOwner, bearer_id};
use muster_core::time::Timestamp;
use muster_proto::v1;

use super::bearer::bearer_view;
use super::{CallContext, OpResult, Operations, convert};

impl Operations {
    /// Creates a login code for the dashboard. The login has at most the caller's role, and expires no later than the caller's
    /// certificate.
    pub(crate) async fn create_login(
        &self,
        context: &CallContext,
        request: v1::CreateLoginRequest,
    ) -> OpResult<v1::CreateLoginReply> {
        let (owner, role, not_after) = owner_of(&context.principal)?;
        if self.handles.dashboard_urls.is_empty() {
            return Err(ApiError::NoDashboard(self.handles.name.to_string()).into());
        }
        let hash = <[u8; 32]>::try_from(&request.hash[..])
            .map_err(|_| ApiError::Invalid("the hash of a login code must have 32 bytes".to_owned()))?;
        let role = if request.read_only { UserRole::Viewer } else { role };
        let grant = BearerGrant {
            hash,
            kind: BearerKind::LoginCode,
            owner,
            role,
            scope: None,
            description: String::new(),
            not_after,
        };
        let command = Command::Bearer(BearerCommand::Create { grant, create_user: false });
        let reply = self.submit(context, convert::request_id(request.request), command).await?;
        let state = self.state_at(context, reply.revision).await?;
        // This agent may have admitted the caller before it learned of a revocation.
        if let Err(revoked) = admit(&state, &context.principal, clock::wall_now()) {
            let command = Command::Bearer(BearerCommand::Revoke(bearer_id(&hash)));
            self.submit(context, convert::own_request()?, command).await?;
            return Err(revoked.into());
        }
        let code = state.bearer_with_hash(&hash).ok_or(Refusal::InvalidLoginCode)?;
        Ok(v1::CreateLoginReply {
            revision: reply.revision.0,
            token: Some(bearer_view(code)),
            urls: self.handles.dashboard_urls.to_vec(),
        })
    }
}

/// Returns the owner, the highest role and the latest expiry time of a login that `principal` creates.
fn owner_of(principal: &Principal) -> Result<(BearerOwner, UserRole, Timestamp), ApiError> {
    match principal {
        Principal::User { name, role, ends, .. } => Ok((BearerOwner::User(name.clone()), *role, *ends)),
        Principal::Local { .. } => {
            Ok((BearerOwner::External(principal.to_string()), UserRole::Admin, Timestamp(u64::MAX)))
        }
        // A token that could create logins would remain useful after its own revocation.
        Principal::Bearer { .. } | Principal::Node { .. } | Principal::Stranger => {
            Err(ApiError::NotAllowed {
                caller: principal.to_string(),
                needs: "the certificate of a user, or the local socket",
            })
        }
    }
}

#[cfg(test)]
mod tests {
    use muster_core::id::UserName;

    use super::*;

    #[test]
    fn a_bearer_token_cannot_create_a_login() {
        for kind in BearerKind::ALL {
            let owner = BearerOwner::User(UserName::new("alice").unwrap());
            let principal = Principal::Bearer {
                owner,
                kind,
                role: UserRole::Admin,
                scope: None,
                hash: [0; 32],
                ends: Timestamp(1),
            };
            assert!(matches!(owner_of(&principal), Err(ApiError::NotAllowed { .. })));
        }
    }
}
