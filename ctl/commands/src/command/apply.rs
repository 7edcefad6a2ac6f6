//! `service apply`, `plan` and `edit`.

use std::collections::BTreeSet;
use std::time::Duration;

use muster_core::id::ServiceName;
use muster_core::spec::{Mode, ServiceSpec};
use muster_core::state::job::Cursor;
use muster_core::time::Timestamp;
use muster_cron::Schedule;
use muster_proto::v1 as pb;
use muster_view::outcome::{Applied, AppliedService};
use muster_view::plan::{Item, Plan};
use muster_view::service::Service;
use muster_view::state::{ApplyResult, ServiceState};
use tokio::time::sleep;

use super::service::specs::{complete_spec, fetch_all, to_file};
use super::service::{files, lifecycle};
use super::{Run, each_once, listed};
use crate::cli::service::WaitingArgs;
use crate::editor::Edited;
use crate::exit::Exit;
use crate::failure::Failure;
use crate::file::Declared;
use crate::wait::Verdict;
use crate::wait::service::{Running, gone};
use crate::{clock, editor, file, host_check, wait};

/// What agents answer to a declaration that can't be.
const INVALID_SERVICE: &str = "MU1031";
/// Long enough for a pending signal to be seen.
const AFTER_EDITOR: Duration = Duration::from_millis(10);
/// The number of ticks that are printed for a scheduled job.
const SHOWN_TICKS: usize = 3;

/// How services are declared.
pub struct ApplyOptions {
    /// Only if nobody changed them after this revision.
    pub if_revision: Option<u64>,
    /// Whether the cluster is to have no others.
    pub prune: bool,
    /// Whether not to wait until they run.
    pub detach: bool,
}

/// Declares the services of these files, and waits until they run.
///
/// # Errors
/// What is wrong in a file, or why a service does not run.
pub async fn apply(run: &mut Run, files: &[String], options: ApplyOptions) -> Result<Exit, Failure> {
    let services = file::load(files)?;
    let others = if options.prune { others(run, &services).await? } else { Vec::new() };
    if !others.is_empty() {
        let others = listed(&others);
        run.confirm(format!(
            "services not defined in any of the files will be stopped and removed: {others}"
        ))?;
    }
    declare(run, &services, &others, &options).await
}

/// The services of the cluster that are not among these.
async fn others(run: &mut Run, services: &[Declared]) -> Result<Vec<String>, Failure> {
    let status = run.client.get_status(false).await?;
    let is_other = |name: &String| services.iter().all(|declared| declared.spec.name.as_str() != name);
    Ok(status.services.into_iter().map(|service| service.name).filter(is_other).collect())
}

/// Shows what `apply` would do.
///
/// # Errors
/// What is wrong in a file.
pub async fn plan(run: &mut Run, files: &[String], prune: bool) -> Result<Exit, Failure> {
    let services = file::load(files)?;
    let others = if prune { others(run, &services).await? } else { Vec::new() };
    let reply = run
        .client
        .apply(pb::ApplyRequest { dry_run: true, ..request(&services, None) }, level(&services))
        .await;
    let mut reply = reply.map_err(|failure| with_place(failure, &services))?;
    reply
        .warnings
        .extend(services.iter().flat_map(|declared| host_check::warnings_before_apply(&declared.spec)));
    reply.warnings.iter().for_each(|warning| run.out.warn(warning));
    let mut plan = Plan { warnings: reply.warnings, ..Plan::from(reply.plan.unwrap_or_default()) };
    if plan.revision == 0 {
        plan.revision = reply.revision;
    }
    if plan.summary.is_empty() {
        plan.summary = if plan.changes { "there are changes" } else { "nothing would change" }.to_owned();
    }
    files::add_changes(run, &mut plan, services.iter().map(|declared| &declared.spec)).await?;
    if !others.is_empty() {
        let summary =
            format!("services not defined in any of the files would be removed: {}", listed(&others));
        let items = others.iter().map(|name| Item::pruned(name)).collect();
        plan.add(Plan { items, summary, changes: true, ..Plan::default() });
    }
    run.out.show(&plan)?;
    Ok(if plan.changes { Exit::Attention } else { Exit::Done })
}

