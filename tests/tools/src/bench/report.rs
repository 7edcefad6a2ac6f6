//! The benchmark results as a text table, as JSON, and as Markdown for docs/reference/benchmarks.md.

use std::fmt::Write;

use serde::Serialize;

use super::statistics::Samples;

/// Everything that one run of the benchmark measured.
#[derive(Debug, Default, Serialize)]
pub struct Report {
    /// The machine and the build, since figures mean nothing without them.
    pub setting: String,
    /// The durations of repeated events.
    pub timings: Vec<Timing>,
    /// Write throughput.
    pub writes: Vec<Writes>,
    /// The number of 256-byte appends with `fdatasync` that one thread completes per second.
    pub syncs_per_s: Option<f64>,
    /// Single values.
    pub amounts: Vec<Amount>,
}

/// The statistics of a repeatedly measured duration, in milliseconds.
#[derive(Clone, Debug, Default, Serialize)]
pub struct Timing {
    /// The group to which it belongs.
    pub figure: String,
    /// The measured event.
    pub case: String,
    pub runs: usize,
    pub median_ms: f64,
    /// The 95th percentile.
    pub p95_ms: f64,
    pub max_ms: f64,
    /// The upper bound for the median.
    pub target_median_ms: Option<f64>,
    /// The upper bound for the maximum.
    pub target_max_ms: Option<f64>,
    /// The longest time for which two instances ran at once.
    pub overlap_ms: f64,
    /// The number of runs in which the service was restarted although it should have been unaffected.
    pub touched: Option<usize>,
}

impl Timing {
    /// A row without samples yet.
    #[must_use]
    pub fn new(figure: &str, case: &str, target_median_ms: f64, target_max_ms: f64) -> Self {
        Self {
            target_median_ms: Some(target_median_ms),
            target_max_ms: Some(target_max_ms),
            ..Self::untargeted(figure, case)
        }
    }

    /// An informational row without targets.
    #[must_use]
    pub fn untargeted(figure: &str, case: &str) -> Self {
        Self { figure: figure.to_owned(), case: case.to_owned(), ..Self::default() }
    }

    /// Fills in the statistics of samples in milliseconds.
    #[must_use]
    pub fn with(mut self, samples: &Samples) -> Self {
        self.runs = samples.count();
        self.median_ms = samples.median();
        self.p95_ms = samples.quantile(0.95);
        self.max_ms = samples.max();
        self
    }

    /// Whether all targets are met, no instances overlapped, and the service was never restarted unexpectedly.
    #[must_use]
    pub fn is_met(&self) -> bool {
        let within = |value: f64, target: Option<f64>| target.is_none_or(|t| value <= t);
        within(self.median_ms, self.target_median_ms)
            && within(self.max_ms, self.target_max_ms)
            && self.overlap_ms <= 0.0
            && self.touched.unwrap_or_default() == 0
    }

    fn target(&self) -> String {
        match (self.target_median_ms, self.target_max_ms, self.touched) {
            (Some(median), Some(max), _) => format!("{median:.0} / {max:.0}"),
            (Some(median), None, _) => format!("{median:.0} / –"),
            (_, _, Some(touched)) => format!("restarts 0, seen {touched}"),
            (None, _, None) => String::new(),
        }
    }
}

/// The throughput with a given number of clients, each with one outstanding call.
#[derive(Clone, Debug, Serialize)]
pub struct Writes {
    /// The call to Muster.
    pub call: &'static str,
    pub clients: usize,
    pub muster: Rate,
    /// etcd on the same hosts, disk and network, with TLS like Muster. `None` if it is not installed.
    pub etcd: Option<Rate>,
    /// etcd without TLS.
    pub etcd_plain: Option<Rate>,
}

impl Writes {
    /// Muster's rate as a multiple of another one.
    #[must_use]
    pub fn ratio(&self, other: Option<Rate>) -> Option<f64> {
        other.filter(|other| other.per_s > 0.0).map(|other| self.muster.per_s / other.per_s)
    }
}

/// A throughput, and the latency of a single call.
#[derive(Clone, Copy, Debug, Default, Serialize)]
pub struct Rate {
    /// Acknowledged writes per second.
    pub per_s: f64,
    /// The median latency.
    pub p50_ms: f64,
    /// The 99th percentile of the latency.
    pub p99_ms: f64,
    /// Failed calls, which are excluded from the other figures.
    pub failed: u64,
}

/// A single measured value.
#[derive(Clone, Debug, Serialize)]
pub struct Amount {
    /// The name of the measurement.
    pub what: String,
    pub value: f64,
    pub unit: &'static str,
    /// The upper bound for the value.
    pub target: Option<f64>,
}

impl Report {
    pub fn amount(&mut self, what: impl Into<String>, value: f64, unit: &'static str, target: Option<f64>) {
        self.amounts.push(Amount { what: what.into(), value, unit, target });
    }

    /// The report as a text table with aligned columns.
    #[must_use]
    pub fn table(&self) -> String {
        self.sections().iter().map(|section| section.aligned()).collect::<Vec<_>>().join("\n")
    }

    /// The report as Markdown.
    #[must_use]
    pub fn markdown(&self) -> String {
        let sections = self.sections().iter().map(Section::markdown).collect::<Vec<_>>().join("\n");
        format!("{sections}\nMeasured on {}.\n", self.setting)
    }

    fn sections(&self) -> Vec<Section> {
        let all = [self.timing_section(), self.writes_section(), self.amounts_section()];
        all.into_iter().filter(|section| !section.rows.is_empty()).collect()
    }

