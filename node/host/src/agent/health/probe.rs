//! Runs a single health check attempt.

use std::io::{self, ErrorKind};
use std::time::Duration;

use muster_base::clock;
use muster_core::spec::{Check, HealthSpec};
use muster_guard::protocol::ExitHow;
use tokio::net::TcpStream;

use super::http::{self, without_secrets};
use super::overdue::OverdueRequests;
use super::target::Target;
use crate::driver::{Driver, DriverError, TaskId};

/// The result of one attempt.
pub(super) type Health = Result<(), Failure>;

/// A failed attempt.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Failure {
    /// Describes the check and its outcome.
    pub why: String,
    pub cause: Cause,
}

/// The causes of failures that are treated differently.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Cause {
    /// The connection was refused, or was closed without a response.
    NoListener,
    /// The status 429. The checks themselves may have used up the limit of a working application.
    RateLimit,
    Other,
}

impl Failure {
    fn of_check(self, check: &str) -> Self {
        Self { why: format!("{check}: {}", self.why), ..self }
    }
}

impl From<String> for Failure {
    fn from(why: String) -> Self {
        Self { why, cause: Cause::Other }
    }
}

impl From<io::Error> for Failure {
    fn from(error: io::Error) -> Self {
        let is_closed = matches!(error.kind(), ErrorKind::ConnectionRefused | ErrorKind::ConnectionReset);
        Self { why: error.to_string(), cause: if is_closed { Cause::NoListener } else { Cause::Other } }
    }
}

/// Runs one attempt within the declared timeout. Returns `None` if the attempt is inconclusive, because the driver is unreachable
/// or the task is not running.
pub(super) async fn probe(
    spec: &HealthSpec,
    target: &Target,
    id: &TaskId,
    driver: &dyn Driver,
    overdue: &mut OverdueRequests,
) -> Option<Health> {
    match &spec.check {
        Check::Tcp(address) => {
            let result = tcp(address, spec.timeout).await;
            Some(result.map_err(|failure| failure.of_check(&format!("tcp {address}"))))
        }
        Check::Http(url) => {
            let requested = url.clone();
            let visitor = target.visitor.clone();
            let deadline = clock::monotonic() + spec.timeout;
            let request = async move { http::request(&requested, visitor.as_ref(), deadline).await };
            let result = overdue.run(request, spec.timeout).await;
            Some(result.map_err(|failure| failure.of_check(&format!("GET {}", without_secrets(url)))))
        }
        Check::Path(path) => {
            let url = format!("http://{}{path}", target.address?);
            let requested = url.clone();
            let visitor = target.visitor.clone();
            let request = async move { http::visit(&requested, visitor.as_ref()).await };
            let result = overdue.run(request, spec.timeout).await;
            Some(result.map_err(|failure| failure.of_check(&format!("GET {}", without_secrets(&url)))))
        }
        Check::Exec(argv) => exec(driver, id, argv, spec.timeout).await,
        Check::Notify => match driver.is_ready(id.clone()).await {
            Ok(true) => Some(Ok(())),
            Ok(false) => Some(Err("it has not sent READY=1 to NOTIFY_SOCKET".to_owned().into())),
            Err(error) => without_answer(id, &error),
        },
    }
}

pub(super) fn no_response(limit: Duration) -> Failure {
    format!("no response within {} ms", limit.as_millis()).into()
}

async fn tcp(address: &str, limit: Duration) -> Health {
    let connected = tokio::time::timeout(limit, TcpStream::connect(address)).await;
    connected.map_err(|_| no_response(limit))??;
    Ok(())
}

async fn exec(driver: &dyn Driver, id: &TaskId, argv: &[String], timeout: Duration) -> Option<Health> {
    let command = program_of(argv);
    let failed = |why: String| Some(Err(format!("{command}: {why}").into()));
    match driver.check(id.clone(), argv.to_vec(), timeout).await {
        Ok(Some(ExitHow::Code(0))) => Some(Ok(())),
        Ok(Some(ExitHow::Code(code))) => failed(format!("exit status {code}")),
        Ok(Some(ExitHow::Signal(signal))) => failed(format!("killed by signal {signal}")),
        Ok(None) => failed(format!("no result within {} ms", timeout.as_millis())),
        Err(DriverError::Cannot(problem)) => failed(problem.cause.to_string()),
        Err(error) => without_answer(id, &error),
    }
}

/// The program of the check as the service spec declares it. Its arguments may contain a password, and are not shown.
fn program_of(argv: &[String]) -> &str {
    // The driver wraps a check: `muster in-container LIMIT -- COMMAND` or `muster run-sandboxed --beside COMMAND`.
    let position = match argv.get(1).map(String::as_str) {
        Some("in-container") => 4,
        Some(muster_runners::sandbox::SUBCOMMAND) => 3,
        _ => 0,
    };
    argv.get(position).map_or("", String::as_str)
}

fn without_answer(id: &TaskId, error: &DriverError) -> Option<Health> {
    tracing::debug!(instance = %id.slot, task = %id, "a health check returned no result: {error}");
    None
}

#[cfg(test)]
mod tests {
    use tokio::net::TcpListener;

    use super::super::tests::{Checks, task};
    use super::*;

    #[tokio::test]
    async fn refused_connection_is_unhealthy() {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let address = listener.local_addr().unwrap();
        let try_it = async |check| {
            let (interval, timeout) = (Duration::from_secs(1), Duration::from_secs(1));
            let spec = HealthSpec {
                check,
                interval,
                timeout,
                failures: 3,
                start_timeout: None,
                restart_after: None,
            };
            let overdue = &mut OverdueRequests::default();
            probe(&spec, &Target::default(), &task(), &Checks::default(), overdue).await.unwrap()
        };
        assert_eq!(try_it(Check::Tcp(address.to_string())).await, Ok(()));
        drop(listener);
        let refused = try_it(Check::Tcp(address.to_string())).await.unwrap_err();
        assert_eq!(refused.cause, Cause::NoListener);
        let refused = refused.why;
        assert!(refused.starts_with(&format!("tcp {address}: ")), "{refused}");
        let refused = try_it(Check::Http(format!("http://{address}/?token=1"))).await.unwrap_err().why;
        assert!(refused.starts_with(&format!("GET http://{address}/?…: ")), "{refused}");
    }
}
