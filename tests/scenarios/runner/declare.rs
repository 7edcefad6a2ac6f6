//! Nodes and services in one line each.
//!
//! `service NAME exclusive|replicated*N|everywhere` and then any of: require="A == b; has c" prefer="zone == a:50"
//! spread=zone with=db apart=db,web after=db cpu=500 memory=512 priority=80 failback=auto enforcement=user
//! replace_after=5s window=60s backoff=1s..30s command=/bin/x ports=80,443 max_per_node=1 max_parallel=2 min_healthy=5s
//! on_failure=revert canary=1 image=app:1 volume=GIBIBYTES when_alone=wait pinned=true vip=192.0.2.1 route=HOST
//! automatic=PORT_NAME
//!
//! `latest=app` is an image with `pull = "always"`. A suffix such as `#2` changes the task, but not its image.

use std::time::Duration;

use muster_core::command::Role;
use muster_core::id::{ServiceName, TaskName, VolumeName};
use muster_core::spec::driver::container::{ContainerSpec, Pull};
use muster_core::spec::mount::{Device, Mount};
use muster_core::spec::port::AutomaticPort;
use muster_core::spec::route::{CertificateSource, Host, RoutePath};
use muster_core::spec::selector::Requirement;
use muster_core::spec::volume::{FileSystem, VolumeSpec};
use muster_core::spec::{
    Driver, Enforcement, ExecSpec, Failback, HostPath, Mode, OnUpdateFailure, PortSpec, Preference,
    RouteSpec, ServiceSpec, TaskSpec, VipSpec, WhenAlone,
};

use crate::cluster::{NodeTraits, service};

pub fn node(words: &[String]) -> NodeTraits {
    let mut traits = NodeTraits::default();
    for word in words {
        match word.split_once('=') {
            None if word == "witness" => traits.role = Role::Witness,
            None if word == "worker" => traits.role = Role::Worker,
            None if word == "user" => traits.by_user = true,
            None if word == "joining" => traits.joining = true,
            None => panic!("a node cannot be '{word}'"),
            Some(("cpu", n)) => traits.capacity.cpu_millis = n.parse().expect("a number"),
            Some(("memory", n)) => traits.capacity.memory_mib = n.parse().expect("a number"),
            Some((label, value)) => {
                traits.labels.insert(label.to_owned(), value.to_owned());
            }
        }
    }
    traits
}

pub fn spec(name: &str, words: &[String]) -> ServiceSpec {
    let mode = match words[0].as_str() {
        "exclusive" => Mode::Exclusive,
        "everywhere" => Mode::Everywhere,
        other => {
            let count = other.strip_prefix("replicated*").expect("exclusive, everywhere or replicated*N");
            Mode::Replicated { count: count.parse().expect("a number") }
        }
    };
    let exec = ExecSpec { command: vec!["/bin/server".to_owned()], ..ExecSpec::default() };
    let task = TaskSpec::new(TaskName::new("server").expect("a name"), Driver::Exec(exec));
    let mut spec = ServiceSpec::with_defaults(service(name), mode, vec![task]);
    // Updates do not wait unless the scenario sets `min_healthy`.
    spec.update.min_healthy = Duration::ZERO;
    for word in &words[1..] {
        let (key, value) = word.split_once('=').unwrap_or_else(|| panic!("'{word}' is not KEY=VALUE"));
        set(&mut spec, key, value);
    }
    spec
}

