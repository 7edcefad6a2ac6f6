//! Health checks: one watcher for each running task that has a check. A watcher reports only changes; the life cycle
//! decides how to react.

mod http;
mod listeners;
mod overdue;
mod probe;
mod target;

use std::collections::HashMap;
use std::sync::Arc;
use std::time::Duration;

use muster_core::scheduler::span;
use muster_core::spec::task::DEFAULT_START_TIMEOUT;
use muster_core::spec::{Check, HealthSpec, TaskSpec};
use tokio::sync::{mpsc, watch};
use tokio::task::AbortHandle;
use tokio::time::Instant;

use self::listeners::Listeners;
use self::overdue::OverdueRequests;
use self::probe::{Cause, Health};
pub use self::target::Target;
use crate::driver::{Driver, TaskId};
use muster_base::clock;

/// The initial check interval until a task is first healthy, so that a successful start is detected quickly.
const STARTUP_PACE: Duration = Duration::from_millis(50);
/// Right after the start, the interval is the elapsed time divided by the first value, and at least the second value. The next
/// task is waiting for the result.
const EAGER: (u32, Duration) = (4, Duration::from_millis(4));
/// The initial interval for command checks, each of which starts a process.
const STARTUP_PACE_EXEC: Duration = Duration::from_millis(250);
/// How long the short initial interval applies. A task that starts more slowly gains little from it.
const STARTUP_PACE_FOR: Duration = Duration::from_secs(10);
/// A start that takes longer than this is reported, with the reason.
const SLOW_AFTER: Duration = Duration::from_secs(1);

/// A change of a task's health.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct HealthReport {
    pub id: TaskId,
    /// The run of the task, as given to [`HealthChecks::watch`].
    pub run: u64,
    pub verdict: Verdict,
}

/// The combined result of a task's health checks.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Verdict {
    Healthy,
    /// The task is still starting, and is not healthy yet for this reason.
    NotYet(String),
    /// The task is unhealthy, or did not become healthy in time, for this reason.
    Unhealthy(String),
    /// Precedes `Unhealthy` if the voters have stopped answering this host, whose lease lasts for this much longer.
    CutOff(Duration),
}

/// The watchers of all tasks of this host.
pub struct HealthChecks {
    driver: Arc<dyn Driver>,
    reports: mpsc::Sender<HealthReport>,
    watchers: HashMap<TaskId, Watched>,
}

struct Watched {
    run: u64,
    spec: HealthSpec,
    target: Target,
    task: AbortHandle,
    is_suspended: watch::Sender<bool>,
}

impl Drop for Watched {
    fn drop(&mut self) {
        self.task.abort();
    }
}

impl HealthChecks {
    /// Creates an empty set of watchers that sends changes to `reports`.
    #[must_use]
    pub fn new(driver: Arc<dyn Driver>, reports: mpsc::Sender<HealthReport>) -> Self {
        Self { driver, reports, watchers: HashMap::new() }
    }

    /// The health check of a task. With `None`, a running task counts as healthy.
    #[must_use]
    pub fn spec_of(&self, task: &TaskSpec) -> Option<HealthSpec> {
        self.driver.health(task)
    }

    /// Watches this run of a task, unless it is already watched with the same spec. `was_healthy` is its last verdict, or
    /// `None` while it is starting.
    pub fn watch(
        &mut self,
        id: &TaskId,
        run: u64,
        spec: &HealthSpec,
        target: &Target,
        was_healthy: Option<bool>,
    ) {
        if self.watchers.get(id).is_some_and(|w| w.run == run && w.spec == *spec && w.target == *target) {
            return;
        }
        let watcher = Watcher {
            id: id.clone(),
            run,
            spec: spec.clone(),
            target: target.clone(),
            was_healthy,
            driver: Arc::clone(&self.driver),
            reports: self.reports.clone(),
        };
        let (is_suspended, suspensions) = watch::channel(false);
        let task = tokio::spawn(watcher.run(suspensions)).abort_handle();
        self.watchers.insert(
            id.clone(),
            Watched { run, spec: spec.clone(), target: target.clone(), task, is_suspended },
        );
    }

    /// Interrupts or continues the checks of a task. A check in progress is discarded, and the time does not count.
    pub fn set_suspended(&self, id: &TaskId, is_suspended: bool) {
        if let Some(watched) = self.watchers.get(id) {
            watched.is_suspended.send_if_modified(|old| std::mem::replace(old, is_suspended) != is_suspended);
        }
    }

