//! `[service.task.container]` of a service file.

use std::collections::{BTreeMap, BTreeSet};

use super::options::capability;
use super::{ContainerOptions, ContainerSpec, Engine, PublishedPort, Pull, Ulimit};
use crate::id::SecretName;
use crate::spec::file::print::unless;
use crate::spec::file::read::missing;
use crate::spec::file::table::table;
use crate::spec::file::{Choice, CommandEntry, EnvEntry, Named, Percent, Size};
use crate::spec::validate::{SpecError, wrong};

table!(
    /// `[service.task.container]`.
    ContainerEntry, "container" {
        /// Must be there.
        image: Option<String>,
        /// What the entry point gets; default: the image's.
        command: CommandEntry,
        /// The program; default: the image's.
        entrypoint: CommandEntry,
        /// Name or number in the image; default: the image's.
        user: Option<String>,
        /// Default: the image's.
        directory: Option<String>,
        /// Texts such as "8080:80": the host's port, and the container's.
        ports: Vec<String>,
        /// Texts such as "/srv/data:/data".
        volumes: Vec<String>,
        /// Default: one that the containers of the service share.
        network: Option<String>,
        /// Default: the image's, or TERM.
        stop_signal: Option<String>,
        /// Default: no limit.
        memory_max: Option<Size>,
        /// Default: no limit.
        cpu_max: Option<Percent>,
        /// Default: podman where it is, or else Docker.
        engine: Option<Choice<Engine>>,
        /// Default: missing.
        pull: Option<Choice<Pull>>,
        /// Capabilities to add.
        cap_add: BTreeSet<String>,
        /// Capabilities to remove.
        cap_drop: BTreeSet<String>,
        /// Whether set-user-ID programs gain no privileges.
        no_new_privileges: bool,
        /// Whether the root file system is read-only.
        read_only: bool,
        /// Texts such as "/tmp:size=64m".
        tmpfs: Vec<String>,
        /// Texts such as "/dev/net/tun".
        devices: Vec<String>,
        /// Default: the engine's.
        shm_size: Option<Size>,
        /// Default: the engine's.
        pids_max: Option<u32>,
        /// Further host names.
        aliases: BTreeSet<String>,
        /// Kernel parameters.
        sysctls: BTreeMap<String, String>,
        /// Resource limits.
        ulimits: BTreeMap<String, Ulimit>,
        /// Labels in the engine.
        labels: BTreeMap<String, String>,
        /// Environment variables.
        env: BTreeMap<String, EnvEntry>,
        /// Files below `/run/secrets`, each with the name of a secret.
        secrets: BTreeMap<String, SecretName>,
    }
);

impl Named for Engine {
    const KEY: &'static str = "engine";
    const NAMES: &'static [&'static str] = &["auto", "podman", "docker"];
    const VALUES: &'static [Self] = &[Self::Auto, Self::Podman, Self::Docker];
}

impl Named for Pull {
    const KEY: &'static str = "pull";
    const NAMES: &'static [&'static str] = &["missing", "always", "never"];
    const VALUES: &'static [Self] = &[Self::Missing, Self::Always, Self::Never];
}

impl ContainerEntry {
    /// What it declares; `path`: where it stands.
    pub(in crate::spec) fn read(self, path: &str) -> Result<ContainerSpec, SpecError> {
        let image = self
            .image
            .ok_or_else(|| missing(format!("{path}.image"), "add image = \"docker.io/library/redis:7\""))?;
        let port = |text: String| {
            let remedy = "write the host port and the container port: \"8080:80\", \"127.0.0.1:8080:80\" or \"53:53/udp\"";
            text.parse().map_err(|_| {
                wrong(format!("{path}.ports"), format!("'{text}' is not a valid port mapping"), remedy)
            })
        };
        Ok(ContainerSpec {
            image,
            command: self.command.0,
            entrypoint: self.entrypoint.0,
            env: self
                .env
                .into_iter()
                .map(|(name, value)| text(path, name, value))
                .collect::<Result<_, _>>()?,
            secrets: self.secrets,
            ports: self.ports.into_iter().map(port).collect::<Result<_, _>>()?,
            volumes: self.volumes,
            network: self.network,
            user: self.user,
            directory: self.directory,
            // People write it in either case.
            stop_signal: self.stop_signal.map(|name| name.to_ascii_uppercase()),
            memory_max_bytes: self.memory_max.map(|size| size.0),
            cpu_max_percent: self.cpu_max.map(|share| share.0),
            engine: self.engine.map_or_else(Engine::default, |choice| choice.0),
            pull: self.pull.map_or_else(Pull::default, |choice| choice.0),
            options: ContainerOptions {
                cap_add: self.cap_add.iter().map(|name| capability(name)).collect(),
                cap_drop: self.cap_drop.iter().map(|name| capability(name)).collect(),
                no_new_privileges: self.no_new_privileges,
                read_only: self.read_only,
                tmpfs: self.tmpfs,
                devices: self.devices,
                shm_size_bytes: self.shm_size.map(|size| size.0),
                pids_max: self.pids_max,
                aliases: self.aliases,
                sysctls: self.sysctls,
                ulimits: self.ulimits,
                labels: self.labels,
            },
        })
    }
}

/// A secret as a variable would lie on the engine's disk.
fn text(path: &str, name: String, value: EnvEntry) -> Result<(String, String), SpecError> {
    match value {
        EnvEntry::Text(text) => Ok((name, text)),
        EnvEntry::Secret(_) => {
            let problem = format!("{name} is a secret, and the container engine would write it to disk");
            let remedy = "list it in secrets, which provides it as a file in /run/secrets; many images read that path from NAME_FILE";
            Err(wrong(format!("{path}.env"), problem, remedy))
        }
    }
}

impl From<&ContainerSpec> for ContainerEntry {
    fn from(container: &ContainerSpec) -> Self {
        let text = |(name, text): (&String, &String)| (name.clone(), EnvEntry::Text(text.clone()));
        let options = container.options.clone();
        Self {
            image: Some(container.image.clone()),
            command: CommandEntry(container.command.clone()),
            entrypoint: CommandEntry(container.entrypoint.clone()),
            user: container.user.clone(),
            directory: container.directory.clone(),
            ports: container.ports.iter().map(PublishedPort::to_string).collect(),
            volumes: container.volumes.clone(),
            network: container.network.clone(),
            stop_signal: container.stop_signal.clone(),
            memory_max: container.memory_max_bytes.map(Size),
            cpu_max: container.cpu_max_percent.map(Percent),
            engine: unless(container.engine, &Engine::default()).map(Choice),
            pull: unless(container.pull, &Pull::default()).map(Choice),
            env: container.env.iter().map(text).collect(),
            secrets: container.secrets.clone(),
            cap_add: options.cap_add,
            cap_drop: options.cap_drop,
            no_new_privileges: options.no_new_privileges,
            read_only: options.read_only,
            tmpfs: options.tmpfs,
            devices: options.devices,
            shm_size: options.shm_size_bytes.map(Size),
            pids_max: options.pids_max,
            aliases: options.aliases,
            sysctls: options.sysctls,
            ulimits: options.ulimits,
            labels: options.labels,
        }
    }
}
