//! Timelines of a failover: one lane for each instance, or one lane for each phase of an instance.

use std::collections::BTreeSet;

use maud::{Markup, html};
use muster_core::calendar::UtcTime;
use muster_core::problem::kind;
use muster_view::recoveries::{Recovery, RecoveryList};
use muster_view::state::RecoveryState;

use crate::chart::{self, Scale};
use crate::route::Page;
use crate::state::{self, Tone};
use crate::text::{self, duration, number, plural};
use crate::{Context, widget};

/// How long a finished failover stays on the overview.
const SHOWN_FOR_MS: u64 = 3_600_000;
/// The number of instances in the timeline on the overview.
const MAX_LANES: usize = 6;

/// Returns the recoveries that began at a revision: unfinished and missed ones first, then the slowest.
pub fn at_revision(list: &RecoveryList, revision: u64) -> Vec<&Recovery> {
    let mut found: Vec<&Recovery> = list.recoveries.iter().filter(|r| r.revision == revision).collect();
    found.sort_by_key(|r| (state::recovery(r).0, std::cmp::Reverse(r.total_ms), &r.instance));
    found
}

/// The latest failover, if it is in progress or ended within the last hour.
///
/// It omits services that were removed or that crash. During an outage, only a failover in progress is shown.
pub fn latest(context: &Context<'_>, list: &RecoveryList) -> Markup {
    let status = context.status;
    let crashing = status.cluster.health.iter().filter(|finding| finding.kind == kind::SERVICE_CRASHING);
    let crashing: BTreeSet<&str> = crashing.filter_map(|finding| finding.service.as_deref()).collect();
    let is_relevant =
        |r: &&Recovery| context.service(&r.service).is_some() && !crashing.contains(&*r.service);
    let is_recent = |recovery: &&Recovery| {
        let ended_ms = recovery.began_ms.saturating_add(chart::elapsed(recovery));
        recovery.state == RecoveryState::InProgress || context.now_ms.saturating_sub(ended_ms) <= SHOWN_FOR_MS
    };
    let Some(revision) =
        list.recoveries.iter().filter(is_recent).filter(is_relevant).map(|r| r.revision).max()
    else {
        return html! {};
    };
    let all: Vec<&Recovery> = at_revision(list, revision).into_iter().filter(is_relevant).collect();
    let is_open = all.iter().any(|recovery| recovery.state == RecoveryState::InProgress);
    if !status.has_quorum() || (!is_open && state::critical(status).next().is_some()) {
        return html! {};
    }
    let is_partial = list.omitted > 0 && list.recoveries.first().is_some_and(|r| r.revision == revision);
    let href = Page::Recovery(revision).href();
    let more = html! {
        @if all.len() > MAX_LANES {
            footer data-key="more" { a.link href=(href) { (plural(all.len() - MAX_LANES, "more instance")) } }
        }
    };
    let button = html! { a.button href=(href) { "Open the recovery" } };
    timeline(
        context,
        &all,
        is_partial,
        &button,
        &html! { (lanes(context, &all[..all.len().min(MAX_LANES)])) (more) },
    )
}

/// The card of one failover. `is_partial` means that `all` may lack some of its instances.
pub fn timeline(
    context: &Context<'_>,
    all: &[&Recovery],
    is_partial: bool,
    button: &Markup,
    lanes: &Markup,
) -> Markup {
    let Some(first) = all.first() else { return html! {} };
    let count = |state: RecoveryState| all.iter().filter(|recovery| recovery.state == state).count();
    let open = count(RecoveryState::InProgress);
    let abandoned = count(RecoveryState::Abandoned);
    let healthy = all.len() - open - abandoned;
    let missed = all.iter().filter(|recovery| recovery.rto_missed).count();
    let tone = if open + missed + abandoned > 0 { Tone::Warn } else { Tone::Ok };
    let slowest = all.iter().filter_map(|recovery| recovery.total_ms).max().unwrap_or(0);
    let is_exclusive = |r: &&Recovery| context.service(&r.service).is_some_and(|s| s.mode == "exclusive");
    let awaited_expiry = first.cause == "host-lost" && all.iter().any(is_exclusive);
    let expiry = if awaited_expiry { first.phases.detect_ms } else { None };

    html! {
        section class={ "card incident tone-" (tone.class()) } data-section="failover" aria-label="Failover" {
            header {
                span.badge { (widget::icon(tone.icon(), "")) }
                div {
                    h2 {
                        (headline(first)) ". " @if is_partial { "At least " }
                        @if open > 0 { (plural(open, "instance")) (if open == 1 { " is" } else { " are" }) " recovering." }
                        @else if healthy > 0 { (plural(healthy, "instance")) " recovered in " (duration(slowest)) "." }
                        @else { (plural(abandoned, "instance")) " did not recover." }
                    }
                    p {
                        @if first.last_heartbeat.is_some() { "Last heartbeat at " } @else { "Began at " }
                        (text::time(&UtcTime(first.began_ms).to_string(), context.now_ms))
                        " UTC, " (text::ago(first.began_ms, context.now_ms)) ". "
                        (number(healthy)) " of " (number(all.len())) " healthy again"
                        @if missed > 0 { ", " (number(missed)) " over target" }
                        @if abandoned > 0 { ", " (number(abandoned)) " abandoned" }
                        "."
                    }
                }
                (button)
            }
            (lanes)
            @if let Some(expiry) = expiry {
                footer data-key="safety" {
                    (widget::icon("shield", "ok"))
                    span {
                        b { "Split-brain protection. " }
                        "Exclusive instances are replaced only after the old lease has expired. The session of "
                        (first.from) " was closed " (duration(expiry)) " after its last heartbeat."
                    }
                }
            }
        }
    }
}

