//! Fetches a database's access to the backup repository whenever its lineage or the keys change (B4). A directive never waits
//! for that.

use std::sync::Arc;
use std::time::Duration;

use futures::FutureExt;
use futures::future::{BoxFuture, Fuse, FusedFuture};
use muster_core::id::{Revision, SecretName};
use muster_core::repository::Access;
use muster_core::state::State;

use super::{Runner, Shared};
use crate::agent::running_order;

/// The pause after a failed fetch.
const RETRY_PAUSE: Duration = Duration::from_secs(1);

/// An access, and the revision of its keys.
type Fetched = (Access, Revision);

pub(super) struct AccessFetcher {
    fetched: Option<Fetched>,
    fetching: Fuse<BoxFuture<'static, Option<Fetched>>>,
}

impl AccessFetcher {
    pub fn new() -> Self {
        Self { fetched: None, fetching: Fuse::terminated() }
    }

    /// The latest known access to a lineage. If it is not current, a fetch begins.
    pub fn current(
        &mut self,
        shared: &Shared,
        runner: &Runner,
        state: &State,
        lineage: Option<&str>,
    ) -> Option<Access> {
        let path = lineage?;
        let location = &state.data_backups.repository.as_ref()?.location;
        let revision = state.secrets.get(&SecretName::repository())?.revision;
        let known = self.fetched.as_ref().filter(|(access, _)| access.path == path);
        let is_current = known.is_some_and(|(access, of)| *of == revision && access.location == *location);
        if !is_current && self.fetching.is_terminated() {
            let order = running_order::of(state, &runner.id, runner.generation, &shared.node_name)?;
            let source = Arc::clone(&shared.secrets);
            let path = path.to_owned();
            let location = location.clone();
            let fetch = async move {
                let json =
                    source.fetch(&order).await.ok().and_then(|mut all| all.remove(&SecretName::repository()));
                let access = json.and_then(|json| serde_json::from_str::<Access>(json.as_str()).ok());
                // The member may have another revision of the state.
                let access = access.filter(|access| access.path == path && access.location == location);
                if access.is_none() {
                    tracing::debug!(task = %order.id, "the access to the repository was not fetched");
                    tokio::time::sleep(RETRY_PAUSE).await;
                }
                Some((access?, revision))
            };
            self.fetching = fetch.boxed().fuse();
        }
        known.map(|(access, _)| access.clone())
    }

    /// Waits until a fetch has finished. Can be cancelled.
    pub async fn finished(&mut self) {
        if self.fetching.is_terminated() {
            std::future::pending::<()>().await;
        }
        if let Some(fetched) = (&mut self.fetching).await {
            self.fetched = Some(fetched);
        }
    }
}
