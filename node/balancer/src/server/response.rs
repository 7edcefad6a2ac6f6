//! Changes a routed response where necessary, so that its client can tell a failure from a success (INGRESS.md I4, I24).
//!
//! If a connection ends inside the head, the ingress tells its client that the request was not processed, and the client repeats
//! even a POST. A response is therefore passed on only once its head is complete.
//!
//! The ingress passes on a body without a length as complete, however its connection ends. Such a body is therefore divided into
//! chunks, and only an orderly close of the instance produces the last one.

use std::hash::{DefaultHasher, Hash, Hasher};

/// The size of the ingress's buffer. It rejects a longer head itself.
pub(super) const MAX_HEAD_BYTES: usize = 72 << 10;
const PREFIX: &[u8] = b"HTTP/";
/// The only version that has chunks.
const VERSION: &[u8] = b"HTTP/1.1";
/// Ends the head of a body that is divided into chunks. The ingress removes the last header.
const CHUNKED: &[u8] = b"connection: close\r\ntransfer-encoding: chunked\r\nmuster-framed: 1\r\n\r\n";
const LAST_CHUNK: &[u8] = b"0\r\n\r\n";
/// Replaces the response of an instance that may have received the request. It is not HTTP, so the ingress retries an idempotent
/// request and answers any other with 502. After an empty response it would signal an unprocessed request to its client, which
/// would then send even a POST again.
const NO_RESPONSE: &[u8] = b"no response\r\n\r\n";
/// Ends a cut body for an HTTP/2 client, to which HAProxy 2.6 does not report a missing last chunk. The client must reject
/// this trailer (RFC 9113, section 8.2.1). Later versions reject it themselves, and reset the stream.
const INVALID_TRAILER: &[u8] = b"0\r\nmuster-cut: a\0b\r\n\r\n";

/// The first bytes of an HTTP/2 client (RFC 9113, section 3.4).
const CLIENT_PREFACE: &[u8] = b"PRI * HTTP/2.0\r\n";
/// The type of the first frame of an HTTP/2 server.
const SETTINGS_FRAME: u8 = 4;

/// The contents of the first bytes of a response.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Head {
    /// More bytes are needed.
    Incomplete,
    /// An informational response of this length. Another head follows it.
    Interim(usize),
    /// The last head, of this length.
    Final(usize),
    /// Bytes that the ingress will reject.
    Invalid,
}

fn lines(bytes: &[u8]) -> impl Iterator<Item = &[u8]> {
    bytes.split_inclusive(|byte| *byte == b'\n')
}

fn is_empty_line(line: &[u8]) -> bool {
    matches!(line, b"\r\n" | b"\n")
}

fn has_status(head: &[u8], digits: &[u8]) -> bool {
    head.get(VERSION.len() + 1..).is_some_and(|status| status.starts_with(digits))
}

fn status_of(head: &[u8]) -> Option<u16> {
    str::from_utf8(head.get(VERSION.len() + 1..VERSION.len() + 4)?).ok()?.parse().ok()
}

/// Identifies the URL of a GET request.
fn url_of(request: &[u8]) -> Option<u64> {
    let mut hasher = DefaultHasher::new();
    lines(request).next().filter(|first| first.starts_with(b"GET "))?.hash(&mut hasher);
    // The ingress writes the names of headers in lower case.
    lines(request).find(|line| line.starts_with(b"host:")).hash(&mut hasher);
    Some(hasher.finish())
}

fn has_line(head: &[u8], prefix: &[u8]) -> bool {
    lines(head)
        .take_while(|line| !is_empty_line(line))
        .any(|line| line.get(..prefix.len()).is_some_and(|start| start.eq_ignore_ascii_case(prefix)))
}

fn inspect(bytes: &[u8]) -> Head {
    if bytes.iter().zip(PREFIX).any(|(byte, expected)| byte != expected) {
        return Head::Invalid;
    }
    let mut length = 0;
    for line in lines(bytes) {
        length += line.len();
        if is_empty_line(line) {
            let head = &bytes[..length];
            let is_interim = has_status(head, b"1") && !has_status(head, b"101");
            return if is_interim { Head::Interim(length) } else { Head::Final(length) };
        }
    }
    if bytes.len() < MAX_HEAD_BYTES { Head::Incomplete } else { Head::Invalid }
}

/// Returns whether only the end of the connection ends the body after this final head.
fn lacks_length(head: &[u8]) -> bool {
    head.starts_with(b"HTTP/1.")
        && ![b"101", b"204", b"304"].into_iter().any(|status| has_status(head, status))
        && !has_line(head, b"content-length:")
        && !has_line(head, b"transfer-encoding:")
}

fn append_chunk(output: &mut Vec<u8>, data: &[u8]) {
    if !data.is_empty() {
        output.extend_from_slice(format!("{:x}\r\n", data.len()).as_bytes());
        output.extend_from_slice(data);
        output.extend_from_slice(b"\r\n");
    }
}

