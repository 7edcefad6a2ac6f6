//! The list of recoveries, and the page of one failover.

use std::cmp::Reverse;

use maud::{Markup, html};
use muster_core::calendar::UtcTime;
use muster_view::recoveries::{Recovery, RecoveryList};
use muster_view::state::RecoveryState;

use super::failover;
use crate::chart::{self, Scale};
use crate::list::{self, Filter};
use crate::route::{Page, Tab};
use crate::text::{self, duration, number};
use crate::widget::{self, tile};
use crate::{Context, Loaded, state};

/// Renders the list of recoveries.
pub fn render(context: &Context<'_>, list: Loaded<'_, RecoveryList>) -> Markup {
    let content =
        list.map_or_else(|error| html! { .card { (widget::error(error)) } }, |list| all(context, list));
    widget::page(context, "recoveries", "Recoveries", &content)
}

fn all(context: &Context<'_>, list: &RecoveryList) -> Markup {
    let filter = Filter::of(context.route);
    let service = context.route.get("service");
    let matching = newest_first(list.recoveries.iter().filter(|r| {
        let to = r.to.as_deref().unwrap_or_default();
        service.is_none_or(|service| r.service == service)
            && filter.matches(&[&r.instance, &r.from, to, &r.cause, state::recovery(r).1])
    }));
    let (shown, pager) = list::paginate(context.route, &matching);
    let tools = html! {
        .tools {
            @if service.is_some() { a.link href=(Page::Recoveries.href()) { "All services" } }
            (list::filter_box(context.route, "Filter by instance, node or result"))
        }
    };
    let older = list.omitted.saturating_add(list.expired);
    let content = html! {
        @if list.recoveries.is_empty() { (none(list)) }
        @else if shown.is_empty() { (widget::no_match()) }
        @else {
            (table(context, shown, true)) (pager)
            footer.legend data-key="legend" {
                @for (class, label) in [("detect", "Detect"), ("place", "Place"), ("start", "Start"), ("health", "Become healthy")] {
                    span { i class=(class) {} (label) }
                }
                span { "The dashed line is the target." }
                @if older > 0 { span { (number(older)) " older records are not available." } }
            }
        }
    };
    let title = service.map_or_else(|| "Recoveries".to_owned(), |service| format!("Recoveries of {service}"));
    html! {
        dl.stats.card data-section="tiles" { (tiles(&matching)) }
        (widget::card("recoveries", &title, "newest first; times in UTC", &tools, &content))
    }
}

fn tiles(recoveries: &[&Recovery]) -> Markup {
    let open = recoveries.iter().filter(|recovery| recovery.state == RecoveryState::InProgress).count();
    let mut finished: Vec<&Recovery> = recoveries.iter().copied().filter(|r| r.healthy.is_some()).collect();
    finished.sort_by_key(|recovery| recovery.total_ms);
    let time = |recovery: Option<&&Recovery>| {
        html! { (recovery.and_then(|recovery| recovery.total_ms).map_or_else(|| "–".to_owned(), duration)) }
    };
    let slowest =
        html! { (finished.last().map_or("none has finished", |recovery| recovery.instance.as_str())) };
    html! {
        (tile("Recorded", &html! { (number(recoveries.len())) }, &html! { (number(open)) " in progress" }))
        (targets_tile(recoveries))
        (tile("Median", &time(finished.get(finished.len().saturating_sub(1) / 2)), &html! { "of " (number(finished.len())) " finished" }))
        (tile("Slowest", &time(finished.last()), &slowest))
    }
}

