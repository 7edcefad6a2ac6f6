//! The driver `container`.

use muster_core::spec::ContainerSpec;
use muster_core::spec::driver::container::{
    Attachment, ContainerOptions, Engine, Link, PidNamespace, PublishedPort, Pull, Subnet, Ulimit,
};
use muster_proto::v1;

use crate::error::{DecodeError, known, secret_name};

pub(super) fn container_to_proto(container: &ContainerSpec) -> v1::ContainerSpec {
    v1::ContainerSpec {
        image: container.image.clone(),
        command: container.command.clone(),
        entrypoint: container.entrypoint.clone(),
        env: container.env.iter().map(|(name, text)| (name.clone(), text.clone())).collect(),
        secrets: container.secrets.iter().map(|(file, name)| (file.clone(), name.to_string())).collect(),
        secret_env: container.secret_env.iter().map(|(key, name)| (key.clone(), name.to_string())).collect(),
        registry_login: container.registry_login.as_ref().map(ToString::to_string),
        ports: container.ports.iter().map(PublishedPort::to_string).collect(),
        volumes: container.volumes.clone(),
        network: container.network.clone(),
        user: container.user.clone(),
        directory: container.directory.clone(),
        stop_signal: container.stop_signal.clone(),
        memory_max_bytes: container.memory_max_bytes,
        cpu_max_percent: container.cpu_max_percent,
        options: (container.options != ContainerOptions::default())
            .then(|| options_to_proto(container.options.clone())),
        engine: match container.engine {
            Engine::Auto => v1::ContainerEngine::Auto,
            Engine::Podman => v1::ContainerEngine::Podman,
            Engine::Docker => v1::ContainerEngine::Docker,
        }
        .into(),
        pull: match container.pull {
            Pull::Missing => v1::ImagePull::Missing,
            Pull::Always => v1::ImagePull::Always,
            Pull::Never => v1::ImagePull::Never,
        }
        .into(),
    }
}

pub(super) fn container_from_proto(container: v1::ContainerSpec) -> Result<ContainerSpec, DecodeError> {
    let secret = |(file, name): (String, String)| Ok((file, secret_name(&name, "container.secrets")?));
    let port = |text: String| text.parse().map_err(|_| DecodeError::Ports { field: "container.ports" });
    Ok(ContainerSpec {
        image: container.image,
        command: container.command,
        entrypoint: container.entrypoint,
        env: container.env.into_iter().collect(),
        secrets: container.secrets.into_iter().map(secret).collect::<Result<_, DecodeError>>()?,
        secret_env: container.secret_env.into_iter().map(secret).collect::<Result<_, DecodeError>>()?,
        registry_login: container
            .registry_login
            .map(|name| secret_name(&name, "container.registry_login"))
            .transpose()?,
        ports: container.ports.into_iter().map(port).collect::<Result<_, DecodeError>>()?,
        volumes: container.volumes,
        network: container.network,
        user: container.user,
        directory: container.directory,
        stop_signal: container.stop_signal,
        memory_max_bytes: container.memory_max_bytes,
        cpu_max_percent: container.cpu_max_percent,
        options: container.options.map(options_from_proto).transpose()?.unwrap_or_default(),
        engine: match known(container.engine, "container.engine")? {
            v1::ContainerEngine::Auto => Engine::Auto,
            v1::ContainerEngine::Podman => Engine::Podman,
            v1::ContainerEngine::Docker => Engine::Docker,
        },
        pull: match known(container.pull, "container.pull")? {
            v1::ImagePull::Missing => Pull::Missing,
            v1::ImagePull::Always => Pull::Always,
            v1::ImagePull::Never => Pull::Never,
        },
    })
}

