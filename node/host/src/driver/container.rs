//! The `container` driver: a Muster process has the host's engine run the container alongside it.

mod options;

use std::collections::BTreeMap;
use std::path::Path;
use std::time::Duration;

use muster_core::id::{SlotId, TaskName};
use muster_core::spec::driver::container::{DOCKER_SILENT, NO_ENGINE, PODMAN_SILENT, PublishedPort};
use muster_core::spec::{self, Check, ContainerSpec, HealthSpec, Restart, ServiceSpec, TaskSpec};
use muster_guard::protocol::{self as guard, EnvText, ExitHow};
use serde_json::{Map, Value, json};

use super::under_guard::environment;
use super::{Cause, SecretValues, StartOrder, mount};
use muster_runners::container::bind_mount::TemporaryBindMount;
use muster_runners::container::order::{Order, TASK_LABEL};

/// What the program is told that runs a command in a container.
const INSIDE: &str = "in-container";
/// How long it may take beyond the command's own time.
const INSIDE_SLACK: Duration = Duration::from_secs(2);
/// The labels of containers: the instance, and the instance whose network they share.
const INSTANCE_LABEL: &str = "muster.instance";
const NETWORK_LABEL: &str = "muster.network";
const LOCALHOST: &str = "127.0.0.1";
/// Engines count processor time in billionths.
const NANOS_PER_PERCENT: u64 = 10_000_000;

/// What the guard is told to run; `muster`: this host's program.
pub(super) fn work(
    container: &ContainerSpec,
    order: &StartOrder,
    secrets: &SecretValues,
    muster: &Path,
) -> Result<guard::TaskSpec, Cause> {
    let value = |(file, name): (&String, _)| Some((file.clone(), secrets.get(name)?.as_str().to_owned()));
    let company = NetworkMode::of(&order.service, &order.id.task);
    let (instance, task) = (order.id.slot.to_string(), order.id.to_string());
    // Those after it need its network, and go first.
    let leftovers = if company == NetworkMode::Host {
        format!("{NETWORK_LABEL}={instance}")
    } else {
        format!("{TASK_LABEL}={task}")
    };
    let is_guest = |task: &&TaskSpec| {
        NetworkMode::of(&order.service, &task.name) == NetworkMode::Guest(order.id.task.clone())
    };
    let guests = order.service.tasks.iter().filter(is_guest).map(|task| name_of(&order.id.slot, &task.name));
    let (binds, loan) = binds(container, order);
    // It may be killed while the host has them.
    let clean_up = loan
        .as_ref()
        .map(|loan| mount::clean_up(order, muster, "take-back-mounts", &loan.folder.to_string_lossy()));
    let told = Order {
        name: name_of(&order.id.slot, &order.id.task),
        engine: container.engine.into(),
        leftovers: vec![leftovers],
        guests: guests.collect(),
        secrets: container.secrets.iter().filter_map(value).collect(),
        loan,
        container: description(container, order, company, &binds),
    };
    let told = told.variables().map_err(|error| Cause::Guard(error.to_string()))?;
    Ok(guard::TaskSpec {
        argv: vec![muster.display().to_string(), "hold-container".to_owned()],
        env: environment(order, told.into_iter().map(|(name, piece)| (name, EnvText::from(piece)))),
        // It passes the signal on to the container's main process, as engines do.
        kill_mode: guard::KillMode::Main,
        clean_up,
        ..guard::TaskSpec::default()
    })
}

/// Its volumes and mounts as the engine finds them, and what has to be lent to the host for that.
fn binds(container: &ContainerSpec, order: &StartOrder) -> (Vec<String>, Option<TemporaryBindMount>) {
    let mounts = &order.spec.mounts;
    // No name has a '+'.
    let folder = format!("{}+{}", mount::way_to_host(order), order.id.task);
    let mut loan = TemporaryBindMount {
        host: mount::way_to_host(order).into(),
        folder: folder.into(),
        parts: Vec::new(),
    };
    let targets = || container.volumes.iter().filter_map(|volume| volume.split(':').nth(1));
    let free =
        mounts.iter().filter(|mount| targets().all(|target| target.trim_end_matches('/') != mount.path));
    let all = container.volumes.iter().cloned().chain(free.map(|mount| format!("{0}:{0}", mount.path)));
    let bind = |volume: String| {
        let lent = volume.split_once(':').and_then(|(source, rest)| {
            let mount = mounts.iter().rfind(|mount| mount.covers(source))?;
            Some(format!("{}:{rest}", loan.add(&mount.path, source.strip_prefix(&mount.path)?)))
        });
        lent.unwrap_or(volume)
    };
    (all.map(bind).collect(), (!loan.parts.is_empty()).then_some(loan))
}

/// The name that the engine knows a container by.
fn name_of(slot: &SlotId, task: &TaskName) -> String {
    format!("muster-{}-{}-{task}", slot.service, slot.index)
}

/// The network namespace that a container uses.
#[derive(Clone, Debug, PartialEq, Eq)]
enum NetworkMode {
    /// Its own, or the one that it names.
    Alone,
    /// Its own, which those after it share.
    Host,
    /// That of this task.
    Guest(TaskName),
}

impl NetworkMode {
    fn of(service: &ServiceSpec, task: &TaskName) -> Self {
        let mut all = sociable(service);
        // Its network has to last as long as the instance.
        let Some(host) = all.clone().find(|(known, _)| known.restart != Restart::Once) else {
            return Self::Alone;
        };
        let place = |name: &TaskName| service.tasks.iter().position(|known| known.name == *name);
        match all.find(|(known, _)| known.name == *task) {
            Some(_) if host.0.name == *task => Self::Host,
            Some(_) if place(task) > place(&host.0.name) => Self::Guest(host.0.name.clone()),
            _ => Self::Alone,
        }
    }
}

