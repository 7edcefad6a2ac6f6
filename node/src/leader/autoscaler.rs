//! Samples the load of autoscaled services on the leader, and changes their counts.
//!
//! Samples stay in the leader's memory, and only decisions enter the log. Each sample is a task of its own, so a slow node or
//! Prometheus server delays only the services that depend on it.

mod holds;
mod meter;
mod nodes;
mod prometheus;
mod service;

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use muster_api::autoscaler_status::AutoscalerStatus;
use muster_api::handles::Handles;
use muster_base::clock;
use muster_base::submit::Submit;
use muster_core::command::Command;
use muster_core::id::ServiceName;
use muster_core::problem::{Problem, kind};
use muster_core::scheduler::is_mass_failure;
use muster_core::spec::ScaleMetric;
use muster_core::state::State;
use muster_core::state::scaling::ScalingCommand;
use tokio::task::JoinSet;
use tokio::time::{Instant, MissedTickBehavior, interval_at};
use tokio_util::sync::CancellationToken;

use self::holds::Conditions;
use self::nodes::{Nodes, ReadyInstance};
use self::prometheus::Prometheus;
use self::service::{Measurement, Scaler};
use super::leadership::while_leading;

/// Samples begin at multiples of this, so that services share their calls to a node.
const TICK: Duration = Duration::from_millis(500);
/// The maximum number of services that get a problem of their own. A host's report has room for few problems.
const MAX_NAMED_PROBLEMS: usize = 8;
const COMPONENT: &str = "autoscaler";

/// Runs until `stop`.
pub(crate) async fn run(handles: Handles, stop: CancellationToken) {
    stop.run_until_cancelled(while_leading(&handles, || Autoscaler::new(handles.clone()).lead())).await;
}

/// The autoscaler of one term.
struct Autoscaler {
    handles: Handles,
    began: Instant,
    scalers: BTreeMap<ServiceName, Scaler>,
    /// The number of scalers that were created so far.
    created: u64,
    nodes: Nodes,
    prometheus: Prometheus,
    /// At most one for each scaler.
    tasks: JoinSet<Finished>,
    /// Whether mass-failure protection was active at the last tick.
    is_mass_failure: bool,
}

/// The result of a task.
struct Finished {
    service: ServiceName,
    /// The [`Scaler::id`], which differs if the settings have changed meanwhile.
    scaler: u64,
    outcome: Outcome,
}

enum Outcome {
    Measured(Vec<ReadyInstance>, Measurement),
    Submitted(Result<(), String>),
}

impl Autoscaler {
    fn new(handles: Handles) -> Self {
        Self {
            nodes: Nodes::new(handles.clone()),
            handles,
            began: clock::monotonic(),
            scalers: BTreeMap::new(),
            created: 0,
            prometheus: Prometheus::default(),
            tasks: JoinSet::new(),
            is_mass_failure: false,
        }
    }

    /// Returns only when the agent stops.
    async fn lead(mut self) {
        let mut changes = self.handles.published.structural_changes.clone();
        changes.mark_changed();
        let mut ticks = interval_at(self.began, TICK);
        ticks.set_missed_tick_behavior(MissedTickBehavior::Skip);
        loop {
            tokio::select! {
                _ = ticks.tick() => {
                    if self.scalers.is_empty() || changes.has_changed().unwrap_or(true) {
                        if changes.changed().await.is_err() {
                            return;
                        }
                        self.follow(&self.state());
                    }
                    self.sample_due(&self.state());
                    self.report_problems();
                }
                Some(finished) = self.tasks.join_next() => match finished {
                    Ok(finished) => self.finish(finished),
                    Err(error) => {
                        // Its scaler would wait for it indefinitely.
                        tracing::error!(%error, "a task of the autoscaler failed; discarding all samples");
                        self.scalers.clear();
                        changes.mark_changed();
                    }
                },
            }
        }
    }

    fn state(&self) -> Arc<State> {
        self.handles.published.state.borrow().clone()
    }

    fn now_ms(&self) -> u64 {
        millis(clock::monotonic().duration_since(self.began))
    }

    /// Keeps one scaler for each autoscaled service that should run.
    fn follow(&mut self, state: &State) {
        self.scalers.retain(|name, scaler| state.services.get(name).is_some_and(|s| scaler.serves(s)));
        self.handles
            .autoscaler
            .send_modify(|status| status.latest.retain(|name, _| self.scalers.contains_key(name)));
        for (name, service) in &state.services {
            if !self.scalers.contains_key(name)
                && let Some(scaler) = Scaler::new(self.created, service)
            {
                self.created += 1;
                self.scalers.insert(name.clone(), scaler);
            }
        }
    }

