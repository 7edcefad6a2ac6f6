//! The scheduler's reasons for the placement of one instance.

use std::cmp::Reverse;

use maud::{Markup, html};
use muster_view::plan::{Item, Plan, Refusal, ScoreFactor};
use muster_view::service::{Instance, Service};

use crate::route::Page;
use crate::text::{number, plural};
use crate::{Context, Loaded, widget};

/// The number of nodes whose verdicts are listed.
const MAX_VERDICTS: usize = 6;

/// The card for the instance in the parameter `instance`, or else for the first of `instances`.
pub(super) fn card(context: &Context<'_>, service: &Service, instances: &[&Instance]) -> Markup {
    let requested =
        instances.iter().find(|instance| Some(instance.id.as_str()) == context.route.get("instance"));
    let id = requested.or(instances.first()).map(|instance| instance.id.as_str()).unwrap_or_default();
    let index = id.split_once('/').map(|(_, index)| index).unwrap_or_default();
    let fragment = Page::Placement(service.name.clone()).with("index", index);
    let subtitle =
        if instances.len() > 1 { format!("{id}; select another instance above") } else { id.to_owned() };
    widget::card("placement", "Placement", &subtitle, &html! {}, &widget::include(&fragment))
}

/// Renders the result of `service explain` for one instance.
pub fn fragment(service: &str, plan: Loaded<'_, Plan>) -> Markup {
    html! {
        @match plan.map(|plan| (plan, plan.items.first())) {
            Err(error) => { (widget::error(error)) },
            Ok((plan, None)) => { (widget::empty("Nothing to place", &plan.summary)) },
            Ok((plan, Some(item))) => {
                (verdicts(item))
                p.text.computed { "Computed at revision " (number(plan.revision)) }
            },
        }
        (widget::command(&format!("musterctl service explain {service}")))
    }
}

fn verdicts(item: &Item) -> Markup {
    let is_current = |verdict: &Refusal| item.node.as_ref() == Some(&verdict.node);
    let mut all: Vec<&Refusal> = item.refusals.iter().collect();
    all.sort_by_key(|verdict| (!is_current(verdict), !verdict.reasons.is_empty(), Reverse(verdict.score)));
    html! {
        @if let Some(reason) = &item.reason { p.text { (reason) } }
        ul.rows.why {
            @for verdict in all.iter().take(MAX_VERDICTS) {
                @let (icon, class, label) = match (verdict.reasons.is_empty(), is_current(verdict)) {
                    (true, true) => ("check", "ok", "current node"),
                    (true, false) => ("arrow", "info", "eligible"),
                    (false, true) => ("warn", "warn", "current node, but not eligible"),
                    (false, false) => ("x", "dim", "not eligible"),
                };
                @let details = if verdict.reasons.is_empty() { factors(verdict) } else { verdict.reasons.join("; ") };
                li data-key=(verdict.node) {
                    (widget::icon(icon, class)) b { (widget::node_link(&verdict.node)) }
                    div { (label) p { (details) } }
                }
            }
            @if all.len() > MAX_VERDICTS { li.dim { span { (plural(all.len() - MAX_VERDICTS, "more node")) } } }
        }
    }
}

/// The components of a score, each with the sign of its points.
fn factors(verdict: &Refusal) -> String {
    let factor = |it: &ScoreFactor| format!("{}\u{a0}{}", if it.points < 0 { '−' } else { '+' }, it.reason);
    verdict.factors.iter().map(factor).collect::<Vec<_>>().join(", ")
}
