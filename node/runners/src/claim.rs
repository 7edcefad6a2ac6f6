//! The runner of the `claim` driver: points an address at this host through a provider, and keeps it there.
//!
//! The provider's commands are children of this process and run one at a time, so they end with the lease (C1). A failing
//! provider never ends the task (C6): the runner reports it to the agent on an abstract socket.

mod machine;
mod provider;
mod targets;

use std::convert::Infallible;
use std::io;
use std::time::Duration;

use muster_base::{clock, notify};
use serde::{Deserialize, Serialize};
use tokio::net::UnixListener;
use tokio::sync::watch;
use tokio::time::sleep;

use self::machine::{Call, Machine, Next, Outcome};
use self::provider::Provider;
use self::targets::Targets;
use crate::replica::channel::Connection;

/// The pause after the socket has failed to accept a connection.
const ACCEPT_PAUSE: Duration = Duration::from_secs(1);

/// The settings of one run. The provider's own are in the environment.
#[derive(Clone, Debug, clap::Args)]
pub struct ClaimArgs {
    /// Name of a built-in provider, or path of a program
    provider: String,
    /// Time limit of one call in milliseconds
    #[arg(long)]
    call_timeout_ms: u32,
    /// Report readiness after this many milliseconds even if the address is not confirmed
    #[arg(long)]
    start_wait_ms: u32,
    /// Name of the abstract socket for the agent
    #[arg(long)]
    socket: String,
    /// ID of the agent's user
    #[arg(long)]
    agent_user: u32,
    /// Name of an environment variable whose value is removed from messages
    #[arg(long)]
    secret: Vec<String>,
}

/// The runner's message to the agent. The agent answers with the number of repairs that it has recorded as events.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Report {
    /// The reason why the provider's calls fail.
    pub failure: Option<String>,
    /// Whether the task counts as up although the address is not known to point at this host.
    pub is_unclaimed: bool,
    /// The number of repairs in this run.
    pub repairs: u64,
    /// How many of them an agent has recorded.
    pub recorded: u64,
}

/// Runs until a signal ends this process. It leaves the address where it is (C2).
///
/// # Errors
/// If the runtime or the socket cannot be created.
pub fn run(args: &ClaimArgs, log: impl Fn(&str)) -> io::Result<()> {
    let secrets = args.secret.iter().filter_map(|name| std::env::var(name).ok()).collect();
    let timeout = Duration::from_millis(args.call_timeout_ms.into());
    let provider = Provider { name: &args.provider, timeout, secrets };
    tokio::runtime::Builder::new_current_thread().enable_all().build()?.block_on(async {
        let listener = UnixListener::bind(format!("\0{}", args.socket))?;
        let report = watch::Sender::new(Report::default());
        let confirmed = watch::Sender::new(false);
        let start_wait = Duration::from_millis(args.start_wait_ms.into());
        let never = tokio::select! {
            never = keep(&provider, &report, &confirmed, &log) => never,
            never = become_ready(start_wait, &report, &confirmed, &log) => never,
            never = serve(&listener, args.agent_user, &report) => never,
        };
        match never {}
    })
}

/// Makes the calls that the machine asks for.
async fn keep(
    provider: &Provider<'_>,
    report: &watch::Sender<Report>,
    confirmed: &watch::Sender<bool>,
    log: &dyn Fn(&str),
) -> Infallible {
    let start = clock::monotonic();
    let mut machine = Machine::default();
    let mut call = Call::Read;
    let mut targets = Targets::default();
    loop {
        let began = start.elapsed();
        let outcome = provider.call(&call, &mut targets).await;
        match &outcome {
            Outcome::Failed { reason, .. } => log(reason),
            Outcome::Conflict => log("take: the address has changed since it was read"),
            Outcome::Read { .. } | Outcome::Written => {}
        }
        let Next(pause, next) = machine.step(&call, outcome, began, start.elapsed());
        let is_confirmed = machine.is_confirmed();
        if confirmed.send_replace(is_confirmed) != is_confirmed {
            log(if is_confirmed {
                "the address points at this host"
            } else {
                "the address points elsewhere"
            });
        }
        report.send_modify(|report| {
            report.failure = machine.failure().map(str::to_owned);
            report.repairs = machine.repairs();
            // A repair that succeeds at once is an event, not a problem.
            let cannot_repair = machine.was_confirmed() && report.failure.is_some();
            report.is_unclaimed = !is_confirmed && (report.is_unclaimed || cannot_repair);
        });
        sleep(pause).await;
        call = next;
    }
}

/// Reports readiness at the first confirmation (C5), and at the latest after `limit`: later tasks and the instance's
/// endpoints do not depend on the API, and no other host would fare better (C6).
async fn become_ready(
    limit: Duration,
    report: &watch::Sender<Report>,
    confirmed: &watch::Sender<bool>,
    log: &dyn Fn(&str),
) -> Infallible {
    if tokio::time::timeout(limit, confirmed.subscribe().wait_for(|is| *is)).await.is_err() {
        log(&format!(
            "the address is not confirmed after {limit:?}; the start continues, and so do the attempts"
        ));
        report.send_modify(|report| report.is_unclaimed = true);
    }
    notify::ready();
    std::future::pending().await
}

/// Sends the report to the agent that connected last, at once and after each call.
async fn serve(listener: &UnixListener, agent_user: u32, report: &watch::Sender<Report>) -> Infallible {
    let mut agent = None::<Connection>;
    let mut changes = report.subscribe();
    loop {
        let received = async {
            match &mut agent {
                Some(connection) => connection.receive::<u64>().await,
                None => std::future::pending().await,
            }
        };
        tokio::select! {
            accepted = listener.accept() => match accepted {
                Ok((stream, _)) if stream.peer_cred().is_ok_and(|peer| [0, agent_user].contains(&peer.uid())) => {
                    agent = Some(Connection::new(stream));
                }
                Ok(_) => continue,
                Err(_) => sleep(ACCEPT_PAUSE).await,
            },
            recorded = received => match recorded {
                Ok(recorded) => report.send_modify(|report| report.recorded = recorded),
                Err(_) => agent = None,
            },
            Ok(()) = changes.changed() => {}
        }
        let current = changes.borrow_and_update().clone();
        if let Some(connection) = &mut agent
            && connection.send(&current).await.is_err()
        {
            agent = None;
        }
    }
}
