//! Runs a single health check attempt.

use std::time::Duration;

use muster_core::spec::{Check, HealthSpec};
use muster_guard::protocol::ExitHow;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;

use crate::driver::{Driver, DriverError, TaskId};

/// The status line is at the very beginning of a response.
const HTTP_HEAD_BYTES: usize = 512;
const HTTP_PORT: u16 = 80;

/// The result of one attempt. An error describes the check and its outcome.
pub(super) type Health = Result<(), String>;

/// Runs one attempt within the declared timeout. Returns `None` if the attempt is inconclusive, because the driver is unreachable
/// or the task is not running.
pub(super) async fn probe(spec: &HealthSpec, id: &TaskId, driver: &dyn Driver) -> Option<Health> {
    match &spec.check {
        Check::Tcp(address) => {
            let result = within(spec.timeout, tcp(address)).await;
            Some(result.map_err(|why| format!("tcp {address}: {why}")))
        }
        Check::Http(url) => {
            let result = within(spec.timeout, http(url)).await;
            Some(result.map_err(|why| format!("GET {}: {why}", without_secrets(url))))
        }
        Check::Exec(argv) => exec(driver, id, argv, spec.timeout).await,
        Check::Notify => match driver.is_ready(id.clone()).await {
            Ok(true) => Some(Ok(())),
            Ok(false) => Some(Err("it has not sent READY=1 to NOTIFY_SOCKET".to_owned())),
            Err(error) => without_answer(id, &error),
        },
    }
}

/// The URL for display, without the user information and the query string, which may contain a password or a token.
fn without_secrets(url: &str) -> String {
    let (place, query) = url.split_once('?').map_or((url, ""), |(place, _)| (place, "?…"));
    let (scheme, rest) = place.split_once("://").unwrap_or(("", place));
    let (authority, path) = rest.find('/').map_or((rest, ""), |slash| rest.split_at(slash));
    let host = authority.rsplit_once('@').map_or(authority, |(_, host)| host);
    format!("{scheme}://{host}{path}{query}")
}

async fn within(limit: Duration, work: impl Future<Output = Result<(), String>>) -> Result<(), String> {
    let too_slow = || Err(format!("no response within {} ms", limit.as_millis()));
    tokio::time::timeout(limit, work).await.unwrap_or_else(|_| too_slow())
}

async fn tcp(address: &str) -> Result<(), String> {
    TcpStream::connect(address).await.map(drop).map_err(|error| error.to_string())
}

async fn http(url: &str) -> Result<(), String> {
    let target = HttpTarget::parse(url).ok_or("not an http:// URL")?;
    let status = get(&target).await.map_err(|error| error.to_string())?;
    match status {
        Some(200..=399) => Ok(()),
        Some(status) => Err(format!("status {status}")),
        None => Err("the response is not HTTP".to_owned()),
    }
}

/// Returns the status code of the response, or `None` if the response is not HTTP.
async fn get(target: &HttpTarget<'_>) -> std::io::Result<Option<u16>> {
    let mut stream = TcpStream::connect((target.host, target.port)).await?;
    let request = format!(
        "GET {} HTTP/1.1\r\nHost: {}\r\nUser-Agent: muster\r\nAccept: */*\r\nConnection: close\r\n\r\n",
        target.path, target.authority
    );
    stream.write_all(request.as_bytes()).await?;
    let mut head = Vec::with_capacity(HTTP_HEAD_BYTES);
    while head.len() < HTTP_HEAD_BYTES && !head.contains(&b'\n') {
        if stream.read_buf(&mut head).await? == 0 {
            break;
        }
    }
    Ok(status_of(&head))
}

fn status_of(head: &[u8]) -> Option<u16> {
    let line = head.split(|byte| *byte == b'\n').next()?;
    let mut words = std::str::from_utf8(line).ok()?.split_ascii_whitespace();
    words.next().filter(|version| version.starts_with("HTTP/1."))?;
    words.next()?.parse().ok()
}

#[derive(Debug, PartialEq, Eq)]
struct HttpTarget<'a> {
    authority: &'a str,
    host: &'a str,
    port: u16,
    path: &'a str,
}

