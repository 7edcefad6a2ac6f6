//! The subcommands of `job`.

use muster_proto::v1 as pb;
use muster_proto::v1::act_on_job_request::Act;
use muster_view::event::LogLine;
use muster_view::job::{JobHistory, JobList, RequestedRun};
use muster_view::outcome::Outcome;
use muster_view::status::Status;

use super::Run;
use crate::cli::job::{JobLogsArgs, JobVerb};
use crate::client::Client;
use crate::exit::Exit;
use crate::failure::{Failure, ObjectKind};
use crate::run::TIMEOUT;
use crate::time_format;
use crate::wait::{self, Verdict};

mod follow;

/// Runs a subcommand of `job`.
///
/// # Errors
/// If a call fails, or an awaited run does not succeed.
pub async fn job(run: &mut Run, verb: JobVerb) -> Result<Exit, Failure> {
    match verb {
        JobVerb::List => {
            let jobs = JobList::from(Status::from(run.status().await?).services);
            run.out.show(&jobs)?;
        }
        JobVerb::Run { job, wait } => {
            let reply = act(run, &job, Act::Run(true)).await?;
            let requested = RequestedRun { job, id: reply.revision, message: reply.message, run: None };
            if wait {
                return follow::until_finished(run, requested).await;
            }
            run.out.show(&requested)?;
        }
        JobVerb::History { job } => {
            let history = history(&mut run.client, &job, None, run.stale).await?;
            run.out.show(&history)?;
        }
        JobVerb::Logs(args) => logs(run, &args).await?,
        JobVerb::Cancel { job, run: id, detach } => cancel(run, &job, id, detach).await?,
        JobVerb::Rewind { job, to } => rewind(run, &job, to.as_deref()).await?,
    }
    Ok(Exit::Done)
}

async fn act(run: &mut Run, job: &str, act: Act) -> Result<pb::ActReply, Failure> {
    run.client.act_on_job(pb::ActOnJobRequest { job: job.to_owned(), act: Some(act), request: None }).await
}

/// Reads the history of a job, or only one run.
pub async fn history(
    client: &mut Client,
    job: &str,
    run: Option<u64>,
    stale: bool,
) -> Result<JobHistory, Failure> {
    Ok(JobHistory::new(job, client.get_job(pb::GetJobRequest { job: job.to_owned(), stale, run }).await?))
}

/// Returns the request for the output of the selected run.
pub async fn logs_request(
    client: &mut Client,
    args: &JobLogsArgs,
    stale: bool,
) -> Result<pb::LogsRequest, Failure> {
    let JobLogsArgs { job, run, task, follow, tail } = args;
    // Logs are needed most when the cluster is in trouble, and their hosts need no quorum to send them.
    let history = match history(client, job, *run, stale).await {
        Err(failure) if failure.exit() == Exit::NoQuorum => history(client, job, *run, true).await?,
        result => result?,
    };
    let selected = if run.is_some() { history.runs().next() } else { history.latest_run() };
    let selected = selected.ok_or_else(|| match run {
        Some(id) => Failure::NoSuch {
            kind: ObjectKind::Run,
            name: format!("{id} in the history of job {job}"),
            nearest: None,
        },
        None => Failure::NoSuch {
            kind: ObjectKind::Run,
            name: format!("of job {job} that has started"),
            nearest: None,
        },
    })?;
    Ok(pb::LogsRequest {
        service: job.clone(),
        run: selected.id,
        task: task.clone().unwrap_or_default(),
        follow: *follow,
        tail: tail.unwrap_or_default(),
        ..Default::default()
    })
}

async fn logs(run: &mut Run, args: &JobLogsArgs) -> Result<(), Failure> {
    let request = logs_request(&mut run.client, args, run.stale).await?;
    let id = request.run;
    let mut stream = run.client.logs(request).await?;
    let mut is_empty = true;
    loop {
        let next = if args.follow {
            stream.next(&mut run.client).await?
        } else {
            super::logs::next(&mut stream, &mut run.client).await?
        };
        let Some(line) = next else { break };
        run.out.show_item(&LogLine::from(&line))?;
        is_empty = false;
    }
    if is_empty {
        if let Some(task) = &args.task {
            super::logs::check_task(run, std::slice::from_ref(&args.job), task).await?;
        }
        run.out.note(&format!("run {id} of job {} has no log output", args.job));
    }
    Ok(())
}

async fn cancel(run: &mut Run, job: &str, id: Option<u64>, detach: bool) -> Result<(), Failure> {
    let reply = act(run, job, id.map_or(Act::CancelAll(true), Act::CancelRun)).await?;
    if detach {
        return run.acted(reply, job, "");
    }
    // The tasks have their stop timeout, which is as long as the default limit.
    run.wait_at_most(2 * TIMEOUT);
    let is_awaited =
        |current: &&pb::RunStatus| id.map_or(current.id <= reply.revision, |id| id == current.id);
    wait::until(run, |status, _| {
        let service = status.services.iter().find(|service| service.name == job);
        let current = service.and_then(|service| service.job.as_ref()?.current.as_ref()).filter(is_awaited);
        current
            .map_or(Verdict::Done, |it| Verdict::Waiting(vec![format!("run {} of job {job} to stop", it.id)]))
    })
    .await?;
    let message = match id {
        Some(id) => format!("run {id} of job {job} has stopped"),
        None => format!("the unfinished runs of job {job} have stopped"),
    };
    run.print_outcomes(vec![Outcome::awaited(reply, job, &message)])
}

async fn rewind(run: &mut Run, job: &str, to: Option<&str>) -> Result<(), Failure> {
    let invalid =
        |text| Failure::Usage(format!("--to: '{text}' is not a time in UTC, such as 2026-01-01T12:00:00Z"));
    let to = to.map(|text| time_format::parse_iso(text).ok_or_else(|| invalid(text))).transpose()?;
    let time = to.map_or_else(|| "the current time".to_owned(), time_format::iso);
    run.confirm(format!(
        "the schedule of job {job} will be set back to {time}: later ticks will fire again, even if they have already run"
    ))?;
    // The time at the prompt does not count.
    run.wait_at_most(TIMEOUT);
    let reply = act(run, job, to.map_or(Act::RewindToNow(true), Act::RewindToMs)).await?;
    run.acted(reply, job, "")
}
