//! `service apply`, `plan` and `edit`.

mod differences;
mod ownership;
mod terms;

use std::collections::BTreeSet;
use std::time::Duration;

use muster_core::id::ServiceName;
use muster_core::problem::kind;
use muster_core::spec::release::job_name;
use muster_core::spec::{Mode, ServiceSpec};
use muster_core::state::job::Cursor;
use muster_core::time::Timestamp;
use muster_cron::Schedule;
use muster_proto::v1 as pb;
use muster_view::health;
use muster_view::outcome::{Applied, AppliedService};
use muster_view::plan::{Item, Plan};
use muster_view::service::Service;
use muster_view::state::{ApplyResult, HasState, RunState, ServiceState};
use tokio::time::{Instant, sleep};

use self::ownership::Survey;
use super::service::specs::{complete_spec, fetch_all, to_file};
use super::service::{data, lifecycle};
use super::{Run, each_once, listed};
use crate::cli::service::{ScopeArgs, WaitingArgs};
use crate::editor::Edited;
use crate::exit::Exit;
use crate::failure::Failure;
use crate::file::Declared;
use crate::wait::Verdict;
use crate::wait::service::{Running, gone};
use crate::{clock, console, editor, file, host_check, wait};

/// The agents' error code for an invalid service spec.
const INVALID_SERVICE: &str = "MU1031";
/// Long enough for a pending signal to be handled.
const AFTER_EDITOR: Duration = Duration::from_millis(10);
/// The number of ticks that are printed for a scheduled job.
const SHOWN_TICKS: usize = 3;
/// The time after a change in which the load balancers usually report a published port that they cannot open.
const PORT_REPORT_TIME: Duration = Duration::from_secs(1);
/// The interval at which the status is read during that time.
const PORT_REPORT_POLL: Duration = Duration::from_millis(200);

/// The options of `apply`.
pub struct ApplyOptions {
    /// Apply only if the services have not changed after this revision.
    pub if_revision: Option<u64>,
    /// The services that the files may change and remove.
    pub scope: ScopeArgs,
    /// Whether to return without waiting until the services run.
    pub detach: bool,
    /// The changes of storage that the operator has confirmed already.
    pub replaced_data: Vec<String>,
}

/// Applies the services in these files, and waits until they run.
///
/// # Errors
/// If a file is invalid, or a service does not run.
pub async fn apply(run: &mut Run, files: &[String], options: ApplyOptions) -> Result<Exit, Failure> {
    let services = load(files).await?;
    let confirmed = confirm_pruning(run, &services, &options.scope).await?;
    apply_services(run, services, options, confirmed).await
}

/// Returns the services that `--prune` removes, once the operator has agreed.
pub(super) async fn confirm_pruning(
    run: &mut Run,
    services: &[Declared],
    scope: &ScopeArgs,
) -> Result<Vec<String>, Failure> {
    if !scope.prune {
        return Ok(Vec::new());
    }
    let Survey { pruned, .. } = Survey::of(run, services, scope).await?;
    if !pruned.is_empty() {
        run.confirm(format!(
            "services not defined in any of the files will be stopped and removed: {}",
            listed(&pruned)
        ))?;
    }
    Ok(pruned)
}

/// Applies services, and prunes at most those in `confirmed`.
pub(super) async fn apply_services(
    run: &mut Run,
    services: Vec<Declared>,
    mut options: ApplyOptions,
    confirmed: Vec<String>,
) -> Result<Exit, Failure> {
    terms::offer(run, &services).await?;
    // Labels may have changed while a prompt was open.
    let mut survey = Survey::of(run, &services, &options.scope).await?;
    survey.pruned.retain(|name| confirmed.contains(name));
    options.if_revision = options.if_revision.into_iter().chain(survey.owned_at).min();
    declare(run, &services, survey, &options).await
}

