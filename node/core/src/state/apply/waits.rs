//! The waits of restores, release commands and followers that end with time alone. The leader then proposes an empty `KeepServices`.

use super::Effect;
use crate::state::State;
use crate::state::rules::Rules;
use crate::time::Timestamp;

impl State {
    /// Whether an entry at `now` would end such a wait.
    #[must_use]
    pub fn has_expired_wait(&self, now: Timestamp) -> bool {
        if !self.has_rules(Rules::V0_6) || self.is_held() {
            return false;
        }
        let has_restore =
            self.data_backups.restores.values().any(|it| it.stage.is_running() && it.prepared.is_some());
        let has_release = self
            .services
            .values()
            .any(|it| it.awaits_own_release() && self.lost_release(&it.spec.name).is_some());
        let has_follower = self
            .services
            .values()
            .any(|it| it.progress.release.as_ref().is_some_and(|wait| !wait.updates.is_empty()));
        if !has_restore && !has_release && !has_follower {
            return false;
        }

        let mut later = Self { now: self.now.max(now), ..self.clone() };
        let mut events = Vec::new();
        later.advance_data_backups(false, &mut events) || later.advance_releases(&mut events)
    }

    /// The effect after which `dispatch` advances all restores and release commands, if that would end a wait.
    pub(super) fn end_expired_waits(&self) -> Effect {
        if self.has_expired_wait(self.now) { Effect::TOPOLOGY } else { Effect::NONE }
    }
}
