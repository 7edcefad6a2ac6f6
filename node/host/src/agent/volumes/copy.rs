//! Changes the DRBD resource of one service whenever it differs from the state.

use std::sync::Arc;
use std::time::Duration;

use muster_base::clock;
use muster_core::id::{Generation, Revision, ServiceName};
use muster_core::volume::HostCommand;
use muster_core::volume::host::{Directive, Step, next_step};
use muster_core::volume::report::Observation;
use muster_runners::volume::needs_resize;
use muster_runners::volume::protocol::{Change, Resource};
use tokio::sync::watch;
use tokio::time::Instant;

use super::endpoint::Identity;
use super::view::View;
use super::{Host, mark, message, probes, report};

/// The time limit of a change. Attaching reads the bitmap, which has 512 MiB for the largest volume.
const CHANGE_TIME: Duration = Duration::from_secs(300);
/// The number of changes that follow each other without a delay: enough for a rejoin after a split brain.
const PROMPT_CHANGES: u32 = 4;
/// The delay between further changes grows by this much each time.
const DELAY_STEP: Duration = Duration::from_secs(1);
/// The upper limit of that delay.
const MAX_DELAY: Duration = Duration::from_secs(10);
/// A running handler asks more often than this. Without one, suspended I/O would never resume or fail.
const HANDLER_SILENCE: Duration = Duration::from_secs(20);
/// The interval at which a due replacement is requested.
const REPLACEMENT_INTERVAL: Duration = Duration::from_secs(5);

pub(super) type Views = watch::Receiver<Option<Arc<View>>>;

/// A request of DRBD's handler for an exclusion.
#[derive(Clone, Copy, Debug)]
pub(super) struct HandlerCall {
    pub time: Instant,
    pub generation: Generation,
    pub is_refused: bool,
    /// When the handler last asked while the host's tasks were frozen.
    pub frozen_at: Option<Instant>,
}

/// The results of the changes, for the report.
#[derive(Clone, Debug, Default)]
pub(super) struct Outcome {
    pub error: Option<String>,
    /// The request of a finished comparison, and the amount of data that differs.
    pub verified: Option<(Revision, u64)>,
    /// V11: the number of a copy, and the latest mark on its disk.
    pub mark: Option<(Revision, u64)>,
    /// The result of the latest write of the mark. A failure appears only when it has been repeated.
    pub mark_result: Option<Result<(), String>>,
    /// The start of the first write of the mark since the last successful one.
    pub marking_since: Option<Instant>,
}

/// Runs until it is aborted. A change may wait for a hung disk, so the other loops are independent of it.
pub(super) async fn keep(host: Arc<Host>, identity: Arc<Identity>, service: ServiceName, views: Views) {
    let outcome = watch::Sender::default();
    let changer = Changer {
        host: &host,
        identity: &identity,
        service: &service,
        outcome: &outcome,
        directive: Directive::default(),
        changes: 0,
        not_before: clock::monotonic(),
        verifying: None,
    };

    tokio::join!(
        changer.run(views.clone()),
        end_suspension(&host, &service, views.clone()),
        replace_peer(&host, &service),
        mark::keep(&host, &service, views.clone(), &outcome),
        probes::keep(&host, &service, views.clone(), outcome.subscribe()),
        report::keep(&host, &service, views, outcome.subscribe()),
    );
}

/// Waits for an observation that began after `time`.
pub(super) async fn view_after(views: &mut Views, time: Instant) -> Option<Arc<View>> {
    views.wait_for(|view| view.as_ref().is_some_and(|view| view.time > time)).await.ok()?.clone()
}

struct Changer<'a> {
    host: &'a Host,
    identity: &'a Identity,
    service: &'a ServiceName,
    outcome: &'a watch::Sender<Outcome>,
    /// The latest directive, and the number of changes since it was given or the copies were in sync.
    directive: Directive,
    changes: u32,
    not_before: Instant,
    /// The request of the comparison that this host has started.
    verifying: Option<Revision>,
}

