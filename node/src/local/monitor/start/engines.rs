//! The probes `docker` and `podman`: one test container for each engine that a service may need on this host.

use std::collections::BTreeMap;
use std::time::Duration;

use muster_base::clock;
use muster_base::probes::{Failures, MAX_AGE, Recorder};
use muster_core::id::ServiceName;
use muster_core::probe::{Outcome, Probe, kind};
use muster_core::problem::{self, Problem};
use muster_core::spec::driver::container::Engine as Wanted;
use muster_runners::container::probe::{self, Answer, Findings, Request, Unknown};
use muster_runners::engine::{Engine, Kind};
use tokio::sync::watch;
use tokio::time::{Instant, sleep, sleep_until};

use super::demand::{Demand, blocked};
use crate::local::monitor::{Monitor, TICK};

/// The interval between two test containers. `check` must show a new fault within a minute, which includes its confirmation.
const INTERVAL: Duration = Duration::from_secs(30);
/// The pause after a change of the services, in which their own containers start.
const SETTLE_TIME: Duration = Duration::from_secs(5);
/// After a slow probe, the next one waits at least this many times as long, which limits its share of a busy host.
const PAUSE_FACTOR: u32 = 2;
/// The number of probes that follow each other quickly while their failures differ, and so are not confirmed.
const MAX_REPETITIONS: u32 = 6;

/// The services that would not work with one engine, each with the cause.
pub(super) type EngineFailures = BTreeMap<ServiceName, String>;

/// Turns the answers of single probes into findings that change rarely.
#[derive(Default)]
struct History {
    /// The confirmed findings, and when they were last seen.
    known: Option<(Findings, Instant)>,
    /// Those of the latest probe that had any.
    latest: Findings,
    failures: Failures,
    /// The number of answers since the last confirmed one.
    unconfirmed: u32,
    timeouts: Failures,
    is_hung: bool,
}

/// An engine's error names the container, so it differs each time.
fn are_alike(one: &Findings, other: &Findings) -> bool {
    let step = |findings: &Findings| findings.failure.as_ref().map(|(step, _)| *step);
    step(one) == step(other) && one.blocked_ports == other.blocked_ports
}

impl History {
    /// Returns whether the probe is to be repeated soon, to confirm the answer.
    fn note(&mut self, answer: Answer) -> bool {
        self.is_hung = self.timeouts.confirm(matches!(answer, Err(Unknown::TimedOut)), Duration::ZERO);
        let Ok(findings) = answer else { return false };
        let now = clock::monotonic();
        if !are_alike(&self.latest, &findings) {
            self.latest = findings;
            self.failures = Failures::default();
        }
        let has_failed = self.latest != Findings::default();
        if has_failed && !self.failures.confirm(true, Duration::ZERO) {
            self.unconfirmed = self.unconfirmed.saturating_add(1);
            return self.unconfirmed <= MAX_REPETITIONS;
        }
        self.known = Some((self.latest.clone(), now));
        self.unconfirmed = 0;
        false
    }

    fn expiry(&self) -> Option<Instant> {
        self.known.as_ref().map(|(_, at)| *at + MAX_AGE).filter(|expiry| clock::monotonic() < *expiry)
    }

    fn recent(&self) -> Option<&Findings> {
        self.expiry().and(self.known.as_ref()).map(|(findings, _)| findings)
    }
}

/// The probes of one engine.
struct Prober<'a> {
    monitor: &'a Monitor,
    kind: Kind,
    unfit: &'a watch::Sender<EngineFailures>,
    recorder: Recorder,
    history: History,
    /// The needs that the engine serves.
    demand: Demand,
}

impl Monitor {
    /// Never returns.
    pub(super) async fn probe_engine(
        &self,
        kind: Kind,
        mut all: watch::Receiver<Demand>,
        unfit: &watch::Sender<EngineFailures>,
    ) {
        let recorder = Recorder::new(&self.components.probes);
        let history = History::default();
        let mut prober = Prober { monitor: self, kind, unfit, recorder, history, demand: Demand::default() };
        let mut probed: Option<(Engine, Request)> = None;
        let mut due = clock::monotonic();
        loop {
            let current = all.borrow_and_update().clone();
            let found = if self.agent.has_processes() { find(kind, &current.engines()).await } else { None };
            prober.demand = found.as_ref().map(|(_, wanted)| current.for_engines(wanted)).unwrap_or_default();
            let next = found.map(|(engine, _)| engine).zip(prober.demand.request());
            let is_new = next.as_ref().map(|(_, it)| it) != probed.as_ref().map(|(_, it)| it);
            match next {
                Some((engine, request)) if is_new || clock::monotonic() >= due => {
                    due = prober.run(&request).await;
                    probed = Some((engine, request));
                }
                Some(_) => {}
                None => {
                    prober.history = History::default();
                    due = clock::monotonic() + INTERVAL;
                    prober.publish();
                    if let Some((engine, _)) = probed.take()
                        && let Err(error) = probe::clean_up(&engine).await
                    {
                        tracing::debug!(%error, "the image of the container probe was not removed");
                    }
                }
            }
            let wait = async {
                tokio::select! {
                    () = sleep_until(due) => {}
                    Ok(()) = all.changed() => sleep(SETTLE_TIME).await,
                }
            };
            prober.publish_during(wait).await;
        }
    }
}