/// The properties of a request that affect its response.
#[derive(Clone, Copy)]
struct Request {
    allows_chunks: bool,
    is_http2: bool,
    /// Whether the ingress itself speaks HTTP/2 on this connection.
    is_preface: bool,
    url: Option<u64>,
}

enum Stage {
    /// The bytes of the head so far.
    Head(Vec<u8>),
    Chunks,
    /// All further bytes pass unchanged.
    Unchanged,
}

/// The bytes from an instance.
pub struct Response {
    /// A header line that is added to the final head, or nothing.
    pub added_line: String,
    /// The status in the final head, once that has arrived.
    pub status: Option<u16>,
    request: Option<Request>,
    stage: Stage,
}

impl Response {
    /// Only the bytes of a route are HTTP.
    pub fn new(is_route: bool) -> Self {
        let stage = if is_route { Stage::Head(Vec::new()) } else { Stage::Unchanged };
        Self { added_line: String::new(), status: None, request: None, stage }
    }

    /// Returns whether the final head has not been passed on yet.
    pub fn is_awaited(&self) -> bool {
        matches!(self.stage, Stage::Head(_))
    }

    /// Returns whether further bytes must pass through [`Self::translate`].
    pub fn is_translated(&self) -> bool {
        !matches!(self.stage, Stage::Unchanged)
    }

    /// Returns whether [`Self::note_request`] has yet to be called.
    pub fn needs_request(&self) -> bool {
        self.request.is_none() && self.is_awaited()
    }

    /// Takes the first bytes of the request. The ingress writes its head at once.
    pub fn note_request(&mut self, bytes: &[u8]) {
        let first = lines(bytes).next().unwrap_or_default();
        let has_body = !first.starts_with(b"HEAD ") && !first.starts_with(b"CONNECT ");
        self.request = Some(Request {
            allows_chunks: has_body && first.ends_with(b" HTTP/1.1\r\n"),
            // The ingress sets this header for exactly these requests.
            is_http2: has_line(bytes, b"te: trailers"),
            is_preface: bytes.starts_with(CLIENT_PREFACE),
            url: url_of(bytes),
        });
    }

    /// Returns a hash of the URL, if the request is a GET.
    pub fn url(&self) -> Option<u64> {
        self.request?.url
    }

    /// Takes the next bytes, or none at an orderly close. Returns the bytes for the ingress, or `None` if the head is cut.
    pub fn translate(&mut self, bytes: &[u8]) -> Option<Vec<u8>> {
        let mut output = Vec::new();
        match &mut self.stage {
            Stage::Head(_) if bytes.is_empty() => return None,
            Stage::Head(known) => {
                known.extend_from_slice(bytes);
                let known = std::mem::take(known);
                self.stage = self.translate_heads(&known, &mut output);
            }
            Stage::Chunks if bytes.is_empty() => {
                self.stage = Stage::Unchanged;
                output.extend_from_slice(LAST_CHUNK);
            }
            Stage::Chunks => append_chunk(&mut output, bytes),
            Stage::Unchanged => output.extend_from_slice(bytes),
        }
        Some(output)
    }

    /// Returns the next stage.
    fn translate_heads(&mut self, mut bytes: &[u8], output: &mut Vec<u8>) -> Stage {
        let allows_chunks = self.request.is_some_and(|request| request.allows_chunks);
        loop {
            let head = inspect(bytes);
            if matches!(head, Head::Final(_)) {
                self.status = status_of(bytes);
            }
            match head {
                Head::Incomplete => return Stage::Head(bytes.to_vec()),
                Head::Interim(length) => {
                    output.extend_from_slice(&bytes[..length]);
                    bytes = &bytes[length..];
                }
                Head::Final(length) if allows_chunks && lacks_length(&bytes[..length]) => {
                    let (head, body) = bytes.split_at(length);
                    let end = length - lines(head).last().map_or(0, <[u8]>::len);
                    output.extend_from_slice(VERSION);
                    output.extend_from_slice(head.get(VERSION.len()..end).unwrap_or_default());
                    output.extend_from_slice(self.added_line.as_bytes());
                    output.extend_from_slice(CHUNKED);
                    append_chunk(output, body);
                    return Stage::Chunks;
                }
                Head::Final(_) => {
                    let (status, rest) = bytes.split_at(lines(bytes).next().map_or(0, <[u8]>::len));
                    for part in [status, self.added_line.as_bytes(), rest] {
                        output.extend_from_slice(part);
                    }
                    return Stage::Unchanged;
                }
                Head::Invalid => {
                    // I30. The server may speak first.
                    let expects_settings = self.request.is_none_or(|request| request.is_preface);
                    if expects_settings && matches!(bytes, [0, _, _, SETTINGS_FRAME, ..]) {
                        self.status = Some(200);
                    }
                    output.extend_from_slice(bytes);
                    return Stage::Unchanged;
                }
            }
        }
    }

