//! The description of the container to run, as passed by the driver.

use std::collections::BTreeMap;
use std::io;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr};

use muster_core::spec::driver::container::{self, PidNamespace};
use serde::{Deserialize, Serialize};
use serde_json::Value;

use super::bind_mount::TemporaryBindMount;

/// The variable that holds the order; numbered variables hold the remainder. Arguments are not used, because all users can see
/// them.
const VARIABLE: &str = "MUSTER_CONTAINER";
/// The kernel rejects a variable of 128 KiB or more.
const VARIABLE_BYTES_MAX: usize = 100 << 10;

/// The label of a container or volume that names its task: `SERVICE/INDEX/TASK`.
pub const TASK_LABEL: &str = "muster.task";
/// The label of the containers that own or use a shared network without a holder, and of a holder: `SERVICE/INDEX`.
pub const NETWORK_LABEL: &str = "muster.network";
/// The label of the networks and containers of a [`Group`]: `SERVICE/INDEX`.
pub const GROUP_LABEL: &str = "muster.group";

/// A container.
#[derive(Clone, Default, Serialize, Deserialize)]
pub struct Order {
    /// Its name in the engine.
    pub name: String,
    /// The engine that runs it.
    pub engine: Engine,
    /// The labels of containers that earlier runs may have left.
    pub leftovers: Vec<String>,
    /// The names of the containers that share its network.
    #[serde(default)]
    pub guests: Vec<String>,
    /// Files with secrets.
    pub secrets: BTreeMap<String, String>,
    /// Environment variables with secrets.
    #[serde(default)]
    pub secret_env: BTreeMap<String, String>,
    /// Its mounts.
    pub loan: Option<TemporaryBindMount>,
    /// The description that is sent to the engine, without the namespace and the secrets.
    pub container: Value,
    /// The PID namespace that it runs in.
    #[serde(default)]
    pub pid_namespace: PidNamespace,
    /// The networks that the runner must provide.
    #[serde(default)]
    pub group: Option<Group>,
    /// The server for the names of services, if the container is to resolve them.
    #[serde(default)]
    pub dns: Option<ClusterDns>,
    /// The ports that lead to other services.
    #[serde(default)]
    pub links: Vec<Link>,
}

/// A port in the container's network namespace whose connections go to a published port.
#[derive(Clone, Serialize, Deserialize)]
pub struct Link {
    pub listen: SocketAddr,
    /// The published port.
    pub to: u16,
    /// The password with which each connection logs in to Redis first.
    pub redis_password: Option<String>,
}

/// The DNS server of this host's agent.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ClusterDns {
    /// Its address, as seen from the host.
    pub server: SocketAddr,
    /// Its zone.
    pub domain: String,
}

impl ClusterDns {
    /// Returns `None` if the agent listens on no address.
    #[must_use]
    pub fn new(listen: &[SocketAddr], domain: &str) -> Option<Self> {
        let mut server = *listen.first()?;
        if server.ip().is_unspecified() {
            let loopback: IpAddr =
                if server.is_ipv4() { Ipv4Addr::LOCALHOST.into() } else { Ipv6Addr::LOCALHOST.into() };
            server.set_ip(loopback);
        }
        Some(Self { server, domain: domain.to_owned() })
    }
}

/// The networks of an instance.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub struct Group {
    /// `SERVICE/INDEX`.
    pub instance: String,
    /// The owner of the shared network, if the container uses it.
    pub holder: Option<Holder>,
    /// The networks on which containers have their own addresses, including those that this container does not join.
    pub networks: Vec<Network>,
}

/// The container that owns a shared network.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub struct Holder {
    /// Its name in the engine.
    pub name: String,
    /// The part of its description that concerns the network: ports, host names and kernel parameters.
    pub network: Value,
}

/// A network of an instance.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub struct Network {
    /// Its name in the engine.
    pub name: String,
    /// Default: chosen by the engine.
    pub subnet: Option<String>,
    /// Whether it has no route to the outside.
    pub internal: bool,
    /// Whether it is created outside Muster.
    pub external: bool,
    /// Its containers, in the order of the tasks.
    pub members: Vec<Member>,
}

/// A container on a [`Network`].
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub struct Member {
    /// The name of its task, and its other host names.
    pub names: Vec<String>,
    /// Its declared address.
    pub address: Option<Ipv4Addr>,
    /// Whether it is the container of this order.
    pub is_own: bool,
}

/// The serialised form of [`container::Engine`].
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Engine {
    /// The first engine that is available.
    #[default]
    Auto,
    Podman,
    Docker,
}

impl From<container::Engine> for Engine {
    fn from(engine: container::Engine) -> Self {
        match engine {
            container::Engine::Auto => Self::Auto,
            container::Engine::Podman => Self::Podman,
            container::Engine::Docker => Self::Docker,
        }
    }
}

impl From<Engine> for container::Engine {
    fn from(engine: Engine) -> Self {
        match engine {
            Engine::Auto => Self::Auto,
            Engine::Podman => Self::Podman,
            Engine::Docker => Self::Docker,
        }
    }
}

impl Order {
    /// The environment variables that pass the order.
    ///
    /// # Errors
    /// If it cannot be serialised.
    pub fn variables(&self) -> serde_json::Result<Vec<(String, String)>> {
        let text = serde_json::to_string(self)?;
        let mut rest = text.as_str();
        let mut all = Vec::new();
        while !rest.is_empty() {
            let end = (0..=rest.len().min(VARIABLE_BYTES_MAX)).rev().find(|at| rest.is_char_boundary(*at));
            let (piece, after) = rest.split_at(end.unwrap_or_default());
            all.push((name_of(all.len()), piece.to_owned()));
            rest = after;
        }
        Ok(all)
    }

    /// The order of this process, or of the task in whose environment it was started.
    ///
    /// # Errors
    /// If there is none, because the subcommand was run manually and not by a task.
    pub fn of_environment() -> io::Result<Self> {
        Self::read(|name| std::env::var(name).ok())
    }

    /// Reads the order from these variables.
    ///
    /// # Errors
    /// When there is none.
    pub fn read(variable: impl Fn(&str) -> Option<String>) -> io::Result<Self> {
        let text: String = (0..).map_while(|number| variable(&name_of(number))).collect();
        if text.is_empty() {
            return Err(io::Error::other("this command can only be run by a task"));
        }
        Ok(serde_json::from_str(&text)?)
    }
}

fn name_of(number: usize) -> String {
    if number == 0 { VARIABLE.to_owned() } else { format!("{VARIABLE}_{number}") }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn large_order_is_split_across_environment_variables() {
        let secret = |number: usize| (format!("s{number}"), "ü\n".repeat(10 << 10));
        let order = Order { secrets: (0..5).map(secret).collect(), ..Order::default() };
        let variables = order.variables().unwrap();
        assert!(variables.len() > 1 && variables.iter().all(|(_, piece)| piece.len() <= VARIABLE_BYTES_MAX));
        let find =
            |name: &str| variables.iter().find(|(known, _)| known == name).map(|(_, piece)| piece.clone());
        assert_eq!(Order::read(find).unwrap().secrets, order.secrets);
        assert!(Order::read(|_| None).is_err());
    }
}
