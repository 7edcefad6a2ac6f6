//! Builds the description of a join token, without its secret.

use muster_core::command::TokenGrant;
use muster_proto::v1;

pub(crate) fn token_view(grant: &TokenGrant) -> v1::TokenView {
    v1::TokenView {
        id: grant.id.clone(),
        role: muster_wire::role_to_proto(grant.role).into(),
        expires_ms: grant.expires.0,
        uses: grant.uses,
    }
}
