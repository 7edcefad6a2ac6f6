//! The tabs of a job on the service page: its history, and the output of one run.

use maud::{Markup, html};
use muster_core::id::ServiceName;
use muster_core::problem::kind;
use muster_core::spec::release::job_name;
use muster_view::health::Finding;
use muster_view::job::{JobAttempt, JobHistory, JobHistoryEntry, JobRun, JobStatus};
use muster_view::service::Service;
use muster_view::state::{RunState, ServiceState};

use crate::route::{Action, Page, Tab, encode};
use crate::state::{self, Tone};
use crate::text::{self, duration, number};
use crate::widget::{self, card, tile};
use crate::{Context, Loaded, list};

/// The number of past log lines that are requested; the browser keeps no more.
const LOG_TAIL: usize = 2000;
/// A tick is overdue after this time; the leader normally fires it within a second.
const OVERDUE_AFTER_MS: u64 = 5000;

pub(super) fn log_href(job: &str, run: u64) -> String {
    Page::Service(job.to_owned(), Tab::Logs).with("run", &run.to_string()).href()
}

pub(super) fn schedule(service: &Service, status: &JobStatus) -> Markup {
    html! {
        @if let Some(text) = status.schedule_text() { code { (text) } }
        @else if is_release_job(service) { span.dim { "for each new version" } }
        @else if service.generated_for.is_some() { span.dim { "automatic, when due" } }
        @else { span.dim { "on request" } }
    }
}

/// The cluster runs such a job only for a new version.
fn is_release_job(job: &Service) -> bool {
    let owner = job.generated_for.as_deref().and_then(|name| ServiceName::new(name).ok());
    owner.is_some_and(|owner| job_name(&owner).as_str() == job.name)
}

pub(super) fn next_tick(context: &Context<'_>, status: &JobStatus) -> Markup {
    let late_ms = status.next_tick_ms.map_or(0, |at| context.now_ms.saturating_sub(at));
    html! {
        @if status.schedule_error.is_some() { span.bad { "unknown" } }
        @else if late_ms >= OVERDUE_AFTER_MS { span.warn { "overdue by " (duration(late_ms / 1000 * 1000)) } }
        @else if late_ms > 0 { "now" }
        @else if let Some(at) = status.next_tick_ms { (text::due(at, context.now_ms)) }
        @else { span.dim { "–" } }
    }
}

/// The finding that a scheduled job has stopped completing.
pub(super) fn stalled<'a>(context: &Context<'a>, name: &str) -> Option<&'a Finding> {
    let mut findings = context.status.cluster.health.iter();
    findings.find(|finding| finding.kind == kind::JOB_STALLED && finding.service.as_deref() == Some(name))
}

/// The buttons that cancel the current run and start another.
pub(super) fn actions(context: &Context<'_>, service: &Service, status: &JobStatus, class: &str) -> Markup {
    html! {
        @if let Some(run) = &status.current { (cancel(context, &service.name, run, class)) " " }
        @if service.state != ServiceState::Stopped && !is_release_job(service) {
            (widget::action(context, Action::Run, &service.name, "Run", if class.is_empty() { "primary" } else { class }))
        }
    }
}

fn cancel(context: &Context<'_>, job: &str, run: &JobRun, class: &str) -> Markup {
    let form = Page::Action(Action::Cancel).with("name", job).with("run", &run.id.to_string()).address();
    html! {
        @if context.is_operator && matches!(run.state, RunState::Queued | RunState::Running) {
            button class=(class) type="button" data-key="cancel" data-action="cancel" data-form=(form) { "Cancel…" }
        }
    }
}

/// The summary tab.
pub(super) fn summary(
    context: &Context<'_>,
    name: &str,
    status: &JobStatus,
    history: Loaded<'_, JobHistory>,
) -> Markup {
    let content = html! {
        @match history {
            Err(error) => { (widget::error(error)) },
            Ok(found) if found.history.is_empty() => { (widget::empty("No runs", "This job has not run yet.")) },
            Ok(found) => { (history_table(context, name, found)) },
        }
        (widget::command(&format!("musterctl job history {name}")))
    };
    html! {
        @if let Some(finding) = stalled(context, name) {
            p.callout data-key="stalled" { (widget::tone_icon(Tone::Warn)) span { (finding.message) } }
        }
        @if let Some(error) = &status.schedule_error {
            p.callout data-key="schedule" { (widget::tone_icon(Tone::Bad)) span { (error) } }
        }
        dl.stats.card data-section="tiles" { (tiles(context, status)) }
        (card("runs", "History", "newest first; times in UTC", &html! {}, &content))
    }
}

fn tiles(context: &Context<'_>, status: &JobStatus) -> Markup {
    let time =
        |iso: &Option<String>| html! { @if let Some(iso) = iso { (text::time(iso, context.now_ms)) " UTC" } };
    let ago =
        |at: Option<u64>| html! { (at.map_or_else(|| "–".to_owned(), |at| text::ago(at, context.now_ms))) };
    let last = html! {
        @if let Some(run) = &status.last {
            @let (tone, label) = state::run(&run.state);
            em class=(tone.class()) { (label) }
            @if let Some(took) = run.duration_ms { " after " (duration(took)) }
        } @else { "no run has finished" }
    };
    let cron = html! { (status.schedule.as_deref().unwrap_or("on request")) };
    html! {
        (tile("Schedule", &cron, &html! { (status.zone.as_deref().unwrap_or("a batch job")) }))
        (tile("Next tick", &next_tick(context, status), &time(&status.next_tick)))
        (tile("Last run", &ago(status.last.as_ref().map(|run| run.since_ms)), &last))
        (tile("Last success", &ago(status.last_success_ms), &time(&status.last_success)))
    }
}

