//! `[service.task.container]` of a service file.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;

use serde::de::value::{MapAccessDeserializer, SeqAccessDeserializer};
use serde::{Deserialize, Deserializer, Serialize, Serializer, de};

use super::options::capability;
use super::{
    Attachment, ContainerOptions, ContainerSpec, Engine, LinkEntry, PidNamespace, PublishedPort, Pull, Ulimit,
};
use crate::id::SecretName;
use crate::spec::driver::exec::file::{env_entries, split_env};
use crate::spec::file::print::unless;
use crate::spec::file::read::missing;
use crate::spec::file::table::table;
use crate::spec::file::{Choice, CommandEntry, EnvEntry, Named, Percent, SecretEntry, Size};
use crate::spec::validate::{SpecError, wrong};

table!(
    /// The `container` driver, which runs a Podman or Docker container.
    ContainerEntry, "container" {
        /// The image reference, such as `docker.io/library/redis:7`. Required.
        image: Option<String>,
        /// The arguments of the entry point. Default: from the image.
        command: CommandEntry,
        /// The program and its first arguments. Default: from the image.
        entrypoint: CommandEntry,
        /// The name or ID of the user in the container. Default: from the image.
        user: Option<String>,
        /// The working directory. Default: from the image.
        directory: Option<String>,
        /// The published ports, with the host port first: `service:8080:80` on the node's service address, `8080:80` on all
        /// addresses, `127.0.0.1:8080:80` or `53:53/udp`.
        ports: Vec<String>,
        /// Host paths or named volumes: `/srv/data:/data` or `name:/data`. Append `:ro` for read-only access.
        volumes: Vec<String>,
        /// `host`, `none`, or a network of the engine. Default: one that the containers of the instance share.
        network: Option<String>,
        /// The signal for a graceful stop. Default: from the image, or `TERM`.
        stop_signal: Option<String>,
        /// The memory limit of the container, such as `512M`. Default: none.
        memory_max: Option<Size>,
        /// The CPU limit of the container in percent of one core, such as `150%`. Default: none.
        cpu_max: Option<Percent>,
        /// The container engine. Default: `auto`, which is Podman if its socket is listening, and Docker otherwise.
        engine: Option<Choice<Engine>>,
        /// When a host pulls the image. With `always`, the tag is resolved whenever a task changes. Default: `missing`.
        pull: Option<Choice<Pull>>,
        /// The secret with `USER:PASSWORD` for the registry of the image. Default: the login that each host has stored.
        registry_login: Option<SecretEntry>,
        /// The capabilities to add, such as `NET_ADMIN`.
        cap_add: BTreeSet<String>,
        /// The capabilities to remove, such as `ALL`.
        cap_drop: BTreeSet<String>,
        /// Whether set-user-ID programs gain no privileges.
        no_new_privileges: bool,
        /// Whether the root file system is read-only.
        read_only: bool,
        /// In-memory file systems, such as `/tmp` or `/cache:size=64m`.
        tmpfs: Vec<String>,
        /// Devices of the host, such as `/dev/net/tun` or `/dev/sda:/dev/disk:r`.
        devices: Vec<String>,
        /// The size of `/dev/shm`. Default: the engine's.
        shm_size: Option<Size>,
        /// The maximum number of processes and threads. Default: the engine's.
        pids_max: Option<u32>,
        /// Further host names by which the other containers of the instance reach this one.
        aliases: BTreeSet<String>,
        /// The host name of the container. Default: chosen by the engine.
        hostname: Option<String>,
        /// Further entries of the hosts file, such as `db.example:192.0.2.7`.
        extra_hosts: Vec<String>,
        /// Host names and ports that lead to the published ports of other services; at most 64.
        links: Vec<LinkEntry>,
        /// The addresses of the name servers. Default: the engine's.
        dns: Vec<String>,
        /// The PID namespace: the `task`'s, or one in which the main process is PID 1, `nested` in the task's or created by
        /// the `engine`. Default: `auto`, which is `nested` for an init system.
        pid_namespace: Option<Choice<PidNamespace>>,
        /// The networks of the instance that the container joins: a list of names, or a table with their settings.
        networks: NetworksEntry,
        /// Kernel parameters of the container's namespaces, such as `net.core.somaxconn`.
        sysctls: BTreeMap<String, String>,
        /// Resource limits by name, such as `nofile`: a number, `unlimited` or `SOFT:HARD`.
        ulimits: BTreeMap<String, Ulimit>,
        /// The labels of the container in its engine.
        labels: BTreeMap<String, String>,
        /// Environment variables, in addition to those of the image. A value is a string or a secret.
        env: BTreeMap<String, EnvEntry>,
        /// Files in `/run/secrets`: the name of each file, and the name of the secret that it contains.
        secrets: BTreeMap<String, SecretName>,
    }
);

table!(
    /// The settings of a container on one network.
    AttachmentEntry, "network" {
        /// The IPv4 address of the container. It requires `subnet` or `external`. Default: the lowest free one.
        address: Option<String>,
        /// The IPv4 subnet, such as `172.20.0.0/24`. Default: chosen by the engine.
        subnet: Option<String>,
        /// Whether the network has no route to the outside.
        internal: bool,
        /// Whether it is an existing network of the engine, which Muster neither creates nor removes.
        external: bool,
    }
);

