//! Applies commands for secrets and their encryption keys. The result must not depend on a secret's value: replicas outside
//! Raft do not receive it, and all replicas must reach the same result.

use std::sync::Arc;

use super::{Applied, Effect};
use crate::command::{PutSecret, SecretWrite};
use crate::event::{Event, EventKind};
use crate::id::{NodeId, SecretKeyId, SecretName};
use crate::refusal::Refusal;
use crate::state::State;
use crate::state::secret::{Secret, SecretKey};

/// The maximum number of secrets in a cluster.
pub const MAX_SECRETS: usize = 1000;
/// The current encryption key, and the one that it replaces.
const MAX_KEYS_THAT_COUNT: usize = 2;

impl State {
    /// A key that had not become active when its creator was lost is replaced by the next one.
    pub(super) fn offer_secret_key(&mut self, key: SecretKeyId) -> Applied {
        if self.secret_keys.iter().any(|known| known.id == key) {
            return Ok(Effect::NONE);
        }
        if self.secret_keys.iter().filter(|known| known.counts).count() >= MAX_KEYS_THAT_COUNT {
            return Err(Refusal::SecretRotationUnderWay);
        }
        self.secret_keys.retain(|known| known.counts);
        let offered = SecretKey { id: key, since: self.now, holders: imbl::OrdSet::new(), counts: false };
        self.secret_keys.push(offered);
        Ok(Effect::CHANGED)
    }

    pub(super) fn hold_secret_key(
        &mut self,
        node: NodeId,
        key: SecretKeyId,
        events: &mut Vec<Event>,
    ) -> Applied {
        self.existing_node(node)?;
        let membership = &self.membership;
        let Some(known) = self.secret_keys.iter_mut().find(|known| known.id == key) else {
            return Ok(Effect::NONE);
        };
        if known.holders.insert(node).is_some() {
            return Ok(Effect::NONE);
        }
        if !known.counts && membership.is_majority(|voter| known.holders.contains(&voter)) {
            known.counts = true;
            let message = format!("secrets are now encrypted with key {key}");
            events.push(self.event(EventKind::SecretKeyChanged, message));
            self.forget_unused_secret_keys();
        }
        Ok(Effect::CHANGED)
    }

    pub(super) fn put_secret(&mut self, put: &PutSecret, events: &mut Vec<Event>) -> Applied {
        if self.sealing_key().is_none_or(|key| key.id != put.key) {
            return Err(Refusal::StaleSecretKey);
        }
        let known = self.secrets.get(&put.name);
        let no_such = || Refusal::NoSuchSecret(put.name.clone());
        let secret = match (put.how, known) {
            (SecretWrite::Create, Some(_)) => return Err(Refusal::SecretExists(put.name.clone())),
            (SecretWrite::Create, None) if self.user_secrets().count() >= MAX_SECRETS => {
                return Err(Refusal::Limit { resource: "secrets", limit: MAX_SECRETS });
            }
            (SecretWrite::Create, None) => self.new_value(put, self.now),
            (SecretWrite::Set, known) => self.new_value(put, known.ok_or_else(no_such)?.created),
            (SecretWrite::Reseal { of }, known) => match known.filter(|known| known.revision == of) {
                Some(known) => Secret { key: put.key, sealed: put.sealed.clone(), ..(**known).clone() },
                None => return Ok(Effect::NONE),
            },
        };
        self.secrets.insert(put.name.clone(), Arc::new(secret));
        match put.how {
            SecretWrite::Create => {
                events.push(self.event(EventKind::SecretCreated, format!("secret {} was created", put.name)));
            }
            SecretWrite::Set => {
                let message = format!("secret {} was updated", put.name);
                events.push(self.event(EventKind::SecretChanged, message));
            }
            SecretWrite::Reseal { .. } => {}
        }
        self.forget_unused_secret_keys();
        Ok(Effect::CHANGED)
    }

    fn new_value(&self, put: &PutSecret, created: crate::time::Timestamp) -> Secret {
        let key = put.key;
        let sealed = put.sealed.clone();
        Secret { revision: self.revision, created, changed: self.now, key, sealed }
    }

    pub(super) fn remove_secret(
        &mut self,
        name: &SecretName,
        forced: bool,
        events: &mut Vec<Event>,
    ) -> Applied {
        if !self.secrets.contains_key(name) {
            return Err(Refusal::NoSuchSecret(name.clone()));
        }
        let users = self.dependents_of_secret(name);
        if !forced && !users.is_empty() {
            return Err(Refusal::SecretInUse { secret: name.clone(), services: users.join(", ") });
        }
        self.keep_certificate_in_secret(name);
        self.secrets.remove(name);
        let left = if users.is_empty() {
            String::new()
        } else {
            format!("; services that cannot restart without it: {}", users.join(", "))
        };
        events.push(self.event(EventKind::SecretRemoved, format!("secret {name} was removed{left}")));
        self.forget_unused_secret_keys();
        Ok(Effect::CHANGED)
    }

    /// The names of the services, fence devices, hooks and settings that need a secret.
    #[must_use]
    pub fn dependents_of_secret(&self, name: &SecretName) -> Vec<String> {
        let devices = self.fence_devices_using(name).map(|device| format!("fence device {device}"));
        let hooks = self.hooks.values().filter(|hook| hook.config.secret() == Some(name));
        let others = devices.chain(hooks.map(|hook| format!("hook {}", hook.config.name)));
        let settings = self.ingress.settings.secrets().filter(|(_, used)| *used == name);
        let others = others.chain(settings.map(|(key, _)| format!("setting {key}")));
        self.users_of_secret(name).map(ToString::to_string).chain(others).collect()
    }

    /// Removes replaced keys once no secret is encrypted with them.
    pub(super) fn forget_unused_secret_keys(&mut self) {
        let Some(newest) = self.sealing_key().map(|key| key.id) else { return };
        let secrets = &self.secrets;
        let is_used = |id: SecretKeyId| secrets.values().any(|secret| secret.key == id);
        self.secret_keys.retain(|key| !key.counts || key.id == newest || is_used(key.id));
    }

    pub(super) fn forget_holder_of_secret_keys(&mut self, node: NodeId) {
        for key in &mut self.secret_keys {
            key.holders.remove(&node);
        }
    }
}
