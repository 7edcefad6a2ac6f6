//! The decisions of one run of a replicated task: the next step towards its directive (P1, P4, P7, P8, P12).
//!
//! The runner calls [`Instance::next`], announces the step with [`Instance::begin`], performs it, and passes the result to
//! [`Instance::finish`]. A step that fails or is cancelled is not finished; `next` then returns it again, or another one.

use std::collections::BTreeMap;
use std::marker::PhantomData;

use super::history::is_abandoned;
use super::notes::Copied;
use super::rules::{Rules, Sound};
use super::slots::SlotReport;
use super::{Activity, Data, Directive, Fork, MemberId, Order, Position, Quorum, Report, is_prefix};

/// An operation on the database.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Step {
    /// Create an empty database.
    Create,
    /// Take over the existing data.
    Adopt,
    /// Start the server as a standby without an upstream server.
    Start,
    /// Stop receiving, replay the whole log, and return the position.
    Detach,
    /// Stop the server, keep its data, and discard the records that the primary lacks.
    Rewind,
    /// Stop the server, set its data aside, and copy the primary's.
    Copy,
    /// Replicate from the primary; start the server if it is not running.
    Follow,
    /// Apply the quorum, and accept writes on the directive's timeline.
    Promote,
    /// Apply the quorum, and then return the position.
    Barrier,
    /// Stop the server for the rest of the run, and do the work of [`Directive::upgrade`]. It is attempted once.
    Upgrade,
    /// Stop the server and exit: a primary never becomes a standby within one run.
    Exit,
}

/// A periodic measurement of the server.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Sample {
    /// The end of its log. On a standby, every record up to it would survive [`Step::Detach`].
    pub position: Option<Position>,
    /// Standby: whether it is connected to the primary, and its data is consistent.
    pub is_streaming: bool,
    /// Standby: it cannot catch up without a full copy.
    pub needs_copy: bool,
    /// See [`Report::is_source`].
    pub is_source: bool,
    /// See [`Report::standbys`].
    pub standbys: Option<BTreeMap<MemberId, u64>>,
    /// See [`Report::pending_restart`].
    pub pending_restart: Vec<String>,
    /// See [`Report::slots`].
    pub slots: Option<SlotReport>,
}

/// One run of a replicated task.
#[derive(Clone, Debug)]
pub struct Instance<R = Sound> {
    /// The state to report. The runner maintains `message`, `problem`, `is_unverified`, `next_member` and `upgrade`.
    pub report: Report,
    directive: Directive,
    is_server_running: bool,
    /// The timeline from whose primary the partial data was copied or rewound.
    copied_from: Option<u64>,
    needs_copy: bool,
    /// The timeline of the promotion, from the moment at which it is attempted.
    leads: Option<u64>,
    /// The quorum that the primary uses.
    quorum: Option<Quorum>,
    /// Whether [`Step::Upgrade`] has begun.
    is_upgrading: bool,
    rules: PhantomData<R>,
}

impl<R: Rules> Instance<R> {
    /// A run that has found this data. `run` is random.
    #[must_use]
    pub fn new(run: u64, copy: u64, data: Data) -> Self {
        Self {
            report: Report { run, copy, data, ..Report::default() },
            directive: Directive::default(),
            is_server_running: false,
            copied_from: None,
            needs_copy: false,
            leads: None,
            quorum: None,
            is_upgrading: false,
            rules: PhantomData,
        }
    }

    /// Continues with a copy that an earlier run has finished.
    pub fn resume_copy(&mut self, copied: Copied) {
        self.copied_from = Some(copied.timeline);
        self.report.reinit = copied.reinit;
    }

    /// The directive in effect.
    #[must_use]
    pub fn directive(&self) -> &Directive {
        &self.directive
    }

    /// Whether the server has been started.
    #[must_use]
    pub fn is_server_running(&self) -> bool {
        self.is_server_running
    }

