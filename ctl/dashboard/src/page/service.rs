//! The page of one service.

use std::collections::BTreeMap;

use maud::{Markup, html};
use muster_core::spec::TaskSpec;
use muster_view::data_backup::DataBackups;
use muster_view::endpoint::Endpoint;
use muster_view::event::Event;
use muster_view::job::JobHistory;
use muster_view::recoveries::{Recovery, RecoveryList};
use muster_view::service::{Instance, Service};
use muster_view::state::{InstanceState, RolloutState, ServiceState};

use super::versions::{self, Version};
use super::{
    autoscaling, data_backups, endpoints, events, failover, history, job, placement, recoveries, replication,
    services, sites, tasks, usage, volumes,
};
use crate::route::{Action, Page, Tab, encode};
use crate::state::{self, Tone};
use crate::text::{self, duration, number};
use crate::widget::{self, action, card, tile};
use crate::{Context, Loaded, chart, list};

/// The number of past log lines that are requested.
const LOG_TAIL: usize = 200;
/// The same for the output of a failing service on the summary tab.
const FAILURE_TAIL: usize = 20;
/// The number of recoveries on the summary tab.
const MAX_RECOVERIES: usize = 6;

/// A service spec.
#[derive(Debug)]
pub struct Spec {
    /// The spec as a service file.
    pub toml: String,
    /// The revision at which it was read.
    pub revision: u64,
    /// Annotations, by key.
    pub annotations: BTreeMap<String, String>,
    /// The tasks.
    pub tasks: Vec<TaskSpec>,
}

