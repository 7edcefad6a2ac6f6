//! Reports the crash loops whose last crash happened on this host, so that their beginning and end become events.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::time::Duration;

use muster_base::clock;
use muster_core::id::{Generation, SlotId};
use muster_core::problem::{Problem, kind};
use muster_core::state::features;
use tokio::time::Instant;

use super::{Findings, Inspection, Monitor, TICK, record};

/// Below feature level 15, the state has no times of crashes. An instance is then also in a loop if it has had this many
/// restarts within `WINDOW`.
const RESTARTS: usize = 3;
const WINDOW: Duration = Duration::from_secs(300);

/// An instance's restart count, and when its last restarts were seen.
struct History {
    count: u32,
    times: VecDeque<Instant>,
}

impl History {
    /// Takes the current count, and returns whether the instance is in a restart loop.
    fn observe(&mut self, count: u32, now: Instant) -> bool {
        let before = std::mem::replace(&mut self.count, count);
        self.times.extend((before..count).take(RESTARTS).map(|_| now));
        while self.times.len() > RESTARTS || self.times.front().is_some_and(|at| now - *at >= WINDOW) {
            self.times.pop_front();
        }
        self.times.len() == RESTARTS
    }
}

impl Monitor {
    pub(super) async fn watch_restarts(&self, findings: &Findings) {
        let mut histories = BTreeMap::new();
        loop {
            let restarted = self.often_restarted(&mut histories);
            record(findings, Inspection::Restarts, self.crash_loops(&restarted));
            tokio::time::sleep(TICK).await;
        }
    }

    /// The local instances with many recent restarts; none once the state records crashes.
    fn often_restarted(&self, histories: &mut BTreeMap<(SlotId, Generation), History>) -> BTreeSet<SlotId> {
        let mut before = std::mem::take(histories);
        let mut found = BTreeSet::new();
        if self.state().has_features(features::LEVEL_15_PROBES) {
            return found;
        }
        for instance in self.agent.local_instances().iter() {
            let key = (instance.slot.clone(), instance.generation);
            // Restarts before this agent started may be long ago.
            let mut history =
                before.remove(&key).unwrap_or(History { count: instance.restarts, times: VecDeque::new() });
            if history.observe(instance.restarts, clock::monotonic()) {
                found.insert(instance.slot.clone());
            }
            histories.insert(key, history);
        }
        found
    }

    fn crash_loops(&self, restarted: &BTreeSet<SlotId>) -> Vec<Problem> {
        let state = self.state();
        let now = self.proposer.now(&state);
        let mut problems = Vec::new();
        for (id, slot) in &state.slots {
            if restarted.contains(id)
                || state.crash_loop(id, slot, now).is_some_and(|crashes| crashes.node == self.me)
            {
                let message = format!(
                    "{id} keeps failing, last on {}; 'musterctl service history {}' shows why",
                    self.name, id.service
                );
                problems.push(Problem::new(kind::RESTART_LOOP, message).of(&id.service));
            }
        }
        problems
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_recent_restarts_count() {
        let (mut history, start) = (History { count: 7, times: VecDeque::new() }, clock::monotonic());
        let steps = [(8, 0), (9, 100), (10, 200), (10, 300), (11, 9000), (20, 9001)];
        let loops = steps.map(|(count, second)| history.observe(count, start + Duration::from_secs(second)));
        assert_eq!(loops, [false, false, true, false, false, true]);
    }

    #[test]
    fn a_loop_lasts_between_crashes_that_are_30_s_apart() {
        let (mut history, start) = (History { count: 0, times: VecDeque::new() }, clock::monotonic());
        for second in 0..600_u32 {
            let is_loop = history.observe(second / 30, start + Duration::from_secs(second.into()));
            assert_eq!(is_loop, second >= 90, "after {second} s");
        }
    }
}
