//! The replicated volumes of a service, and the pool and the copies of a node.

use maud::{Markup, html};
use muster_core::problem::volume::NEARLY_FULL_PERCENT;
use muster_view::state::{CopyRole, CopyState, VolumeSetState};
use muster_view::volume::{Volume, VolumeCopy, VolumePool, VolumeProgress, VolumeSet};

use crate::state::Tone;
use crate::text::{self, bytes, number};
use crate::widget::{self, pill, property};
use crate::{Context, chart};

/// The number of copies that a node's page lists.
const MAX_COPIES: usize = 20;

/// The card on the page of a service; empty if it has no volumes.
pub fn of_service(context: &Context<'_>, service: &str) -> Markup {
    let Some(set) = context.status.volume_sets.iter().find(|set| set.service == service) else {
        return html! {};
    };
    let volumes_head =
        html! { th { "Volume" } th.wide { "Type" } th.r { "Size" } th { "Used" } th.wide { "Details" } };
    let volumes = html! { @for volume in &set.volumes { (volume_row(context, volume)) } };
    let copies = html! {
        @for copy in &set.copies { (copy_row(context, &copy.node, &widget::node_link(&copy.node), copy)) }
    };
    let content = html! {
        div data-key="volumes" { (widget::table("Volumes", &volumes_head, &volumes)) }
        @if !set.copies.is_empty() { div data-key="copies" { (widget::table("Copies", &copies_head("Copy on"), &copies)) } }
        dl.properties {
            (property("Redundancy", &redundancy(set)))
            @if let Some(moving) = &set.moving { (property("Move", &widget::path(Some(&moving.from), Some(&moving.to)))) }
            @if let Some(comparison) = comparison(context, set) { (property("Comparison", &comparison)) }
        }
        (widget::command(&format!("musterctl volume show {service}")))
    };
    let subtitle =
        if set.in_use { "replicated between two hosts" } else { "kept, but no longer used by this service" };
    widget::card("volumes", "Volumes", subtitle, &html! {}, &content)
}

/// The card on the page of a node; empty if it has neither a pool nor a copy.
pub fn of_node(context: &Context<'_>, node: &str) -> Markup {
    let pool = context.status.volume_pools.iter().find(|pool| pool.node == node);
    let mut copies: Vec<(&VolumeSet, &VolumeCopy)> =
        context.status.volume_sets.iter().filter_map(|set| Some((set, set.copy_on(node)?))).collect();
    if pool.is_none() && copies.is_empty() {
        return html! {};
    }
    copies.sort_by_key(|(_, copy)| copy_tone(copy));
    let rows = html! {
        @for (set, copy) in copies.iter().take(MAX_COPIES) {
            @let name = &set.service;
            @let label = if set.in_use { widget::service_link(name) } else { html! { (name) " (unused)" } };
            (copy_row(context, name, &label, copy))
        }
    };
    let content = html! {
        @if !copies.is_empty() { (widget::table("Copies", &copies_head("Service"), &rows)) }
        @if copies.len() > MAX_COPIES { p.text { (number(copies.len() - MAX_COPIES)) " more; the command below lists all." } }
        @if let Some(pool) = pool { (pool_properties(pool, !copies.is_empty())) }
        (widget::command("musterctl volume list"))
    };
    let subtitle =
        if copies.is_empty() { "no copies on this node" } else { "copies on this node, problems first" };
    widget::card("volumes", "Volumes", subtitle, &html! {}, &content)
}

fn pool_properties(pool: &VolumePool, has_copies: bool) -> Markup {
    html! {
        dl.properties {
            (property("Pool", &html! { code { (pool.location) } }))
            @if pool.stale {
                (property("Free", &html! { "unknown, because the node is not responding" }))
            } @else if let Some(error) = &pool.error {
                (property("Not usable", &html! { span class=(if has_copies { "warn" } else { "dim" }) { (error) } }))
            } @else {
                (property("Free", &html! { (bytes(pool.free_bytes)) }))
            }
            @if let Some(address) = &pool.address { (property("Replication address", &html! { (address) })) }
            @if !pool.unknown.is_empty() { (property("Unknown data", &html! { (pool.unknown.join(", ")) })) }
        }
    }
}

fn redundancy(set: &VolumeSet) -> Markup {
    pill(match set.state {
        VolumeSetState::Redundant if set.confirmed_state() != set.state => {
            (Tone::Info, "unknown: no recent probes")
        }
        VolumeSetState::Redundant => (Tone::Ok, "two current, connected copies"),
        VolumeSetState::Degraded => (Tone::Warn, "no redundancy"),
        VolumeSetState::Unavailable => (Tone::Bad, "no current copy is available"),
        VolumeSetState::Pending => (Tone::Info, "waiting for two hosts"),
        VolumeSetState::Creating => (Tone::Info, "the copies are being created"),
        VolumeSetState::Undetermined | VolumeSetState::Unknown(_) => (Tone::Warn, set.state.as_str()),
    })
}

