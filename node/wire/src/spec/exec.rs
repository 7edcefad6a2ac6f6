//! The driver `exec`.

use std::time::Duration;

use muster_core::spec::{CleanUp, ExecSpec, KillMode, Limits, Reload};
use muster_proto::v1;

use super::sandbox::{sandbox_from_proto, sandbox_to_proto};
use crate::error::{DecodeError, known, required, secret_name, to_ms};

pub(super) fn exec_to_proto(exec: &ExecSpec) -> v1::ExecSpec {
    let limits = &exec.limits;
    v1::ExecSpec {
        command: exec.command.clone(),
        user: exec.user.clone(),
        group: exec.group.clone(),
        directory: exec.directory.clone(),
        runtime_directory: exec.runtime_directory.clone(),
        state_directory: exec.state_directory.clone(),
        env: exec.env.iter().map(|(k, v)| (k.clone(), v.clone())).collect(),
        limits: Some(v1::Limits {
            open_files: limits.open_files,
            processes: limits.processes,
            core_bytes: limits.core_bytes,
            address_space_bytes: limits.address_space_bytes,
            locked_memory_bytes: limits.locked_memory_bytes,
            memory_max_bytes: limits.memory_max_bytes,
            cpu_max_percent: limits.cpu_max_percent,
        }),
        stop_signal: exec.stop_signal.clone(),
        secrets: exec.secrets.iter().map(|(variable, name)| (variable.clone(), name.to_string())).collect(),
        clean_up: exec.clean_up.as_ref().map(|clean_up| v1::CleanUp {
            command: clean_up.command.clone(),
            timeout_ms: to_ms(clean_up.timeout),
        }),
        kill_mode: match exec.kill_mode {
            KillMode::All => v1::KillMode::All,
            KillMode::Main => v1::KillMode::Main,
        }
        .into(),
        env_files: exec.env_files.clone(),
        umask: exec.umask,
        low_ports: exec.low_ports,
        reload: exec.reload.as_ref().map(reload_to_proto),
        sandbox: exec.sandbox.as_deref().cloned().map(sandbox_to_proto),
    }
}

fn reload_to_proto(reload: &Reload) -> v1::Reload {
    use v1::reload::How;
    let how = match reload {
        Reload::Signal(name) => How::Signal(name.clone()),
        Reload::Command(command) => How::Command(v1::ExecCheck { command: command.clone() }),
    };
    v1::Reload { how: Some(how) }
}

fn reload_from_proto(reload: v1::Reload) -> Result<Reload, DecodeError> {
    use v1::reload::How;
    Ok(match required(reload.how, "exec.reload")? {
        How::Signal(name) => Reload::Signal(name),
        How::Command(exec) => Reload::Command(exec.command),
    })
}

pub(super) fn exec_from_proto(exec: v1::ExecSpec) -> Result<ExecSpec, DecodeError> {
    let secret = |(variable, name): (String, String)| Ok((variable, secret_name(&name, "exec.secrets")?));
    let limits = exec.limits.unwrap_or_default();
    Ok(ExecSpec {
        command: exec.command,
        user: exec.user,
        group: exec.group,
        directory: exec.directory,
        runtime_directory: exec.runtime_directory,
        state_directory: exec.state_directory,
        env: exec.env.into_iter().collect(),
        limits: Limits {
            open_files: limits.open_files,
            processes: limits.processes,
            core_bytes: limits.core_bytes,
            address_space_bytes: limits.address_space_bytes,
            locked_memory_bytes: limits.locked_memory_bytes,
            memory_max_bytes: limits.memory_max_bytes,
            cpu_max_percent: limits.cpu_max_percent,
        },
        stop_signal: exec.stop_signal,
        secrets: exec.secrets.into_iter().map(secret).collect::<Result<_, DecodeError>>()?,
        clean_up: exec.clean_up.map(|clean_up| CleanUp {
            command: clean_up.command,
            timeout: Duration::from_millis(clean_up.timeout_ms),
        }),
        kill_mode: match known(exec.kill_mode, "exec.kill_mode")? {
            v1::KillMode::All => KillMode::All,
            v1::KillMode::Main => KillMode::Main,
        },
        env_files: exec.env_files,
        umask: exec.umask,
        low_ports: exec.low_ports,
        reload: exec.reload.map(reload_from_proto).transpose()?,
        sandbox: exec.sandbox.map(sandbox_from_proto).filter(|sandbox| !sandbox.is_empty()).map(Box::new),
    })
}
