//! Runs a single health check attempt.

use std::time::Duration;

use muster_core::spec::{Check, HealthSpec};
use muster_guard::protocol::ExitHow;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;

use super::overdue::OverdueRequests;
use super::target::{Target, Visitor};
use crate::driver::{Driver, DriverError, TaskId};

/// The most bytes that are read to find the status line and, in a redirect, the location.
const HTTP_HEAD_BYTES: usize = 16 << 10;
const HTTP_PORT: u16 = 80;

/// The result of one attempt. An error describes the check and its outcome.
pub(super) type Health = Result<(), String>;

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
            let result = within(spec.timeout, tcp(address)).await;
            Some(result.map_err(|why| format!("tcp {address}: {why}")))
        }
        Check::Http(url) => {
            let result = http(url, target.visitor.as_ref(), spec.timeout).await;
            Some(result.map_err(|why| format!("GET {}: {why}", without_secrets(url))))
        }
        Check::Path(path) => {
            let url = format!("http://{}{path}", target.address?);
            let (requested, visitor) = (url.clone(), target.visitor.clone());
            let request = async move { visit(&requested, visitor.as_ref()).await };
            let result = overdue.run(request, spec.timeout).await;
            Some(result.map_err(|why| format!("GET {}: {why}", without_secrets(&url))))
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

async fn within<T>(limit: Duration, work: impl Future<Output = Result<T, String>>) -> Result<T, String> {
    tokio::time::timeout(limit, work).await.unwrap_or_else(|_| Err(no_response(limit)))
}

pub(super) fn no_response(limit: Duration) -> String {
    format!("no response within {} ms", limit.as_millis())
}

async fn tcp(address: &str) -> Result<(), String> {
    TcpStream::connect(address).await.map(drop).map_err(|error| error.to_string())
}

/// `health.http`. An application that redirects or rejects the request has not looked at its path, so it is asked again as by the
/// ingress.
async fn http(url: &str, visitor: Option<&Visitor>, limit: Duration) -> Health {
    let first = within(limit, get(url, None, visitor.is_some())).await?;
    let is_redirected = first.location.as_ref().is_some_and(|location| location.starts_with("https://"));
    let Some(visitor) = visitor.filter(|_| is_redirected || (400..500).contains(&first.status)) else {
        return first.health();
    };
    let second = within(limit, get(url, Some(visitor), false)).await;
    // The redirect alone is healthy, so the URL may be one that does not exist, needs a login, or takes longer than the timeout.
    if is_redirected && !second.as_ref().is_ok_and(|second| second.status >= 500) {
        return Ok(());
    }
    second.and_then(|second| second.health()).map_err(|why| format!("{why}, with the host {}", visitor.host))
}

/// `health.path`.
async fn visit(url: &str, visitor: Option<&Visitor>) -> Health {
    let response = get(url, visitor, visitor.is_some()).await?;
    let public_url = visitor.filter(|visitor| visitor.is_https).zip(HttpTarget::parse(url));
    let public_url = public_url.map(|(visitor, target)| format!("https://{}{}", visitor.host, target.path));
    if public_url.is_some() && response.location == public_url {
        return Err("it redirects to the same URL; make the application trust X-Forwarded-Proto".to_owned());
    }
    response.health()
}

struct Response {
    status: u16,
    location: Option<String>,
}

impl Response {
    fn health(&self) -> Health {
        if (200..400).contains(&self.status) { Ok(()) } else { Err(format!("status {}", self.status)) }
    }
}

async fn get(url: &str, visitor: Option<&Visitor>, needs_location: bool) -> Result<Response, String> {
    let target = HttpTarget::parse(url).ok_or("not an http:// URL")?;
    let headers = match visitor {
        Some(Visitor { host, is_https }) => {
            format!("Host: {host}\r\nX-Forwarded-Proto: {}", if *is_https { "https" } else { "http" })
        }
        None => format!("Host: {}", target.authority),
    };
    let request = format!(
        "GET {} HTTP/1.1\r\n{headers}\r\nUser-Agent: muster\r\nAccept: */*\r\nConnection: close\r\n\r\n",
        target.path
    );
    let head = read_head(&target, &request, needs_location).await.map_err(|error| error.to_string())?;
    let status = status_of(&head).ok_or("the response is not HTTP")?;
    Ok(Response { status, location: location_of(&head).filter(|_| (300..400).contains(&status)) })
}

/// Returns the status line, and with `needs_location` the whole head of a redirect.
async fn read_head(target: &HttpTarget<'_>, request: &str, needs_location: bool) -> std::io::Result<Vec<u8>> {
    let mut stream = TcpStream::connect((target.host, target.port)).await?;
    stream.write_all(request.as_bytes()).await?;
    let is_complete = |head: &[u8]| {
        let is_redirect =
            needs_location && status_of(head).is_some_and(|status| (300..400).contains(&status));
        head.contains(&b'\n') && (!is_redirect || lines(head).any(<[u8]>::is_empty))
    };
    let mut head = Vec::with_capacity(HTTP_HEAD_BYTES);
    while head.len() < HTTP_HEAD_BYTES && !is_complete(&head) && stream.read_buf(&mut head).await? > 0 {}
    Ok(head)
}

/// The complete lines, without their ends.
fn lines(head: &[u8]) -> impl Iterator<Item = &[u8]> {
    head.split_inclusive(|byte| *byte == b'\n')
        .filter(|line| line.ends_with(b"\n"))
        .map(<[u8]>::trim_ascii_end)
}

fn location_of(head: &[u8]) -> Option<String> {
    lines(head).take_while(|line| !line.is_empty()).find_map(|line| {
        let (name, value) = std::str::from_utf8(line).ok()?.split_once(':')?;
        name.eq_ignore_ascii_case("location").then(|| value.trim().to_owned())
    })
}

fn status_of(head: &[u8]) -> Option<u16> {
    let line = head.split(|byte| *byte == b'\n').next()?;
    let mut words = std::str::from_utf8(line).ok()?.split_ascii_whitespace();
    words.next().filter(|version| version.starts_with("HTTP/1."))?;
    words.next()?.parse().ok()
}

#[derive(Debug, PartialEq, Eq)]
pub(super) struct HttpTarget<'a> {
    authority: &'a str,
    host: &'a str,
    pub port: u16,
    path: &'a str,
}

