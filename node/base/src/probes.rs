//! The outcomes of this host's probes. The host monitor adds the recent ones to the host's report.

use std::collections::BTreeMap;
use std::time::Duration;

use muster_core::probe::{MAX_PROBES, Outcome, Probe};
use tokio::sync::watch;
use tokio::time::Instant;

use crate::clock;

/// The usual interval between two runs of a probe. `check` must show a new fault within a minute, also after a timeout.
pub const INTERVAL: Duration = Duration::from_secs(20);
/// An older outcome is unknown. One run may be missed.
pub const MAX_AGE: Duration = Duration::from_secs(60);
/// A test must fail this often in succession before its probe has failed. The count protects a host that was paused.
const ATTEMPTS: u32 = 3;

/// The latest outcome of each probe, with the time at which it expires. Clones share them.
#[derive(Clone, Debug, Default)]
pub struct Probes(watch::Sender<BTreeMap<Probe, (Outcome, Instant)>>);

impl Probes {
    /// Records the outcome of a probe that has just ended. A probe that exceeds its time limit has failed.
    pub fn record(&self, probe: Probe, outcome: Outcome) {
        self.record_for(probe, outcome, MAX_AGE);
    }

    /// Like [`Self::record`], for a probe that is repeated less often.
    pub fn record_for(&self, probe: Probe, outcome: Outcome, max_age: Duration) {
        self.0.send_if_modified(|all| {
            all.insert(probe, (outcome.clone(), Instant::now() + max_age))
                .is_none_or(|(before, _)| before != outcome)
        });
    }

    /// Makes the selected probes unknown, because their subject has changed or no longer exists.
    pub fn forget(&self, is_obsolete: impl Fn(&Probe) -> bool) {
        self.remove(|probe, _| is_obsolete(probe));
    }

    /// Returns as many recent outcomes as a report holds, failures first.
    #[must_use]
    pub fn recent(&self) -> BTreeMap<Probe, Outcome> {
        self.remove(|_, expiry| Instant::now() > expiry);
        let all = self.0.borrow();
        let outcomes = all.iter().map(|(probe, (outcome, _))| (probe.clone(), outcome.clone()));
        let (passed, failed): (Vec<_>, Vec<_>) =
            outcomes.partition(|(_, outcome)| *outcome == Outcome::Passed);
        failed.into_iter().chain(passed).take(MAX_PROBES).collect()
    }

    /// Returns a receiver that is notified when an outcome changes.
    #[must_use]
    pub fn subscribe(&self) -> watch::Receiver<BTreeMap<Probe, (Outcome, Instant)>> {
        self.0.subscribe()
    }

    fn remove(&self, is_removed: impl Fn(&Probe, Instant) -> bool) {
        self.0.send_if_modified(|all| {
            let before = all.len();
            all.retain(|probe, (_, at)| !is_removed(probe, *at));
            all.len() != before
        });
    }
}

/// The outcomes of one component. They become unknown when this value is dropped.
#[derive(Debug)]
pub struct Recorder {
    probes: Probes,
    recorded: BTreeMap<Probe, Outcome>,
}

impl Recorder {
    /// Begins without outcomes.
    #[must_use]
    pub fn new(probes: &Probes) -> Self {
        Self { probes: probes.clone(), recorded: BTreeMap::new() }
    }

    /// Records these outcomes, and makes the component's other ones unknown.
    pub fn replace(&mut self, outcomes: impl IntoIterator<Item = (Probe, Outcome)>) {
        let before = std::mem::replace(&mut self.recorded, outcomes.into_iter().collect());
        self.probes.forget(|probe| before.contains_key(probe) && !self.recorded.contains_key(probe));
        for (probe, outcome) in &self.recorded {
            self.probes.record(probe.clone(), outcome.clone());
        }
    }
}

impl Drop for Recorder {
    fn drop(&mut self) {
        self.replace([]);
    }
}

/// The consecutive failures of one test.
#[derive(Debug, Default)]
pub struct Failures {
    count: u32,
    since: Option<Instant>,
}

impl Failures {
    /// Adds the result of an attempt. Returns whether the failures are confirmed and have lasted for `min_time`.
    pub fn confirm(&mut self, has_failed: bool, min_time: Duration) -> bool {
        if !has_failed {
            *self = Self::default();
            return false;
        }
        let now = clock::monotonic();
        self.count = self.count.saturating_add(1);
        now - *self.since.get_or_insert(now) >= min_time && self.count >= ATTEMPTS
    }

    /// Their number.
    #[must_use]
    pub fn count(&self) -> u32 {
        self.count
    }
}

#[cfg(test)]
mod tests {
    use muster_core::id::NodeId;
    use muster_core::probe::kind;

    use super::*;

    fn connection(peer: u64) -> Probe {
        Probe::of_host(kind::REPLICATION).to(NodeId(peer))
    }

    fn failure() -> Outcome {
        Outcome::failed("refused".to_owned())
    }

    #[tokio::test(start_paused = true)]
    async fn an_outcome_becomes_unknown_unless_it_is_repeated() {
        let probes = Probes::default();
        probes.record(connection(1), Outcome::Passed);
        probes.record(connection(2), failure());
        probes.record(connection(3), Outcome::Passed);
        tokio::time::advance(MAX_AGE).await;
        assert_eq!(probes.recent().len(), 3);
        probes.record(connection(3), Outcome::Passed);
        tokio::time::advance(Duration::from_millis(1)).await;
        assert_eq!(probes.recent(), BTreeMap::from([(connection(3), Outcome::Passed)]));
    }

    #[tokio::test(start_paused = true)]
    async fn only_a_change_notifies() {
        let probes = Probes::default();
        let mut changes = probes.subscribe();
        let mut has_changed = || changes.borrow_and_update().has_changed();
        probes.record(connection(1), Outcome::Passed);
        assert!(has_changed());
        probes.record(connection(1), Outcome::Passed);
        probes.forget(|probe| *probe == connection(2));
        assert_eq!(probes.recent().len(), 1);
        assert!(!has_changed());
        probes.record(connection(1), failure());
        assert!(has_changed());
        probes.forget(|probe| *probe == connection(1));
        assert!(has_changed() && probes.recent().is_empty());
    }

    #[tokio::test(start_paused = true)]
    async fn a_recorder_withdraws_only_its_own_outcomes() {
        let probes = Probes::default();
        let mut recorder = Recorder::new(&probes);
        probes.record(connection(1), Outcome::Passed);
        recorder.replace([(connection(2), failure())]);
        recorder.replace([(connection(3), failure())]);
        assert_eq!(Vec::from_iter(probes.recent().into_keys()), [connection(1), connection(3)]);
        drop(recorder);
        assert_eq!(Vec::from_iter(probes.recent().into_keys()), [connection(1)]);
    }

    #[tokio::test(start_paused = true)]
    async fn a_full_report_keeps_the_failures() {
        let probes = Probes::default();
        for peer in (0..).take(MAX_PROBES) {
            probes.record(connection(peer), Outcome::Passed);
        }
        probes.record(connection(u64::MAX), failure());
        let recent = probes.recent();
        assert_eq!((recent.len(), recent.get(&connection(u64::MAX))), (MAX_PROBES, Some(&failure())));
    }
}
