//! `token …`: manages join tokens.

use std::net::SocketAddr;

use muster_proto::v1 as pb;
use muster_view::outcome::Outcome;
use muster_view::restore::RestoreStatus;
use muster_view::state::{RestoreHostState, RestoreState};
use muster_view::token::{NewToken, TokenList};

use super::{Run, each_once, listed};
use crate::cli::token::{TokenRole, TokenVerb};
use crate::exit::Exit;
use crate::failure::Failure;
use crate::{clock, time_format};

/// A cluster that was created with the default configuration listens on an address that other hosts cannot reach.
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

fn next_steps(agents: &[String], old_hosts: &[String]) -> String {
    if old_hosts.is_empty() {
        return how_to_join(agents);
    }
    let agents = agents.join(" ");
    format!(
        "on a host from before the disaster recovery ({}), run this, which prompts for the token:\n  \
         muster recover --now --follow {agents}\non a new host, run:\n  muster join --now {agents}",
        listed(old_hosts)
    )
}

/// The nodes from before a disaster recovery that have neither followed it nor been removed. Empty if that is unknown, because
/// the token has been created.
async fn old_hosts(run: &mut Run) -> Vec<String> {
    let restore = run.client.get_restore(pb::GetRestoreRequest { stale: true }).await.unwrap_or_default();
    let RestoreStatus { state, hosts, .. } = restore.into();
    let outstanding = hosts.into_iter().filter(|host| host.status != RestoreHostState::Followed);
    let mut names: Vec<String> = outstanding.map(|host| host.name).collect();
    if state == RestoreState::Copy || names.is_empty() {
        return Vec::new();
    }

    let status = run.client.get_status(true).await;
    if state == RestoreState::Finished
        && let Ok(status) = status
    {
        names.retain(|name| status.nodes.iter().any(|node| node.name == *name));
    }
    names
}

/// Runs a `token` subcommand.
///
/// # Errors
/// As for any call.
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
            let next = next_steps(&token.addresses, &old_hosts(run).await);
            run.out.note(&format!("the token expires {ends}; {next}"));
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
            run.print_outcomes(outcomes)?;
        }
    }
    Ok(Exit::Done)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn join_instructions_omit_loopback_addresses() {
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

    #[test]
    fn host_from_before_a_recovery_gets_the_follow_command() {
        let agents = ["10.0.0.1:7420".to_owned()];
        let text = next_steps(&agents, &["h2".to_owned()]);
        assert!(
            text.contains("(h2)") && text.contains("\n  muster recover --now --follow 10.0.0.1:7420\n"),
            "{text}"
        );
        assert!(!next_steps(&agents, &[]).contains("recover"));
    }
}
