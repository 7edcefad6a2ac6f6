//! Fetches the secrets that a task references, on the node that starts it: from the local state and keyring on a Raft
//! member, otherwise from a member. Values are not cached; each start fetches them again.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use futures::FutureExt;
use futures::future::BoxFuture;
use muster_core::id::{NodeId, SecretName};
use muster_core::state::State;
use muster_guard::protocol::EnvText;
use muster_proto::v1;
use tokio::sync::watch;
use zeroize::Zeroizing;

use super::{Keyring, certificates, open, repository};
use crate::peers::{Peers, sender};
use muster_base::task::{NoSecrets, SecretSource, SecretValues, StartOrder};

/// How long a member may take to respond: it may have to catch up with the placement.
const ASK_TIMEOUT: Duration = Duration::from_secs(2);

/// The agent's source of secrets.
pub struct Fetcher {
    /// This node.
    pub me: NodeId,
    /// Its keys; empty on a node outside Raft.
    pub keyring: Keyring,
    /// The state as applied.
    pub state: watch::Receiver<Arc<State>>,
    /// The members.
    pub peers: Peers,
}

impl SecretSource for Fetcher {
    fn fetch<'a>(&'a self, order: &'a StartOrder) -> BoxFuture<'a, Result<SecretValues, NoSecrets>> {
        async move {
            let state = self.state.borrow().clone();
            let why = match self.open_here(&state, order) {
                Ok(values) => return Ok(values),
                Err(why) => why,
            };
            let values = self.ask_members(&state, order, why).await?;
            match order.spec.secrets().into_iter().find(|name| !values.contains_key(*name)) {
                None => Ok(values),
                Some(name) => Err(NoSecrets(format!("secret {name} is missing from the response"))),
            }
        }
        .boxed()
    }

    fn fetch_login<'a>(&'a self, name: &'a SecretName) -> BoxFuture<'a, Result<EnvText, NoSecrets>> {
        async move {
            let state = self.state.borrow().clone();
            let names = std::slice::from_ref(name);
            let values = certificates::fetch(&state, &self.keyring, &self.peers, self.me, names).await;
            text(name, values.map_err(NoSecrets)?.remove(name).unwrap_or_default())
        }
        .boxed()
    }
}

impl Fetcher {
    fn open_here(&self, state: &State, order: &StartOrder) -> Result<SecretValues, NoSecrets> {
        if !state.is_in_raft(self.me) {
            return Err(NoSecrets("no member of the control plane could be reached".to_owned()));
        }
        let found = state.secrets_for(self.me, &order.id.slot, order.generation, &order.id.task);
        let mut values = BTreeMap::new();
        for (name, secret) in found.map_err(|refusal| NoSecrets(refusal.to_string()))? {
            let value = open(state, &self.keyring, name, secret);
            let value = text(name, value.map_err(|error| NoSecrets(error.to_string()))?)?;
            values.insert(name.clone(), value);
        }
        let grant = repository::grant(
            state,
            &self.keyring,
            self.me,
            &order.id.slot,
            order.generation,
            &order.id.task,
        );
        values.extend(grant.map(|json| (SecretName::repository(), json.as_str().into())));
        Ok(values)
    }

    /// Tries the members in turn. `why` is the reason for the failure so far; an unresponsive member never replaces a known
    /// reason.
    async fn ask_members(
        &self,
        state: &State,
        order: &StartOrder,
        mut why: NoSecrets,
    ) -> Result<SecretValues, NoSecrets> {
        let keys = order.spec.driver.as_postgres().map(|_| SecretName::repository());
        let names = order.spec.secrets().into_iter().chain(&keys);
        let revisions = names.filter_map(|name| Some(state.secrets.get(name)?.revision.0));
        let request = v1::GetSecretsRequest {
            sender: Some(sender(state, self.me)),
            slot: Some(muster_wire::slot_to_proto(&order.id.slot)),
            generation: order.generation.0,
            task: order.id.task.to_string(),
            certificates: Vec::new(),
            revision: revisions.max().unwrap_or(0),
        };
        let mut has_reason = state.is_in_raft(self.me);
        for member in state.members_besides(self.me) {
            let Ok(mut link) = self.peers.link(member) else { continue };
            match tokio::time::timeout(ASK_TIMEOUT, link.get_secrets(request.clone())).await {
                Ok(Ok(answer)) => return values_of(answer.into_inner()),
                Ok(Err(status)) => (why, has_reason) = (NoSecrets(status.message().to_owned()), true),
                Err(_) if has_reason => {}
                Err(_) => why = NoSecrets(format!("{} did not respond", state.name_of(member))),
            }
        }
        Err(why)
    }
}

fn values_of(reply: v1::GetSecretsReply) -> Result<SecretValues, NoSecrets> {
    let mut values = BTreeMap::new();
    for secret in reply.secrets {
        let name = SecretName::stored(&secret.name).map_err(|error| NoSecrets(error.to_string()))?;
        let value = text(&name, Zeroizing::new(secret.value.to_vec()))?;
        values.insert(name, value);
    }
    Ok(values)
}

/// An environment variable must be text. The value was validated when the secret was created.
fn text(name: &SecretName, value: Zeroizing<Vec<u8>>) -> Result<EnvText, NoSecrets> {
    match std::str::from_utf8(&value) {
        Ok(text) => Ok(text.into()),
        Err(_) => Err(NoSecrets(format!("secret {name} is not valid text"))),
    }
}
