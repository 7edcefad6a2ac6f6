//! Connects the runners of replicated tasks to the replicated state: sends each its directive, and records its reports.

mod findings;
mod passwords;
mod probes;
mod reports;
mod repository;
mod silence;

use std::collections::BTreeMap;
use std::io;
use std::sync::Arc;
use std::time::Duration;

use futures::FutureExt;
use futures::future::{BoxFuture, Fuse, FusedFuture};
use muster_base::clock;
use muster_base::probes::{Probes, Recorder};
use muster_base::submit::Submit;
use muster_base::task::SecretSource;
use muster_core::backoff::Backoff;
use muster_core::command::Command;
use muster_core::id::{ClusterId, Generation, NodeId, NodeName, SlotId};
use muster_core::promotion::{Activity, Data, Directive, DiskMark, Order, Report};
use muster_core::state::State;
use muster_core::state::replica_sets::PromotionCommand;
use muster_guard::protocol::Request;
use muster_runners::replica::channel::Connection;
use muster_runners::socket_name::Socket;
use tokio::sync::{mpsc, watch};
use tokio::time::{sleep, sleep_until};
use tokio_util::task::AbortOnDropHandle;

use self::findings::Findings;
use self::passwords::PasswordFetcher;
use self::probes::outcomes_of;
use self::reports::Reports;
use self::repository::AccessFetcher;
use self::silence::{SILENCE_LIMIT, Silence};
use super::Options;
use super::health::{HealthReport, Verdict};
use super::reconcile::HEALTH_REPORTS_MAX;
use super::session::SessionKeeper;
use crate::driver::TaskId;
use crate::driver::calls::ORDER_TIME;
use crate::guard_link::GuardLink;
use crate::guard_link::door::GuardConnector;

/// The pause between attempts to connect doubles from the first to the second of these.
const CONNECT_PAUSES: Backoff = Backoff::new(Duration::from_millis(2), Duration::from_millis(200));
/// How long a submitted report may take to appear in this node's state before it is submitted again.
const APPLY_TIME: Duration = Duration::from_secs(2);
/// The pause after a report or a request to the guard has failed.
const RETRY_PAUSE: Duration = Duration::from_millis(50);
/// The longest time for which a new run gets no directive, and so starts no server, while the other members open a primary.
const DEFER_TIME: Duration = Duration::from_secs(1);

/// A running runner.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Runner {
    pub id: TaskId,
    pub generation: Generation,
    /// The agent's count of the task's starts.
    pub start: u64,
    pub pid: i32,
}

/// The size of each database's data directory in bytes, as its runner has reported it.
pub(super) type DataSizes = watch::Sender<BTreeMap<SlotId, u64>>;

/// The handles that every link uses.
#[derive(Clone)]
struct Shared {
    cluster: ClusterId,
    node: NodeId,
    node_name: NodeName,
    state: watch::Receiver<Arc<State>>,
    guard: GuardLink,
    connector: Arc<dyn GuardConnector>,
    submit: Arc<dyn Submit>,
    secrets: Arc<dyn SecretSource>,
    reports: mpsc::Sender<(Runner, Report)>,
    health: mpsc::Sender<HealthReport>,
    probes: Probes,
    findings: Findings,
    data_sizes: DataSizes,
}

/// The links to all runners of this host.
pub(super) struct Links {
    shared: Shared,
    links: BTreeMap<SlotId, LinkHandle>,
}

/// Controls a running [`Link`], which ends when this value is dropped.
struct LinkHandle {
    runner: Runner,
    is_suspended: watch::Sender<bool>,
    _task: AbortOnDropHandle<()>,
}

impl Links {
    /// Uses the same handles as `keeper`. Also returns the receiver of the runners' reports, and the sizes of their data.
    pub fn new(
        keeper: &SessionKeeper,
        options: &Options,
        health: &mpsc::Sender<HealthReport>,
    ) -> (Self, mpsc::Receiver<(Runner, Report)>, DataSizes) {
        let (reports, receiver) = mpsc::channel(HEALTH_REPORTS_MAX);
        let shared = Shared {
            cluster: options.cluster,
            node: keeper.node,
            node_name: options.node_name.clone(),
            secrets: Arc::clone(&options.secrets),
            state: keeper.state.clone(),
            guard: keeper.guard.clone(),
            connector: Arc::clone(&options.guard),
            submit: Arc::clone(&keeper.submit),
            reports,
            health: health.clone(),
            probes: options.problems.probes.clone(),
            findings: Findings::new(&options.problems),
            data_sizes: DataSizes::default(),
        };

        let data_sizes = shared.data_sizes.clone();
        (Self { shared, links: BTreeMap::new() }, receiver, data_sizes)
    }

