//! The container probe: starts a test container as a task's container is started, and connects into it and out of it.
//!
//! The container runs the host's `sleep` from an empty image, and this program opens the sockets in its network namespace. It is in
//! this program's PID namespace, so it ends with this program, and the engine then removes it.

mod connections;
mod syn;

use std::collections::BTreeSet;
use std::io::{self, Write};
use std::net::{IpAddr, Ipv4Addr, SocketAddr, TcpListener};
use std::path::Path;
use std::time::Duration;

use hyper::Method;
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};

use super::main_process::{Found, MainProcess};
use super::namespace::{self, Namespace};
use super::order::{self, Order};
use super::{STEP_TIME, ask, idle, leftovers, running};
use crate::engine::{Engine, EngineError, Kind};
use crate::task_clock;
use connections::Network;

/// The subcommand of `muster` that calls [`run`].
pub const SUBCOMMAND: &str = "probe-container";
/// The time limit of a whole probe. One step of a task's start has the same.
pub const TIME_LIMIT: Duration = STEP_TIME;
/// The name and the label of the container. The names of the tasks' containers begin with `muster-`.
const NAME: &str = "muster.probe";
const IMAGE: &str = "localhost/muster-probe:1";
/// The container's port. It has a network namespace of its own, so any number is free.
const PORT: u16 = 8080;
/// A connection may take this long, plus twice the time that the start has taken, which grows with the host's load.
const CONNECTION_TIME: Duration = Duration::from_secs(3);
/// Parts of an engine's errors, in lower case, that show a slow host or a fault of the probe itself.
const INCONCLUSIVE: [&str; 7] =
    ["deadline exceeded", "timed out", "timeout", "no such image", "image not known", IMAGE, idle::PROGRAM];

/// A part of the work of an engine. Each needs the previous ones.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Step {
    /// Starting a container without a network.
    Start,
    /// Starting one on the default bridge.
    Bridge,
    /// Starting one with a published port.
    Publish,
    /// Connecting from the host to that port.
    Connect,
}

/// The tests that the agent asks for.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Request {
    pub engine: order::Engine,
    /// The last step to test.
    pub last: Step,
    /// The node's service address.
    pub address: Option<Ipv4Addr>,
    /// The TCP ports of that address that a container should reach.
    pub host_ports: BTreeSet<u16>,
}

/// The results of a probe that has finished.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Findings {
    /// The first step that fails, with the error.
    pub failure: Option<(Step, String)>,
    /// Those of [`Request::host_ports`] that the container does not reach.
    pub blocked_ports: BTreeSet<u16>,
}

/// The reason why a probe has no result.
#[derive(Debug, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Unknown {
    /// It has exceeded [`TIME_LIMIT`].
    TimedOut,
    /// It could not be carried out.
    Untested(String),
}

impl From<EngineError> for Unknown {
    fn from(error: EngineError) -> Self {
        match error {
            EngineError::Silent { .. } => Self::TimedOut,
            other => Self::Untested(other.to_string()),
        }
    }
}

impl From<io::Error> for Unknown {
    fn from(error: io::Error) -> Self {
        Self::Untested(error.to_string())
    }
}

/// The response to a [`Request`].
pub type Answer = Result<Findings, Unknown>;

/// Answers the request of the agent that listens on `socket`. Must be called before this process starts any thread.
///
/// # Errors
/// If the exchange with the agent fails.
pub fn run(socket: &Path) -> io::Result<()> {
    let (mut agent, request) = crate::exchange::receive(socket)?;
    let request: Request = serde_json::from_slice(&request)?;
    // The engine's runtime opens a path below this process's directory in `/proc`, as for a task. The request has no secrets.
    nix::sys::prctl::set_dumpable(true)?;
    let answer = Namespace::find().map_err(Unknown::from).and_then(|namespace| {
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
        let answer = runtime.block_on(probe(&request, &namespace));
        runtime.shutdown_background();
        answer
    });
    agent.write_all(&serde_json::to_vec(&answer)?)
}

/// Removes the probe's image, and any container that an interrupted probe has left.
///
/// # Errors
/// If the engine does not respond, or refuses.
pub async fn clean_up(engine: &Engine) -> Result<(), EngineError> {
    remove_containers(engine).await?;
    match ask(engine, "removing an image", Method::DELETE, &format!("/images/{IMAGE}"), None).await {
        Err(error) if !error.is_not_found() => Err(error),
        _ => Ok(()),
    }
}

async fn remove_containers(engine: &Engine) -> Result<(), EngineError> {
    let order = Order { name: NAME.to_owned(), leftovers: vec![NAME.to_owned()], ..Order::default() };
    leftovers::remove_earlier(engine, &order).await
}

async fn probe(request: &Request, namespace: &Namespace) -> Answer {
    let engine = Engine::find(request.engine.into()).await?;
    if request.last > Step::Start && engine.kind == Kind::Podman && super::bridges::is_default_unstable() {
        return Err(Unknown::Untested(
            "a further container could change the MAC address of podman0".to_owned(),
        ));
    }
    let answer = task_clock::timeout(TIME_LIMIT, test(&engine, request, namespace)).await;
    running::remove_ended(&engine, NAME).await;
    answer.unwrap_or(Err(Unknown::TimedOut))
}

