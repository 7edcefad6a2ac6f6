//! The versions of a service spec that the cluster keeps, and their differences.

use maud::{Markup, html};
use muster_core::id::ServiceName;
use muster_core::spec::release::job_name;
use muster_view::service::Service;
use muster_view::site::Authorship;

use crate::route::{Action, Page, Tab};
use crate::text::{self, number};
use crate::{Context, Loaded, widget};

/// The number of lines that are shown of one version's differences.
const MAX_LINES: usize = 200;

/// One version of a service spec.
#[derive(Debug)]
pub struct Version {
    /// The revision that created it; 0 if an older agent did not record it.
    pub revision: u64,
    /// When and by whom it was applied.
    pub applied: Authorship,
    /// The differences from the preceding version as the lines of a diff; `None` for the oldest version.
    pub diff: Option<Vec<String>>,
}

/// Renders a card for each version. `versions` begins with the current one.
pub(super) fn cards(context: &Context<'_>, service: &Service, versions: Loaded<'_, [Version]>) -> Markup {
    let versions = match versions {
        Ok(versions) => versions,
        Err(error) => return widget::card("versions", "Versions", "", &html! {}, &widget::error(error)),
    };
    html! {
        @for (position, version) in versions.iter().enumerate() {
            @let is_current = position == 0;
            @let title = match version.revision {
                0 => "Unknown revision".to_owned(),
                revision => format!("Revision {}", number(revision)),
            };
            @let button = html! { @if is_current { (release_link(context, service)) } @else { (rollback(context, service, version.revision)) } };
            @let content = html! {
                (diff(version))
                @if is_current { (widget::command(&format!("musterctl service history {}", service.name))) }
            };
            (widget::card(&format!("version-{position}"), &title, &subtitle(context, version, is_current), &button, &content))
        }
    }
}

fn subtitle(context: &Context<'_>, version: &Version, is_current: bool) -> String {
    let mut parts = Vec::from_iter(is_current.then(|| "current".to_owned()));
    let applied = version.applied.describe(|time_ms| text::ago(time_ms, context.now_ms));
    if !applied.is_empty() {
        parts.push(format!("applied {applied}"));
    }
    parts.join(", ")
}

/// The link to the runs of the service's release command, if it has one.
fn release_link(context: &Context<'_>, service: &Service) -> Markup {
    let name = ServiceName::new(&service.name).ok();
    let job = name.and_then(|name| context.service(job_name(&name).as_str()));
    html! {
        @if let Some(job) = job {
            a.more href=(Page::Service(job.name.clone(), Tab::Summary).href()) { "Output of the release command" }
        }
    }
}

fn rollback(context: &Context<'_>, service: &Service, revision: u64) -> Markup {
    let form = Page::Action(Action::Rollback).with("name", &service.name).with("to", &revision.to_string());
    html! {
        @if context.is_operator && revision > 0 {
            .tools {
                button type="button" data-action=(Action::Rollback.name()) data-form=(form.address()) {
                    "Roll back to this version…"
                }
            }
        }
    }
}

fn diff(version: &Version) -> Markup {
    let Some(lines) = &version.diff else {
        return html! { p.notice { "This is the oldest version that the cluster keeps." } };
    };
    html! {
        @if lines.is_empty() { p.notice { "No key differs from the preceding version." } } @else {
            pre.source {
                @for line in lines.iter().take(MAX_LINES) {
                    span.ok[line.starts_with('+')].bad[line.starts_with('-')] { (text::multiline(line)) }
                }
            }
        }
        @if lines.len() > MAX_LINES { p.notice { (text::plural(lines.len() - MAX_LINES, "more line")) } }
    }
}
