//! Keeps this host's copies of replicated volumes in line with the state, and reports on them (`docs/internals/VOLUMES.md`).
//! The agent only observes; every change is made by a short-lived program under the guard. Nothing runs while the cluster has no
//! volumes.

mod copy;
mod endpoint;
mod mark;
mod pool;
mod probes;
mod questions;
mod report;
mod view;

use std::collections::BTreeMap;
use std::net::IpAddr;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use muster_base::clock;
use muster_base::probes::Probes;
use muster_base::submit::{Submit, SubmitError};
use muster_core::command::Command;
use muster_core::id::{NodeId, ServiceName, SlotId};
use muster_core::problem::MAX_MESSAGE_BYTES;
use muster_core::state::State;
use muster_core::state::apply::Reply;
use muster_core::volume::{CopyId, HostCommand, VolumeCommand};
use muster_guard::disk::RELEASE_SIGNAL;
use muster_guard::protocol::{self as guard, Request, TaskState};
use muster_runners::volume::protocol::{Change, Provisioned};
use serde::Serialize;
use serde::de::DeserializeOwned;
use tokio::sync::{Notify, watch};
use tokio::task::{AbortHandle, JoinSet};

use self::endpoint::Identity;
use self::view::View;
use super::AgentHandle;
use crate::driver::calls::ORDER_TIME;
use crate::driver::one_shot::OneShot;
use crate::driver::under_guard::reason;

/// The interval at which DRBD is observed while this host has copies. No failover waits for it.
const OBSERVATION_INTERVAL: Duration = Duration::from_millis(250);
/// The delay before a command that the cluster has not accepted is sent again.
const RETRY_PAUSE: Duration = Duration::from_millis(500);

/// The settings of this host.
#[derive(Clone, Debug)]
pub struct Settings {
    /// This node.
    pub node: NodeId,
    /// The location of the pool.
    pub pool: String,
    /// The address for replication; `None`: the node's.
    pub address: Option<IpAddr>,
}

/// The context that the loops of this module share.
struct Host {
    settings: Settings,
    agent: AgentHandle,
    run_dir: PathBuf,
    state: watch::Receiver<Arc<State>>,
    submit: Arc<dyn Submit>,
    probes: Probes,
    /// Set once this agent's state is known to be recent. An older one could make it discard or initialise a copy.
    identity: watch::Sender<Option<Arc<Identity>>>,
    provisioned: watch::Sender<Arc<Provisioned>>,
    /// Asks for an observation before the interval has passed.
    observe_now: Notify,
    /// The latest request of each handler for an exclusion.
    handler_calls: watch::Sender<BTreeMap<ServiceName, copy::HandlerCall>>,
}

impl AgentHandle {
    /// Manages this host's copies until the future is dropped.
    pub async fn keep_volumes(
        self,
        settings: Settings,
        mut state: watch::Receiver<Arc<State>>,
        submit: Arc<dyn Submit>,
        probes: Probes,
    ) {
        let Some(run_dir) = self.run_dir.clone() else { return };
        let addresses =
            |state: &State| state.nodes.get(&settings.node).map(|node| node.description.addresses.clone());

        while state.wait_for(|state| state.volumes.is_used()).await.is_ok() {
            // The endpoint for replication is derived from these. A restarted agent begins with those of its previous run.
            let known = addresses(&state.borrow());
            let host = Arc::new(Host {
                settings: settings.clone(),
                agent: self.clone(),
                run_dir: run_dir.clone(),
                state: state.clone(),
                submit: Arc::clone(&submit),
                probes: probes.clone(),
                identity: watch::Sender::default(),
                provisioned: watch::Sender::default(),
                observe_now: Notify::new(),
                handler_calls: watch::Sender::default(),
            });

            let work = async { tokio::join!(pool::keep(&host), questions::serve(&host), observe(&host)) };
            tokio::select! {
                _ = work => return,
                _ = state.wait_for(|state| !state.volumes.is_used() || addresses(state) != known) => {}
            }
        }
    }
}

