//! The elements from which pages are composed.
//!
//! The browser matches old and new elements by `data-key` and `data-section`. It keeps the children of an element with
//! `data-keep`, and fills an element with `data-include` with that fragment.

use maud::{Markup, html};

use crate::route::{Action, Page, Route, Tab};
use crate::state::{self, Tone};
use crate::{Context, LoadError};

/// The largest number of objects that are drawn as one cell each.
const MAX_CELLS: usize = 12;

/// The root element of a page. The browser copies its attributes to the navigation and the title.
/// During an outage, every page other than the overview begins with a link to it.
pub fn page(context: &Context<'_>, kind: &str, title: &str, content: &Markup) -> Markup {
    let status = context.status;
    let outage = state::critical(status).next().map(|finding| state::headline(finding).0);
    let callout = if kind == "overview" { None } else { outage.as_deref() };

    html! {
        .body data-page=(kind) data-title=(title) data-cluster=(status.cluster.name)
            data-revision=(status.cluster.revision) data-services=(status.declared_services().count())
            data-nodes=(status.nodes.len()) data-outage=[outage.as_deref()] {
            @if let Some(outage) = callout {
                p.callout.outage data-key="outage" {
                    (icon("warn", "bad")) b { (outage) } a.more href=(Page::Overview.href()) { "All problems" }
                }
            }
            (content)
        }
    }
}

/// A card with a heading. `extra` is placed at the right of the heading.
pub fn card(section: &str, title: &str, subtitle: &str, extra: &Markup, content: &Markup) -> Markup {
    html! {
        section.card data-section=(section) aria-label=(title) {
            header.head { h2 { (title) } span.dim { (subtitle) } (extra) }
            (content)
        }
    }
}

/// A placeholder that the browser fills with a fragment that may be slow to compute.
pub fn include(route: &Route) -> Markup {
    html! {
        .include data-key=(route.address()) data-include=(route.address()) data-keep aria-busy="true" {
            p.notice { "Computing…" }
        }
    }
}

/// A pane that the browser fills with the log stream at `source`, and its controls.
pub fn log(source: &str, class: &str) -> Markup {
    html! {
        .logview data-key=(source) data-keep {
            .logtools {
                select name="instance" aria-label="Instance" { option value="" { "All instances" } }
                select name="task" aria-label="Task" { option value="" { "All tasks" } }
                input.filter type="search" name="text" aria-label="Filter by text" placeholder="Filter by text"
                    autocomplete="off" spellcheck="false" maxlength="200";
                output.dim aria-live="off" {}
                button type="button" name="pause" { "Pause" }
                button type="button" name="download" { "Download" }
            }
            pre class={ "log " (class) } data-log=(source) tabindex="0" role="log" aria-live="off" aria-label="Log lines" {}
        }
    }
}

/// A table that scrolls sideways on a narrow screen.
pub fn table(label: &str, head: &Markup, rows: &Markup) -> Markup {
    html! {
        .scroll data-key="table" tabindex="0" role="group" aria-label=(label) {
            table { thead { tr { (head) } } tbody { (rows) } }
        }
    }
}

pub fn icon(name: &str, class: &str) -> Markup {
    html! { svg class={ "i " (class) } aria-hidden="true" { use href={ "#i-" (name) } {} } }
}

pub fn tone_icon(tone: Tone) -> Markup {
    icon(tone.icon(), tone.class())
}

pub fn pill((tone, label): (Tone, &str)) -> Markup {
    html! { span class={ "pill " (tone.class()) } { (icon(tone.icon(), "")) (label) } }
}

/// One cell for each object, or a proportional sample in which every tone appears. The adjacent text gives the same counts.
pub fn cells(tones: impl Iterator<Item = Tone>) -> Markup {
    let mut tones: Vec<Tone> = tones.collect();
    if tones.len() > MAX_CELLS {
        tones.sort_unstable();
        let share = |run: &[Tone]| run[..(run.len() * MAX_CELLS / tones.len()).max(1)].to_vec();
        let sample: Vec<Tone> = tones.chunk_by(|a, b| a == b).flat_map(share).collect();
        tones = sample;
    }
    html! { span.cells aria-hidden="true" { @for tone in tones { i class=(tone.class()) {} } } }
}

pub fn tile(label: &str, value: &Markup, note: &Markup) -> Markup {
    html! { .stat { dt { (label) } dd { b { (value) } span { (note) } } } }
}

/// A row of a list of properties.
pub fn property(label: &str, value: &Markup) -> Markup {
    html! { div { dt { (label) } dd { (value) } } }
}

pub fn empty(title: &str, advice: &str) -> Markup {
    html! { p.notice data-notice="empty" { b { (title) } (advice) } }
}

pub fn no_match() -> Markup {
    empty("No matches", "Change or clear the filter.")
}

pub fn error(error: &LoadError) -> Markup {
    html! {
        p.notice data-notice="error" {
            b { (tone_icon(Tone::Bad)) (error.message) }
            (error.hint.as_deref().unwrap_or("The dashboard retries automatically."))
        }
    }
}

pub fn forbidden(subject: &str) -> Markup {
    html! {
        p.notice data-notice="forbidden" {
            b { (icon("lock", "")) (subject) " requires the operator role" }
            "You are logged in as a viewer. Log in as an operator, or ask an administrator for that role."
        }
    }
}

/// A footer with a command and a button that copies it.
pub fn command(line: &str) -> Markup {
    html! { footer data-key="command" { code { (line) } button.more type="button" data-copy { "Copy" } } }
}

/// A button that opens the dialog of an action. Viewers get none.
pub fn action(context: &Context<'_>, action: Action, name: &str, label: &str, class: &str) -> Markup {
    let form = Page::Action(action).with("name", name).address();
    html! {
        @if context.is_operator {
            button class=(class) type="button" data-key=(action.name()) data-action=(action.name()) data-form=(form) {
                (label) "…"
            }
        }
    }
}

pub fn node_link(name: &str) -> Markup {
    html! { a href=(Page::Node(name.to_owned()).href()) { (name) } }
}

/// A link to a service, labelled with the service's name or with SERVICE/INDEX.
pub fn service_link(label: &str) -> Markup {
    let name = label.split_once('/').map_or(label, |(name, _)| name);
    html! { a href=(Page::Service(name.to_owned(), Tab::Summary).href()) { (label) } }
}

/// The old and the new node of an instance.
pub fn path(from: Option<&str>, to: Option<&str>) -> Markup {
    html! {
        span.path {
            @if let Some(from) = from { (node_link(from)) }
            @if let Some(to) = to.filter(|to| Some(*to) != from) {
                (icon("arrow", "dim")) span.sr { " to " } (node_link(to))
            }
        }
    }
}
