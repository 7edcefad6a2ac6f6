//! The backup repository, the backups of services' data, and restores.

use maud::{Markup, html};
use muster_view::data_backup::{BackupRepository, DataBackups, DataRestore, ServiceBackup};
use muster_view::state::{BackupCondition, DataRestoreStage};

use crate::route::Page;
use crate::state::Tone;
use crate::widget::{self, card, property};
use crate::{Context, Loaded, list, text};

/// The number of restores that are shown, unfinished ones first.
const MAX_RESTORES: usize = 20;
/// The number of gaps that are shown for a service, newest first.
const MAX_GAPS: usize = 3;

/// The cards of the page of backups.
pub(super) fn cards(context: &Context<'_>, backups: &DataBackups) -> Markup {
    let mut services: Vec<&ServiceBackup> = backups.services.iter().collect();
    services.sort_by_key(|service| condition(service).0);
    let (shown, pager) = list::paginate(context.route, &services);
    let content = html! { (table(context, shown)) (pager) (widget::command("musterctl backup status")) };
    html! {
        (card("repository", "Repository", "", &html! {}, &repository(context, backups.repository.as_ref())))
        @if !services.is_empty() { (card("data-backups", "Services", "problems first, times in UTC", &html! {}, &content)) }
        (restores(context, &backups.restores))
    }
}

/// The cards of a service's page, from the backups of that service alone. A service without data has none.
pub(super) fn of_service(context: &Context<'_>, backups: Loaded<'_, DataBackups>) -> Markup {
    let all = html! { a.more href=(Page::Backups.href()) { "All backups" } };
    let framed = |content: Markup| card("data-backups", "Backups", "times in UTC", &all, &content);
    match backups {
        Err(error) => framed(widget::error(error)),
        Ok(backups) => html! {
            @if let Some(service) = backups.services.first() { (framed(table(context, &[service]))) }
            (restores(context, &backups.restores))
        },
    }
}

fn repository(context: &Context<'_>, repository: Option<&BackupRepository>) -> Markup {
    let Some(repository) = repository else {
        return html! {
            (widget::empty("No repository", "Enable one to back up the cluster's state and the data of its services."))
            (widget::command("musterctl backup enable URL --kit FILE"))
        };
    };
    let state = match (repository.enabled, &repository.failure) {
        (false, _) => (Tone::Warn, "disabled"),
        (true, Some(_)) => (Tone::Bad, "failing"),
        (true, None) => (Tone::Ok, "enabled"),
    };
    let saved = html! {
        @if repository.state_saved.is_some() { "saved " (text::ago(repository.state_saved_ms, context.now_ms)) }
        @else { "not saved yet" }
    };
    html! {
        dl.properties data-state=(state.1) {
            (property("State", &html! { span { (widget::pill(state)) " " (repository.failure.as_deref().unwrap_or_default()) } }))
            (property("Location", &html! { (repository.url) }))
            (property("Cluster state", &saved))
        }
    }
}

fn condition(service: &ServiceBackup) -> (Tone, &str) {
    let tone = match service.condition {
        BackupCondition::Failing | BackupCondition::Stale | BackupCondition::Gap => Tone::Bad,
        BackupCondition::Untested | BackupCondition::Unknown(_) => Tone::Warn,
        BackupCondition::Pending => Tone::Info,
        BackupCondition::Ok => Tone::Ok,
        // For `check`, too, data without a backup is only advice.
        BackupCondition::Uncovered
        | BackupCondition::Disabled
        | BackupCondition::External
        | BackupCondition::Closed => Tone::Plain,
    };
    (tone, service.condition.as_str())
}

fn table(context: &Context<'_>, services: &[&ServiceBackup]) -> Markup {
    let head = html! {
        th { "Service" } th { "State" } th.wide { "Restorable from" } th { "Restorable until" }
        th.wide { "Last backup" } th.wide { "Last restore test" }
    };
    widget::table(
        "Backups of services",
        &head,
        &html! { @for service in services { (row(context, service)) } },
    )
}

fn row(context: &Context<'_>, backup: &ServiceBackup) -> Markup {
    let name = &backup.service;
    let now_ms = context.now_ms;
    let window = backup.restorable.as_ref();
    let last = backup
        .last_backup
        .as_ref()
        .map(|it| html! { (text::ago(it.time_ms, now_ms)) ", " (text::bytes(it.bytes)) });
    let test = backup.last_test.as_ref().map(|it| {
        html! { (text::ago(it.time_ms, now_ms)) ", took " (text::duration(it.duration_ms)) " on " (it.node) }
    });
    html! {
        tr data-key=(name) data-backup=(name) data-state=(backup.condition) {
            td.id { b { @if context.service(name).is_some() { (widget::service_link(name)) } @else { (name) } } }
            td {
                (widget::pill(condition(backup)))
                @if let Some(reason) = &backup.reason { p.reason { (reason) } }
                @for gap in backup.gaps.iter().rev().take(MAX_GAPS) {
                    p.reason { "not restorable from " (text::time(&gap.from, now_ms)) " to " (text::time(&gap.until, now_ms)) }
                }
                @if backup.gaps.len() > MAX_GAPS { p.reason { (text::plural(backup.gaps.len() - MAX_GAPS, "earlier gap")) } }
            }
            td.wide { (or_dash(window.map(|it| text::time(&it.from, now_ms)))) }
            td { (or_dash(window.map(|it| text::time(&it.until, now_ms)))) }
            td.wide { (or_dash(last)) }
            td.wide { (or_dash(test)) }
        }
    }
}

fn stage(restore: &DataRestore) -> (Tone, &str) {
    match &restore.stage {
        DataRestoreStage::Failed => (Tone::Bad, "failed"),
        DataRestoreStage::Preparing
        | DataRestoreStage::Stopping
        | DataRestoreStage::Reverting
        | DataRestoreStage::Unknown(_) => (Tone::Info, restore.stage.as_str()),
        DataRestoreStage::Restored => (Tone::Ok, "restored"),
        DataRestoreStage::RolledBack => (Tone::Ok, "rolled back"),
        DataRestoreStage::Finished => (Tone::Plain, "finished"),
    }
}

fn restores(context: &Context<'_>, all: &[DataRestore]) -> Markup {
    if all.is_empty() {
        return html! {};
    }
    let mut sorted: Vec<&DataRestore> = all.iter().collect();
    sorted.sort_by_key(|restore| (stage(restore).0, std::cmp::Reverse(restore.revision)));
    let head = html! { th { "Service" } th { "Stage" } th.wide { "Requested" } th { "Data as of" } };
    let rows = html! {
        @for restore in sorted.into_iter().take(MAX_RESTORES) {
            tr data-key=(restore.service) data-restore=(restore.service) data-state=(restore.stage) {
                td.id { b { (widget::service_link(&restore.service)) } }
                td { (widget::pill(stage(restore))) @if let Some(step) = &restore.progress { p.reason { (step) } } }
                td.wide { (text::time(&restore.since, context.now_ms)) }
                td { (or_dash(restore.point.as_ref().map(|point| text::time(point, context.now_ms)))) }
            }
        }
    };
    let title = text::plural(all.len(), "restore");
    card("restores", &title, "times in UTC", &html! {}, &widget::table("Restores", &head, &rows))
}

fn or_dash(value: Option<Markup>) -> Markup {
    value.unwrap_or_else(|| html! { span.dim { "–" } })
}
