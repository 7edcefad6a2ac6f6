//! The Docker runtime `muster`. Docker has no other way to start a container in an existing PID namespace, so this
//! runtime adds the namespace to the container's configuration and leaves everything else to runc. Once runc has created the
//! container, the runtime waits for the runner to adjust it.

use std::ffi::CString;
use std::io::{self, Read, Write};
use std::os::unix::net::UnixStream;
use std::path::{Path, PathBuf};

use serde_json::{Value, json};

use super::prepare;

/// The name under which Docker knows the runtime.
pub const NAME: &str = "muster";
/// The container's variable that names the namespace. It is removed from the container's environment.
pub const VARIABLE: &str = "MUSTER_PID_NAMESPACE";
const RUNC: &str = "runc";

/// Whether an error of Docker says that this runtime is not registered. The text depends on Docker's version.
#[must_use]
pub fn is_missing(error: &str) -> bool {
    ["unknown or invalid runtime", "Unknown runtime specified"].iter().any(|text| error.contains(text))
}

/// Runs runc with these arguments, and exits with its status. Returns only if that fails.
///
/// # Errors
/// Also if the container names no valid namespace; it is then not started.
pub fn run(arguments: &[String]) -> io::Result<std::convert::Infallible> {
    if let Some(bundle) = bundle_to_create(arguments) {
        let path = bundle.join("config.json");
        let mut description = serde_json::from_slice(&std::fs::read(&path)?)?;
        let namespace = set_pid_namespace(&mut description)
            .ok_or_else(|| io::Error::other("only Muster can start containers with this runtime"))?;
        std::fs::write(&path, description.to_string())?;
        if arguments.iter().any(|word| word == "create")
            && let Some([_, pid_file]) = arguments.windows(2).find(|pair| pair[0] == "--pid-file")
        {
            std::process::exit(create(arguments, &namespace, pid_file)?);
        }
    }
    let words = std::iter::once(RUNC).chain(arguments.iter().map(String::as_str));
    let words: Vec<CString> = words.map(CString::new).collect::<Result<_, _>>()?;
    let program = CString::new(RUNC)?;
    Ok(nix::unistd::execvp(&program, &words)?)
}

/// Returns runc's exit status.
#[expect(
    clippy::disallowed_methods,
    reason = "Docker runs this program, which has more to do after runc has exited"
)]
fn create(arguments: &[String], namespace: &str, pid_file: &str) -> io::Result<i32> {
    let status = std::process::Command::new(RUNC).args(arguments).status()?;
    if status.success() {
        // The runner of an earlier release does not listen, and the container works without the adjustments.
        let _unadjusted = wait_for_runner(namespace, pid_file);
    }
    Ok(status.code().unwrap_or(1))
}

fn wait_for_runner(namespace: &str, pid_file: &str) -> io::Result<()> {
    let pid: i64 = std::fs::read_to_string(pid_file)?.trim().parse().map_err(io::Error::other)?;
    let mut runner = UnixStream::connect(socket_of(namespace))?;
    runner.set_read_timeout(Some(prepare::TIME_LIMIT_WITH_VOLUMES))?;
    runner.write_all(&pid.to_be_bytes())?;
    runner.read_to_end(&mut Vec::new()).map(drop)
}

/// The socket on which the runner that owns this namespace path waits for the runtime.
pub(super) fn socket_of(namespace: &str) -> String {
    format!("{namespace}.sock")
}

/// The bundle directory, if the arguments create a container.
fn bundle_to_create(arguments: &[String]) -> Option<PathBuf> {
    let verb = arguments.iter().position(|word| ["create", "run"].contains(&word.as_str()))?;
    let mut options = arguments.iter().skip(verb);
    let bundle = options.find_map(|word| match word.as_str() {
        "--bundle" | "-b" => Some(None),
        word => word.strip_prefix("--bundle=").map(Some),
    });
    Some(match bundle {
        Some(Some(path)) => PathBuf::from(path),
        Some(None) => PathBuf::from(options.next()?),
        None => Path::new(".").to_owned(),
    })
}

/// Puts the container into the namespace that its environment names, and returns its path.
fn set_pid_namespace(description: &mut Value) -> Option<String> {
    let env = description["process"]["env"].as_array_mut()?;
    let named = |word: &Value| word.as_str()?.strip_prefix(VARIABLE)?.strip_prefix('=').map(str::to_owned);
    // The image may set the variable too, so the last one applies.
    let path = env.iter().rev().find_map(named)?;
    env.retain(|word| named(word).is_none());
    if !is_task_namespace(&path) {
        return None;
    }
    let namespaces = description["linux"]["namespaces"].as_array_mut()?;
    namespaces.retain(|namespace| namespace["type"] != "pid");
    namespaces.push(json!({ "type": "pid", "path": path }));
    Some(path)
}

/// `/proc/NUMBER/root/tmp/TOKEN`: any other namespace may outlive the task.
fn is_task_namespace(path: &str) -> bool {
    let parts: Vec<&str> = path.split('/').collect();
    let ["", "proc", number, "root", "tmp", token] = parts.as_slice() else { return false };
    let is = |text: &str, of: fn(&u8) -> bool| !text.is_empty() && text.bytes().all(|byte| of(&byte));
    is(number, u8::is_ascii_digit) && is(token, u8::is_ascii_hexdigit)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn container_joins_the_pid_namespace_of_its_task() {
        let mut description = json!({
            "process": { "env": ["A=1", "MUSTER_PID_NAMESPACE=/proc/7/root/tmp/1f"] },
            "linux": { "namespaces": [{ "type": "pid" }, { "type": "mount" }] },
        });
        set_pid_namespace(&mut description).unwrap();
        assert_eq!(description["process"]["env"], json!(["A=1"]));
        let expected = json!([{ "type": "mount" }, { "type": "pid", "path": "/proc/7/root/tmp/1f" }]);
        assert_eq!(description["linux"]["namespaces"], expected);
        assert_eq!(set_pid_namespace(&mut description), None, "without one nothing is started");
        for path in
            ["/proc/1/ns/pid", "/proc/7/root/tmp/../../ns/pid", "/proc/7/root/tmp/", "/proc//root/tmp/1f"]
        {
            let env = [format!("MUSTER_PID_NAMESPACE={path}")];
            let mut elsewhere = json!({ "process": { "env": env }, "linux": { "namespaces": [] } });
            assert_eq!(set_pid_namespace(&mut elsewhere), None, "{path}");
        }
        assert_eq!(set_pid_namespace(&mut json!({})), None);
    }

    #[test]
    fn only_runtime_commands_that_create_a_container_are_changed() {
        let bundle = |line: &str| {
            let words: Vec<String> = line.split(' ').map(str::to_owned).collect();
            bundle_to_create(&words).map(|path| path.display().to_string())
        };
        assert_eq!(bundle("--root /r --log l create --bundle /b --pid-file p id").as_deref(), Some("/b"));
        assert_eq!(bundle("create --bundle=/b id").as_deref(), Some("/b"));
        assert_eq!(bundle("create id").as_deref(), Some("."));
        assert_eq!(bundle("--root /r start id"), None);
        assert_eq!(bundle("delete --force id"), None);
    }
}
