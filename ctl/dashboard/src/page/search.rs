//! The results of "Go to".

use maud::{Markup, html};

use crate::list::Filter;
use crate::route::{Page, Tab};
use crate::text::number;
use crate::{Context, widget};

/// The number of results that are listed.
const MAX_RESULTS: usize = 12;

/// Renders the pages, services and nodes that match the parameter `q`; exact and prefix matches come first.
pub fn fragment(context: &Context<'_>) -> Markup {
    let filter = Filter::of(context.route);
    let query = context.route.get("q").unwrap_or_default().trim();
    let pages = [
        ("Overview", Page::Overview),
        ("Services", Page::Services),
        ("Jobs", Page::Jobs),
        ("Routes", Page::Routes),
        ("Nodes", Page::Nodes),
        ("Recoveries", Page::Recoveries),
        ("What if", Page::WhatIf),
        ("Backups", Page::Backups),
        ("Events", Page::Events),
        ("Audit", Page::Audit),
    ];
    let mut found: Vec<(&str, &str, Page)> =
        pages.into_iter().map(|(name, page)| (name, "page", page)).collect();
    if !filter.is_empty() {
        let services = context.status.services.iter();
        let nodes = context.status.nodes.iter();
        found.extend(
            services.map(|s| (s.name.as_str(), "service", Page::Service(s.name.clone(), Tab::Summary))),
        );
        found.extend(nodes.map(|node| (node.name.as_str(), "node", Page::Node(node.name.clone()))));
        found.retain(|(name, ..)| filter.matches(&[name]));
        found.sort_by_key(|(name, ..)| (!name.eq_ignore_ascii_case(query), !name.starts_with(query)));
    }
    html! {
        @if found.is_empty() { (widget::empty("No matches", "Type part of the name of a page, service or node.")) }
        @else {
            ul {
                @for (name, kind, page) in found.iter().take(MAX_RESULTS) {
                    li { a href=(page.href()) { (name) span.dim { (kind) } } }
                }
            }
        }
        @if found.len() > MAX_RESULTS { p.text { (number(found.len() - MAX_RESULTS)) " more; keep typing." } }
    }
}
