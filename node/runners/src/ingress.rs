//! `muster run-ingress`: runs HAProxy with the configuration that the agent sends (INGRESS.md I1, I7).
//!
//! ```text
//!   agent ──Unix socket──▶ this process ──starts──▶ haproxy (current), haproxy (retiring) …
//!          (configuration,      │                      ▲
//!           maps, reports)      └─ listening sockets ──┘
//! ```
//!
//! This process owns the listening sockets, so a reload or a crash of HAProxy refuses no connection. It keeps the last
//! configuration in memory, so it does not depend on a running agent. The agent generates all of HAProxy's configuration, because
//! this process is not replaced in an upgrade.

mod directory;
mod haproxy;
pub mod protocol;
mod sockets;
mod steering;
mod supervisor;

use std::fmt;
use std::io::{self, Write};

use nix::sys::resource::{Resource, getrlimit, setrlimit};
use tokio::signal::unix::{SignalKind, signal};
use tokio::sync::watch;

use self::protocol::Report;
use self::supervisor::Supervisor;

/// The variable that names the control socket. Other users can read a command line, and could bind the name first.
pub const SOCKET_VARIABLE: &str = "MUSTER_CONTROL_SOCKET";
/// After SIGTERM, requests have this long to end.
pub const STOP_TIME_MS: u64 = 2000;
/// HAProxy derives its connection limit, about half as many, from this limit. It also sizes its tables by it.
const MAX_OPEN_FILES: u64 = 131_072;

/// The arguments of `muster run-ingress`.
#[derive(Clone, Debug, clap::Args)]
pub struct Arguments {
    /// Name of the abstract Unix socket on which the agent connects
    #[arg(long, env = SOCKET_VARIABLE, value_name = "NAME")]
    pub socket: String,
    /// User ID of the agent
    #[arg(long, value_name = "UID")]
    pub agent_user: u32,
    /// Distinguishes this node's directories in /dev/shm from those of other nodes
    #[arg(long)]
    pub id: String,
    /// Identifies the settings that a running process cannot change
    #[arg(long)]
    pub label: String,
}

/// Runs until SIGTERM. Must be called before any other thread is started.
///
/// # Errors
/// If the control socket cannot be bound, or the process cannot be restricted.
pub fn run(arguments: Arguments) -> io::Result<()> {
    // This process holds private keys, and HAProxy needs none of its privileges.
    nix::sys::prctl::set_dumpable(false)?;
    nix::sys::prctl::set_no_new_privs()?;
    caps::clear(None, caps::CapSet::Ambient).map_err(io::Error::other)?;
    let open_files = getrlimit(Resource::RLIMIT_NOFILE)?.1.min(MAX_OPEN_FILES);
    setrlimit(Resource::RLIMIT_NOFILE, open_files, open_files)?;
    tokio::runtime::Builder::new_current_thread().enable_all().build()?.block_on(serve(arguments))
}

async fn serve(Arguments { socket, agent_user, id, label }: Arguments) -> io::Result<()> {
    let mut termination = signal(SignalKind::terminate())?;
    let listener = tokio::net::UnixListener::bind(format!("\0{socket}"))?;
    let wanted = watch::Sender::new(None);
    let report = watch::Sender::new(Report { label, can_steer: true, ..Report::default() });
    let steering = watch::Sender::new(None);
    let current = watch::Sender::new(None);
    directory::remove_leftovers(&id);
    let mut supervisor = Supervisor::new(id, wanted.subscribe(), report.clone(), current.clone());
    tokio::select! {
        () = protocol::serve(&listener, agent_user, &wanted, &steering, &report) => {}
        () = steering::run(steering.subscribe(), current.subscribe()) => {}
        () = supervisor.run() => {}
        _ = termination.recv() => {}
    }
    drop(listener);
    supervisor.stop().await;
    Ok(())
}

/// Writes a line to the task's log. HAProxy makes that pipe non-blocking, so a line may be lost.
fn log(line: fmt::Arguments<'_>) {
    io::stderr().write_all(format!("{line}\n").as_bytes()).ok();
}
