//! A small client for the operator API, which runs in the switch's namespace.

use std::time::Duration;

use muster_proto::v1;
use muster_proto::v1::cluster_client::ClusterClient;
use muster_test_support::PATIENCE;
use tokio::runtime::Runtime;
use tonic::transport::{Channel, Endpoint};
use tonic::{Response, Status};

use super::{HarnessError, Operator, network, wait};

/// The timeout of one call to one agent.
const CALL_TIMEOUT: Duration = Duration::from_secs(5);
/// The connection timeout. It is short because the network is local.
const CONNECT_TIMEOUT: Duration = Duration::from_millis(300);

/// The generated client.
pub type Client = ClusterClient<Channel>;

/// Sends each request to the first agent that responds.
#[derive(Debug)]
pub struct Api {
    runtime: Runtime,
    operator: Operator,
    agents: Vec<(String, Client)>,
    /// Set by [`Api::attempt_operations_once`].
    is_once: bool,
}

impl Api {
    /// Creates a client without agents.
    ///
    /// # Errors
    /// If its runtime cannot be started.
    pub fn new(namespace: &str, operator: Operator) -> Result<Self, HarnessError> {
        // All sockets are opened by this runtime's only worker, so they belong to the namespace.
        let runtime = network::runtime(namespace, 1)?;
        Ok(Self { runtime, operator, agents: Vec::new(), is_once: false })
    }

    /// Adds an agent.
    ///
    /// # Errors
    /// If its address is malformed.
    pub fn add(&mut self, node: &str, endpoint: &str) -> Result<(), HarnessError> {
        let _inside = self.runtime.enter();
        let settings = Endpoint::from_shared(format!("http://{endpoint}"))
            .map_err(|e| HarnessError::broken(format!("{endpoint}: {e}")))?;
        let channel = self.operator.channel(&settings.connect_timeout(CONNECT_TIMEOUT), endpoint);
        self.agents.push((node.to_owned(), ClusterClient::new(channel)));
        Ok(())
    }

    /// Removes an agent.
    pub fn forget(&mut self, node: &str) {
        self.agents.retain(|(name, _)| name != node);
    }

    /// Returns the first response from any agent. Skips agents that are unreachable or have no leader.
    ///
    /// # Errors
    /// A rejection, or the last transient error if no agent could respond.
    pub fn ask<T, F, Fut>(&self, call: &'static str, request: F) -> Result<T, HarnessError>
    where
        T: Send + 'static,
        F: Fn(Client) -> Fut,
        Fut: Future<Output = Result<Response<T>, Status>> + Send + 'static,
    {
        let mut last = Status::unavailable("there is no agent");
        for (_, agent) in &self.agents {
            match self.ask_one(request(agent.clone())) {
                Ok(answer) => return Ok(answer),
                Err(status) if is_final(&status) => {
                    return Err(HarnessError::Refused { call, status: Box::new(status) });
                }
                Err(status) => last = status,
            }
        }
        Err(HarnessError::Refused { call, status: Box::new(last) })
    }

    /// Like [`Api::ask`], but retries while no agent can respond, as `musterctl` does. The request must be idempotent or have a
    /// request ID.
    ///
    /// # Errors
    /// A rejection, or [`HarnessError::TimedOut`] with the last transient error.
    pub fn ask_until_answered<T, F, Fut>(&self, call: &'static str, request: F) -> Result<T, HarnessError>
    where
        T: Send + 'static,
        F: Fn(Client) -> Fut,
        Fut: Future<Output = Result<Response<T>, Status>> + Send + 'static,
    {
        wait::try_until(PATIENCE, &format!("an answer to '{call}'"), || match self.ask(call, &request) {
            Err(HarnessError::Refused { status, .. }) if !is_final(&status) => {
                Ok(Err(status.message().to_owned()))
            }
            outcome => outcome.map(Ok),
        })
    }

    /// Makes operations on nodes and services fail instead of waiting for a leader.
    pub fn attempt_operations_once(&mut self) {
        self.is_once = true;
    }

    /// Sends an operation on a node or a service. It must have a request ID, so that a retry is not applied twice.
    pub(crate) fn operate<T, F, Fut>(&self, call: &'static str, request: F) -> Result<T, HarnessError>
    where
        T: Send + 'static,
        F: Fn(Client) -> Fut,
        Fut: Future<Output = Result<Response<T>, Status>> + Send + 'static,
    {
        if self.is_once { self.ask(call, request) } else { self.ask_until_answered(call, request) }
    }

    /// The number of agents.
    #[must_use]
    pub fn agents(&self) -> usize {
        self.agents.len()
    }

    /// Sends a request to one agent, and waits at most `limit` for the response.
    ///
    /// # Errors
    /// The status of the call.
    ///
    /// # Panics
    /// If there is no such agent.
    pub fn ask_agent<T, F, Fut>(&self, agent: usize, limit: Duration, request: F) -> Result<T, Status>
    where
        T: Send + 'static,
        F: FnOnce(Client) -> Fut,
        Fut: Future<Output = Result<Response<T>, Status>> + Send + 'static,
    {
        self.ask_within(limit, request(self.agents[agent].1.clone()))
    }

    fn ask_one<T: Send + 'static>(
        &self,
        request: impl Future<Output = Result<Response<T>, Status>> + Send + 'static,
    ) -> Result<T, Status> {
        self.ask_within(CALL_TIMEOUT, request)
    }

    fn ask_within<T: Send + 'static>(
        &self,
        limit: Duration,
        request: impl Future<Output = Result<Response<T>, Status>> + Send + 'static,
    ) -> Result<T, Status> {
        let limited = async move {
            let late = |_| Status::deadline_exceeded("no answer");
            tokio::time::timeout(limit, request).await.map_err(late)?.map(Response::into_inner)
        };
        let joined = self.runtime.block_on(self.runtime.spawn(limited));
        joined.map_err(|e| Status::internal(e.to_string()))?
    }

    /// A linearizable status from any agent.
    ///
    /// # Errors
    /// If no agent can respond.
    pub fn status(&self) -> Result<v1::ClusterStatus, HarnessError> {
        self.ask("status", |mut c| async move { c.get_status(v1::GetStatusRequest::default()).await })
    }

    /// Like [`Api::status`], but waits while no agent can respond.
    ///
    /// # Errors
    /// As [`Api::ask_until_answered`].
    pub fn wait_for_status(&self) -> Result<v1::ClusterStatus, HarnessError> {
        self.until(PATIENCE, "the status", |status| Ok(status.clone()))
    }

    /// The status according to one agent's local state.
    ///
    /// # Errors
    /// If the agent does not respond.
    pub fn stale_status(&self, node: &str) -> Result<v1::ClusterStatus, HarnessError> {
        let (_, agent) = self
            .agents
            .iter()
            .find(|(n, _)| n == node)
            .ok_or_else(|| HarnessError::NoHost(node.to_owned()))?;
        let mut agent = agent.clone();
        let request = v1::GetStatusRequest { stale: true, ..Default::default() };
        self.ask_one(async move { agent.get_status(request).await })
            .map_err(|status| HarnessError::Refused { call: "status --stale", status: Box::new(status) })
    }
}

/// Whether the error is a rejection that any other agent would also return, rather than a transient error.
#[must_use]
pub fn is_final(status: &Status) -> bool {
    let metadata_value = |key: &str| status.metadata().get(key).and_then(|v| v.to_str().ok());
    let exit = metadata_value("muster-exit");
    // A worker does not forward requests (MU2034), but the next agent may.
    !matches!(exit, None | Some("69" | "75" | "106" | "124"))
        && metadata_value("muster-code") != Some("MU2034")
}
