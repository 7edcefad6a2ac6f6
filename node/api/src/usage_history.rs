//! The usage of services on this node in the last hour. It is kept only in memory.

use std::collections::{BTreeMap, VecDeque};
use std::time::Duration;

use muster_base::clock;
use muster_proto::v1::{MeasuredUsage, UsagePoint};
use muster_view::usage::{HISTORY_PERIOD_MS, HISTORY_POINTS, Usage};

use crate::handles::Handles;
use crate::ingress_status::ResponseCounts;

/// The most services of which a node keeps a history. They take about 12 MB.
const MAX_SERVICES: usize = 1000;
/// The time limit for measuring the instances.
pub(crate) const MEASURE_TIME: Duration = Duration::from_secs(2);

/// The points of each service, oldest first.
#[derive(Debug, Default)]
pub(crate) struct UsageHistory {
    services: BTreeMap<String, VecDeque<UsagePoint>>,
    /// The previous measurement of each instance and generation, from which the CPU usage follows.
    previous: BTreeMap<(String, u64), Usage>,
}

impl UsageHistory {
    pub(crate) fn of(&self, service: &str) -> Vec<UsagePoint> {
        self.services.get(service).into_iter().flatten().copied().collect()
    }

    /// Records the period that ends at `time_ms`.
    fn record(&mut self, time_ms: u64, instances: &[MeasuredUsage], ports: &[ResponseCounts]) {
        let mut points = BTreeMap::<&str, UsagePoint>::new();
        let previous = std::mem::take(&mut self.previous);
        for measured in instances {
            let Some((service, _)) = measured.instance.split_once('/') else { continue };
            let key = (measured.instance.clone(), measured.generation);
            let usage = Usage::from(measured);
            let point = UsagePoint {
                cpu_millis: previous.get(&key).and_then(|earlier| usage.cpu_millis_since(earlier)),
                memory_bytes: measured.memory_bytes,
                data_bytes: measured.data_bytes,
                ..Default::default()
            };
            add(points.entry(service).or_default(), &point);
            self.previous.insert(key, usage);
        }

        for port in ports.iter().filter(|port| !port.recent.period.is_zero()) {
            let point = UsagePoint {
                responses: Some(port.recent.responses),
                errors: port.recent.errors,
                timed_responses: port.recent.timed_responses,
                response_time_us: port.recent.response_time_us,
                ..Default::default()
            };
            add(points.entry(&port.service).or_default(), &point);
        }

        self.forget_outside_hour(time_ms);
        for (service, point) in points {
            if self.services.len() < MAX_SERVICES || self.services.contains_key(service) {
                self.services
                    .entry(service.to_owned())
                    .or_default()
                    .push_back(UsagePoint { time_ms, ..point });
            }
        }
    }

    /// Later points exist if the clock was set back.
    fn forget_outside_hour(&mut self, time_ms: u64) {
        let oldest = time_ms.saturating_sub((HISTORY_POINTS - 1) * HISTORY_PERIOD_MS);
        self.services.retain(|_, points| {
            points.retain(|point| (oldest..time_ms).contains(&point.time_ms));
            !points.is_empty()
        });
    }
}

/// Adds the usage of another instance, port or node in the same period.
pub(crate) fn add(total: &mut UsagePoint, part: &UsagePoint) {
    let sum = |a: Option<u64>, b: Option<u64>| a.into_iter().chain(b).reduce(u64::saturating_add);
    total.cpu_millis = sum(total.cpu_millis, part.cpu_millis);
    total.memory_bytes = sum(total.memory_bytes, part.memory_bytes);
    // Each instance of a database has the same data.
    total.data_bytes = total.data_bytes.max(part.data_bytes);
    total.responses = sum(total.responses, part.responses);
    total.errors = total.errors.saturating_add(part.errors);
    total.timed_responses = total.timed_responses.saturating_add(part.timed_responses);
    total.response_time_us = total.response_time_us.saturating_add(part.response_time_us);
}

/// Records a point at each multiple of the period, so that the points of all nodes coincide. The ingress counts the requests of
/// a period of the same length.
pub async fn record_forever(handles: Handles) {
    if !handles.agent.has_processes() {
        return;
    }
    loop {
        let now_ms = clock::wall_now().0;
        // A timer that fires slightly early must not record the same period twice.
        let end_ms = (now_ms + 1000).next_multiple_of(HISTORY_PERIOD_MS);
        tokio::time::sleep(Duration::from_millis(end_ms - now_ms)).await;

        let ports = handles.ingress.borrow().responses.clone();
        let instances = handles.resource_usage(None, MEASURE_TIME).await;
        handles.usage_records.history.send_modify(|history| history.record(end_ms, &instances, &ports));
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::ingress_status::Traffic;

    const START_MS: u64 = 1_800_000_000_000;

    fn at(period: u64) -> u64 {
        START_MS + period * HISTORY_PERIOD_MS
    }

    /// An instance that has used half a core since the start.
    fn instance(id: &str, generation: u64, period: u64) -> MeasuredUsage {
        let clock_us = period * HISTORY_PERIOD_MS * 1000;
        MeasuredUsage {
            instance: id.to_owned(),
            generation,
            cpu_us: Some(clock_us / 2),
            memory_bytes: Some(100),
            data_bytes: Some(7),
            clock_us,
            ..Default::default()
        }
    }

    #[test]
    fn instances_and_ports_add_up_and_a_new_instance_has_no_cpu_usage_yet() {
        let recent =
            Traffic { period: Duration::from_secs(30), responses: 9, errors: 1, ..Default::default() };
        let port = ResponseCounts { service: "web".into(), port: "http".into(), by_class: [0; 5], recent };
        let mut history = UsageHistory::default();

        history.record(at(1), &[instance("web/0", 1, 1), instance("web/1", 2, 1)], &[]);
        history.record(at(2), &[instance("web/0", 1, 2), instance("web/1", 3, 2)], &[port.clone(), port]);

        let first =
            UsagePoint { time_ms: at(1), memory_bytes: Some(200), data_bytes: Some(7), ..Default::default() };
        let second =
            UsagePoint { time_ms: at(2), cpu_millis: Some(500), responses: Some(18), errors: 2, ..first };
        assert_eq!(history.of("web"), [first, second]);
    }

    #[test]
    fn the_history_is_bounded_in_time_and_in_services() {
        let mut history = UsageHistory::default();
        let many: Vec<_> = (0..=MAX_SERVICES).map(|number| instance(&format!("s{number}/0"), 1, 0)).collect();
        history.record(at(0), &many, &[]);
        assert_eq!(history.services.len(), MAX_SERVICES);

        for period in 1..500 {
            history.record(at(period), &[instance("web/0", 1, period)], &[]);
        }
        assert_eq!(history.services.len(), 1);
        assert_eq!(u64::try_from(history.of("web").len()), Ok(HISTORY_POINTS));

        history.record(at(450), &[instance("web/0", 1, 500)], &[]);
        assert!(history.of("web").is_sorted_by(|a, b| a.time_ms < b.time_ms), "the clock was set back");
    }
}
