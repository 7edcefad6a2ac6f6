//! Looks up the names that a project's volumes and databases have in the cluster. A name is assigned once (DATA.md D2).

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use muster_core::data::{CONTAINER_LABEL, KnownService, PROJECT_LABEL, SOURCE_LABEL};
use muster_core::id::{ServiceName, VolumeName};
use muster_core::spec::ServiceSpec;
use muster_core::spec::mount::Device;

use super::super::service_name;

/// The start of the label of a database whose container mounts a directory.
const DIRECTORY_LABEL: &str = "directory-";
/// The longest name of a volume that a label has unchanged.
const MAX_LABEL_CHARS: usize = 100;

/// What the cluster has, as far as a conversion depends on it.
#[derive(Clone, Debug, Default)]
pub struct Existing {
    /// The services of all projects.
    pub services: Vec<ServiceSpec>,
    /// The services of this project, also the removed ones whose data is kept.
    pub known: Vec<KnownService>,
    /// Whether the cluster is below the feature level at which it stores the sources of volumes.
    pub lacks_sources: bool,
    /// The names of the volumes that no service uses, by their service.
    pub unused_volumes: BTreeMap<String, BTreeSet<String>>,
}

/// The volumes that a project has in the cluster.
#[derive(Default)]
pub struct KnownVolumes {
    volumes: Vec<KnownVolume>,
    /// The volumes of a service whose spec was not kept, because it was removed below feature level 20.
    without_spec: BTreeSet<String>,
}

impl Existing {
    /// The services of a project. An agent of 0.6.0 lists none as known.
    fn of_project(&self, project: &str) -> Vec<KnownService> {
        let mut all = self.known.clone();
        for spec in
            self.services.iter().filter(|spec| spec.labels.get(PROJECT_LABEL).is_some_and(|it| it == project))
        {
            if all.iter().all(|known| known.spec.name != spec.name) {
                let volumes =
                    spec.volumes.iter().map(|volume| (volume.name.clone(), volume.source.clone())).collect();
                all.push(KnownService { spec: Arc::new(spec.clone()), is_removed: false, volumes });
            }
        }
        all
    }
    /// The specs whose ports are kept or avoided.
    pub(super) fn all_specs(&self) -> Vec<ServiceSpec> {
        let removed = self.known.iter().filter(|known| known.is_removed);
        self.services.iter().cloned().chain(removed.map(|known| ServiceSpec::clone(&known.spec))).collect()
    }

    /// The volumes of a project, all of which belong to the service with its name.
    pub(super) fn volumes_of(&self, project: &str) -> KnownVolumes {
        let Ok(name) = service_name(project) else { return KnownVolumes::default() };
        match self.of_project(project).iter().find(|known| known.spec.name == name) {
            Some(owner) => KnownVolumes { volumes: known_volumes(owner), without_spec: BTreeSet::new() },
            None => {
                let without_spec = self.unused_volumes.get(name.as_str()).cloned().unwrap_or_default();
                KnownVolumes { volumes: Vec::new(), without_spec }
            }
        }
    }
}

/// A named volume or a directory that needs a volume in the cluster.
pub struct WantedVolume {
    /// The engine's name of the volume, or the directory. That is relative if it belongs to the project.
    pub source: String,
    /// The name that it gets if it is new, unless that is taken.
    pub base: String,
    /// The tasks that mount it, each with the path.
    pub mounts: Vec<(String, String)>,
}

fn is_directory(source: &str) -> bool {
    source.starts_with(['.', '/'])
}

/// The first of `base`, `base-2`, `base-3` and so on that is free.
fn free_name(base: &str, is_taken: impl Fn(&str) -> bool) -> String {
    let mut name = base.to_owned();
    let mut number = 1;
    while is_taken(&name) {
        number += 1;
        name = format!("{base}-{number}");
    }
    name
}

/// Says whether an item of the project is one that the cluster has.
type Rule<'a, W, C> = &'a dyn Fn(&W, &C) -> bool;

