//! The example's client. Like libpq with `target_session_attrs=read-write`, it tries every address until one accepts writes.

use std::collections::BTreeSet;
use std::net::{SocketAddr, TcpStream};
use std::time::Duration;

use muster_base::clock;
use tokio::sync::watch;
use tokio::task::JoinHandle;
use tokio::time::{Instant, sleep, timeout};
use tokio_postgres::{Client, Config, NoTls, SimpleQueryMessage};

use super::{POLL_INTERVAL, STEP_TIMEOUT};
use crate::{DevError, netns};

/// The pause between two inserts.
const INSERT_INTERVAL: Duration = Duration::from_millis(5);
/// The limit of a TCP connection attempt. All servers are on this machine.
const CONNECT_TIMEOUT: Duration = Duration::from_millis(200);
/// The limit of a login or a statement, after which the client looks for the primary again.
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(5);
/// After this long without a row, the progress line says that the client is waiting.
const STALL_TIME: Duration = Duration::from_millis(200);

/// The servers, and the credentials for them.
#[derive(Clone)]
pub(super) struct Servers {
    /// Node names, each with the address of its server or of its published port.
    pub nodes: Vec<(String, SocketAddr)>,
    /// The network namespace from which they are reachable.
    pub namespace: Option<String>,
    pub database: &'static str,
    pub user: String,
    pub password: String,
}

/// An acknowledged row.
struct Row {
    id: u64,
    node: String,
    acknowledged: Instant,
}

/// Inserts rows until it is dropped.
pub(super) struct Writer {
    servers: Servers,
    rows: watch::Receiver<Vec<Row>>,
    task: JoinHandle<()>,
}

impl Writer {
    /// Creates the table and begins.
    pub async fn start(servers: Servers) -> Result<Self, DevError> {
        let (_, session) = servers.primary().await?;
        query(&session, "CREATE TABLE demo (id bigint PRIMARY KEY, written timestamptz DEFAULT now())")
            .await?;
        let (sender, rows) = watch::channel(Vec::new());
        Ok(Self { task: tokio::spawn(insert(servers.clone(), sender)), servers, rows })
    }

    /// A line for the user.
    pub fn progress(&self) -> String {
        let rows = self.rows.borrow();
        let state = match rows.last().map(|row| (&row.node, clock::monotonic() - row.acknowledged)) {
            Some((node, idle)) if idle < STALL_TIME => format!("writing to {node}"),
            Some((_, idle)) => format!("waiting for {} ms", idle.as_millis()),
            None => "connecting".to_owned(),
        };
        format!("  client: {} rows acknowledged, {state}", rows.len())
    }

    /// Waits until a node that `accepts` has acknowledged a new row, and returns it.
    pub async fn next_row(&self, accepts: impl Fn(&str) -> bool) -> Result<String, DevError> {
        let mut rows = self.rows.clone();
        let known = self.rows.borrow().len();
        let node =
            |rows: &[Row]| rows.get(known..)?.last().map(|row| row.node.clone()).filter(|node| accepts(node));
        let waited = timeout(STEP_TIMEOUT, rows.wait_for(|rows| node(rows).is_some())).await;
        waited.ok().and_then(Result::ok).and_then(|rows| node(&rows)).ok_or_else(|| DevError::TimedOut {
            awaited: "a primary to acknowledge a row".to_owned(),
            waited_s: STEP_TIMEOUT.as_secs(),
        })
    }

    /// The longest time between two acknowledgements that ended after `start`.
    pub fn longest_gap_since(&self, start: Instant) -> Duration {
        let rows = self.rows.borrow();
        let pairs = rows.windows(2).filter(|pair| pair[1].acknowledged > start);
        pairs.map(|pair| pair[1].acknowledged - pair[0].acknowledged).max().unwrap_or_default()
    }

    /// Stops, and returns the number of acknowledged rows and how many of them the primary lacks.
    pub async fn finish(self) -> Result<(usize, usize), DevError> {
        self.task.abort();
        let acknowledged: BTreeSet<String> =
            self.rows.borrow().iter().map(|row| row.id.to_string()).collect();
        let (_, session) = self.servers.primary().await?;
        let present = query(&session, "SELECT id FROM demo").await?.into_iter().collect();
        Ok((acknowledged.len(), acknowledged.difference(&present).count()))
    }
}

