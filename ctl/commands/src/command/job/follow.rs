//! `job run --wait`: follows the state and the output of a run, each over its own connection.

use std::cell::Cell;
use std::pin::pin;
use std::time::Duration;

use muster_proto::v1 as pb;
use muster_view::event::LogLine;
use muster_view::job::{JobRun, RequestedRun};
use muster_view::state::RunState;
use muster_wire::LogPositions;
use tokio::time::{Instant, sleep, timeout};

use super::history;
use crate::client::Client;
use crate::exit::Exit;
use crate::failure::Failure;
use crate::output::plain::{log_line, one_line};
use crate::output::{self, Printer};
use crate::run::{Run, TIMEOUT};
use crate::time_format;

/// The exit status for a run that was stopped at its `timeout`.
const TIMED_OUT: u8 = 121;
/// The exit status for a run whose outcome is unknown.
const LOST: u8 = 122;
/// The exit status for a run that was cancelled or replaced.
const CANCELLED: u8 = 123;
/// The state is read after a tenth of the time since it last changed, but within these bounds.
const POLL_SHORTEST: Duration = Duration::from_millis(50);
const POLL_LONGEST: Duration = Duration::from_secs(1);
/// Without `--timeout`, the wait ends when the cluster has not responded for this long.
const MAX_OUTAGE: Duration = Duration::from_secs(600);
/// How long the output of a finished run may be silent before the rest is given up.
const LAST_OUTPUT: Duration = Duration::from_secs(10);

/// Waits for a run, and fails with its exit status unless it succeeds.
pub(super) async fn until_finished(run: &mut Run, mut requested: RequestedRun) -> Result<Exit, Failure> {
    let out = run.out.outlasting_reader();
    let job = requested.job.clone();
    let id = requested.id;
    out.note(&requested.message);
    let lines = Cell::new(0);
    let mut output = pin!(show_output(run.client.another(), out, &job, id, &lines));
    let mut is_shown = out.is_structured();
    let mut latest = None;
    let result = {
        let limit = run.timeout.unwrap_or(Duration::MAX);
        let mut watching = pin!(timeout(limit, watch(run.client.another(), out, &job, id, &mut latest)));
        loop {
            tokio::select! {
                result = &mut watching => break result.map_err(|_| limit),
                result = &mut output, if !is_shown => {
                    is_shown = true;
                    result?;
                }
            }
        }
    };
    let result = result.unwrap_or_else(|limit| {
        let state = latest.as_ref().map(|run| format!(" ({})", progress(run))).unwrap_or_default();
        Err(Failure::TimedOut {
            limit,
            waiting_for: vec![format!("run {id} of job {job}{state}")],
            goes_on: true,
        })
    });
    while !is_shown && result.is_ok() {
        let before = lines.get();
        match timeout(LAST_OUTPUT, &mut output).await {
            Ok(shown) => is_shown = shown.map(|()| true)?,
            Err(_) if lines.get() > before => {}
            Err(_) => {
                out.warn(&format!("the output may be incomplete; try 'musterctl job logs {job} {id}'"));
                break;
            }
        }
    }
    if let Some(run) = latest.as_ref().filter(|run| run.ended.is_some()) {
        requested.message = summary(&job, run);
    }
    requested.run = latest;
    if out.is_structured() {
        out.show(&requested)?;
    }
    result?;
    conclude(out, requested)
}

fn conclude(out: Printer, RequestedRun { job, id, message, run }: RequestedRun) -> Result<Exit, Failure> {
    let Some(run) = run.filter(|run| run.state != RunState::Succeeded) else {
        out.note(&one_line(&message));
        return Ok(Exit::Done);
    };
    let code = match run.state {
        RunState::TimedOut => TIMED_OUT,
        RunState::Lost => LOST,
        RunState::Cancelled => CANCELLED,
        RunState::Queued
        | RunState::Running
        | RunState::Cancelling
        | RunState::Succeeded
        | RunState::Failed
        | RunState::Unknown(_) => {
            run.exit_code.and_then(|code| u8::try_from(code).ok()).filter(|code| *code != 0).unwrap_or(1)
        }
    };
    let hint = format!("see 'musterctl job history {job}' and 'musterctl job logs {job} {id}'");
    Err(unsuccessful(one_line(&message).into_owned(), Some(hint), code))
}

fn unsuccessful(message: String, hint: Option<String>, code: u8) -> Failure {
    Failure::Remote { code: "MU9008".to_owned(), message, hint, exit: Exit::OfCommand(code), reason: None }
}