    /// Stops watching a task.
    pub fn forget(&mut self, id: &TaskId) {
        self.watchers.remove(id);
    }
}

struct Watcher {
    id: TaskId,
    run: u64,
    spec: HealthSpec,
    target: Target,
    was_healthy: Option<bool>,
    driver: Arc<dyn Driver>,
    reports: mpsc::Sender<HealthReport>,
}

impl Watcher {
    async fn run(self, mut is_suspended: watch::Receiver<bool>) {
        let mut tally = Tally::new(&self.spec, self.was_healthy, clock::monotonic());
        let mut due = None;
        let mut overdue = OverdueRequests::default();
        let mut listeners = Listeners::new(clock::monotonic());
        loop {
            let checked = tokio::select! {
                biased;
                changed = is_suspended.changed() => if changed.is_ok() { None } else { return },
                checked = self.check_at(due, &mut overdue) => Some(checked),
            };
            let Some((began, mut result)) = checked else {
                let since = clock::monotonic();
                if is_suspended.wait_for(|is_suspended| !is_suspended).await.is_err() {
                    return;
                }
                let now = clock::monotonic();
                tally.exclude(now - since);
                overdue = OverdueRequests::default();
                // A virtual IP is restored shortly after the resume.
                due = Some(now + tally.pace(now));
                continue;
            };
            // The verdict about a running task must not wait for a search.
            if let Some(Err(failure)) = &mut result
                && tally.healthy.is_none()
            {
                listeners.explain(failure, self.target.owner, &self.id, self.driver.as_ref()).await;
            }
            if let Some(verdict) = result.and_then(|health| tally.count(health, clock::monotonic())) {
                let is_failure = matches!(verdict, Verdict::Unhealthy(_));
                let lease_left = if is_failure { self.driver.unrenewed_lease().await } else { None };
                for verdict in lease_left.map(Verdict::CutOff).into_iter().chain([verdict]) {
                    let report = HealthReport { id: self.id.clone(), run: self.run, verdict };
                    if self.reports.send(report).await.is_err() {
                        return;
                    }
                }
            }
            due = Some(began + tally.pace(began));
        }
    }

    /// Runs one check, immediately unless `due` is given. Returns when it began, and its result.
    async fn check_at(
        &self,
        due: Option<Instant>,
        overdue: &mut OverdueRequests,
    ) -> (Instant, Option<Health>) {
        if let Some(due) = due {
            tokio::time::sleep_until(due).await;
        }
        let began = clock::monotonic();
        (began, probe::probe(&self.spec, &self.target, &self.id, self.driver.as_ref(), overdue).await)
    }
}

/// Turns check results into verdicts. Before the first success, failures are tolerated until the time allowed for the start has
/// elapsed.
struct Tally<'a> {
    spec: &'a HealthSpec,
    healthy: Option<bool>,
    failures: u32,
    began: Instant,
    /// The earliest time of the next report about a slow start, the pause after that report, and the last reported reason.
    report_at: Instant,
    report_pause: Duration,
    last_reported: Option<String>,
}

impl<'a> Tally<'a> {
    fn new(spec: &'a HealthSpec, was_healthy: Option<bool>, now: Instant) -> Self {
        Self {
            spec,
            healthy: was_healthy,
            failures: 0,
            began: now,
            report_at: now + SLOW_AFTER,
            report_pause: SLOW_AFTER,
            last_reported: None,
        }
    }

    /// Excludes a suspension from the start. Failures are forgotten, because the last may have been caused by the freeze.
    fn exclude(&mut self, duration: Duration) {
        self.began += duration;
        self.report_at += duration;
        self.failures = 0;
    }

    fn count(&mut self, result: Health, now: Instant) -> Option<Verdict> {
        let why = match result {
            Ok(()) => {
                self.failures = 0;
                return (self.healthy.replace(true) != Some(true)).then_some(Verdict::Healthy);
            }
            // A task that has been healthy works, although it limits Muster's requests.
            Err(failure) if failure.cause == Cause::RateLimit && self.healthy.is_some() => return None,
            Err(failure) => failure.why,
        };
        if self.healthy.is_none() {
            let limit = self.spec.start_timeout.unwrap_or(DEFAULT_START_TIMEOUT);
            if now - self.began < limit {
                return self.not_yet(why, now);
            }
            self.healthy = Some(false);
            return Some(Verdict::Unhealthy(format!("did not become healthy within {}; {why}", span(limit))));
        }
        self.failures = self.failures.saturating_add(1);
        let is_verdict = self.failures >= self.spec.failures && self.healthy != Some(false);
        is_verdict.then(|| {
            self.healthy = Some(false);
            Verdict::Unhealthy(why)
        })
    }

