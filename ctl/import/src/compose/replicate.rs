//! Moves the named volumes and data directories of a project to replicated volumes (`--replicate`).

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};

use muster_commands::cli::compose::Replicate;

use muster_core::id::VolumeName;
use muster_core::spec::file::{Choice, ModeName, MountEntry, Size, TaskEntry, VolumeEntry};
use muster_core::spec::local_data::HostVolume;
use muster_core::spec::volume::MAX_VOLUMES;

use super::super::{Part, service_name, shell_quoted};
use super::files;
use super::known::{self, KnownVolumes, WantedVolume};
use super::member::Member;
use super::notes::Notes;
use super::storage::{self, Storage};

/// A container that uses a subdirectory of a volume needs the whole volume, and gets it read-only below this directory.
const WHOLE_VOLUMES: &str = "/mnt/muster";
/// Longer names of volumes are cut, which leaves room for a number.
const NAME_CHARS_MAX: usize = 40;

/// The replicated volumes of a project.
pub struct Plan {
    /// By the name of the engine's volume, or by the directory.
    volumes: BTreeMap<String, (VolumeName, Size)>,
    /// The [`Origin::identity`] of each volume's source.
    identities: BTreeMap<VolumeName, String>,
}

/// The project as far as it determines the names of its data.
pub struct Origin<'a> {
    pub storage: &'a Storage,
    pub project: &'a str,
    pub folder: &'a Path,
    /// A further directory that is left out of the names of volumes.
    pub surroundings: &'a Path,
    pub known: KnownVolumes,
}

impl Origin<'_> {
    /// Whether a `SOURCE` of `--replicate` means this source.
    fn is_named(&self, source: &str, given: &str) -> bool {
        let path: PathBuf = self.folder.join(given).components().collect();
        source == given || path == Path::new(source) || self.storage.source_named(given) == Some(source)
    }

    /// Names a source independently of the place of the project's directory.
    pub fn identity(&self, source: &str) -> String {
        let path = Path::new(source);
        match (path.strip_prefix(self.folder), path.strip_prefix(self.surroundings)) {
            (Ok(relative), _) => format!("./{}", relative.display()),
            (_, Ok(relative)) => format!("../{}", relative.display()),
            _ => source.to_owned(),
        }
    }

    fn wanted_volume(&self, source: &str, members: &[Member]) -> WantedVolume {
        let path = Path::new(source);
        let short = match path.strip_prefix(self.folder).or_else(|_| path.strip_prefix(self.surroundings)) {
            Ok(relative) => relative.to_str().unwrap_or_default(),
            Err(_) => source.strip_prefix(&format!("{}_", self.project)).unwrap_or(source),
        };
        let short: String = short.chars().take(NAME_CHARS_MAX).collect();
        let base = service_name(&short).map_or_else(|_| "data".to_owned(), |name| name.to_string());

        let mut mounts = Vec::new();
        for member in members {
            let entries = member
                .container()
                .volumes
                .iter()
                .filter_map(|entry| entry.strip_prefix(source)?.strip_prefix(':'));
            let targets = entries.filter_map(|rest| rest.split(':').next());
            mounts.extend(targets.map(|target| (member.task_name(), target.to_owned())));
        }
        WantedVolume { source: self.identity(source), base, mounts }
    }
}

/// The entries of a task's `volumes` that are stored on its host.
fn host_volumes(task: &TaskEntry) -> impl Iterator<Item = HostVolume<'_>> {
    let is_mounted = move |source: &str| {
        task.mounts.iter().flat_map(|mount| &mount.path).any(|path| Path::new(source).starts_with(path))
    };
    let volumes = task.container.iter().flat_map(|container| &container.volumes);
    volumes.filter_map(move |volume| HostVolume::parse(volume, is_mounted))
}

fn is_below(source: &str, directory: &str) -> bool {
    source.strip_prefix(directory).is_some_and(|below| below.starts_with('/'))
}

/// Whether a path is a file or a socket on this host. Compose creates a missing path as a directory.
fn is_file(source: &str) -> bool {
    source.starts_with('/') && Path::new(source).metadata().is_ok_and(|metadata| !metadata.is_dir())
}

