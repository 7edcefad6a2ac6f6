//! Passes secrets to a container as environment variables, without showing them to the engine, which would store them on disk.
//!
//! ```text
//!   /.muster/environment    the variables, in an in-memory file
//!   /.muster/muster         this program, with its dynamic loader and its libraries
//! ```
//!
//! The engine starts this program in the container. It reads the variables and replaces itself with the container's program, so
//! the image needs neither a shell nor a C library. Health checks and `service exec` start their commands in the same way. The
//! container keeps these mounts across an upgrade, so [`PREFIX`] must not change.

use std::collections::BTreeMap;
use std::io::{self, ErrorKind};
use std::os::unix::process::CommandExt;
use std::process::Stdio;

use muster_base::subprocess::{Keep, Leftovers, Process};
use serde_json::{Value, json};

use super::STEP_TIME;
use super::order::Order;
use crate::task_clock;

/// The subcommand of `muster` that calls [`run`].
pub const SUBCOMMAND: &str = "with-secrets";
/// The name of the file of variables among the secret files. No declared name starts with a dot.
pub(super) const FILE: &str = ".environment";
/// Its path in the container.
pub(super) const FILE_INSIDE: &str = "/.muster/environment";
const DIRECTORY: &str = "/.muster";
const LOADER: &str = "/.muster/ld.so";
const PROGRAM: &str = "/.muster/muster";
/// The words that precede a command.
const PREFIX: [&str; 5] = [LOADER, "--library-path", DIRECTORY, PROGRAM, SUBCOMMAND];
/// The image's libraries must not be loaded into this program, so this variable is also set only for the command.
const PRELOAD: &str = "LD_PRELOAD";
/// The loader's list has one short line for each of a few libraries.
const MAX_LIST_BYTES: usize = 16 << 10;
/// The exit statuses of a shell.
const NOT_EXECUTABLE: u8 = 126;
const NOT_FOUND: u8 = 127;

/// Replaces this process with the command. Returns an exit status only if that fails.
#[must_use]
#[expect(clippy::disallowed_methods, reason = "the command replaces this process")]
pub fn run(command: &[String]) -> u8 {
    let read = || -> io::Result<BTreeMap<String, String>> {
        // The parser's message could quote a value.
        serde_json::from_slice(&std::fs::read(FILE_INSIDE)?).map_err(|_| ErrorKind::InvalidData.into())
    };
    let (status, message) = match (read(), command.split_first()) {
        (Err(error), _) => (NOT_EXECUTABLE, format!("cannot read the secrets in {FILE_INSIDE}: {error}")),
        (_, None) => (NOT_FOUND, "the image has no command; set command for this container".to_owned()),
        (Ok(variables), Some((program, arguments))) => {
            let error = std::process::Command::new(program).args(arguments).envs(variables).exec();
            if error.kind() == ErrorKind::NotFound {
                (NOT_FOUND, format!("{program}: not found in the container; use a program of its image"))
            } else {
                (NOT_EXECUTABLE, format!("{program}: not executable by the container's user: {error}"))
            }
        }
    };
    eprintln!("muster: {message}");
    status
}

/// The words that run a command in the container of this order, with all its variables.
pub(super) fn command(order: &Order, words: &[String]) -> Vec<String> {
    if order.secret_env.is_empty() {
        return words.to_vec();
    }
    let prefix = PREFIX.iter().map(|word| (*word).to_owned());
    prefix.chain(words.iter().cloned()).collect()
}

/// The changes to the description of a container that has secret variables.
pub(super) struct Launcher {
    binds: Vec<String>,
    /// The container's own entry point and arguments.
    command: Vec<String>,
    has_preload: bool,
}

impl Launcher {
    /// Adds the file of variables to the order's secrets. Returns `None` if it has no secret variables. `image` is the engine's
    /// description of its image.
    pub async fn prepare(order: &mut Order, image: &Value) -> io::Result<Option<Self>> {
        if order.secret_env.is_empty() {
            return Ok(None);
        }
        let container = &order.container;
        let image = &image["Config"];
        let preload = words(&container["Env"]).chain(words(&image["Env"])).find_map(preloaded);
        let preload = preload.map(|list| (PRELOAD.to_owned(), list.to_owned()));
        let command = own_command(container, image);
        let has_preload = preload.is_some();
        let variables: BTreeMap<String, String> =
            preload.into_iter().chain(order.secret_env.clone()).collect();
        order.secrets.insert(FILE.to_owned(), serde_json::to_string(&variables)?);
        let program = std::env::current_exe()?.display().to_string();
        // The kernel adds this suffix once an upgrade has replaced the file.
        let own = format!("{}:{PROGRAM}:ro", program.trim_end_matches(" (deleted)"));
        let binds = libraries().await?.lines().filter_map(bind_of).chain([own]).collect();
        Ok(Some(Self { binds, command, has_preload }))
    }