fn headline(recovery: &Recovery) -> String {
    let Recovery { from, instance, .. } = recovery;
    match recovery.cause.as_str() {
        _ if recovery.drill.is_some() => format!("Drill on {from}"),
        "host-lost" => format!("{from} was lost"),
        "lease-released" => format!("{from} released its lease"),
        "host-fenced" => format!("{from} was fenced"),
        _ => format!("{instance} failed on {from}"),
    }
}

/// The record of a promotable service runs from the loss of its primary to the promotion of a standby; no instance moves.
fn is_promotion(context: &Context<'_>, recovery: &Recovery) -> bool {
    context.service(&recovery.service).is_some_and(|service| service.replication.is_some())
}

/// The instance or the role that failed over.
pub fn subject(context: &Context<'_>, recovery: &Recovery) -> String {
    if is_promotion(context, recovery) {
        format!("{} primary", recovery.service)
    } else {
        recovery.instance.clone()
    }
}

/// The old and the new node.
pub fn nodes(context: &Context<'_>, recovery: &Recovery) -> Markup {
    match recovery.to.as_deref().filter(|to| *to != recovery.from && is_promotion(context, recovery)) {
        Some(to) => {
            html! { span { "was on " (widget::node_link(&recovery.from)) ", promoted on " (widget::node_link(to)) } }
        }
        None => widget::path(Some(&recovery.from), recovery.to.as_deref()),
    }
}

/// The link to the phases of a recovery.
pub fn href(recovery: &Recovery) -> String {
    Page::Recovery(recovery.revision).with("instance", &recovery.instance).href()
}

/// One lane for each instance.
pub fn lanes(context: &Context<'_>, recoveries: &[&Recovery]) -> Markup {
    let scale = Scale::of(recoveries);
    html! {
        .lanes data-key="lanes" {
            @for recovery in recoveries {
                .lane data-key=(recovery.instance) data-recovery=(recovery.instance) data-state=(recovery.state)
                    data-from=(recovery.from) data-to=[recovery.to.as_deref()] {
                    .who {
                        b { a href=(href(recovery)) { (subject(context, recovery)) } }
                        (nodes(context, recovery))
                    }
                    (chart::track(&html! {
                        (chart::healthy(scale, recovery, context.now_ms))
                        @for phase in chart::phases(recovery) {
                            (chart::segment(scale, phase.name, phase.from_ms, phase.length_ms, phase.label))
                        }
                        (chart::markers(scale, recovery))
                    }))
                    .end { (widget::pill((state::recovery(recovery).0, &result(context, recovery)))) }
                }
            }
            (chart::axis(scale))
        }
    }
}

fn result(context: &Context<'_>, recovery: &Recovery) -> String {
    let time = duration(chart::elapsed(recovery));
    let progress = match recovery.state {
        RecoveryState::Abandoned => return "abandoned".to_owned(),
        RecoveryState::InProgress if recovery.rto_missed => "overdue".to_owned(),
        RecoveryState::InProgress if is_promotion(context, recovery) => {
            if recovery.placed.is_none() { "electing" } else { "promoting" }.to_owned()
        }
        RecoveryState::InProgress if recovery.placed.is_none() => "not placed yet".to_owned(),
        RecoveryState::InProgress => "starting".to_owned(),
        _ if recovery.rto_missed => format!("{time}, missed"),
        RecoveryState::Returned => format!("returned in {time}"),
        RecoveryState::Recovered | RecoveryState::Unknown(_) => time,
    };
    match recovery.rto_ms {
        Some(target) => format!("{progress} · target {}", duration(target)),
        None => progress,
    }
}

/// The card with one lane for each phase of a recovery.
pub fn phases(context: &Context<'_>, recovery: &Recovery, extra: &Markup) -> Markup {
    let scale = Scale::of(&[recovery]);
    let phases = chart::phases(recovery);
    let target = recovery.to.as_deref().unwrap_or("the new node");
    let promotes = is_promotion(context, recovery);
    let describe = |name: &str| match name {
        "detect" => ("Detect", format!("no heartbeat from {}", recovery.from)),
        "place" if promotes => ("Elect", "among the standbys".to_owned()),
        "start" if promotes => ("Promote", format!("the standby on {target}")),
        _ if promotes => ("Accept writes", format!("on {target}")),
        "place" => ("Place", "by the leader".to_owned()),
        "start" => ("Start", format!("on {target}")),
        _ => ("Become healthy", format!("on {target}")),
    };
    let content = html! {
        .lanes.tall {
            @for (position, phase) in phases.iter().enumerate() {
                @let (title, detail) = describe(phase.name);
                .lane {
                    .who { b { (title) } span { (detail) } }
                    (chart::track(&html! {
                        @if position + 1 == phases.len() { (chart::healthy(scale, recovery, context.now_ms)) }
                        (chart::segment(scale, phase.name, phase.from_ms, phase.length_ms, phase.label))
                        (chart::markers(scale, recovery))
                    }))
                    .end { b { (duration(phase.length_ms)) } @if phase.is_open { span.dim { " so far" } } }
                }
            }
            (chart::axis(scale))
        }
        footer {
            (widget::pill((state::recovery(recovery).0, &result(context, recovery))))
            span {
                "Began at " (text::time(&UtcTime(recovery.began_ms).to_string(), context.now_ms)) " UTC. "
                @if recovery.rto_ms.is_none() { "Set " code { "rto" } " in the service spec to define a target." }
            }
        }
    };
    let subtitle = format!("{}, {}", headline(recovery), text::ago(recovery.began_ms, context.now_ms));
    widget::card("phases", &format!("Recovery of {}", subject(context, recovery)), &subtitle, extra, &content)
}
