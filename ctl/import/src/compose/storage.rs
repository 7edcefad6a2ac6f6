//! Converts the volumes, secrets and configs of a Compose project.

use std::collections::BTreeMap;
use std::path::Path;

use muster_core::id::SecretName;
use muster_core::spec::file::{ContainerEntry, FileEntry, MountEntry, TaskEntry};
use serde_yaml_ng::Value;

use super::super::{service_name, shell_quoted};
use super::load::{self, Project};
use super::notes::Notes;
use super::values::{Table, flag, size, text};

/// Docker's default directory for the data of named volumes.
const DOCKER_VOLUMES: &str = "/var/lib/docker/volumes";

/// Where the data of a top-level volume is.
enum Volume {
    /// In the engine's volume of this name.
    Named(String),
    /// In a directory of the host.
    Directory(String),
    /// On an NFS server: the device and its mount options.
    Nfs(String, String),
}

/// The top-level volumes, secrets and configs.
pub struct Storage {
    project: String,
    volumes: BTreeMap<String, Volume>,
    /// The content of each config that could be read.
    configs: BTreeMap<String, String>,
}

impl Storage {
    /// Takes the three keys out of the project.
    pub fn read(project: &mut Project, notes: &mut Notes) -> Self {
        let mut storage =
            Self { project: project.name.clone(), volumes: BTreeMap::new(), configs: BTreeMap::new() };
        for (name, value) in project.model.table("volumes").0 {
            let volume = volume(&project.name, &name, Table::of(&value).unwrap_or_default(), notes);
            storage.volumes.insert(name, volume);
        }
        for (name, value) in project.model.table("secrets").0 {
            let create = format!(
                "musterctl secret create {}",
                secret_name(&name).map_or(name, |name| name.to_string())
            );
            let command = match (value.get("file").and_then(text), value.get("environment").and_then(text)) {
                (Some(file), _) => format!("{create} --from-file {}", shell_quoted(&file)),
                (None, Some(variable)) => {
                    format!("printenv {} | tr -d '\\n' | {create}", shell_quoted(&variable))
                }
                (None, None) => format!("{create} --from-file FILE"),
            };
            notes.add(format!("run before 'apply': {command}"));
        }
        for (name, value) in project.model.table("configs").0 {
            let part = |key| value.get(key).and_then(text);
            let content = match part("file") {
                Some(file) => load::read(Path::new(&file))
                    .map_err(|why| format!("{why}; or copy it to every host, and list it in volumes")),
                None => part("content")
                    .or_else(|| project.variables.get(&part("environment")?))
                    .ok_or_else(|| "its content is not in the project".to_owned()),
            };
            match content {
                Ok(content) => drop(storage.configs.insert(name, content)),
                Err(why) => notes.lose(&format!("config {name}"), &why),
            }
        }
        storage
    }

    /// Whether data is in volumes that Docker manages.
    pub fn has_named_volumes(&self) -> bool {
        self.volumes.values().any(|volume| matches!(volume, Volume::Named(_)))
    }

    /// The engine's volume or the directory that a top-level volume stands for.
    pub fn source_named(&self, name: &str) -> Option<&str> {
        match self.volumes.get(name)? {
            Volume::Named(source) | Volume::Directory(source) => Some(source),
            Volume::Nfs(..) => None,
        }
    }

    /// Whether the engine's volume of this name is one of the top-level volumes.
    pub fn has_volume(&self, name: &str) -> bool {
        self.volumes.values().any(|volume| matches!(volume, Volume::Named(known) if known == name))
    }

    /// Takes the three keys out of the Compose service `name`.
    pub fn attach(&self, name: &str, table: &mut Table, task: &mut TaskEntry, notes: &mut Notes) {
        for value in table.list("volumes") {
            self.attach_volume(name, Table::of(&value).unwrap_or_default(), task, notes);
        }
        for mut config in table.list("configs").iter().filter_map(Table::of) {
            let source = config.convert("source", text).unwrap_or_default();
            let Some(content) = self.configs.get(&source) else {
                notes.lose(&format!("config {source}"), "its content could not be read");
                continue;
            };
            let target = config.convert("target", text).unwrap_or_else(|| source.clone());
            let ids = [config.convert("uid", text), config.convert("gid", text)];
            task.files.push(FileEntry {
                path: Some(format!("/{}", target.trim_start_matches('/'))),
                content: Some(content.clone()),
                mode: config.convert("mode", mode),
                owner: ids
                    .iter()
                    .any(Option::is_some)
                    .then(|| ids.map(|id| id.unwrap_or_else(|| "0".to_owned())).join(":")),
                ..FileEntry::default()
            });
            notes.lose_rest(&format!("config {source}: "), config);
        }
        let container = task.container.get_or_insert_default();
        table
            .list("secrets")
            .iter()
            .filter_map(Table::of)
            .for_each(|secret| attach_secret(secret, container, notes));
    }

