//! Decides when a runner's reports are forwarded. A failover takes a standby through several states within milliseconds, and
//! recording each of them would delay the one that the election waits for.

use std::time::Duration;

use muster_core::promotion::{Activity, Data, Position, Report};
use tokio::time::Instant;

/// Positions and other details on which no decision depends are recorded at most this often.
const DETAIL_INTERVAL: Duration = Duration::from_secs(2);
/// An intermediate state is forwarded only once it has lasted this long.
const INTERMEDIATE_TIME: Duration = Duration::from_millis(400);

/// The reports of one connection.
pub(super) struct Reports {
    latest: Option<Report>,
    /// When the activity last changed.
    changed: Instant,
    /// When the instance last stopped being a streaming standby or the primary.
    unsteady_since: Instant,
    /// The report that the reconciler has.
    on_host: Option<Report>,
    /// The report that is being submitted.
    in_flight: Option<Report>,
    details_due: Instant,
}

fn is_steady(report: &Report) -> bool {
    matches!(report.activity, Activity::Streaming | Activity::Primary)
}

impl Reports {
    pub fn new(now: Instant) -> Self {
        Self {
            latest: None,
            changed: now,
            unsteady_since: now,
            on_host: None,
            in_flight: None,
            details_due: now,
        }
    }

    pub fn latest(&self) -> Option<&Report> {
        self.latest.as_ref()
    }

    pub fn receive(&mut self, report: Report, now: Instant) {
        if let Some(old) = self.latest.as_ref().filter(|old| old.activity != report.activity) {
            self.changed = now;
            if is_steady(old) {
                self.unsteady_since = now;
            }
        }
        self.latest = Some(report);
    }

    /// When a report that is being held back becomes due.
    pub fn wake(&self, now: Instant) -> Option<Instant> {
        [self.changed, self.unsteady_since]
            .map(|since| since + INTERMEDIATE_TIME)
            .into_iter()
            .filter(|at| *at > now)
            .min()
    }

    /// The report that the reconciler should get now.
    pub fn take_for_host(&mut self, now: Instant) -> Option<Report> {
        let report = self.latest.as_ref().filter(|report| self.on_host.as_ref() != Some(report))?;
        let was_streaming = self.on_host.as_ref().is_some_and(|old| old.activity == Activity::Streaming);
        if was_streaming && !is_steady(report) && now < self.unsteady_since + INTERMEDIATE_TIME {
            return None;
        }
        self.on_host = Some(report.clone());
        self.on_host.clone()
    }

    /// The report that should be submitted now. It replaces a submission in flight, which may be waiting for a lost leader;
    /// if both are applied in the wrong order, the newer one is submitted again.
    pub fn take_for_state(
        &mut self,
        recorded: &Report,
        barrier: Option<Position>,
        now: Instant,
    ) -> Option<Report> {
        let old = self.in_flight.as_ref().unwrap_or(recorded);
        let report = self.latest.as_ref().filter(|report| *report != old)?;
        // The first barrier follows a promotion within milliseconds, and clients wait for its entry.
        let lacks_barrier = report.activity == Activity::Primary && report.barrier.is_none();
        let is_intermediate = (lacks_barrier
            || matches!(report.activity, Activity::Starting | Activity::Connecting | Activity::Promoting))
            && (report.run, report.copy, report.data) == (old.run, old.copy, old.data)
            && now < self.changed + INTERMEDIATE_TIME;
        let is_due = report.is_urgent(old, barrier) || (self.in_flight.is_none() && now >= self.details_due);
        if is_intermediate || !is_due || (report.data == Data::Unknown && report.problem.is_none()) {
            return None;
        }
        self.in_flight = Some(report.clone());
        self.details_due = now + DETAIL_INTERVAL;
        self.in_flight.clone()
    }

    /// The submission has been applied, or has failed.
    pub fn finish_submission(&mut self) {
        self.in_flight = None;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn report(activity: Activity, offset: u64) -> Report {
        let position = Some(Position { timeline: 2, offset });
        Report { run: 1, copy: 1, data: Data::Present, activity, timeline: 2, position, ..Report::default() }
    }

    #[tokio::test]
    async fn a_response_does_not_wait_for_intermediate_states() {
        let (now, streaming) = (muster_base::clock::monotonic(), report(Activity::Streaming, 1));
        let mut reports = Reports::new(now);
        reports.receive(report(Activity::Streaming, 2), now);
        assert!(
            reports.take_for_host(now).is_some() && reports.take_for_state(&streaming, None, now).is_some()
        );
        reports.receive(report(Activity::Starting, 2), now);
        assert_eq!((reports.take_for_host(now), reports.take_for_state(&streaming, None, now)), (None, None));
        let response = report(Activity::Detached, 2);
        reports.receive(response.clone(), now);
        assert_eq!(reports.take_for_state(&streaming, None, now), Some(response.clone()));
        assert_eq!(reports.take_for_state(&streaming, None, now), None, "it is in flight");
        assert_eq!(reports.take_for_host(reports.wake(now).unwrap()), Some(response));
    }

    #[tokio::test]
    async fn a_promotion_is_recorded_with_its_barrier() {
        let (now, response) = (muster_base::clock::monotonic(), report(Activity::Detached, 1));
        let mut reports = Reports::new(now);
        let primary = report(Activity::Primary, 1);
        reports.receive(primary.clone(), now);
        assert_eq!(reports.take_for_state(&response, None, now), None);
        reports.receive(Report { barrier: primary.position.map(|at| (1, at)), ..primary }, now);
        assert!(reports.take_for_state(&response, None, now).is_some());
    }

    #[tokio::test]
    async fn a_lasting_disconnection_and_a_reached_barrier_are_recorded() {
        let (now, streaming) = (muster_base::clock::monotonic(), report(Activity::Streaming, 1));
        let mut reports = Reports::new(now);
        reports.receive(report(Activity::Streaming, 2), now);
        reports.take_for_state(&streaming, None, now).unwrap();
        reports.finish_submission();
        reports.receive(report(Activity::Streaming, 3), now);
        assert_eq!(reports.take_for_state(&streaming, None, now), None);
        assert!(reports.take_for_state(&streaming, Some(Position { timeline: 2, offset: 3 }), now).is_some());
        reports.receive(report(Activity::Connecting, 3), now);
        assert!(reports.take_for_state(&streaming, None, reports.wake(now).unwrap()).is_some());
    }
}
