//! Validates the constraints on a process that its types cannot express.

use std::collections::BTreeMap;
use std::time::Duration;

use super::ExecSpec;
use crate::id::SecretName;
use crate::spec::validate::{SpecError, wrong};

/// The maximum size of a task's command line and environment.
pub const MAX_EXEC_BYTES: usize = 64 * 1024;
/// The maximum number of secrets in a task. With the largest values, they fill half of the system's limit for an environment.
const MAX_TASK_SECRETS: usize = 16;
/// The valid values of `stop_signal`, with or without `SIG`.
pub const STOP_SIGNALS: [&str; 8] = ["TERM", "INT", "QUIT", "HUP", "KILL", "USR1", "USR2", "WINCH"];
/// The maximum length of a `runtime_directory` or `state_directory` name.
const MAX_DIRECTORY_BYTES: usize = 255;
/// No program runs with less memory, so a lower value means that the unit was omitted.
const MIN_MEMORY_MAX: u64 = 1 << 20;
/// The maximum number of `env_file` entries in a task.
const MAX_ENV_FILES: usize = 8;
/// The maximum timeout of a clean-up command. The service is down while it runs.
const MAX_CLEAN_UP_TIMEOUT: Duration = Duration::from_secs(600);

pub(super) fn check(exec: &ExecSpec, at: &str) -> Result<(), SpecError> {
    let key = |name: &str| format!("{at}.{name}");
    let program = exec.command.first().map_or("", String::as_str);
    if program.is_empty() {
        return Err(wrong(key("command"), "is empty", "write it as [\"/path/program\", \"argument\"]"));
    }
    if program.contains('/') && !program.starts_with('/') {
        return Err(wrong(key("command"), format!("'{program}' is a relative path"), "use an absolute path"));
    }
    let bytes: usize = exec.command.iter().map(String::len).sum::<usize>()
        + exec.env.iter().map(|(k, v)| k.len() + v.len()).sum::<usize>();
    if bytes > MAX_EXEC_BYTES {
        return Err(wrong(at, "command and env exceed 64 KiB", "use a file"));
    }
    let texts =
        exec.command.iter().chain(exec.env.keys()).chain(exec.env.values()).chain(exec.secrets.keys());
    if texts.into_iter().any(|t| t.contains('\0')) {
        return Err(wrong(at, "contains a NUL character", "remove it"));
    }
    check_env(exec, &key("env"))?;
    if exec.directory.as_ref().is_some_and(|d| !d.starts_with('/')) {
        return Err(wrong(key("directory"), "is a relative path", "use an absolute path"));
    }
    check_environment(exec, at)?;
    exec.sandbox.as_ref().map_or(Ok(()), |sandbox| sandbox.check(&key("sandbox")))?;
    check_clean_up(exec, &key("clean_up"))?;
    exec.reload.as_ref().map_or(Ok(()), |reload| reload.check(key("reload")))?;
    check_stop_signal(exec).map_err(|problem| {
        let remedy = "use TERM, INT, QUIT, HUP, KILL, USR1, USR2 or WINCH";
        wrong(key("stop_signal"), problem, remedy)
    })
}

/// Validates the task's directories, resource limits and umask.
fn check_environment(exec: &ExecSpec, at: &str) -> Result<(), SpecError> {
    let own = [("runtime_directory", &exec.runtime_directory), ("state_directory", &exec.state_directory)];
    for (key, name) in own.iter().filter_map(|(key, name)| Some((key, name.as_ref()?))) {
        let is_fine = |part: &str| !part.is_empty() && part != "." && part != ".." && !part.contains('\0');
        if !name.split('/').all(is_fine) || name.len() > MAX_DIRECTORY_BYTES {
            let remedy = "write a name without a leading /: \"orders\" is /run/orders or /var/lib/orders";
            return Err(wrong(
                format!("{at}.{key}"),
                format!("'{name}' is not a valid directory name"),
                remedy,
            ));
        }
    }
    if exec.limits.memory_max_bytes.is_some_and(|bytes| bytes < MIN_MEMORY_MAX) {
        return Err(wrong(
            format!("{at}.limits.memory_max"),
            "is less than 1M",
            "write it as \"512M\" or \"2G\"",
        ));
    }
    if exec.limits.cpu_max_percent == Some(0) {
        return Err(wrong(format!("{at}.limits.cpu_max"), "is 0%", "write it as \"50%\" of a core"));
    }
    if exec.umask.is_some_and(|umask| umask > 0o777) {
        return Err(wrong(format!("{at}.umask"), "is out of range", "use 0000 to 0777"));
    }
    Ok(())
}

fn check_clean_up(exec: &ExecSpec, at: &str) -> Result<(), SpecError> {
    let Some(clean_up) = &exec.clean_up else { return Ok(()) };
    // The guard runs it after the task has exited, so the task's PATH is not available.
    if !clean_up.command.first().is_some_and(|program| program.starts_with('/')) {
        let remedy = "write it as command = [\"/path/program\", \"argument\"]";
        return Err(wrong(
            format!("{at}.command"),
            "does not start with the absolute path of a program",
            remedy,
        ));
    }
    if clean_up.command.iter().any(|word| word.contains('\0')) {
        return Err(wrong(format!("{at}.command"), "contains a NUL character", "remove it"));
    }
    if clean_up.timeout.is_zero() || clean_up.timeout > MAX_CLEAN_UP_TIMEOUT {
        return Err(wrong(format!("{at}.timeout"), "is out of range", "use 10ms to 10m"));
    }
    Ok(())
}

/// Validates the names of variables, and the number of secrets.
pub(in crate::spec) fn check_variables(
    env: &BTreeMap<String, String>,
    secrets: &BTreeMap<String, SecretName>,
    at: &str,
) -> Result<(), SpecError> {
    let mut names = env.keys().chain(secrets.keys());
    if let Some(key) = names.find(|k| k.is_empty() || k.contains('=')) {
        return Err(wrong(
            at,
            format!("'{key}' is not a valid environment variable name"),
            "use NAME = \"value\"",
        ));
    }
    if let Some(key) = secrets.keys().find(|k| env.contains_key(*k)) {
        return Err(wrong(at, format!("'{key}' is set to both a string and a secret"), "keep one of them"));
    }
    if secrets.len() > MAX_TASK_SECRETS {
        return Err(wrong(at, format!("{} secrets", secrets.len()), "use at most 16 in one task"));
    }
    Ok(())
}

fn check_env(exec: &ExecSpec, at: &str) -> Result<(), SpecError> {
    check_variables(&exec.env, &exec.secrets, at)?;
    let is_absolute = |path: &String| path.strip_prefix('-').unwrap_or(path).starts_with('/');
    if let Some(path) = exec.env_files.iter().find(|path| !is_absolute(path) || path.contains('\0')) {
        let remedy = "start it with /, or with -/ if the file is optional";
        return Err(wrong(format!("{at}_file"), format!("'{path}' is not an absolute path"), remedy));
    }
    if exec.env_files.len() > MAX_ENV_FILES {
        return Err(wrong(format!("{at}_file"), format!("{} files", exec.env_files.len()), "list at most 8"));
    }
    Ok(())
}

fn check_stop_signal(exec: &ExecSpec) -> Result<(), String> {
    let Some(name) = &exec.stop_signal else { return Ok(()) };
    let bare = name.strip_prefix("SIG").unwrap_or(name);
    if STOP_SIGNALS.contains(&bare) {
        Ok(())
    } else {
        Err(format!("'{name}' is not a supported stop signal"))
    }
}
