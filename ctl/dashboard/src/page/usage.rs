//! The measured CPU and memory usage of a service's instances, or of a node and its instances.

use std::cmp::Reverse;

use maud::{Markup, html};
use muster_view::service::Instance;
use muster_view::usage::Usage;

use crate::route::Page;
use crate::text::{self, number};
use crate::{Context, Loaded, widget};

/// The number of instances that are listed. Of more, those with the highest CPU usage are listed.
const MAX_INSTANCES: usize = 50;

/// One measurement with its CPU rate.
#[derive(Debug)]
pub struct Sample {
    /// SERVICE/INDEX, or empty for the whole host.
    pub instance: String,
    /// The instance's generation.
    pub generation: u64,
    /// The CPU usage in thousandths of a core, if it is known.
    pub cpu_millis: Option<u64>,
    /// The measurement.
    pub usage: Usage,
}

/// The card whose content the browser loads separately, because measuring takes time. `key` is `service` or `node`.
pub(super) fn card(key: &str, name: &str) -> Markup {
    let content = widget::include(&Page::Usage.with(key, name));
    widget::card("usage", "Measured usage", "CPU is averaged over half a second", &html! {}, &content)
}

/// Renders the usage of the service or node that the route's parameters name.
pub fn fragment(context: &Context<'_>, samples: Loaded<'_, [Sample]>) -> Markup {
    let service = context.route.get("service");
    let node = context.route.get("node");
    let all = samples.unwrap_or_default();
    let services =
        context.status.services.iter().filter(|found| service.is_none_or(|name| found.name == name));
    let is_selected = |instance: &&Instance| {
        instance.node.as_deref().is_some_and(|placed| node.is_none_or(|name| placed == name))
    };
    let sample_of = |instance: &Instance| {
        all.iter().find(|sample| sample.instance == instance.id && sample.generation == instance.generation)
    };
    let instances = services.flat_map(|service| &service.instances).filter(is_selected);
    let mut instances: Vec<_> = instances.map(|instance| (instance, sample_of(instance))).collect();
    let total = instances.len();
    if total > MAX_INSTANCES {
        instances.sort_by_key(|(_, sample)| Reverse(sample.and_then(|sample| sample.cpu_millis)));
        instances.truncate(MAX_INSTANCES);
    }
    let head = html! {
        th { "Instance" } @if node.is_none() { th { "Node" } } th.r { "CPUs" } th.r { "Memory" } th.wide { "Details" }
    };
    let rows = html! {
        @if node.is_some() {
            tr data-key="host" data-usage="host" {
                td { b { "Whole host" } } (cells(all.iter().find(|sample| sample.instance.is_empty())))
            }
        }
        @for (instance, sample) in instances {
            tr data-key={ (instance.id) " " (instance.generation) } data-usage=(instance.id) {
                td { (instance.id) }
                @if node.is_none() { td { (instance.node.as_deref().unwrap_or_default()) } }
                (cells(sample))
            }
        }
    };
    html! {
        div {
            @if let Err(error) = samples { (widget::error(error)) }
            @else if total == 0 && node.is_none() { p.notice { "No instance is placed on a node." } }
            @else { (widget::table("Measured usage", &head, &rows)) }
            @if total > MAX_INSTANCES {
                p.notice { "The " (MAX_INSTANCES) " of " (number(total)) " instances with the highest CPU usage are shown." }
            }
        }
    }
}

fn cells(sample: Option<&Sample>) -> Markup {
    let cpu = sample.and_then(|sample| sample.cpu_millis);
    let cpu = cpu.map(|millis| format!("{}.{:02}", millis / 1000, millis % 1000 / 10));
    let memory = sample.and_then(|sample| sample.usage.memory_bytes).map(text::bytes);
    let problem =
        sample.map_or(Some("the node reported no measurement"), |sample| sample.usage.problem.as_deref());
    html! {
        @for value in [cpu, memory] {
            @if let Some(value) = value { td.r { (value) } } @else { td.r.dim { "unknown" } }
        }
        td.dim.wrap.wide { (problem.unwrap_or_default()) }
    }
}