fn comparison(context: &Context<'_>, set: &VolumeSet) -> Option<Markup> {
    if set.verifying {
        return Some(set.verify_progress.map_or_else(|| pill((Tone::Info, "in progress")), progress));
    }
    let verified = set.verified.as_ref()?;
    let result = match verified.differing_bytes {
        0 => pill((Tone::Ok, "identical")),
        differing => pill((Tone::Warn, &format!("{} differ", bytes(differing)))),
    };
    Some(html! { (result) " " span.dim { (text::time(&verified.time, context.now_ms)) " UTC" } })
}

fn progress(VolumeProgress { percent, seconds_left }: VolumeProgress) -> Markup {
    let left = text::duration(seconds_left.saturating_mul(1000));
    chart::meter(percent, 100, &format!("{percent} %, {left} left"))
}

fn volume_row(context: &Context<'_>, volume: &Volume) -> Markup {
    let used = volume.usage.map(|usage| {
        let percent = u32::try_from(usage.percent).unwrap_or(u32::MAX);
        let label = format!("{percent} %, {} free", bytes(usage.free_bytes));
        if usage.percent < NEARLY_FULL_PERCENT {
            chart::meter(percent, 100, &label)
        } else {
            pill((if percent < 100 { Tone::Warn } else { Tone::Bad }, &label))
        }
    });
    let details = [
        (volume.wanted_bytes > volume.size_bytes).then(|| html! { "growing to " (bytes(volume.wanted_bytes)) }),
        volume.pending_import.as_ref().map(|it| html! { "to be imported from " (it.source) " on " (it.node) }),
        (!volume.formatted).then(|| html! { "not formatted yet" }),
        volume.snapshot.as_ref().map(|it| {
            html! { "snapshot of " (text::time(&it.time, context.now_ms)) " UTC on " (it.node) ": " (it.state) }
        }),
    ];
    html! {
        tr data-key=(volume.name) data-volume=(volume.name) {
            td { b { (volume.name) } }
            td.wide { (volume.file_system.as_deref().unwrap_or("–")) }
            td.r { (bytes(volume.size_bytes)) }
            td { @if let Some(used) = used { (used) } @else { "–" } }
            td.dim.wrap.wide { (joined(details)) }
        }
    }
}

fn copies_head(first: &str) -> Markup {
    html! { th { (first) } th { "Role" } th { "State" } th { "Details" } }
}

fn copy_tone(copy: &VolumeCopy) -> Tone {
    match copy.state {
        _ if copy.suspended => Tone::Bad,
        CopyState::Failed => Tone::Bad,
        CopyState::Current if copy.error.is_none() => Tone::Ok,
        CopyState::Copying | CopyState::Creating if copy.error.is_none() => Tone::Info,
        CopyState::Current
        | CopyState::Copying
        | CopyState::Creating
        | CopyState::Stale
        | CopyState::Undetermined
        | CopyState::Unknown(_) => Tone::Warn,
    }
}

fn copy_row(context: &Context<'_>, key: &str, label: &Markup, copy: &VolumeCopy) -> Markup {
    let is_reported = matches!(copy.role, CopyRole::Primary | CopyRole::Secondary);
    let is_stale = matches!(copy.state, CopyState::Stale | CopyState::Failed);
    let stale_since = if is_stale { copy.stale_since.as_ref() } else { None };
    let details = [
        copy.suspended.then(|| html! { "writes are suspended" }),
        stale_since.map(|since| html! { "stale since " (text::time(since, context.now_ms)) " UTC" }),
        (!copy.connected).then(|| html! { @if is_reported { "not connected" } @else { "no recent report" } }),
        copy.error.as_ref().map(|error| html! { (error) }),
    ];
    html! {
        tr data-key=(key) data-volume-copy=(copy.node) data-state=(copy.state) {
            td { b { (label) } }
            td { @if copy.role == CopyRole::Primary { b { "primary" } } @else { (copy.role) } }
            td { (pill((copy_tone(copy), copy.state.as_str()))) }
            td.dim.wrap { @if let Some(made) = copy.progress { (progress(made)) } (joined(details)) }
        }
    }
}

fn joined(parts: [Option<Markup>; 4]) -> Markup {
    html! { @for (position, part) in parts.into_iter().flatten().enumerate() { @if position > 0 { "; " } (part) } }
}