/// Keeps `latest` up to date and reports its changes, until the run has finished.
async fn watch(
    mut client: Client,
    out: Printer,
    job: &str,
    id: u64,
    latest: &mut Option<JobRun>,
) -> Result<(), Failure> {
    let mut reported = String::new();
    let mut changed = Instant::now();
    let mut answered = Instant::now();
    loop {
        client.set_limit(TIMEOUT);
        let report = match history(&mut client, job, Some(id), false).await {
            Ok(found) => {
                answered = Instant::now();
                let gone =
                    || unsuccessful(format!("run {id} is no longer in the history of job {job}"), None, LOST);
                let run = latest.insert(found.runs().next().cloned().ok_or_else(gone)?);
                if run.ended.is_some() {
                    return Ok(());
                }
                // A run that is about to be placed has nothing to report.
                if run.state == RunState::Queued && run.message.is_none() {
                    reported.clone()
                } else {
                    progress(run)
                }
            }
            Err(failure) if failure.is_unanswered() && answered.elapsed() < MAX_OUTAGE => {
                format!("waiting for the cluster to respond ({failure})")
            }
            Err(failure) if failure.exit() == Exit::NotFound => {
                return Err(unsuccessful(format!("job {job} was removed during run {id}"), None, CANCELLED));
            }
            Err(failure) => return Err(failure),
        };
        if report != reported {
            out.note(&one_line(&report));
            reported = report;
            changed = Instant::now();
        }
        sleep((changed.elapsed() / 10).clamp(POLL_SHORTEST, POLL_LONGEST)).await;
    }
}

fn progress(run: &JobRun) -> String {
    let cause =
        |message: &Option<String>| message.as_ref().map(|text| format!(": {text}")).unwrap_or_default();
    match (&run.state, run.attempts.as_slice()) {
        (RunState::Running, _) if run.message.is_some() => format!("starting{}", cause(&run.message)),
        (RunState::Running, [.., before, last]) => format!(
            "attempt {} {} on {}{}; attempt {} is running on {}",
            before.number,
            verb(&before.state),
            before.node,
            cause(&before.message),
            last.number,
            last.node
        ),
        (RunState::Running, [only]) => format!("running on {}", only.node),
        (RunState::Queued, _) => format!("waiting{}", cause(&run.message)),
        (state, _) => format!("{state}{}", cause(&run.message)),
    }
}

fn summary(job: &str, run: &JobRun) -> String {
    let on = run.node().map(|node| format!(" on {node}")).unwrap_or_default();
    let after = run.duration_ms.map(|ms| format!(" after {}", time_format::limit(ms))).unwrap_or_default();
    let cause = run.message.as_ref().map(|message| format!(": {message}")).unwrap_or_default();
    format!("run {} of job {job} {}{on}{after}{cause}", run.id, verb(&run.state))
}

fn verb(outcome: &RunState) -> &str {
    match outcome {
        RunState::TimedOut => "timed out",
        RunState::Lost => "was lost",
        RunState::Cancelled => "was cancelled",
        RunState::Queued
        | RunState::Running
        | RunState::Cancelling
        | RunState::Succeeded
        | RunState::Failed
        | RunState::Unknown(_) => outcome.as_str(),
    }
}

/// Prints the output of a run, and counts its lines. Fails only if stdout does: the result of the run matters more.
async fn show_output(
    mut client: Client,
    out: Printer,
    job: &str,
    id: u64,
    lines: &Cell<u64>,
) -> Result<(), Failure> {
    let mut request =
        pb::LogsRequest { service: job.to_owned(), run: id, follow: true, ..Default::default() };
    let mut positions = LogPositions::default();
    loop {
        client.set_limit(TIMEOUT);
        request.after = positions.to_proto();
        let failure = match client.logs(request.clone()).await {
            Ok(mut stream) => loop {
                match stream.next(&mut client).await {
                    Ok(Some(line)) => {
                        positions.record(&line);
                        lines.set(lines.get() + 1);
                        let text = format!("{}\n", log_line(&LogLine::from(&line).line));
                        // A line without a task is a notice of the agent, not output of the run.
                        if line.task.is_empty() { output::write_stderr(&text) } else { out.put(&text)? }
                    }
                    Ok(None) => return Ok(()),
                    Err(failure) => break failure,
                }
            },
            Err(failure) => failure,
        };
        if !failure.is_unanswered() {
            out.warn(&format!("the output of run {id} cannot be shown: {failure}"));
            return Ok(());
        }
        client.skip_agents(1);
        sleep(POLL_LONGEST).await;
    }
}
