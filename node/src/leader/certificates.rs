//! Orders and renews the certificates of routes with ACME (INGRESS.md I8 to I11, I15 to I17).
//!
//! The state machine decides when an order is due and records its backoff before the CA is contacted, so a new leader needs
//! nothing from this task. Only the leader starts work. An order that has started outlives the term, and its result is forwarded
//! to the new leader, so that an election does not discard an issued certificate.
//!
//! **Architecture invariant:** no log line or failure message contains a private key.

mod account;
mod agenda;
mod challenges;
mod dns;
mod failure;
mod order;
mod renewal_info;
mod requests;
mod revocation;
mod store;
mod transport;

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use muster_api::handles::Handles;
use muster_base::clock;
use muster_base::submit::Submit;
use muster_core::command::Command;
use muster_core::spec::route::Host;
use muster_core::state::State;
use muster_core::state::ingress::{CaAction, IngressCommand};
use tokio::sync::Mutex;
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep};
use tokio_util::sync::CancellationToken;

use self::account::Sessions;
use self::agenda::{Due, NextCheck, OrderQueue, Work};
use super::leadership::while_leading;

/// The maximum number of hosts whose order or renewal information is in progress. Let's Encrypt allows bursts of ten requests.
const MAX_CONCURRENT_HOSTS: usize = 8;
/// The longest sleep while any host is managed. A step of the clock is noticed within this time.
const CLOCK_CHECK_INTERVAL: Duration = Duration::from_secs(10);
/// The interval at which the expired records of hosts without a route are removed.
const CLEANUP_INTERVAL: Duration = Duration::from_secs(60);

/// Runs until `stop`.
pub(crate) async fn run(handles: Handles, stop: CancellationToken) {
    let dispatcher = Mutex::new(Dispatcher {
        context: Arc::new(Context { handles: handles.clone(), sessions: Sessions::default() }),
        tasks: JoinSet::new(),
        hosts: BTreeSet::new(),
        request: JoinSet::new(),
        cleaned: clock::monotonic(),
    });
    stop.run_until_cancelled(while_leading(&handles, || async { dispatcher.lock().await.lead().await }))
        .await;
}

/// The resources that the tasks of all hosts share.
struct Context {
    handles: Handles,
    sessions: Sessions,
}

/// A new key would fail the orders in progress, so a rotation waits for them, and other tasks wait for it.
fn is_rotating(state: &State) -> bool {
    state.ingress.pending_request().is_some_and(|request| request.action == CaAction::RotateKey)
}

/// Starts a task for each host that is due.
struct Dispatcher {
    context: Arc<Context>,
    tasks: JoinSet<(Host, Option<NextCheck>)>,
    /// The hosts that have a task.
    hosts: BTreeSet<Host>,
    /// The task of an administrator's request, if there is one.
    request: JoinSet<()>,
    cleaned: Instant,
}

impl Dispatcher {
    /// Returns only when the agent stops.
    async fn lead(&mut self) {
        let proposer = self.context.handles.proposer.clone();
        let mut changes = self.context.handles.published.structural_changes.clone();
        let mut agenda = OrderQueue::default();
        let mut finished: Option<(Host, Option<NextCheck>)> = None;
        loop {
            let state = changes.borrow_and_update().clone();
            let now = proposer.now(&state);
            agenda.follow(&state, now);
            if let Some((host, next_check)) = finished.take() {
                self.hosts.remove(&host);
                agenda.finish(&state, &host, next_check, now);
            }

            self.start_request(&state);
            while self.has_capacity(&state)
                && let Some(due) = agenda.take_due(&state, now)
            {
                self.start(due);
            }

            let has_records = (state.check_orders().is_ok() && !state.ingress.hosts.is_empty())
                || !state.ingress.kept.is_empty();
            if has_records {
                self.clean_up(&state).await;
            }

            let next = if self.has_capacity(&state) { agenda.next() } else { None };
            let pause = next.map_or(CLOCK_CHECK_INTERVAL, |next| next.since(now).min(CLOCK_CHECK_INTERVAL));
            drop(state);
            tokio::select! {
                changed = changes.changed() => if changed.is_err() { return },
                // A task fails only while the runtime ends, because a panic aborts the agent.
                Some(Ok(result)) = self.tasks.join_next() => finished = Some(result),
                Some(_) = self.request.join_next() => {}
                () = sleep(pause), if has_records || next.is_some() => {}
            }
        }
    }

    fn has_capacity(&self, state: &State) -> bool {
        self.hosts.len() < MAX_CONCURRENT_HOSTS && !is_rotating(state)
    }

    fn start_request(&mut self, state: &State) {
        if let Some(request) = state.ingress.pending_request()
            && self.request.is_empty()
            && (self.hosts.is_empty() || !is_rotating(state))
        {
            self.request.spawn(requests::run(Arc::clone(&self.context), Arc::clone(request)));
        }
    }

    /// A host whose task is still running returns to the agenda when that task ends.
    fn start(&mut self, due: Due) {
        if !self.hosts.insert(due.host.clone()) {
            return;
        }
        let context = Arc::clone(&self.context);
        self.tasks.spawn(async move {
            let next_check = match due.work {
                Work::Order => {
                    Box::pin(order::run(&context, &due)).await;
                    None
                }
                Work::Check(order) => Box::pin(renewal_info::check(&context, &due, order)).await,
            };
            (due.host, next_check)
        });
    }

    async fn clean_up(&mut self, state: &State) {
        if clock::monotonic() - self.cleaned < CLEANUP_INTERVAL {
            return;
        }
        self.cleaned = clock::monotonic();
        let proposer = &self.context.handles.proposer;
        let now = proposer.now(state);
        let has_obsolete =
            state.obsolete_hosts(now).next().is_some() || !state.obsolete_copies(now).is_empty();
        if has_obsolete
            && let Err(error) = proposer.submit(Command::Ingress(IngressCommand::RemoveObsolete)).await
        {
            tracing::debug!(%error, "cannot remove the expired certificates of former routes");
        }
    }
}
