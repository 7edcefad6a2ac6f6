//! The requests of `health.http` and `health.path`.

use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;
use tokio::time::{Instant, timeout_at};

use super::probe::{Cause, Failure, Health};
use super::target::Visitor;

/// The most bytes that are read to find the status line and, in a redirect, the location.
const HTTP_HEAD_BYTES: usize = 16 << 10;
/// The most interim responses that are skipped.
const MAX_INTERIM_RESPONSES: usize = 16;
const HTTP_PORT: u16 = 80;
const TOO_MANY_REQUESTS: u16 = 429;

/// The URL for display, without the user information and the query string, which may contain a password or a token.
pub(super) fn without_secrets(url: &str) -> String {
    let (place, query) = url.split_once('?').map_or((url, ""), |(place, _)| (place, "?…"));
    let (scheme, rest) = place.split_once("://").unwrap_or(("", place));
    let (authority, path) = rest.find('/').map_or((rest, ""), |slash| rest.split_at(slash));
    let host = authority.rsplit_once('@').map_or(authority, |(_, host)| host);
    format!("{scheme}://{host}{path}{query}")
}

/// `health.http`. An application that redirects or rejects the request has not looked at its path, so it is asked again as by the
/// ingress. The check times out at `deadline`.
pub(super) async fn request(url: &str, visitor: Option<&Visitor>, deadline: Instant) -> Health {
    let first = get(url, None, visitor.is_some()).await?;
    let is_redirected = first.location.as_ref().is_some_and(|location| location.starts_with("https://"));
    let is_rejected = (400..500).contains(&first.status) && first.status != TOO_MANY_REQUESTS;
    let visitor = match visitor {
        Some(visitor) if is_redirected || is_rejected => visitor,
        _ => return first.health(),
    };

    let second = get(url, Some(visitor), false);
    let second = if is_redirected {
        // The redirect alone is healthy, so the URL may be one that does not exist, needs a login, or is slow.
        match timeout_at(deadline, second).await {
            Ok(Ok(response)) if response.status >= 500 => Ok(response),
            Ok(_) | Err(_) => return Ok(()),
        }
    } else {
        second.await
    };
    let health = second.and_then(|second| second.health());
    health.map_err(|failure| Failure {
        why: format!("{}, with the host {}", failure.why, visitor.host),
        ..failure
    })
}

/// `health.path`.
pub(super) async fn visit(url: &str, visitor: Option<&Visitor>) -> Health {
    let response = get(url, visitor, visitor.is_some()).await?;
    let public_url = visitor.filter(|visitor| visitor.is_https).zip(HttpTarget::parse(url));
    let public_url = public_url.map(|(visitor, target)| format!("https://{}{}", visitor.host, target.path));
    if public_url.is_some() && response.location == public_url {
        return Err("it redirects to the same URL; make the application trust X-Forwarded-Proto"
            .to_owned()
            .into());
    }
    response.health()
}

struct Response {
    status: u16,
    location: Option<String>,
}

impl Response {
    fn health(&self) -> Health {
        let why = format!("status {}", self.status);
        match self.status {
            200..400 => Ok(()),
            TOO_MANY_REQUESTS => Err(Failure { why, cause: Cause::RateLimit }),
            _ => Err(why.into()),
        }
    }
}

async fn get(url: &str, visitor: Option<&Visitor>, needs_location: bool) -> Result<Response, Failure> {
    let target = HttpTarget::parse(url).ok_or_else(|| "not an http:// URL".to_owned())?;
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

    let head = read_head(&target, &request, needs_location).await?;
    let status = status_of(&head).ok_or_else(|| {
        // The proxy of a container engine accepts a connection before it finds that nothing listens.
        let cause = if head.is_empty() { Cause::NoListener } else { Cause::Other };
        Failure { why: "the response is not HTTP".to_owned(), cause }
    })?;

    let location = if (300..400).contains(&status) { location_of(&head) } else { None };
    Ok(Response { status, location })
}