fn options_to_proto(options: ContainerOptions) -> v1::ContainerOptions {
    v1::ContainerOptions {
        cap_add: options.cap_add.into_iter().collect(),
        cap_drop: options.cap_drop.into_iter().collect(),
        no_new_privileges: options.no_new_privileges,
        read_only: options.read_only,
        tmpfs: options.tmpfs,
        devices: options.devices,
        shm_size_bytes: options.shm_size_bytes,
        pids_max: options.pids_max,
        aliases: options.aliases.into_iter().collect(),
        sysctls: options.sysctls,
        ulimits: options
            .ulimits
            .into_iter()
            .map(|(name, l)| (name, v1::Ulimit { soft: l.soft, hard: l.hard }))
            .collect(),
        labels: options.labels,
        networks: options.networks.into_iter().map(|(name, one)| (name, attachment_to_proto(one))).collect(),
        hostname: options.hostname,
        extra_hosts: options.extra_hosts,
        links: options.links.into_iter().map(link_to_proto).collect(),
        dns: options.dns,
        pid_namespace: match options.pid_namespace {
            PidNamespace::Auto => v1::PidNamespace::Auto,
            PidNamespace::Task => v1::PidNamespace::Task,
            PidNamespace::Nested => v1::PidNamespace::Nested,
            PidNamespace::Engine => v1::PidNamespace::Engine,
        }
        .into(),
    }
}

fn attachment_to_proto(attachment: Attachment) -> v1::NetworkAttachment {
    v1::NetworkAttachment {
        address: attachment.address.map(u32::from),
        subnet: attachment.subnet.map(|subnet| subnet.base.into()),
        prefix_length: attachment.subnet.map_or(0, |subnet| subnet.prefix),
        internal: attachment.internal,
        external: attachment.external,
    }
}

fn attachment_from_proto(attachment: v1::NetworkAttachment) -> Attachment {
    Attachment {
        address: attachment.address.map(Into::into),
        subnet: attachment.subnet.map(|base| Subnet { base: base.into(), prefix: attachment.prefix_length }),
        internal: attachment.internal,
        external: attachment.external,
    }
}

fn options_from_proto(options: v1::ContainerOptions) -> Result<ContainerOptions, DecodeError> {
    Ok(ContainerOptions {
        cap_add: options.cap_add.into_iter().collect(),
        cap_drop: options.cap_drop.into_iter().collect(),
        no_new_privileges: options.no_new_privileges,
        read_only: options.read_only,
        tmpfs: options.tmpfs,
        devices: options.devices,
        shm_size_bytes: options.shm_size_bytes,
        pids_max: options.pids_max,
        aliases: options.aliases.into_iter().collect(),
        sysctls: options.sysctls,
        ulimits: options
            .ulimits
            .into_iter()
            .map(|(name, l)| (name, Ulimit { soft: l.soft, hard: l.hard }))
            .collect(),
        labels: options.labels,
        networks: options
            .networks
            .into_iter()
            .map(|(name, one)| (name, attachment_from_proto(one)))
            .collect(),
        hostname: options.hostname,
        extra_hosts: options.extra_hosts,
        links: options.links.into_iter().map(link_from_proto).collect::<Result<_, _>>()?,
        dns: options.dns,
        pid_namespace: match known(options.pid_namespace, "container.pid_namespace")? {
            v1::PidNamespace::Auto => PidNamespace::Auto,
            v1::PidNamespace::Task => PidNamespace::Task,
            v1::PidNamespace::Nested => PidNamespace::Nested,
            v1::PidNamespace::Engine => PidNamespace::Engine,
        },
    })
}

fn link_to_proto(link: Link) -> v1::ContainerLink {
    let redis_password = link.redis_password.map(|name| name.to_string());
    v1::ContainerLink { host: link.host, port: link.port.into(), to: link.to.into(), redis_password }
}

fn link_from_proto(link: v1::ContainerLink) -> Result<Link, DecodeError> {
    let redis_password = link.redis_password.map(|name| secret_name(&name, "container.links")).transpose()?;
    Ok(Link { host: link.host, port: super::port(link.port)?, to: super::port(link.to)?, redis_password })
}