impl Drop for Writer {
    fn drop(&mut self) {
        self.task.abort();
    }
}

/// A row whose commit fails may or may not exist, so its ID is not used again.
async fn insert(servers: Servers, rows: watch::Sender<Vec<Row>>) {
    let mut id = 0;
    while let Ok((node, session)) = servers.primary().await {
        loop {
            sleep(INSERT_INTERVAL).await;
            id += 1;
            if query(&session, &format!("INSERT INTO demo (id) VALUES ({id})")).await.is_err() {
                break;
            }
            rows.send_modify(|rows| {
                rows.push(Row { id, node: node.clone(), acknowledged: clock::monotonic() })
            });
        }
    }
}

impl Servers {
    /// Connects to the server that accepts writes, and returns its node too.
    pub async fn primary(&self) -> Result<(String, Client), DevError> {
        let deadline = clock::monotonic() + STEP_TIMEOUT;
        loop {
            let mut errors = Vec::new();
            for (node, address) in &self.nodes {
                match self.connect_for_writing(*address).await {
                    Ok((ip, session)) => {
                        let server = self.nodes.iter().find(|(_, other)| other.ip().to_string() == ip);
                        return Ok((server.map_or(node, |(name, _)| name).clone(), session));
                    }
                    Err(error) => errors.push(format!("{node}: {error}")),
                }
            }
            if clock::monotonic() > deadline {
                let awaited = format!("a server that accepts writes ({})", errors.join("; "));
                return Err(DevError::TimedOut { awaited, waited_s: STEP_TIMEOUT.as_secs() });
            }
            sleep(POLL_INTERVAL).await;
        }
    }

    /// Also returns the IP address of the server, which a load balancer may have chosen.
    async fn connect_for_writing(&self, address: SocketAddr) -> Result<(String, Client), DevError> {
        let connect = || TcpStream::connect_timeout(&address, CONNECT_TIMEOUT);
        let stream = tokio::task::block_in_place(|| match &self.namespace {
            Some(namespace) => netns::inside(namespace, connect),
            None => Ok(connect()),
        })?;
        let stream = stream.and_then(|stream| {
            stream.set_nodelay(true)?;
            stream.set_nonblocking(true)?;
            tokio::net::TcpStream::from_std(stream)
        });
        let stream = stream.map_err(DevError::io(format!("connecting to {address}")))?;
        let mut config = Config::new();
        config.user(&self.user).password(&self.password).dbname(self.database);
        let (session, connection) = limited("logging in", config.connect_raw(stream, NoTls)).await?;
        tokio::spawn(connection);
        let if_writable =
            "SELECT host(inet_server_addr()) WHERE current_setting('transaction_read_only') = 'off'";
        if let Some(ip) = query(&session, if_writable).await?.pop() {
            return Ok((ip, session));
        }
        Err(DevError::Refused { operation: "writing", message: "the server is a standby".to_owned() })
    }
}

/// Runs a statement, and returns the first column of its result.
pub(super) async fn query(session: &Client, statement: &str) -> Result<Vec<String>, DevError> {
    let messages = limited("running a statement", session.simple_query(statement)).await?;
    let values = messages.iter().filter_map(|message| match message {
        SimpleQueryMessage::Row(row) => row.get(0).map(str::to_owned),
        _ => None,
    });
    Ok(values.collect())
}

async fn limited<T>(
    operation: &'static str,
    call: impl Future<Output = Result<T, tokio_postgres::Error>>,
) -> Result<T, DevError> {
    let message = match timeout(RESPONSE_TIMEOUT, call).await {
        Ok(Ok(value)) => return Ok(value),
        Ok(Err(error)) => error.as_db_error().map_or_else(|| error.to_string(), ToString::to_string),
        Err(_) => format!("no response within {} s", RESPONSE_TIMEOUT.as_secs()),
    };
    Err(DevError::Refused { operation, message })
}
