//! Chooses the endpoints of a user's context: the nodes' addresses, logins at the SSH hosts of the caller's context, or both.

use crate::client::{Client, TLS_RELAY};
use crate::context::{self, Endpoint, Environment};
use crate::failure::Failure;
use crate::run::Run;

/// The ways in which a new context reaches the agents.
#[derive(Debug)]
pub(in crate::command) struct ContextEndpoints {
    /// Whether it has the nodes' addresses. They come first, so that a client on their network needs no login.
    has_addresses: bool,
    /// The `ssh+tls://` endpoints.
    logins: Vec<Endpoint>,
}

impl ContextEndpoints {
    /// Only the nodes' addresses.
    const ADDRESSES: Self = Self { has_addresses: true, logins: Vec::new() };

    /// Only logins as `account`.
    pub(super) fn of_account(client: &Client, account: &str) -> Result<Self, Failure> {
        let hosts = client.agents().0;
        let logins = hosts.iter().filter_map(Endpoint::ssh_destination);
        let logins = logins.map(|host| host.with_user(account).map(Endpoint::SshTls));
        let logins: Vec<Endpoint> = logins.collect::<Result<_, _>>().map_err(Failure::Usage)?;
        if logins.is_empty() {
            return Err(Failure::Usage(
                "--ssh-user needs the names of the hosts, but this command does not reach them over SSH; use the \
                 context that 'musterctl setup' wrote, or give --endpoint ssh://HOST for each host"
                    .to_owned(),
            ));
        }
        Ok(Self { has_addresses: false, logins })
    }

    /// The nodes' addresses, and the caller's own logins if those addresses are unreachable from here.
    pub(super) async fn like_caller(client: &Client, addresses: &[String]) -> Self {
        let addresses: Vec<Endpoint> = addresses.iter().filter_map(|it| Endpoint::parse(it).ok()).collect();
        if !client.uses_ssh() || context::check_reachable(&addresses).await.is_none() {
            return Self::ADDRESSES;
        }
        let own = client.agents().0;
        let logins = own.iter().filter_map(Endpoint::ssh_destination).cloned().map(Endpoint::SshTls);
        Self { has_addresses: true, logins: logins.collect() }
    }

    /// Those of the context whose certificate is renewed. The cluster does not know its logins.
    pub(in crate::command) fn of_renewal(run: &Run) -> Self {
        // The file has all endpoints, even if --endpoint has selected one.
        let file = run.own.as_ref().and_then(|own| own.file.as_deref()?.to_str());
        let target = file.and_then(|file| context::target(&[], Some(file), &Environment::default()).ok());
        let all = target.map_or_else(|| run.client.agents().0, |target| target.endpoints);
        let (logins, others): (Vec<_>, Vec<_>) =
            all.into_iter().partition(|endpoint| matches!(endpoint, Endpoint::SshTls(_)));
        Self { has_addresses: logins.is_empty() || !others.is_empty(), logins }
    }

    /// Returns the value of the key `endpoints`.
    pub(super) fn list(&self, addresses: &[String]) -> Vec<String> {
        let mut endpoints = if self.has_addresses { addresses.to_vec() } else { Vec::new() };
        endpoints.extend(self.logins.iter().map(ToString::to_string));
        endpoints
    }

    /// Returns the instructions for the administrator, if the context needs a login.
    pub(super) fn instructions(&self, user: &str) -> Option<String> {
        let logins: Vec<String> =
            self.logins.iter().filter_map(Endpoint::ssh_destination).map(ToString::to_string).collect();
        let logins = Some(logins.join(", ")).filter(|logins| !logins.is_empty())?;
        Some(if self.has_addresses {
            format!(
                "the nodes' addresses are unreachable from here, so the context also has your SSH logins: {logins}. If \
                 {user} should not have those, repeat the command with --ssh-user and an account without privileges"
            )
        } else {
            format!(
                "the context logs in over SSH: {logins}. On each host, add the public SSH key of {user} to that \
                 account's ~/.ssh/authorized_keys:\n  restrict,command=\"{TLS_RELAY}\" KEY"
            )
        })
    }
}
