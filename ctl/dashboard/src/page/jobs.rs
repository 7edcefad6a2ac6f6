//! The list of jobs.

use maud::{Markup, html};
use muster_view::job::{JobRun, JobStatus};
use muster_view::service::Service;

use super::{job, services};
use crate::list::{self, Filter};
use crate::state::Tone;
use crate::text::{self, duration};
use crate::{Context, state, widget};

/// Renders the list of jobs.
pub fn render(context: &Context<'_>) -> Markup {
    let filter = Filter::of(context.route);
    let mut all = context.status.services.iter().filter(|service| service.job.is_some()).peekable();
    let has_jobs = all.peek().is_some();
    let matching = services::by_severity(
        all.filter(|s| filter.matches_named(&s.name, &[s.state.as_str(), state::service(s).1])),
    );
    let (shown, pager) = list::paginate(context.route, &matching);
    let head = html! {
        th { "Name" } th { "State" } th.wide { "Schedule" } th.wide { "Next tick" } th { "Last run" }
        th.r.wide { "Duration" } @if context.is_operator { th.wide { span.sr { "Actions" } } }
    };
    let rows = html! {
        @for service in shown { @if let Some(status) = &service.job { (row(context, service, status)) } }
    };
    let content = html! {
        @if !has_jobs { (widget::empty("No jobs", "'musterctl service init job' prints a service file with mode = \"job\".")) }
        @else if shown.is_empty() { (widget::no_match()) }
        @else { (widget::table("Jobs", &head, &rows)) (pager) }
    };
    let tools = html! { .tools { (list::filter_box(context.route, "Filter by name or state")) } };
    let card = widget::card("jobs", &text::plural(matching.len(), "job"), "problems first", &tools, &content);
    widget::page(context, "jobs", "Jobs", &card)
}

fn row(context: &Context<'_>, service: &Service, status: &JobStatus) -> Markup {
    let last = |run: &JobRun| {
        html! {
            a href=(job::log_href(&service.name, run.id)) { (widget::pill(state::run(&run.state))) }
            span.dim.wide { " " (text::ago(run.since_ms, context.now_ms)) }
        }
    };
    html! {
        tr data-key=(service.name) data-job=(service.name) data-state=(service.state) {
            td.id { b { (widget::service_link(&service.name)) } }
            td {
                @if let Some(finding) = job::stalled(context, &service.name) {
                    (widget::pill((Tone::Warn, "not completing"))) p.reason { (finding.message) }
                } @else { (widget::pill(state::job(service))) (services::reason(service)) }
            }
            td.wide { (job::schedule(service, status)) }
            td.wide title=[status.next_tick.as_deref()] { (job::next_tick(context, status)) }
            td { @if let Some(run) = &status.last { (last(run)) } @else { span.dim { "–" } } }
            td.r.wide { (status.last.as_ref().and_then(|run| run.duration_ms).map(duration).unwrap_or_default()) }
            @if context.is_operator { td.r.wide { (job::actions(context, service, status, "more")) } }
        }
    }
}