/// The longest `stop_timeout` of the existing services, if the default timeout would not outlast it.
fn long_stop(services: &[Declared], applied: &Applied) -> Duration {
    let is_new = |name: &ServiceName| {
        applied.services.iter().any(|it| it.name == name.as_str() && it.result == ApplyResult::Created)
    };
    let timeouts = services.iter().filter(|it| !is_new(&it.spec.name)).map(|it| it.spec.stop_timeout);
    timeouts.filter(|timeout| *timeout > super::TIMEOUT).max().unwrap_or_default()
}

async fn load(files: &[String]) -> Result<Vec<Declared>, Failure> {
    let files = files.to_vec();
    Ok(console::offload(move || file::load(&files)).await??)
}

/// Shows the changes that `apply` would make, and the drift of the services.
///
/// # Errors
/// If a file is invalid.
pub async fn plan(
    run: &mut Run,
    files: &[String],
    scope: &ScopeArgs,
    fail_on_drift: bool,
) -> Result<Exit, Failure> {
    plan_services(run, load(files).await?, scope, fail_on_drift).await
}

pub(super) async fn dry_run(
    run: &mut Run,
    services: &[Declared],
    if_revision: Option<u64>,
) -> Result<pb::ApplyReply, Failure> {
    let request = pb::ApplyRequest { dry_run: true, ..request(services, if_revision) };
    run.client.apply(request, level(services)).await.map_err(|failure| with_place(failure, services))
}

pub(super) async fn plan_services(
    run: &mut Run,
    services: Vec<Declared>,
    scope: &ScopeArgs,
    fail_on_drift: bool,
) -> Result<Exit, Failure> {
    let Survey { pruned, warning, owned_at } = Survey::of(run, &services, scope).await?;
    let mut reply = dry_run(run, &services, owned_at).await?;
    reply.warnings.extend(warning);
    reply.warnings.extend(
        reply
            .replaced_data
            .iter()
            .map(|change| format!("apply will ask for a confirmation, because {change}")),
    );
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
    let mut plan = differences::add(run, plan, services, &reply.services).await?;
    if !pruned.is_empty() {
        if !plan.changes {
            plan.summary.clear();
        }
        let summary =
            format!("services not defined in any of the files would be removed: {}", listed(&pruned));
        let items = pruned.iter().map(|name| Item::pruned(name)).collect();
        plan.add(Plan { items, summary, changes: true, ..Plan::default() });
    }
    run.out.show(&plan)?;
    Ok(if plan.changes || (fail_on_drift && !plan.drift.is_empty()) { Exit::Attention } else { Exit::Done })
}

/// Opens service specs in an editor, shows the resulting changes, and applies them unless the specs were changed concurrently.
///
/// # Errors
/// If the edited file is invalid, or a service does not run.
pub async fn edit(run: &mut Run, args: &WaitingArgs) -> Result<Exit, Failure> {
    let names = each_once(&args.services);
    let (views, revision) = fetch_all(run, &names).await?;
    let before = views.into_iter().map(complete_spec);
    let before: Vec<ServiceSpec> = before.collect::<Result<_, _>>()?;
    let draft = to_file(&before)?;
    run.client.set_editing(true);
    let edited = editor::edit(names.first().map_or("services", String::as_str), &draft);
    // A Ctrl-C that was meant for the editor is received and discarded during this pause.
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
    if services.iter().all(|declared| before.iter().any(|old| declared.spec.restates(old))) {
        run.out.note("nothing was changed");
        if run.out.is_structured() {
            run.out.show(&Applied::nothing(before.iter().map(|spec| &spec.name), revision))?;
        }
        return Ok(Exit::Done);
    }
    // The time spent in the editor does not count towards the timeout.
    run.wait_at_most(super::TIMEOUT);
    for Declared { spec, .. } in services.iter().filter(|declared| declared.spec.scale.is_some()) {
        if before.iter().any(|old| old.name == spec.name && old.mode != spec.mode && is_replicated(old)) {
            run.out.warn(&format!(
                "service {0} is autoscaled, so its count is ignored; set one with 'musterctl service scale {0} COUNT'",
                spec.name
            ));
        }
    }
    let options = ApplyOptions {
        if_revision: Some(revision),
        scope: ScopeArgs::default(),
        detach: args.detach,
        replaced_data: Vec::new(),
    };
    declare(run, &services, Survey::default(), &options).await
}