/// A healthy host starts one container. After a refusal, simpler ones show which step is at fault.
async fn test(engine: &Engine, request: &Request, namespace: &Namespace) -> Answer {
    idle::provide_image(engine, IMAGE).await?;
    // A service address need not be an address of the host.
    let own = request.address.filter(|address| TcpListener::bind((*address, 0)).is_ok());
    let address = IpAddr::V4(own.unwrap_or(Ipv4Addr::LOCALHOST));
    let mut findings = Findings::default();
    for step in [Step::Publish, Step::Bridge, Step::Start].into_iter().filter(|step| *step <= request.last) {
        remove_containers(engine).await?;
        let begin = task_clock::now();
        let mut container = description(step, address);
        namespace::put_into(&namespace.of_task()?, &mut container, engine.kind);
        let id = match start(engine, &container).await {
            Err(EngineError::Refused { message, .. }) if is_conclusive(&message) => {
                findings.failure = Some((step, message));
                continue;
            }
            started => started?,
        };
        if step > Step::Start {
            let limit = CONNECTION_TIME + 2 * begin.elapsed();
            let published = (step == Step::Publish && request.last == Step::Connect).then_some(address);
            let connected = connect(engine, &id, request, published, limit).await?;
            findings = Findings { failure: findings.failure.or(connected.failure), ..connected };
        }
        break;
    }
    Ok(findings)
}

fn is_conclusive(refusal: &str) -> bool {
    let refusal = refusal.to_lowercase();
    !INCONCLUSIVE.iter().any(|part| refusal.contains(part))
}

/// As root without capabilities, the container can be inspected also by a guard that lacks `CAP_SYS_PTRACE`.
fn description(step: Step, address: IpAddr) -> Value {
    let mut all = json!({ "Env": [], "Labels": { NAME: "true" }, "StopTimeout": 0, "HostConfig": { "AutoRemove": true } });
    idle::put_into(&mut all, IMAGE);
    match step {
        Step::Start => all["HostConfig"]["NetworkMode"] = json!("none"),
        Step::Bridge => {}
        Step::Publish | Step::Connect => {
            all["ExposedPorts"][format!("{PORT}/tcp")] = json!({});
            // The engine chooses a free port.
            all["HostConfig"]["PortBindings"][format!("{PORT}/tcp")] =
                json!([{ "HostIp": address, "HostPort": "" }]);
        }
    }
    all
}

async fn start(engine: &Engine, container: &Value) -> Result<String, EngineError> {
    let id = leftovers::create(engine, NAME, container).await?;
    ask(engine, "starting the container", Method::POST, &format!("/containers/{id}/start"), None).await?;
    Ok(id)
}

/// Tests the connections of a container that has started. `published` is the address of its port, if that is to be tested.
async fn connect(
    engine: &Engine,
    id: &str,
    request: &Request,
    published: Option<IpAddr>,
    limit: Duration,
) -> Answer {
    let known =
        ask(engine, "inspecting the container", Method::GET, &format!("/containers/{id}/json"), None).await?;
    let pid = known["State"]["Pid"].as_i64().unwrap_or_default();
    let require_running = || match MainProcess::find(pid, false)? {
        Found::Here(_) => Ok(()),
        Found::Gone | Found::Elsewhere => Err(io::Error::other("the test container has exited")),
    };
    require_running()?;

    let network = Network::of(pid)?;
    let port = known["NetworkSettings"]["Ports"][format!("{PORT}/tcp")][0]["HostPort"].as_str();
    let inbound = async {
        match (published, port.and_then(|port| port.parse().ok())) {
            (None, _) => Ok(None),
            (Some(_), None) => Ok(Some("the engine has published no port".to_owned())),
            (Some(address), Some(port)) => {
                network.test_inbound(SocketAddr::new(address, port), PORT, limit).await
            }
        }
    };
    let outbound = async {
        match request.address {
            Some(address) if !request.host_ports.is_empty() => {
                network.blocked_ports(address, &request.host_ports, limit).await
            }
            Some(_) | None => Ok(BTreeSet::new()),
        }
    };
    let (error, blocked_ports) = tokio::try_join!(inbound, outbound)?;

    // An engine that is being stopped takes the network away.
    require_running()?;
    Ok(Findings { failure: error.map(|error| (Step::Connect, error)), blocked_ports })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_slow_host_and_a_pruned_image_are_no_failures() {
        for (refusal, expected) in [
            ("iptables failed: iptables: No chain/target/match by that name.", true),
            ("unknown or invalid runtime name: muster", true),
            ("failed to create task for container: context deadline exceeded", false),
            ("unable to start unit: Timeout waiting for systemd to create docker-1f.scope", false),
            ("No such image: localhost/muster-probe:1", false),
            ("exec: \"/bin/sleep\": stat /bin/sleep: no such file or directory", false),
        ] {
            assert_eq!(is_conclusive(refusal), expected, "{refusal}");
        }
    }
}
