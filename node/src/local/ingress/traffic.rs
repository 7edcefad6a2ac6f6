//! The recent requests of each routed port at this node, from the counters of HAProxy and the load balancer.

use std::collections::{BTreeMap, VecDeque};
use std::time::Duration;

use muster_api::ingress_status::Traffic;
use tokio::time::Instant;

/// The period that the figures cover. The usage history takes them as the counts of one of its periods.
const WINDOW: Duration = Duration::from_millis(muster_view::usage::HISTORY_PERIOD_MS);
/// A port fails if most of its latest requests have failed, which are those of at least this time and at least this many.
const LATEST: (Duration, u64) = (Duration::from_secs(4), 10);
/// That is reported once it has lasted this long, so that an ordinary failover is not.
const FAILING_FOR: Duration = Duration::from_secs(5);

/// Responses, errors, timed responses, and the sum of their times in microseconds.
pub(super) type Totals = [u64; 4];

#[derive(Default)]
struct Port {
    /// The totals at the latest reading.
    totals: Totals,
    /// The increases that each reading has found, newest first. Readings without one are omitted.
    increases: VecDeque<(Instant, Totals)>,
    failing_since: Option<Instant>,
}

/// The ports by their service and name.
#[derive(Default)]
pub(super) struct Ports {
    ports: BTreeMap<(String, String), Port>,
    since: Option<Instant>,
}

impl Ports {
    /// Takes the current totals of all ports.
    pub fn update(&mut self, all: BTreeMap<(String, String), Totals>, now: Instant) {
        // The totals may be much older than this agent.
        let is_first = self.since.is_none();
        self.since.get_or_insert(now);
        self.ports.retain(|name, _| all.contains_key(name));
        for (name, totals) in all {
            let port = self.ports.entry(name).or_default();
            port.update(totals, is_first, now);
        }
    }

    pub fn traffic(&self, service: &str, port: &str, now: Instant) -> Traffic {
        let increases = self.ports.get(&(service.to_owned(), port.to_owned())).map(|port| &port.increases);
        let sum = |index: usize| increases.into_iter().flatten().map(|(_, increase)| increase[index]).sum();
        let period = self.since.map_or(Duration::ZERO, |since| WINDOW.min(now - since));
        Traffic {
            period,
            responses: sum(0),
            errors: sum(1),
            timed_responses: sum(2),
            response_time_us: sum(3),
        }
    }

    /// The ports whose requests mostly fail.
    pub fn failing(&self) -> impl Iterator<Item = &(String, String)> {
        let has_lasted = |port: &Port| {
            // Old errors stay the latest requests of a quiet port, so a later error must confirm them.
            let last_error = port.increases.iter().find(|(_, increase)| increase[1] > 0);
            port.failing_since.zip(last_error).is_some_and(|(since, (at, _))| *at >= since + FAILING_FOR)
        };
        self.ports.iter().filter(move |(_, port)| has_lasted(port)).map(|(name, _)| name)
    }
}

impl Port {
    fn update(&mut self, totals: Totals, is_first: bool, now: Instant) {
        let before = std::mem::replace(&mut self.totals, totals);
        // Each pair comes from one process, and begins at 0 in its successor.
        let increase = |index: usize| {
            let has_restarted = totals[index & !1] < before[index & !1];
            if has_restarted { totals[index] } else { totals[index].saturating_sub(before[index]) }
        };
        if !is_first && totals != before {
            self.increases.push_front((now, [0, 1, 2, 3].map(increase)));
        }
        self.increases.retain(|(at, _)| now - *at < WINDOW);
        let mut responses = 0;
        let mut errors = 0;
        for (at, [count, failed, ..]) in &self.increases {
            if responses >= LATEST.1 && now - *at >= LATEST.0 {
                break;
            }
            responses += count;
            errors += failed;
        }
        let is_failing = responses >= LATEST.1 && errors * 2 > responses;
        self.failing_since = is_failing.then(|| self.failing_since.unwrap_or(now));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Returns the seconds in which the port is reported. `errors` gives those among the three responses of each second.
    fn reported(errors: impl Fn(u64) -> u64) -> Vec<u64> {
        let (mut ports, start, mut totals) = (Ports::default(), Instant::now(), [9000, 9000, 0, 0]);
        let is_reported = |second: &u64| {
            totals = [totals[0] + 3, totals[1] + errors(*second), 0, 0];
            let now = start + Duration::from_secs(*second);
            ports.update([(("web".to_owned(), "http".to_owned()), totals)].into(), now);
            ports.failing().next().is_some()
        };
        (0..60).filter(is_reported).collect()
    }

    #[test]
    fn only_a_lasting_majority_of_errors_is_reported() {
        let outage =
            |seconds: std::ops::Range<u64>| reported(|second| 3 * u64::from(seconds.contains(&second)));
        assert_eq!(outage(10..20), [17, 18, 19, 20]);
        assert_eq!(outage(10..14), [0; 0], "a failover");
        assert_eq!(reported(|_| 1), [0; 0], "one broken URL");
    }

    #[test]
    fn the_figures_cover_the_window_and_survive_a_reload() {
        let (mut ports, start) = (Ports::default(), Instant::now());
        let at = |second| start + Duration::from_secs(second);
        for (second, totals) in
            [(0, [500, 0, 9, 9]), (5, [600, 9, 9, 9]), (20, [610, 10, 11, 2009]), (40, [5, 2, 11, 2009])]
        {
            ports.update([(("web".to_owned(), "http".to_owned()), totals)].into(), at(second));
        }
        let expected =
            Traffic { period: WINDOW, responses: 15, errors: 3, timed_responses: 2, response_time_us: 2000 };
        assert_eq!(ports.traffic("web", "http", at(40)), expected);
    }
}
