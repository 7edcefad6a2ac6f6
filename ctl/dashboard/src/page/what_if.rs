//! Simulates the failure of selected nodes and zones.

use std::collections::BTreeSet;

use maud::{Markup, html};
use muster_view::plan::{Item, Plan};
use muster_view::state::PlanAction;
use muster_view::status::Status;

use crate::list::{self, Filter};
use crate::route::{Page, Route};
use crate::state::{self, Tone};
use crate::text::{self, number, plural, quoted};
use crate::{Context, Loaded, widget};

/// The number of nodes, and of zones, that are offered for selection.
const MAX_CHOICES: usize = 40;
/// The number of affected instances that are listed.
const MAX_ITEMS: usize = 100;

/// The nodes and zones that fail together.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Loss {
    /// Node names.
    pub nodes: Vec<String>,
    /// Values of the label `zone`.
    pub zones: Vec<String>,
}

impl Loss {
    /// Reads the parameters `node` and `zone`.
    pub fn of(route: &Route) -> Self {
        let all = |key: &str| route.all(key).into_iter().map(str::to_owned).collect();
        Self { nodes: all("node"), zones: all("zone") }
    }

    pub(super) fn route(&self, page: Page) -> Route {
        let route = self.nodes.iter().fold(Route::from(page), |route, node| route.toggle("node", node));
        self.zones.iter().fold(route, |route, zone| route.toggle("zone", zone))
    }

    pub(super) fn command(&self) -> String {
        let nodes = self.nodes.iter().map(|node| format!(" --lose={}", quoted(node)));
        let zones = self.zones.iter().map(|zone| format!(" --lose-zone={}", quoted(zone)));
        format!("musterctl simulate{}", nodes.chain(zones).collect::<String>())
    }

    pub(super) fn label(&self) -> String {
        let zones = self.zones.iter().map(|zone| format!("zone {zone}"));
        text::names(&self.nodes.iter().cloned().chain(zones).collect::<Vec<_>>(), 4)
    }
}

/// The result of `simulate`.
#[derive(Debug)]
pub struct Simulation {
    /// The effect on instances.
    pub plan: Plan,
    /// Whether the remaining voters are not a majority.
    pub quorum_lost: bool,
}

impl Simulation {
    fn instances(&self, action: &PlanAction) -> Vec<&str> {
        // A line without an instance is about the volumes of a service that keeps running.
        let items = self.plan.items.iter().filter(|item| item.action == *action);
        items.filter_map(|item| item.instance.as_deref()).collect()
    }

    /// Orders results of the same severity: the numbers of unplaced instances, lost primaries, and unreplaced and
    /// affected instances.
    pub(super) fn impact(&self) -> [usize; 4] {
        [
            self.instances(&PlanAction::Unplaced).len(),
            self.instances(&PlanAction::Failover).len(),
            self.instances(&PlanAction::Keep).len(),
            self.plan.items.len(),
        ]
    }

    /// The severity, and a sentence that describes it.
    pub(super) fn verdict(&self, status: &Status) -> (Tone, String) {
        let unplaced = self.instances(&PlanAction::Unplaced);
        // An instance that is kept on a lost node does not run. If a database or a pinned service could not do without it, the
        // simulation would call it `unplaced`.
        let mut stranded = self.instances(&PlanAction::Keep);
        stranded.retain(|instance| {
            let name = instance.split('/').next().unwrap_or_default();
            !status
                .services
                .iter()
                .any(|service| service.name == name && (service.pinned || service.replication.is_some()))
        });
        let failovers = self.plan.items.iter().filter(|item| item.action == PlanAction::Failover);
        let databases: Vec<&str> = failovers.filter_map(|item| item.service.as_deref()).collect();
        if self.quorum_lost {
            (Tone::Bad, QUORUM_LOST.to_owned())
        } else if !unplaced.is_empty() {
            (Tone::Warn, format!("Cannot be recovered: {}.", text::names(&unplaced, 3)))
        } else if !stranded.is_empty() {
            (Tone::Warn, format!("Unavailable until the node returns: {}.", text::names(&stranded, 3)))
        } else if self.plan.incomplete.is_some() {
            (Tone::Info, "The simulation reached a limit, so its result is incomplete.".to_owned())
        } else if !databases.is_empty() {
            let names = text::names(&databases, 3);
            (Tone::Ok, format!("The quorum holds; a standby becomes the primary of {names}."))
        } else if self.plan.items.is_empty() {
            (Tone::Ok, "The quorum holds; no instance is affected.".to_owned())
        } else {
            (Tone::Ok, format!("The quorum holds; {} affected.", plural(self.plan.items.len(), "instance")))
        }
    }
}

pub(super) const QUORUM_LOST: &str = "The quorum would be lost, and exclusive services would stop.";

