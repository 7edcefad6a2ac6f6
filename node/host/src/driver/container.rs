//! The `container` driver: a Muster process asks the host's engine to run the container alongside it.

mod network;
mod options;

use std::net::IpAddr;
use std::path::Path;
use std::time::Duration;

use muster_core::spec::driver::container::{DOCKER_SILENT, NO_ENGINE, PODMAN_SILENT, PidNamespace};
use muster_core::spec::local_data::container_name;
use muster_core::spec::mount::Device;
use muster_core::spec::{self, Check, ContainerSpec, HealthSpec, TaskSpec};
use muster_guard::protocol::{self as guard, EnvText, ExitHow};
use serde_json::{Value, json};

use super::under_guard::environment;
use super::{Cause, SecretValues, StartOrder, mount};
use muster_runners::container::bind_mount::TemporaryBindMount;
use muster_runners::container::order::{ClusterDns, Link, NETWORK_LABEL, Order, TASK_LABEL};
use muster_runners::container::release::{self, Release};
use network::NetworkMode;

/// The subcommand that runs a command in a container.
const INSIDE: &str = "in-container";
/// The time allowed for that subcommand in addition to the command's own timeout.
const INSIDE_SLACK: Duration = Duration::from_secs(2);
/// The label with a container's instance.
const INSTANCE_LABEL: &str = "muster.instance";
/// Engines count in billionths of a CPU.
const NANOS_PER_PERCENT: u64 = 10_000_000;

/// The task spec for the guard; `muster` is this host's program, and `addresses` are the node's service addresses.
pub(super) fn work(
    container: &ContainerSpec,
    order: &StartOrder,
    secrets: &SecretValues,
    muster: &Path,
    dns: Option<&ClusterDns>,
    addresses: &[IpAddr],
) -> Result<guard::TaskSpec, Cause> {
    let value = |(file, name): (&String, _)| Some((file.clone(), secrets.get(name)?.as_str().to_owned()));
    let variable = |(variable, name): (&String, _)| {
        Some((variable.clone(), order.spec.formatted(variable, secrets.get(name)?.as_str())))
    };
    let network_mode = NetworkMode::of(&order.service, &order.id.task);
    let instance = order.id.slot.to_string();
    let task = order.id.to_string();
    // Later containers depend on this one's network, and are removed first.
    let leftovers = if network_mode == NetworkMode::Host {
        format!("{NETWORK_LABEL}={instance}")
    } else {
        format!("{TASK_LABEL}={task}")
    };
    let is_guest = |task: &&TaskSpec| {
        NetworkMode::of(&order.service, &task.name) == NetworkMode::Guest(order.id.task.clone())
    };
    let guests =
        order.service.tasks.iter().filter(is_guest).map(|task| container_name(&order.id.slot, &task.name));
    let (binds, loan) = binds(container, order);

    let runner_input = Order {
        name: container_name(&order.id.slot, &order.id.task),
        engine: container.engine.into(),
        leftovers: vec![leftovers],
        guests: guests.collect(),
        secrets: container.secrets.iter().filter_map(value).collect(),
        secret_env: container.secret_env.iter().filter_map(variable).collect(),
        loan,
        container: description(container, order, &network_mode, &binds, addresses),
        pid_namespace: container.options.pid_namespace,
        group: network::group(container, order, &network_mode, addresses),
        dns: if network::has_resolver(container, &order.service) { dns.cloned() } else { None },
        links: links(container, secrets),
    };

    let clean_up = clean_up(&runner_input, order, muster).map_err(|error| Cause::Guard(error.to_string()))?;
    let runner_input = runner_input.variables().map_err(|error| Cause::Guard(error.to_string()))?;
    Ok(guard::TaskSpec {
        argv: vec![muster.display().to_string(), "hold-container".to_owned()],
        env: environment(order, runner_input.into_iter().map(|(name, piece)| (name, EnvText::from(piece)))),
        // The runner forwards the signal to the container's main process, as engines do.
        kill_mode: guard::KillMode::Main,
        clean_up,
        ..guard::TaskSpec::default()
    })
}

fn links(container: &ContainerSpec, secrets: &SecretValues) -> Vec<Link> {
    let password = |name| Some(secrets.get(name)?.as_str().trim_end_matches(['\r', '\n']).to_owned());
    let links = container.link_addresses().map(|(link, address)| Link {
        listen: (address, link.port).into(),
        to: link.to,
        redis_password: link.redis_password.as_ref().and_then(password),
    });
    links.collect()
}

/// The command that removes the task's traces from the host, also after it was killed.
fn clean_up(
    runner_input: &Order,
    order: &StartOrder,
    muster: &Path,
) -> serde_json::Result<Option<guard::CleanUp>> {
    let mut clean_up = mount::clean_up(order, muster, "take-back-mounts", &loan_folder(order));
    if runner_input.pid_namespace != PidNamespace::Engine {
        return Ok(runner_input.loan.is_some().then_some(clean_up));
    }
    let work = Release { engine: runner_input.engine, container: runner_input.name.clone() };
    clean_up.env.insert(release::VARIABLE.to_owned(), serde_json::to_string(&work)?.into());
    Ok(Some(clean_up))
}

