//! Applies the agent's [`Steering`] to the current HAProxy process (INGRESS.md Q3, Q4, Q6). It runs beside the supervisor, so that
//! a slow reload does not delay it.

use std::collections::BTreeMap;
use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use muster_base::clock;
use tokio::sync::watch;

use super::haproxy::ask;
use super::log;
use super::protocol::Steering;

/// Older commands are dropped, so that a stall of this process does not prolong the validity of a map.
const MAX_AGE_MS: u64 = 1000;
/// This many entries or commands fit into HAProxy's buffer.
const LINES_PER_CALL: usize = 64;

/// The maps of one process.
#[derive(Default)]
struct Loaded {
    socket: PathBuf,
    maps: BTreeMap<String, String>,
}

/// A failure is only logged: requests then pass through the load balancer, and the agent repeats its steering.
pub(super) async fn run(
    mut wanted: watch::Receiver<Option<Arc<Steering>>>,
    current: watch::Receiver<Option<PathBuf>>,
) {
    let mut loaded = Loaded::default();
    let mut previous = None::<String>;
    while wanted.changed().await.is_ok() {
        let steering = wanted.borrow_and_update().clone();
        let socket = current.borrow().clone();
        let Some((steering, socket)) = steering.zip(socket) else { continue };
        if loaded.socket != socket {
            loaded = Loaded { socket, maps: BTreeMap::new() };
        }

        let failure = loaded.apply(&steering).await.err().map(|error| error.to_string());
        if failure != previous
            && let Some(failure) = &failure
        {
            log(format_args!("cannot update the direct paths to instances: {failure}"));
        }
        previous = failure;
    }
}

impl Loaded {
    async fn apply(&mut self, steering: &Steering) -> io::Result<()> {
        for (name, content) in &steering.maps {
            if self.maps.get(name) != Some(content) {
                // After a failure, either version may be in use.
                self.maps.remove(name);
                replace_map(&self.socket, name, content).await?;
                self.maps.insert(name.clone(), content.clone());
            }
        }
        if clock::wall_now().0.abs_diff(steering.decided_ms) <= MAX_AGE_MS {
            for commands in steering.commands.chunks(LINES_PER_CALL) {
                order(&self.socket, &commands.join(";")).await?;
            }
        }
        Ok(())
    }
}

/// The commit also frees the entries of an earlier attempt.
async fn replace_map(socket: &Path, name: &str, content: &str) -> io::Result<()> {
    let reply = ask(socket, &format!("prepare map {name}")).await?;
    let version = reply.split_whitespace().next_back().and_then(|word| word.parse::<u64>().ok());
    let version = version.ok_or_else(|| io::Error::other(reply.trim().to_owned()))?;
    let entries: Vec<&str> = content.lines().collect();
    for chunk in entries.chunks(LINES_PER_CALL) {
        order(socket, &format!("add map @{version} {name} <<\n{}\n", chunk.join("\n"))).await?;
    }
    order(socket, &format!("commit map @{version} {name}")).await
}

/// Runs commands that reply only if they fail.
async fn order(socket: &Path, line: &str) -> io::Result<()> {
    let reply = ask(socket, line).await?;
    match reply.trim().lines().next() {
        Some(message) => Err(io::Error::other(message.to_owned())),
        None => Ok(()),
    }
}