    /// Each report is an entry in the Raft log, so the pause between reports doubles.
    fn not_yet(&mut self, why: String, now: Instant) -> Option<Verdict> {
        if now < self.report_at || self.last_reported.as_ref() == Some(&why) {
            return None;
        }
        self.report_pause *= 2;
        self.report_at = now + self.report_pause;
        self.last_reported = Some(why.clone());
        Some(Verdict::NotYet(why))
    }

    fn pace(&self, now: Instant) -> Duration {
        let startup = match self.spec.check {
            Check::Tcp(_) | Check::Http(_) | Check::Path(_) | Check::Notify => {
                ((now - self.began) / EAGER.0).clamp(EAGER.1, STARTUP_PACE)
            }
            Check::Exec(_) => STARTUP_PACE_EXEC,
        };
        let is_quick = self.healthy.is_none() && now - self.began < STARTUP_PACE_FOR;
        if is_quick { startup.min(self.spec.interval) } else { self.spec.interval }
    }
}

#[cfg(test)]
pub(super) mod tests {
    use std::sync::atomic::{AtomicU32, Ordering};

    use futures::future::BoxFuture;
    use muster_core::id::{ServiceName, SlotId, TaskName};
    use muster_guard::protocol::ExitHow;

    use super::*;
    use crate::driver::{DriverError, StartOrder};

    fn spec() -> HealthSpec {
        HealthSpec {
            check: Check::Tcp("127.0.0.1:1".to_owned()),
            interval: Duration::from_secs(1),
            timeout: Duration::from_secs(1),
            failures: 3,
            start_timeout: Some(Duration::from_secs(60)),
            restart_after: None,
        }
    }

    fn bad() -> Health {
        Err("refused".to_owned().into())
    }

    #[test]
    fn slow_start_is_reported_with_backoff_until_its_timeout() {
        let spec = spec();
        let begin = Instant::now();
        let mut tally = Tally::new(&spec, None, begin);
        let pace_ms = |ms| tally.pace(begin + Duration::from_millis(ms)).as_millis();
        assert_eq!([0, 40, 200, 900].map(pace_ms), [4, 10, 50, 50]);
        let (mut now, mut reported_at) = (begin + STARTUP_PACE * EAGER.0, Vec::new());
        loop {
            let why = format!("refused {}", (now - begin).as_millis());
            if let Some(verdict) = tally.count(Err(why.into()), now) {
                reported_at.push((now - begin).as_secs());
                if let Verdict::Unhealthy(why) = verdict {
                    assert_eq!(why, "did not become healthy within 60 s; refused 60000");
                    break;
                }
            }
            now += tally.pace(now);
        }
        assert_eq!(reported_at, [1, 3, 7, 15, 31, 60]);
        assert_eq!(tally.pace(now), spec.interval);
    }

    #[test]
    fn repeated_failure_cause_is_reported_once() {
        let spec = spec();
        let begin = Instant::now();
        let mut tally = Tally::new(&spec, None, begin);
        let reports =
            (0..50).filter(|s| tally.count(bad(), begin + Duration::from_secs(*s)).is_some()).count();
        assert_eq!(reports, 1);
    }

    #[test]
    fn failures_in_a_row_count_and_one_success_clears_them() {
        let spec = spec();
        let now = Instant::now();
        let mut tally = Tally::new(&spec, None, now);
        assert_eq!(tally.count(Ok(()), now), Some(Verdict::Healthy));
        assert_eq!(tally.pace(now), spec.interval);
        assert_eq!(tally.count(bad(), now), None);
        assert_eq!(tally.count(bad(), now), None);
        assert_eq!(tally.count(Ok(()), now), None);
        assert_eq!(tally.count(bad(), now), None);
        assert_eq!(tally.count(bad(), now), None);
        assert_eq!(tally.count(bad(), now), Some(Verdict::Unhealthy("refused".to_owned())));
        assert_eq!(tally.count(bad(), now), None, "told once");
        assert_eq!(tally.count(Ok(()), now), Some(Verdict::Healthy));
    }