/// The host directory for the task's temporary bind mounts. No name has a '+'.
fn loan_folder(order: &StartOrder) -> String {
    format!("{}+{}", mount::way_to_host(order), order.id.task)
}

/// The container's volumes and mounts as the engine sees them, and the temporary bind mounts that this requires on the host.
fn binds(container: &ContainerSpec, order: &StartOrder) -> (Vec<String>, Option<TemporaryBindMount>) {
    let mounts = &order.spec.mounts;
    let mut loan = TemporaryBindMount {
        host: mount::way_to_host(order).into(),
        folder: loan_folder(order).into(),
        ..TemporaryBindMount::default()
    };
    let targets = || container.volumes.iter().filter_map(|volume| volume.split(':').nth(1));
    let free =
        mounts.iter().filter(|mount| targets().all(|target| target.trim_end_matches('/') != mount.path));
    let all = container.volumes.iter().cloned().chain(free.map(|mount| format!("{0}:{0}", mount.path)));
    // A later mount hides an earlier one below it. Volumes are held at paths of their own, so the innermost one applies.
    let has_volumes = mounts.iter().any(|mount| mount.device.is_managed());
    let depth = |mount: &&spec::Mount| if has_volumes { mount.path.len() } else { 0 };
    let bind = |volume: String| {
        let lent = volume.split_once(':').and_then(|(source, rest)| {
            let mount = mounts.iter().filter(|mount| mount.covers(source)).max_by_key(depth)?;
            let below = source.strip_prefix(&mount.path)?;
            let (target, options) = rest.split_once(':').unwrap_or((rest, ""));
            if matches!(mount.device, Device::Volume(_)) && !options.split(',').any(|option| option == "ro") {
                loan.volumes.push((loan.parts.len(), target.to_owned()));
            }
            Some(format!("{}:{rest}", loan.add(&mount.held(&order.service).path, below)))
        });
        lent.unwrap_or(volume)
    };
    (all.map(bind).collect(), (!loan.parts.is_empty()).then_some(loan))
}

/// The container's description for the engine.
fn description(
    container: &ContainerSpec,
    order: &StartOrder,
    network_mode: &NetworkMode,
    binds: &[String],
    addresses: &[IpAddr],
) -> Value {
    let texts = container.env.iter().map(|(name, text)| (name.clone(), EnvText::from(text.as_str())));
    let base = ["PATH", "LANG"];
    // The image has its own base environment.
    let env = environment(order, texts).into_iter();
    let env = env.filter(|(name, _)| !base.contains(&name.as_str()) || container.env.contains_key(name));
    let env: Vec<String> = env.map(|(name, text)| format!("{name}={}", text.as_str())).collect();
    let mut all = network::description(container, order, network_mode, addresses);
    let host = &mut all["HostConfig"];
    host["AutoRemove"] = json!(true);
    host["RestartPolicy"] = json!({ "Name": "no" });
    host["LogConfig"] = json!({ "Type": "none" });
    host["Binds"] = json!(binds);
    if let Some(bytes) = container.memory_max_bytes {
        host["Memory"] = json!(bytes);
    }
    if let Some(percent) = container.cpu_max_percent {
        host["NanoCpus"] = json!(u64::from(percent) * NANOS_PER_PERCENT);
    }
    all["Image"] = json!(container.image);
    all["Env"] = json!(env);
    all["Labels"] = json!({ INSTANCE_LABEL: order.id.slot.to_string(), TASK_LABEL: order.id.to_string() });
    if matches!(network_mode, NetworkMode::Host | NetworkMode::Guest(_)) {
        all["Labels"][NETWORK_LABEL] = json!(order.id.slot.to_string());
    }
    // In seconds; it applies when the engine itself stops the container.
    all["StopTimeout"] = json!(order.stop_timeout.as_millis().div_ceil(1000));
    options::add(&mut all, container);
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

/// The health check of a task. A command check runs in the task's container.
pub(super) fn health(task: &TaskSpec, muster: &Path) -> Option<HealthSpec> {
    let health = task.check()?;
    let spec::Driver::Container(_) = &task.driver else { return Some(health.clone()) };
    let Check::Exec(command) = &health.check else { return Some(health.clone()) };

    let limit = health.timeout.as_millis().to_string();
    let program = [muster.display().to_string(), INSIDE.to_owned(), limit, "--".to_owned()];
    let check = Check::Exec(program.into_iter().chain(command.iter().cloned()).collect());
    Some(HealthSpec { check, timeout: health.timeout + INSIDE_SLACK, ..health.clone() })
}

/// Whether a check failed because the engine did not respond, which says nothing about the container.
pub(super) fn is_inconclusive(command: &[String], how: Option<ExitHow>) -> bool {
    let is_inside = command.get(1).is_some_and(|word| word == INSIDE);
    let is_silent = |status| [NO_ENGINE, PODMAN_SILENT, DOCKER_SILENT].contains(&status);
    is_inside && how.is_none_or(|how| matches!(how, ExitHow::Code(status) if is_silent(status)))
}

#[cfg(test)]
mod tests;
