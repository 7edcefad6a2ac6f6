//! Removes the images that Muster pulled once no service needs them, in its current spec or in one that is kept for a rollback.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use hyper::Method;
use muster_base::clock;
use muster_core::id::NodeId;
use muster_core::state::State;
use muster_core::state::image::{Version, repository_and_tag};
use muster_runners::container::remove_exited;
use muster_runners::engine::{Engine, EngineError, Kind};
use serde_json::Value;
use tokio::sync::watch;

use super::pull::inspect;
use super::pulled::{Pulled, Record, ask, id_of, names_of};
use super::{Image, Images};

/// An image is removed when two consecutive checks have not needed it, so a service that is removed and created again keeps it.
const INTERVAL: Duration = Duration::from_secs(10);
/// The pause before another attempt at an image that is in use, or whose engine did not respond.
const RETRY_PAUSE: Duration = Duration::from_secs(300);

/// Tags and pinned references.
type References = BTreeSet<String>;

/// The images of all kept specs, wherever they may be placed. `None`: this host's state may be incomplete.
fn needed(state: &State, node: NodeId) -> Option<References> {
    if state.session_of(node).is_none() || state.is_held() {
        return None;
    }

    let mut all = References::new();
    for service in state.services.values() {
        let former = service.former.iter().map(|former| Version { spec: &former.spec, pins: &former.pins });
        for version in former.chain([service.current()]) {
            for container in version.spec.containers() {
                all.extend([container.image.clone(), version.reference(container)]);
            }
        }
    }
    Some(all)
}

/// Whether the engine could resolve a reference to this image. Engines complete short names, and accept IDs.
fn may_name(reference: &str, record: &Record) -> bool {
    let (name, digest) = reference.split_once('@').unwrap_or((reference, reference));
    let last = repository_and_tag(name).0.rsplit('/').next().unwrap_or_default();
    let is_id = record.id.starts_with(reference.trim_start_matches("sha256:"));
    is_id || record.names.iter().any(|known| known.contains(last) || known.contains(digest))
}

/// Returns `None` if the engine has no such image.
async fn describe(engine: Engine, name: &str) -> Result<Option<Value>, EngineError> {
    match inspect(engine, &format!("/images/{name}/json")).await {
        Err(error) if error.is_not_found() => Ok(None),
        found => found.map(Some),
    }
}

/// The result for one image.
enum Outcome {
    Needed,
    Gone,
    Postponed,
}

/// One pass over the records.
struct Round<'a> {
    images: &'a Images,
    pulled: &'a Pulled,
    node: NodeId,
    state: &'a watch::Receiver<Arc<State>>,
    kept: &'a References,
    /// The IDs of the references that have been looked up, by engine.
    ids: BTreeMap<(bool, &'a str), Option<String>>,
}

impl Images {
    /// Never returns.
    pub async fn remove_unneeded(&self, node: NodeId, state: watch::Receiver<Arc<State>>) {
        let Some(pulled) = self.pulled.as_deref() else { return std::future::pending().await };
        let mut previous: Option<References> = None;
        let mut examined: Option<(References, Vec<Record>)> = None;
        let mut retry_at = None;
        loop {
            tokio::time::sleep(INTERVAL).await;
            let records = pulled.edit(|_| ()).await;
            let current = if records.is_empty() { None } else { needed(&state.borrow(), node) };
            let earlier = std::mem::replace(&mut previous, current.clone());
            let Some((current, earlier)) = current.zip(earlier) else { continue };
            let inputs = (&current | &earlier, records);
            if examined.as_ref() == Some(&inputs) && retry_at.is_none_or(|at| clock::monotonic() < at) {
                continue;
            }
            let round =
                Round { images: self, pulled, node, state: &state, kept: &inputs.0, ids: BTreeMap::new() };
            retry_at = if round.run(&inputs.1).await { None } else { Some(clock::monotonic() + RETRY_PAUSE) };
            examined = Some(inputs);
        }
    }
}