/// Gives each of `wanted` the first of `candidates` that matches it by the earliest rule. No candidate is given twice.
fn pair<'a, W, C>(wanted: &[W], candidates: &'a [C], rules: &[Rule<'_, W, C>]) -> Vec<Option<&'a C>> {
    let mut found = vec![None; wanted.len()];
    let mut unclaimed: Vec<&C> = candidates.iter().collect();
    for rule in rules {
        for (own, result) in wanted.iter().zip(&mut found).filter(|(_, result)| result.is_none()) {
            let position = unclaimed.iter().position(|candidate| rule(own, candidate));
            *result = position.map(|position| unclaimed.remove(position));
        }
    }
    found
}

/// A volume that the cluster has.
struct KnownVolume {
    name: VolumeName,
    /// `None` if an earlier version has created it.
    source: Option<String>,
    mounts: Vec<(String, String)>,
}

fn known_volumes(owner: &KnownService) -> Vec<KnownVolume> {
    let mut found = Vec::new();
    for (name, source) in &owner.volumes {
        let mut mounts = Vec::new();
        for task in &owner.spec.tasks {
            let own = task.mounts.iter().filter(|mount| mount.device == Device::Volume(name.clone()));
            mounts.extend(own.map(|mount| (task.name.to_string(), mount.path.clone())));
        }
        found.push(KnownVolume { name: name.clone(), source: source.clone(), mounts });
    }
    found
}

fn has_same_source(wanted: &WantedVolume, known: &KnownVolume) -> bool {
    known.source.as_ref() == Some(&wanted.source)
}

/// A directory may have another path only because the project is applied from another place.
fn has_same_mount(wanted: &WantedVolume, known: &KnownVolume) -> bool {
    let may_be_same =
        known.source.as_deref().is_none_or(|source| is_directory(source) && is_directory(&wanted.source));
    may_be_same && wanted.mounts.iter().any(|mount| known.mounts.contains(mount))
}

fn has_same_name(wanted: &WantedVolume, known: &KnownVolume) -> bool {
    known.source.is_none() && known.name.as_str() == wanted.base
}

/// The name of each volume, by its source. Named volumes choose before directories.
pub fn volume_names(
    mut wanted: Vec<WantedVolume>,
    existing: &KnownVolumes,
) -> Result<BTreeMap<String, VolumeName>, String> {
    // Volumes without a spec have names from 0.6.0, which numbered equal ones in the order of `wanted`.
    if !wanted.iter().any(|volume| existing.without_spec.contains(&format!("{}-2", volume.base))) {
        wanted.sort_by_key(|volume| is_directory(&volume.source));
    }
    let known = &existing.volumes;
    let found = pair(&wanted, known, &[&has_same_source, &has_same_mount, &has_same_name]);

    let mut taken: BTreeSet<String> = known.iter().map(|volume| volume.name.to_string()).collect();
    let mut names = BTreeMap::new();
    for (volume, found) in wanted.iter().zip(found) {
        let name = match found {
            Some(known) => known.name.to_string(),
            None => free_name(&volume.base, |name| taken.contains(name)),
        };
        names.insert(volume.source.clone(), VolumeName::new(&name).map_err(|error| error.to_string())?);
        taken.insert(name);
    }
    Ok(names)
}

/// A managed database of the project.
pub struct WantedDatabase {
    /// The name of its container.
    pub container: String,
    /// The value of [`SOURCE_LABEL`], if the container has a volume.
    pub source: Option<String>,
    /// The name that its service gets if it is new, unless that is taken.
    pub base: ServiceName,
}

/// The value of [`SOURCE_LABEL`] for a volume or a directory.
pub fn source_label(source: &str) -> String {
    let digest = blake3::hash(source.as_bytes()).to_hex();
    let is_plain = source.chars().all(|c| c.is_ascii_alphanumeric() || "_-.".contains(c));
    if is_directory(source) {
        format!("{DIRECTORY_LABEL}{:.16}", digest.as_str())
    } else if is_plain && source.len() <= MAX_LABEL_CHARS {
        source.to_owned()
    } else {
        digest.to_string()
    }
}

fn has_same_volume(wanted: &WantedDatabase, known: &&ServiceSpec) -> bool {
    wanted.source.is_some() && known.labels.get(SOURCE_LABEL) == wanted.source.as_ref()
}

/// Another named volume means other data, as it does in Compose.
fn has_same_container(wanted: &WantedDatabase, known: &&ServiceSpec) -> bool {
    let is_same = match known.labels.get(CONTAINER_LABEL) {
        Some(container) => *container == wanted.container,
        None => known.name == wanted.base,
    };
    let may_be_same = match wanted.source.as_ref().zip(known.labels.get(SOURCE_LABEL)) {
        Some((own, other)) => {
            own == other || (own.starts_with(DIRECTORY_LABEL) && other.starts_with(DIRECTORY_LABEL))
        }
        None => true,
    };
    is_same && may_be_same
}

fn is_unchanged(wanted: &WantedDatabase, known: &&ServiceSpec) -> bool {
    has_same_volume(wanted, known) && has_same_container(wanted, known)
}

/// The service of each database, in the order of `wanted`.
pub fn database_names(
    wanted: &[WantedDatabase],
    project: &str,
    existing: &Existing,
) -> Result<Vec<ServiceName>, String> {
    let services = existing.of_project(project);
    let specs = services.iter().map(|known| known.spec.as_ref());
    let known: Vec<&ServiceSpec> = specs.filter(|spec| spec.mode.is_promotable()).collect();
    let found = pair(wanted, &known, &[&is_unchanged, &has_same_volume, &has_same_container]);

    let mut taken: BTreeSet<String> = known.iter().map(|spec| spec.name.to_string()).collect();
    let mut names = Vec::new();
    for (database, found) in wanted.iter().zip(found) {
        let name = match found {
            Some(known) => known.name.to_string(),
            None => free_name(database.base.as_str(), |name| taken.contains(name)),
        };
        names.push(ServiceName::new(&name).map_err(|error| error.to_string())?);
        taken.insert(name);
    }
    Ok(names)
}
