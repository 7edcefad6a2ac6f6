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
const MAX_HEADERS: usize = 256;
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

    let mut stream = TcpStream::connect((target.host, target.port)).await?;
    stream.write_all(request.as_bytes()).await?;
    let mut bytes = Vec::with_capacity(HTTP_HEAD_BYTES);
    let head = read_final_head(&mut stream, &mut bytes, needs_location).await?;
    let status = head.status.ok_or_else(|| {
        // The proxy of a container engine accepts a connection before it finds that nothing listens.
        let cause = if bytes.is_empty() { Cause::NoListener } else { Cause::Other };
        Failure { why: "the response is not HTTP".to_owned(), cause }
    })?;
    Ok(Response { status, location: head.location })
}

/// Reads the status of the final response, and with `needs_location` the whole head of a redirect.
async fn read_final_head(
    stream: &mut TcpStream,
    bytes: &mut Vec<u8>,
    needs_location: bool,
) -> std::io::Result<Head> {
    let mut skipped = 0;
    loop {
        let head = Head::parse(bytes);
        // Another response follows one such as 103 Early Hints.
        let is_interim = matches!(head.status, Some(100 | 102..200));
        if let Some(length) = head.length.filter(|_| is_interim && skipped < MAX_INTERIM_RESPONSES) {
            bytes.drain(..length);
            skipped += 1;
            continue;
        }

        let needs_more = head.status.is_none() || is_interim || (needs_location && head.is_redirect());
        if !(needs_more && head.is_partial)
            || bytes.len() >= HTTP_HEAD_BYTES
            || stream.read_buf(bytes).await? == 0
        {
            return Ok(head);
        }
    }
}

/// The received part of the head of a response. A malformed header does not invalidate the status before it.
struct Head {
    status: Option<u16>,
    /// The target of a redirect whose head is complete.
    location: Option<String>,
    /// The length of a complete head.
    length: Option<usize>,
    is_partial: bool,
}

impl Head {
    fn parse(bytes: &[u8]) -> Self {
        let mut headers = [httparse::EMPTY_HEADER; MAX_HEADERS];
        let mut response = httparse::Response::new(&mut headers);
        let mut parser = httparse::ParserConfig::default();
        let parsed = parser
            .allow_multiple_spaces_in_response_status_delimiters(true)
            .ignore_invalid_headers_in_responses(true)
            .parse_response(&mut response, bytes);

        let is_partial = parsed.is_ok_and(|parsed| parsed.is_partial());
        // The parser sets the code before it has checked the rest of the line.
        let mut head =
            Self { status: response.reason.and(response.code), location: None, length: None, is_partial };
        if let Ok(httparse::Status::Complete(length)) = parsed {
            head.length = Some(length);
            let location =
                response.headers.iter().find(|header| header.name.eq_ignore_ascii_case("location"));
            head.location = location
                .filter(|_| head.is_redirect())
                .map(|header| String::from_utf8_lossy(header.value).into_owned());
        }
        head
    }

    fn is_redirect(&self) -> bool {
        matches!(self.status, Some(300..400))
    }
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
        assert_eq!(http(&answer_once("HTTP/1.1  200 OK\r\nno header\r\n\r\n").await, None).await, Ok(()));
        let refused = http(&answer_once("HTTP/1.1 503 Busy\r\n\r\n").await, None).await;
        assert_eq!(refused, Err("status 503".to_owned()));
        for nonsense in ["220 smtp ready\r\n", "HTTP/1.1 2000 OK\r\n\r\n"] {
            assert_eq!(
                http(&answer_once(nonsense).await, None).await,
                Err("the response is not HTTP".to_owned())
            );
        }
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
        const TO_HTTPS: &str = "301 Moved\r\nno header\r\nlocation: https://site.test/ready";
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
}