/// The engine of this kind, and those of the settings that select it. The checks of images report one that does not respond.
async fn find(kind: Kind, settings: &[Wanted]) -> Option<(Engine, Vec<Wanted>)> {
    let mut found = None;
    let mut selecting = Vec::new();
    for wanted in settings {
        if let Some(engine) = Engine::find(*wanted).await.ok().filter(|engine| engine.kind == kind) {
            found = Some(engine);
            selecting.push(*wanted);
        }
    }
    Some((found?, selecting))
}

impl Prober<'_> {
    /// Runs one probe, and returns when the next is due.
    async fn run(&mut self, request: &Request) -> Instant {
        let begun = clock::monotonic();
        let agent = &self.monitor.agent;
        let kind = self.kind;
        let answer = self.publish_during(agent.probe_container(kind, request)).await;
        tracing::debug!(engine = kind.name(), ?answer, "the container probe has ended");
        let is_unconfirmed = self.history.note(answer);
        let now = clock::monotonic();
        if is_unconfirmed {
            now + TICK
        } else {
            (begun + INTERVAL).max(now + ((now - begun) * PAUSE_FACTOR).min(INTERVAL))
        }
    }

    /// Publishes the findings, and withdraws them if they become too old before `work` ends.
    async fn publish_during<T>(&mut self, work: impl Future<Output = T>) -> T {
        let mut work = std::pin::pin!(work);
        loop {
            let expiry = self.history.expiry();
            self.publish();
            let Some(expiry) = expiry else { return work.await };
            if let Ok(result) = tokio::time::timeout_at(expiry, &mut work).await {
                return result;
            }
        }
    }

    fn publish(&mut self) {
        let node = &self.monitor.name;
        let name = self.kind.name();
        let (probe, component) = match self.kind {
            Kind::Podman => (kind::PODMAN, "Podman probe"),
            Kind::Docker => (kind::DOCKER, "Docker probe"),
        };
        let findings = self.history.recent();
        let unfit = findings.map(|findings| self.demand.failures(self.kind, findings)).unwrap_or_default();
        let mut problems = Vec::new();
        if let Some((service, cause)) = unfit.first_key_value() {
            let others = if unfit.len() > 1 { " and others" } else { "" };
            let message =
                format!("service {service}{others} would not work after a start on {node}: {cause}");
            problems.push(Problem::new(problem::kind::CONTAINER_PROBE, message));
        } else if let Some(port) = findings.and_then(|findings| self.isolation(findings)) {
            let message =
                format!("on {node}, {}, if a container needs a published port", blocked(self.kind, port));
            problems.push(Problem::new(problem::kind::CONTAINERS_ISOLATED, message));
        }
        if self.history.is_hung {
            let message = format!(
                "the test container of {name} on {node} keeps timing out, so it is unknown whether containers could start \
                 there; check the host's load, and restart the engine"
            );
            problems.push(Problem::new(problem::kind::NOT_INSPECTED, message));
        }
        // After a failed step that no service needs, the later steps have not been tested.
        let passed = findings.filter(|findings| findings.failure.is_none()).map(|_| Outcome::Passed);
        let outcome = unfit.values().next().cloned().map(Outcome::failed).or(passed);
        self.recorder.replace(outcome.map(|outcome| (Probe::of_host(probe), outcome)));
        self.monitor.components.set(component, problems);
        self.unfit.send_if_modified(|known| std::mem::replace(known, unfit) != *known);
    }

    /// Returns a blocked port if all are. A firewall that admits some of them was configured for containers.
    fn isolation(&self, findings: &Findings) -> Option<u16> {
        let tested = self.demand.request()?.host_ports;
        if tested.is_subset(&findings.blocked_ports) { tested.first().copied() } else { None }
    }
}

#[cfg(test)]
mod tests {
    use muster_runners::container::probe::Step;

    use super::*;

    fn refusal(error: &str) -> Findings {
        Findings { failure: Some((Step::Publish, error.to_owned())), ..Findings::default() }
    }

    #[tokio::test(start_paused = true)]
    async fn only_a_repeated_failure_counts_and_it_keeps_its_first_error() {
        let (mut history, passed) = (History::default(), Findings::default());
        for findings in
            [passed.clone(), refusal("a"), refusal("b"), passed.clone(), refusal("c"), refusal("d")]
        {
            history.note(Ok(findings));
            assert_eq!(history.recent(), Some(&passed));
        }
        for error in ["e", "f"] {
            assert!(!history.note(Ok(refusal(error))));
            assert_eq!(history.recent(), Some(&refusal("c")));
        }
        history.note(Ok(passed.clone()));
        assert_eq!(history.recent(), Some(&passed));
    }

    #[tokio::test(start_paused = true)]
    async fn timeouts_make_the_outcome_unknown() {
        let mut history = History::default();
        history.note(Ok(Findings::default()));
        for is_hung in [false, false, true] {
            tokio::time::advance(probe::TIME_LIMIT).await;
            history.note(Err(Unknown::TimedOut));
            assert_eq!((history.recent(), history.is_hung), (None, is_hung));
        }
    }
}
