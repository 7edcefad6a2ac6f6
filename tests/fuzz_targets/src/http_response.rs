//! The response of an instance to a routed request, which the load balancer rewrites.
//!
//! The first byte of an input selects the request, and the second the size of the reads.

use muster_balancer::server::response::Response;

const REQUESTS: [&str; 4] = [
    "GET / HTTP/1.1\r\n\r\n",
    "GET / HTTP/1.1\r\nte: trailers\r\n\r\n",
    "HEAD / HTTP/1.1\r\n\r\n",
    "GET / HTTP/1.0\r\n\r\n",
];
const LAST_CHUNK: &[u8] = b"0\r\n\r\n";
/// Reading a head one byte at a time takes quadratic time.
const MAX_BYTES: usize = 1 << 10;

fn response_to(request: u8) -> Response {
    let mut response = Response::new(true);
    response.note_request(REQUESTS[usize::from(request) % REQUESTS.len()].as_bytes());
    response
}

/// Translates single bytes up to the end of the final head. Returns the output and the remaining input.
fn translate_heads<'a>(response: &mut Response, mut input: &'a [u8]) -> (Vec<u8>, &'a [u8]) {
    let mut output = Vec::new();
    while let Some((byte, rest)) = input.split_first().filter(|_| response.is_awaited()) {
        output.extend(response.translate(&[*byte]).expect("only a close cuts a head"));
        input = rest;
    }
    (output, input)
}

/// Decodes a chunked body, which must lack the last chunk.
fn join_chunks(mut chunks: &[u8]) -> Vec<u8> {
    let mut body = Vec::new();
    while let Some(end) = chunks.iter().position(|byte| *byte == b'\n') {
        let size = usize::from_str_radix(String::from_utf8_lossy(&chunks[..end]).trim_end(), 16);
        let (data, rest) = chunks[end + 1..].split_at(size.expect("a chunk's size"));
        assert!(!data.is_empty(), "the body ended before the connection");
        body.extend_from_slice(data);
        chunks = rest.strip_prefix(b"\r\n").expect("a chunk's end");
    }
    assert!(chunks.is_empty(), "bytes follow the chunks");
    body
}

pub(super) fn body(bytes: &[u8]) {
    let [request, read_size, input @ ..] = &bytes[..bytes.len().min(MAX_BYTES)] else { return };
    let mut reference = response_to(*request);
    let (heads, body) = translate_heads(&mut reference, input);

    let mut response = response_to(*request);
    let reads = input.chunks(usize::from(*read_size) + 1);
    let output: Vec<u8> =
        reads.flat_map(|read| response.translate(read).expect("only a close cuts a head")).collect();
    let rest = output.strip_prefix(heads.as_slice()).expect("the size of the reads changed a head");
    assert_eq!(response.is_awaited(), reference.is_awaited());

    if response.is_awaited() {
        assert!(rest.is_empty() && input.starts_with(&heads), "only complete interim heads are passed on");
        assert!(response.failure().is_some() && response.translate(&[]).is_none(), "a cut head is a failure");
    } else if response.is_translated() {
        assert_eq!(join_chunks(rest), body);
        assert_eq!(response.translate(&[]).as_deref(), Some(LAST_CHUNK));
    } else {
        assert_eq!(output, input, "a response that is not divided into chunks is unchanged");
    }
}

pub(super) fn seeds() -> Vec<(String, Vec<u8>)> {
    let seeds = [
        ("length", "HTTP/1.1 200 OK\r\nContent-Length: 2\r\n\r\nok"),
        ("no-length", "HTTP/1.0 200 OK\r\nServer: test\r\n\r\n0\r\n\r\nbody"),
        ("chunked", "HTTP/1.1 200 OK\r\nTransfer-Encoding: chunked\r\n\r\n2\r\nok\r\n0\r\n\r\n"),
        ("interim", "HTTP/1.1 100 Continue\r\n\r\nHTTP/1.1 103 Early Hints\n\nHTTP/1.1 500 Error\n\nbody"),
        ("upgrade", "HTTP/1.1 101 Switching Protocols\r\nUpgrade: websocket\r\n\r\nframes"),
    ];
    seeds.map(|(name, text)| (name.to_owned(), [&[0, 6], text.as_bytes()].concat())).into()
}