/// `networks`: a list of names, or a table with the settings of each network.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct NetworksEntry(pub BTreeMap<String, AttachmentEntry>);

impl Serialize for NetworksEntry {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        if self.0.values().all(|entry| *entry == AttachmentEntry::default()) {
            serializer.collect_seq(self.0.keys())
        } else {
            self.0.serialize(serializer)
        }
    }
}

impl<'de> Deserialize<'de> for NetworksEntry {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        struct Value;
        impl<'de> de::Visitor<'de> for Value {
            type Value = NetworksEntry;

            fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
                f.write_str("a list of network names, or a table of networks")
            }

            fn visit_seq<A: de::SeqAccess<'de>>(self, list: A) -> Result<NetworksEntry, A::Error> {
                let names = Vec::<String>::deserialize(SeqAccessDeserializer::new(list))?;
                Ok(NetworksEntry(names.into_iter().map(|name| (name, AttachmentEntry::default())).collect()))
            }

            fn visit_map<A: de::MapAccess<'de>>(self, table: A) -> Result<NetworksEntry, A::Error> {
                BTreeMap::deserialize(MapAccessDeserializer::new(table)).map(NetworksEntry)
            }
        }
        deserializer.deserialize_any(Value)
    }
}

impl AttachmentEntry {
    fn read(self, path: &str) -> Result<Attachment, SpecError> {
        let address = |text: String| {
            let problem = format!("{text:?} is not an IPv4 address");
            text.parse().map_err(|_| wrong(format!("{path}.address"), problem, "write it as \"172.20.0.2\""))
        };
        let subnet = |text: String| {
            text.parse().map_err(|problem: String| {
                wrong(format!("{path}.subnet"), problem, "write it as \"172.20.0.0/24\"")
            })
        };
        Ok(Attachment {
            address: self.address.map(address).transpose()?,
            subnet: self.subnet.map(subnet).transpose()?,
            internal: self.internal,
            external: self.external,
        })
    }
}

impl From<Attachment> for AttachmentEntry {
    fn from(attachment: Attachment) -> Self {
        Self {
            address: attachment.address.map(|address| address.to_string()),
            subnet: attachment.subnet.map(|subnet| subnet.to_string()),
            internal: attachment.internal,
            external: attachment.external,
        }
    }
}

impl Named for PidNamespace {
    const KEY: &'static str = "pid_namespace";
    const NAMES: &'static [&'static str] = &["auto", "task", "nested", "engine"];
    const VALUES: &'static [Self] = &[Self::Auto, Self::Task, Self::Nested, Self::Engine];
}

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
    /// Converts the entry to a spec. `path` is its key path, for errors.
    pub(in crate::spec) fn read(self, path: &str) -> Result<ContainerSpec, SpecError> {
        let image = self
            .image
            .ok_or_else(|| missing(format!("{path}.image"), "add image = \"docker.io/library/redis:7\""))?;
        let port = |text: String| {
            let remedy = "write the host port and the container port: \"service:8080:80\", \"8080:80\", \"127.0.0.1:8080:80\" or \"53:53/udp\"";
            text.parse().map_err(|_| {
                wrong(format!("{path}.ports"), format!("'{text}' is not a valid port mapping"), remedy)
            })
        };
        let attachment = |(name, entry): (String, AttachmentEntry)| {
            entry.read(&format!("{path}.networks.{name}")).map(|attachment| (name, attachment))
        };
        let login = |entry: SecretEntry| {
            entry.secret.ok_or_else(|| {
                missing(format!("{path}.registry_login.secret"), "write { secret = \"NAME\" }")
            })
        };
        let (env, secret_env) = split_env(self.env, path)?;
        Ok(ContainerSpec {
            image,
            command: self.command.0,
            entrypoint: self.entrypoint.0,
            env,
            secret_env,
            registry_login: self.registry_login.map(login).transpose()?,
            secrets: self.secrets,
            ports: self.ports.into_iter().map(port).collect::<Result<_, _>>()?,
            volumes: self.volumes,
            network: self.network,
            user: self.user,
            directory: self.directory,
            // Signal names are case-insensitive.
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
                networks: self.networks.0.into_iter().map(attachment).collect::<Result<_, _>>()?,
                hostname: self.hostname,
                extra_hosts: self.extra_hosts,
                links: self.links.into_iter().map(|link| link.read(path)).collect::<Result<_, _>>()?,
                dns: self.dns,
                pid_namespace: self.pid_namespace.map_or_else(PidNamespace::default, |choice| choice.0),
            },
        })
    }
}

impl From<&ContainerSpec> for ContainerEntry {
    fn from(container: &ContainerSpec) -> Self {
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
            registry_login: container.registry_login.clone().map(|name| SecretEntry { secret: Some(name) }),
            env: env_entries(&container.env, &container.secret_env),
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
            networks: NetworksEntry(
                options.networks.into_iter().map(|(name, one)| (name, one.into())).collect(),
            ),
            hostname: options.hostname,
            extra_hosts: options.extra_hosts,
            links: options.links.into_iter().map(LinkEntry::from).collect(),
            dns: options.dns,
            pid_namespace: unless(options.pid_namespace, &PidNamespace::default()).map(Choice),
        }
    }
}
