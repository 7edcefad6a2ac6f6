//! `muster run-backup`: one attempt of a generated job (B8). It sends [`JobReport`]s to the agent, which responds to the last
//! one with a [`Receipt`].

use std::convert::Infallible;
use std::io;
use std::time::Duration;

use muster_core::calendar::UtcTime;
use muster_core::repository::{Access, DataSource, JobOrder, JobOutcome, JobReport};
use tokio::net::UnixListener;
use tokio::signal::unix::{SignalKind, signal};
use tokio::sync::watch;

use super::{ORDER_VARIABLE, redact};
use crate::replica::backend::{Error, Progress};
use crate::replica::channel::Connection;
use crate::replica::log_line;
use crate::task_clock;

/// How long an outcome waits for the agent and a leader. It covers a restart or an upgrade of the agent.
const RECEIPT_TIME: Duration = Duration::from_secs(600);
/// The shortest interval between two reports of progress, each of which can become an entry in the Raft log.
const PROGRESS_INTERVAL: Duration = Duration::from_secs(2);
const ACCEPT_PAUSE: Duration = Duration::from_secs(1);
/// The longest text in a report.
const MAX_TEXT_CHARS: usize = 1000;

/// Whether the outcome is in the replicated state, or why it was refused.
pub type Receipt = Result<(), String>;

/// The arguments of the program.
#[derive(Clone, Debug, clap::Args)]
pub struct Arguments {
    /// Abstract socket on which the agent reads the reports
    #[arg(long)]
    socket: String,
    /// The only user, besides root, who may connect
    #[arg(long)]
    agent_user: u32,
}

/// Carries out the order in the environment.
///
/// # Errors
/// If the work has not succeeded, or its outcome was not recorded.
pub fn run(arguments: &Arguments) -> Result<(), Error> {
    // The parser's message could quote a key.
    let order = std::env::var(ORDER_VARIABLE).ok().and_then(|json| serde_json::from_str(&json).ok());
    let order = order.ok_or_else(|| Error::Fatal(format!("{ORDER_VARIABLE} has no valid order")))?;

    let started = super::block_on(async {
        let listener = UnixListener::bind(format!("\0{}", arguments.socket))?;
        let mut stop = signal(SignalKind::terminate())?;
        Ok(tokio::select! {
            biased;
            _ = stop.recv() => Err("the job was stopped".to_owned()),
            result = attempt(&order, listener, arguments.agent_user) => result,
        })
    });

    match started {
        Ok(Ok(result)) => result.map_err(Error::Fatal),
        Ok(Err(error)) | Err(error) => Err(Error::Fatal(format!("cannot start: {error}"))),
    }
}

async fn attempt(order: &JobOrder, listener: UnixListener, agent_user: u32) -> Result<(), String> {
    let reports = watch::Sender::new(None);
    let (progress, mut steps) = watch::channel(None);
    let receipt = tokio::spawn(serve(listener, agent_user, reports.subscribe()));

    let result = tokio::select! {
        result = work(order, &progress) => result,
        never = forward_progress(&order.access, &mut steps, &reports) => match never {},
    };
    let mut outcome = result.unwrap_or_else(|error| JobOutcome::Failed(error.to_string()));
    clean_outcome(&order.access, &mut outcome);
    let summary = summarize(&outcome);

    // A failure waits for its receipt too, so that its cause reaches the state.
    reports.send_replace(Some(JobReport::Ended(outcome)));
    let receipt = task_clock::timeout(RECEIPT_TIME, receipt).await;
    log_line(summary?);

    match receipt {
        Ok(Ok(receipt)) => receipt.map_err(|cause| format!("the cluster has refused the result: {cause}")),
        _ => Err("the agent has not recorded the result; see 'musterctl check'".to_owned()),
    }
}

/// Logs and reports the latest step whenever it has changed, at most once in [`PROGRESS_INTERVAL`].
async fn forward_progress(
    access: &Access,
    steps: &mut watch::Receiver<Option<String>>,
    reports: &watch::Sender<Option<JobReport>>,
) -> Infallible {
    let mut last = None;
    loop {
        let step = steps.wait_for(|step| *step != last).await.map(|step| step.clone());
        last = step.unwrap_or_default();

        if let Some(step) = &last {
            let text = clean(access, step);
            log_line(&text);
            reports.send_replace(Some(JobReport::Progress(text)));
        }
        tokio::time::sleep(PROGRESS_INTERVAL).await;
    }
}