/// Stores the writable files of a container with its service, unless an option names them. A volume can hold only directories.
pub fn embed_writable_files(member: &mut Member, options: &[Replicate], origin: &Origin<'_>) {
    for bind in files::binds(member).iter().filter(|bind| bind.is_writable && bind.source.is_file()) {
        let source = bind.source.display().to_string();
        let is_named =
            options.iter().flat_map(|option| &option.source).any(|given| origin.is_named(&source, given));
        // `Plan::new` reports a file that is too large.
        if !is_named && bind.embed(member).is_ok() {
            member.notes.add(files::read_only_note(bind));
        }
    }
}

impl Plan {
    /// Each source, with its volume.
    pub fn sources(&self) -> impl Iterator<Item = (&str, &VolumeName)> {
        self.volumes.iter().map(|(source, (name, _))| (source.as_str(), name))
    }

    /// Selects all named volumes, the directories that a container can write to, and the sources that `options` names.
    pub fn new(members: &[Member], options: &[Replicate], origin: &Origin<'_>) -> Result<Self, String> {
        let mut sources = BTreeMap::<&str, bool>::new();
        for volume in members.iter().flat_map(|member| host_volumes(&member.task)) {
            let source = storage::split_subpath(volume.source).map_or(volume.source, |(name, _)| name);
            *sources.entry(source).or_default() |= volume.is_writable || !source.starts_with('/');
        }
        let all = || Vec::from_iter(sources.keys().copied()).join(", ");
        let mut named = options.iter().filter_map(|option| option.source.as_deref());
        if let Some(given) = named.find(|given| !sources.keys().any(|source| origin.is_named(source, given)))
        {
            return Err(format!(
                "--replicate: the project has no volume or directory '{given}'; use one of: {}",
                all()
            ));
        }
        let default = options.iter().rfind(|option| option.source.is_none());
        let mut sizes = BTreeMap::<&str, Size>::new();
        // A directory sorts before its contents.
        for (&source, &is_data) in &sources {
            let is_own = |option: &&Replicate| {
                option.source.as_ref().is_some_and(|given| origin.is_named(source, given))
            };
            let own = options.iter().rfind(is_own);
            if own.is_none() && !is_data
                || own.is_some_and(|option| option.size.is_none())
                || (!is_file(source) && sizes.keys().any(|directory| is_below(source, directory)))
            {
                continue;
            }
            let shown = shell_quoted(source);
            if is_file(source) || source == "/" {
                return Err(format!(
                    "{source} cannot be replicated, because it is not a data directory; if containers only read it, add ':ro' \
                     or pass --replicate {shown}=no; otherwise mount a directory that contains it"
                ));
            }
            let Some(size) = own.or(default).and_then(|option| option.size) else {
                return Err(format!(
                    "{source} has no size; pass --replicate SIZE, or --replicate {shown}=no"
                ));
            };
            sizes.insert(source, size);
        }

        let plan = Self::named(&sizes, members, origin)?;
        if plan.volumes.len() > MAX_VOLUMES {
            return Err(format!(
                "the project needs {} volumes, but a service has at most {MAX_VOLUMES}; pass --replicate SOURCE=no for caches and \
                 logs, or split the project: {}",
                plan.volumes.len(),
                Vec::from_iter(plan.volumes.into_keys()).join(", ")
            ));
        }
        Ok(plan)
    }

    fn named(sizes: &BTreeMap<&str, Size>, members: &[Member], origin: &Origin<'_>) -> Result<Self, String> {
        let wanted = sizes.keys().map(|source| origin.wanted_volume(source, members)).collect();
        let names = known::volume_names(wanted, &origin.known)?;
        let mut plan = Self { volumes: BTreeMap::new(), identities: BTreeMap::new() };
        for (source, size) in sizes {
            let identity = origin.identity(source);
            let Some(name) = names.get(&identity) else { continue };
            plan.volumes.insert((*source).to_owned(), (name.clone(), *size));
            plan.identities.insert(name.clone(), identity);
        }
        Ok(plan)
    }

    /// States the source of each volume, by which the next conversion finds it.
    pub fn add_sources(&self, part: &mut Part) {
        for volume in &mut part.entry.volume {
            volume.source = volume.name.as_ref().and_then(|name| self.identities.get(name)).cloned();
        }
    }