    /// Keeps a link to a slot's runner, or to none. `is_suspended`: the runner may be frozen.
    pub fn keep(&mut self, slot: &SlotId, runner: Option<Runner>, is_suspended: bool) {
        if let Some(handle) = self.links.get(slot)
            && runner.as_ref() == Some(&handle.runner)
        {
            handle.is_suspended.send_if_modified(|old| std::mem::replace(old, is_suspended) != is_suspended);
            return;
        }

        if self.links.remove(slot).is_some() {
            self.shared.data_sizes.send_if_modified(|sizes| sizes.remove(slot).is_some());
        }

        let Some(runner) = runner else { return };
        let (sender, receiver) = watch::channel(is_suspended);
        let silence = Silence::new(receiver, clock::monotonic());
        let link = Link { shared: self.shared.clone(), runner: runner.clone(), silence };
        let task = AbortOnDropHandle::new(tokio::spawn(link.run()));
        self.links.insert(slot.clone(), LinkHandle { runner, is_suspended: sender, _task: task });
    }
}

struct Link {
    shared: Shared,
    runner: Runner,
    silence: Silence,
}

impl Link {
    async fn run(mut self) {
        let cluster = self.shared.cluster;
        let node = self.shared.node_name.as_str();
        let socket = Socket::Replica.name(cluster, node, &self.runner.id, self.runner.generation);
        let mut pause = CONNECT_PAUSES.first;

        loop {
            let error = match self.shared.connector.connect_runner(&socket, self.runner.pid).await {
                Ok(connection) => self.exchange(connection).await.unwrap_or_else(|error| error),
                Err(error) => error,
            };

            if self.silence.is_too_long(clock::monotonic()) {
                let verdict = Verdict::Unhealthy(format!(
                    "it has not reported for {} s: {error}",
                    SILENCE_LIMIT.as_secs()
                ));
                let report = HealthReport { id: self.runner.id.clone(), run: self.runner.start, verdict };
                let _agent_stops = self.shared.health.send(report).await;
                self.silence.restart(clock::monotonic());
            }

            sleep(pause).await;
            pause = CONNECT_PAUSES.after(pause);
        }
    }

    fn record_size(&self, data_bytes: Option<u64>) {
        let slot = &self.runner.id.slot;
        self.shared.data_sizes.send_modify(|sizes| {
            match data_bytes {
                Some(bytes) => sizes.insert(slot.clone(), bytes),
                None => sizes.remove(slot),
            };
        });
    }

    /// Runs until the connection fails.
    async fn exchange(&mut self, mut connection: Connection) -> io::Result<io::Error> {
        let mut reports = Reports::new(clock::monotonic());
        let mut sent: Option<Directive> = None;
        let mut recording: Fuse<BoxFuture<'static, ()>> = Fuse::terminated();
        let mut passwords = PasswordFetcher::new();
        let mut access = AccessFetcher::new();
        let mut probes = Recorder::new(&self.shared.probes);
        let findings = self.shared.findings.recorder(&self.runner);
        let deferred_until = clock::monotonic() + DEFER_TIME;

        loop {
            let state = Arc::clone(&self.shared.state.borrow_and_update());
            let now = clock::monotonic();
            let mut wake = reports.wake(now).unwrap_or(self.silence.deadline());

            if let Some(report) = reports.take_for_host(now) {
                self.shared.reports.send((self.runner.clone(), report)).await.map_err(io::Error::other)?;
            }

            if sent.is_none() && now < deferred_until && self.can_wait(&state, reports.latest()) {
                wake = wake.min(deferred_until);
            } else if let Some(mut directive) = self.directive(&state) {
                directive.passwords = passwords.current(&self.shared, &self.runner, &state);
                directive.repository =
                    access.current(&self.shared, &self.runner, &state, directive.lineage.as_deref());

                if let Some(recorded) = self.recorded(&state)
                    && let Some(report) = reports.take_for_state(recorded, directive.barrier(), now)
                {
                    recording = self.record(report).fuse();
                }

                if let Some(report) = reports.latest()
                    && differs_from_sent(&directive, sent.as_ref())
                {
                    if self.arm(&state, report, &directive, sent.as_ref()).await {
                        connection.send(&directive).await?;
                        sent = Some(directive);
                    } else {
                        wake = clock::monotonic() + RETRY_PAUSE;
                    }
                }
            }

            tokio::select! {
                biased;
                received = connection.receive_report() => {
                    let (mut report, diagnostics) = received?;
                    probes.replace(outcomes_of(&state, &self.runner.id.slot.service, diagnostics.probes));
                    findings.replace( diagnostics.findings);
                    self.record_size(diagnostics.data_bytes);


                    let recorded_mark = self.recorded(&state).and_then(|recorded| recorded.disk_mark);
                    report.disk_mark = DiskMark::later(recorded_mark, report.disk_mark);
                    reports.receive(report, clock::monotonic());
                    self.silence.restart(clock::monotonic());
                }
                changed = self.shared.state.changed() => changed.map_err(io::Error::other)?,
                () = &mut recording, if !recording.is_terminated() => reports.finish_submission(),
                () = passwords.finished() => {}
                () = access.finished() => {}
                () = sleep_until(wake) => if self.silence.is_too_long(clock::monotonic()) {
                    return Ok(io::ErrorKind::TimedOut.into());
                },
            }
        }
    }

