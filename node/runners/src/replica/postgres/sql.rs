//! SQL sessions with the local server, as its superuser.

use std::io;
use std::path::PathBuf;
use std::str::FromStr;
use std::time::Duration;

use bytes::BytesMut;
use postgres_protocol::message::{backend, frontend};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::UnixStream;
use tokio_postgres::error::SqlState;
use tokio_postgres::fallible_iterator::FallibleIterator;
use tokio_postgres::{Client, NoTls, SimpleQueryMessage, SimpleQueryRow};
use tokio_util::task::AbortOnDropHandle;

use crate::replica::backend::Error;
use crate::task_clock::timeout;

/// The time limit of an ordinary query, including the connection.
const QUERY_TIME: Duration = Duration::from_secs(5);
/// The time limit of a checkpoint.
pub(super) const CHECKPOINT_TIME: Duration = Duration::from_secs(3600);
/// These override the settings of the server, the database and the role. Statements are not logged, because some contain
/// password verifiers.
const OPTIONS: &str = "-c search_path=pg_catalog,pg_temp -c statement_timeout=0 -c lock_timeout=0 \
    -c synchronous_commit=local -c default_transaction_read_only=off -c default_transaction_isolation=read\\ committed \
    -c jit=off -c log_statement=none -c log_min_duration_statement=-1 -c log_min_error_statement=panic";

/// One row of a result, as text.
pub(super) struct Row(SimpleQueryRow);

impl Row {
    /// A column; empty if it is null.
    pub fn text(&self, column: &str) -> &str {
        self.0.try_get(column).ok().flatten().unwrap_or_default()
    }

    pub fn is_true(&self, column: &str) -> bool {
        self.text(column) == "t"
    }

    pub fn number<T: FromStr>(&self, column: &str) -> Option<T> {
        self.text(column).parse().ok()
    }

    pub fn lsn(&self, column: &str) -> Option<u64> {
        parse_lsn(self.text(column))
    }
}

/// Parses a WAL location such as `1/A0000028`.
pub(super) fn parse_lsn(text: &str) -> Option<u64> {
    let (high, low) = text.split_once('/')?;
    let half = |text| u32::from_str_radix(text, 16).ok().map(u64::from);
    Some((half(high)? << 32) | half(low)?)
}

/// A fault that keeps a new session from writing. The server's own messages name files, which differ each time.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Fault {
    Storage(&'static str),
    /// The server cannot start a session.
    Admission,
}

fn storage_fault(error: &tokio_postgres::Error) -> Option<Fault> {
    match *error.code()? {
        SqlState::DISK_FULL => Some(Fault::Storage("the disk is full")),
        SqlState::IO_ERROR => Some(Fault::Storage("the disk reports an I/O error")),
        _ => None,
    }
}

/// A postmaster that cannot fork responds in the format of protocol 2, which has no error code.
fn admission_fault(error: &tokio_postgres::Error) -> Option<Fault> {
    let shortages = [SqlState::INSUFFICIENT_RESOURCES, SqlState::OUT_OF_MEMORY];
    error.code().is_none_or(|code| shortages.contains(code)).then_some(Fault::Admission)
}

/// A connection that is opened on demand, and kept.
pub(super) struct Session {
    socket: PathBuf,
    user: String,
    database: String,
    connection: Option<(Client, AbortOnDropHandle<Result<(), tokio_postgres::Error>>)>,
}

impl Session {
    pub fn new(socket: PathBuf, user: String) -> Self {
        Self { socket, user, database: "postgres".to_owned(), connection: None }
    }

    /// A session with another database of the same server.
    pub fn in_database(self, name: &str) -> Self {
        Self { database: name.to_owned(), connection: None, ..self }
    }

    pub fn close(&mut self) {
        self.connection = None;
    }

    async fn open_socket(&self) -> Result<UnixStream, Error> {
        UnixStream::connect(&self.socket).await.map_err(Error::io("connect to", &self.socket))
    }

    fn config(&self) -> tokio_postgres::Config {
        let mut config = tokio_postgres::Config::new();
        config.user(&self.user).dbname(&self.database).application_name("muster").options(OPTIONS);
        config
    }

    /// Runs statements on a new connection, and describes a fault of the server's host. A timeout, a full connection limit and a
    /// statement's lack of memory are signs of load, and yield `None`.
    pub async fn find_fault(&self, sql: &str) -> Option<Fault> {
        let attempt = async {
            let stream = self.open_socket().await.ok()?;
            let (client, connection) = match self.config().connect_raw(stream, NoTls).await {
                Ok(connected) => connected,
                Err(error) => return storage_fault(&error).or_else(|| admission_fault(&error)),
            };
            let _driver = AbortOnDropHandle::new(tokio::spawn(connection));
            storage_fault(&client.batch_execute(sql).await.err()?)
        };
        timeout(QUERY_TIME, attempt).await.ok()?
    }

