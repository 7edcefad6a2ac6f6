//! The autoscaling of one service: its schedule, its history, and the texts that explain its decisions.

use muster_api::autoscaler_status::Latest;
use muster_core::autoscale::{Decision, History, Rules, Sample, Step};
use muster_core::spec::{ScaleMetric, ScaleSpec};
use muster_core::state::scaling::ScalingCommand;
use muster_core::state::service::Service;
use muster_core::time::Timestamp;

use super::holds::Conditions;
use super::meter::{self, CpuMeter, Load};
use super::millis;
use super::nodes::{ReadyInstance, Replies};
use super::prometheus::QueryError;

/// The longest time before a missing sample is tried again.
const RETRY_MS: u64 = 10_000;
/// This many missing samples in a row are a problem. Fewer occur when an instance or an agent restarts.
const MISSES_BEFORE_PROBLEM: u32 = 3;
/// The cause in a problem changes at most this often, because each change is a log entry.
const CAUSE_HOLDS_MS: u64 = 60_000;

/// The raw result of a sample.
pub(super) enum Measurement {
    Nodes(Replies),
    Query(Result<u64, QueryError>),
}

/// Why there is no sample.
struct Missing {
    cause: String,
    /// Whether that is normal in the service's situation.
    is_expected: bool,
}

/// Scales one service for as long as its settings stay the same.
pub(super) struct Scaler {
    /// Unique in a term.
    pub(super) id: u64,
    pub(super) latest: Latest,
    scale: ScaleSpec,
    cpu_millis: u32,
    created: Timestamp,
    is_paused: bool,
    rules: Rules,
    history: History,
    cpu: CpuMeter,
    due_ms: u64,
    /// When the sample in progress began. Also set while its decision is submitted.
    busy_since_ms: Option<u64>,
    misses: u32,
    /// The cause of the current problem, and when it was set.
    fault: Option<(String, u64)>,
}

impl Scaler {
    /// Returns `None` unless the service is autoscaled and should run.
    pub(super) fn new(id: u64, service: &Service) -> Option<Self> {
        if !service.wanted {
            return None;
        }

        let scale = service.spec.scale.clone()?;
        let interval_ms = millis(scale.interval);
        let down_after_ms = millis(scale.down_after);
        Some(Self {
            id,
            latest: Latest::default(),
            rules: Rules { min: scale.min, max: scale.max, target: scale.target, interval_ms, down_after_ms },
            scale,
            cpu_millis: service.spec.resources.cpu_millis,
            created: service.created,
            is_paused: service.is_scaling_paused,
            history: History::default(),
            cpu: CpuMeter::default(),
            due_ms: 0,
            busy_since_ms: None,
            misses: 0,
            fault: None,
        })
    }

    /// Whether its samples are still valid for this service.
    pub(super) fn serves(&self, service: &Service) -> bool {
        service.wanted
            && service.created == self.created
            && service.is_scaling_paused == self.is_paused
            && service.spec.scale.as_ref() == Some(&self.scale)
            && service.spec.resources.cpu_millis == self.cpu_millis
    }

    pub(super) fn metric(&self) -> &ScaleMetric {
        &self.scale.metric
    }

    /// Why the load has been unknown for several samples.
    pub(super) fn fault(&self) -> Option<&str> {
        self.fault.as_ref().map(|(cause, _)| cause.as_str())
    }

    /// Returns whether a sample is due. If so, [`Self::measured`] must follow.
    pub(super) fn begin_if_due(&mut self, now_ms: u64) -> bool {
        let is_due = self.busy_since_ms.is_none() && self.due_ms <= now_ms;
        if is_due {
            self.busy_since_ms = Some(now_ms);
        }
        is_due
    }

    /// Processes a sample of the instances `sampled`. If it returns a command, [`Self::submitted`] must follow.
    pub(super) fn measured(
        &mut self,
        conditions: &Conditions,
        sampled: &[ReadyInstance],
        measurement: Measurement,
        now_ms: u64,
    ) -> Option<ScalingCommand> {
        let age_ms = now_ms.saturating_sub(self.busy_since_ms.take().unwrap_or(now_ms));
        let load = if age_ms > self.rules.max_gap_ms() {
            let cause = "the sample arrived too late; check whether the leader is overloaded".to_owned();
            Err(Missing { cause, is_expected: false })
        } else {
            self.load(conditions, sampled, measurement)
        };
        // Services with the same interval are due together.
        let period = if load.is_ok() { self.rules.interval_ms } else { self.rules.interval_ms.min(RETRY_MS) };
        self.due_ms = (now_ms + 1).next_multiple_of(period.max(1));
        match load {
            Ok(load) => {
                self.misses = 0;
                self.fault = None;
                let is_complete = load.instances == sampled.len() && load.instances == conditions.ready.len();
                let command = self.decide(conditions, load, is_complete, now_ms);
                self.busy_since_ms = command.is_some().then_some(now_ms);
                command
            }
            Err(missing) => {
                self.miss(conditions, missing, now_ms);
                None
            }
        }
    }