/// Lets the operator change declarations in an editor, shows what that does, and declares them unless somebody else
/// has changed them meanwhile.
///
/// # Errors
/// What is wrong in the edited file, or why a service does not run.
pub async fn edit(run: &mut Run, args: &WaitingArgs) -> Result<Exit, Failure> {
    let names = each_once(&args.services);
    let (views, revision) = fetch_all(run, &names).await?;
    let before = views.into_iter().map(complete_spec);
    let before: Vec<ServiceSpec> = before.collect::<Result<_, _>>()?;
    let draft = to_file(&before)?;
    run.client.set_editing(true);
    let edited = editor::edit(names.first().map_or("services", String::as_str), &draft);
    // A Ctrl-C that was meant for the editor is noticed, and dropped, in this pause.
    sleep(AFTER_EDITOR).await;
    run.client.set_editing(false);
    let edited = edited?;
    let done = declare_edited(run, args, &before, revision, &edited).await;
    if run.client.has_acted() {
        return done;
    }
    done.map_err(|failure| Failure::Edited { failure: Box::new(failure), kept: edited.keep() })
}

async fn declare_edited(
    run: &mut Run,
    args: &WaitingArgs,
    before: &[ServiceSpec],
    revision: u64,
    edited: &Edited,
) -> Result<Exit, Failure> {
    let services = file::parse_bytes(&edited.path().to_string_lossy(), &edited.bytes)?;
    let is_there = |name: &ServiceName| services.iter().any(|declared| declared.spec.name == *name);
    if let Some(spec) = before.iter().find(|spec| !is_there(&spec.name)) {
        return Err(Failure::Usage(format!(
            "the edited file no longer defines service {}; a service cannot be renamed, so apply it as a new service",
            spec.name
        )));
    }
    if services.iter().all(|declared| before.contains(&declared.spec)) {
        run.out.note("nothing was changed");
        if run.out.is_structured() {
            run.out.show(&Applied::nothing(before.iter().map(|spec| &spec.name), revision))?;
        }
        return Ok(Exit::Done);
    }
    // Editing took the operator's time, not the command's.
    run.wait_at_most(super::TIMEOUT);
    for Declared { spec, .. } in services.iter().filter(|declared| declared.spec.scale.is_some()) {
        if before.iter().any(|old| old.name == spec.name && old.mode != spec.mode && is_replicated(old)) {
            run.out.warn(&format!(
                "service {0} is autoscaled, so its count is ignored; set one with 'musterctl service scale {0} COUNT'",
                spec.name
            ));
        }
    }
    let options = ApplyOptions { if_revision: Some(revision), prune: false, detach: args.detach };
    declare(run, &services, &[], &options).await
}

fn is_replicated(spec: &ServiceSpec) -> bool {
    matches!(spec.mode, Mode::Replicated { .. })
}

/// What an agent finds wrong in a declaration, with file and line where they are known.
fn with_place(failure: Failure, services: &[Declared]) -> Failure {
    if !matches!(&failure, Failure::Remote { code, .. } if code == INVALID_SERVICE) {
        return failure;
    }
    services.iter().find_map(Declared::objection).map_or(failure, Failure::from)
}

fn request(services: &[Declared], if_revision: Option<u64>) -> pb::ApplyRequest {
    let services = services.iter().map(|declared| muster_wire::spec_to_proto(&declared.spec)).collect();
    pb::ApplyRequest { services, if_revision, ..Default::default() }
}

/// Returns the feature level that an agent needs to understand these specs.
fn level(services: &[Declared]) -> u32 {
    services.iter().map(|declared| declared.spec.features()).max().unwrap_or_default()
}