/// Counts the recoveries that have a target and have either met or exceeded it.
pub(super) fn targets_tile(recoveries: &[&Recovery]) -> Markup {
    let is_decided = |r: &&Recovery| r.rto_missed || (r.rto_ms.is_some() && r.healthy.is_some());
    let decided: Vec<&Recovery> = recoveries.iter().copied().filter(is_decided).collect();
    if decided.is_empty() {
        return tile("Targets met", &html! { "–" }, &html! { "no finished recovery has an rto" });
    }
    let missed = decided.iter().filter(|recovery| recovery.rto_missed).count();
    let value = html! {
        (number(decided.len() - missed)) small { " of " (number(decided.len())) }
        (widget::cells(decided.iter().rev().map(|recovery| state::recovery(recovery).0)))
    };
    tile(
        "Targets met",
        &value,
        &html! { @if missed > 0 { em.bad { (number(missed)) " missed" } } @else { "none missed" } },
    )
}

pub(super) fn newest_first<'a>(recoveries: impl Iterator<Item = &'a Recovery>) -> Vec<&'a Recovery> {
    let mut sorted: Vec<&Recovery> = recoveries.collect();
    sorted.sort_by_key(|r| (r.state != RecoveryState::InProgress, Reverse(r.revision), &r.instance));
    sorted
}

pub(super) fn none(list: &RecoveryList) -> Markup {
    if list.recording {
        widget::empty(
            "No failovers recorded",
            "Run 'musterctl drill' to measure a recovery before a host fails.",
        )
    } else {
        widget::empty("Failovers are not recorded yet", "Upgrade every agent to enable the records.")
    }
}

/// A table of recoveries. `is_full` adds the columns that need the whole width of the page.
pub(super) fn table(context: &Context<'_>, recoveries: &[&Recovery], is_full: bool) -> Markup {
    let scale = Scale::of(recoveries);
    let head = html! {
        th { "Instance" } th.wide { "Began" } @if is_full { th.wide { "Cause" } th.wide { "Nodes" } }
        th.barcell.wide { "Phases" } th.r { "Time" } @if is_full { th.r.wide { "Target" } } th { "Result" }
    };
    let rows = html! {
        @for recovery in recoveries {
            tr data-key={ (recovery.revision) " " (recovery.instance) } data-recovery=(recovery.instance)
                data-state=(recovery.state) data-from=(recovery.from) data-to=[recovery.to.as_deref()] {
                td.id { b { a href=(failover::href(recovery)) { (failover::subject(context, recovery)) } } }
                td.wide { (text::time(&UtcTime(recovery.began_ms).to_string(), context.now_ms)) }
                @if is_full {
                    td.dim.wide { (recovery.cause) }
                    td.wide { (failover::nodes(context, recovery)) }
                }
                td.barcell.wide { (chart::bar(scale, recovery)) }
                td.r { (recovery.total_ms.map_or_else(|| "–".to_owned(), duration)) }
                @if is_full { td.r.dim.wide { (recovery.rto_ms.map_or_else(|| "–".to_owned(), duration)) } }
                td { (widget::pill(state::recovery(recovery))) }
            }
        }
    };
    widget::table("Recoveries", &head, &rows)
}

/// Renders the failover that began at `revision`, with the phases of the instance in the parameter `instance`.
pub fn render_one(context: &Context<'_>, revision: u64, list: Loaded<'_, RecoveryList>) -> Markup {
    let title = format!("Failover at revision {}", number(revision));
    let all = match list {
        Ok(list) => failover::at_revision(list, revision),
        Err(error) => {
            return widget::page(context, "recovery", &title, &html! { .card { (widget::error(error)) } });
        }
    };
    let requested =
        all.iter().find(|recovery| Some(recovery.instance.as_str()) == context.route.get("instance"));
    let Some(selected) = requested.or(all.first()) else {
        let hint = "The cluster keeps only the newest records. The Recoveries page lists them.";
        return super::not_found(context, format!("There is no failover at revision {revision}"), hint);
    };
    let (shown, pager) = list::paginate(context.route, &all);
    let service = Page::Service(selected.service.clone(), Tab::Summary).href();
    let content = html! {
        (failover::timeline(context, &all, false, &html! {}, &html! { (failover::lanes(context, shown)) (pager) }))
        (failover::phases(context, selected, &html! { a.more href=(service) { "Open the service" } }))
    };
    widget::page(context, "recovery", &title, &content)
}
