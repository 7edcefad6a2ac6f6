//! The means of the operator who plays a pair: the API, and the hosts' power and cables.

use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use muster_auth::principal::Principal;
use muster_harness::api::is_final;
use muster_proto::rpc::Reply;
use muster_proto::v1;
use muster_proto::v1::act_on_node_request::Act as NodeAct;
use muster_proto::v1::act_on_service_request::Act;
use muster_proto::v1::cluster_client::ClusterClient;
use tokio::sync::mpsc;
use tokio::time::{Instant, sleep};
use tonic::transport::Channel;

use super::set_up::DatabaseFile;
use crate::database::Database;
use crate::invariants::Checker;
use crate::kernel::world_ns;
use crate::machine::Place;
use crate::network::Network;
use crate::operators::{Agents, timed, within};
use crate::world::World;

/// The interval at which the operator repeats a command or looks at the status.
pub(super) const POLL_INTERVAL: Duration = Duration::from_millis(500);
/// The operator gives a command up after this time without a final answer.
const COMMAND_TIME: Duration = Duration::from_secs(20);

/// A change that the main loop makes for the operator.
#[derive(Clone, Copy, Debug)]
pub(super) enum HostAction {
    PowerOff(usize),
    Isolate(usize),
    StopAgent(usize),
    /// Undoes the three others.
    Repair(usize),
    EndRun,
}

/// The operator's own records.
#[derive(Default)]
pub(super) struct Notes {
    /// The hosts that operations have chosen.
    pub chosen: Vec<usize>,
    /// The hosts whose agents are known not to respond.
    pub unreachable: Vec<usize>,
    /// The host on which the primary was last seen.
    pub primary: usize,
    pub file: DatabaseFile,
    pub site_version: u32,
}

#[derive(Clone)]
pub(super) struct Operator {
    pub places: Vec<Place>,
    pub network: Network,
    /// The cluster's ID.
    pub cluster: Vec<u8>,
    pub database: Database,
    checker: Checker,
    actions: mpsc::Sender<HostAction>,
    /// Channels can be created only inside the operator's process.
    agents: Arc<std::sync::OnceLock<Agents>>,
    notes: Arc<Mutex<Notes>>,
}

impl Operator {
    pub fn new(world: &World, actions: mpsc::Sender<HostAction>) -> Result<Self, String> {
        Ok(Self {
            places: world.machines.iter().map(|machine| machine.place.clone()).collect(),
            network: world.network.clone(),
            cluster: world.cluster()?,
            database: world.database.clone(),
            checker: world.checker.clone(),
            actions,
            agents: Arc::default(),
            notes: Arc::default(),
        })
    }

    pub fn notes(&self) -> MutexGuard<'_, Notes> {
        self.notes.lock().unwrap_or_else(PoisonError::into_inner)
    }

    pub fn report(&self, promise: &'static str, description: String) {
        self.checker.report(promise, world_ns(), description);
    }

    /// Channels to all agents, as this caller.
    pub fn connect(&self, principal: Principal) -> Agents {
        let addresses: Vec<String> = self.places.iter().map(|place| place.agent().to_string()).collect();
        Agents::new(&self.network, &addresses, principal)
    }

    pub async fn act_on_host(&self, action: HostAction) {
        tracing::info!("an operator: {action:?}");
        match action {
            HostAction::PowerOff(host) | HostAction::Isolate(host) | HostAction::StopAgent(host) => {
                self.notes().unreachable.push(host);
            }
            HostAction::Repair(host) => self.notes().unreachable.retain(|other| *other != host),
            HostAction::EndRun => {}
        }
        let _has_ended = self.actions.send(action).await;
    }

    /// A client for the first agent that should respond.
    fn client(&self) -> ClusterClient<Channel> {
        let agents = self.agents.get_or_init(|| self.connect(Principal::Local { uid: 0 }));
        let notes = self.notes();
        agents.client((0..self.places.len()).find(|host| !notes.unreachable.contains(host)).unwrap_or(0))
    }

    /// Repeats a call until it succeeds or is refused. Returns the reply of a success.
    pub async fn call<R, F>(&self, name: &str, call: impl Fn(ClusterClient<Channel>) -> F) -> Option<R>
    where
        F: Future<Output = Reply<R>>,
    {
        let deadline = Instant::now() + COMMAND_TIME;
        tracing::info!("an operator: {name}");
        loop {
            match within(call(self.client())).await {
                Ok(reply) => return Some(reply.into_inner()),
                Err(status) if is_final(&status) || Instant::now() >= deadline => {
                    tracing::info!(status = status.message(), "an operator: {name}: not done");
                    return None;
                }
                Err(_) => sleep(POLL_INTERVAL).await,
            }
        }
    }

    pub async fn status(&self) -> Option<v1::ClusterStatus> {
        let request = timed(v1::GetStatusRequest::default());
        within(self.client().get_status(request)).await.ok().map(tonic::Response::into_inner)
    }

    /// Returns whether the status meets a condition within this time.
    pub async fn wait_for(&self, time: Duration, is_met: impl Fn(&v1::ClusterStatus) -> bool) -> bool {
        let deadline = Instant::now() + time;
        while Instant::now() < deadline {
            if self.status().await.is_some_and(|status| is_met(&status)) {
                return true;
            }
            sleep(POLL_INTERVAL).await;
        }
        false
    }

    pub async fn act_on_node(&self, host: usize, act: NodeAct) {
        let node = self.places[host].name.clone();
        let name = format!("{act:?} {node}");
        let request = &v1::ActOnNodeRequest { node, act: Some(act), ..Default::default() };
        self.call(&name, |mut api| async move { api.act_on_node(timed(request.clone())).await }).await;
    }

    pub async fn act_on_service(&self, service: &str, act: Act) {
        let name = format!("{act:?} {service}");
        let request =
            &v1::ActOnServiceRequest { service: service.into(), act: Some(act), ..Default::default() };
        self.call(&name, |mut api| async move { api.act_on_service(timed(request.clone())).await }).await;
    }
}

pub(super) fn service<'a>(status: &'a v1::ClusterStatus, name: &str) -> Option<&'a v1::ServiceStatus> {
    status.services.iter().find(|service| service.name == name)
}
