//! Collects the series of one scrape, and writes them in Prometheus's text format.

use std::cell::RefCell;
use std::collections::BTreeMap;
use std::fmt::Display;

/// The labels of one series.
type Labels<'a> = &'a [(&'static str, &'a str)];

/// The metrics of one scrape. A metric may be declared repeatedly, and is exported only if it has a series.
#[derive(Default)]
pub(super) struct Page {
    counters: Families<u64>,
    time_counters: Families<f64>,
    gauges: Families<f64>,
}

/// Metrics by name.
type Families<V> = RefCell<BTreeMap<&'static str, Family<V>>>;

struct Family<V> {
    help: &'static str,
    /// Values by their formatted labels, so that no series is exported twice.
    series: BTreeMap<String, V>,
}

impl Page {
    /// Declares a gauge. `help` is not escaped, so it must contain no backslash or line break.
    pub(super) fn gauge(&self, name: &'static str, help: &'static str) -> Metric<'_, f64> {
        Metric { families: &self.gauges, name, help }
    }

    /// Declares a counter whose value is kept elsewhere. `help` is restricted as for a gauge.
    pub(super) fn counter(&self, name: &'static str, help: &'static str) -> Metric<'_, u64> {
        Metric { families: &self.counters, name, help }
    }

    /// Declares a counter of seconds, whose values have fractions.
    pub(super) fn time_counter(&self, name: &'static str, help: &'static str) -> Metric<'_, f64> {
        Metric { families: &self.time_counters, name, help }
    }

    pub(super) fn render(self) -> String {
        render("counter", self.counters)
            + &render("counter", self.time_counters)
            + &render("gauge", self.gauges)
    }
}

/// A gauge or a counter of seconds, with values of type `f64`, or another counter, with values of type `u64`.
pub(super) struct Metric<'a, V> {
    families: &'a Families<V>,
    name: &'static str,
    help: &'static str,
}

impl<V: Copy> Metric<'_, V> {
    /// Adds a series. If it exists, `merge` combines its value with the new one.
    fn record(&self, labels: Labels<'_>, value: V, merge: fn(V, V) -> V) {
        let mut families = self.families.borrow_mut();
        let family =
            families.entry(self.name).or_insert_with(|| Family { help: self.help, series: BTreeMap::new() });
        family
            .series
            .entry(format_labels(labels))
            .and_modify(|old| *old = merge(*old, value))
            .or_insert(value);
    }
}

impl Metric<'_, f64> {
    /// Sets the series without labels.
    pub(super) fn set(&self, value: impl Into<f64>) {
        self.set_for(&[], value);
    }

    pub(super) fn set_for(&self, labels: Labels<'_>, value: impl Into<f64>) {
        self.record(labels, value.into(), |_, new| new);
    }

    pub(super) fn increment_for(&self, labels: Labels<'_>) {
        self.record(labels, 1.0, |old, new| old + new);
    }
}

impl Metric<'_, u64> {
    /// Sets the series without labels.
    pub(super) fn set(&self, value: u64) {
        self.set_for(&[], value);
    }

    /// Sets a series. Of several values for one series, the highest is exported.
    pub(super) fn set_for(&self, labels: Labels<'_>, value: u64) {
        self.record(labels, value, u64::max);
    }
}

fn render<V: Display>(kind: &str, families: Families<V>) -> String {
    let render_one = |(name, Family { help, series })| {
        family(name, kind, help, series.into_iter().map(|(labels, value)| format!("{labels} {value}")))
    };
    families.into_inner().into_iter().map(render_one).collect()
}

/// Formats one metric. Each sample is the text that follows the metric's name.
pub(super) fn family(
    name: &str,
    kind: &str,
    help: &str,
    samples: impl IntoIterator<Item = String>,
) -> String {
    let samples: Vec<String> = samples.into_iter().map(|sample| format!("{name}{sample}\n")).collect();
    format!("# HELP {name} {help}\n# TYPE {name} {kind}\n{}\n", samples.concat())
}

fn format_labels(labels: Labels<'_>) -> String {
    if labels.is_empty() {
        return String::new();
    }
    let escape = |value: &str| value.replace('\\', r"\\").replace('"', "\\\"").replace('\n', r"\n");
    let pairs: Vec<String> =
        labels.iter().map(|(name, value)| format!("{name}=\"{}\"", escape(value))).collect();
    format!("{{{}}}", pairs.join(","))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn samples(page: Page) -> Vec<String> {
        page.render()
            .lines()
            .filter(|line| !line.is_empty() && !line.starts_with('#'))
            .map(str::to_owned)
            .collect()
    }

    #[test]
    fn a_metric_has_one_header_and_is_omitted_without_series() {
        let page = Page::default();
        page.gauge("a", "First.").set_for(&[("service", "web"), ("node", "")], 0.25);
        page.gauge("unused", "No series.");
        page.counter("b_total", "Second.").set(u64::MAX);
        page.gauge("a", "First.").set_for(&[("service", "db"), ("node", "n1")], 3);
        assert_eq!(
            page.render(),
            "# HELP b_total Second.\n# TYPE b_total counter\nb_total 18446744073709551615\n\n\
             # HELP a First.\n# TYPE a gauge\na{service=\"db\",node=\"n1\"} 3\na{service=\"web\",node=\"\"} 0.25\n\n"
        );
    }

    #[test]
    fn a_series_that_is_recorded_twice_is_exported_once() {
        let page = Page::default();
        for value in [7_u32, 5] {
            page.counter("highest_total", "").set(value.into());
            page.gauge("latest", "").set(value);
            page.gauge("sum", "").increment_for(&[("kind", "x")]);
        }
        assert_eq!(samples(page), ["highest_total 7", "latest 5", r#"sum{kind="x"} 2"#]);
    }

    #[test]
    fn label_values_are_escaped() {
        let page = Page::default();
        page.gauge("a", "").set_for(&[("path", "\"ü\"\n\\n\\\\")], 1);
        assert_eq!(samples(page), [r#"a{path="\"ü\"\n\\n\\\\"} 1"#]);
    }
}
