//! Writes the agent's observations to the replicated state. Nothing waits for a report. The newest report for each
//! instance wins, and is retried until the cluster accepts it or it becomes obsolete.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use futures::StreamExt;
use futures::stream::FuturesUnordered;
use muster_core::command::{Command, Observation, StopCause, Stopped};
use muster_core::id::SlotId;
use muster_core::state::job::RunResult;
use muster_core::state::slot::InstanceState;
use tokio::sync::Notify;

use muster_base::submit::{Submit, SubmitError};

/// The maximum number of reports in flight: enough to report a whole failover in a few rounds, without overloading the leader.
const IN_FLIGHT_MAX: usize = 16;
const RETRY_PAUSE: Duration = Duration::from_millis(200);

/// A report to the cluster about an instance.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Report {
    /// Its current status.
    Observed(Observation),
    /// It has stopped on this node, and the guard has recorded that permanently.
    Stopped(Stopped),
    /// It was the primary of a promotable service, and has exited.
    PrimaryExited(SlotId, Box<Command>),
}

impl Report {
    fn key(&self) -> Key {
        match self {
            Self::Observed(observation) => (Kind::Observed, observation.slot.clone()),
            Self::Stopped(stopped) => (Kind::Stopped, stopped.slot.clone()),
            Self::PrimaryExited(slot, _) => (Kind::PrimaryExited, slot.clone()),
        }
    }

    /// Writes the change to the agent's log.
    fn log(&self) {
        let (instance, generation, state, reason) = match self {
            Self::Observed(seen) => (&seen.slot, seen.generation, seen.state, seen.message.as_deref()),
            Self::Stopped(Stopped { slot, generation, why, .. }) => match why {
                StopCause::Revoked => (slot, *generation, InstanceState::Stopped, None),
                StopCause::Finished(result) if result.message.is_empty() => {
                    (slot, *generation, InstanceState::Stopped, None)
                }
                StopCause::Killed { message } => {
                    (slot, *generation, InstanceState::Stopped, Some(message.as_str()))
                }
                StopCause::Failed { message, .. } | StopCause::Finished(RunResult { message, .. }) => {
                    (slot, *generation, InstanceState::Failed, Some(message.as_str()))
                }
            },
            Self::PrimaryExited(instance, _) => return tracing::info!(%instance, "the primary has exited"),
        };
        let is_fault = matches!(state, InstanceState::Failed | InstanceState::Unhealthy);
        let generation = generation.0;
        let state = state.as_str();
        if is_fault {
            tracing::warn!(%instance, generation, state, reason, "the state of an instance has changed");
        } else {
            tracing::info!(%instance, generation, state, reason, "the state of an instance has changed");
        }
    }

    fn command(&self) -> Command {
        match self {
            Self::Observed(observation) => Command::Observe(observation.clone()),
            Self::Stopped(stopped) => Command::Stopped(stopped.clone()),
            Self::PrimaryExited(_, command) => (**command).clone(),
        }
    }
}

/// In order of priority: a report that an instance has stopped lets its successor start elsewhere.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Kind {
    PrimaryExited,
    Stopped,
    Observed,
}

type Key = (Kind, SlotId);

#[derive(Default)]
struct Entry {
    /// The newest unsent report. It replaces an older one of the same kind and slot: a placement that is newer than a stopped one
    /// exists only once the cluster has released the stopped one.
    queued: Option<Report>,
    under_way: bool,
}

#[derive(Default)]
struct Shared {
    entries: Mutex<BTreeMap<Key, Entry>>,
    wake: Notify,
}

impl Shared {
    fn entries(&self) -> MutexGuard<'_, BTreeMap<Key, Entry>> {
        self.entries.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Takes a queued report for a slot that has no report of the same kind in flight.
    fn take(&self) -> Option<Report> {
        let mut entries = self.entries();
        let entry = entries.values_mut().find(|e| e.queued.is_some() && !e.under_way)?;
        entry.under_way = true;
        entry.queued.take()
    }

    /// Finishes an attempt. `again` is requeued, unless a newer report is queued.
    fn finish(&self, key: &Key, again: Option<Report>) {
        let mut entries = self.entries();
        let Some(entry) = entries.get_mut(key) else { return };
        entry.under_way = false;
        entry.queued = entry.queued.take().or(again);
        if entry.queued.is_none() {
            entries.remove(key);
        }
    }
}

/// Queues reports; cheap to clone.
#[derive(Clone, Default)]
pub struct Reporter {
    shared: Arc<Shared>,
}