impl<'a> HttpTarget<'a> {
    pub fn parse(url: &'a str) -> Option<Self> {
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

    const LIMIT: Duration = muster_test_support::PATIENCE;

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
    fn failed_check_redacts_credentials_in_its_url() {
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
        assert_eq!(http(&answer_once("HTTP/1.1 200 OK\r\n\r\n").await, None, LIMIT).await, Ok(()));
        assert_eq!(http(&answer_once("HTTP/1.0 302 Found\r\n\r\n").await, None, LIMIT).await, Ok(()));
        let refused = http(&answer_once("HTTP/1.1 503 Busy\r\n\r\n").await, None, LIMIT).await;
        assert_eq!(refused, Err("status 503".to_owned()));
        let nonsense = http(&answer_once("220 smtp ready\r\n").await, None, LIMIT).await;
        assert_eq!(nonsense, Err("the response is not HTTP".to_owned()));
    }

    /// Starts a server that gives one response to requests with the headers of the route, and another to all others.
    async fn application(to_others: &'static str, to_visitors: &'static str) -> String {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let url = format!("http://{}/ready", listener.local_addr().unwrap());
        tokio::spawn(async move {
            while let Ok((mut stream, _)) = listener.accept().await {
                let mut request = Vec::with_capacity(1024);
                stream.read_buf(&mut request).await.unwrap();
                let is_visitor = String::from_utf8_lossy(&request)
                    .contains("Host: site.test\r\nX-Forwarded-Proto: https\r\n");
                let head = if is_visitor { to_visitors } else { to_others };
                stream.write_all(format!("HTTP/1.1 {head}\r\n\r\n").as_bytes()).await.unwrap();
            }
        });
        url
    }

    #[tokio::test]
    async fn a_routed_port_is_checked_with_the_headers_of_its_route() {
        const TO_HTTPS: &str = "301 Moved\r\nlocation: https://site.test/ready";
        const TO_LOGIN: &str = "302 Found\r\nLocation: /login";
        let visitor = Visitor { host: "site.test".to_owned(), is_https: true };
        // The two responses, and whether `health.http` and `health.path` pass.
        for (to_others, to_visitors, expected) in [
            (TO_HTTPS, "200 OK", [true, true]),
            (TO_HTTPS, "500 Error", [false, false]),
            (TO_HTTPS, "404 Not Found", [true, false]),
            (TO_HTTPS, TO_HTTPS, [true, false]),
            (TO_LOGIN, "500 Error", [true, false]),
            ("400 Bad Request", "200 OK", [true, true]),
            ("400 Bad Request", TO_LOGIN, [true, true]),
            ("404 Not Found", "404 Not Found", [false, false]),
            ("500 Error", "200 OK", [false, true]),
        ] {
            let url = application(to_others, to_visitors).await;
            let results = [http(&url, Some(&visitor), LIMIT).await, visit(&url, Some(&visitor)).await];
            assert_eq!(results.map(|result| result.is_ok()), expected, "{to_others}, {to_visitors}");
        }
        assert_eq!(http(&application(TO_HTTPS, "500 Error").await, None, LIMIT).await, Ok(()));
    }

    proptest::proptest! {
        #[test]
        fn a_location_is_found_only_in_a_complete_line_of_the_head(text in "(HTTP/1.1 301|Location|:| |x|é|\r|\n){0,20}") {
            let (head, _) = text.rsplit_once('\n').unwrap_or_default();
            proptest::prop_assert!(location_of(text.as_bytes()).is_none() || head.contains("Location:"));
            proptest::prop_assert_eq!(location_of(format!("\r\n{text}").as_bytes()), None);
        }
    }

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
        assert!(refused.starts_with(&format!("tcp {address}: ")), "{refused}");
        let refused = try_it(Check::Http(format!("http://{address}/?token=1"))).await.unwrap_err();
        assert!(refused.starts_with(&format!("GET http://{address}/?…: ")), "{refused}");
    }
}