    /// Whether the runner has not examined its data yet, and no client waits for it.
    fn can_wait(&self, state: &State, report: Option<&Report>) -> bool {
        let is_unexamined = report.is_some_and(|report| report.data == Data::Unknown);
        if !is_unexamined {
            return false;
        }

        let slot = &self.runner.id.slot;
        let Some((set, context)) = state.replica_set(&slot.service, state.now) else { return false };
        set.opens_without(&context, slot.index)
    }

    /// The directive, if the state has the runner's placement.
    fn directive(&self, state: &State) -> Option<Directive> {
        state.slots.get(&self.runner.id.slot)?.placement(self.runner.generation)?;
        state.directive(&self.runner.id.slot)
    }

    /// The member's report in the state, if the state would accept another one.
    fn recorded<'a>(&self, state: &'a State) -> Option<&'a Report> {
        let slot = &self.runner.id.slot;
        let placement = state.slots.get(slot)?.placement(self.runner.generation)?;
        // An orphaned placement has no session.
        placement.session?;

        let member = state.replica_sets.get(&slot.service)?.members.get(&slot.index)?;
        Some(&member.report)
    }

    /// Submits a report, and waits until this node's state shows the result.
    fn record(&self, report: Report) -> BoxFuture<'static, ()> {
        let slot = &self.runner.id.slot;
        let submit = Arc::clone(&self.shared.submit);
        let mut state = self.shared.state.clone();
        let command = PromotionCommand::Report {
            node: self.shared.node,
            member: slot.index,
            generation: self.runner.generation,
            report: Box::new(report),
        };
        let command = Command::Promotion { service: slot.service.clone(), command };
        let instance = slot.clone();

        Box::pin(async move {
            match submit.submit(command).await {
                Ok(reply) => {
                    let applied =
                        async { state.wait_for(|state| state.revision >= reply.revision).await.is_ok() };
                    let _is_applied = tokio::time::timeout(APPLY_TIME, applied).await;
                }
                Err(error) => {
                    tracing::debug!(%instance, "the report of a replica was not recorded: {error}");
                    sleep(RETRY_PAUSE).await;
                }
            }
        })
    }

    /// P1: the guard binds the task to the lease before the runner is told to promote. Returns whether the directive may be sent.
    async fn arm(
        &self,
        state: &State,
        report: &Report,
        directive: &Directive,
        sent: Option<&Directive>,
    ) -> bool {
        let promotes = |directive: &Directive| {
            matches!(directive.order, Order::Lead { .. }) && directive.run == report.run
        };
        let is_armed =
            matches!(report.activity, Activity::Promoting | Activity::Primary) || sent.is_some_and(promotes);
        if is_armed || !promotes(directive) {
            return true;
        }

        let slot = &self.runner.id.slot;
        let Some(primary) = state.replica_sets.get(&slot.service).and_then(|set| set.primary()) else {
            return false;
        };

        let request = Request::SetPrimary { slot: slot.clone(), session: primary.session, primary: true };
        if let Err(error) = self.shared.guard.order(request, ORDER_TIME).await {
            tracing::debug!(instance = %slot, "not promoted yet: {error}");
            return false;
        }
        true
    }
}

/// Whether the runner lacks this directive. A newer revision alone is no difference.
fn differs_from_sent(directive: &Directive, sent: Option<&Directive>) -> bool {
    let Some(sent) = sent else { return true };
    Directive { revision: directive.revision, ..sent.clone() } != *directive
}
