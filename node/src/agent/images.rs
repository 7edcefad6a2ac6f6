//! The images of containers that may run on this host. They are fetched when a service is declared, so that nothing has to be when
//! one fails over.

mod progress;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

use hyper::Method;
use muster_core::id::{NodeId, Revision};
use muster_core::spec::HostPath;
use muster_core::spec::driver::container::{Engine as Wanted, Pull};
use muster_core::state::State;
use muster_core::state::session::Session;
use tokio::sync::Notify;
use tokio::time::Instant;

use crate::clock;
use crate::engine::{Engine, EngineError, Question, Sockets, escaped};
use progress::Progress;

/// An image that is there is looked for again after this time: somebody may have removed it.
const LOOK_AGAIN: Duration = Duration::from_secs(60);
/// One that somebody else brings, or that could not be fetched.
const MISS_AGAIN: Duration = Duration::from_secs(5);
const FETCH_AGAIN: Duration = Duration::from_secs(30);
const LOOK_TIME: Duration = Duration::from_secs(5);
/// A registry that says nothing for so long has been lost.
const FETCH_SILENCE: Duration = Duration::from_secs(120);
/// Of what an engine says about a failure so much is told.
const WHY_CHARS_MAX: usize = 200;

/// How an image gets here.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Wish {
    engine: Wanted,
    pull: Pull,
    declared: Revision,
    /// This host has told already that it has the image for that declaration, perhaps by an earlier agent.
    is_told: bool,
}

impl Wish {
    /// Whether a newer declaration than the one for which it was fetched wants it fetched anew.
    fn is_stale(self, fetched_for: Option<Revision>) -> bool {
        self.pull == Pull::Always && !self.is_told && fetched_for < Some(self.declared)
    }
}

/// The images that this host should have.
pub(super) type Wishes = BTreeMap<String, Wish>;

/// The images of all containers that may be placed on this node.
pub(super) fn wishes(state: &State, node: NodeId) -> Wishes {
    let Some(node) = state.nodes.get(&node) else { return BTreeMap::new() };
    let (labels, session) = (node.all_labels(), state.session_of(node.id));
    let mut all = BTreeMap::new();
    for service in state.services.values() {
        let mut required = service.spec.placement.require.iter();
        if !required.all(|required| required.holds(node.name.as_str(), &labels)) {
            continue;
        }
        for container in service.spec.containers() {
            let need = HostPath::Image(container.image.clone());
            let has_it = |session: &Session| {
                session.looked >= service.declared && !session.missing.iter().any(|path| path.concerns(&need))
            };
            let (engine, pull, declared) = (container.engine, container.pull, service.declared);
            let wish = Wish { engine, pull, declared, is_told: session.is_some_and(has_it) };
            let known = all.entry(container.image.clone()).or_insert(wish);
            *known = std::cmp::max_by_key(wish, *known, |wish| wish.declared);
        }
    }
    all
}

/// What is known of them; cheap to clone.
#[derive(Clone)]
pub(super) struct Images {
    known: Arc<Mutex<BTreeMap<String, Known>>>,
    /// One has come, or could not be fetched.
    news: Arc<Notify>,
    sockets: Sockets,
}

#[derive(Clone, Debug)]
struct Known {
    image: Image,
    since: Instant,
    /// The newest declaration for which it was fetched.
    fetched_for: Option<Revision>,
}

#[derive(Clone, Debug, PartialEq, Eq)]
enum Image {
    There,
    /// So many percent are.
    Fetched(u64),
    Missing {
        why: String,
        again_after: Duration,
    },
}

impl Images {
    pub fn new(news: Arc<Notify>, sockets: Sockets) -> Self {
        Self { known: Arc::default(), news, sockets }
    }

    /// Those that are not there. What can be fetched is on its way from now on.
    pub async fn missing(&self, wishes: &Wishes) -> BTreeSet<HostPath> {
        self.with(|known| known.retain(|name, _| wishes.contains_key(name)));
        let (mut missing, mut engines) = (BTreeSet::new(), Engines::default());
        for (name, wish) in wishes {
            let image = match self.settled(name, *wish) {
                Some(image) => image,
                None => self.look(name, *wish, &mut engines).await,
            };
            missing.extend(match image {
                Image::There => None,
                Image::Fetched(percent) => Some(HostPath::Image(format!("{name} {percent}%"))),
                Image::Missing { why, .. } => {
                    Some(HostPath::Image(format!("{name} {why}").trim_end().to_owned()))
                }
            });
        }
        missing
    }

    fn with<T>(&self, use_it: impl FnOnce(&mut BTreeMap<String, Known>) -> T) -> T {
        use_it(&mut self.known.lock().unwrap_or_else(PoisonError::into_inner))
    }

    /// What was found lately still holds.
    fn settled(&self, name: &str, wish: Wish) -> Option<Image> {
        let known = self.with(|known| known.get(name).cloned())?;
        let valid_for = match &known.image {
            Image::Fetched(_) => return Some(known.image),
            Image::There if wish.is_stale(known.fetched_for) => return None,
            Image::There => LOOK_AGAIN,
            Image::Missing { again_after, .. } => *again_after,
        };
        (clock::monotonic() - known.since < valid_for).then_some(known.image)
    }