/// Renders the selection, and a placeholder for the result.
pub fn render(context: &Context<'_>) -> Markup {
    let loss = Loss::of(context.route);
    let filter = Filter::of(context.route);
    let alive = || context.status.nodes.iter().filter(|node| node.session.is_some());
    let zones: BTreeSet<&str> = alive().filter_map(state::zone).collect();
    // Zones that are named like their only node, as in `muster dev`, would repeat the row of nodes.
    let has_zones =
        !loss.zones.is_empty() || alive().any(|n| state::zone(n).is_some_and(|zone| zone != n.name));
    let selection = html! {
        dl.properties {
            @if has_zones {
                (choices(context, "Zones", "zone", zones.into_iter().filter(|zone| filter.matches(&[zone]))))
            }
            (choices(context, "Nodes", "node", alive().map(|n| n.name.as_str()).filter(|n| filter.matches(&[n]))))
        }
    };
    let tools = html! {
        .tools {
            @if loss != Loss::default() { a.link data-key="clear" href=(Page::WhatIf.href()) { "Clear" } }
            (list::filter_box(context.route, "Filter nodes and zones"))
        }
    };
    let content = html! {
        (widget::card("selection", "Select the nodes and zones that fail", "nothing is changed", &tools, &selection))
        @if loss == Loss::default() {
            (widget::card("risks", "If one more fails", "worst first", &html! {}, &widget::include(&Page::Risks.into())))
        } @else {
            @let result = widget::include(&loss.route(Page::Simulation));
            (widget::card("simulation", &format!("Loss of {}", loss.label()), "simulated", &html! {}, &result))
        }
    };
    widget::page(context, "what-if", "What if", &content)
}

fn choices<'a>(
    context: &Context<'a>,
    label: &str,
    key: &str,
    names: impl Iterator<Item = &'a str>,
) -> Markup {
    let selected = context.route.all(key);
    let names = names.collect::<Vec<_>>();
    let mut shown: BTreeSet<&str> = names.iter().copied().take(MAX_CHOICES).collect();
    shown.extend(selected.iter().copied());
    let hidden = names.iter().filter(|name| !shown.contains(**name)).count();
    let list = html! {
        .choices {
            @for name in shown {
                @let is_selected = selected.contains(&name);
                a.button.selected[is_selected] data-key=(name) href=(context.route.clone().toggle(key, name).href()) {
                    @if is_selected { (widget::icon("x", "")) span.sr { "selected: " } }
                    (name)
                }
            }
            @if hidden > 0 { span.dim { (number(hidden)) " more; use the filter" } }
            @if names.is_empty() { span.dim { "none" } }
        }
    };
    widget::property(label, &list)
}

fn subject(item: &Item) -> &str {
    item.instance.as_deref().or(item.service.as_deref()).unwrap_or_default()
}

fn tone(item: &Item) -> Tone {
    match item.action {
        PlanAction::Unplaced => Tone::Bad,
        PlanAction::Failover | PlanAction::Remove | PlanAction::Keep => Tone::Warn,
        PlanAction::Start
        | PlanAction::Stop
        | PlanAction::Move
        | PlanAction::Restart
        | PlanAction::Replace
        | PlanAction::Create
        | PlanAction::Change
        | PlanAction::Switchover
        | PlanAction::Attention
        | PlanAction::Unknown(_) => Tone::Info,
    }
}

/// Renders the result of a simulation.
pub fn fragment(status: &Status, loss: &Loss, simulation: Loaded<'_, Simulation>) -> Markup {
    html! { (simulation.map_or_else(widget::error, |simulation| result(status, simulation))) (widget::command(&loss.command())) }
}

fn result(status: &Status, simulation: &Simulation) -> Markup {
    let (severity, verdict) = simulation.verdict(status);
    let plan = &simulation.plan;
    let mut items: Vec<&Item> = plan.items.iter().collect();
    items.sort_by_key(|item| tone(item));
    let head = html! { th { "Instance" } th { "Action" } th { "Node" } th { "Reason" } };
    let rows = html! {
        @for item in items.iter().take(MAX_ITEMS) {
            tr data-key=(subject(item)) data-instance=(subject(item)) data-state=(item.action) {
                td { b { (widget::service_link(subject(item))) } }
                td { (widget::pill((tone(item), item.action.as_str()))) }
                td {
                    @match (&item.node, &item.to) {
                        (Some(from), Some(to)) if item.action == PlanAction::Failover => {
                            (widget::node_link(from)) "; promotion on " (widget::node_link(to))
                        },
                        (from, to) => { (widget::path(from.as_deref(), to.as_deref())) },
                    }
                }
                td.dim.wrap {
                    (item.reason.as_deref().unwrap_or_default())
                    @if item.action == PlanAction::Unplaced { (refusals(item)) }
                }
            }
        }
    };
    html! {
        ul.rows {
            li data-verdict=(severity.class()) {
                (widget::tone_icon(severity))
                div { b { (verdict) } p { (plan.summary) " (revision " (number(plan.revision)) ")" } }
            }
        }
        @if !items.is_empty() { (widget::table("Affected instances", &head, &rows)) }
        @if items.len() > MAX_ITEMS {
            p.text { (plural(items.len() - MAX_ITEMS, "more instance")) "; the command below lists all." }
        }
    }
}

fn refusals(item: &Item) -> Markup {
    let first = item.refusals.iter().filter_map(|r| Some(format!("{} {}", r.node, r.reasons.first()?)));
    let first: Vec<String> = first.collect();
    html! { @if !first.is_empty() { ": " (text::names(&first, 3)) } }
}
