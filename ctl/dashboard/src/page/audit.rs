//! The audit trail.

use maud::{Markup, html};
use muster_view::audit::Record;

use crate::list::{self, Filter};
use crate::state::Tone;
use crate::text::{self, number};
use crate::{Context, Loaded, widget};

/// Renders audit records, which are given oldest first. Viewers get a notice instead.
pub fn render(context: &Context<'_>, records: Loaded<'_, [Record]>) -> Markup {
    if !context.is_operator {
        let notice = html! { .card { (widget::forbidden("Reading the audit trail")) } };
        return widget::page(context, "audit", "Audit", &notice);
    }
    let all = records.unwrap_or_default();
    let filter = Filter::of(context.route);
    let matches = |r: &&Record| {
        filter.matches(&[&r.actor, &r.verb, r.target.as_deref().unwrap_or_default(), r.outcome])
    };
    let matching: Vec<&Record> = all.iter().rev().filter(matches).collect();
    let (shown, pager) = list::paginate(context.route, &matching);
    let head = html! { th { "Time" } th { "Actor" } th { "Operation" } th { "Outcome" } th.wide { "From" } };
    let rows = html! { @for record in shown { (row(context, record)) } };
    let content = html! {
        @if let Err(error) = records { (widget::error(error)) }
        @else if all.is_empty() { (widget::empty("No records", "Changes and refused calls appear here.")) }
        @else if shown.is_empty() { (widget::no_match()) }
        @else { (widget::table("Audit records", &head, &rows)) (pager) }
        (widget::command("musterctl audit --since 24h"))
    };
    let tools =
        html! { .tools { (list::filter_box(context.route, "Filter by actor, operation or outcome")) } };
    let subtitle = format!("the newest {} records; times in UTC", number(all.len()));
    widget::page(
        context,
        "audit",
        "Audit",
        &widget::card("audit", "Audit trail", &subtitle, &tools, &content),
    )
}

fn row(context: &Context<'_>, record: &Record) -> Markup {
    let tone = match record.outcome {
        "applied" => Tone::Ok,
        "refused" => Tone::Bad,
        _ => Tone::Plain,
    };
    html! {
        tr data-key={ (record.revision) "." (record.sequence) } data-audit=(record.verb) data-outcome=(record.outcome) {
            td { (text::time(&record.time, context.now_ms)) }
            td { (record.actor) @if matches!(record.role, "viewer" | "operator" | "admin") { " " span.dim.wide { (record.role) } } }
            td.wrap {
                b { (record.verb) } " " (record.target.as_deref().unwrap_or_default())
                @if record.count > 1 { " (" (number(record.count)) " times)" }
                @if let Some(message) = &record.message { p.dim { (record.code.as_deref().unwrap_or_default()) " " (message) } }
            }
            td { (widget::pill((tone, record.outcome))) }
            td.dim.wide {
                (record.from.as_deref().unwrap_or_default())
                @if let Some(agent) = &record.via { " via " (agent) }
            }
        }
    }
}
