//! Automatic host ports: `port = "auto"`. `apply` assigns the numbers with each placement.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::ops::RangeInclusive;

use schemars::{Schema, SchemaGenerator, json_schema};
use serde::{Deserialize, Deserializer, Serialize, Serializer, de};

use super::PortSpec;
use crate::id::TaskName;
use crate::spec::file::schema::KeyValue;
use crate::spec::validate::{SpecError, wrong};
use crate::spec::{ContainerSpec, Mode, ServiceSpec, TaskSpec};

/// The numbers of automatic ports. They are below the ephemeral ports of Linux, and below the node ports of Kubernetes.
pub const AUTOMATIC_PORTS: RangeInclusive<u16> = 20_000..=29_999;
/// The value of `port` that requests an automatic port.
const AUTO: &str = "auto";

/// The numbers of an instance's automatic ports, by [`PortSpec::socket`].
pub type AssignedPorts = BTreeMap<String, u16>;

/// The settings of a port whose number differs from instance to instance.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct AutomaticPort {
    /// The name of an earlier automatic port whose number it has too.
    pub shared_with: Option<String>,
    /// The port in a container to which it is forwarded. Without one, a task opens the host port itself.
    pub container_port: Option<u16>,
    /// The task of that container; `None` if the service has only one.
    pub task: Option<TaskName>,
}

/// The value of the key `port`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum HostPort {
    /// The same number on every host.
    Fixed(u16),
    /// A number that Muster assigns.
    Automatic,
    /// The number of the automatic port with this name.
    SharedWith(String),
}

impl Serialize for HostPort {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        match self {
            Self::Fixed(number) => serializer.serialize_u16(*number),
            Self::Automatic => serializer.serialize_str(AUTO),
            Self::SharedWith(name) => serializer.serialize_str(name),
        }
    }
}

impl<'de> Deserialize<'de> for HostPort {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        struct NumberOrName;
        impl<'de> de::Visitor<'de> for NumberOrName {
            type Value = HostPort;

            fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
                f.write_str("a number from 1 to 65535, \"auto\", or the name of an automatic port")
            }

            fn visit_newtype_struct<D: Deserializer<'de>>(self, value: D) -> Result<HostPort, D::Error> {
                value.deserialize_any(self)
            }

            fn visit_u64<E: de::Error>(self, number: u64) -> Result<HostPort, E> {
                let invalid = |_| E::invalid_value(de::Unexpected::Unsigned(number), &self);
                u16::try_from(number).map(HostPort::Fixed).map_err(invalid)
            }

            fn visit_i64<E: de::Error>(self, number: i64) -> Result<HostPort, E> {
                let invalid = |_| E::invalid_value(de::Unexpected::Signed(number), &self);
                u16::try_from(number).map(HostPort::Fixed).map_err(invalid)
            }

            fn visit_str<E: de::Error>(self, text: &str) -> Result<HostPort, E> {
                Ok(if text == AUTO { HostPort::Automatic } else { HostPort::SharedWith(text.to_owned()) })
            }
        }
        // The reader of service files passes an integer as text, unless the type has this name.
        deserializer.deserialize_newtype_struct("IntegerOrText", NumberOrName)
    }
}

impl KeyValue for HostPort {
    fn schema(generator: &mut SchemaGenerator) -> Schema {
        json_schema!({ "anyOf": [u16::schema(generator), { "type": "string", "pattern": "^[a-z0-9-]+$" }] })
    }
}

impl PortSpec {
    /// Its number, if that is the same for all instances.
    #[must_use]
    pub fn fixed(&self) -> Option<u16> {
        self.automatic.is_none().then_some(self.port)
    }

    /// The name under which the number of an automatic port is assigned.
    #[must_use]
    pub fn socket(&self) -> Option<&str> {
        Some(self.automatic.as_ref()?.shared_with.as_deref().unwrap_or(&self.name))
    }

    /// Its number for an instance with these automatic ports.
    #[must_use]
    pub fn number(&self, assigned: &AssignedPorts) -> Option<u16> {
        self.socket().map_or(Some(self.port), |socket| assigned.get(socket).copied())
    }

    pub(super) fn host_port(&self) -> HostPort {
        match &self.automatic {
            None => HostPort::Fixed(self.port),
            Some(automatic) => {
                automatic.shared_with.clone().map_or(HostPort::Automatic, HostPort::SharedWith)
            }
        }
    }
}

impl ServiceSpec {
    /// The automatic ports that need a number of their own, with their names.
    pub fn automatic_ports(&self) -> impl Iterator<Item = (&str, &AutomaticPort)> {
        let all =
            self.named_ports.iter().filter_map(|port| Some((port.name.as_str(), port.automatic.as_ref()?)));
        all.filter(|(_, automatic)| automatic.shared_with.is_none())
    }

