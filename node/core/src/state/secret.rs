//! Secrets: names that are visible to everyone, and values that only Raft members can decrypt. The keys are not part of the
//! state. A task that references a secret receives its value on the node that runs it.

use imbl::OrdSet;

use crate::command::SealedValue;
use crate::id::{Generation, NodeId, Revision, SecretKeyId, SecretName, ServiceName, SlotId, TaskName};
use crate::refusal::Refusal;
use crate::spec::ServiceSpec;
use crate::state::{State, labels};
use crate::time::Timestamp;

/// A secret.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Secret {
    /// The entry that set its value. Re-encryption with another key does not change it.
    pub revision: Revision,
    /// When it was created.
    pub created: Timestamp,
    /// When its value was set.
    pub changed: Timestamp,
    /// The key that it is encrypted with.
    pub key: SecretKeyId,
    /// The value; empty outside Raft.
    pub sealed: SealedValue,
}

impl Secret {
    /// A secret without a value, which stands in a dry run for one that would be generated.
    #[must_use]
    pub fn placeholder(revision: Revision, now: Timestamp) -> Self {
        Self {
            revision,
            created: now,
            changed: now,
            key: SecretKeyId::default(),
            sealed: SealedValue::default(),
        }
    }
}

/// The non-secret metadata of a key that encrypts secrets.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct SecretKey {
    /// Its fingerprint.
    pub id: SecretKeyId,
    /// When it was offered.
    pub since: Timestamp,
    /// The nodes that have stored it on disk.
    pub holders: OrdSet<NodeId>,
    /// Whether the key is active: a majority of the voters has it, so it survives every failure that the cluster survives.
    pub counts: bool,
}

/// The secrets of a service's tasks, images and routes.
fn named_by(spec: &ServiceSpec) -> impl Iterator<Item = &SecretName> {
    spec.secrets()
        .chain(spec.registry_secrets())
        .chain(spec.certificate_secrets())
        .chain(spec.basic_auth_secrets())
}

impl State {
    /// The key for encrypting new values.
    #[must_use]
    pub fn sealing_key(&self) -> Option<&SecretKey> {
        self.secret_keys.iter().rev().find(|key| key.counts)
    }

    /// Whether a node has every active key, which a member needs before it becomes a voter.
    #[must_use]
    pub fn holds_secret_keys(&self, node: NodeId) -> bool {
        self.secret_keys.iter().filter(|key| key.counts).all(|key| key.holders.contains(&node))
    }

    /// The secrets that users have created, without the keys of the ingress.
    pub fn user_secrets(&self) -> impl Iterator<Item = (&SecretName, &Secret)> {
        self.secrets.iter().filter(|(name, _)| !name.is_managed()).map(|(name, secret)| (name, &**secret))
    }

    /// The services that name a secret, in order.
    pub fn users_of_secret<'a>(&'a self, name: &'a SecretName) -> impl Iterator<Item = &'a ServiceName> {
        let uses = move |spec: &ServiceSpec| named_by(spec).any(|used| used == name);
        let users = self.services.iter().filter(move |(_, service)| {
            uses(&service.spec) || service.fallback().is_some_and(|fallback| uses(fallback.spec))
        });
        // The job of a release command is generated again for each run.
        users.filter(|(_, service)| service.spec.release_of().is_none()).map(|(name, _)| name)
    }

    /// Whether a secret is the password of a declared database's role, so that its previous values are rejected.
    #[must_use]
    pub fn is_database_password(&self, name: &SecretName) -> bool {
        let tasks =
            self.replica_sets.keys().filter_map(|name| self.services.get(name)?.spec.replicated_task());
        tasks
            .filter_map(|task| task.driver.as_postgres())
            .any(|it| it.database_passwords().any(|used| used == name))
    }

    /// Checks that all secrets that a spec references exist.
    ///
    /// # Errors
    /// [`Refusal::UnknownSecret`] with the first missing one.
    pub fn check_secrets(&self, spec: &ServiceSpec) -> Result<(), Refusal> {
        match named_by(spec).find(|name| !self.secrets.contains_key(*name)) {
            None => Ok(()),
            Some(name) => Err(Refusal::UnknownSecret { service: spec.name.clone(), secret: name.clone() }),
        }
    }

    /// Whether a node may receive a secret to pull an image: it is the registry login of a service that may be placed there.
    #[must_use]
    pub fn may_pull_with(&self, node: NodeId, name: &SecretName) -> bool {
        let Some(node) = self.nodes.get(&node) else { return false };
        let all = node.all_labels();
        let versions = self
            .services
            .values()
            .flat_map(|service| std::iter::once(service.current()).chain(service.fallback()));
        versions
            .filter(|version| version.spec.registry_secrets().any(|used| used == name))
            .any(|version| labels::suits(node, &all, true, version.spec))
    }

    /// The secrets that a node may receive to start a task: the node holds this exact placement, the placement is not being
    /// revoked, and the task references them. This is the only place where that access is checked.
    ///
    /// # Errors
    /// [`Refusal::NotForThisNode`], or [`Refusal::NoSuchSecret`] when one was removed.
    pub fn secrets_for(
        &self,
        node: NodeId,
        slot: &SlotId,
        generation: Generation,
        task: &TaskName,
    ) -> Result<Vec<(&SecretName, &Secret)>, Refusal> {
        let refused = || Refusal::NotForThisNode { node: self.name_of(node), slot: slot.clone() };
        let placed = self.slots.get(slot).and_then(|slot| slot.placement(generation));
        let placed = placed.filter(|p| p.node == node && !p.is_revoking()).ok_or_else(refused)?;
        let service = self.services.get(&slot.service).ok_or_else(refused)?;
        let task =
            service.declaration_of(placed).tasks.iter().find(|t| t.name == *task).ok_or_else(refused)?;
        let mut found = Vec::new();
        for name in task.secrets() {
            let secret = self.secrets.get(name).ok_or_else(|| Refusal::NoSuchSecret(name.clone()))?;
            if !found.iter().any(|(known, _)| *known == name) {
                found.push((name, secret.as_ref()));
            }
        }
        Ok(found)
    }
}