    pub fn put_into(&self, container: &mut Value) {
        container["Entrypoint"] = json!(PREFIX);
        container["Cmd"] = json!(self.command);
        if let Some(binds) = container["HostConfig"]["Binds"].as_array_mut() {
            binds.extend(self.binds.iter().map(|bind| json!(bind)));
        }
        if let Some(env) = container["Env"].as_array_mut()
            && self.has_preload
        {
            env.retain(|entry| entry.as_str().and_then(preloaded).is_none());
            env.push(json!(format!("{PRELOAD}=")));
        }
    }
}

fn words(list: &Value) -> impl Iterator<Item = &str> {
    list.as_array().into_iter().flatten().filter_map(Value::as_str)
}

/// The value of an entry of the environment, if it sets [`PRELOAD`].
fn preloaded(entry: &str) -> Option<&str> {
    entry.strip_prefix(PRELOAD)?.strip_prefix('=')
}

/// As in the engines, a declared entry point also discards the image's command, and the entry point `[""]` is none.
fn own_command(container: &Value, image: &Value) -> Vec<String> {
    let of_entrypoint = if container["Entrypoint"].is_null() { image } else { container };
    let of_command = if container["Cmd"].is_null() { of_entrypoint } else { container };
    let entrypoint = words(&of_entrypoint["Entrypoint"]).skip_while(|word| word.is_empty());
    entrypoint.chain(words(&of_command["Cmd"])).map(str::to_owned).collect()
}

/// The output of `ldd` for this program.
#[expect(clippy::disallowed_methods, reason = "this program is a task of the guard, which ends its children")]
async fn libraries() -> io::Result<String> {
    let mut command = tokio::process::Command::new("/proc/self/exe");
    command.env_clear().env("LD_TRACE_LOADED_OBJECTS", "1");
    let process = Process::spawn(command.stdin(Stdio::null()).stdout(Stdio::piped()).stderr(Stdio::null()))?;
    let ended = process
        .finish(&[], Keep::First(MAX_LIST_BYTES), Leftovers::Await, task_clock::sleep(STEP_TIME))
        .await?;
    if !ended.status.is_some_and(|status| status.success()) {
        return Err(io::Error::other("the dynamic loader did not list the libraries of muster"));
    }
    Ok(String::from_utf8_lossy(&ended.stdout).into_owned())
}

/// The mount for one line of [`libraries`]. Only the loader is listed by its path.
fn bind_of(line: &str) -> Option<String> {
    match *line.split_whitespace().collect::<Vec<_>>().as_slice() {
        [loader, ..] if loader.starts_with('/') => Some(format!("{loader}:{LOADER}:ro")),
        [name, "=>", path, _] if path.starts_with('/') => Some(format!("{path}:{DIRECTORY}/{name}:ro")),
        _ => None,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_command_is_the_one_that_the_engine_would_run() {
        let image = json!({ "Entrypoint": ["/entry"], "Cmd": ["serve"] });
        for (container, expected) in [
            (json!({}), "/entry serve"),
            (json!({ "Cmd": ["migrate"] }), "/entry migrate"),
            (json!({ "Entrypoint": ["sh"] }), "sh"),
            (json!({ "Entrypoint": ["sh"], "Cmd": ["-x"] }), "sh -x"),
            (json!({ "Entrypoint": [""], "Cmd": ["migrate"] }), "migrate"),
        ] {
            assert_eq!(own_command(&container, &image).join(" "), expected);
        }
    }

    #[tokio::test]
    async fn the_engine_sees_no_value_and_the_launcher_gets_no_preloaded_library() {
        let mut order = Order {
            secret_env: [("TOKEN".to_owned(), "s3cret".to_owned())].into(),
            container: json!({ "Env": ["A=1"], "HostConfig": { "Binds": [] } }),
            ..Order::default()
        };
        let image = json!({ "Config": { "Cmd": ["serve"], "Env": ["LD_PRELOAD=a.so"] } });
        let launcher = Launcher::prepare(&mut order, &image).await.unwrap().unwrap();
        launcher.put_into(&mut order.container);
        assert_eq!(order.secrets[FILE], r#"{"LD_PRELOAD":"a.so","TOKEN":"s3cret"}"#);
        assert_eq!(order.container["Env"], json!(["A=1", "LD_PRELOAD="]));
        let text = order.container.to_string();
        assert!(
            [":/.muster/ld.so:ro", ":/.muster/libc.so.6:ro"].iter().all(|bind| text.contains(bind)),
            "{text}"
        );
        assert!(!text.contains("s3cret"));
    }
}