    fn attach_volume(&self, name: &str, mut volume: Table, task: &mut TaskEntry, notes: &mut Notes) {
        let container = task.container.get_or_insert_default();
        let kind = volume.convert("type", |kind| {
            text(kind).filter(|kind| ["bind", "volume", "tmpfs"].contains(&kind.as_str()))
        });
        let target = volume.convert("target", text).unwrap_or_default();
        let target = target.trim_end_matches('/');
        let Some(kind) = kind else {
            return notes.lose(&format!("volume {target}"), "its type is not bind, volume or tmpfs");
        };
        let mut bind = volume.table("bind");
        let mut named = volume.table("volume");
        let mut tmpfs = volume.table("tmpfs");
        let read_only = (volume.convert("read_only", flag) == Some(true)).then(|| "ro".to_owned());
        if kind == "tmpfs" {
            let size = tmpfs.convert("size", size).map(|bytes| format!("size={bytes}"));
            let options = [read_only, size, tmpfs.convert("mode", mode).map(|mode| format!("mode={mode}"))];
            container.tmpfs.push(with_options(target.to_owned(), options));
        } else {
            let subpath = named.convert("subpath", text).map(|path| format!("/{path}")).unwrap_or_default();
            let source = match volume.convert("source", text) {
                Some(path) if kind == "bind" => host_path(path, notes),
                Some(source) => self.source_of(&source, &subpath, &mut task.mounts, notes),
                None => {
                    let path = service_name(target).map(|path| path.to_string()).unwrap_or_default();
                    let source = format!("{}_{name}_{path}", self.project).trim_start_matches('_').to_owned();
                    notes.add(format!(
                        "the anonymous volume {target} becomes the volume {source}, which STARTS EMPTY: copy its data there \
                         before 'docker compose down'"
                    ));
                    source
                }
            };
            container
                .volumes
                .push(with_options(format!("{source}:{target}"), [read_only, bind.convert("selinux", text)]));
        }
        bind.take("create_host_path");
        volume.take("consistency");
        [("bind", bind), ("volume", named), ("tmpfs", tmpfs)]
            .into_iter()
            .for_each(|(key, rest)| volume.put_back(key, rest));
        notes.lose_rest(&format!("volume {target}: "), volume);
    }

    /// The source of a volume in the generated file.
    fn source_of(
        &self,
        name: &str,
        subpath: &str,
        mounts: &mut Vec<MountEntry>,
        notes: &mut Notes,
    ) -> String {
        let undeclared = Volume::Named(name.to_owned());
        match self.volumes.get(name).unwrap_or(&undeclared) {
            Volume::Directory(path) => host_path(format!("{path}{subpath}"), notes),
            Volume::Named(name) if subpath.is_empty() => {
                notes.add(format!("volume {name} has its data only on the host where Compose ran, and STARTS EMPTY on any other"));
                name.clone()
            }
            Volume::Named(name) => {
                let path = format!("{DOCKER_VOLUMES}/{name}/_data{subpath}");
                notes.add(format!(
                    "a subpath of volume {name} becomes {path}; correct it if Docker has another data-root"
                ));
                path
            }
            Volume::Nfs(device, options) => {
                let path = format!("/mnt/{}_{name}", self.project);
                notes.add(format!(
                    "volume {name} becomes a mount of {device}, with the option sync so that it can fail over"
                ));
                let mount = MountEntry {
                    device: Some(device.clone()),
                    path: Some(path.clone()),
                    r#type: Some("nfs".to_owned()),
                    options: Some(options.clone()),
                    ..MountEntry::default()
                };
                if !mounts.contains(&mount) {
                    mounts.push(mount);
                }
                path + subpath
            }
        }
    }
}

/// Splits the source that stands for a subpath of a named volume into the volume's name and the subpath.
pub fn split_subpath(source: &str) -> Option<(&str, &str)> {
    let (name, rest) = source.strip_prefix(DOCKER_VOLUMES)?.strip_prefix('/')?.split_once('/')?;
    Some((name, rest.strip_prefix("_data").filter(|subpath| subpath.starts_with('/'))?))
}