/// Returns the status line of the final response, and with `needs_location` the whole head of a redirect.
async fn read_head(target: &HttpTarget<'_>, request: &str, needs_location: bool) -> std::io::Result<Vec<u8>> {
    let mut stream = TcpStream::connect((target.host, target.port)).await?;
    stream.write_all(request.as_bytes()).await?;
    let is_complete = |head: &[u8]| {
        let is_redirect =
            needs_location && status_of(head).is_some_and(|status| (300..400).contains(&status));
        let needs_whole_head = is_redirect || is_interim(head);
        head.contains(&b'\n') && (!needs_whole_head || length_of_head(head).is_some())
    };

    let mut head = Vec::with_capacity(HTTP_HEAD_BYTES);
    for _ in 0..MAX_INTERIM_RESPONSES {
        while head.len() < HTTP_HEAD_BYTES && !is_complete(&head) && stream.read_buf(&mut head).await? > 0 {}
        match length_of_head(&head) {
            Some(length) if is_interim(&head) => drop(head.drain(..length)),
            _ => break,
        }
    }
    Ok(head)
}

/// Whether another response follows this one, such as 103 Early Hints.
fn is_interim(head: &[u8]) -> bool {
    matches!(status_of(head), Some(100 | 102..200))
}

/// The length of the first head with its empty line, if that has arrived.
fn length_of_head(bytes: &[u8]) -> Option<usize> {
    let mut length = 0;
    for line in bytes.split_inclusive(|byte| *byte == b'\n') {
        length += line.len();
        if matches!(line, b"\r\n" | b"\n") {
            return Some(length);
        }
    }
    None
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

#[cfg(test)]
mod tests {
    use tokio::net::TcpListener;

    use super::*;

    async fn http(url: &str, visitor: Option<&Visitor>) -> Result<(), String> {
        let deadline = muster_base::clock::monotonic() + muster_test_support::PATIENCE;
        request(url, visitor, deadline).await.map_err(|failure| failure.why)
    }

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
        assert_eq!(http(&answer_once("HTTP/1.1 200 OK\r\n\r\n").await, None).await, Ok(()));
        assert_eq!(http(&answer_once("HTTP/1.0 302 Found\r\n\r\n").await, None).await, Ok(()));
        let refused = http(&answer_once("HTTP/1.1 503 Busy\r\n\r\n").await, None).await;
        assert_eq!(refused, Err("status 503".to_owned()));
        let nonsense = http(&answer_once("220 smtp ready\r\n").await, None).await;
        assert_eq!(nonsense, Err("the response is not HTTP".to_owned()));
    }

    #[tokio::test]
    async fn interim_responses_are_skipped() {
        let hints = "HTTP/1.1 100 Continue\r\n\r\nHTTP/1.1 103 Early Hints\r\nLink: </a.css>\r\n\r\nHTTP/1.1 200 OK\r\n\r\n";
        assert_eq!(http(&answer_once(hints).await, None).await, Ok(()));
        let error = "HTTP/1.1 102 Processing\n\nHTTP/1.1 500 Error\r\n";
        assert_eq!(http(&answer_once(error).await, None).await, Err("status 500".to_owned()));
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
            let results =
                [http(&url, Some(&visitor)).await.is_ok(), visit(&url, Some(&visitor)).await.is_ok()];
            assert_eq!(results, expected, "{to_others}, {to_visitors}");
        }
        assert_eq!(http(&application(TO_HTTPS, "500 Error").await, None).await, Ok(()));
    }

    proptest::proptest! {
        #[test]
        fn a_location_is_found_only_in_a_complete_line_of_the_head(text in "(HTTP/1.1 301|Location|:| |x|é|\r|\n){0,20}") {
            let (head, _) = text.rsplit_once('\n').unwrap_or_default();
            proptest::prop_assert!(location_of(text.as_bytes()).is_none() || head.contains("Location:"));
            proptest::prop_assert_eq!(location_of(format!("\r\n{text}").as_bytes()), None);
        }
    }
}
