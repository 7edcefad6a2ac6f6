//! Detects instances that keep being restarted. Between two restarts they are shown as running.

use std::collections::{BTreeMap, VecDeque};
use std::time::Duration;

use muster_core::problem::{Problem, kind};
use tokio::time::Instant;

use super::{Findings, Inspection, Monitor, TICK, record};
use muster_base::clock;

/// An instance is in a restart loop if it has had this many restarts within `WINDOW`.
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
            let (mut before, mut problems) = (std::mem::take(&mut histories), Vec::new());
            for instance in self.agent.local_instances().iter() {
                let (slot, key) = (&instance.slot, (instance.slot.clone(), instance.generation));
                // Restarts before this agent started may be long ago.
                let mut history = before
                    .remove(&key)
                    .unwrap_or(History { count: instance.restarts, times: VecDeque::new() });
                if history.observe(instance.restarts, clock::monotonic()) {
                    let message = format!(
                        "{slot} on {} has been restarted {RESTARTS} times within {} minutes; 'musterctl service history {}' \
                         shows why",
                        self.name,
                        WINDOW.as_secs() / 60,
                        slot.service
                    );
                    problems.push(Problem::new(kind::RESTART_LOOP, message).of(&slot.service));
                }
                histories.insert(key, history);
            }
            record(findings, Inspection::Restarts, problems);
            tokio::time::sleep(TICK).await;
        }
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
}
