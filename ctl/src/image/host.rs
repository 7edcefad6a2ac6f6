//! Drives the container engine of a host, as root.

use std::fmt;
use std::process::Stdio;
use std::time::Duration;

use muster_commands::context::Endpoint;
use muster_commands::output::Printer;
use muster_commands::progress::Progress;
use muster_commands::ssh::{Destination, Prompts};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::process::{ChildStdin, ChildStdout, Command};
use tokio::time::timeout;

use super::engine::{Engine, Image, architecture_of};
use super::program::{finish, local, query, start};

/// Runs `$0` as root, with the further arguments.
const AS_ROOT: &str = r#"[ "$(id -u)" = 0 ] || sudo="sudo -n"; exec $sudo sh -c "$0" sh "$@""#;
/// Chooses the engine as the agent does.
const ENGINE: &str = "if [ -S /run/podman/podman.sock ]; then engine=podman; else engine=docker; fi";
/// The longest time in which no data moves. An engine may prepare or unpack a large image for minutes.
const STALL_TIME: Duration = Duration::from_secs(900);
const BUFFER_BYTES: usize = 256 << 10;

/// A host with a container engine.
#[derive(Clone)]
pub struct Host {
    /// `None`: this computer.
    destination: Option<Destination>,
    pub architecture: String,
}

impl fmt::Display for Host {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match &self.destination {
            Some(destination) => destination.fmt(f),
            None => f.write_str("this host"),
        }
    }
}

/// Whether commands can be run on the host of an endpoint.
pub fn has_shell(endpoint: &Endpoint) -> bool {
    matches!(endpoint, Endpoint::Ssh(_) | Endpoint::Unix(_))
}

impl Host {
    /// Returns `None` for a host without an engine, such as a witness.
    pub async fn survey(endpoint: &Endpoint) -> Result<Option<Self>, String> {
        let mut host = Self { destination: endpoint.ssh_destination().cloned(), architecture: String::new() };
        let machine = host.query("! command -v $engine >/dev/null || uname -m", &[]).await?;
        // A login script may print further lines.
        host.architecture = architecture_of(machine.lines().next_back().unwrap_or_default()).to_owned();
        Ok((!host.architecture.is_empty()).then_some(host))
    }

    fn command(&self, script: &str, arguments: &[&str]) -> Result<Command, String> {
        let script = format!("{ENGINE}; {script}");
        let words = ["sh", "-c", AS_ROOT, &script].into_iter().chain(arguments.iter().copied());
        let line = shlex::try_join(words).map_err(|error| error.to_string())?;
        let mut command = match &self.destination {
            Some(destination) => destination.command(Prompts::Forbidden, &["-C"]),
            None => {
                let mut shell = local("sh");
                shell.arg("-c");
                shell
            }
        };
        command.arg(line);
        Ok(command)
    }

    async fn query(&self, script: &str, arguments: &[&str]) -> Result<String, String> {
        query(&mut self.command(script, arguments)?).await.map_err(|why| format!("{self}: {why}"))
    }

    /// Copies an image unless the host has it, and gives it the name `alias` too. Returns whether it was copied.
    pub async fn receive(
        &self,
        engine: Engine,
        image: &Image,
        alias: Option<&str>,
        progress: &Progress,
        out: Printer,
    ) -> Result<bool, String> {
        let name = image.pushed_name.as_str();
        let script = r#"$engine image inspect "$1" >/dev/null 2>&1 || echo missing"#;
        let is_missing = self.query(script, &[name]).await?.ends_with("missing");
        if is_missing {
            out.note(&format!("copying {name} ({} MiB) to {self}", image.bytes >> 20));
            self.load(engine, image, progress)
                .await
                .map_err(|why| format!("cannot copy {name} to {self}: {why}"))?;
        }
        if let Some(alias) = alias {
            self.query(r#"$engine tag "$1" "$2""#, &[name, alias]).await?;
        }
        Ok(is_missing)
    }

    async fn load(&self, engine: Engine, image: &Image, progress: &Progress) -> Result<(), String> {
        let mut saving = engine.save(image)?;
        let mut loading = start(&mut self.command("$engine load", &[])?, Stdio::piped())?;
        let (source, target) = saving.stdout.take().zip(loading.stdin.take()).ok_or("a pipe is missing")?;
        let show = |sent: u64| {
            progress.show(&[format!(
                "{self} to receive the image: {} of about {} MiB",
                sent >> 20,
                image.bytes >> 20
            )])
        };

        let mut finished = std::pin::pin!(async { tokio::join!(finish(saving), finish(loading)) });
        let stalled = || format!("no progress for {} s", STALL_TIME.as_secs());
        let (saved, loaded) = tokio::select! {
            results = &mut finished => results,
            copied = copy(source, target, show) => {
                copied.ok_or_else(stalled)?;
                timeout(STALL_TIME, finished).await.map_err(|_| stalled())?
            }
        };
        loaded.and(saved).map(drop)
    }
}

/// Returns `None` after a stall. The exit statuses of the two programs report any other failure.
async fn copy(mut source: ChildStdout, mut target: ChildStdin, show: impl Fn(u64)) -> Option<()> {
    let mut buffer = vec![0; BUFFER_BYTES];
    let mut sent = 0;
    while let Ok(length @ 1..) = timeout(STALL_TIME, source.read(&mut buffer)).await.ok()? {
        if timeout(STALL_TIME, target.write_all(&buffer[..length])).await.ok()?.is_err() {
            break;
        }
        sent += length as u64;
        show(sent);
    }
    Some(())
}