fn history_table(context: &Context<'_>, name: &str, history: &JobHistory) -> Markup {
    let newest_first: Vec<&JobHistoryEntry> = history.by_time().into_iter().rev().collect();
    let (shown, pager) = list::paginate(context.route, &newest_first);
    let head = html! {
        th { "Run" } th { "State" } th { "Time" } th.wide { "Node" } th.r.wide { "Duration" } th.wide { "Details" }
    };
    let gap = |kind: &str, start: &str, details: Markup| {
        html! {
            tr data-key={ (kind) " " (start) } data-state=(kind) {
                td.dim { "–" } td { (widget::pill((Tone::Warn, kind))) } td { (text::time(start, context.now_ms)) }
                td.wide {} td.wide {} td.dim.wrap.wide { (details) }
            }
        }
    };
    let rows = html! {
        @for entry in shown {
            @if let Some(run) = &entry.run { (run_row(context, name, run)) }
            @if let Some(ticks) = &entry.skipped {
                (gap("skipped", &ticks.first, html! {
                    @if ticks.count > 1 { (number(ticks.count)) " ticks until " (text::time(&ticks.last, context.now_ms)) ": " }
                    (ticks.message)
                }))
            }
            @if let Some(period) = &entry.unknown {
                (gap("unknown", &period.from, html! {
                    "until " (text::time(&period.to, context.now_ms)) ": lost in a disaster recovery; ticks may have run"
                }))
            }
        }
    };
    html! { (widget::table("History", &head, &rows)) (pager) }
}

fn run_row(context: &Context<'_>, name: &str, run: &JobRun) -> Markup {
    let attempts = (run.attempts.len() > 1).then(|| text::plural(run.attempts.len(), "attempt"));
    let details = [run.tick.is_none().then_some("on request"), attempts.as_deref(), run.message.as_deref()];
    html! {
        tr data-key=(run.id) data-run=(run.id) data-state=(run.state) {
            td { b { a href=(log_href(name, run.id)) { (run.id) } } }
            td { (widget::pill(state::run(&run.state))) }
            td { (text::time(run.tick.as_ref().unwrap_or(&run.queued), context.now_ms)) }
            td.wide { (widget::path(run.node(), None)) }
            td.r.wide { (run.duration_ms.map(duration).unwrap_or_default()) }
            td.dim.wrap.wide {
                (details.into_iter().flatten().collect::<Vec<_>>().join("; ")) " " (cancel(context, name, run, "more"))
            }
        }
    }
}

/// The logs tab: the attempts and the output of the run in the parameter `run`, or of the latest.
pub(super) fn run(context: &Context<'_>, name: &str, history: Loaded<'_, JobHistory>) -> Markup {
    let notice = |content: Markup| card("run", "Run", "", &html! {}, &content);
    let found = match (history, context.route.get("run")) {
        (Err(error), _) => return notice(widget::error(error)),
        (Ok(history), Some(id)) => history.runs().find(|run| run.id.to_string() == id),
        (Ok(history), None) => history.latest_run(),
    };
    // The summary of the current run has only its last attempt.
    let found = found.and_then(|it| history.ok()?.runs().find(|run| run.id == it.id));
    let Some(run) = found else {
        return notice(widget::empty("No such run", "The Summary tab lists the runs that are kept."));
    };
    let head = html! {
        th { "Attempt" } th { "State" } th { "Node" } th.wide { "Started" } th.r.wide { "Duration" } th.wide { "Details" }
    };
    let rows = html! { @for attempt in &run.attempts { (attempt_row(context, attempt)) } };
    let attempts = html! {
        @if run.attempts.is_empty() { (widget::empty("Not started", run.message.as_deref().unwrap_or_default())) }
        @else { (widget::table("Attempts", &head, &rows)) }
    };
    let source = format!("/v1/jobs/{}/logs?run={}&follow=true&tail={LOG_TAIL}", encode(name), run.id);
    let output = html! {
        @if context.is_operator {
            (widget::log(&source, "short"))
            (widget::command(&format!("musterctl job logs {name} {}", run.id)))
        } @else { (widget::forbidden("Reading logs")) }
    };
    let origin = if run.tick.is_some() { "scheduled" } else { "on request" };
    let pill = html! { .tools { (widget::pill(state::run(&run.state))) } };
    html! {
        (card("run", &format!("Run {}", run.id), origin, &pill, &attempts))
        (card("log", "Output", "of all attempts; times in UTC", &html! {}, &output))
    }
}

fn attempt_row(context: &Context<'_>, attempt: &JobAttempt) -> Markup {
    html! {
        tr data-key=(attempt.number) data-attempt=(attempt.number) {
            td { (attempt.number) }
            td { (widget::pill(state::run(&attempt.state))) }
            td { (widget::node_link(&attempt.node)) }
            td.wide { (text::time(&attempt.started, context.now_ms)) }
            td.r.wide { (attempt.duration_ms.map(duration).unwrap_or_default()) }
            td.dim.wrap.wide { (attempt.message.as_deref().unwrap_or_default()) }
        }
    }
}