    /// The volume that holds a source, and the source's path in that volume.
    fn find<'a>(&self, source: &'a str) -> Option<(&VolumeName, &'a str)> {
        let (name, subpath) = storage::split_subpath(source).unwrap_or((source, ""));
        if let Some((volume, _)) = self.volumes.get(name) {
            return Some((volume, subpath));
        }
        if is_file(source) {
            return None;
        }

        self.volumes.iter().find_map(|(directory, (volume, _))| {
            Some((volume, source.strip_prefix(directory.as_str()).filter(|below| below.starts_with('/'))?))
        })
    }

    /// Replaces a container's `volumes` with mounts.
    pub fn mount(&self, member: &mut Member) -> Result<(), String> {
        let sources: Vec<String> =
            host_volumes(&member.task).map(|volume| volume.source.to_owned()).collect();
        let task = &mut member.task;
        let notes = &mut member.notes;
        let container = task.container.get_or_insert_default();

        let mut of_host = Vec::new();
        for entry in std::mem::take(&mut container.volumes) {
            let (source, rest) = entry.split_once(':').unwrap_or((&entry, ""));
            let is_host_volume = sources.iter().any(|known| known == source);
            let found = if is_host_volume { self.find(source) } else { None };
            let Some((volume, below)) = found else {
                of_host.push(source.to_owned());
                container.volumes.push(entry);
                continue;
            };

            storage::forget_notes(source, notes);
            let (target, options) = rest.split_once(':').unwrap_or((rest, ""));
            let path = if below.is_empty() { target.to_owned() } else { format!("{WHOLE_VOLUMES}/{volume}") };
            let mount = MountEntry {
                volume: Some(volume.clone()),
                path: Some(path.clone()),
                ..MountEntry::default()
            };
            if !below.is_empty() {
                if !task.mounts.contains(&mount) {
                    notes.add(format!("it uses a part of volume {volume}, and can read all of it at {path}"));
                    container.volumes.push(format!("{path}:{path}:ro"));
                }
                container.volumes.push(format!("{path}{below}:{rest}"));
            } else if !options.is_empty() {
                container.volumes.push(format!("{path}:{rest}"));
            }
            if !task.mounts.contains(&mount) {
                task.mounts.push(mount);
            }
        }

        let mut paths = task
            .mounts
            .iter()
            .filter(|mount| mount.volume.is_some())
            .flat_map(|mount| &mount.path)
            .peekable();
        if paths.peek().is_some() && member.mode != ModeName::Exclusive {
            member.mode = ModeName::Exclusive;
            member.count = None;
            notes.add("changed: it has one instance, because a replicated volume is mounted on one host");
        }

        let hidden = paths.find_map(|path| {
            Some((path, of_host.iter().find(|source| Path::new(source).starts_with(path))?))
        });
        hidden.map_or(Ok(()), |(path, source)| {
            Err(format!(
                "services.{}: the host's {source} would be taken for a part of the volume at {path}; move it on the host",
                member.name
            ))
        })
    }

    /// Declares the volumes in the service that mounts them, and permits the data that stays on the hosts. `notes` gets the
    /// commands that import the existing data from `node`.
    pub fn declare(&self, part: &mut Part, storage: &Storage, node: &str, notes: &mut Notes) {
        let entry = &mut part.entry;
        for volume in entry.task.iter().flat_map(host_volumes) {
            let portable = &mut entry.placement.portable_data;
            if volume.is_writable && !portable.iter().any(|known| known == volume.source) {
                portable.push(volume.source.to_owned());
            }
            if volume.source.starts_with('/') {
                part.notes.push(format!(
                    "{} does not fail over: copy it to every host, at the same path",
                    volume.source
                ));
            }
        }

        let Some(service) = &entry.name else { return };
        if entry.mode != Some(Choice(ModeName::Exclusive)) {
            return;
        }

        for (source, (name, size)) in &self.volumes {
            entry.volume.push(VolumeEntry {
                name: Some(name.clone()),
                size: Some(*size),
                ..VolumeEntry::default()
            });
            let import =
                format!("musterctl volume import {service}/{name} --node {} --from", shell_quoted(node));
            let from = shell_quoted(source);
            notes.add(match (source.starts_with('/'), Path::new(source).exists(), storage.has_volume(source)) {
                (true, true, _) | (false, _, true) => format!("run before 'apply': {import} {from}"),
                (true, false, _) => format!("if that directory exists on {node}, run before 'apply': {import} {from}"),
                (false, _, false) => format!(
                    "volume {name} STARTS EMPTY; to keep the data of the anonymous volume, find its NAME with 'docker inspect' \
                     before you stop the project, and run: {import} NAME"
                ),
            });
        }
    }
}