    fn sample_due(&mut self, state: &State) {
        let now_ms = self.now_ms();
        let mut round = self.nodes.round(state);
        let mut due = Vec::new();
        for (name, scaler) in &mut self.scalers {
            if scaler.begin_if_due(now_ms) {
                let ready = ReadyInstance::all(state, name);
                round.want(name, scaler.metric(), &ready);
                due.push((name.clone(), scaler.id, scaler.metric().clone(), ready));
            }
        }
        if due.is_empty() {
            return;
        }
        self.is_mass_failure = is_mass_failure(state, self.handles.proposer.now(state));
        self.prometheus.forget_idle_servers();
        let calls = round.start();
        for (service, scaler, metric, ready) in due {
            let finished = move |ready, measurement| Finished {
                service,
                scaler,
                outcome: Outcome::Measured(ready, measurement),
            };
            match metric {
                ScaleMetric::Query { prometheus, query } if !ready.is_empty() => {
                    let answer = self.prometheus.query(prometheus, query);
                    self.tasks.spawn(async move { finished(ready, Measurement::Query(answer.await)) });
                }
                _ => {
                    let replies = calls.replies_for(&ready);
                    self.tasks.spawn(async move { finished(ready, Measurement::Nodes(replies.await)) });
                }
            }
        }
    }

    fn finish(&mut self, Finished { service: name, scaler: id, outcome }: Finished) {
        let state = self.state();
        let now_ms = self.now_ms();
        let Some(scaler) = self.scalers.get_mut(&name).filter(|scaler| scaler.id == id) else { return };
        // Otherwise the next tick replaces the scaler.
        let Some(service) = state.services.get(&name).filter(|service| scaler.serves(service)) else {
            return scaler.submitted(Ok(()));
        };
        let command = match outcome {
            Outcome::Measured(sampled, measurement) => {
                let now = self.handles.proposer.now(&state);
                let conditions = Conditions::of(&state, service, now, self.is_mass_failure);
                scaler.measured(&conditions, &sampled, measurement, now_ms)
            }
            Outcome::Submitted(result) => {
                scaler.submitted(result);
                None
            }
        };
        self.handles.autoscaler.send_modify(|status| {
            status.latest.insert(name.clone(), scaler.latest.clone());
        });
        if let Some(command) = command {
            self.submit(name, id, command);
        }
    }

    fn submit(&mut self, service: ServiceName, scaler: u64, command: ScalingCommand) {
        let proposer = self.handles.proposer.clone();
        self.tasks.spawn(async move {
            let result = proposer.submit(Command::Scaling { service: service.clone(), command }).await;
            let result = result.map(drop).map_err(|error| error.to_string());
            if let Err(error) = &result {
                tracing::warn!(%service, error, "cannot change the count of an autoscaled service");
            }
            Finished { service, scaler, outcome: Outcome::Submitted(result) }
        });
    }

    fn report_problems(&self) {
        let mut failing = self.scalers.iter().filter_map(|(name, scaler)| Some((name, scaler.fault()?)));
        let describe = |(name, cause): (&ServiceName, &str)| {
            let message = format!("service {name} is not autoscaled because its load is unknown: {cause}");
            Problem::new(kind::AUTOSCALING, message).of(name)
        };
        let mut problems: Vec<Problem> = failing.by_ref().take(MAX_NAMED_PROBLEMS).map(describe).collect();
        if failing.next().is_some() {
            let message = "further services are not autoscaled because their load is unknown; \
                           the leader's metric muster_autoscaling_failing lists all of them";
            problems.push(Problem::new(kind::AUTOSCALING, message.to_owned()));
        }
        self.handles.problems.set(COMPONENT, problems);
    }
}

impl Drop for Autoscaler {
    /// The samples and problems of a former leader are out of date.
    fn drop(&mut self) {
        self.handles.autoscaler.send_replace(AutoscalerStatus::default());
        self.handles.problems.set(COMPONENT, Vec::new());
    }
}

fn millis(duration: Duration) -> u64 {
    u64::try_from(duration.as_millis()).unwrap_or(u64::MAX)
}
