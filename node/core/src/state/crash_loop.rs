//! The definition of a crash loop. It belongs to a slot, so it outlasts a placement, and it ends when the instance has stayed up.

use std::borrow::Cow;
use std::time::Duration;

use super::State;
use super::slot::{InstanceState, Observed, Phase, Slot};
use crate::id::{NodeId, SlotId};
use crate::spec::Mode;
use crate::state::rules::Rules;
use crate::time::Timestamp;

/// The number of consecutive crashes that make a loop.
const LOOP_CRASHES: u32 = 3;
/// Two crashes are consecutive unless the instance ran for this long between them. It also ends every loop.
const STABLE_AT_MOST: Duration = Duration::from_secs(150);
/// A loop ends after this multiple of its longest run, so that the loop of a task that fails late is not interrupted.
const STABLE_FACTOR: u32 = 3;
/// The shortest run that ends a loop.
const STABLE_AT_LEAST: Duration = Duration::from_secs(10);

/// The consecutive crashes of an instance. A crash is an exit, a failed start or a failed health check that counts as a failure.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Crashes {
    pub count: u32,
    /// Whether they are a loop: there are three, a restart has failed within [`STABLE_AT_LEAST`], or a node has given up after one.
    pub is_loop: bool,
    /// The node of the last one.
    pub node: NodeId,
    /// The cause of the last one.
    pub message: String,
    /// The longest time for which the instance was healthy between two of them.
    pub longest_run: Duration,
    /// The time since which the instance has been healthy.
    pub up_since: Option<Timestamp>,
}

/// A host's report on a placement, as far as it concerns crashes.
pub(super) struct CrashReport<'a> {
    pub(super) node: NodeId,
    pub(super) state: InstanceState,
    pub(super) restarts: u32,
    pub(super) cause: Option<&'a str>,
    /// Whether the node has given up the instance.
    pub(super) is_final: bool,
}

/// The crashes of one placement. A failed instance has not yet been restarted after its last one.
fn crashes_of(state: InstanceState, restarts: u32) -> u32 {
    restarts.saturating_add(u32::from(state == InstanceState::Failed))
}

impl Crashes {
    fn have_ended(&self, now: Timestamp) -> bool {
        let stable_after = if self.is_loop {
            self.longest_run.saturating_mul(STABLE_FACTOR).clamp(STABLE_AT_LEAST, STABLE_AT_MOST)
        } else {
            STABLE_AT_MOST
        };
        self.up_since.is_some_and(|since| now.since(since) >= stable_after)
    }

    /// The crashes after a report. `known` is the number of its placement's crashes that were reported before.
    fn after(earlier: Option<Self>, known: u32, report: &CrashReport<'_>, now: Timestamp) -> Option<Self> {
        let new = crashes_of(report.state, report.restarts).saturating_sub(known);
        let first = || Self {
            count: 0,
            is_loop: false,
            node: report.node,
            message: "it had to be restarted".to_owned(),
            longest_run: Duration::ZERO,
            up_since: None,
        };
        let mut crashes = earlier.filter(|it| !it.have_ended(now)).or_else(|| (new > 0).then(first))?;
        // An instance whose tasks have exited normally no longer fails.
        let is_up = matches!(report.state, InstanceState::Running | InstanceState::Stopped);
        if (new > 0 || !is_up)
            && let Some(since) = crashes.up_since.take()
        {
            crashes.longest_run = crashes.longest_run.max(now.since(since));
        }
        if is_up {
            crashes.up_since = crashes.up_since.or(Some(now));
        }
        if new > 0 || report.is_final {
            crashes.count = crashes.count.saturating_add(new);
            crashes.node = report.node;
            if let Some(cause) = report.cause {
                cause.clone_into(&mut crashes.message);
            }
        }
        let is_given_up = report.is_final && report.restarts > 0 && crashes.count > 1;
        let is_quick = report.restarts > 0 && crashes.count > 1 && crashes.longest_run < STABLE_AT_LEAST;
        crashes.is_loop |= crashes.count >= LOOP_CRASHES || is_given_up || is_quick;
        Some(crashes)
    }

    /// Below feature level 15 no crashes are stored, and only those of the last placement are known.
    fn of_last_placement(slot: &Slot) -> Option<Self> {
        if let Some(placement) = slot.current() {
            let Observed { state, since, restarts, message } = &placement.observed;
            let node = placement.node;
            let state = *state;
            let restarts = *restarts;
            let cause = message.as_deref();
            // The count covers the whole life of the placement, so the restarts may be long ago.
            let are_rare = since.since(placement.since) >= STABLE_AT_MOST.saturating_mul(restarts);
            if placement.phase != Phase::Active
                || state == InstanceState::Stopping
                || (state == InstanceState::Running && are_rare)
            {
                return None;
            }
            return Self::after(
                None,
                0,
                &CrashReport { node, state, restarts, cause, is_final: false },
                *since,
            );
        }
        let failure = slot.failures.last()?;
        if failure.is_resolved || slot.vacant_since.is_some_and(|since| since > failure.at) {
            return None;
        }
        let report = CrashReport::given_up(failure.node, failure.restart_count(), &failure.message);
        Self::after(None, 0, &report, failure.at)
    }
}

impl<'a> CrashReport<'a> {
    pub(super) fn given_up(node: NodeId, restarts: u32, cause: &'a str) -> Self {
        Self { node, state: InstanceState::Failed, restarts, cause: Some(cause), is_final: true }
    }
}

impl State {
    /// The crashes of a wanted instance, if it is in a crash loop at `now`. A job has attempts instead.
    #[must_use]
    pub fn crash_loop<'a>(&self, id: &SlotId, slot: &'a Slot, now: Timestamp) -> Option<Cow<'a, Crashes>> {
        let crashes = if self.has_rules(Rules::V0_4) {
            Cow::Borrowed(slot.crashes.as_deref()?)
        } else {
            Cow::Owned(Crashes::of_last_placement(slot)?)
        };
        let is_loop = crashes.is_loop
            && !crashes.have_ended(now)
            && self.wants(id)
            && self.services.get(&id.service).is_some_and(|service| service.spec.mode != Mode::Job)
            && !self.runs_with_problem(id);
        is_loop.then_some(crashes)
    }

    /// Updates the crashes of a slot. `before` is the previous report on the same placement.
    pub(super) fn record_crashes(&mut self, id: &SlotId, before: &Observed, report: &CrashReport<'_>) {
        if !self.has_rules(Rules::V0_4) || self.job(&id.service).is_some() {
            return;
        }
        let known = crashes_of(before.state, before.restarts);
        let now = self.now;
        if let Some(slot) = self.slots.get_mut(id) {
            slot.crashes =
                Crashes::after(slot.crashes.take().map(|it| *it), known, report, now).map(Box::new);
        }
    }
}