    /// Whether an instance that was started with the automatic ports of one spec has those of the other.
    #[must_use]
    pub fn has_same_automatic_ports(&self, other: &Self) -> bool {
        let includes = |all: &Self, some: &Self| {
            some.automatic_ports().all(|port| all.automatic_ports().any(|it| it == port))
        };
        includes(self, other) && includes(other, self)
    }

    /// Whether an update starts an extra instance first. Without a fixed port, that instance needs no host of its own.
    #[must_use]
    pub fn updates_with_extra_instance(&self) -> bool {
        matches!(self.mode, Mode::Replicated { .. })
            && self.ports.is_empty()
            && self.containers().all(|container| container.ports.is_empty())
            && self.automatic_ports().next().is_some()
            && self.drains_connections()
    }
}

impl AutomaticPort {
    /// The containers that may be meant by `container_port`.
    pub(super) fn owners<'a>(&'a self, tasks: &'a [TaskSpec]) -> impl Iterator<Item = &'a TaskSpec> {
        let is_named = |task: &&TaskSpec| self.task.as_ref().is_none_or(|name| *name == task.name);
        tasks.iter().filter(|task| task.driver.as_container().is_some()).filter(is_named)
    }
}

/// The variables of a task that can open a port of the host.
fn host_environment(task: &TaskSpec) -> Option<&BTreeMap<String, String>> {
    let container =
        task.driver.as_container().filter(|container| container.network.as_deref() == Some("host"));
    container.map(|container| &container.env).or(task.driver.as_exec().map(|exec| &exec.env))
}

/// Checks a port, if it is automatic.
pub(super) fn check(spec: &ServiceSpec, port: &PortSpec, earlier: &[PortSpec]) -> Result<(), SpecError> {
    let Some(automatic) = &port.automatic else { return Ok(()) };
    let fail = |key: &str, problem: &str, remedy: &'static str| {
        Err(wrong(format!("port.{}.{key}", port.name), problem, remedy))
    };
    if port.port != 0 {
        return fail("port", "is both automatic and a number", "write a number or \"auto\"");
    }
    if spec.mode.is_promotable() || spec.pinned {
        let problem = "cannot be automatic, because the members of a promotable or pinned service must know each other's ports";
        return fail("port", problem, "write a number");
    }
    if let Some(other) = &automatic.shared_with {
        let is_meant = |it: &PortSpec| it.name == *other && it.host_port() == HostPort::Automatic;
        if other == AUTO || !earlier.iter().any(is_meant) {
            let problem = format!("{other:?} is not the name of an earlier port with port = \"auto\"");
            return fail("port", &problem, "write a number without quotes, \"auto\", or such a name");
        }
        if automatic.container_port.is_some() || automatic.task.is_some() {
            let problem = format!("is shared with port {other}, which determines the container");
            return fail("port", &problem, "remove container_port and task here");
        }
        return Ok(());
    }
    let Some(inside) = automatic.container_port else {
        if automatic.task.is_some() {
            return fail("task", "applies only with container_port", "add container_port, or remove it");
        }
        return check_listener(spec, port);
    };
    let owners: Vec<&ContainerSpec> =
        automatic.owners(&spec.tasks).filter_map(|task| task.driver.as_container()).collect();
    let is_repeated = earlier.iter().any(|other| other.automatic.as_ref() == Some(automatic));
    match owners.as_slice() {
        _ if inside == 0 => fail("container_port", "is 0", "use 1 to 65535"),
        [] if automatic.task.is_some() => fail("task", "names no container task", "name one of this service"),
        [] => fail("container_port", "applies only to a container", "remove it; a process gets $PORT"),
        [only] if matches!(only.network.as_deref(), Some("host" | "none")) => fail(
            "container_port",
            "has no effect in this network mode",
            "remove it, or the container's network",
        ),
        [_] if is_repeated => fail(
            "container_port",
            &format!("{inside} is also that of an earlier port"),
            "remove it, and write that port's name as the value of port",
        ),
        [_] => Ok(()),
        _ => fail(
            "container_port",
            "is ambiguous, because there are several containers",
            "add task = \"NAME\"",
        ),
    }
}

/// Checks that a task can open the host port, and is not told another number.
fn check_listener(spec: &ServiceSpec, port: &PortSpec) -> Result<(), SpecError> {
    let environments: Vec<_> = spec.tasks.iter().filter_map(host_environment).collect();
    let at = format!("port.{}.port", port.name);
    let numbers: BTreeSet<Option<u16>> =
        environments.iter().map(|env| env.get(super::binding::VARIABLE)?.parse().ok()).collect();
    if environments.is_empty() {
        let problem = "is automatic, but no task can open it: that needs an exec task or a container in the host's network";
        Err(wrong(at, problem, "for another container, add container_port = 8080; otherwise write a number"))
    } else if spec.automatic_ports().count() == 1 && !numbers.contains(&None) {
        Err(wrong(at, "is automatic, but env.PORT is a fixed number", "remove env.PORT, which Muster sets"))
    } else {
        Ok(())
    }
}