impl Round<'_> {
    /// Returns whether all remaining images are needed.
    async fn run(mut self, records: &[Record]) -> bool {
        let mut is_complete = true;
        for record in records {
            match self.examine(record).await {
                Ok(Outcome::Needed) => {}
                Ok(Outcome::Gone) => drop(self.pulled.edit(|all| all.retain(|known| known != record)).await),
                Ok(Outcome::Postponed) => is_complete = false,
                Err(error) => {
                    tracing::warn!(
                        image = record.id.as_str(),
                        "cannot remove the image if it is unused: {error}"
                    );
                    is_complete = false;
                }
            }
        }
        is_complete
    }

    async fn examine(&mut self, record: &Record) -> Result<Outcome, EngineError> {
        let engine = Engine::find_at(self.images.sockets, record.engine.into()).await?;
        if record.is_podman != (engine.kind == Kind::Podman) {
            return Ok(Outcome::Postponed);
        }
        let kept = self.kept;
        for reference in kept {
            let key = (record.is_podman, reference.as_str());
            if may_name(reference, record) && !self.ids.contains_key(&key) {
                let id = describe(engine, reference).await?.map(|image| id_of(&image["Id"]));
                self.ids.insert(key, id);
            }
            if self.ids.get(&key).and_then(Option::as_ref) == Some(&record.id) {
                return Ok(Outcome::Needed);
            }
        }
        // Podman rejects an unknown ID without its algorithm.
        let id = format!("sha256:{}", record.id);
        let Some(image) = describe(engine, &id).await? else { return Ok(Outcome::Gone) };
        let names = names_of(&image);
        if engine.kind == Kind::Docker {
            // Docker keeps the container of a task that was killed, and that container uses the image.
            remove_exited(engine).await?;
        }
        // Podman would remove the tags of an image that is in use.
        let containers =
            ask(engine, "listing the containers", Method::GET, "/containers/json?all=true").await?;
        let is_used =
            containers.as_array().into_iter().flatten().any(|it| id_of(&it["ImageID"]) == record.id);
        // Another name means that someone else uses the image.
        if is_used || !names.is_subset(&record.names) {
            return Ok(Outcome::Postponed);
        }
        // This precedes the last look at the state, so a service that is applied later waits for the removal.
        self.pulled.set_removing(true);
        self.forget_unneeded();
        let removed =
            if self.is_current(record) { remove(engine, &id, &names).await } else { Ok(Outcome::Postponed) };
        self.pulled.set_removing(false);
        removed
    }

    /// A service that is applied again must not rely on an earlier result for its image.
    fn forget_unneeded(&self) {
        let is_kept = |key: &str| key.rsplit_once('(').is_some_and(|(image, _)| self.kept.contains(image));
        self.images.with(|all| all.retain(|key, known| known.image != Image::There || is_kept(key)));
    }

    /// Whether the state needs no further image, and no pull can be adding a name to this one.
    fn is_current(&self, record: &Record) -> bool {
        let state = Arc::clone(&self.state.borrow());
        state.revision >= record.declared
            && needed(&state, self.node).is_some_and(|now| now.is_subset(self.kept))
            && self.images.with(|all| all.values().all(|known| !matches!(known.image, Image::Fetched(_))))
    }
}

/// Without `force`, engines refuse the ID of an image that has several names, and delete an image with its last name.
async fn remove(engine: Engine, id: &str, names: &BTreeSet<String>) -> Result<Outcome, EngineError> {
    let all: Vec<&str> = names.iter().map(String::as_str).chain([id]).collect();
    for name in all {
        match ask(engine, "removing an image", Method::DELETE, &format!("/images/{name}?noprune=true")).await
        {
            Err(error) if !error.is_not_found() => return Err(error),
            _ => {}
        }
    }
    let image = names.first().map_or(id, String::as_str);
    tracing::info!(image, "removed an image that no service needs");
    Ok(Outcome::Gone)
}

#[cfg(test)]
mod tests {
    use muster_core::command::Command;
    use muster_core::spec::{ContainerSpec, Driver};
    use muster_core::state::service::KEPT_DECLARATIONS;
    use muster_core::time::Timestamp;

    use super::*;

    #[test]
    fn the_images_of_kept_specs_are_needed() {
        let mut state = muster_fixtures::newest();
        muster_fixtures::open_session(&mut state);
        let image = |release: usize| format!("app:{release}");
        for release in 0..=KEPT_DECLARATIONS + 1 {
            let mut service = muster_fixtures::service("app");
            service.tasks[0].driver =
                Driver::Container(ContainerSpec { image: image(release), ..Default::default() }.into());
            let put = Command::PutServices { services: vec![service], if_revision: None };
            muster_fixtures::write(&mut state, Timestamp(0), put);
        }
        assert_eq!(needed(&state, NodeId(1)), Some((1..=KEPT_DECLARATIONS + 1).map(image).collect()));
        assert_eq!(needed(&state, NodeId(99)), None);
    }
}