    /// Records the result of a command. After a failure, the next sample decides again.
    pub(super) fn submitted(&mut self, result: Result<(), String>) {
        self.busy_since_ms = None;
        if let Err(error) = result {
            self.latest.message = format!("cannot change the count: {error}");
        }
    }

    fn load(
        &mut self,
        conditions: &Conditions,
        sampled: &[ReadyInstance],
        measurement: Measurement,
    ) -> Result<Load, Missing> {
        // An instance that has been stopped meanwhile may not have answered.
        let mut ready: Vec<_> =
            sampled.iter().filter(|instance| conditions.ready.contains(&instance.key())).collect();
        if ready.is_empty() {
            return Err(Missing { cause: "no instance is ready".to_owned(), is_expected: true });
        }
        if self.scale.metric == ScaleMetric::Cpu {
            ready.retain(|instance| conditions.warm.contains(&instance.key()));
            if ready.is_empty() {
                self.cpu = CpuMeter::default();
                return Err(Missing { cause: "all instances are warming up".to_owned(), is_expected: true });
            }
        }
        let load = match measurement {
            Measurement::Query(Ok(total_milli)) => Ok(Load { total_milli, instances: ready.len() }),
            Measurement::Query(Err(QueryError::NoData(cause))) => {
                return Err(Missing { cause: cause.to_owned(), is_expected: conditions.is_new });
            }
            Measurement::Query(Err(QueryError::Failed(cause))) => Err(cause),
            Measurement::Nodes(replies) if self.scale.metric == ScaleMetric::Cpu => self.cpu.usage(
                &ready,
                &replies,
                self.cpu_millis,
                self.rules.max_gap_ms().saturating_mul(1000),
            ),
            Measurement::Nodes(replies) => meter::connections(&ready, &replies),
        };
        load.map_err(|cause| Missing { cause, is_expected: false })
    }

    fn miss(&mut self, conditions: &Conditions, Missing { cause, is_expected }: Missing, now_ms: u64) {
        self.history.clear();
        let message = conditions.frozen.map_or_else(|| format!("no sample: {cause}"), str::to_owned);
        self.misses =
            if is_expected || conditions.frozen.is_some() { 0 } else { self.misses.saturating_add(1) };
        if self.misses < MISSES_BEFORE_PROBLEM {
            self.fault = None;
        } else if self.fault.as_ref().is_none_or(|(_, set_ms)| now_ms >= set_ms + CAUSE_HOLDS_MS) {
            self.fault = Some((cause, now_ms));
        }
        let sampled = self.latest.sampled;
        let is_failing = self.fault.is_some();
        self.latest = Latest { load_milli: None, desired: None, sampled, message, is_failing };
    }

    fn decide(
        &mut self,
        conditions: &Conditions,
        load: Load,
        is_complete: bool,
        now_ms: u64,
    ) -> Option<ScalingCommand> {
        let incomplete = (!is_complete).then_some("not all instances have been measured yet");
        let hold = conditions.no_scale_down.as_deref().or(incomplete);
        let count = conditions.count;
        let sample = Sample { count, total_milli: load.total_milli, may_scale_down: hold.is_none() };
        let Decision { desired, step } = self.history.decide(&self.rules, &sample, now_ms);
        let message = match step {
            Step::Keep | Step::Scale(_) => String::new(),
            Step::AtMaximum => "the load is above the target, but the count is at scale.max".to_owned(),
            Step::Confirm => "scaling up if the next sample confirms the load".to_owned(),
            Step::Wait(ms) => {
                format!("scaling down if the load stays low for another {} s", ms.div_ceil(1000).max(1))
            }
            Step::Held => format!("not scaling down: {}", hold.unwrap_or_default()),
        };
        self.latest = Latest {
            load_milli: Some(load.mean_milli()),
            desired: Some(desired),
            sampled: Some(conditions.now),
            message: conditions.frozen.map_or(message, str::to_owned),
            is_failing: false,
        };
        if conditions.frozen.is_some() {
            self.history.clear();
            return None;
        }
        let Step::Scale(to) = step else { return None };
        Some(ScalingCommand::Set { from: count, to, reason: self.reason(load, desired) })
    }

    fn reason(&self, load: Load, desired: u32) -> String {
        let (metric, unit) = match self.scale.metric {
            ScaleMetric::Cpu => ("CPU usage", "%"),
            ScaleMetric::Connections => ("connections", ""),
            ScaleMetric::Query { .. } => ("query value", ""),
        };
        let mean = decimal(load.mean_milli());
        let target = self.scale.target;
        format!(
            "{metric} {mean}{unit} per instance, target {target}{unit}, {} ready, {desired} desired",
            load.instances
        )
    }
}

/// Formats thousandths with at most two decimal places.
fn decimal(milli: u64) -> String {
    let text = format!("{}.{:02}", milli / 1000, milli % 1000 / 10);
    text.trim_end_matches('0').trim_end_matches('.').to_owned()
}
