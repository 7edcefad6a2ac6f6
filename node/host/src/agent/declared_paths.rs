//! Reports the paths in which images and units declare that they keep data (`docs/internals/DATA.md`, D1).

use std::collections::{BTreeMap, BTreeSet};

use muster_base::blocking;
use muster_base::submit::Submit;
use muster_core::command::Command;
use muster_core::data::{DataCommand, MAX_DECLARED_PATHS};
use muster_core::id::{NodeId, Revision};
use muster_core::problem::MAX_MESSAGE_BYTES;
use muster_core::spec::{Driver, TaskSpec};
use muster_core::state::State;
use muster_core::state::image::Version;

use super::images::Images;

/// The paths that this host has found, by the reference of the image or the name of the unit, and the revision of the spec.
#[derive(Default)]
pub(super) struct DeclaredPaths(BTreeMap<(String, Revision), BTreeSet<String>>);

impl DeclaredPaths {
    /// Sends the paths that the cluster lacks. Returns false if that must be repeated.
    pub async fn report(
        &mut self,
        node: NodeId,
        state: &State,
        images: &Images,
        submit: &dyn Submit,
    ) -> bool {
        if state.is_upgrading() {
            return false;
        }

        let mut previous = std::mem::take(&mut self.0);
        let mut unrecorded = BTreeMap::<&str, BTreeSet<String>>::new();
        let mut is_complete = true;
        for (name, service) in &state.services {
            let record = state.data.services.get(name);
            for version in std::iter::once(service.current()).chain(service.fallback()) {
                for task in &version.spec.tasks {
                    let Some(source) = task.declaring_source() else { continue };
                    let reference = task.driver.as_container().map(|container| version.reference(container));
                    let key = (reference.unwrap_or_else(|| source.to_owned()), service.declared);
                    let known = previous.remove(&key).or_else(|| self.0.get(&key).cloned());
                    let found = match known {
                        Some(paths) => Ok(Some(paths)),
                        None => read(version, task, images).await,
                    };
                    is_complete &= found.is_ok();
                    let Ok(Some(paths)) = found else { continue };

                    let recorded = record.and_then(|record| record.declared_paths.get(source));
                    if !paths.is_empty() && recorded.is_none_or(|recorded| !recorded.is_superset(&paths)) {
                        unrecorded.entry(source).or_default().extend(paths.iter().cloned());
                    }
                    self.0.insert(key, paths);
                }
            }
        }

        for (source, paths) in unrecorded {
            is_complete &= send(node, state, source, paths, submit).await;
        }
        is_complete
    }
}

/// The paths of a task's image or unit; `None` while this host lacks it.
async fn read(
    version: Version<'_>,
    task: &TaskSpec,
    images: &Images,
) -> Result<Option<BTreeSet<String>>, String> {
    if let Some(container) = task.driver.as_container() {
        return images.volume_paths(&version.reference(container), container.engine).await;
    }
    let Driver::Unit(unit) = &task.driver else { return Ok(None) };
    let name = unit.name().to_owned();
    blocking::run(move || muster_runners::unit::state_directories(&name))
        .await
        .map_err(|error| error.to_string())
}

/// Returns whether the cluster has the paths.
async fn send(
    node: NodeId,
    state: &State,
    source: &str,
    paths: BTreeSet<String>,
    submit: &dyn Submit,
) -> bool {
    let is_valid = |path: &String| path.len() <= MAX_MESSAGE_BYTES && !path.contains(char::is_control);
    let paths: BTreeSet<String> = paths.into_iter().filter(is_valid).take(MAX_DECLARED_PATHS).collect();
    if paths.is_empty() || state.lacking_declared_paths(node, source, &paths).is_empty() {
        return true;
    }
    let command = DataCommand::NoteDeclaredPaths { node, source: source.to_owned(), paths };
    submit.submit(Command::Data(command)).await.is_ok()
}
