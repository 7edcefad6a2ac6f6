//! The connection between the agent and a runner: one JSON document per line, directives in one direction and reports in the
//! other. Unknown fields are ignored, because a runner can be older than its agent.
//!
//! The socket is abstract, so it disappears with the task. Any local process can bind or connect to such a name, so both sides
//! check the peer's credentials.

use std::io;
use std::time::Duration;

use futures::{SinkExt, StreamExt};
use muster_core::promotion::{Directive, Report};
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::net::UnixListener;
use tokio::sync::watch;
use tokio_util::codec::{Framed, LinesCodec};

use super::disk::Disk;
use super::probes::{Finding, Outcomes, TestOutcome};

/// The runner repeats its report this often, so that the agent notices a runner that hangs.
const HEARTBEAT: Duration = Duration::from_secs(1);
/// A peer that does not read for this long is disconnected.
const SEND_TIMEOUT: Duration = Duration::from_secs(5);
/// Holds 256 parameters and 256 `hba` lines of the greatest length, with escapes.
const MAX_LINE_BYTES: usize = 8 << 20;

/// A line from a runner. Agents that know no probes read it as a report.
#[derive(Serialize)]
struct Status {
    #[serde(flatten)]
    report: Report,
    probes: Vec<TestOutcome>,
    findings: Vec<Finding>,
    data_bytes: Option<u64>,
}

/// The rest of such a line. It is parsed separately, because serde cannot read numeric keys in a flattened field.
#[derive(Debug, Default, PartialEq, Eq, Deserialize)]
#[serde(default)]
pub struct Diagnostics {
    /// The outcomes of the runner's probes.
    pub probes: Vec<TestOutcome>,
    /// Its other findings.
    pub findings: Vec<Finding>,
    /// The size of the data directory.
    pub data_bytes: Option<u64>,
}

/// The transport of a connection.
pub trait Transport: AsyncRead + AsyncWrite + Send + Sync + Unpin + 'static {}

impl<S: AsyncRead + AsyncWrite + Send + Sync + Unpin + 'static> Transport for S {}

/// One end of a connection.
pub struct Connection(Framed<Box<dyn Transport>, LinesCodec>);

impl Connection {
    /// Uses a stream whose peer the caller has checked.
    pub fn new(stream: impl Transport) -> Self {
        Self(Framed::new(Box::new(stream), LinesCodec::new_with_max_length(MAX_LINE_BYTES)))
    }

    /// Connects to the runner with this process ID.
    ///
    /// # Errors
    /// If nothing listens, or another process does.
    pub async fn open(socket: &str, runner: i32) -> io::Result<Self> {
        let stream = crate::socket_name::connect(socket).await?;
        if stream.peer_cred()?.pid() != Some(runner) {
            return Err(io::Error::other("another process listens on the task's socket"));
        }
        Ok(Self::new(stream))
    }

    /// Sends a message.
    ///
    /// # Errors
    /// If the peer is gone or does not read.
    pub async fn send(&mut self, message: &impl Serialize) -> io::Result<()> {
        let sending = self.0.send(serde_json::to_string(message)?);
        tokio::time::timeout(SEND_TIMEOUT, sending).await?.map_err(io::Error::other)
    }

    /// Receives a message. Can be cancelled.
    ///
    /// # Errors
    /// If the peer is gone or sends something else.
    pub async fn receive<T: DeserializeOwned>(&mut self) -> io::Result<T> {
        Ok(serde_json::from_str(&self.line().await?)?)
    }

    /// Receives a runner's report and its diagnostics. Can be cancelled.
    ///
    /// # Errors
    /// If the runner is gone or sends something else.
    pub async fn receive_report(&mut self) -> io::Result<(Report, Diagnostics)> {
        let line = self.line().await?;
        Ok((serde_json::from_str(&line)?, serde_json::from_str(&line)?))
    }

    async fn line(&mut self) -> io::Result<String> {
        self.0.next().await.ok_or(io::ErrorKind::UnexpectedEof)?.map_err(io::Error::other)
    }
}

/// The runner's side.
pub(super) struct Endpoint {
    pub listener: UnixListener,
    pub agent_user: u32,
    pub directives: watch::Sender<Option<Directive>>,
    pub reports: watch::Receiver<Report>,
    /// Replaces the message of a report during a long operation.
    pub progress: watch::Receiver<Option<String>>,
    pub disk: watch::Receiver<Disk>,
    pub outcomes: Outcomes,
    pub data_bytes: watch::Receiver<Option<u64>>,
}

impl Endpoint {
    /// Serves the agent that connected last.
    pub async fn serve(mut self) {
        let mut agent: Option<Connection> = None;
        let mut outcomes = self.outcomes.subscribe();
        loop {
            let received = async {
                match &mut agent {
                    Some(connection) => connection.receive::<Directive>().await,
                    None => std::future::pending().await,
                }
            };
            tokio::select! {
                accepted = self.listener.accept() => match accepted {
                    Ok((stream, _)) if stream.peer_cred().is_ok_and(|peer| [0, self.agent_user].contains(&peer.uid())) => {
                        agent = Some(Connection::new(stream));
                    }
                    Ok(_) => continue,
                    Err(_) => tokio::time::sleep(HEARTBEAT).await,
                },
                directive = received => {
                    match directive {
                        Ok(directive) => self.pass_on(directive),
                        Err(_) => agent = None,
                    }
                    continue;
                }
                changed = self.reports.changed() => if changed.is_err() { return },
                Ok(()) = self.disk.changed() => {}
                Ok(()) = outcomes.changed() => {}
                () = tokio::time::sleep(HEARTBEAT) => {}
            }
            let mut report = self.reports.borrow_and_update().clone();
            report.message = self.progress.borrow().clone().or(report.message);
            self.disk.borrow().amend(&mut report);
            report.truncate();
            let status = Status {
                report,
                probes: self.outcomes.list(),
                findings: self.outcomes.findings(),
                data_bytes: *self.data_bytes.borrow(),
            };
            if let Some(connection) = &mut agent
                && connection.send(&status).await.is_err()
            {
                agent = None;
            }
        }
    }

    /// A restarted agent may have an older state. Its directive must not replace a newer one that has not been read yet.
    fn pass_on(&self, directive: Directive) {
        if self.directives.borrow().as_ref().is_none_or(|known| known.revision <= directive.revision) {
            self.directives.send_replace(Some(directive));
        }
    }
}

#[cfg(test)]
mod tests {
    use tokio::net::UnixStream;

    use super::*;

    #[tokio::test]
    async fn reports_are_compatible_with_peers_without_probes() {
        let (runner, agent) = UnixStream::pair().unwrap();
        let (mut runner, mut agent) = (Connection::new(runner), Connection::new(agent));
        let report = Report { run: 7, standbys: Some([(1, 0)].into()), ..Report::default() };
        let probes = vec![TestOutcome { kind: "replication".to_owned(), peer: Some(1), failure: None }];
        let findings = vec![Finding::new("database_missing", "it is gone".to_owned())];
        let data_bytes = Some(4096);
        let status =
            Status { report: report.clone(), probes: probes.clone(), findings: findings.clone(), data_bytes };
        runner.send(&status).await.unwrap();
        assert_eq!(agent.receive::<Report>().await.unwrap(), report);
        runner.send(&status).await.unwrap();
        assert_eq!(
            agent.receive_report().await.unwrap(),
            (report.clone(), Diagnostics { probes, findings, data_bytes })
        );
        runner.send(&report).await.unwrap();
        assert_eq!(agent.receive_report().await.unwrap(), (report, Diagnostics::default()));
    }
}
