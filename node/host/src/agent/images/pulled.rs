//! Records the images that this agent has pulled or `musterctl` has pushed, because an engine does not say who pulled an image. Only these
//! are ever removed. If a record is lost, its image stays.

use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use hyper::Method;
use muster_base::blocking;
use muster_core::id::Revision;
use muster_core::state::image::PUSHED_PREFIX;
use muster_guard::atomic_file::{self, Durability, Readers};
use muster_runners::container::order;
use muster_runners::engine::{Engine, EngineError, EngineRequest, Kind};
use serde::{Deserialize, Serialize};
use serde_json::Value;
use tokio::sync::Mutex;

use super::RequiredImage;
use super::pull::inspect;

const FILE: &str = "pulled-images.json";
/// The most records. Each takes about 400 bytes, and the file is rewritten after each pull.
const MAX_RECORDS: usize = 4096;
/// The time limit of a list or a removal. An engine reads or deletes many files for either.
const REQUEST_TIME: Duration = Duration::from_secs(60);

/// The names of an engine's images, by ID.
pub(super) type Inventory = BTreeMap<String, BTreeSet<String>>;

/// An image that the engine did not have before Muster pulled it.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Record {
    /// The declared engine, which selects the socket.
    pub engine: order::Engine,
    /// The engine that was found there.
    pub is_podman: bool,
    pub id: String,
    /// The tags and digests that Muster's pulls have given it.
    pub names: BTreeSet<String>,
    /// The newest spec that it was pulled for. An older state says nothing about the image.
    pub declared: Revision,
}

/// The records of this host.
pub(super) struct Pulled {
    path: PathBuf,
    /// `None` until the file has been read.
    records: Mutex<Option<Vec<Record>>>,
    is_removing: AtomicBool,
}

impl Pulled {
    pub fn new(data_dir: &Path) -> Self {
        Self { path: data_dir.join(FILE), records: Mutex::default(), is_removing: AtomicBool::default() }
    }

    /// Whether the engine may be removing an image now.
    pub fn is_removing(&self) -> bool {
        self.is_removing.load(Ordering::SeqCst)
    }

    pub fn set_removing(&self, is_removing: bool) {
        self.is_removing.store(is_removing, Ordering::SeqCst);
    }

    /// Applies a change, stores the records if they differ, and returns them.
    pub async fn edit(&self, change: impl FnOnce(&mut Vec<Record>)) -> Vec<Record> {
        let mut known = self.records.lock().await;
        if known.is_none() {
            let path = self.path.clone();
            let read = move || serde_json::from_slice::<Vec<Record>>(&std::fs::read(path).ok()?).ok();
            *known = blocking::run(read).await.ok().flatten();
        }
        let records = known.get_or_insert_default();
        let before = records.clone();
        change(records);
        if *records != before {
            let path = self.path.clone();
            let text = serde_json::to_vec(&*records).unwrap_or_default();
            let write = move || {
                atomic_file::replace(
                    &path,
                    &path.with_extension("new"),
                    &text,
                    Readers::Owner,
                    Durability::Intact,
                )
            };
            if let Ok(Err(error)) = blocking::run(write).await {
                tracing::warn!("the pulled images are not recorded: {error}: {}", error.source);
            }
        }
        records.clone()
    }

    /// Records the result of a pull. `before` is the engine's inventory before the pull.
    pub async fn note(&self, engine: Engine, requirement: &RequiredImage, before: &Inventory) {
        if let Some(pulled) = describe(engine, requirement).await {
            self.edit(|records| add(records, pulled, before)).await;
        }
    }

    /// Records an image that `musterctl` has copied to this host.
    pub async fn note_if_pushed(&self, engine: Engine, requirement: &RequiredImage) {
        let Some(mut pushed) = describe(engine, requirement).await else { return };
        if requirement.image.starts_with(PUSHED_PREFIX) {
            pushed.names.retain(|name| name.starts_with(PUSHED_PREFIX));
        }
        if pushed.names.iter().any(|name| name.starts_with(PUSHED_PREFIX)) {
            self.edit(|records| add(records, pushed, &Inventory::new())).await;
        }
    }
}

async fn describe(engine: Engine, requirement: &RequiredImage) -> Option<Record> {
    let image = inspect(engine, &format!("/images/{}/json", requirement.image)).await.ok()?;
    Some(Record {
        engine: requirement.engine.into(),
        is_podman: engine.kind == Kind::Podman,
        id: id_of(&image["Id"]),
        names: names_of(&image),
        declared: requirement.declared,
    })
}

/// An image that was present before stays unrecorded, and a name that was present before is not Muster's.
fn add(records: &mut Vec<Record>, mut pulled: Record, before: &Inventory) {
    let earlier = before.get(&pulled.id);
    pulled.names.retain(|name| earlier.is_none_or(|names| !names.contains(name)));
    let is_same = |record: &&mut Record| record.id == pulled.id && record.is_podman == pulled.is_podman;
    if let Some(record) = records.iter_mut().find(is_same) {
        record.names.append(&mut pulled.names);
        record.declared = record.declared.max(pulled.declared);
    } else if earlier.is_none() && !pulled.id.is_empty() && records.len() < MAX_RECORDS {
        records.push(pulled);
    }
}

/// Returns `None` if the engine does not list its images.
pub(super) async fn inventory(engine: Engine) -> Option<Inventory> {
    let listed = ask(engine, "listing the images", Method::GET, "/images/json?all=true").await;
    let listed =
        listed.inspect_err(|error| tracing::warn!("the next image will never be removed: {error}")).ok()?;
    Some(listed.as_array()?.iter().map(|image| (id_of(&image["Id"]), names_of(image))).collect())
}

pub(super) async fn ask(
    engine: Engine,
    step: &'static str,
    method: Method,
    path: &str,
) -> Result<Value, EngineError> {
    engine.ask(EngineRequest { step, method, path, body: None, limit: REQUEST_TIME }).await
}

/// An image ID without the algorithm, which Podman omits in some responses.
pub(super) fn id_of(id: &Value) -> String {
    id.as_str().unwrap_or_default().trim_start_matches("sha256:").to_owned()
}

/// The tags and digests in an engine's description of an image.
pub(super) fn names_of(image: &Value) -> BTreeSet<String> {
    let lists = ["RepoTags", "RepoDigests"].into_iter().filter_map(|key| image[key].as_array());
    lists.flatten().filter_map(Value::as_str).map(str::to_owned).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn names(all: &[&str]) -> BTreeSet<String> {
        all.iter().map(|name| (*name).to_owned()).collect()
    }

    #[tokio::test]
    async fn only_the_images_and_names_that_a_pull_added_are_recorded() {
        let image = |id: &str, all: &[&str]| Record {
            engine: order::Engine::Auto,
            is_podman: false,
            id: id.to_owned(),
            names: names(all),
            declared: Revision(1),
        };
        let directory = tempfile::tempdir().unwrap();
        let pull = |records: &mut Vec<Record>| {
            let mut before = Inventory::from([("loaded".to_owned(), names(&[]))]);
            add(records, image("loaded", &["app:0"]), &before);
            add(records, image("new", &["app:1"]), &before);
            before.insert("new".to_owned(), names(&["app:1", "mine"]));
            add(records, image("new", &["app:1", "app:2", "mine"]), &before);
        };
        Pulled::new(directory.path()).edit(pull).await;
        assert_eq!(Pulled::new(directory.path()).edit(|_| ()).await, [image("new", &["app:1", "app:2"])]);
    }
}
