//! `user token …`. The secret is generated here, and the cluster receives only its hash.

use muster_core::id::Revision;
use muster_core::state::bearer::bearer_id;
use muster_proto::v1 as pb;
use muster_tls::bearer::{Secret, hash_of};
use muster_view::bearer::{BearerTokens, NewBearerToken};
use muster_view::outcome::Outcome;

use super::wire_role;
use crate::cli::user::UserTokenVerb;
use crate::command::{Run, each_once};
use crate::failure::Failure;
use crate::{clock, time_format};

pub(super) async fn token(run: &mut Run, verb: UserTokenVerb) -> Result<(), Failure> {
    match verb {
        UserTokenVerb::Create { name, role, ttl, description, service, allow, max_count } => {
            let scope =
                pb::TokenScope { services: service, actions: allow, max_count: max_count.unwrap_or(0) };
            let request = pb::CreateBearerTokenRequest {
                scope: Some(scope).filter(|scope| *scope != pb::TokenScope::default()),
                user: name,
                role: role.map(|role| wire_role(role).into()),
                ttl_ms: time_format::as_ms(ttl),
                description: description.unwrap_or_default(),
                ..Default::default()
            };
            create(run, request).await
        }
        UserTokenVerb::List { name } => {
            let request = pb::ListBearerTokensRequest { stale: run.stale, user: name.unwrap_or_default() };
            let tokens = run.client.list_bearer_tokens(request).await?;
            run.out.show(&BearerTokens::from(tokens))
        }
        UserTokenVerb::Revoke { ids } => {
            let id_of = |text: String| hash_of(&text).map_or(text, |hash| bearer_id(&hash));
            let ids: Vec<String> = ids.into_iter().map(id_of).collect();
            let mut outcomes = Vec::new();
            for id in each_once(&ids) {
                let request = pb::RevokeBearerTokenRequest { id: id.clone(), ..Default::default() };
                let reply = run.client.revoke_bearer_token(request).await?;
                outcomes.push(Outcome::new(reply, &id, &format!("token {id} is revoked")));
            }
            run.print_outcomes(outcomes)
        }
    }
}

/// Generates a secret, stores its hash with the properties in `request`, and prints the token.
pub(super) async fn create(run: &mut Run, request: pb::CreateBearerTokenRequest) -> Result<(), Failure> {
    if request.ttl_ms == 0 {
        return Err(Failure::Usage("--ttl must be longer than zero, such as 90d".to_owned()));
    }
    let secret = Secret::generate().map_err(|error| Failure::Io {
        doing: "generating the token",
        source: std::io::Error::other(error),
    })?;
    let hash = secret.hash().to_vec().into();
    let request = match request.scope {
        Some(_) => pb::CreateBearerTokenRequest { scoped_hash: hash, ..request },
        None => pb::CreateBearerTokenRequest { hash, ..request },
    };
    let reply = run.client.create_bearer_token(request).await?;
    let new = NewBearerToken {
        token: secret.token(Revision(reply.revision)),
        properties: reply.token.unwrap_or_default().into(),
    };
    run.out.show(&new)?;
    let ends = time_format::relative(new.properties.expires_ms, clock::wall_ms());
    run.out.note(&format!(
        "token {} is shown only once and expires {ends}; use it with\n  musterctl cert ca > ca.pem\n  \
         curl --cacert ca.pem -H \"Authorization: Bearer $TOKEN\" https://ADDRESS:7420/v1/services",
        new.properties.id
    ));
    if run.client.uses_ssh() {
        run.out.note(
            "if ADDRESS is on a private network, forward the port through an account without privileges:\n  \
             ssh -fN -L 7420:ADDRESS:7420 ACCOUNT@HOST\nand add '--connect-to ::127.0.0.1:' to curl",
        );
    }
    Ok(())
}