impl<'a> HttpTarget<'a> {
    fn parse(url: &'a str) -> Option<Self> {
        let rest = url.strip_prefix("http://")?;
        let (authority, path) = rest.find('/').map_or((rest, "/"), |slash| rest.split_at(slash));
        let has_port = authority.rfind(':') > authority.rfind(']');
        let (host, port) = match authority.rsplit_once(':') {
            Some((host, port)) if has_port => (host, port.parse().ok()?),
            _ => (authority, HTTP_PORT),
        };
        let host = host.trim_start_matches('[').trim_end_matches(']');
        (!host.is_empty()).then_some(Self { authority, host, port, path })
    }
}

async fn exec(driver: &dyn Driver, id: &TaskId, argv: &[String], timeout: Duration) -> Option<Health> {
    let command = program_of(argv);
    let failed = |why: String| Some(Err(format!("{command}: {why}")));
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

    #[test]
    fn urls_have_a_host_a_port_and_a_path() {
        let parts = |url| HttpTarget::parse(url).map(|t| (t.host, t.port, t.path));
        assert_eq!(parts("http://127.0.0.1:8080/ok?x=1"), Some(("127.0.0.1", 8080, "/ok?x=1")));
        assert_eq!(parts("http://web"), Some(("web", 80, "/")));
        assert_eq!(parts("http://[::1]:81/"), Some(("::1", 81, "/")));
        assert_eq!(parts("http://[::1]/"), Some(("::1", 80, "/")));
        assert_eq!(parts("https://web/"), None);
        assert_eq!(parts("http://:80/"), None);
        assert_eq!(parts("http://web:port/"), None);
    }

    #[test]
    fn a_failed_check_tells_no_token() {
        assert_eq!(without_secrets("http://web:80/ok"), "http://web:80/ok");
        assert_eq!(without_secrets("http://me:word@web/ok?token=abc&x=@"), "http://web/ok?…");
        assert_eq!(without_secrets("http://web?t=1"), "http://web?…");
    }

    async fn answer_once(answer: &'static str) -> String {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let address = listener.local_addr().unwrap();
        tokio::spawn(async move {
            let (mut stream, _) = listener.accept().await.unwrap();
            let mut request = [0; 1024];
            let _length = stream.read(&mut request).await.unwrap();
            let (first, rest) = answer.split_at(10);
            stream.write_all(first.as_bytes()).await.unwrap();
            tokio::task::yield_now().await;
            stream.write_all(rest.as_bytes()).await.unwrap();
            // The server sends only this much, and then keeps the connection open.
            let _closed = stream.read(&mut request).await;
        });
        format!("http://{address}/ready")
    }

    #[tokio::test]
    async fn success_and_redirects_are_healthy_errors_are_not() {
        assert_eq!(http(&answer_once("HTTP/1.1 200 OK\r\n\r\n").await).await, Ok(()));
        assert_eq!(http(&answer_once("HTTP/1.0 302 Found\r\n\r\n").await).await, Ok(()));
        let refused = http(&answer_once("HTTP/1.1 503 Busy\r\n\r\n").await).await;
        assert_eq!(refused, Err("status 503".to_owned()));
        let nonsense = http(&answer_once("220 smtp ready\r\n").await).await;
        assert_eq!(nonsense, Err("the response is not HTTP".to_owned()));
    }

    #[tokio::test]
    async fn nobody_listening_is_unhealthy() {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let address = listener.local_addr().unwrap();
        let try_it = async |check| {
            let (interval, timeout) = (Duration::from_secs(1), Duration::from_secs(1));
            let spec = HealthSpec { check, interval, timeout, failures: 3, start_timeout: None };
            probe(&spec, &task(), &Checks::default()).await.unwrap()
        };
        assert_eq!(try_it(Check::Tcp(address.to_string())).await, Ok(()));
        drop(listener);
        let refused = try_it(Check::Tcp(address.to_string())).await.unwrap_err();
        assert!(refused.starts_with(&format!("tcp {address}: ")), "{refused}");
        let refused = try_it(Check::Http(format!("http://{address}/?token=1"))).await.unwrap_err();
        assert!(refused.starts_with(&format!("GET http://{address}/?…: ")), "{refused}");
    }
}
