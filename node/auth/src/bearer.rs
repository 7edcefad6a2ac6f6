//! Checks bearer tokens and dashboard logins against the replicated state.

use muster_core::state::State;
use muster_core::state::bearer::{BearerKind, BearerToken};
use muster_core::time::Timestamp;
pub use muster_tls::bearer::{Presented, Secret, hash_of};

use crate::api_error::ApiError;
use crate::principal::Principal;

const UNKNOWN: ApiError = ApiError::Unauthenticated("the token is unknown, has expired or was revoked");

/// Returns the principal that a token stands for.
///
/// # Errors
/// [`ApiError::Unauthenticated`].
pub fn holder(state: &State, presented: &Presented, now: Timestamp) -> Result<Principal, ApiError> {
    let token = admit(state, &presented.hash, now)?;
    if token.issued != presented.revision {
        return Err(UNKNOWN);
    }
    let grant = &token.grant;
    let owner = grant.owner.clone();
    let scope = grant.scope.clone();
    let ends = token.expires();
    Ok(Principal::Bearer { owner, kind: grant.kind, role: grant.role, scope, hash: grant.hash, ends })
}

/// Returns the token with this hash if it is valid. A login code authenticates nothing.
pub(crate) fn admit<'a>(
    state: &'a State,
    hash: &[u8; 32],
    now: Timestamp,
) -> Result<&'a BearerToken, ApiError> {
    let token = state.bearer_with_hash(hash).filter(|token| token.grant.kind != BearerKind::LoginCode);
    let token = token.ok_or(UNKNOWN)?;
    state.check_bearer(token, now).map_err(ApiError::Unauthenticated)?;
    Ok(token)
}

#[cfg(test)]
mod tests {
    use muster_core::command::{Command, UserRole};
    use muster_core::id::Revision;
    use muster_core::state::bearer::{BearerCommand, BearerGrant, BearerOwner};

    use super::*;

    #[test]
    fn a_login_code_is_no_credential_and_a_login_expires() {
        let mut state = muster_fixtures::newest();
        let (now, not_after) = (state.now, Timestamp(state.now.0 + 1000));
        let (owner, kind) = (BearerOwner::External("Zoë".to_owned()), BearerKind::LoginCode);
        let grant = BearerGrant {
            hash: [1; 32],
            kind,
            owner,
            role: UserRole::Viewer,
            scope: None,
            description: String::new(),
            not_after,
        };
        let create = Command::Bearer(BearerCommand::Create { grant, create_user: false });
        let revision = muster_fixtures::write(&mut state, now, create);
        assert_eq!(holder(&state, &Presented { revision, hash: [1; 32] }, now), Err(UNKNOWN));

        let redeem = Command::Bearer(BearerCommand::Redeem { code: [1; 32], login: [2; 32] });
        let login = Presented { revision: muster_fixtures::write(&mut state, now, redeem), hash: [2; 32] };
        assert_eq!(holder(&state, &login, now).unwrap().to_string(), r"external user Zo\u{eb}");
        assert_eq!(holder(&state, &Presented { revision: Revision(1), ..login }, now), Err(UNKNOWN));
        assert_eq!(
            holder(&state, &login, not_after),
            Err(ApiError::Unauthenticated("the token has expired"))
        );
    }
}
