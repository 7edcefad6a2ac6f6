//! The `exec` driver: describes a host process to the guard.

use std::collections::BTreeMap;
use std::path::Path;

use muster_core::spec::{Driver, ExecSpec, SandboxSpec};
use muster_guard::protocol as guard;

use super::under_guard::environment;
use super::{Cause, SecretValues, StartOrder};
use muster_runners::sandbox;
use muster_runners::signal::signal_number;

/// The task spec for the guard, without the parts that are common to all drivers.
pub(super) fn work(
    exec: &ExecSpec,
    order: &StartOrder,
    secrets: &SecretValues,
) -> Result<guard::TaskSpec, Cause> {
    Ok(guard::TaskSpec {
        argv: exec.command.clone(),
        user: exec.user.clone(),
        group: exec.group.clone(),
        directory: exec.directory.clone(),
        runtime_directory: exec.runtime_directory.clone(),
        state_directory: exec.state_directory.clone(),
        env: variables(exec, order, secrets),
        env_files: exec.env_files.clone(),
        umask: exec.umask,
        low_ports: exec.low_ports,
        limits: guard::Limits {
            nofile: exec.limits.open_files,
            nproc: exec.limits.processes,
            core_bytes: exec.limits.core_bytes,
            memlock_bytes: exec.limits.locked_memory_bytes,
            address_space_bytes: exec.limits.address_space_bytes,
            memory_max_bytes: exec.limits.memory_max_bytes,
            cpu_max_percent: exec.limits.cpu_max_percent,
            ..guard::Limits::default()
        },
        stop_signal: exec.stop_signal.as_deref().map(stop_signal).transpose()?,
        kill_mode: exec.kill_mode,
        // The guard keeps it on the host for its successor.
        clean_up: clean_up(exec)
            .map(|clean_up| guard::CleanUp { env: variables(exec, order, &SecretValues::new()), ..clean_up }),
        ..guard::TaskSpec::default()
    })
}

fn sandbox_of(driver: &Driver) -> Option<&SandboxSpec> {
    driver.as_exec()?.sandbox.as_deref()
}

/// Moves the command of a task into its sandbox, if it has one. `muster` is this host's program.
pub(super) fn sandboxed(
    task: guard::TaskSpec,
    driver: &Driver,
    muster: &Path,
) -> Result<guard::TaskSpec, Cause> {
    let Some(settings) = sandbox_of(driver) else { return Ok(task) };
    sandbox::task(task, settings, muster)
        .map_err(|error| Cause::System { step: "encode its sandbox".to_owned(), error: error.to_string() })
}

/// A command that runs beside a task, as its user. The guard does not know the user of a sandboxed task.
pub(super) fn beside(argv: Vec<String>, driver: &Driver, muster: &Path) -> Vec<String> {
    if sandbox_of(driver).is_some() { sandbox::beside(argv, muster) } else { argv }
}

/// The task's declared clean-up command, without its environment.
pub(super) fn clean_up(exec: &ExecSpec) -> Option<guard::CleanUp> {
    let declared = exec.clean_up.as_ref()?;
    // The settings that determine which kernel state the task creates.
    let secrets: BTreeMap<_, _> = exec.secrets.iter().map(|(key, name)| (key, name.as_str())).collect();
    let work = serde_json::json!([exec.command, exec.user, exec.group, exec.directory, exec.env, secrets]);
    Some(guard::CleanUp {
        argv: declared.command.clone(),
        timeout_ms: u64::try_from(declared.timeout.as_millis()).unwrap_or(u64::MAX),
        of: crc32c::crc32c(work.to_string().as_bytes()),
        ..guard::CleanUp::default()
    })
}

/// The service's variables override the base environment, and Muster's own variables override both.
fn variables(
    exec: &ExecSpec,
    order: &StartOrder,
    secrets: &SecretValues,
) -> BTreeMap<String, guard::EnvText> {
    let texts = exec.env.iter().map(|(variable, text)| (variable.clone(), text.as_str().into()));
    let secret = |(variable, name): (&String, _)| {
        Some((variable.clone(), order.spec.formatted(variable, secrets.get(name)?.as_str()).into()))
    };
    environment(order, texts.chain(exec.secrets.iter().filter_map(secret)))
}

fn stop_signal(name: &str) -> Result<i32, Cause> {
    signal_number(name).ok_or_else(|| Cause::NoSuchSignal(name.to_owned()))
}

#[cfg(test)]
mod tests;