/// The containers of a service that share a network.
fn sociable(service: &ServiceSpec) -> impl Iterator<Item = (&TaskSpec, &ContainerSpec)> + Clone {
    let containers = service.tasks.iter().filter_map(|task| Some((task, task.driver.as_container()?)));
    containers.filter(|(_, container)| container.shares_network())
}

/// What the engine is told.
fn description(
    container: &ContainerSpec,
    order: &StartOrder,
    company: NetworkMode,
    binds: &[String],
) -> Value {
    let texts = container.env.iter().map(|(name, text)| (name.clone(), EnvText::from(text.as_str())));
    let base = ["PATH", "LANG"];
    // The image has its own base.
    let env = environment(order, texts).into_iter();
    let env = env.filter(|(name, _)| !base.contains(&name.as_str()) || container.env.contains_key(name));
    let env: Vec<String> = env.map(|(name, text)| format!("{name}={}", text.as_str())).collect();
    let mut host = json!({
        "AutoRemove": true,
        "RestartPolicy": { "Name": "no" },
        "LogConfig": { "Type": "none" },
        "Binds": binds,
    });
    let mut labels = json!({ INSTANCE_LABEL: order.id.slot.to_string(), TASK_LABEL: order.id.to_string() });
    if company != NetworkMode::Alone {
        labels[NETWORK_LABEL] = json!(order.id.slot.to_string());
    }
    let (mut ports, mut names) = (container.ports.clone(), Vec::new());
    let mut network_of = vec![container];
    match company {
        NetworkMode::Alone => {}
        NetworkMode::Host => {
            let all: Vec<_> = sociable(&order.service).collect();
            ports = all.iter().flat_map(|(_, container)| container.ports.iter().copied()).collect();
            let aliases =
                all.iter().flat_map(|(_, container)| &container.options.aliases).map(String::as_str);
            let known = all.iter().map(|(task, _)| task.name.as_str()).chain(aliases);
            names = known.map(|name| format!("{name}:{LOCALHOST}")).collect();
            network_of = all.iter().map(|(_, container)| *container).collect();
        }
        NetworkMode::Guest(of) => {
            host["NetworkMode"] = json!(format!("container:{}", name_of(&order.id.slot, &of)));
            ports.clear();
            network_of.clear();
        }
    }
    if let Some(network) = &container.network {
        host["NetworkMode"] = json!(network);
    }
    host["ExtraHosts"] = json!(names);
    host["PortBindings"] = published(&ports);
    if let Some(bytes) = container.memory_max_bytes {
        host["Memory"] = json!(bytes);
    }
    if let Some(percent) = container.cpu_max_percent {
        host["NanoCpus"] = json!(u64::from(percent) * NANOS_PER_PERCENT);
    }
    let exposed: Map<String, Value> = ports.iter().map(|port| (inside(port), json!({}))).collect();
    let mut all = json!({
        "Image": container.image,
        "Env": env,
        "Labels": labels,
        "ExposedPorts": exposed,
        // In seconds; it applies when the engine itself stops the container.
        "StopTimeout": order.stop_timeout.as_millis().div_ceil(1000),
        "HostConfig": host,
    });
    options::add(&mut all, container, &network_of);
    add_program(&mut all, container);
    all
}

/// Adds the settings that replace those of the image.
fn add_program(all: &mut Value, container: &ContainerSpec) {
    for (key, words) in [("Cmd", &container.command), ("Entrypoint", &container.entrypoint)] {
        if !words.is_empty() {
            all[key] = json!(words);
        }
    }
    for (key, text) in [("User", &container.user), ("WorkingDir", &container.directory)] {
        if let Some(text) = text {
            all[key] = json!(text);
        }
    }
    if let Some(name) = &container.stop_signal {
        all["StopSignal"] = json!(format!("SIG{}", name.strip_prefix("SIG").unwrap_or(name)));
    }
}

fn inside(port: &PublishedPort) -> String {
    format!("{}/{}", port.inside, port.protocol.as_str())
}

fn published(ports: &[PublishedPort]) -> Value {
    let mut all: BTreeMap<String, Vec<Value>> = BTreeMap::new();
    for port in ports {
        let address = port.address.map(|address| address.to_string()).unwrap_or_default();
        let outside = json!({ "HostIp": address, "HostPort": port.outside.to_string() });
        all.entry(inside(port)).or_default().push(outside);
    }
    json!(all)
}

/// How the health of a task is judged: a command runs in its container.
pub(super) fn health(task: &TaskSpec, muster: &Path) -> Option<HealthSpec> {
    let health = task.check()?;
    let (spec::Driver::Container(_), Check::Exec(command)) = (&task.driver, &health.check) else {
        return Some(health.clone());
    };
    let limit = health.timeout.as_millis().to_string();
    let program = [muster.display().to_string(), INSIDE.to_owned(), limit, "--".to_owned()];
    let check = Check::Exec(program.into_iter().chain(command.iter().cloned()).collect());
    Some(HealthSpec { check, timeout: health.timeout + INSIDE_SLACK, ..health.clone() })
}

/// Whether a check ended so because the engine did not answer: that says nothing about the container.
pub(super) fn says_nothing(command: &[String], how: Option<ExitHow>) -> bool {
    let is_inside = command.get(1).is_some_and(|word| word == INSIDE);
    let is_silent = |status| [NO_ENGINE, PODMAN_SILENT, DOCKER_SILENT].contains(&status);
    is_inside && how.is_none_or(|how| matches!(how, ExitHow::Code(status) if is_silent(status)))
}

#[cfg(test)]
mod tests;
