//! Lists of events.

use maud::{Markup, html};
use muster_view::event::Event;

use crate::list::{self, Filter};
use crate::route::Page;
use crate::text::{self, number, quoted};
use crate::{Context, Loaded, state, widget};

/// The number of events in a side card.
const MAX_BRIEF: usize = 8;

/// Renders the page of events, which are given oldest first.
pub fn render(context: &Context<'_>, events: Loaded<'_, [Event]>) -> Markup {
    let node = context.route.get("node");
    let flags = node.map(|node| format!(" --node {}", quoted(node))).unwrap_or_default();
    let title = node.map_or_else(|| "Events".to_owned(), |node| format!("Events of {node}"));
    widget::page(context, "events", &title, &card(context, events, &flags))
}

/// A filtered and paginated table. `flags` select the same events in `musterctl events`.
pub(super) fn card(context: &Context<'_>, events: Loaded<'_, [Event]>, flags: &str) -> Markup {
    let all = events.unwrap_or_default();
    let filter = Filter::of(context.route);
    let matching: Vec<&Event> = all.iter().rev().filter(|e| filter.matches(&[&e.kind, &e.message])).collect();
    let (shown, pager) = list::paginate(context.route, &matching);
    let head = html! { th { "Time" } th.wide { "Kind" } th { "Message" } th.wide { "Object" } };
    let rows = html! {
        @for event in shown {
            tr data-key=(event.cursor) data-event=(event.kind) {
                td { (text::time(&event.time, context.now_ms)) }
                td.wide { span.kind { (widget::tone_icon(state::event(event))) (event.kind) } }
                td.wrap { (event.message) }
                td.dim.wide {
                    @if let Some(service) = &event.service { (widget::service_link(service)) " " }
                    @if let Some(node) = &event.node { (widget::node_link(node)) }
                }
            }
        }
    };
    let content = html! {
        @if let Err(error) = events { (widget::error(error)) }
        @else if all.is_empty() { (none()) }
        @else if shown.is_empty() { (widget::no_match()) }
        @else { (widget::table("Events", &head, &rows)) (pager) }
        (widget::command(&format!("musterctl events{flags} --since 24h")))
    };
    let tools = html! {
        .tools {
            @if context.route.get("node").is_some() { a.link href=(Page::Events.href()) { "All nodes" } }
            (list::filter_box(context.route, "Filter by kind or message"))
        }
    };
    widget::card(
        "events",
        "Events",
        &format!("the newest {}; times in UTC", number(all.len())),
        &tools,
        &content,
    )
}

fn none() -> Markup {
    widget::empty("No events", "The responding agent has none in its history. New events appear here.")
}

/// The newest events, for a side card.
pub(super) fn brief(context: &Context<'_>, events: &[Event]) -> Markup {
    html! {
        @if events.is_empty() { (none()) } @else {
            ol.events {
                @for event in events.iter().rev().take(MAX_BRIEF) {
                    li data-key=(event.cursor) data-event=(event.kind) {
                        (text::time(&event.time, context.now_ms))
                        span class={ "dot " (state::event(event).class()) } {}
                        span.message { (short(&event.message)) }
                    }
                }
            }
        }
    }
}

/// Shortens "instance web/0 is running" to "web/0 is running", with the name in bold.
fn short(message: &str) -> Markup {
    let rest = ["instance ", "node ", "service "].into_iter().find_map(|noun| message.strip_prefix(noun));
    match rest.and_then(|rest| rest.split_once(' ')) {
        Some((name, predicate)) => html! { b { (name) } " " (predicate) },
        None => html! { (message) },
    }
}