    /// Takes a directive, unless it is older than the one in effect. One for another run has no order (P3, P4).
    pub fn direct(&mut self, mut directive: Directive) {
        if directive.revision < self.directive.revision && R::DROPS_OLD_DIRECTIVES {
            return;
        }

        let checks_run = match directive.order {
            Order::Lead { .. } => R::RESPONSE_IS_FOR_ONE_RUN,
            Order::Wait | Order::Seed { .. } | Order::Respond | Order::Follow { .. } => {
                R::NEEDS_REGISTERED_RUN
            }
        };
        if directive.run != self.report.run && checks_run {
            directive.order = Order::Wait;
            directive.upgrade = None;
        }

        self.directive = directive;
    }

    /// The next step, if there is one.
    #[must_use]
    pub fn next(&self) -> Option<Step> {
        if let Some(timeline) = self.leads {
            return self.next_as_primary(timeline);
        }

        let directive = &self.directive;
        let report = &self.report;
        let has_responded = report.activity == Activity::Detached && report.timeline == directive.timeline;

        match (&directive.order, report.data) {
            (Order::Follow { forks, is_source, .. }, _) => {
                let step = self.next_as_standby(forks)?;
                let needs_source = matches!(step, Step::Copy | Step::Rewind);
                if needs_source && !is_source { None } else { Some(step) }
            }
            (Order::Seed { adopt: false }, Data::Empty | Data::Partial) => Some(Step::Create),
            (Order::Seed { adopt: true }, Data::Foreign) => Some(Step::Adopt),
            (_, Data::Unknown | Data::Empty | Data::Partial | Data::Foreign) => None,
            // Damaged data could end the task before its run is registered and the copy can begin.
            (Order::Wait, Data::Present) if directive.reinit != 0 => None,
            (_, Data::Present) if !self.is_server_running => Some(Step::Start),
            (Order::Wait, Data::Present) => None,
            (Order::Seed { .. } | Order::Respond, Data::Present) => (!has_responded).then_some(Step::Detach),
            (Order::Lead { .. }, Data::Present) => Some(Step::Promote),
        }
    }

    /// The next step of a run that has attempted the promotion for `timeline`.
    fn next_as_primary(&self, timeline: u64) -> Option<Step> {
        let directive = &self.directive;

        // P1: a primary takes no other role within its run.
        let Order::Lead { barrier, .. } = directive.order else { return Some(Step::Exit) };
        if directive.timeline != timeline {
            return Some(Step::Exit);
        }

        if self.report.activity != Activity::Primary {
            return Some(Step::Promote);
        }

        // P15: the server stays stopped for the rest of the run.
        if self.is_upgrading {
            return None;
        }
        if directive.upgrade.as_ref().is_some_and(|order| order.task.stops_server()) {
            return Some(Step::Upgrade);
        }

        let has_reported_barrier = self.report.barrier.is_some_and(|(number, _)| number == barrier);
        let has_applied_quorum = self.quorum.as_ref() == Some(&directive.quorum);
        if has_reported_barrier && has_applied_quorum { None } else { Some(Step::Barrier) }
    }

    fn next_as_standby(&self, forks: &[Fork]) -> Option<Step> {
        let directive = &self.directive;
        let report = &self.report;

        let is_copy_requested = directive.reinit != 0 && directive.reinit != report.reinit;
        if self.needs_copy || report.is_unverified || is_copy_requested {
            return Some(Step::Copy);
        }

        let follows = report.timeline == directive.timeline
            && matches!(report.activity, Activity::Connecting | Activity::Streaming);
        match report.data {
            Data::Unknown | Data::Foreign => None,
            Data::Present | Data::Partial if follows => None,
            Data::Partial if self.copied_from == Some(directive.timeline) => Some(Step::Follow),
            Data::Empty | Data::Partial => Some(Step::Copy),
            Data::Present if !self.is_server_running => Some(Step::Start),
            Data::Present => Some(self.step_towards_primary(forks)),
        }
    }