/// Removes this module's advice about a source that is no longer stored on the host.
pub fn forget_notes(source: &str, notes: &mut Notes) {
    let starts = [
        format!("{source} must exist"),
        format!("{source} does not exist"),
        format!("volume {source} has its"),
    ];
    let parts = [format!("becomes the volume {source},"), format!("becomes {source};")];
    notes.0.retain(|note| {
        !starts.iter().any(|start| note.starts_with(start)) && !parts.iter().any(|part| note.contains(part))
    });
}

fn with_options<const N: usize>(entry: String, options: [Option<String>; N]) -> String {
    let options: Vec<String> = options.into_iter().flatten().collect();
    if options.is_empty() { entry } else { format!("{entry}:{}", options.join(",")) }
}

/// Permission bits in octal. YAML has already converted a number; a string is octal.
fn mode(value: &Value) -> Option<String> {
    let bits =
        value.as_u64().or_else(|| u64::from_str_radix(value.as_str()?.trim_start_matches("0o"), 8).ok())?;
    Some(format!("{bits:04o}"))
}

fn host_path(path: String, notes: &mut Notes) -> String {
    if Path::new(&path).exists() {
        notes.add(format!(
            "{path} must exist, with the same contents, on every host that may run this service"
        ));
    } else {
        let create = format!("mkdir -p {}", shell_quoted(&path));
        notes.add(format!(
            "{path} does not exist here, and Muster does not create it; on every host, run: {create}"
        ));
    }
    path
}

fn volume(project: &str, name: &str, mut table: Table, notes: &mut Notes) -> Volume {
    let external = table.take("external").filter(|external| flag(external) != Some(false));
    let own = table.convert("name", text).or_else(|| text(external.as_ref()?.get("name")?));
    let real =
        own.unwrap_or_else(|| if external.is_some() { name.to_owned() } else { format!("{project}_{name}") });

    table.convert("driver", |driver| text(driver).filter(|driver| driver == "local"));
    let is_local = table.0.iter().all(|(key, _)| key != "driver");
    let volume =
        table.convert("driver_opts", |options| if is_local { driver_options(options) } else { None });

    notes.lose_rest(&format!("volume {name}: "), table);
    volume.unwrap_or(Volume::Named(real))
}

/// The options of Docker's `local` driver are those of mount(8).
fn driver_options(options: &Value) -> Option<Volume> {
    let part = |key| options.get(key).and_then(text);
    let device = part("device")?;
    let flags = part("o").unwrap_or_default();
    if matches!(flags.as_str(), "bind" | "bind,rw" | "rw,bind") && device.starts_with('/') {
        return Some(Volume::Directory(device));
    }
    let kind = part("type").filter(|kind| kind == "nfs" || kind == "nfs4")?;
    let address = flags.split(',').find_map(|flag| flag.strip_prefix("addr="));
    let device = match (device.strip_prefix(':'), address) {
        (Some(export), Some(address)) if address.contains(':') => format!("[{address}]:{export}"),
        (Some(export), address) => format!("{}:{export}", address?),
        (None, _) => device,
    };
    let kept =
        flags.split(',').filter(|flag| !flag.starts_with("addr=") && !["", "sync", "async"].contains(flag));
    let version = (kind == "nfs4" && !flags.contains("vers=")).then_some("vers=4");
    Some(Volume::Nfs(device, kept.chain(version).chain(["sync"]).collect::<Vec<_>>().join(",")))
}

pub fn secret_name(name: &str) -> Option<SecretName> {
    SecretName::new(service_name(name).ok()?.as_str()).ok()
}

fn attach_secret(mut secret: Table, container: &mut ContainerEntry, notes: &mut Notes) {
    let source = secret.convert("source", text).unwrap_or_default();
    let target = secret.convert("target", text).unwrap_or_else(|| source.clone());
    let file = target.trim_start_matches("/run/secrets/");
    let Some(name) = secret_name(&source) else {
        return notes.lose(&format!("secret {source}"), "rename it");
    };
    if file.contains('/') {
        let advice = format!(
            "secrets are in /run/secrets; for another path, add a file whose template uses the secret {name}"
        );
        return notes.lose(&format!("secret {source} at {target}"), &advice);
    }
    container.secrets.insert(file.to_owned(), name);
    notes.lose_rest(&format!("secret {source}: "), secret);
}
