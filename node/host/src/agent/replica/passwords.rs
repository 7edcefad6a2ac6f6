//! Fetches the passwords of a `postgres` task whenever their secrets change. A directive never waits for that.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use futures::FutureExt;
use futures::future::{BoxFuture, Fuse, FusedFuture};
use muster_core::id::{Revision, SecretName};
use muster_core::promotion::{Password, Passwords};
use muster_core::spec::driver::postgres::Databases;
use muster_core::state::State;

use super::{Runner, Shared};
use crate::agent::running_order;

/// The pause after a failed fetch.
const RETRY_PAUSE: Duration = Duration::from_secs(1);

type Secret = (SecretName, Revision);

/// The secrets of the replication role, of the superuser, of the owner of each database, and of its alternate role.
type Wanted = (Secret, Option<Secret>, BTreeMap<String, Secret>, BTreeMap<String, Secret>);

/// The passwords are `None` if the secret of the replication role is not one line of text.
type Fetched = (Wanted, Option<Passwords>);

pub(super) struct PasswordFetcher {
    fetched: Option<Fetched>,
    fetching: Fuse<BoxFuture<'static, Option<Fetched>>>,
}

fn wanted(state: &State, runner: &Runner) -> Option<Wanted> {
    let slot = &runner.id.slot;
    let placement = state.slots.get(slot)?.placement(runner.generation)?;
    let service = state.services.get(&slot.service)?;
    let spec = service.declaration_of(placement).replicated_task()?.driver.as_postgres()?;
    // An instance that waits for a rollout must not restore a password that the service has replaced.
    let newest = service.spec.replicated_task().and_then(|task| task.driver.as_postgres()).unwrap_or(spec);

    let current = |name: &SecretName| Some((name.clone(), state.secrets.get(name)?.revision));
    let superuser = spec.superuser_password.as_ref().map_or(Some(None), |name| current(name).map(Some))?;
    let declared = |own: &Databases, newest: &Databases| -> BTreeMap<String, Secret> {
        let unchanged = own.iter().filter(|(name, secret)| newest.get(*name) == Some(*secret));
        unchanged.filter_map(|(name, secret)| Some((name.clone(), current(secret)?))).collect()
    };
    let databases = declared(&spec.databases, &newest.databases);
    let alternates = declared(&spec.alternate_passwords, &newest.alternate_passwords);
    Some((current(&spec.password)?, superuser, databases, alternates))
}

impl PasswordFetcher {
    pub fn new() -> Self {
        Self { fetched: None, fetching: Fuse::terminated() }
    }

    /// The passwords, if they are current in `state`: with older ones, a new primary would undo a change. Otherwise it begins
    /// to fetch them.
    pub fn current(&mut self, shared: &Shared, runner: &Runner, state: &State) -> Option<Passwords> {
        let wanted = wanted(state, runner)?;
        if let Some((_, passwords)) = self.fetched.as_ref().filter(|(fetched, _)| *fetched == wanted) {
            return passwords.clone();
        }
        if self.fetching.is_terminated() {
            let order = running_order::of(state, &runner.id, runner.generation, &shared.node_name)?;
            let source = Arc::clone(&shared.secrets);
            let fetch = async move {
                let values = match source.fetch(&order).await {
                    Ok(values) => values,
                    Err(error) => {
                        tracing::debug!(task = %order.id, "the passwords were not fetched: {error}");
                        tokio::time::sleep(RETRY_PAUSE).await;
                        return None;
                    }
                };
                let password = |(name, revision): &(SecretName, Revision)| {
                    let value = Password::parse(values.get(name)?.as_str())?.to_owned();
                    Some(Password { revision: *revision, value })
                };
                let superuser = wanted.1.as_ref().and_then(password);
                let [databases, alternates] = [&wanted.2, &wanted.3]
                    .map(|all| all.iter().map(|(name, secret)| (name.clone(), password(secret))).collect());
                let passwords = password(&wanted.0).map(|replication| Passwords {
                    replication,
                    superuser,
                    databases,
                    alternates,
                });
                Some((wanted, passwords))
            };
            self.fetching = fetch.boxed().fuse();
        }
        None
    }

    /// Waits until a fetch has finished. Can be cancelled.
    pub async fn finished(&mut self) {
        if self.fetching.is_terminated() {
            std::future::pending::<()>().await;
        }
        self.fetched = (&mut self.fetching).await;
    }
}
