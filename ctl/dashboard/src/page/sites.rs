//! The sites on the overview, and the first card of a service's page.

use maud::{Markup, html};
use muster_core::spec::TaskSpec;
use muster_view::route::RouteTraffic;
use muster_view::service::Service;
use muster_view::site::{Site, SiteData};
use muster_view::state::SiteState;

use super::routes;
use super::service::Spec;
use crate::route::{Page, Tab};
use crate::state::Tone;
use crate::widget::{self, pill, property};
use crate::{Context, Loaded, text};

/// The number of URLs, and of programs, on the first card.
const MAX_LISTED: usize = 3;
/// The characters of a command line that are shown. The tab with the spec has all.
const MAX_PROGRAM_CHARS: usize = 200;

/// One row for each site; nothing if the cluster has no routes.
pub fn card(context: &Context<'_>) -> Markup {
    let status = context.status;
    if status.sites.is_empty() {
        return html! {};
    }
    let all = html! {
        a.more href=(Page::Routes.href()) {
            @if status.unlisted_sites > 0 { (text::number(status.unlisted_sites)) " more" } @else { "All routes" }
        }
    };
    let rows = html! { ul.sites { @for site in &status.sites { (row(context, site)) } } };
    widget::card("sites", "Sites", "requests of the last 30 s", &all, &rows)
}

fn row(context: &Context<'_>, site: &Site) -> Markup {
    let [requests, errors, _] = site.traffic.as_ref().map(RouteTraffic::figures).unwrap_or_default();
    let figure =
        |label: &str, value: &str| property(label, &html! { (if value.is_empty() { "–" } else { value }) });
    html! {
        li data-key=(site.service) data-site=(site.service) data-state=(site.state) {
            .address {
                b { (routes::link(&site.url)) } (state_pill(site))
                p.dim {
                    "service " span.link { (widget::service_link(&site.service)) }
                    @if let Some(reason) = &site.reason { "; " (reason) }
                }
            }
            dl {
                (figure("Requests/s", &requests))
                (figure("Errors", &errors))
                (property("Deployed", &deployed(context, site)))
                (property("Backup", &backup(context, site)))
            }
        }
    }
}

fn state_pill(site: &Site) -> Markup {
    let tone = match site.state {
        SiteState::Serving => Tone::Ok,
        SiteState::Starting => Tone::Info,
        SiteState::Down => Tone::Bad,
        SiteState::Stopped => Tone::Plain,
        SiteState::Degraded | SiteState::Undetermined | SiteState::Unknown(_) => Tone::Warn,
    };
    pill((tone, site.state.as_str()))
}

fn deployed(context: &Context<'_>, site: &Site) -> Markup {
    html! {
        a href=(Page::Service(site.service.clone(), Tab::Versions).href()) { (site.version.as_deref().unwrap_or("–")) }
        " " span.dim { (site.deployed.describe(|time_ms| text::ago(time_ms, context.now_ms))) }
    }
}

fn backup(context: &Context<'_>, site: &Site) -> Markup {
    let is_at_fault = site.weakest_backup().is_some_and(SiteData::is_at_fault);
    html! {
        a.warn[is_at_fault] href=(Page::Backups.href()) { (site.backup_text(|time_ms| text::ago(time_ms, context.now_ms))) }
    }
}

/// The URLs of a service and the programs that it runs.
pub fn introduction(context: &Context<'_>, service: &Service, spec: Loaded<'_, Spec>) -> Markup {
    let site = context.status.sites.iter().find(|site| site.service == service.name);
    let urls: Vec<&String> = service.ports.iter().flat_map(|port| &port.urls).collect();
    let programs: Vec<String> =
        spec.iter().flat_map(|spec| &spec.tasks).filter_map(TaskSpec::program).collect();
    if urls.is_empty() && programs.is_empty() {
        return html! {};
    }

    let more = |count: usize| html! { @if count > MAX_LISTED { span.dim { (text::number(count - MAX_LISTED)) " more" } } };
    let addresses = html! {
        @for url in urls.iter().take(MAX_LISTED) { b { (routes::link(url)) } }
        (more(urls.len()))
        @if let Some(site) = site { (state_pill(site)) span.dim { (site.reason.as_deref().unwrap_or_default()) } }
    };
    let runs = html! {
        @for program in programs.iter().take(MAX_LISTED) { code { (shortened(program)) } }
        (more(programs.len()))
    };
    html! {
        dl.properties.card.about data-section="about" {
            @if !urls.is_empty() { (property("URL", &addresses)) }
            @if !programs.is_empty() { (property("Runs", &runs)) }
            @if let Some(site) = site {
                (property("Deployed", &deployed(context, site)))
                (property("Backup", &backup(context, site)))
            }
        }
    }
}

fn shortened(program: &str) -> String {
    match program.char_indices().nth(MAX_PROGRAM_CHARS) {
        Some((end, _)) => format!("{}…", &program[..end]),
        None => program.to_owned(),
    }
}