fn set(spec: &mut ServiceSpec, key: &str, value: &str) {
    let placement = &mut spec.placement;
    match key {
        "require" => placement.require = value.split(';').map(requirement).collect(),
        "prefer" => placement.prefer = value.split(';').map(preference).collect(),
        "spread" => placement.spread = Some(value.to_owned()),
        "with" => placement.with = names(value),
        "apart" => placement.apart = names(value),
        "after" => placement.after = names(value),
        "mount" => {
            spec.tasks[0].needs = value.split(',').map(|path| HostPath::Mounted(path.to_owned())).collect();
        }
        "image" | "latest" => {
            let (image, release) = value.split_once('#').unwrap_or((value, ""));
            let pull = if key == "latest" { Pull::Always } else { Pull::Missing };
            let env = [("RELEASE".to_owned(), release.to_owned())].into();
            let container = ContainerSpec { image: image.to_owned(), env, pull, ..ContainerSpec::default() };
            spec.tasks[0].driver = Driver::Container(container.into());
        }
        "vip" => spec.tasks[0].driver = Driver::Vip(VipSpec::new(value.parse().expect("an address"))),
        "route" => add_route(spec, value),
        "automatic" => {
            let automatic = Some(AutomaticPort::default());
            spec.named_ports.push(PortSpec { automatic, ..PortSpec::new(value, 0) });
        }
        "volume" => add_volume(spec, value.parse().expect("a number")),
        "when_alone" if value == "wait" => spec.volumes[0].when_alone = WhenAlone::Wait,
        "cpu" => spec.resources.cpu_millis = value.parse().expect("a number"),
        "memory" => spec.resources.memory_mib = value.parse().expect("a number"),
        "pinned" => spec.pinned = value == "true",
        "priority" => spec.priority = value.parse().expect("a number"),
        "ports" => spec.ports = value.split(',').map(|port| port.parse().expect("a port")).collect(),
        "max_per_node" => placement.max_per_node = Some(value.parse().expect("a number")),
        "max_parallel" => spec.update.max_parallel = value.parse().expect("a number"),
        "min_healthy" => spec.update.min_healthy = time(value),
        "canary" => spec.update.canary = value.parse().expect("a number"),
        "on_failure" if value == "revert" => spec.update.on_failure = OnUpdateFailure::Revert,
        "failback" => spec.failback = if value == "auto" { Failback::Auto } else { Failback::Manual },
        "enforcement" => {
            spec.enforcement = if value == "user" { Enforcement::User } else { Enforcement::Kernel };
        }
        "replace_after" => spec.replace_after = time(value),
        "window" => spec.restart.window = time(value),
        "backoff" => {
            let (min, max) = value.split_once("..").expect("MIN..MAX");
            spec.restart.backoff_min = time(min);
            spec.restart.backoff_max = time(max);
        }
        "command" => {
            let exec = spec.tasks[0].driver.as_exec_mut().expect("a process");
            exec.command = vec![value.to_owned()];
        }
        other => panic!("a service has no '{other}'"),
    }
}

fn add_route(spec: &mut ServiceSpec, host: &str) {
    let hosts = vec![Host::new(host).expect("a host name")];
    let route = RouteSpec {
        hosts,
        path: RoutePath::default(),
        certificate: CertificateSource::None,
        rules: Default::default(),
    };
    spec.ports.insert(8080);
    spec.named_ports.push(PortSpec { route: Some(route), ..PortSpec::new("http", 8080) });
}

fn add_volume(spec: &mut ServiceSpec, gibibytes: u64) {
    let name = VolumeName::new("data").expect("a name");
    let (device, path) = (Device::Volume(name.clone()), "/srv/data".to_owned());
    spec.tasks[0].mounts =
        vec![Mount { device, path, kind: String::new(), options: String::new(), is_local: false }];
    let (size, file_system) = (gibibytes << 30, FileSystem::Ext4);
    spec.volumes = vec![VolumeSpec { name, size, file_system, when_alone: WhenAlone::GoOn, source: None }];
}

fn names(list: &str) -> Vec<ServiceName> {
    list.split(',').map(service).collect()
}

fn requirement(text: &str) -> Requirement {
    text.trim().parse().unwrap_or_else(|e| panic!("'{text}': {e}"))
}

fn preference(text: &str) -> Preference {
    let (label, weight) = text.rsplit_once(':').expect("CONDITION:WEIGHT");
    Preference { label: requirement(label), weight: weight.parse().expect("a number") }
}

/// `500ms`, `5s`, `2m` or `1h`.
pub fn time(text: &str) -> Duration {
    let digits = text.trim_end_matches(char::is_alphabetic);
    let number: u64 = digits.parse().expect("a number and a unit");
    match &text[digits.len()..] {
        "ms" => Duration::from_millis(number),
        "s" => Duration::from_secs(number),
        "m" => Duration::from_secs(number * 60),
        "h" => Duration::from_secs(number * 3600),
        other => panic!("'{other}' is no unit"),
    }
}
