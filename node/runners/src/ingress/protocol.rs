//! The protocol between the agent and `muster run-ingress`.
//!
//! Each connection to an abstract Unix socket carries one request and one [`Report`], as JSON. Any local process can connect to
//! such a socket or bind a free name, so both sides check the peer's credentials. The agent may be of a later release, so new
//! fields need defaults.

use std::collections::BTreeMap;
use std::io;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use muster_guard::protocol::EnvText;
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::{UnixListener, UnixStream};
use tokio::sync::watch;
use tokio::time::{sleep, timeout};

/// The file with which HAProxy is started, in the directory of [`Configuration::files`].
pub const MAIN_FILE: &str = "haproxy.cfg";
/// The `crt-list` that is generated from [`Configuration::certificates`].
pub const CERTIFICATE_LIST: &str = "certificates.list";
/// The `stats socket` that [`MAIN_FILE`] must declare.
pub const STATS_SOCKET: &str = "stats.sock";
/// Holds the largest number of certificates, each of the largest size.
const MAX_MESSAGE_BYTES: u64 = 256 << 20;
const CALL_TIMEOUT: Duration = Duration::from_secs(5);
/// The pause after an error of the listening socket, such as too many open files.
const ACCEPT_PAUSE: Duration = Duration::from_millis(100);

/// Everything that HAProxy is started with.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct Configuration {
    /// Identifies the contents of the fields from `program` on.
    pub digest: String,
    /// Repeated in [`Report::revision`].
    pub revision: u64,
    /// An absolute path, or a name in `PATH`.
    pub program: String,
    /// The listening sockets, by the environment variable that lists them for a `bind` line.
    pub sockets: BTreeMap<String, Vec<SocketAddr>>,
    /// The contents of the files, by name. HAProxy runs in their directory.
    pub files: BTreeMap<String, String>,
    /// The certificates.
    pub certificates: Vec<Certificate>,
}

/// A certificate chain with its private key.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct Certificate {
    /// The name of its secret.
    pub name: String,
    /// The hosts for which it is served.
    pub hosts: Vec<String>,
    /// `None` if it is unusable. The previous certificate of this name is then kept, if there is one.
    pub pem: Option<EnvText>,
}

/// Changes to the current HAProxy process that need no reload. The agent repeats them about once a second.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct Steering {
    /// The contents of maps of [`Configuration::files`], by name. Each is replaced as a whole.
    pub maps: BTreeMap<String, String>,
    /// Commands of HAProxy's runtime API. They run once all maps are replaced, but only shortly after `decided_ms`.
    pub commands: Vec<String>,
    /// The time at which the agent knew its state to be current, in milliseconds since 1970.
    pub decided_ms: u64,
}

/// A request of the agent.
#[derive(Debug, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Request {
    /// Changes nothing.
    Report,
    /// Replaces the wanted configuration. It is loaded after the reply.
    Configure(Configuration),
    /// Takes effect after the reply. It needs [`Report::can_steer`].
    Steer(Steering),
}

/// The state of the process.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct Report {
    /// The label with which it was started.
    pub label: String,
    /// Whether it knows [`Request::Steer`].
    pub can_steer: bool,
    /// The digest of the latest configuration that it has received.
    pub wanted: Option<String>,
    /// The digest of the current HAProxy process, while that runs and responds.
    pub loaded: Option<String>,
    /// The revision of that configuration.
    pub revision: u64,
    /// Why the wanted configuration is not served, with the remedy. It continues the phrase "the ingress on NODE".
    pub failure: Option<String>,
    /// The names of the certificates that HAProxy has rejected.
    pub rejected: Vec<String>,
    /// The replaced HAProxy processes that still finish their connections.
    pub retiring_processes: usize,
    /// The responses of the current process with the status 1xx to 5xx, by backend.
    pub responses: BTreeMap<String, [u64; 5]>,
}

/// Sends a request to the process with this ID.
///
/// # Errors
/// If it does not respond in time, or another process listens on the socket.
pub async fn call(socket: &str, pid: i32, request: &Request) -> io::Result<Report> {
    let exchange = async {
        let mut stream = UnixStream::connect(format!("\0{socket}")).await?;
        if stream.peer_cred()?.pid() != Some(pid) {
            return Err(io::Error::other("another process listens on its control socket"));
        }
        send(&mut stream, request).await?;
        receive(&mut stream).await
    };
    timeout(CALL_TIMEOUT, exchange).await?
}

/// Serves root and `agent_user`, one request at a time.
pub(super) async fn serve(
    listener: &UnixListener,
    agent_user: u32,
    wanted: &watch::Sender<Option<Arc<Configuration>>>,
    steering: &watch::Sender<Option<Arc<Steering>>>,
    report: &watch::Sender<Report>,
) {
    loop {
        let Ok((mut stream, _)) = listener.accept().await else {
            sleep(ACCEPT_PAUSE).await;
            continue;
        };
        if !stream.peer_cred().is_ok_and(|peer| [0, agent_user].contains(&peer.uid())) {
            continue;
        }
        let exchange = async {
            match receive::<Request>(&mut stream).await? {
                Request::Report => {}
                Request::Configure(configuration) => {
                    report.send_modify(|report| report.wanted = Some(configuration.digest.clone()));
                    wanted.send_replace(Some(Arc::new(configuration)));
                }
                Request::Steer(next) => {
                    steering.send_replace(Some(Arc::new(next)));
                }
            }
            let report = report.borrow().clone();
            send(&mut stream, &report).await
        };
        // The agent repeats a request that has failed.
        drop(timeout(CALL_TIMEOUT, exchange).await);
    }
}

async fn send(stream: &mut UnixStream, message: &impl Serialize) -> io::Result<()> {
    stream.write_all(&serde_json::to_vec(message)?).await?;
    stream.shutdown().await
}

async fn receive<T: DeserializeOwned>(stream: &mut UnixStream) -> io::Result<T> {
    let mut bytes = Vec::new();
    stream.take(MAX_MESSAGE_BYTES).read_to_end(&mut bytes).await?;
    Ok(serde_json::from_slice(&bytes)?)
}