    #[test]
    fn a_rate_limit_fails_only_a_start() {
        let spec = spec();
        let now = Instant::now();
        let limited = || Err(probe::Failure { why: "status 429".to_owned(), cause: Cause::RateLimit });
        let mut running = Tally::new(&spec, Some(true), now);
        assert!((0..9).all(|_| running.count(limited(), now).is_none()));

        let verdict = Tally::new(&spec, None, now).count(limited(), now + DEFAULT_START_TIMEOUT);
        assert!(matches!(verdict, Some(Verdict::Unhealthy(_))));
    }

    #[test]
    fn adopted_healthy_task_gets_no_startup_grace() {
        let spec = spec();
        let now = Instant::now();
        let mut tally = Tally::new(&spec, Some(true), now);
        let verdicts: Vec<_> = (0..3).filter_map(|_| tally.count(bad(), now)).collect();
        assert_eq!(verdicts, [Verdict::Unhealthy("refused".to_owned())]);
    }

    #[test]
    fn a_suspension_counts_neither_against_the_start_nor_as_a_failure() {
        let (spec, begin) = (spec(), Instant::now());
        let at = |seconds| begin + Duration::from_secs(seconds);
        let mut tally = Tally::new(&spec, None, begin);
        tally.exclude(Duration::from_secs(50));
        assert!(matches!(tally.count(bad(), at(109)), Some(Verdict::NotYet(_))));
        assert!(matches!(tally.count(bad(), at(110)), Some(Verdict::Unhealthy(_))));
        let mut tally = Tally::new(&spec, Some(true), begin);
        for _ in 0..2 {
            assert_eq!([1, 2].map(|seconds| tally.count(bad(), at(seconds))), [None, None]);
            tally.exclude(Duration::ZERO);
        }
    }

    /// A driver that counts check commands, all of which succeed.
    #[derive(Default)]
    pub struct Checks(AtomicU32);

    impl Driver for Checks {
        fn start(&self, _: StartOrder) -> BoxFuture<'_, Result<(), DriverError>> {
            Box::pin(std::future::ready(Err(DriverError::NotRunning)))
        }

        fn stop(&self, _: TaskId, _: Duration) -> BoxFuture<'_, Result<(), DriverError>> {
            Box::pin(std::future::ready(Err(DriverError::NotRunning)))
        }

        fn kill(&self, _: TaskId) -> BoxFuture<'_, Result<(), DriverError>> {
            Box::pin(std::future::ready(Err(DriverError::NotRunning)))
        }

        fn check(
            &self,
            _: TaskId,
            _: Vec<String>,
            _: Duration,
        ) -> BoxFuture<'_, Result<Option<ExitHow>, DriverError>> {
            self.0.fetch_add(1, Ordering::Relaxed);
            Box::pin(std::future::ready(Ok(Some(ExitHow::Code(0)))))
        }

        fn is_ready(&self, _: TaskId) -> BoxFuture<'_, Result<bool, DriverError>> {
            Box::pin(std::future::ready(Err(DriverError::NotRunning)))
        }
    }

    pub(super) fn task() -> TaskId {
        let slot = SlotId { service: ServiceName::new("db").unwrap(), index: 0 };
        TaskId { slot, task: TaskName::new("server").unwrap() }
    }

    #[tokio::test(start_paused = true)]
    async fn one_watcher_checks_a_run_of_a_task_and_ends_with_it() {
        let spec = HealthSpec { check: Check::Exec(vec!["true".to_owned()]), ..spec() };
        let (driver, (sender, mut reports)) = (Arc::new(Checks::default()), mpsc::channel(9));
        let mut checks = HealthChecks::new(Arc::clone(&driver) as Arc<dyn Driver>, sender);
        let ten_seconds = async || {
            let before = driver.0.load(Ordering::Relaxed);
            tokio::time::sleep(Duration::from_millis(9900)).await;
            driver.0.load(Ordering::Relaxed) - before
        };
        checks.watch(&task(), 1, &spec, &Target::default(), Some(true));
        assert_eq!(ten_seconds().await, 10);
        checks.watch(&task(), 1, &spec, &Target::default(), Some(true));
        assert_eq!(ten_seconds().await, 10, "it is watched already");
        checks.watch(&task(), 2, &spec, &Target::default(), None);
        assert_eq!(ten_seconds().await, 10);
        let run = reports.try_recv().map(|report| report.run);
        assert_eq!(run, Ok(2), "what it says is about the new run");
        let slower = HealthSpec { interval: Duration::from_secs(5), ..spec };
        checks.watch(&task(), 2, &slower, &Target::default(), Some(true));
        assert_eq!(ten_seconds().await, 2);
        checks.forget(&task());
        assert_eq!(ten_seconds().await, 0);
    }
}