    fn timing_section(&self) -> Section {
        let row = |t: &Timing| {
            let label = format!("{}: {}", t.figure, t.case);
            let numbers = [t.median_ms, t.p95_ms, t.max_ms, t.overlap_ms].map(|ms| format!("{ms:.1}"));
            let mut row = vec![label, t.runs.to_string()];
            row.extend(numbers);
            let target = t.target();
            let reached = if target.is_empty() { String::new() } else { verdict(t.is_met()) };
            row.extend([target, reached]);
            row
        };
        let head = ["gap, ms", "runs", "median", "p95", "max", "overlap", "target (median / max)", "reached"];
        Section::new(&head, self.timings.iter().map(row).collect())
    }

    fn writes_section(&self) -> Section {
        let rate = |r: Rate| [format!("{:.0}", r.per_s), format!("{:.1} / {:.1}", r.p50_ms, r.p99_ms)];
        let row = |w: &Writes| {
            let mut row = vec![format!("{}, {}", w.call, w.clients)];
            row.extend(rate(w.muster));
            for etcd in [w.etcd, w.etcd_plain] {
                row.extend(etcd.map_or_else(|| ["–".to_owned(), "–".to_owned()], rate));
                row.push(w.ratio(etcd).map_or_else(|| "–".to_owned(), |ratio| format!("{ratio:.2}")));
            }
            let all = [Some(w.muster), w.etcd, w.etcd_plain];
            row.push(all.into_iter().flatten().map(|rate| rate.failed).sum::<u64>().to_string());
            row
        };
        let syncs = self.syncs_per_s.map_or_else(String::new, |s| format!(" (fdatasync/s: {s:.0})"));
        let clients = format!("writes: call, clients{syncs}");
        let latency = "p50 / p99 ms";
        let (with, without) = ("etcd/s, TLS", "etcd/s, no TLS");
        let head =
            [&clients, "Muster/s", latency, with, latency, "ratio", without, latency, "ratio", "failed"];
        Section::new(&head, self.writes.iter().map(row).collect())
    }

    fn amounts_section(&self) -> Section {
        let row = |a: &Amount| {
            let target = a.target.map(|t| format!("{t} {}", a.unit)).unwrap_or_default();
            let reached = a.target.map(|t| verdict(a.value <= t)).unwrap_or_default();
            vec![a.what.clone(), format!("{:.2} {}", a.value, a.unit), target, reached]
        };
        let head = ["amount", "value", "target", "reached"];
        Section::new(&head, self.amounts.iter().map(row).collect())
    }
}

fn verdict(met: bool) -> String {
    if met { "yes" } else { "NO" }.to_owned()
}

/// A table header, and rows with the same number of cells.
struct Section {
    head: Vec<String>,
    rows: Vec<Vec<String>>,
}

impl Section {
    fn new(head: &[&str], rows: Vec<Vec<String>>) -> Self {
        Self { head: head.iter().map(|&h| h.to_owned()).collect(), rows }
    }

    fn aligned(&self) -> String {
        let lines = || std::iter::once(&self.head).chain(&self.rows);
        let width =
            |column: usize| lines().map(|line| line[column].chars().count()).max().unwrap_or_default();
        let widths: Vec<usize> = (0..self.head.len()).map(width).collect();
        let mut text = String::new();
        for line in lines() {
            let cells = line.iter().zip(&widths).enumerate().map(|(column, (cell, &width))| {
                if column == 0 { format!("{cell:<width$}") } else { format!("{cell:>width$}") }
            });
            text.push_str(cells.collect::<Vec<_>>().join("  ").trim_end());
            text.push('\n');
        }
        text
    }

    fn markdown(&self) -> String {
        let mut text = String::new();
        let line = |cells: &[String]| format!("| {} |", cells.join(" | "));
        let rule = vec!["---".to_owned(); self.head.len()];
        for cells in [&self.head, &rule].into_iter().chain(&self.rows) {
            writeln!(text, "{}", line(cells)).expect("a string takes everything");
        }
        text
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn timing() -> Timing {
        let samples: Samples = [1000.0, 1010.0, 1050.0].into_iter().collect();
        Timing::new("failover", "host crash", 1100.0, 1500.0).with(&samples)
    }

    #[test]
    fn target_is_missed_if_slow_overlapping_or_disruptive() {
        assert!(timing().is_met());
        assert!(!Timing { median_ms: 1101.0, ..timing() }.is_met());
        assert!(!Timing { max_ms: 1501.0, ..timing() }.is_met());
        assert!(!Timing { overlap_ms: 0.1, ..timing() }.is_met());
        assert!(!Timing { touched: Some(1), ..timing() }.is_met());
    }

    #[test]
    fn the_table_and_its_markdown_hold_the_same_cells() {
        let mut report = Report { timings: vec![timing()], ..Report::default() };
        report.amount("binary", 12.5, "MiB", Some(20.0));
        let (table, markdown) = (report.table(), report.markdown());
        for cell in ["failover: host crash", "1010.0", "1100 / 1500", "12.50 MiB", "yes"] {
            assert!(table.contains(cell) && markdown.contains(cell), "{cell}:\n{table}{markdown}");
        }
    }

    #[test]
    fn write_ratio_needs_a_nonzero_etcd_rate() {
        let rate = |per_s| Rate { per_s, ..Rate::default() };
        let writes = Writes { call: "apply", clients: 1, muster: rate(300.0), etcd: None, etcd_plain: None };
        assert_eq!(writes.ratio(Some(rate(100.0))), Some(3.0));
        assert_eq!(writes.ratio(None), None);
        assert_eq!(writes.ratio(Some(rate(0.0))), None);
    }
}
