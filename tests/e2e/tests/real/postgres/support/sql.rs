//! Blocking SQL sessions over TCP.

use std::net::{SocketAddr, TcpStream};
use std::time::Duration;

use muster_harness::{Cluster, HarnessError, client, network};
use muster_test_support::PATIENCE;
use tokio::runtime::Runtime;
use tokio_postgres::{Client, Config, NoTls, SimpleQueryMessage};

use super::PORT;

/// The interval at which a waiting session checks whether to give up.
const POLL: Duration = Duration::from_millis(50);

/// The rows of a result as text. NULL is an empty string.
pub type Rows = Vec<Vec<String>>;

/// The parameters of a connection. The default is the superuser without a password.
#[derive(Clone, Copy, Debug)]
pub struct Login<'a> {
    pub user: &'a str,
    pub password: Option<&'a str>,
    pub database: &'a str,
    pub port: u16,
}

impl Default for Login<'_> {
    fn default() -> Self {
        Self { user: "postgres", password: None, database: "postgres", port: PORT }
    }
}

/// A connection to one server.
pub struct Session {
    client: Client,
    runtime: Runtime,
}

impl Session {
    /// Connects to a node's address from the node itself, which also works while it is cut off.
    pub fn open(cluster: &Cluster, node: &str, login: &Login) -> Result<Self, HarnessError> {
        Self::open_from(&cluster.network().namespace(node), &cluster.network().address(node)?, login)
    }

    /// Connects to an IP address from a network namespace.
    pub fn open_from(namespace: &str, address: &str, login: &Login) -> Result<Self, HarnessError> {
        let ip =
            address.parse().map_err(|_| HarnessError::broken(format!("{address} is not an IP address")))?;
        let server = SocketAddr::new(ip, login.port);
        let connect = || {
            network::enter(namespace)?;
            client::connect(server).map_err(HarnessError::io(format!("connecting to {server}")))
        };
        let stream = std::thread::scope(|scope| scope.spawn(connect).join());
        let stream = stream.map_err(|_| HarnessError::broken("the connecting thread panicked"))??;
        Self::over(stream, login, &|waited| waited > PATIENCE)
    }

    /// Logs in over an established connection, unless `give_up` returns true for the time waited.
    pub(super) fn over(
        stream: TcpStream,
        login: &Login,
        give_up: &dyn Fn(Duration) -> bool,
    ) -> Result<Self, HarnessError> {
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build();
        let runtime = runtime.map_err(HarnessError::io("starting a runtime"))?;
        let stream = {
            let _context = runtime.enter();
            stream.set_nonblocking(true).and_then(|()| tokio::net::TcpStream::from_std(stream))
        };
        let stream = stream.map_err(HarnessError::io("registering a socket"))?;
        let mut config = Config::new();
        config.user(login.user).dbname(login.database);
        if let Some(password) = login.password {
            config.password(password);
        }
        let (client, connection) =
            finish(&runtime, "logging in", config.connect_raw(stream, NoTls), give_up)?;
        runtime.spawn(connection);
        Ok(Self { client, runtime })
    }

    /// Runs statements and returns their rows.
    pub fn rows(&mut self, statements: &str) -> Result<Rows, HarnessError> {
        self.rows_unless(statements, &|waited| waited > PATIENCE)
    }

    /// Runs statements and returns the first value of the last row, or an empty string.
    pub fn value(&mut self, statements: &str) -> Result<String, HarnessError> {
        Ok(self.rows(statements)?.pop().and_then(|row| row.into_iter().next()).unwrap_or_default())
    }

    /// Like [`Session::rows`], but fails once `give_up` returns true for the time waited. The statement is not cancelled.
    pub fn rows_unless(
        &mut self,
        statements: &str,
        give_up: &dyn Fn(Duration) -> bool,
    ) -> Result<Rows, HarnessError> {
        let messages = finish(&self.runtime, statements, self.client.simple_query(statements), give_up)?;
        let rows = messages.iter().filter_map(|message| match message {
            SimpleQueryMessage::Row(row) => {
                Some((0..row.len()).map(|column| row.get(column).unwrap_or_default().to_owned()).collect())
            }
            _ => None,
        });
        Ok(rows.collect())
    }
}

fn finish<T>(
    runtime: &Runtime,
    operation: &str,
    work: impl Future<Output = Result<T, tokio_postgres::Error>>,
    give_up: &dyn Fn(Duration) -> bool,
) -> Result<T, HarnessError> {
    runtime.block_on(async {
        let (mut work, mut waited) = (std::pin::pin!(work), Duration::ZERO);
        while !give_up(waited) {
            if let Ok(result) = tokio::time::timeout(POLL, &mut work).await {
                return result.map_err(|error| {
                    let cause = error.as_db_error().map_or_else(|| error.to_string(), ToString::to_string);
                    HarnessError::broken(format!("{operation}: {cause}"))
                });
            }
            waited += POLL;
        }
        Err(HarnessError::broken(format!("{operation}: no response within {waited:?}")))
    })
}
