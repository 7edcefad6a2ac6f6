//! Manages the images of containers that may run on this host. Images are pulled when a service is applied, so that a
//! failover does not wait for a pull. [`muster_core::state::image`] describes the reports, and how tags are pinned to
//! digests.

mod login;
mod progress;
mod pull;
mod pulled;
mod removal;

use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

use muster_core::backoff::Backoff;
use muster_core::id::{NodeId, Revision, SecretName};
use muster_core::spec::HostPath;
use muster_core::spec::driver::container::{Engine as Wanted, Pull};
use muster_core::state::State;
use muster_core::state::image::{in_engine, is_about};
use muster_core::state::session::Session;
use tokio::sync::Notify;
use tokio::time::Instant;

use crate::driver::SecretSource;
use crate::guard_link::GuardLink;
use login::{Login, Logins};
use muster_base::clock;
use muster_runners::engine::{Engine, EngineError, Kind, Sockets};
use pull::{has, inspect, pull, resolve, short_reason};
use pulled::Pulled;

/// The interval at which a present image is checked again, because it may have been removed. `check` must show that
/// within a minute.
const LOOK_AGAIN: Duration = Duration::from_secs(40);
/// The shorter interval for a missing image, which may be added by other means.
const MISS_AGAIN: Duration = Duration::from_secs(5);
/// The pause after a failed pull doubles between these bounds, because registries count requests.
const RETRY: Backoff = Backoff::new(Duration::from_secs(15), Duration::from_secs(900));

/// An image that one engine needs, and how to obtain it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct RequiredImage {
    /// The tag, or the pinned reference.
    image: String,
    engine: Wanted,
    /// [`Pull::Always`] only until this host has reported the image for the service's spec.
    pull: Pull,
    declared: Revision,
    /// A service waits for the digest of the tag.
    resolves: bool,
    /// Another engine needs the same image, so the report names this one.
    names_engine: bool,
    /// The secret with the registry's credentials. `declared` is at least its revision, so a new value is tried at once.
    login: Option<SecretName>,
}

impl RequiredImage {
    /// Whether the secret of its login has been set since this was derived from the state.
    pub(super) fn has_newer_login(&self, state: &State) -> bool {
        login_revision(state, self.login.as_ref()) > self.declared
    }

    /// Whether an image that is present has to be pulled or resolved again for a newer spec.
    fn is_stale(&self, known: &Known) -> bool {
        // A host that cannot reach the registry tries to resolve a tag once, not whenever the service is scaled.
        let may_resolve = known.fetched_for.is_none() || known.digest.is_some();
        (self.pull == Pull::Always || (self.resolves && may_resolve))
            && known.fetched_for < Some(self.declared)
    }

    /// Merges in another service's request for the same image and engine.
    fn merge(&mut self, other: &Self) {
        let rank =
            |pull: &Pull| [Pull::Never, Pull::Missing, Pull::Always].iter().position(|one| one == pull);
        self.pull = std::cmp::max_by_key(self.pull, other.pull, rank);
        self.declared = self.declared.max(other.declared);
        self.resolves |= other.resolves;
        self.login = self.login.take().or_else(|| other.login.clone());
    }

    fn report(&self, known: &Known) -> Option<HostPath> {
        let name = if self.names_engine { in_engine(&self.image, self.engine) } else { self.image.clone() };
        let text = match &known.image {
            Image::There if self.resolves => format!("{} {}", self.image, known.digest.as_ref()?),
            Image::There => return None,
            Image::Fetched(percent) => format!("{name} {percent}%"),
            Image::Missing(why) => format!("{name} {why}").trim_end().to_owned(),
        };
        Some(HostPath::Image(text))
    }
}

fn login_revision(state: &State, login: Option<&SecretName>) -> Revision {
    login.and_then(|name| state.secrets.get(name)).map(|secret| secret.revision).unwrap_or_default()
}

/// The images that this host should have, by image and engine.
pub(super) type RequiredImages = BTreeMap<String, RequiredImage>;

/// The images of all containers that may be placed on this node, including those of a version that a rollout falls back to.
pub(super) fn required_images(state: &State, node: NodeId) -> RequiredImages {
    let Some(node) = state.nodes.get(&node) else { return BTreeMap::new() };
    let labels = node.all_labels();
    let session = state.session_of(node.id);
    let mut all = RequiredImages::new();
    for service in state.services.values() {
        let mut required = service.spec.placement.require.iter();
        if !required.all(|required| required.holds(node.name.as_str(), &labels)) {
            continue;
        }
        let versions =
            std::iter::once((service.current(), true)).chain(service.fallback().map(|old| (old, false)));
        for (version, is_current) in versions {
            for container in version.spec.containers() {
                let image = version.reference(container);
                let engine = container.engine;
                let declared = service.declared;
                // An earlier agent may already have reported the image.
                let has_it = |session: &Session| {
                    session.looked >= declared && !session.missing.iter().any(|e| is_about(e, &image, engine))
                };
                let is_new = is_current && image == container.image && !session.is_some_and(has_it);
                let pull =
                    if container.pull == Pull::Always && !is_new { Pull::Missing } else { container.pull };
                let resolves = is_new && state.accepts_pin(node, service, container);
                let login = container.registry_login.clone();
                let declared = declared.max(login_revision(state, login.as_ref()));
                let requirement =
                    RequiredImage { image, engine, pull, declared, resolves, names_engine: false, login };
                all.entry(in_engine(&requirement.image, engine))
                    .and_modify(|known| known.merge(&requirement))
                    .or_insert(requirement);
            }
        }
    }

    let mut engines = BTreeMap::<String, usize>::new();
    all.values().for_each(|requirement| *engines.entry(requirement.image.clone()).or_default() += 1);
    all.values_mut()
        .for_each(|requirement| requirement.names_engine = engines.get(&requirement.image) > Some(&1));
    all
}