/// The selected tab and its data.
#[derive(Clone, Copy)]
pub enum Content<'a> {
    /// The summary, with the recoveries of all services and the endpoints, the spec and the backups of this one.
    Summary(Loaded<'a, RecoveryList>, Loaded<'a, [Endpoint]>, Loaded<'a, Spec>, Loaded<'a, DataBackups>),
    /// Live logs, which the browser streams.
    Logs,
    /// The summary of a job.
    Runs(Loaded<'a, JobHistory>),
    /// The attempts and the output of one run of a job.
    Run(Loaded<'a, JobHistory>),
    /// The service's events, oldest first.
    Events(Loaded<'a, [Event]>),
    /// The service spec.
    Spec(Loaded<'a, Spec>),
    /// The versions of the spec, newest first.
    Versions(Loaded<'a, [Version]>),
}

/// Renders the page of a service.
pub fn render(context: &Context<'_>, name: &str, content: Content<'_>) -> Markup {
    let Some(service) = context.service(name) else {
        let hint = "It may have been removed. The Services page lists all services.";
        return super::not_found(context, format!("There is no service {name}"), hint);
    };
    let (selected, body) = match content {
        Content::Summary(recoveries, found, spec, backups) => {
            (Tab::Summary, summary(context, service, recoveries, found, spec, backups))
        }
        Content::Logs => (Tab::Logs, logs(context, service)),
        Content::Runs(history) => {
            let summary = service.job.as_ref().map(|status| job::summary(context, name, status, history));
            (Tab::Summary, summary.unwrap_or_default())
        }
        Content::Run(history) => (Tab::Logs, job::run(context, name, history)),
        Content::Events(all) => (Tab::Events, events::card(context, all, &format!(" --service {name}"))),
        Content::Spec(loaded) => (Tab::Spec, spec(context, service, loaded)),
        Content::Versions(all) => (Tab::Versions, versions::cards(context, service, all)),
    };
    let tabs = [
        (Tab::Summary, "Summary"),
        (Tab::Logs, "Logs"),
        (Tab::Events, "Events"),
        (Tab::Spec, "Spec"),
        (Tab::Versions, "Versions"),
    ];
    let content = html! {
        .title data-key="title" data-service=(name) data-state=(service.state) {
            p.name { (name) }
            (widget::pill(state::service(service)))
            span.pill.plain { (widget::icon(if service.mode == "exclusive" { "lock" } else { "box" }, "")) (service.mode) }
            .acts { (actions(context, service)) }
        }
        nav.tabs data-key="tabs" aria-label="Service" {
            @for (tab, label) in tabs {
                a href=(Page::Service(name.to_owned(), tab).href()) aria-current=[(tab == selected).then_some("page")] {
                    (label)
                }
            }
        }
        @if let Some(reason) = &service.reason {
            p.callout data-key="reason" { (widget::tone_icon(state::service(service).0)) span { (reason) } }
        }
        (body)
    };
    widget::page(context, if service.job.is_some() { "job" } else { "service" }, name, &content)
}

fn actions(context: &Context<'_>, service: &Service) -> Markup {
    if let Some(status) = &service.job {
        return job::actions(context, service, status, "");
    }
    let name = &service.name;
    let mode = service.mode.as_str();
    let is_promotable = mode == "promotable";
    let scale = html! { @if mode == "replicated" || is_promotable { (action(context, Action::Scale, name, "Scale", "")) } };
    if service.state == ServiceState::Stopped {
        return html! { (scale) (action(context, Action::Start, name, "Start", "primary")) };
    }
    html! {
        (scale)
        (action(context, Action::Stop, name, "Stop", ""))
        (action(context, Action::Restart, name, "Restart", ""))
        @if mode != "everywhere" {
            (action(context, Action::Move, name, "Move", if is_promotable { "" } else { "primary" }))
        }
        @if is_promotable { (action(context, Action::Switchover, name, "Switch over", "primary")) }
    }
}

fn summary(
    context: &Context<'_>,
    service: &Service,
    list: Loaded<'_, RecoveryList>,
    found: Loaded<'_, [Endpoint]>,
    spec: Loaded<'_, Spec>,
    backups: Loaded<'_, DataBackups>,
) -> Markup {
    let own = recoveries::newest_first(
        list.iter().flat_map(|l| &l.recoveries).filter(|r| r.service == service.name),
    );
    let all = html! {
        @if !own.is_empty() {
            a.more href=(Page::Recoveries.with("service", &service.name).href()) { "All " (number(own.len())) }
        }
    };
    let past = html! {
        @match list {
            Err(error) => { (widget::error(error)) },
            Ok(list) if own.is_empty() => { (recoveries::none(list)) },
            Ok(_) => { (recoveries::table(context, &own[..own.len().min(MAX_RECOVERIES)], false)) },
        }
    };
    let instances = by_severity(service.instances.iter());
    // The card of the replication lists the instances of a database. A second list helps only to find a fault.
    let is_uneventful =
        |instance: &&Instance| instance.state == InstanceState::Running && instance.restarts == 0;
    let repeats_replicas = service.replication.is_some() && instances.iter().all(is_uneventful);
    html! {
        (sites::introduction(context, service, spec))
        (history::card(&service.name))
        dl.stats.card data-section="tiles" { (placement_tiles(service)) (recovery_tiles(&own, list.is_ok())) }
        (failure_output(context, service))
        (rollout(service))
        @if let Some(status) = &service.replication { (replication::card(status)) }
        @if let Some(status) = &service.autoscaling { (autoscaling::card(context, &service.name, status)) }
        @if !repeats_replicas { (instances_card(context, &instances, true)) }
        (volumes::of_service(context, &service.name))
        (data_backups::of_service(context, backups))
        (usage::card("service", &service.name))
        (tasks::card(spec))
        @if !service.ports.is_empty() { (endpoints::card(context, service, found)) }
        @if let Some(last) = own.first() {
            (failover::phases(context, last, &html! { a.more href=(failover::href(last)) { "Open the recovery" } }))
        }
        .split data-key="history" {
            (card("recoveries", "Recoveries", "the dashed line is the target", &all, &past))
            (placement::card(context, service, &instances))
        }
    }
}

/// The last lines of output, while the service is not in its desired state and an instance has failed.
fn failure_output(context: &Context<'_>, service: &Service) -> Markup {
    let has_failed = |instance: &Instance| {
        instance.crash_loop
            || instance.restarts > 0
            || matches!(instance.state, InstanceState::Failed | InstanceState::Unhealthy)
    };
    let is_failing = service.state == ServiceState::Crashing || service.instances.iter().any(has_failed);
    if service.is_in_desired_state() || !is_failing {
        return html! {};
    }
    let source =
        format!("/v1/services/{}/logs?follow=true&all_hosts=true&tail={FAILURE_TAIL}", encode(&service.name));
    let content = html! {
        @if context.is_operator {
            (widget::log(&source, "brief"))
        } @else { (widget::forbidden("Reading logs")) }
    };
    let all = html! { a.more href=(Page::Service(service.name.clone(), Tab::Logs).href()) { "All logs" } };
    card("output", "Last output", "times in UTC", &all, &content)
}

fn placement_tiles(service: &Service) -> Markup {
    let healthy = html! {
        (number(service.healthy)) small { " of " (number(service.wanted)) } (services::instance_cells(service))
    };
    let revision = html! { "spec revision " (number(service.revision)) ", priority " (service.priority) };
    html! {
        (tile("Healthy instances", &healthy, &html! { (number(service.running)) " running" }))
        @if let Some(replication) = &service.replication {
            (tile("Primary", &html! { (replication.primary.as_deref().unwrap_or("none")) }, &revision))
        } @else {
            (tile("Runs on", &services::node_links(service), &revision))
        }
    }
}

fn recovery_tiles(own: &[&Recovery], is_known: bool) -> Markup {
    let Some(last) = own.first() else {
        let note = html! { @if is_known { "no failover recorded" } @else { "unknown" } };
        return html! { (tile("Last recovery", &html! { "–" }, &note)) (tile("Targets met", &html! { "–" }, &note)) };
    };
    let (tone, result) = state::recovery(last);
    let value = html! {
        (duration(chart::elapsed(last)))
        @if let Some(target) = last.rto_ms { small { " target " (duration(target)) } }
    };
    let spare_ms = match (last.rto_ms, last.total_ms) {
        (Some(target), Some(total)) if result == "met" => Some(target.saturating_sub(total)),
        _ => None,
    };
    let note = html! {
        em class=(tone.class()) { (result) }
        @if let Some(spare_ms) = spare_ms { ", with " (duration(spare_ms)) " to spare" }
    };
    html! { (tile("Last recovery", &value, &note)) (recoveries::targets_tile(own)) }
}

fn rollout(service: &Service) -> Markup {
    let Some(rollout) = &service.rollout_status else { return html! {} };
    let state = match rollout.state {
        RolloutState::Done => return html! {},
        RolloutState::Running => (Tone::Info, "in progress"),
        RolloutState::Canary => (Tone::Info, "canary awaits approval"),
        RolloutState::Paused | RolloutState::Reverted | RolloutState::Unknown(_) => {
            (Tone::Warn, rollout.state.as_str())
        }
    };
    let total = rollout.updated.saturating_add(rollout.outdated);
    let progress = format!("{} of {} instances updated", number(rollout.updated), number(total));
    let content = html! {
        .progress { (widget::pill(state)) (chart::meter(rollout.updated, total, &progress)) }
        @if let Some(message) = &rollout.message { p.text { (message) } }
        @if matches!(rollout.state, RolloutState::Paused | RolloutState::Canary) {
            (widget::command(&format!("musterctl service rollout resume {}", service.name)))
            (widget::command(&format!("musterctl service rollout revert {}", service.name)))
        }
    };
    card("rollout", "Rollout", "", &html! {}, &content)
}

/// Sorts instances by severity, and otherwise keeps their order.
pub(super) fn by_severity<'a>(instances: impl Iterator<Item = &'a Instance>) -> Vec<&'a Instance> {
    let mut sorted: Vec<&Instance> = instances.collect();
    sorted.sort_by_key(|instance| state::instance(instance));
    sorted
}

/// The instances of a service or, without `is_service`, of a node.
pub(super) fn instances_card(context: &Context<'_>, instances: &[&Instance], is_service: bool) -> Markup {
    let (shown, pager) = list::paginate(context.route, instances);
    let head = html! {
        th { "Instance" } th { "State" } @if is_service { th { "Node" } }
        th.wide { "Since" } th.r.wide { "Restarts" } th.r.wide { "Generation" } th.wide { "Details" }
    };
    let is_primary = |instance: &Instance| {
        let service = instance.id.split_once('/').and_then(|(name, _)| context.service(name));
        !instance.superseded && service.is_some_and(|service| state::is_primary(service, &instance.id))
    };
    let rows = html! {
        @for instance in shown {
            tr data-key={ (instance.id) " " (instance.generation) } data-instance=(instance.id)
                data-state=(instance.state) data-on=[instance.node.as_deref()] {
                td { b {
                    @if is_service {
                        a href=(context.route.clone().with("instance", &instance.id).href()) { (instance.id) }
                    } @else { (widget::service_link(&instance.id)) }
                } @if is_primary(instance) { " " span.role { "primary" } } }
                td { (widget::pill((state::instance(instance), instance.state.as_str()))) }
                @if is_service { td { (widget::path(instance.node.as_deref(), None)) } }
                td.dim.wide { @if instance.since.is_some() { (text::ago(instance.since_ms, context.now_ms)) } }
                td.r.wide { (number(instance.restarts)) }
                td.r.wide { (number(instance.generation)) }
                td.dim.wrap.wide {
                    @if instance.superseded { "superseded; " } @else if instance.outdated { "to be replaced; " }
                    (instance.message.as_deref().or(instance.reason.as_deref()).unwrap_or_default())
                }
            }
        }
    };
    let advice = if is_service {
        "The service is stopped, or no node is eligible."
    } else {
        "No instance is placed on this node."
    };
    let content = html! {
        @if instances.is_empty() { (widget::empty("No instances", advice)) }
        @else { (widget::table("Instances", &head, &rows)) (pager) }
    };
    card("instances", "Instances", "problems first", &html! {}, &content)
}

fn logs(context: &Context<'_>, service: &Service) -> Markup {
    let source = format!("/v1/services/{}/logs?follow=true&tail={LOG_TAIL}", encode(&service.name));
    let content = html! {
        @if context.is_operator {
            (widget::log(&source, ""))
            (widget::command(&format!("musterctl service logs {} --follow", service.name)))
        } @else { (widget::forbidden("Reading logs")) }
    };
    card("log", "Logs", "live, from all instances; times in UTC", &html! {}, &content)
}

fn spec(context: &Context<'_>, service: &Service, loaded: Loaded<'_, Spec>) -> Markup {
    let content = html! {
        @match loaded {
            Err(error) => { (widget::error(error)) },
            Ok(spec) => {
                pre.source { (text::multiline(&spec.toml)) }
                @if !spec.annotations.is_empty() {
                    dl.properties { @for (key, value) in &spec.annotations { (widget::property(key, &html! { (value) })) } }
                }
                (widget::command(&format!("musterctl service export {}", service.name)))
            },
        }
    };
    let edit = html! { .tools { (action(context, Action::Apply, &service.name, "Edit", "")) } };
    card("spec", "Service spec", &format!("revision {}", number(service.revision)), &edit, &content)
}