    /// P8: a running server follows only if its log is a prefix of the primary's.
    fn step_towards_primary(&self, forks: &[Fork]) -> Step {
        // Only the position of a detached server is the end of its log.
        let position = match self.report.position {
            Some(position) if self.report.activity == Activity::Detached => position,
            _ => return Step::Detach,
        };

        if is_prefix(position, self.directive.timeline, forks) || !R::REWINDS_DIVERGED {
            Step::Follow
        } else if is_abandoned(position, forks) {
            Step::Copy
        } else {
            Step::Rewind
        }
    }

    /// Announces a step, before it has any effect.
    pub fn begin(&mut self, step: Step) {
        // P17: a bound holds only while the server receives nothing.
        if step != Step::Detach {
            self.report.log_bound = None;
        }

        let activity = match step {
            Step::Create | Step::Adopt | Step::Rewind | Step::Copy => {
                self.is_server_running = false;
                self.copied_from = None;
                self.report.position = None;
                self.report.slots = None;
                Activity::Copying
            }
            // After a failed `Follow` the server may be receiving, so its response is withdrawn first.
            Step::Start | Step::Detach | Step::Follow => Activity::Starting,
            Step::Promote => {
                self.leads = Some(self.directive.timeline);
                Activity::Promoting
            }
            Step::Upgrade => {
                self.is_upgrading = true;
                self.is_server_running = false;
                return;
            }
            Step::Barrier | Step::Exit => return,
        };
        self.report.activity = activity;
    }

    /// Records the contents of the data directory. The runner has stored a new `copy` before it changed any data (P7).
    pub fn set_data(&mut self, copy: u64, data: Data) {
        self.report.copy = copy;
        self.report.data = data;
    }

    /// P17: records the result of a [`Step::Detach`] under `directive` that has not finished. With a bound, the server receives
    /// nothing, and its log ends there at the latest.
    pub fn note_log_bound(&mut self, directive: &Directive, bound: Option<Position>) {
        self.report.log_bound = bound.map(|bound| (directive.timeline, bound));
    }

    /// Records that a step has succeeded under `directive`. `position` is the result of `Detach` and `Barrier`.
    pub fn finish(&mut self, step: Step, directive: &Directive, position: Option<Position>) {
        let report = &mut self.report;
        match step {
            Step::Create | Step::Adopt | Step::Upgrade | Step::Exit => {}
            Step::Start => self.is_server_running = true,
            Step::Detach => {
                report.activity = Activity::Detached;
                report.timeline = directive.timeline;
                report.position = position;
                // The next primary may still have the records that the previous one had discarded.
                self.needs_copy = false;
                report.log_bound = None;
            }
            Step::Rewind => self.copied_from = Some(directive.timeline),
            Step::Copy => {
                self.copied_from = Some(directive.timeline);
                self.needs_copy = false;
                report.reinit = directive.reinit;
            }
            Step::Follow => {
                report.activity = Activity::Connecting;
                report.timeline = directive.timeline;
                self.is_server_running = true;
            }
            Step::Promote => {
                report.activity = Activity::Primary;
                report.timeline = directive.timeline;
                self.quorum = Some(directive.quorum.clone());
            }
            Step::Barrier => {
                if let Order::Lead { barrier, .. } = directive.order {
                    report.barrier = position.map(|at| (barrier, at));
                    report.position = position;
                }
                self.quorum = Some(directive.quorum.clone());
            }
        }
    }

    /// Records a measurement. Once a partial copy streams, the runner marks it as present.
    pub fn observe(&mut self, sample: Sample) {
        let report = &mut self.report;
        report.pending_restart = sample.pending_restart;
        if sample.slots.is_some() {
            report.slots = sample.slots;
        }

        match report.activity {
            Activity::Connecting | Activity::Streaming => {
                report.activity =
                    if sample.is_streaming { Activity::Streaming } else { Activity::Connecting };
                report.position = sample.position.or(report.position);
                self.needs_copy = sample.needs_copy;
            }
            Activity::Primary => {
                report.position = sample.position.or(report.position);
                report.is_source = sample.is_source;
                report.standbys = sample.standbys;
            }
            Activity::Starting | Activity::Detached | Activity::Copying | Activity::Promoting => {}
        }
    }
}