    /// Runs statements that are safe to repeat, and returns the rows of all of them.
    pub async fn rows_within(&mut self, sql: &str, limit: Duration) -> Result<Vec<Row>, Error> {
        let attempts = async {
            // The server may have ended a kept connection, for example because of a recovery conflict.
            if let Some(connection) = self.connection.take()
                && let Ok(messages) = connection.0.simple_query(sql).await
            {
                self.connection = Some(connection);
                return Ok(messages);
            }
            let connected = self.config().connect_raw(self.open_socket().await?, NoTls).await;
            let (client, connection) = connected.map_err(|error| describe(&error))?;
            let driver = AbortOnDropHandle::new(tokio::spawn(connection));
            let messages = client.simple_query(sql).await.map_err(|error| describe(&error))?;
            self.connection = Some((client, driver));
            Ok::<_, Error>(messages)
        };
        let messages = timeout(limit, attempts).await.map_err(|_| timed_out(limit))??;
        let row = |message| if let SimpleQueryMessage::Row(row) = message { Some(Row(row)) } else { None };
        Ok(messages.into_iter().filter_map(row).collect())
    }

    pub async fn rows(&mut self, sql: &str) -> Result<Vec<Row>, Error> {
        self.rows_within(sql, QUERY_TIME).await
    }

    /// The last row of the result.
    pub async fn row(&mut self, sql: &str) -> Result<Row, Error> {
        self.rows(sql).await?.pop().ok_or_else(|| Error::Failed("PostgreSQL returned no row".to_owned()))
    }

    pub async fn checkpoint(&mut self) -> Result<(), Error> {
        self.rows_within("CHECKPOINT", CHECKPOINT_TIME).await.map(drop)
    }

    /// Checks that the postmaster accepts connections. It has then also forwarded every reload that it had begun.
    pub async fn ping(&self) -> Result<(), Error> {
        let mut request = BytesMut::new();
        frontend::ssl_request(&mut request);
        let exchange = async {
            let mut stream = self.open_socket().await?;
            let response = async { stream.write_all(&request).await.and(stream.read_u8().await) };
            response.await.map(drop).map_err(Error::io("use", &self.socket))
        };
        timeout(QUERY_TIME, exchange).await.map_err(|_| timed_out(QUERY_TIME))?
    }

    /// The timeline of the last replayed record. No SQL function returns it on a standby.
    pub async fn replay_timeline(&self) -> Result<u64, Error> {
        let exchange = async {
            let identified = identify_system(self.open_socket().await?, &self.user).await;
            identified.map_err(|error| Error::Failed(format!("IDENTIFY_SYSTEM failed: {error}")))
        };
        timeout(QUERY_TIME, exchange).await.map_err(|_| timed_out(QUERY_TIME))?
    }
}

async fn identify_system(mut stream: UnixStream, user: &str) -> io::Result<u64> {
    let mut buffer = BytesMut::new();
    let parameters = [("user", user), ("replication", "true"), ("application_name", "muster")];
    frontend::startup_message(parameters, &mut buffer)?;
    frontend::query("IDENTIFY_SYSTEM", &mut buffer)?;
    frontend::terminate(&mut buffer);
    stream.write_all_buf(&mut buffer).await?;
    let mut timeline = None;
    loop {
        match backend::Message::parse(&mut buffer)? {
            Some(backend::Message::DataRow(row)) => {
                let column = row.ranges().nth(1)?.flatten().and_then(|range| row.buffer().get(range));
                timeline = column.and_then(|bytes| String::from_utf8_lossy(bytes).parse().ok());
            }
            Some(backend::Message::ReadyForQuery(_)) => {
                if let Some(timeline) = timeline {
                    return Ok(timeline);
                }
            }
            Some(backend::Message::ErrorResponse(response)) => {
                let field = response.fields().find(|field| Ok(field.type_() == b'M'))?;
                let message = field.map(|field| String::from_utf8_lossy(field.value_bytes()).into_owned());
                return Err(io::Error::other(message.unwrap_or_default()));
            }
            Some(_) => {}
            None if stream.read_buf(&mut buffer).await? == 0 => {
                return Err(io::ErrorKind::UnexpectedEof.into());
            }
            None => {}
        }
    }
}

fn timed_out(limit: Duration) -> Error {
    Error::Failed(format!("PostgreSQL did not respond within {} s", limit.as_secs()))
}

fn describe(error: &tokio_postgres::Error) -> Error {
    match error.as_db_error() {
        Some(error) if *error.code() == SqlState::T_R_SERIALIZATION_FAILURE => {
            Error::Pending(error.message().to_owned())
        }
        Some(error) => Error::Failed(format!("PostgreSQL reports: {}", error.message())),
        None => Error::Failed(format!("the connection to PostgreSQL failed: {error}")),
    }
}
