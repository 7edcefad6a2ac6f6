//! `token …`: manages join tokens.

use std::net::SocketAddr;

use muster_proto::v1 as pb;
use muster_view::outcome::Outcome;
use muster_view::token::{NewToken, TokenList};

use super::{Run, each_once};
use crate::cli::token::{TokenRole, TokenVerb};
use crate::exit::Exit;
use crate::failure::Failure;
use crate::{clock, time_format};

/// A cluster that was made with the default configuration listens where no other host reaches it.
fn how_to_join(agents: &[String]) -> String {
    let is_here = |agent: &String| agent.parse::<SocketAddr>().is_ok_and(|agent| agent.ip().is_loopback());
    if !agents.is_empty() && agents.iter().all(is_here) {
        let here = agents.join(" ");
        return format!(
            "the cluster is reachable only from this host, at {here}. Set [node] listen in \
             /etc/muster/agent.toml to the host's network address and run 'systemctl restart muster'. Then run \
             this on the new host, which prompts for the token:\n  muster join --now ADDRESS:7420"
        );
    }
    format!(
        "run this on the new host, which prompts for the token:\n  muster join --now {}",
        agents.join(" ")
    )
}

/// Runs a verb on join tokens.
///
/// # Errors
/// As of any call.
pub async fn token(run: &mut Run, verb: TokenVerb) -> Result<Exit, Failure> {
    match verb {
        TokenVerb::Create { role, ttl, uses } => {
            let role = match role {
                TokenRole::Auto => pb::Role::Auto,
                TokenRole::Worker => pb::Role::Worker,
                TokenRole::Witness => pb::Role::Witness,
            };
            let request = pb::CreateTokenRequest {
                role: role.into(),
                ttl_ms: time_format::as_ms(ttl),
                uses,
                ..Default::default()
            };
            let token = NewToken::from(run.client.create_token(request).await?);
            run.out.show(&token)?;
            let ends = time_format::relative(token.expires_ms, clock::wall_ms());
            run.out.note(&format!("the token expires {ends}; {}", how_to_join(&token.addresses)));
        }
        TokenVerb::List => {
            let tokens = run.client.list_tokens(pb::ListTokensRequest { stale: run.stale }).await?;
            run.out.show(&TokenList::from(tokens))?;
        }
        TokenVerb::Revoke { ids } => {
            let mut outcomes = Vec::new();
            for id in each_once(&ids) {
                let request = pb::RevokeTokenRequest { id: id.clone(), ..Default::default() };
                let reply = run.client.revoke_token(request).await?;
                outcomes.push(Outcome::new(reply, &id, &format!("token {id} is revoked")));
            }
            run.told(outcomes)?;
        }
    }
    Ok(Exit::Done)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn nobody_is_sent_to_an_address_that_only_its_host_reaches() {
        let line = |agents: &[&str]| {
            let agents: Vec<_> = agents.iter().map(ToString::to_string).collect();
            how_to_join(&agents).lines().last().unwrap().to_owned()
        };
        assert_eq!(line(&["127.0.0.1:7420", "[::1]:7420"]), "  muster join --now ADDRESS:7420");
        assert_eq!(
            line(&["n1.example.org:7420", "10.0.0.1:7420"]),
            "  muster join --now n1.example.org:7420 10.0.0.1:7420"
        );
    }
}
