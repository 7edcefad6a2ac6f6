//! The result of the shop's demonstration: the client's records, compared with the database.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::time::Duration;

use muster_base::clock;
use tokio::time::Instant;

use super::customers::Order;

/// The time from one fault to the next.
pub(super) struct Period {
    pub name: String,
    pub began: Instant,
}

impl Period {
    pub fn begin(name: String) -> Self {
        Self { name, began: clock::monotonic() }
    }
}

/// One line of the report.
#[derive(Debug, Default, PartialEq, Eq)]
struct Row {
    name: String,
    requests: usize,
    failed: usize,
    longest_gap: Duration,
    acknowledged: usize,
    missing: usize,
    unprocessed: usize,
}

/// A row for each period, and the total.
pub(super) struct Report {
    rows: Vec<Row>,
    total: Row,
    /// The number of failed requests by reason.
    reasons: BTreeMap<String, usize>,
}

impl Report {
    /// An order counts for the period in which it began. `stored` and `unprocessed` are IDs in the database.
    pub fn new(
        periods: &[Period],
        ended: Instant,
        orders: &[Order],
        stored: &BTreeSet<String>,
        unprocessed: &BTreeSet<String>,
    ) -> Self {
        let row = |name: &str, from: Instant, until: Option<Instant>| {
            let longest_gap = longest_gap(orders, from, until.unwrap_or(ended));
            let mut row = Row { name: name.to_owned(), longest_gap, ..Row::default() };
            for order in
                orders.iter().filter(|o| o.began >= from && until.is_none_or(|until| o.began < until))
            {
                row.requests += order.requests;
                row.failed += usize::from(order.outcome.is_err());
                row.acknowledged += usize::from(order.outcome.is_ok());
                row.missing += usize::from(order.outcome.is_ok() && !stored.contains(&order.id));
                row.unprocessed += usize::from(order.is_acknowledged_and_in(unprocessed));
            }
            row
        };
        let ends = periods.iter().skip(1).map(|next| Some(next.began)).chain([None]);
        let rows = periods.iter().zip(ends).map(|(period, until)| row(&period.name, period.began, until));
        let mut reasons = BTreeMap::new();
        for reason in orders.iter().filter_map(|order| order.outcome.as_ref().err()) {
            *reasons.entry(reason.clone()).or_default() += 1;
        }
        let total = row("total", periods.first().map_or(ended, |first| first.began), None);
        Self { rows: rows.collect(), total, reasons }
    }

    /// Fails unless every acknowledged order is stored and processed.
    pub fn verdict(&self) -> Result<(), String> {
        match (self.total.missing, self.total.unprocessed) {
            (0, 0) => Ok(()),
            (missing, unprocessed) => Err(format!(
                "{missing} acknowledged orders are missing from the database, and {unprocessed} were not processed; \
                 run it again with --keep to inspect the logs"
            )),
        }
    }
}

impl fmt::Display for Report {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        writeln!(
            f,
            "  FAULT                  REQUESTS  FAILED  LONGEST GAP  ACKNOWLEDGED  MISSING  UNPROCESSED"
        )?;
        for row in self.rows.iter().chain([&self.total]) {
            let Row { name, requests, failed, longest_gap, acknowledged, missing, unprocessed } = row;
            let gap = longest_gap.as_millis();
            writeln!(
                f,
                "  {name:<22} {requests:>8} {failed:>7} {gap:>9} ms {acknowledged:>13} {missing:>8} {unprocessed:>12}"
            )?;
        }
        writeln!(f)?;
        for (reason, count) in &self.reasons {
            writeln!(f, "  requests that failed with {reason}: {count}")?;
        }
        write!(f, "  acknowledged orders missing: {}", self.total.missing)
    }
}

/// The longest time without an acknowledgement between `from` and `until`. A gap that began earlier counts in full.
pub(super) fn longest_gap(orders: &[Order], from: Instant, until: Instant) -> Duration {
    let mut times: Vec<Instant> =
        orders.iter().filter_map(|order| order.outcome.as_ref().ok().copied()).collect();
    times.sort();
    let mut previous = times.iter().copied().rfind(|time| *time <= from).unwrap_or(from);
    let mut longest = Duration::ZERO;
    for time in times.into_iter().filter(|time| *time > from && *time < until).chain([until]) {
        longest = longest.max(time - previous);
        previous = time;
    }
    longest
}

#[cfg(test)]
mod tests {
    use super::*;

    fn ids(ids: &[&str]) -> BTreeSet<String> {
        ids.iter().map(|id| (*id).to_owned()).collect()
    }

    /// The fault is at 10 s. The order `c` fails, and `d` is acknowledged at 14 s.
    fn report(stored: &[&str], unprocessed: &[&str]) -> Report {
        let start = clock::monotonic();
        let at = |seconds| start + Duration::from_secs(seconds);
        let order =
            |id: &str, began, outcome| Order { id: id.to_owned(), began: at(began), requests: 2, outcome };
        let orders = [
            order("a", 1, Ok(at(2))),
            order("b", 8, Ok(at(9))),
            order("c", 10, Err("HTTP status 503".to_owned())),
            order("d", 11, Ok(at(14))),
        ];
        let periods =
            [("before", 0), ("fault", 10)].map(|(name, s)| Period { name: name.to_owned(), began: at(s) });
        Report::new(&periods, at(15), &orders, &ids(stored), &ids(unprocessed))
    }

    #[test]
    fn a_failed_order_may_be_absent_or_unprocessed() {
        assert_eq!(report(&["a", "b", "c", "d"], &["c"]).verdict(), Ok(()));
        let report = report(&["a", "b", "d"], &[]);
        assert_eq!(report.verdict(), Ok(()));
        let (name, longest_gap) = ("fault".to_owned(), Duration::from_secs(5));
        let expected = Row { name, requests: 4, failed: 1, longest_gap, acknowledged: 1, ..Row::default() };
        assert_eq!(report.rows[1], expected);
        assert_eq!((report.total.requests, report.total.longest_gap), (8, Duration::from_secs(7)));
    }

    #[test]
    fn an_acknowledged_order_must_be_stored_and_processed() {
        let lost = report(&["a", "d"], &[]);
        assert_eq!((lost.rows[0].missing, lost.rows[1].missing), (1, 0));
        assert!(lost.verdict().is_err());
        assert!(lost.to_string().ends_with("acknowledged orders missing: 1"));
        assert!(report(&["a", "b", "d"], &["d"]).verdict().is_err());
    }
}