/// The status of this host's images; cheap to clone.
#[derive(Clone)]
pub(super) struct Images {
    known: Arc<Mutex<BTreeMap<String, Known>>>,
    /// Notified when an image has arrived or a pull has failed.
    news: Arc<Notify>,
    sockets: Sockets,
    logins: Option<Logins>,
    pulled: Option<Arc<Pulled>>,
}

#[derive(Clone, Debug, Default)]
struct Known {
    image: Image,
    /// When to query the engine again; `None`: immediately.
    valid_until: Option<Instant>,
    /// The newest service spec for which the image was pulled.
    fetched_for: Option<Revision>,
    /// The digest that the tag resolved to at that pull.
    digest: Option<String>,
    failure: Option<Failure>,
}

#[derive(Clone, Debug, PartialEq, Eq)]
enum Image {
    There,
    /// A pull is in progress, and has reached this percentage.
    Fetched(u64),
    /// With the reason, if there is one.
    Missing(String),
}

impl Default for Image {
    fn default() -> Self {
        Self::Missing(String::new())
    }
}

/// The last pull, if it failed.
#[derive(Clone, Debug)]
struct Failure {
    why: String,
    at: Instant,
    pause: Duration,
    /// A newer spec is tried at once.
    declared: Revision,
}

impl Known {
    fn set(&mut self, image: Image) {
        let valid_for = if image == Image::There { LOOK_AGAIN } else { MISS_AGAIN };
        self.image = image;
        self.valid_until = Some(clock::monotonic() + valid_for);
    }

    fn fail(&mut self, why: String, declared: Revision) {
        let before = self.failure.as_ref().filter(|failure| failure.declared >= declared);
        let pause = before.map_or(RETRY.first, |failure| RETRY.after(failure.pause));
        self.set(Image::Missing(why.clone()));
        self.failure = Some(Failure { why, at: clock::monotonic(), pause, declared });
    }

    /// The last failure, if its backoff has not expired yet.
    fn backoff(&self, requirement: &RequiredImage) -> Option<&Failure> {
        self.failure
            .as_ref()
            .filter(|f| f.declared >= requirement.declared && clock::monotonic() < f.at + f.pause)
    }

    /// Whether the cached result is still valid.
    fn is_settled(&self, requirement: &RequiredImage) -> bool {
        let is_valid = self.valid_until.is_some_and(|until| clock::monotonic() < until);
        match self.image {
            Image::Fetched(_) => true,
            Image::There => is_valid && !requirement.is_stale(self),
            Image::Missing(_) => {
                is_valid && self.failure.as_ref().is_none_or(|f| f.declared >= requirement.declared)
            }
        }
    }
}

impl Images {
    pub fn new(news: Arc<Notify>, sockets: Sockets) -> Self {
        Self { known: Arc::default(), news, sockets, logins: None, pulled: None }
    }

    /// Enables registry credentials and the removal of images, unless there are no real processes.
    pub fn on_host(self, guard: &GuardLink, secrets: Arc<dyn SecretSource>, data_dir: &Path) -> Self {
        let pulled = guard.run_dir().map(|_| Arc::new(Pulled::new(data_dir)));
        Self { logins: Logins::new(guard, secrets), pulled, ..self }
    }

    /// Returns the images that are absent, or whose digests are not pinned yet. Starts a pull for those that can be pulled.
    pub async fn missing(&self, required_images: &RequiredImages) -> BTreeSet<HostPath> {
        self.with(|known| known.retain(|key, _| required_images.contains_key(key)));
        let mut missing = BTreeSet::new();
        let mut engines = Engines::default();
        for (key, requirement) in required_images {
            let mut known = self.edit(key, |_| ());
            if !known.is_settled(requirement) {
                known = self.look(key, requirement, &known, &mut engines).await;
            }
            missing.extend(requirement.report(&known));
        }
        missing
    }

    /// The `VOLUME` paths of an image; `None` unless it is known to be present.
    pub async fn volume_paths(
        &self,
        image: &str,
        wanted: Wanted,
    ) -> Result<Option<BTreeSet<String>>, String> {
        let key = in_engine(image, wanted);
        if !self.with(|all| all.get(&key).is_some_and(|known| known.image == Image::There)) {
            return Ok(None);
        }
        let engine = Engine::find_at(self.sockets, wanted).await.map_err(|error| short_reason(&error))?;
        let described =
            inspect(engine, &format!("/images/{image}/json")).await.map_err(|error| short_reason(&error))?;
        Ok(Some(muster_runners::container::volume_paths(&described)))
    }

