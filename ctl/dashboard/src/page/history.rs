//! Charts of a service's requests and usage in the last hour.

use maud::{Markup, html};
use muster_view::size;
use muster_view::usage::{HISTORY_PERIOD_MS, HISTORY_POINTS, UsagePoint};

use crate::route::Page;
use crate::state::Tone;
use crate::{Context, Loaded, chart, text, widget};

/// The number of nodes that are named as missing.
const MAX_NAMED: usize = 3;
/// A value is current for this number of periods, which covers the delays of measuring and of caching.
const CURRENT_PERIODS: usize = 3;

/// The usage of a service, added up over the nodes.
#[derive(Debug)]
pub struct UsageHistory {
    /// The points, oldest first.
    pub points: Vec<UsagePoint>,
    /// The nodes whose share is not included.
    pub missing_nodes: Vec<String>,
}

/// One chart.
struct Panel {
    key: &'static str,
    title: &'static str,
    value: fn(&UsagePoint) -> Option<u64>,
    format: fn(u64) -> String,
    /// The smallest value at the top of the chart, so that noise does not fill it.
    least_scale: u64,
}

const REQUESTS: Panel = Panel {
    key: "requests",
    title: "Requests",
    value: |point| point.responses,
    format: |count| format!("{}/s", hundredths(count.saturating_mul(100_000) / HISTORY_PERIOD_MS)),
    least_scale: 30,
};
const ERRORS: Panel = Panel {
    key: "errors",
    title: "Errors",
    value: |point| Some(point.errors.saturating_mul(10_000) / point.responses?.max(1)),
    format: |share| format!("{} %", hundredths(share)),
    least_scale: 500,
};
const LATENCY: Panel = Panel {
    key: "latency",
    title: "Mean latency",
    value: |point| point.response_time_us.checked_div(point.timed_responses),
    format: |time_us| format!("{} ms", hundredths(time_us / 10)),
    least_scale: 10_000,
};
const CPU: Panel = Panel {
    key: "cpu",
    title: "CPU",
    value: |point| point.cpu_millis,
    format: |millis| format!("{} CPUs", hundredths(millis / 10)),
    least_scale: 100,
};
const MEMORY: Panel = Panel {
    key: "memory",
    title: "Memory",
    value: |point| point.memory_bytes,
    format: size::with_tenths,
    least_scale: 1,
};
const DATA: Panel = Panel {
    key: "data",
    title: "Size on disk",
    value: |point| point.data_bytes,
    format: size::with_tenths,
    least_scale: 1,
};

/// Formats a number of hundredths with two decimals below 1, one below 10, and none from there on.
fn hundredths(value: u64) -> String {
    match value {
        0 => "0".to_owned(),
        1..100 => format!("0.{value:02}"),
        100..1000 => format!("{}.{}", value / 100, value % 100 / 10),
        _ => text::number(value / 100),
    }
}

/// The card whose content the browser loads separately, because all nodes are asked.
pub(super) fn card(service: &str) -> Markup {
    let content = widget::include(&Page::History(service.to_owned()).into());
    widget::card("history", "Last hour", "all instances, in steps of 30 s", &html! {}, &content)
}

/// Renders the charts that apply to a service.
pub fn fragment(context: &Context<'_>, name: &str, history: Loaded<'_, UsageHistory>) -> Markup {
    let history = match history {
        Ok(history) => history,
        Err(error) => return widget::error(error),
    };
    let service = context.service(name);
    let mut panels = Vec::new();
    if service.is_some_and(|service| service.ports.iter().any(|port| !port.urls.is_empty())) {
        panels.extend([REQUESTS, ERRORS, LATENCY]);
    }
    panels.extend([CPU, MEMORY]);
    if service.is_some_and(|service| service.replication.is_some()) {
        panels.push(DATA);
    }

    html! {
        dl.charts { @for panel in &panels { (render(panel, &history.points, context.now_ms)) } }
        @if !history.missing_nodes.is_empty() {
            p.text.computed {
                "The share of " (text::names(&history.missing_nodes, MAX_NAMED))
                " is missing, because each node keeps its own history."
            }
        }
    }
}

/// The value of each period of the last hour, oldest first.
fn series(panel: &Panel, points: &[UsagePoint], now_ms: u64) -> Vec<Option<u64>> {
    let newest = now_ms / HISTORY_PERIOD_MS;
    let value_of = |period: u64| {
        let index = points.binary_search_by_key(&period, |point| point.time_ms / HISTORY_PERIOD_MS).ok()?;
        (panel.value)(points.get(index)?)
    };
    (newest.saturating_sub(HISTORY_POINTS - 1)..=newest).map(value_of).collect()
}

fn render(panel: &Panel, points: &[UsagePoint], now_ms: u64) -> Markup {
    let values = series(panel, points, now_ms);
    let current = values.iter().rev().take(CURRENT_PERIODS).find_map(|value| *value);
    let peak = values.iter().flatten().max().copied();
    let has_errors = panel.key == ERRORS.key && peak > Some(0);
    let tone = if has_errors { Tone::Bad } else { Tone::Info };

    html! {
        .chart data-key=(panel.key) data-chart=(panel.key) {
            dt { (panel.title) }
            dd {
                b { (current.map_or_else(|| "–".to_owned(), panel.format)) }
                (chart::line(&values, peak.unwrap_or(0).max(panel.least_scale), tone.class()))
                span { @if let Some(peak) = peak { "peak " ((panel.format)(peak)) } @else { "no measurement yet" } }
            }
        }
    }
}
