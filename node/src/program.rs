//! The main function of the `muster` binary. It is in the library because async code is compiled again in every crate
//! that awaits it, so the binary would otherwise contain most of the agent twice.

use std::os::unix::fs::MetadataExt;
use std::path::PathBuf;
use std::process::ExitCode;
use std::time::Duration;

use clap::Parser;
use clap::error::ErrorKind;
use tokio_util::sync::CancellationToken;

use crate::command::{
    self, Agent, Cli, Command, CommandError, StartGuard, dev_enrollment, init, join, leave, manual, recover,
};
use crate::database_signer::DatabaseSigner;
use crate::node::{self, NodeError, RunOptions};
use crate::telemetry;
use muster_base::notify;
use muster_dev::demo_service;
use muster_runners::container::{self, Inside};
use muster_runners::mount;
use muster_runners::vip;

/// The threads of the agent's runtime. Its work is light, and the services need the cores.
const WORKER_THREADS: usize = 2;
/// How long an agent that has stopped waits for its blocking threads. File operations end sooner, and are safe to interrupt. The
/// lookup of a name or a user can last for minutes.
const BLOCKING_EXIT_TIME: Duration = Duration::from_secs(1);

/// The whole program, from its arguments to its exit status.
#[must_use]
pub fn main() -> ExitCode {
    // Before any runtime or thread: the guard forks, and must be the only thread of its process.
    let arguments: Vec<String> = std::env::args().collect();
    if arguments.get(1).is_some_and(|a| a == "guard") {
        return muster_guard::run(&arguments[2..]);
    }
    // It precedes every command of a unit, and must not interpret that command's arguments.
    if arguments.get(1).is_some_and(|a| a == muster_runners::sandbox::SUBCOMMAND) {
        return ExitCode::from(muster_runners::sandbox::run(&arguments[2..]));
    }
    if arguments.get(1).is_some_and(|a| a == container::launcher::SUBCOMMAND) {
        return ExitCode::from(container::launcher::run(&arguments[2..]));
    }
    let cli = match Cli::try_parse() {
        Ok(cli) => cli,
        Err(error) => return usage(&error),
    };
    match run(cli.command) {
        Ok(status) => ExitCode::from(status),
        Err(error) => {
            command::print_error(&error);
            ExitCode::from(error.exit_status())
        }
    }
}

/// Identifies this executable, so that an agent can replace the daemons of another one.
pub(crate) fn label() -> String {
    let file = std::fs::metadata("/proc/self/exe").map(|file| (file.ino(), file.mtime())).unwrap_or_default();
    format!("muster {}, file {}-{}", muster_guard::version::get(), file.0, file.1)
}

/// Help is not an error; a usage error exits with status 64.
fn usage(error: &clap::Error) -> ExitCode {
    // Nothing can be done about a closed terminal.
    let _printed = error.print();
    match error.kind() {
        ErrorKind::DisplayHelp | ErrorKind::DisplayVersion => ExitCode::SUCCESS,
        _ => ExitCode::from(64),
    }
}

/// Returns exit status 0, except for subcommands that pass on another program's status.
fn run(command: Command) -> Result<u8, CommandError> {
    let status = match command {
        Command::HoldContainer => container::run()?,
        Command::InContainer { limit_ms, command } => {
            container::run_inside(&Inside { command, limit: Duration::from_millis(limit_ms) })?
        }
        Command::ExecInContainer { socket, command } => container::session::run(&socket, &command),
        Command::Volume(program) => i32::from(muster_runners::volume::run(&program, command::print_line)?),
        other => return run_own(other).map(|()| 0),
    };
    Ok(u8::try_from(status).unwrap_or(u8::MAX))
}

fn list_listeners() -> Result<(), CommandError> {
    let addresses = muster_host::connections::listening::of_own_task()
        .map_err(|source| CommandError::Io { operation: "listing the task's sockets".to_owned(), source })?;
    addresses.iter().for_each(|address| command::print_line(&address.to_string()));
    Ok(())
}

/// Converts the failure of a program that the agent calls through a socket.
fn on_socket(socket: &std::path::Path) -> impl FnOnce(std::io::Error) -> CommandError {
    move |source| CommandError::Io { operation: socket.display().to_string(), source }
}