impl Changer<'_> {
    async fn run(mut self, mut views: Views) {
        let mut after = clock::monotonic();
        self.host.observe_now.notify_one();

        while let Some(view) = view_after(&mut views, after).await {
            after = view.time;
            let Some(change) = self.decide(&view) else { continue };

            let result = self.host.change(self.service.as_str(), CHANGE_TIME, &change).await;
            let error = result.err().map(|why| message(&why));
            if let Some(error) = &error {
                tracing::warn!(service = %self.service, "cannot change the copy of the volumes: {error}");
                self.verifying = None;
            }
            self.outcome.send_modify(|outcome| outcome.error = error);

            self.changes = self.changes.saturating_add(1);
            let delay = (DELAY_STEP * self.changes.saturating_sub(PROMPT_CHANGES)).min(MAX_DELAY);
            // The next decision needs an observation that began after this change.
            after = clock::monotonic();
            self.not_before = after + delay;
            self.host.observe_now.notify_one();
        }
    }

    /// Returns the change that is due, if any.
    fn decide(&mut self, view: &View) -> Option<Change> {
        let attached = view.attached(self.service);
        if attached.is_none() && view.found.contains_key(self.service) {
            // The kernel's resource is not that of the wanted copy.
            if view.time < self.not_before {
                return None;
            }
            return Some(Change::Down(self.service.clone()));
        }

        let resource = view.wanted.get(self.service)?;
        let seen = attached.map(|found| found.seen).unwrap_or_default();
        if self.directive != resource.directive {
            self.directive = resource.directive;
            self.changes = 0;
            self.not_before = view.time;
        }
        let is_delayed = view.time < self.not_before;
        let needs_verification = self.follow_verification(view, resource, &seen);

        if next_step(&resource.directive, &seen).is_some() || needs_resize(resource, &seen) {
            if is_delayed {
                return None;
            }
            let secret = self.identity.secret(resource);
            return Some(Change::Converge { resource: Box::new(resource.clone()), secret });
        }

        if needs_verification {
            let request = view.state.volumes.sets.get(self.service)?.verifying;
            self.verifying = if is_delayed { None } else { request };
            return self.verifying.map(|_| Change::Verify(self.service.clone()));
        }

        // No change is needed, so the error of an earlier one no longer applies.
        if seen.is_in_sync() {
            self.changes = 0;
        }
        self.outcome.send_if_modified(|outcome| outcome.error.take().is_some());
        None
    }

    /// Records the result of a comparison, and returns whether this host has to start one.
    fn follow_verification(&mut self, view: &View, resource: &Resource, seen: &Observation) -> bool {
        // The host of the first copy runs the comparison.
        let set = view.state.volumes.sets.get(self.service);
        let first_copy = set.and_then(|set| set.copies.first());
        let is_first = first_copy.is_some_and(|copy| copy.id.node == self.host.settings.node);
        let request = if is_first && seen.is_in_sync() { set.and_then(|set| set.verifying) } else { None };

        // A disconnection interrupts a comparison, which then starts again.
        if self.verifying != request {
            self.verifying = None;
        }
        let Some(request) = request else { return false };

        let minors: Vec<u32> = resource.volumes.iter().map(|volume| volume.minor).collect();
        let is_done = self.outcome.borrow().verified.is_some_and(|(done, _)| done == request);
        if is_done || view.kernel.progress(&minors).is_some() {
            return false;
        }
        if self.verifying.is_none() {
            return true;
        }

        // The comparison was started and is no longer in progress, so it has finished.
        let verified = Some((request, view.kernel.out_of_sync_bytes(&minors)));
        self.outcome.send_modify(|outcome| outcome.verified = verified);
        false
    }
}

/// V6: kills the instance if its suspended writes can never be allowed to complete. The handler or the next change then fails
/// them.
async fn end_suspension(host: &Host, service: &ServiceName, mut views: Views) {
    let mut after = clock::monotonic();
    let mut suspended_since = None;

    while let Some(view) = view_after(&mut views, after).await {
        after = view.time;
        let seen = match view.found.get(service) {
            Some(found) if found.seen.is_suspended => found.seen,
            Some(_) | None => {
                suspended_since = None;
                continue;
            }
        };
        let since = *suspended_since.get_or_insert(view.time);

        // Only a call for the present holder during this suspension counts.
        let latest_call = host.handler_calls.borrow().get(service).copied();
        let call = latest_call.filter(|call| Some(call.generation) == seen.holder && call.time > since);
        let silent_since = call.map_or(since, |call| call.time);
        let is_silent = view.time > silent_since + HANDLER_SILENCE;
        if is_silent {
            tracing::error!(%service, "writes are suspended, but DRBD's handler is not running; check 'drbdadm dump'");
        }

        // This step does not depend on the directive: it follows from a suspended primary without a holder.
        let is_abandoned = next_step(&Directive::default(), &seen) == Some(Step::Abandon);
        let is_refused = call.is_some_and(|call| call.is_refused);
        if is_abandoned || is_silent || is_refused {
            host.kill_instance(service).await;
        }
    }
}

/// Asks for the replacement of the other copy when it is due.
async fn replace_peer(host: &Host, service: &ServiceName) {
    loop {
        tokio::time::sleep(REPLACEMENT_INTERVAL).await;

        let state = host.state();
        let node = host.settings.node;
        let is_due = state.due_replacement(service, clock::wall_now()).is_some_and(|due| due.from != node);
        if is_due && let Some(copy) = state.volumes.sets.get(service).and_then(|set| set.copy_on(node)) {
            let _repeated = host.commit(Host::command(copy.id, service, HostCommand::ReplacePeer)).await;
        }
    }
}
