//! The structure of a run. Each episode consists of faults, a recovery period, and a check that everything runs again. Episodes
//! repeat for one simulated minute, or slightly longer if the TTL is long.

use super::blips::Script;
use super::clocks::{MS, Time};
use super::events::Event;
use super::world::{World, log_event};

/// The faults of an episode. Random faults would disrupt multi-step sequences, so some themes exclude them.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Theme {
    /// All kinds of faults.
    #[default]
    Anything,
    /// Voter changes during other faults.
    Voters,
    /// The voters lose contact with a host one after another.
    Turns,
    /// A long lease is shortened while the host or the voters fail.
    Shortening,
    /// A guard gains or loses support for epochs while its lease is shortened.
    Handover,
    /// The whole network fails during a pause.
    Outage,
    /// The number of voters changes in steps.
    Resizing,
    /// A script about suspension.
    Directed(Script),
}

impl Theme {
    /// Whether the episode has an expected outcome, so that no other fault may occur.
    #[must_use]
    pub fn is_gentle(self) -> bool {
        matches!(self, Self::Outage | Self::Resizing | Self::Directed(_))
    }
}

/// The themes of a run that includes R14 to R16, each as often as it is listed.
const TERMS_THEMES: [Theme; 10] = [
    Theme::Anything,
    Theme::Anything,
    Theme::Voters,
    Theme::Turns,
    Theme::Shortening,
    Theme::Shortening,
    Theme::Shortening,
    Theme::Handover,
    Theme::Outage,
    Theme::Resizing,
];

/// The minimum length of a run.
const RUN: Time = 60_000 * MS;
/// The initial period without faults, in which all services start.
const CALM_TTLS: Time = 2;
/// The minimum length of the period with faults.
const FAULTS_TTLS: Time = 10;
/// The length of the recovery period.
const RECOVERY_TTLS: Time = 8;
/// The recovery period in runs with pauses, where a restarted voter waits for the longest pause again.
const TERMS_RECOVERY_TTLS: Time = 18;
/// The extension of the recovery period in runs with suspension, where the leader may wait for W, of up to two TTLs.
const SUSPENSION_RECOVERY_TTLS: Time = 2;
/// The part of the recovery period that does not depend on the TTL.
const RECOVERY: Time = 1000 * MS;

/// The episodes of a run.
#[derive(Clone, Copy, Debug)]
pub struct Episodes {
    /// The number of remaining episodes, including the current one.
    pub left: u64,
    faults: Time,
    recovery: Time,
}

impl Episodes {
    /// As many episodes as fit into a run, with their fault periods stretched to fill it.
    #[must_use]
    pub fn of(ttl: Time, has_terms: bool, suspends: bool) -> Self {
        let recovery = if has_terms { TERMS_RECOVERY_TTLS } else { RECOVERY_TTLS } * ttl + RECOVERY;
        let recovery = recovery + if suspends { SUSPENSION_RECOVERY_TTLS * ttl } else { 0 };
        let calm = CALM_TTLS * ttl;
        let shortest = calm + FAULTS_TTLS * ttl + recovery;
        let left = (RUN / shortest).max(1);
        let faults = (RUN / left).max(shortest) - calm - recovery;
        Self { left, faults, recovery }
    }
}

impl World {
    /// Schedules the events of an episode.
    pub(super) fn episode_begins(&mut self) {
        self.healed = false;
        let themes = [Theme::Anything, Theme::Anything, Theme::Voters, Theme::Turns];
        self.theme = self.rng.pick(if self.has_terms { &TERMS_THEMES } else { &themes }).unwrap_or_default();
        self.adversary.active = self.rng.percent(70) && self.theme != Theme::Resizing;
        if let Some(script) = self.script.take() {
            (self.theme, self.adversary.active) = (Theme::Directed(script), false);
        }
        log_event!(self, "faults of the kind {:?}, with an adversary: {}", self.theme, self.adversary.active);
        let calm = CALM_TTLS * self.ttl();
        self.after(calm, Event::Fault);
        self.after(calm, Event::Adversary);
        self.after(calm + self.episodes.faults, Event::Heal);
    }

    /// Ends all faults.
    pub(super) fn heal(&mut self) {
        self.healed = true;
        self.withdrawals_hang = false;
        self.network.heal();
        log_event!(self, "everything is healed");
        let down = self.replicas.values().filter(|replica| !replica.up).map(|replica| replica.id);
        for id in down.collect::<Vec<_>>() {
            self.after(0, Event::ReplicaStarts { id });
        }
        for replica in self.replicas.values_mut() {
            replica.frozen_until = replica.frozen_until.min(self.now);
            replica.apply_stalled_until = 0;
            replica.agent_down_until = 0;
            replica.liar = false;
        }
        if self.has_terms {
            self.heal_terms();
        }
        self.after(self.episodes.recovery, Event::EpisodeEnds);
    }

    /// Checks that everything runs again, and starts the next episode.
    pub(super) fn episode_ends(&mut self) {
        self.check_running();
        if self.has_terms {
            self.check_settled();
        }
        (self.is_resizing, self.protected_until) = (false, 0);
        self.only_host = None;
        self.episodes.left -= 1;
        if self.episodes.left > 0 {
            self.episode_begins();
        }
    }
}