fn is_replicated(spec: &ServiceSpec) -> bool {
    matches!(spec.mode, Mode::Replicated { .. })
}

/// Adds the file and line, if they are known, to an agent's error about an invalid spec.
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
    services.iter().map(|declared| declared.spec.feature_level()).max().unwrap_or_default()
}

/// Sends the specs, and asks the operator if they would separate a task from its data.
async fn submit(
    run: &mut Run,
    services: &[Declared],
    options: &ApplyOptions,
) -> Result<pb::ApplyReply, Failure> {
    let request = request(services, options.if_revision);
    let confirmed = options.replaced_data.join("; ");
    match run.client.apply(request.clone(), level(services)).await {
        Err(Failure::Remote { message, .. }) if !confirmed.is_empty() && message == confirmed => {}
        Err(failure) => data::confirm_refused(run, failure)?,
        reply => return reply,
    }
    run.client.apply(pb::ApplyRequest { replace_data: true, ..request }, level(services)).await
}

async fn declare(
    run: &mut Run,
    services: &[Declared],
    Survey { pruned: others, warning, .. }: Survey,
    options: &ApplyOptions,
) -> Result<Exit, Failure> {
    let reply = submit(run, services, options).await;
    let mut applied = Applied::from(reply.map_err(|failure| with_place(failure, services))?);
    let ports_reported = Instant::now() + PORT_REPORT_TIME;
    let names: Vec<String> = applied.services.iter().map(|service| service.name.clone()).collect();
    applied.warnings.extend(warning);
    if !others.is_empty() {
        applied.warnings.extend(lifecycle::prune(run, &others).await?);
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
    let has_volumes = services.iter().any(|declared| !declared.spec.volumes.is_empty());
    let limit = if has_volumes { limit.max(wait::volume::STEP_TIME) } else { limit };
    run.wait_at_most(limit + min_healthy.unwrap_or_default() + long_stop(services, &applied));
    // The default `min_healthy` applies only to rollouts, so that a first `apply` stays quick.
    let awaited = services.iter().filter(|it| it.sets_min_healthy).map(|it| it.spec.name.to_string());
    let mut running =
        Running::new(names.clone()).or_stopped().for_min_healthy(awaited).declared(applied.revision);
    let result = wait::until_for(run, &names, |status, now| {
        for service in &mut applied.services {
            let found = status.services.iter().find(|found| found.name == service.name);
            service.status = found.cloned().map(Service::from);
        }
        let pruned = others.iter().map(|name| gone(status, name));
        Verdict::all(std::iter::once(running.evaluate(status, now)).chain(pruned))
    })
    .await;
    let result = match result {
        Ok(status) => until_served(run, services, &mut applied).await.map(|()| status),
        Err(failure) => Err(failure),
    };
    if let Ok(status) = &result {
        note_releases(run, services, &applied, status);
        let problems = problems(run, services, &applied, status, ports_reported).await;
        problems.iter().for_each(|problem| run.out.warn(problem));
        applied.warnings.extend(problems);
    }
    if structured {
        run.out.show(&applied)?;
    }
    result?;
    note_jobs(run, services, &applied);
    note_next_steps(run, &applied);
    Ok(Exit::Done)
}

/// The problems that hosts report for these services. If a new or changed service publishes a port, it waits until
/// `ports_reported` for a problem of the load balancer.
async fn problems(
    run: &mut Run,
    services: &[Declared],
    applied: &Applied,
    status: &pb::ClusterStatus,
    ports_reported: Instant,
) -> Vec<String> {
    let names: BTreeSet<&str> = services.iter().map(|declared| declared.spec.name.as_str()).collect();
    let own = |status: &pb::ClusterStatus| -> Vec<pb::Problem> {
        // `until_served` has reported the problems of routes, from a later state.
        let problems = status.problems.iter().filter(|it| !health::concerns_routes(&it.kind));
        let is_shown = |problem: &pb::Problem| !problem.advisory || has_unprotected_data(status, problem);
        problems.filter(|it| is_shown(it) && names.contains(it.service.as_str())).cloned().collect()
    };
    let is_changed =
        |name: &str| applied.services.iter().any(|it| it.name == name && it.result != ApplyResult::Unchanged);
    let publishes =
        |spec: &ServiceSpec| spec.published_ports().next().is_some() && is_changed(spec.name.as_str());
    let awaits_report = services.iter().any(|declared| publishes(&declared.spec));
    let mut problems = own(status);
    while awaits_report
        && Instant::now() < ports_reported
        && problems.iter().all(|it| it.kind != kind::BALANCER)
    {
        sleep(PORT_REPORT_POLL).await;
        // The services are running, so a failure to read the status does not fail the command.
        let Ok(status) = run.client.get_status(false).await else { break };
        problems = own(&status);
    }
    problems.into_iter().map(|problem| problem.message).collect()
}

/// Whether an advisory problem says that a service has data of which no other host has a copy, unexpectedly.
fn has_unprotected_data(status: &pb::ClusterStatus, problem: &pb::Problem) -> bool {
    let is_bound = status.services.iter().any(|it| it.name == problem.service && !it.bound.is_empty());
    is_bound && [kind::VOLUME_SINGLE_COPY, kind::LOCAL_DATA].contains(&problem.kind.as_str())
}

/// Waits for the files and the routes of services that run, and warns about the problems of the routes.
async fn until_served(run: &mut Run, services: &[Declared], applied: &mut Applied) -> Result<(), Failure> {
    until_files_are_current(run, services, applied).await?;
    let routed = services.iter().filter(|declared| declared.spec.routes().next().is_some());
    let warnings =
        wait::routes::until_settled(run, routed.map(|it| it.spec.name.to_string()).collect()).await?;
    warnings.iter().for_each(|warning| run.out.warn(warning));
    applied.warnings.extend(warnings);
    Ok(())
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

/// Reports each release command that has succeeded for a new version.
fn note_releases(run: &Run, services: &[Declared], applied: &Applied, status: &pb::ClusterStatus) {
    for Declared { spec, .. } in services.iter().filter(|it| it.spec.release_task().is_some()) {
        let job = job_name(&spec.name);
        let job_status = status.services.iter().find(|service| service.name == job.as_str());
        let Some(last) = job_status.and_then(|service| service.job.as_ref()?.last.as_ref()) else { continue };

        // The ID of a run is the revision at which it was queued.
        if last.id >= applied.revision && last.state() == RunState::Succeeded {
            run.out.note(&format!(
                "the release command of {} has succeeded; 'musterctl job logs {job}' shows its output",
                spec.name
            ));
        }
    }
}

/// Prints when each job will run. Stopped jobs get a separate note.
fn note_jobs(run: &Run, services: &[Declared], applied: &Applied) {
    let statuses = applied.services.iter().filter_map(|service| service.status.as_ref());
    let stopped: BTreeSet<&str> =
        statuses.filter(|it| it.state == ServiceState::Stopped).map(|it| it.name.as_str()).collect();
    let now = Cursor::Since(Timestamp(clock::wall_ms()));

    for Declared { spec, .. } in services.iter().filter(|it| !stopped.contains(it.spec.name.as_str())) {
        let Some(job) = &spec.job else { continue };
        let name = &spec.name;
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