impl Reporter {
    /// Queues a report in place of an older one of the same slot.
    pub fn report(&self, report: Report) {
        report.log();
        let key = report.key();
        let mut entries = self.shared.entries();
        if key.0 == Kind::Stopped
            && let Some(observed) = entries.get_mut(&(Kind::Observed, key.1.clone()))
        {
            observed.queued = None;
        }
        entries.entry(key).or_default().queued = Some(report);
        drop(entries);
        self.shared.wake.notify_one();
    }

    /// Sends reports. Never returns.
    pub async fn run(self, submit: Arc<dyn Submit>) {
        let mut tries = FuturesUnordered::new();
        loop {
            while tries.len() < IN_FLIGHT_MAX
                && let Some(report) = self.shared.take()
            {
                tries.push(send(submit.as_ref(), report));
            }
            tokio::select! {
                () = self.shared.wake.notified() => {}
                Some((key, again)) = tries.next() => self.shared.finish(&key, again),
            }
        }
    }
}

/// Makes one attempt. Returns the report if it must be retried.
async fn send(submit: &dyn Submit, report: Report) -> (Key, Option<Report>) {
    let key = report.key();
    match submit.submit(report.command()).await {
        Ok(_) => (key, None),
        Err(SubmitError::Refused(refusal)) => {
            // Usually the placement has been removed meanwhile (MU1020), so the report is obsolete.
            tracing::debug!(instance = %key.1, "a report was refused: {refusal}");
            (key, None)
        }
        Err(SubmitError::Unavailable(why)) => {
            tracing::debug!(instance = %key.1, "a report is delayed: {why}");
            tokio::time::sleep(RETRY_PAUSE).await;
            (key, Some(report))
        }
    }
}

#[cfg(test)]
mod tests {
    use futures::future::BoxFuture;
    use muster_core::id::{Generation, NodeId, ServiceName};
    use muster_core::state::apply::Reply;

    use super::*;

    const NODE: NodeId = NodeId(1);

    fn slot(service: &str) -> SlotId {
        SlotId { service: ServiceName::new(service).unwrap(), index: 0 }
    }

    fn observed(service: &str, restarts: u32) -> Report {
        Report::Observed(Observation {
            slot: slot(service),
            node: NODE,
            generation: Generation(1),
            state: InstanceState::Running,
            restarts,
            message: None,
            restarted_for: None,
            updated: muster_core::id::Revision(0),
        })
    }

    fn stopped(service: &str) -> Report {
        let (slot, generation, why) = (slot(service), Generation(1), StopCause::Revoked);
        let (session, guard_boot) = (None, None);
        Report::Stopped(Stopped { slot, node: NODE, session, generation, guard_boot, why })
    }

    #[test]
    fn stop_report_has_priority_and_replaces_earlier_reports() {
        let reporter = Reporter::default();
        for report in [observed("a", 0), observed("b", 0), stopped("b")] {
            reporter.report(report);
        }
        let taken = [(); 3].map(|()| reporter.shared.take());
        assert_eq!(taken, [Some(stopped("b")), Some(observed("a", 0)), None]);
    }

    #[test]
    fn one_report_per_instance_is_in_flight_and_the_newest_is_next() {
        let reporter = Reporter::default();
        let (shared, key) = (&reporter.shared, observed("a", 0).key());
        reporter.report(observed("a", 0));
        let under_way = shared.take();
        reporter.report(observed("a", 1));
        reporter.report(observed("a", 2));
        assert_eq!(shared.take(), None, "the older one may still arrive");
        shared.finish(&key, under_way);
        assert_eq!(shared.take(), Some(observed("a", 2)));
        shared.finish(&key, Some(observed("a", 2)));
        assert_eq!(shared.take(), Some(observed("a", 2)), "it is tried again");
        shared.finish(&key, None);
        assert!(shared.entries().is_empty());
    }

    /// A leader that does not respond.
    #[derive(Default)]
    struct Silent(Mutex<usize>);

    impl Submit for Silent {
        fn submit(&self, _: Command) -> BoxFuture<'_, Result<Reply, SubmitError>> {
            *self.0.lock().unwrap() += 1;
            Box::pin(std::future::pending())
        }
    }

    #[tokio::test(start_paused = true)]
    async fn reports_in_flight_are_bounded() {
        let (reporter, leader) = (Reporter::default(), Arc::new(Silent::default()));
        (0..99).for_each(|number| reporter.report(observed(&format!("s{number}"), 0)));
        let reporting = reporter.run(Arc::clone(&leader) as Arc<dyn Submit>);
        assert!(tokio::time::timeout(Duration::from_secs(60), reporting).await.is_err());
        assert_eq!(*leader.0.lock().unwrap(), IN_FLIGHT_MAX);
    }
}
