//! The tasks of a service and their health checks.

use std::time::Duration;

use maud::{Markup, html};
use muster_core::spec::{Check, HealthSpec, TaskSpec};

use super::service::Spec;
use crate::{Loaded, text, widget};

pub(super) fn card(spec: Loaded<'_, Spec>) -> Markup {
    let head = html! { th { "Task" } th { "Driver" } th { "Health check" } th.wide { "Timing" } };
    let content = spec.map_or_else(widget::error, |spec| {
        widget::table("Tasks", &head, &html! { @for task in &spec.tasks { (row(task)) } })
    });
    widget::card("tasks", "Tasks", "from the current spec", &html! {}, &content)
}

fn row(task: &TaskSpec) -> Markup {
    html! {
        tr data-key=(task.name) data-task=(task.name) {
            td { b { (task.name) } }
            td { (task.driver.name()) @if task.only_primary { span.dim { ", only on the primary" } } }
            td.wrap {
                @if let Some(health) = &task.health { (check(&health.check)) }
                @else if task.is_replicated() { span.dim { "built in; see the replication state" } }
                @else { span.dim { "none configured" } }
            }
            td.dim.wrap.wide { @if let Some(health) = &task.health { (timing(health)) } }
        }
    }
}

fn check(check: &Check) -> Markup {
    match check {
        Check::Tcp(address) => html! { "TCP " code { (address) } },
        Check::Http(url) => html! { "HTTP " code { (url) } },
        Check::Path(path) => html! { "HTTP " code { (path) } },
        Check::Exec(command) => {
            let words: Vec<_> = command.iter().map(|word| text::quoted(word)).collect();
            html! { code { (words.join(" ")) } }
        }
        Check::Notify => html! { "readiness notification from the task" },
    }
}

fn timing(health: &HealthSpec) -> String {
    if health.check == Check::Notify {
        return String::new();
    }
    let format = |time: Duration| text::duration(u64::try_from(time.as_millis()).unwrap_or(u64::MAX));
    let failures = text::plural(usize::try_from(health.failures).unwrap_or(usize::MAX), "failure");
    format!(
        "every {}, timeout {}, unhealthy after {failures}",
        format(health.interval),
        format(health.timeout)
    )
}
