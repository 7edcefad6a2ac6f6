//! The state of backups.

use maud::{Markup, html};
use muster_core::problem::kind;
use muster_view::backup::{BackupSchedule, BackupStatus, SavedBackup};
use muster_view::data_backup::DataBackups;
use muster_view::state::BackupState;

use super::data_backups;
use crate::state::Tone;
use crate::text::{self, number};
use crate::widget::{self, card, property};
use crate::{Context, Loaded};

/// Renders the page. Only the admin role may read `status`; other users see the problems that the cluster reports.
pub fn render(
    context: &Context<'_>,
    data: Loaded<'_, DataBackups>,
    status: Option<Loaded<'_, BackupStatus>>,
) -> Markup {
    let has_repository = data.is_ok_and(|data| data.repository.as_ref().is_some_and(|it| it.enabled));
    let files = match status {
        // The repository has the cluster's state, so backup files are optional.
        Some(Ok(status)) if has_repository && status.state == BackupState::None => html! {},
        Some(Ok(status)) => details(context, status),
        Some(Err(error)) => html! { .card { (widget::error(error)) } },
        None => restricted(context),
    };
    let content = html! {
        @match data {
            Ok(data) => { (data_backups::cards(context, data)) },
            Err(error) => { .card { (widget::error(error)) } },
        }
        (files)
    };
    widget::page(context, "backups", "Backups", &content)
}

fn restricted(context: &Context<'_>) -> Markup {
    let problems = context
        .status
        .cluster
        .problems
        .iter()
        .filter(|problem| problem.kind == kind::BACKUP_STALE && problem.service.is_none());
    html! {
        @for problem in problems { p.callout { (widget::tone_icon(Tone::Warn)) span { (problem.message) } } }
        .card {
            p.notice data-notice="forbidden" {
                b { (widget::icon("lock", "")) "The details of snapshots require the admin role" }
                "A failed or overdue scheduled snapshot is shown to every role."
            }
            (widget::command("musterctl snapshot status"))
        }
    }
}

fn details(context: &Context<'_>, status: &BackupStatus) -> Markup {
    let (tone, meaning) = match status.state {
        BackupState::Ok => (Tone::Ok, "Scheduled snapshots succeed."),
        BackupState::Pending => (Tone::Info, "The schedule has no result yet."),
        BackupState::Manual => (Tone::Info, "There is no schedule; snapshots are saved manually."),
        BackupState::None => (Tone::Plain, "There is no snapshot and no schedule."),
        BackupState::Held => {
            (Tone::Warn, "Scheduled snapshots are suspended until the disaster recovery is finished.")
        }
        BackupState::Failing => (Tone::Bad, "The latest scheduled snapshot failed."),
        BackupState::Stale => (Tone::Bad, "The last good snapshot is too old."),
        BackupState::Unknown(_) => (Tone::Warn, "This version of the dashboard does not know this state."),
    };
    let summary = html! {
        dl.properties data-state=(status.state) {
            (property("State", &html! { span { (widget::pill((tone, status.state.as_str()))) " " (meaning) } }))
            @if let Some(failure) = &status.last_failure {
                (property("Last failure", &html! {
                    span { (text::time(&failure.time, context.now_ms)) " UTC on " (failure.node) ": " (failure.message) }
                }))
            }
            @if status.next.is_some() { (property("Next snapshot", &html! { (text::due(status.next_ms, status.now_ms)) })) }
        }
        (widget::command("musterctl snapshot status"))
    };
    let last = match &status.last_good {
        Some(backup) => last_good(context, backup, status.age_ms),
        None => widget::empty("No snapshot", "Create one with 'musterctl snapshot save'."),
    };
    let none = || widget::empty("No schedule", "Set one with 'musterctl snapshot schedule'.");
    html! {
        (card("backups", "Snapshots", "the cluster's state, without the data of services", &html! {}, &summary))
        .split data-key="details" {
            (card("last-backup", "Last good snapshot", "", &html! {}, &last))
            (card("schedule", "Schedule", "", &html! {}, &status.schedule.as_ref().map_or_else(none, schedule)))
        }
    }
}

fn last_good(context: &Context<'_>, backup: &SavedBackup, age_ms: Option<u64>) -> Markup {
    let age = html! { @if let Some(age) = age_ms { ", " (text::ago(0, age)) } };
    html! {
        dl.properties {
            (property("Time", &html! { span { (text::time(&backup.time, context.now_ms)) " UTC" (age) } }))
            (property("Made", &html! { (if backup.scheduled { "on schedule" } else { "manually" }) " on " (backup.node) }))
            (property("Location", &html! { (backup.location) }))
            (property("Size", &html! { (text::bytes(backup.bytes)) }))
            (property("Revision", &html! { (number(backup.revision)) }))
        }
    }
}

fn schedule(schedule: &BackupSchedule) -> Markup {
    html! {
        dl.properties {
            (property("Interval", &html! { (text::duration(schedule.every_ms)) }))
            @if let Some(directory) = &schedule.directory {
                (property("Directory", &html! { (directory) " on the leader's host" }))
                (property("Snapshots kept", &html! { (number(schedule.keep)) }))
            }
            // The arguments may contain credentials.
            @if let Some(program) = schedule.command.first() { (property("Program", &html! { (program) })) }
            (property("Encrypted to", &html! { (text::plural(schedule.recipients.len(), "public key")) }))
        }
    }
}
