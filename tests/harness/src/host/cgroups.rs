//! The cgroups of a host, and the suspensions that its guard has made with them.

use std::time::SystemTime;

use muster_core::calendar::UtcTime;

use super::Host;
use crate::HarnessError;
use crate::wait::Moment;

/// The guard's log message when it has thawed its tasks. Unlike the event `NodeResumed`, it does not depend on an agent.
const RESUMED: &str = "resumed after a suspension";

impl Host {
    /// Reboots the host without cgroups, so that its guard kills tasks instead of suspending them.
    pub(crate) fn remove_cgroups(&mut self) -> Result<(), HarnessError> {
        self.end()?;
        self.freezer = None;
        self.crash()
    }

    /// Mounts the host's cgroups, after a boot or after its mounts were replaced.
    pub(crate) fn attach_freezer(&self) -> Result<(), HarnessError> {
        self.freezer.as_ref().map_or(Ok(()), |freezer| freezer.attach(&self.machine))
    }

    /// The number of times that the guard has resumed suspended tasks since `start`.
    #[must_use]
    #[expect(clippy::disallowed_methods, reason = "the guard's log has wall-clock times")]
    pub fn resumes_since(&self, start: Moment) -> usize {
        let now = SystemTime::now().duration_since(SystemTime::UNIX_EPOCH).unwrap_or_default();
        let start_ms = u64::try_from(now.saturating_sub(start.elapsed()).as_millis()).unwrap_or_default();
        // Each line begins with a timestamp that sorts as text.
        let earliest = UtcTime(start_ms).to_string();
        let log = self.guard_log_tail(usize::MAX);
        log.lines().filter(|line| line.contains(RESUMED) && *line >= earliest.as_str()).count()
    }
}