    fn note(&self, name: &str, image: Image, fetched_for: Option<Revision>) -> Image {
        self.with(|known| {
            let before = known.get(name).and_then(|known| known.fetched_for);
            let fetched_for = fetched_for.max(before);
            known.insert(
                name.to_owned(),
                Known { image: image.clone(), since: clock::monotonic(), fetched_for },
            );
        });
        image
    }

    async fn look(&self, name: &str, wish: Wish, engines: &mut Engines) -> Image {
        let (engine, is_there) = match engines.look(self.sockets, wish.engine, name).await {
            Ok(found) => found,
            Err(why) => return self.note(name, Image::Missing { why, again_after: MISS_AGAIN }, None),
        };
        let known = self.with(|known| known.get(name).and_then(|known| known.fetched_for));
        if is_there && !wish.is_stale(known) {
            return self.note(name, Image::There, None);
        }
        if wish.pull == Pull::Never {
            return self.note(name, Image::Missing { why: String::new(), again_after: MISS_AGAIN }, None);
        }
        let image = self.note(name, Image::Fetched(0), None);
        let (images, name) = (self.clone(), name.to_owned());
        tokio::spawn(async move { images.fetch(engine, &name, wish, is_there).await });
        image
    }

    async fn fetch(self, engine: Engine, name: &str, wish: Wish, was_there: bool) {
        tracing::info!(image = name, "{} fetches an image", engine.kind.name());
        let fetched =
            pull(engine, name, |percent| drop(self.note(name, Image::Fetched(percent), None))).await;
        match fetched {
            Ok(()) => {
                tracing::info!(image = name, "the image is there");
                self.note(name, Image::There, Some(wish.declared));
            }
            Err(why) if was_there => {
                tracing::warn!(image = name, "the image is not renewed, and used as it is: {why}");
                self.note(name, Image::There, Some(wish.declared));
            }
            Err(why) => {
                tracing::warn!(image = name, "the image can't be fetched: {why}");
                self.note(name, Image::Missing { why, again_after: FETCH_AGAIN }, None);
            }
        }
        self.news.notify_one();
    }
}

/// The engines in one round: one that does not answer is waited for once, and not for each image.
#[derive(Default)]
struct Engines(Vec<(Wanted, Result<Engine, String>)>);

impl Engines {
    /// Who has to have the image, and whether it is there; or why nobody knows.
    async fn look(&mut self, sockets: Sockets, wanted: Wanted, name: &str) -> Result<(Engine, bool), String> {
        let known = self.0.iter().find(|(known, _)| *known == wanted).map(|(_, engine)| engine.clone());
        let engine = match known {
            Some(engine) => engine?,
            None => {
                let engine = Engine::find_at(sockets, wanted).await.map_err(|error| said(&error));
                self.0.push((wanted, engine.clone()));
                engine?
            }
        };
        let found = has(engine, name).await;
        if let Err(error @ EngineError::Silent { .. }) = &found {
            self.0.retain(|(known, _)| *known != wanted);
            self.0.push((wanted, Err(said(error))));
        }
        found.map(|is_there| (engine, is_there)).map_err(|error| said(&error))
    }
}

fn said(why: &dyn std::fmt::Display) -> String {
    let line: String = why.to_string().split_whitespace().collect::<Vec<_>>().join(" ");
    // A percent sign at the end would make it progress.
    line.chars().take(WHY_CHARS_MAX).collect::<String>().trim_end_matches('%').to_owned()
}

async fn has(engine: Engine, name: &str) -> Result<bool, EngineError> {
    let path = format!("/images/{name}/json");
    let question = Question {
        step: "a look at an image",
        method: Method::GET,
        path: &path,
        body: None,
        limit: LOOK_TIME,
    };
    match engine.ask(question).await {
        Ok(_) => Ok(true),
        Err(error) if error.is_not_found() => Ok(false),
        Err(error) => Err(error),
    }
}

/// Has the engine fetch an image; why not, otherwise.
async fn pull(engine: Engine, name: &str, tell: impl Fn(u64)) -> Result<(), String> {
    let (image, tag) = image_and_tag(name);
    let path = format!("/images/create?fromImage={}&tag={}", escaped(image), escaped(tag));
    let question = Question {
        step: "fetching an image",
        method: Method::POST,
        path: &path,
        body: None,
        limit: FETCH_SILENCE,
    };
    let mut stream = engine.open(question).await.map_err(|error| said(&error))?;
    let (mut progress, mut told) = (Progress::default(), 0);
    loop {
        let silent = |_| format!("nothing came for {} s", FETCH_SILENCE.as_secs());
        let part = tokio::time::timeout(FETCH_SILENCE, stream.next()).await.map_err(silent)?;
        let Some(part) = part.map_err(|error| said(&error))? else { break };
        progress.take(&part).map_err(|error| said(&error))?;
        if progress.percent() > told {
            told = progress.percent();
            tell(told);
        }
    }
    match has(engine, name).await {
        Ok(true) => Ok(()),
        Ok(false) => Err("the engine says no more".to_owned()),
        Err(error) => Err(said(&error)),
    }
}

/// Without a tag an engine would fetch all of them.
fn image_and_tag(name: &str) -> (&str, &str) {
    if name.contains('@') {
        return (name, "");
    }
    match name.rsplit_once(':') {
        Some((image, tag)) if !tag.contains('/') => (image, tag),
        _ => (name, "latest"),
    }
}

#[cfg(test)]
mod tests;