    /// Returns the bytes that signal a failure at this point, unless closing the connection does.
    pub fn failure(&self) -> Option<&'static [u8]> {
        match self.stage {
            Stage::Head(_) => Some(NO_RESPONSE),
            Stage::Chunks if self.request.is_some_and(|request| request.is_http2) => Some(INVALID_TRAILER),
            Stage::Chunks | Stage::Unchanged => None,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const GET: &str = "GET / HTTP/1.1\r\n\r\n";

    fn response_to(request: &str) -> Response {
        let mut response = Response::new(true);
        response.note_request(request.as_bytes());
        response
    }

    #[test]
    fn a_head_is_incomplete_until_its_empty_line() {
        for (head, expected) in [
            ("HTTP/1.1 200 OK\r\na: b\r\n\r\n", Head::Final(25)),
            ("HTTP/1.0 200 OK\n\n", Head::Final(17)),
            ("HTTP/1.1 101 Switching Protocols\r\n\r\n", Head::Final(36)),
            ("HTTP/1.1 100 Continue\r\n\r\n", Head::Interim(25)),
        ] {
            assert!(
                (0..head.len()).all(|end| inspect(&head.as_bytes()[..end]) == Head::Incomplete),
                "{head}"
            );
            assert_eq!([inspect(head.as_bytes()), inspect(format!("{head}HTT").as_bytes())], [expected; 2]);
        }
        assert_eq!(inspect(b"SSH-2.0"), Head::Invalid);
        assert_eq!(inspect(&[PREFIX.to_vec(), vec![b'a'; MAX_HEAD_BYTES]].concat()), Head::Invalid);
    }

    #[test]
    fn further_bytes_never_change_a_result() {
        let (mut random, parts) =
            (fastrand::Rng::with_seed(1), ["HTTP/", "1.", "1.1 ", "100", "101", "\r", "\n", "x"]);
        for _ in 0..2000 {
            let (mut text, mut known) = ("HTTP/".to_owned(), Head::Incomplete);
            for _ in 0..10 {
                text.push_str(parts[random.usize(..parts.len())]);
                let head = inspect(text.as_bytes());
                assert!(known == Head::Incomplete || head == known, "{text:?}");
                assert!(response_to(GET).translate(text.as_bytes()).is_some());
                known = head;
            }
        }
    }

    #[test]
    fn a_body_without_a_length_becomes_chunks() {
        let mut response = response_to(GET);
        let mut pass = |text: &str| response.translate(text.as_bytes()).unwrap();
        assert_eq!(
            pass("HTTP/1.1 100 Continue\r\n\r\nHTTP/1.0 200 OK\r\n"),
            b"HTTP/1.1 100 Continue\r\n\r\n"
        );
        let head: &[u8] = b"HTTP/1.1 200 OK\r\na: b\r\n";
        assert_eq!(pass("a: b\r\n\r\nx"), [head, CHUNKED, b"1\r\nx\r\n".as_slice()].concat());
        assert_eq!(pass("0123456789"), b"a\r\n0123456789\r\n");
        assert_eq!(pass(""), LAST_CHUNK);
        assert_eq!(response.status, Some(200));
        assert!(!response.is_translated());
    }

    #[test]
    fn other_responses_pass_unchanged() {
        for (request, text) in [
            (GET, "HTTP/1.0 200 OK\r\nContent-Length: 1\r\n\r\nx"),
            (GET, "HTTP/1.1 200 OK\r\nTransfer-Encoding: chunked\r\n\r\n"),
            (GET, "HTTP/1.1 101 Switching Protocols\r\n\r\nx"),
            (GET, "HTTP/1.1 304 Not Modified\r\n\r\n"),
            ("HEAD / HTTP/1.1\r\n\r\n", "HTTP/1.0 200 OK\r\n\r\n"),
            ("GET / HTTP/1.0\r\n\r\n", "HTTP/1.0 200 OK\r\n\r\nx"),
        ] {
            let mut response = response_to(request);
            assert_eq!(response.translate(text.as_bytes()).unwrap(), text.as_bytes());
            assert!(!response.is_translated() && response.failure().is_none(), "{text}");
        }
    }

    #[test]
    fn the_settings_of_an_http2_server_are_a_success_only_for_an_http2_route() {
        let settings = [0, 0, 0, SETTINGS_FRAME, 0, 0, 0, 0, 0];
        for (request, status) in [("PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n", Some(200)), (GET, None)] {
            let mut response = response_to(request);
            assert_eq!(response.translate(&settings).unwrap(), settings);
            assert_eq!(response.status, status);
        }
    }

    #[test]
    fn only_an_http2_client_gets_the_invalid_trailer() {
        for (request, expected) in [
            ("GET / HTTP/1.1\r\nte: trailers\r\n\r\n", Some(INVALID_TRAILER)),
            ("POST / HTTP/1.1\r\n\r\nte: trailers\r\n", None),
        ] {
            let mut response = response_to(request);
            assert_eq!(response.failure(), Some(NO_RESPONSE));
            response.translate(b"HTTP/1.0 200 OK\r\n\r\n").unwrap();
            assert_eq!(response.failure(), expected);
        }
    }
}