/// Publishes observations, and runs a task for each service that has or had a copy here.
async fn observe(host: &Arc<Host>) {
    let Some(identity) = host.await_identity().await else { return };
    let mut state = host.state.clone();
    let views = watch::Sender::<Option<Arc<View>>>::default();
    let mut tasks = JoinSet::new();
    let mut running = BTreeMap::<ServiceName, AbortHandle>::new();

    loop {
        let current = Arc::clone(&state.borrow_and_update());
        match View::take(current, &host.settings, host.run_dir.clone(), identity.endpoint).await {
            Ok(view) => {
                let view = Arc::new(view);
                running.retain(|service, task| {
                    let is_needed = view.services().any(|known| known == service);
                    if !is_needed {
                        task.abort();
                    }
                    is_needed
                });

                views.send_replace(Some(Arc::clone(&view)));

                for service in view.services() {
                    running.entry(service.clone()).or_insert_with(|| {
                        let host = Arc::clone(host);
                        let identity = Arc::clone(&identity);
                        tasks.spawn(copy::keep(host, identity, service.clone(), views.subscribe()))
                    });
                }
            }
            Err(error) => tracing::warn!(%error, "cannot observe the replicated volumes"),
        }

        while tasks.try_join_next().is_some() {}
        tokio::select! {
            changed = state.changed() => if changed.is_err() { return },
            () = host.observe_now.notified() => {}
            () = tokio::time::sleep_until(clock::monotonic() + OBSERVATION_INTERVAL), if !running.is_empty() => {}
        }
    }
}

impl Host {
    async fn await_identity(&self) -> Option<Arc<Identity>> {
        self.identity.subscribe().wait_for(Option::is_some).await.ok()?.clone()
    }

    fn state(&self) -> Arc<State> {
        Arc::clone(&self.state.borrow())
    }

    /// Commits a command, and returns once this agent's state includes it.
    async fn commit(&self, command: VolumeCommand) -> Result<(), SubmitError> {
        let Reply { revision, .. } = self.submit.submit(Command::Volume(command)).await?;

        let mut state = self.state.clone();
        let _is_applied = state.wait_for(|state| state.revision >= revision).await.is_ok();
        Ok(())
    }

    fn command(copy: CopyId, service: &ServiceName, command: HostCommand) -> VolumeCommand {
        VolumeCommand::Host { copy, service: service.clone(), command }
    }

    /// Runs a program for volumes under the guard.
    async fn run<T: DeserializeOwned>(
        &self,
        subcommand: &'static str,
        subject: &str,
        limit: Duration,
        request: &(impl Serialize + Sync),
    ) -> Result<T, String> {
        let guard = &self.agent.guard;
        let run_dir = &self.run_dir;
        let program =
            OneShot { guard, run_dir, subcommand, kind: "volume", subject, among_mounts: None, limit };

        let answer = program
            .run(request)
            .await
            .map_err(|error| format!("cannot start 'muster {subcommand}': {error}"))?;
        answer.map_err(|error| format!("'muster {subcommand}' failed: {error}"))
    }

    /// Runs `muster volume step`. The guard runs one program for each subject.
    async fn change(&self, subject: &str, limit: Duration, change: &Change) -> Result<(), String> {
        self.run::<Result<(), String>>("volume step", subject, limit, change).await?
    }

    /// V6: kills the tasks of a service whose writes are suspended and must not complete.
    async fn kill_instance(&self, service: &ServiceName) {
        let guard = &self.agent.guard;
        let slot = SlotId { service: service.clone(), index: 0 };
        let Ok(guard::Reply::Tasks(mut tasks)) = guard.call(Request::ListTasks, ORDER_TIME).await else {
            return;
        };
        tasks.retain(|task| task.slot == slot && !matches!(task.state, TaskState::Exited { .. }));

        // The holders come last, because their death allows the writes to complete.
        for task in tasks.iter().rev() {
            let request = Request::StopTask { slot: slot.clone(), task: task.task.clone(), grace_ms: 0 };
            // It may have exited meanwhile.
            guard.order(request, ORDER_TIME).await.ok();
        }

        // The guard lets a stopped holder flush without a time limit, and that flush waits for the suspended writes. The release
        // signal ends a holder at once; the other tasks are being killed already.
        for task in tasks {
            let request =
                Request::Signal { slot: slot.clone(), task: task.task, signal: RELEASE_SIGNAL as i32 };
            guard.order(request, ORDER_TIME).await.ok();
        }
    }
}

/// Makes a program's message fit for the replicated state.
fn message(text: &str) -> String {
    let mut text = reason::cleaned(text);
    while text.len() > MAX_MESSAGE_BYTES {
        text.pop();
    }
    text
}
