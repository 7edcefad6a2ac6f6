//! Simulated operators on a separate host. They use the API to apply services, write and read annotations, and move instances. An
//! auditor checks every replica.

pub(crate) mod auditor;
mod clients;
mod mover;

use std::net::{IpAddr, Ipv4Addr};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use muster_auth::dial::Dial;
use muster_auth::principal::Principal;
use muster_cluster::peers;
use muster_core::spec::ServiceSpec;
use muster_core::spec::file::ServiceFile;
use muster_harness::api::is_final;
use muster_proto::v1;
use muster_proto::v1::cluster_client::ClusterClient;
use muster_sim::rng::Rng;
use muster_tls::Expected;
use tonic::Request;
use tonic::transport::Channel;

use crate::invariants::Checker;
use crate::invariants::history::History;
use crate::kernel;
use crate::mutant::Mutant;
use crate::network::{Network, SimDial, node};
use crate::process::Exit;

/// The timeout of one call.
const CALL_TIMEOUT: Duration = Duration::from_secs(4);
/// The service specs: enough services for every host to run one.
const SERVICES: &str = r#"
[[service]]
name = "alone-0"
stop_timeout = "1s"
restart = { attempts = 100, window = "1m", backoff = "50ms..200ms" }
[[service.task]]
name = "main"
exec = { command = ["/bin/serve"] }
[[service]]
name = "alone-1"
stop_timeout = "1s"
restart = { attempts = 100, window = "1m", backoff = "50ms..200ms" }
[[service.task]]
name = "main"
exec = { command = ["/bin/serve"] }
[[service]]
name = "alone-2"
stop_timeout = "1s"
restart = { attempts = 100, window = "1m", backoff = "50ms..200ms" }
[[service.task]]
name = "main"
exec = { command = ["/bin/serve"] }
[[service]]
name = "many"
mode = "replicated"
count = 3
stop_timeout = "1s"
restart = { attempts = 100, window = "1m", backoff = "50ms..200ms" }
[[service.task]]
name = "main"
exec = { command = ["/bin/serve"] }
"#;

/// The flags that coordinate the simulation and the operators.
#[derive(Clone, Default)]
pub struct Agreement {
    /// The faults are over: drains are undone, and no more instances are moved.
    pub peace: Arc<AtomicBool>,
    /// The operators stop writing, and only read.
    pub end: Arc<AtomicBool>,
    /// All instances were seen placed and running after `peace` was set.
    pub placed: Arc<AtomicBool>,
    /// The final reads are complete.
    pub read_out: Arc<AtomicBool>,
    /// All replicas were seen equal after `end` was set.
    pub equal: Arc<AtomicBool>,
    /// The service specs were applied.
    pub declared: Arc<AtomicBool>,
}

impl Agreement {
    fn is(flag: &AtomicBool) -> bool {
        flag.load(Ordering::Relaxed)
    }

    fn set(flag: &AtomicBool) {
        flag.store(true, Ordering::Relaxed);
    }
}

/// The parameters of the simulated operators.
#[derive(Clone)]
pub struct Setting {
    pub network: Network,
    /// The agents' addresses.
    pub agents: Vec<String>,
    /// The hosts' names, in the same order.
    pub names: Vec<String>,
    /// The cluster id, as agents send it to each other.
    pub cluster: Vec<u8>,
    /// The seed of the operators' random choices.
    pub seed: u64,
    pub history: History,
    pub checker: Checker,
    /// Whether the operators drain nodes and move instances.
    pub moves: bool,
    /// The deliberate defect of this run, if any.
    pub mutant: Option<Mutant>,
    pub agreement: Agreement,
}

/// The operators' address.
#[must_use]
pub fn address() -> IpAddr {
    IpAddr::V4(Ipv4Addr::new(10, 0, 0, 200))
}

/// Runs the operators until the run is over.
///
/// # Errors
/// Never; the simulation terminates the process.
pub async fn run(setting: Setting) -> Exit {
    let mut rng = Rng::new(setting.seed);
    let channels = Agents::new(&setting.network, &setting.agents, Principal::Local { uid: 0 });
    declare(&setting, &channels, &mut rng.clone()).await;
    Agreement::set(&setting.agreement.declared);
    tracing::info!("the services are declared");
    for number in 1..=clients::COUNT {
        tokio::spawn(clients::run(number, setting.clone(), channels.clone(), Rng::new(rng.number())));
    }
    if setting.moves {
        tokio::spawn(mover::run(setting.clone(), channels.clone(), Rng::new(rng.number())));
    }
    // The auditor follows each agent as a node would, in order to see its whole state.
    let auditor = Agents::new(&setting.network, &setting.agents, node(1));
    auditor::run(setting, auditor, rng).await;
    Ok(())
}

/// Channels to all agents.
#[derive(Clone)]
pub(crate) struct Agents(Vec<Channel>);

impl Agents {
    pub(crate) fn new(network: &Network, addresses: &[String], principal: Principal) -> Self {
        let dialer = SimDial { network: network.clone(), from: address(), principal };
        let dial = |agent: &String| {
            let settings = peers::settings(agent).expect("the addresses are well-formed");
            dialer.dial(&settings, agent, Expected::AnyNode)
        };
        Self(addresses.iter().map(dial).collect())
    }

    pub(crate) fn channel(&self, index: usize) -> Channel {
        self.0[index].clone()
    }

    /// A client for a random agent.
    fn any(&self, rng: &mut Rng) -> ClusterClient<Channel> {
        let count = u64::try_from(self.0.len()).unwrap_or(1);
        self.client(usize::try_from(rng.below(count)).unwrap_or(0))
    }

    pub(crate) fn client(&self, index: usize) -> ClusterClient<Channel> {
        ClusterClient::new(self.channel(index)).max_decoding_message_size(8 << 20)
    }
}

pub(crate) fn timed<T>(message: T) -> Request<T> {
    let mut request = Request::new(message);
    request.set_timeout(CALL_TIMEOUT);
    request
}

fn now_ns() -> u64 {
    kernel::world_ns()
}

/// Waits for a response until the call times out.
pub(crate) async fn within<T>(
    call: impl Future<Output = Result<T, tonic::Status>>,
) -> Result<T, tonic::Status> {
    let limit = CALL_TIMEOUT + Duration::from_millis(200);
    tokio::time::timeout(limit, call)
        .await
        .unwrap_or_else(|_| Err(tonic::Status::deadline_exceeded("no answer")))
}

fn specs() -> Vec<ServiceSpec> {
    let file: ServiceFile = toml::from_str(SERVICES).expect("the file is well-formed");
    file.try_into().expect("the services are valid")
}

/// Retries until an agent can serve the request. A final rejection is a violation, because start-up cannot explain it.
async fn declare(setting: &Setting, agents: &Agents, rng: &mut Rng) {
    let services: Vec<_> = specs().iter().map(muster_wire::spec_to_proto).collect();
    loop {
        let request = v1::ApplyRequest { services: services.clone(), ..v1::ApplyRequest::default() };
        match within(agents.any(rng).apply(timed(request))).await {
            Ok(_) => return,
            Err(status) if is_final(&status) => {
                let description = format!("the declaration is refused: {}", status.message());
                return setting.checker.report("services can be declared", now_ns(), description);
            }
            Err(status) => tracing::debug!(status = status.message(), "not declared yet"),
        }
        tokio::time::sleep(Duration::from_millis(100)).await;
    }
}
