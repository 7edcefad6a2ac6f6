//! The cluster's findings: a card for an outage, and a list of the others.

use maud::{Markup, html};
use muster_view::health::{Finding, Group, Severity, grouped};
use muster_view::status::Status;

use crate::route::{Page, Tab};
use crate::state::{self, Tone};
use crate::text::{number, plural};
use crate::{Context, widget};

/// The number of findings that are listed.
const MAX_PROBLEMS: usize = 10;
/// The same for the consequences of one finding.
const MAX_CONSEQUENCES: usize = 8;

/// The card for the worst finding, if it is critical.
pub fn outage(context: &Context<'_>) -> Markup {
    let groups = grouped(&context.status.cluster.health);
    let Some(group) = groups.first().filter(|group| group.finding.severity == Severity::Critical) else {
        return html! {};
    };
    let worst = group.finding;
    let (headline, cause) = state::headline(worst);
    html! {
        section.card.incident.tone-bad data-section="outage" data-kind=(worst.kind)
            data-severity=(worst.severity.as_str()) aria-label="Outage" {
            header {
                span.badge { (widget::icon("warn", "")) }
                div { h2 { (headline) } @if let Some(cause) = cause { p { (cause) } } }
                (link(context, worst, "button"))
            }
            dl.properties {
                @if !group.consequences.is_empty() { (widget::property("Effects", &consequences(group))) }
                @if let Some(remedy) = &worst.remedy { (widget::property("Remedy", &html! { (remedy) })) }
                @if let Some(path) = &worst.runbook { (widget::property("Runbook", &runbook(path))) }
            }
        }
    }
}

/// The findings other than the one on the card of an outage, worst first.
pub fn listed(status: &Status) -> Vec<Group<'_>> {
    let mut all = grouped(&status.cluster.health);
    if all.first().is_some_and(|worst| worst.finding.severity == Severity::Critical) {
        all.remove(0);
    }
    all
}

/// The card with the [`listed`] findings.
pub fn list(context: &Context<'_>) -> Markup {
    let all = listed(context.status);
    if all.is_empty() {
        return html! {};
    }
    let content = html! {
        ul.rows { @for group in all.iter().take(MAX_PROBLEMS) { (row(context, group)) } }
        @if all.len() > MAX_PROBLEMS {
            footer { span { (number(all.len() - MAX_PROBLEMS)) " more; " code { "musterctl check" } " lists all." } }
        }
    };
    let has_outage = all.len() < grouped(&context.status.cluster.health).len();
    let noun = if has_outage { "further finding" } else { "finding" };
    let subtitle = format!("{}, worst first", plural(all.len(), noun));
    widget::card("problems", "Problems", &subtitle, &html! {}, &content)
}

fn row(context: &Context<'_>, group: &Group<'_>) -> Markup {
    let finding = group.finding;
    let (tone, label) = match finding.severity {
        Severity::Critical => (Tone::Bad, "Critical"),
        Severity::Warning => (Tone::Warn, "Warning"),
        Severity::Advice => (Tone::Plain, "Advice"),
    };
    html! {
        li data-kind=(finding.kind) data-severity=(finding.severity.as_str()) {
            (widget::tone_icon(tone))
            div {
                b class=(tone.class()) { (label) ": " } span.message { (finding.text()) }
                @if !group.consequences.is_empty() { (consequences(group)) }
                @if let Some(remedy) = &finding.remedy { p { "Remedy: " (remedy) } }
                @if let Some(path) = &finding.runbook { p { "Runbook: " (runbook(path)) } }
            }
            (link(context, finding, "more wide"))
        }
    }
}

fn consequences(group: &Group<'_>) -> Markup {
    let all = &group.consequences;
    html! {
        ul.effects {
            @for finding in all.iter().take(MAX_CONSEQUENCES) { li data-effect=(finding.kind) { (finding.message) } }
            @if all.len() > MAX_CONSEQUENCES {
                li { (number(all.len() - MAX_CONSEQUENCES)) " more; " code { "musterctl check" } " lists all." }
            }
        }
    }
}

/// The link to the embedded copy of a runbook.
fn runbook(path: &str) -> Markup {
    let file = path.rsplit('/').next().unwrap_or(path);
    html! { a.link.runbook href={ "/assets/" (path) } target="_blank" rel="noopener" { (file) } }
}

/// The link to the affected service or node, if it still exists.
fn link(context: &Context<'_>, finding: &Finding, class: &str) -> Markup {
    let service = finding.service.as_deref().and_then(|name| context.service(name));
    let node = finding.node.as_deref().and_then(|name| context.node(name));
    let (page, label) = match (service, node) {
        (Some(service), _) => (Page::Service(service.name.clone(), Tab::Summary), "Open the service"),
        (None, Some(node)) => (Page::Node(node.name.clone()), "Open the node"),
        (None, None) => return html! {},
    };
    html! { a class=(class) href=(page.href()) { (label) } }
}