    fn with<T>(&self, use_it: impl FnOnce(&mut BTreeMap<String, Known>) -> T) -> T {
        use_it(&mut self.known.lock().unwrap_or_else(PoisonError::into_inner))
    }

    /// Changes an entry, and returns a copy.
    fn edit(&self, key: &str, change: impl FnOnce(&mut Known)) -> Known {
        self.with(|all| {
            let known = all.entry(key.to_owned()).or_default();
            change(known);
            known.clone()
        })
    }

    async fn look(
        &self,
        key: &str,
        requirement: &RequiredImage,
        known: &Known,
        engines: &mut Engines,
    ) -> Known {
        // A removal that began before this image was needed may be about to delete it.
        let is_new = known.valid_until.is_none() && known.image != Image::There;
        if is_new && self.pulled.as_ref().is_some_and(|pulled| pulled.is_removing()) {
            return Known { image: Image::Fetched(0), ..known.clone() };
        }

        let set = |image| self.edit(key, |known| known.set(image));
        let (engine, is_there) =
            match engines.look(self.sockets, requirement.engine, &requirement.image).await {
                Ok(found) => found,
                Err(why) => return set(Image::Missing(why)),
            };
        if is_there
            && known.image != Image::There
            && let Some(pulled) = &self.pulled
        {
            pulled.note_if_pushed(engine, requirement).await;
        }

        if is_there && !requirement.is_stale(known) {
            return set(Image::There);
        }
        if requirement.pull == Pull::Never {
            return set(Image::default());
        }
        if !is_there && let Some(failure) = known.backoff(requirement) {
            return set(Image::Missing(failure.why.clone()));
        }

        let known = set(Image::Fetched(0));
        let images = self.clone();
        let key = key.to_owned();
        let requirement = requirement.clone();
        tokio::spawn(async move { images.fetch(engine, &key, &requirement, is_there).await });
        known
    }

    async fn fetch(self, engine: Engine, key: &str, requirement: &RequiredImage, was_there: bool) {
        let image = requirement.image.as_str();
        let mut is_fresh = false;
        let login = match (&self.logins, &requirement.login) {
            (Some(logins), Some(secret)) => logins.of_secret(secret, image).await,
            (Some(logins), None) if engine.kind == Kind::Docker => logins.find(image).await,
            _ => Login::Anonymous,
        };
        let before = if self.pulled.is_some() { pulled::inventory(engine).await } else { None };

        if !was_there || requirement.pull == Pull::Always {
            tracing::info!(image, "{} is pulling an image", engine.kind.name());
            let on_progress = |percent| drop(self.edit(key, |known| known.set(Image::Fetched(percent))));
            match pull(engine, image, &login, on_progress).await {
                Ok(()) => {
                    tracing::info!(image, "the image is present");
                    is_fresh = true;
                }
                Err(why) if was_there => {
                    tracing::warn!(image, "cannot update the image; using the local copy: {why}");
                }
                Err(why) => {
                    tracing::warn!(image, "cannot pull the image: {why}");
                    self.edit(key, |known| known.fail(why, requirement.declared));
                    return self.news.notify_one();
                }
            }
        }

        let digest = if requirement.resolves { resolve(engine, image, &login, is_fresh).await } else { None };
        if is_fresh && was_there {
            // The tag may have moved away from an image that was known by its digest only through that tag.
            self.with(|all| all.values_mut().for_each(|known| known.valid_until = None));
        }
        self.edit(key, |known| {
            known.set(Image::There);
            known.fetched_for = Some(requirement.declared);
            known.digest = digest;
            known.failure = None;
        });
        self.news.notify_one();

        if let Some(pulled) = &self.pulled
            && let Some(before) = &before
        {
            pulled.note(engine, requirement, before).await;
        }
    }
}

/// Caches the engines for one round, so that an unresponsive engine causes one timeout instead of one for each image.
#[derive(Default)]
struct Engines(Vec<(Wanted, Result<Engine, String>)>);

impl Engines {
    /// Returns the engine that needs the image and whether it has the image, or the reason why that is unknown.
    async fn look(&mut self, sockets: Sockets, wanted: Wanted, name: &str) -> Result<(Engine, bool), String> {
        let known = self.0.iter().find(|(known, _)| *known == wanted).map(|(_, engine)| engine.clone());
        let engine = match known {
            Some(engine) => engine?,
            None => {
                let engine = Engine::find_at(sockets, wanted).await.map_err(|error| short_reason(&error));
                self.0.push((wanted, engine.clone()));
                engine?
            }
        };
        let found = has(engine, name).await;
        if let Err(error @ EngineError::Silent { .. }) = &found {
            self.0.retain(|(known, _)| *known != wanted);
            self.0.push((wanted, Err(short_reason(error))));
        }
        found.map(|is_there| (engine, is_there)).map_err(|error| short_reason(&error))
    }
}

#[cfg(test)]
mod tests;
