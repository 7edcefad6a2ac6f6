//! The `muster balance` process.

use std::io;
use std::thread;

use nix::sys::resource::{Resource, getrlimit, setrlimit};
use nix::sys::signal::{SigSet, Signal};

use crate::control::Request;
use crate::server::{Options, Server};

/// The variable that names the control socket. Other users can read a command line, and could bind the name first.
pub const SOCKET_VARIABLE: &str = "MUSTER_CONTROL_SOCKET";
/// After SIGTERM, connections have this long to end.
pub const STOP_TIME_MS: u32 = 2000;
/// The balancer uses at most this many open files, which is the hard limit of the packaged guard.
const MAX_OPEN_FILES: u64 = 524_288;

/// The arguments of `muster balance`.
#[derive(Clone, Debug, clap::Args)]
pub struct Arguments {
    /// Name of the abstract Unix socket on which the agent connects
    #[arg(long, env = SOCKET_VARIABLE, value_name = "NAME")]
    pub socket: String,
    /// User ID of the agent
    #[arg(long, value_name = "UID")]
    pub agent_user: u32,
    /// Identifies the agent's executable and settings; an agent with another label replaces this process
    #[arg(long)]
    pub label: String,
}

/// Runs until the process has retired. Must be called before any other thread is started.
///
/// # Errors
/// If the control socket cannot be bound, or the event loop fails.
pub fn run(arguments: Arguments) -> io::Result<()> {
    // Other processes of the same user must not read the traffic.
    nix::sys::prctl::set_dumpable(false)?;
    let (_, hard) = getrlimit(Resource::RLIMIT_NOFILE)?;
    let open_files = hard.min(MAX_OPEN_FILES);
    setrlimit(Resource::RLIMIT_NOFILE, open_files, hard)?;
    let signals = SigSet::from_iter([Signal::SIGTERM, Signal::SIGINT]);
    signals.thread_block()?;
    let Arguments { socket, agent_user, label } = arguments;
    let server = Server::bind(Options { socket, agent_user, label, open_files })?;
    let caller = server.caller();
    thread::Builder::new().name("signals".into()).spawn(move || {
        if signals.wait().is_ok() {
            caller.call(Request::Retire { within_ms: STOP_TIME_MS }, Vec::new());
        }
    })?;
    server.run()
}