fn run_own(command: Command) -> Result<(), CommandError> {
    match command {
        Command::Init(args) => runtime()?.block_on(init::run(&args)),
        Command::Join(args) => runtime()?.block_on(join::run(&args)),
        Command::Recover(args) => runtime()?.block_on(recover::run(&args)),
        Command::Agent(args) => agent(&args),
        Command::Leave(args) => runtime()?.block_on(leave::run(&args)),
        Command::Dev(args) => Ok(runtime()?.block_on(muster_dev::run(&args, &dev_enrollment::InProcess))?),
        Command::Guard { .. }
        | Command::HoldContainer
        | Command::Volume(_)
        | Command::InContainer { .. }
        | Command::ExecInContainer { .. } => Ok(()),
        Command::ContainerRuntime { arguments } => match container::runtime::run(&arguments) {
            Ok(never) => match never {},
            Err(source) => Err(CommandError::Io { operation: "starting a container".to_owned(), source }),
        },
        Command::Completion { shell } => manual::print_completion(shell),
        Command::Man { directory } => manual::write_pages(&directory),
        Command::HoldAddress(vip) => Ok(vip::run(&vip.into(), command::print_line)?),
        Command::RunClaim(claim) => muster_runners::claim::run(&claim, command::print_line)
            .map_err(|source| CommandError::Io { operation: "running the claim".to_owned(), source }),
        Command::Balance(arguments) => muster_balancer::program::run(arguments)
            .map_err(|source| CommandError::Io { operation: "running the load balancer".to_owned(), source }),
        Command::RunVoter { socket } => {
            muster_cluster::lease_voter::program::run(&socket, command::print_line).map_err(|source| {
                CommandError::Io { operation: "running the voter process".to_owned(), source }
            })
        }
        Command::RunIngress(arguments) => muster_runners::ingress::run(arguments)
            .map_err(|source| CommandError::Io { operation: "running the ingress".to_owned(), source }),
        Command::RunResourceAgent { agent, interval_ms, stop_ms } => {
            let interval = interval_ms.map(Duration::from_millis);
            Ok(muster_runners::ocf::run(
                &agent,
                interval,
                Duration::from_millis(stop_ms),
                command::print_line,
            )?)
        }
        Command::RunReplica => Ok(muster_runners::replica::run(&DatabaseSigner)?),
        Command::RunBackup(arguments) => Ok(muster_runners::backup::job::run(&arguments)?),
        Command::UseStore { socket } => {
            muster_runners::backup::store::run(&socket).map_err(on_socket(&socket))
        }
        Command::RunUnit { unit } => Ok(muster_runners::unit::run(&unit, command::print_line)?),
        Command::HoldMount(order) => Ok(mount::run(&order, command::print_line)?),
        Command::AwaitDevice { device } => {
            mount::await_device(&device, command::print_line);
            Ok(())
        }
        Command::TakeBackMounts { folder } => Ok(container::release::run(&folder)?),
        Command::DeleteData { socket } => muster_runners::deletion::run(&socket).map_err(on_socket(&socket)),
        Command::WriteFiles { socket } => muster_runners::files::run(&socket).map_err(on_socket(&socket)),
        Command::ListListeners => list_listeners(),
        Command::FindReplacedFiles { socket } => {
            muster_runners::replaced_files::run(&socket).map_err(on_socket(&socket))
        }
        Command::RelayConnections { socket } => vip::relay::run(&socket).map_err(on_socket(&socket)),
        Command::ProbeContainer { socket } => container::probe::run(&socket).map_err(on_socket(&socket)),
        Command::RegistryLogin { socket } => {
            muster_runners::registry::run(&socket).map_err(on_socket(&socket))
        }
        Command::Stamp { directory } => demo_service::run(&directory)
            .map_err(|source| CommandError::Io { operation: directory.display().to_string(), source }),
    }
}

fn runtime() -> Result<tokio::runtime::Runtime, CommandError> {
    tokio::runtime::Builder::new_multi_thread()
        .worker_threads(WORKER_THREADS)
        .enable_all()
        .build()
        .map_err(|source| CommandError::Io { operation: "starting the runtime".to_owned(), source })
}

fn agent(args: &Agent) -> Result<(), CommandError> {
    muster_guard::keep_files_private();
    let variables: Vec<_> = std::env::vars().collect();
    let config = muster_config::load(args.config.config.as_deref(), &variables).map_err(NodeError::from)?;
    telemetry::start(&config);
    telemetry::end_on_panic();
    // Keys and values of secrets are in memory. This is before anything else could have been read.
    if let Err(error) = nix::sys::prctl::set_dumpable(false) {
        tracing::warn!(%error, "cannot disable core dumps of the agent");
    }
    let under_systemd = std::env::var_os("NOTIFY_SOCKET").is_some();
    let autostart_guard = match args.start_guard {
        StartGuard::Auto => !under_systemd,
        StartGuard::Always => true,
        StartGuard::Never => false,
    };
    let guard_exe: PathBuf = std::env::current_exe().map_err(|source| CommandError::Io {
        operation: "finding the path of this program".to_owned(),
        source,
    })?;
    let options = RunOptions { config, guard_exe, autostart_guard };
    let runtime = runtime()?;
    let result = runtime.block_on(async {
        let stop = CancellationToken::new();
        stop_on_signal(&stop)?;
        keep_watchdog_quiet();
        node::run(options, stop).await.map_err(CommandError::from)
    });
    runtime.shutdown_timeout(BLOCKING_EXIT_TIME);
    result
}

fn stop_on_signal(stop: &CancellationToken) -> Result<(), CommandError> {
    use tokio::signal::unix::{SignalKind, signal};
    for kind in [SignalKind::terminate(), SignalKind::interrupt()] {
        let mut stream = signal(kind).map_err(|source| CommandError::Io {
            operation: "installing signal handlers".to_owned(),
            source,
        })?;
        let stop = stop.clone();
        tokio::spawn(async move {
            stream.recv().await;
            tracing::info!("the agent is stopping; the guard keeps the tasks running");
            stop.cancel();
        });
    }
    Ok(())
}

fn keep_watchdog_quiet() {
    if let Some(period) = notify::watchdog_period() {
        tokio::spawn(async move {
            loop {
                notify::alive();
                tokio::time::sleep(period).await;
            }
        });
    }
}