async fn declare(
    run: &mut Run,
    services: &[Declared],
    others: &[String],
    options: &ApplyOptions,
) -> Result<Exit, Failure> {
    let reply = run.client.apply(request(services, options.if_revision), level(services)).await;
    let mut applied = Applied::from(reply.map_err(|failure| with_place(failure, services))?);
    let names: Vec<String> = applied.services.iter().map(|service| service.name.clone()).collect();
    if !others.is_empty() {
        lifecycle::prune(run, others).await?;
        applied.services.extend(others.iter().map(|name| AppliedService::removed(name)));
    }
    applied
        .warnings
        .extend(services.iter().flat_map(|declared| host_check::warnings_before_apply(&declared.spec)));
    applied.warnings.iter().for_each(|warning| run.out.warn(warning));
    let structured = run.out.is_structured();
    if !structured {
        run.out.show_outcome(&applied)?;
    }
    if options.detach {
        if structured {
            run.out.show(&applied)?;
        }
        note_jobs(run, services, &applied);
        return Ok(Exit::Done);
    }
    let min_healthy = services.iter().map(|declared| declared.spec.update.min_healthy).max();
    let has_database = services.iter().any(|declared| declared.spec.mode.is_promotable());
    // A database is created, elects a primary and copies its standbys one step after the other.
    let limit = if has_database { 2 * super::TIMEOUT } else { super::TIMEOUT };
    run.wait_at_most(limit + min_healthy.unwrap_or_default());
    let mut running = Running::new(names).or_stopped().declared(applied.revision);
    let result = wait::until(run, |status, now| {
        for service in &mut applied.services {
            let found = status.services.iter().find(|found| found.name == service.name);
            service.status = found.cloned().map(Service::from);
        }
        let pruned = others.iter().map(|name| gone(status, name));
        Verdict::all(std::iter::once(running.evaluate(status, now)).chain(pruned))
    })
    .await;
    let result = match result {
        Ok(status) => until_files_are_current(run, services, &applied).await.map(|()| status),
        Err(failure) => Err(failure),
    };
    if structured {
        run.out.show(&applied)?;
    }
    let problems = result?.problems.into_iter().filter(|problem| !problem.advisory);
    for problem in problems.filter(|problem| services.iter().any(|s| s.spec.name.as_str() == problem.service))
    {
        run.out.warn(&problem.message);
    }
    note_jobs(run, services, &applied);
    note_next_steps(run, &applied);
    Ok(Exit::Done)
}

/// An unchanged service is checked too, so that repeating a failed `apply` does not report success.
async fn until_files_are_current(
    run: &mut Run,
    services: &[Declared],
    applied: &Applied,
) -> Result<(), Failure> {
    // The instances of a new service started with their files.
    let existing = applied.services.iter().filter(|service| service.result != ApplyResult::Created);
    let existing: BTreeSet<&str> = existing.map(|service| service.name.as_str()).collect();
    let specs = services.iter().map(|declared| &declared.spec);
    let specs: Vec<&ServiceSpec> = specs.filter(|spec| existing.contains(spec.name.as_str())).collect();
    wait::files::until_current(run, specs.into_iter(), applied.revision).await
}

/// Says when each job will run. Those that are stopped get a note of their own.
fn note_jobs(run: &Run, services: &[Declared], applied: &Applied) {
    let statuses = applied.services.iter().filter_map(|service| service.status.as_ref());
    let stopped: BTreeSet<&str> =
        statuses.filter(|it| it.state == ServiceState::Stopped).map(|it| it.name.as_str()).collect();
    let now = Cursor::Since(Timestamp(clock::wall_ms()));
    for Declared { spec, .. } in services.iter().filter(|it| !stopped.contains(it.spec.name.as_str())) {
        let (Some(job), name) = (&spec.job, &spec.name) else { continue };
        let Some(times) = &job.schedule else {
            run.out.note(&format!("job {name} has no schedule; start a run with 'musterctl job run {name}'"));
            continue;
        };
        // The cluster may know a time zone that this host does not.
        if let Ok(schedule) = Schedule::new(times) {
            let ticks = schedule.ticks_after(now).take(SHOWN_TICKS);
            let lines: String = ticks.map(|tick| format!("\n  {}", schedule.local_time(tick.at))).collect();
            run.out.note(&format!("job {name} runs next at:{lines}"));
        }
    }
}

fn note_next_steps(run: &Run, applied: &Applied) {
    let statuses = || applied.services.iter().filter_map(|service| service.status.as_ref());
    for service in statuses().filter(|service| service.awaits_approval()) {
        run.out.note(&format!(
            "the canary instances of {} are running; update the rest with 'musterctl service rollout resume {0}'",
            service.name
        ));
    }
    for service in statuses().filter(|service| service.has_ended()) {
        run.out.note(&format!("the tasks of {} exited normally and will not be restarted", service.name));
    }
    let stopped = statuses().filter(|s| s.state == ServiceState::Stopped);
    for service in stopped {
        run.out
            .note(&format!("{} remains stopped; start it with 'musterctl service start {0}'", service.name));
    }
}