/// Removes the credentials from a text, and shortens it for a report.
fn clean(access: &Access, text: &str) -> String {
    redact(access, text).chars().take(MAX_TEXT_CHARS).collect()
}

fn clean_outcome(access: &Access, outcome: &mut JobOutcome) {
    match outcome {
        JobOutcome::BackedUp { problem: Some(text), .. }
        | JobOutcome::Untested(text)
        | JobOutcome::Failed(text) => {
            *text = clean(access, text);
        }
        JobOutcome::BackedUp { problem: None, .. }
        | JobOutcome::Tested { .. }
        | JobOutcome::Restored { .. } => {}
    }
}

/// The last line of the log, or the error with which the program exits.
fn summarize(outcome: &JobOutcome) -> Result<String, String> {
    match outcome {
        JobOutcome::BackedUp { backup, .. } => Ok(format!("backup {} is complete", backup.label)),
        JobOutcome::Tested { label, .. } => Ok(format!("backup {label} has passed the restore test")),
        JobOutcome::Restored { point } => Ok(format!("restored the data of {}", UtcTime(point.0))),
        JobOutcome::Untested(cause) | JobOutcome::Failed(cause) => Err(cause.clone()),
    }
}

async fn work(order: &JobOrder, progress: &Progress) -> Result<JobOutcome, Error> {
    super::check_mounted(&order.access).await?;
    match order.data {
        DataSource::Postgres(_) => crate::replica::postgres::backup::run(order, progress).await,
        DataSource::Role { .. } => super::dump::run(order, progress).await,
        DataSource::Volumes(_) => super::volumes::run(order, progress).await,
    }
}

/// Serves the agent that connected last, until one has sent a receipt.
async fn serve(
    listener: UnixListener,
    agent_user: u32,
    reports: watch::Receiver<Option<JobReport>>,
) -> Receipt {
    let mut agent = accept(&listener, agent_user).await;
    loop {
        tokio::select! {
            Ok(receipt) = report(agent, reports.clone()) => return receipt,
            next = accept(&listener, agent_user) => agent = next,
        }
    }
}

async fn accept(listener: &UnixListener, agent_user: u32) -> Connection {
    loop {
        match listener.accept().await {
            Ok((stream, _)) if stream.peer_cred().is_ok_and(|peer| [0, agent_user].contains(&peer.uid())) => {
                return Connection::new(stream);
            }
            Ok(_) => {}
            Err(_) => tokio::time::sleep(ACCEPT_PAUSE).await,
        }
    }
}

async fn report(
    mut agent: Connection,
    mut reports: watch::Receiver<Option<JobReport>>,
) -> io::Result<Receipt> {
    loop {
        let latest = reports.borrow_and_update().clone();
        if let Some(report) = latest {
            agent.send(&report).await?;
            if matches!(report, JobReport::Ended(_)) {
                return agent.receive().await;
            }
        }
        reports.changed().await.map_err(io::Error::other)?;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn the_outcome_is_repeated_until_an_agent_confirms_it() {
        let pid = nix::unistd::getpid().as_raw();
        let name = format!("muster-backup-test-{pid}");
        let listener = UnixListener::bind(format!("\0{name}")).unwrap();
        let outcome = JobReport::Ended(JobOutcome::Failed("cause".to_owned()));
        let (_sender, reports) = watch::channel(Some(outcome.clone()));
        let serving = tokio::spawn(serve(listener, nix::unistd::geteuid().as_raw(), reports));
        for confirms in [false, true] {
            let mut agent = Connection::open(&name, pid).await.unwrap();
            assert_eq!(agent.receive::<JobReport>().await.unwrap(), outcome);
            assert!(!serving.is_finished());
            if confirms {
                agent.send(&Receipt::Ok(())).await.unwrap();
            }
        }
        assert_eq!(serving.await.unwrap(), Ok(()));
    }
}
