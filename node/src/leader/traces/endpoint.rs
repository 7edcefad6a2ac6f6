//! Sends traces with OTLP over HTTP, in the binary protobuf encoding.

use std::fs::File;
use std::io::Read;
use std::path::Path;
use std::time::{Duration, UNIX_EPOCH};

use bytes::Bytes;
use muster_base::{blocking, clock};
use muster_config::Traces;
use muster_outbound::http::header::{CONTENT_TYPE, RETRY_AFTER};
use muster_outbound::http::{HeaderMap, HeaderName, HeaderValue, Method, Request, Response, Uri};
use muster_outbound::{Client, origin, parse_url};
use prost::Message;

use super::otlp::{ExportTraceServiceRequest, ExportTraceServiceResponse};

/// The time limit of one request, which is the default of OpenTelemetry's exporters.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(10);
/// The maximum size of `traces.ca_file` and `traces.headers_file`. It admits a system's whole CA bundle.
const MAX_FILE_BYTES: u64 = 1 << 20;
/// The maximum number of lines with a header in `traces.headers_file`.
const MAX_HEADERS: usize = 32;
/// The number of characters of the endpoint's error message that are logged.
const MAX_MESSAGE_CHARS: usize = 200;
/// The HTTP statuses after which OTLP allows a retry.
const RETRYABLE: [u16; 4] = [429, 502, 503, 504];

/// Why traces were not exported. The text never contains a header's value, or the path or query of the URL.
#[derive(Debug, thiserror::Error)]
pub(super) enum ExportError {
    /// A later attempt may succeed.
    #[error("{cause}")]
    Temporary { cause: String, retry_after: Option<Duration> },
    /// The request must not be repeated.
    #[error("{0}")]
    Rejected(String),
}

fn temporary(cause: String) -> ExportError {
    ExportError::Temporary { cause, retry_after: None }
}

/// The configured receiver of traces.
pub(super) struct Endpoint {
    url: Uri,
    headers: HeaderMap,
    client: Client,
}

impl Endpoint {
    /// Reads the files that the settings name.
    pub(super) async fn load(settings: &Traces) -> Result<Self, ExportError> {
        let settings = settings.clone();
        let loaded = blocking::run(move || Self::read(&settings)).await;
        loaded.map_err(|error| temporary(error.to_string()))?.map_err(temporary)
    }

    fn read(settings: &Traces) -> Result<Self, String> {
        let url = parse_url(settings.endpoint.as_deref().unwrap_or_default())
            .map_err(|error| format!("traces.endpoint: {error}"))?;
        let headers = read_file(settings.headers_file.as_deref())
            .and_then(|text| parse_headers(&text.unwrap_or_default()))
            .map_err(|error| format!("traces.headers_file: {error}"))?;
        let client = read_file(settings.ca_file.as_deref())
            .and_then(|pem| Client::new(pem.as_deref()).map_err(|error| error.to_string()))
            .map_err(|error| format!("traces.ca_file: {error}"))?;
        Ok(Self { url, headers, client })
    }

    pub(super) async fn send(&self, traces: &ExportTraceServiceRequest) -> Result<(), ExportError> {
        let mut request = Request::new(Bytes::from(traces.encode_to_vec()));
        *request.method_mut() = Method::POST;
        *request.uri_mut() = self.url.clone();
        *request.headers_mut() = self.headers.clone();
        request.headers_mut().insert(CONTENT_TYPE, HeaderValue::from_static("application/x-protobuf"));
        let response = self.client.send(request, REQUEST_TIMEOUT).await;
        check_response(&origin(&self.url), &response.map_err(|error| temporary(error.to_string()))?)
    }
}

/// Returns the delay of a `Retry-After` header, which is a number of seconds or a date. `None` for a date in the past.
fn parse_retry_after(text: &str, now_ms: u64) -> Option<Duration> {
    let now = UNIX_EPOCH + Duration::from_millis(now_ms);
    let until_date = || httpdate::parse_http_date(text).ok()?.duration_since(now).ok();
    text.parse().ok().map(Duration::from_secs).or_else(until_date)
}

fn check_response(origin: &str, response: &Response<Bytes>) -> Result<(), ExportError> {
    let status = response.status();
    if RETRYABLE.contains(&status.as_u16()) {
        let header = response.headers().get(RETRY_AFTER).and_then(|value| value.to_str().ok());
        let retry_after = header.and_then(|text| parse_retry_after(text, clock::wall_now().0));
        let cause = format!("{origin} responded with {status}");
        return Err(ExportError::Temporary { cause, retry_after });
    }
    if !status.is_success() {
        return Err(ExportError::Rejected(format!(
            "{origin} responded with {status}; check the credentials, and that traces.endpoint ends with the \
             receiver's path, usually /v1/traces"
        )));
    }
    let reply = ExportTraceServiceResponse::decode(response.body().clone()).unwrap_or_default();
    match reply.partial_success.filter(|partial| partial.rejected_spans > 0) {
        None => Ok(()),
        Some(partial) => {
            let message: String = partial.error_message.chars().take(MAX_MESSAGE_CHARS).collect();
            Err(ExportError::Rejected(format!(
                "{origin} rejected {} spans: {message}",
                partial.rejected_spans
            )))
        }
    }
}

fn read_file(path: Option<&Path>) -> Result<Option<String>, String> {
    let Some(path) = path else { return Ok(None) };
    let mut text = String::new();
    let mut file = File::open(path)
        .map_err(|error| format!("cannot open {}: {error}", path.display()))?
        .take(MAX_FILE_BYTES + 1);
    file.read_to_string(&mut text).map_err(|error| format!("cannot read {}: {error}", path.display()))?;
    if file.limit() == 0 {
        return Err(format!("{} is larger than {MAX_FILE_BYTES} bytes", path.display()));
    }
    Ok(Some(text))
}

/// Parses lines of the form `Name: value`, and skips empty lines and comments.
fn parse_headers(text: &str) -> Result<HeaderMap, String> {
    let mut headers = HeaderMap::new();
    for (index, line) in text.lines().map(str::trim).enumerate() {
        if line.is_empty() || line.starts_with('#') {
            continue;
        }
        let header = line.split_once(':').and_then(|(name, value)| {
            Some((name.parse::<HeaderName>().ok()?, HeaderValue::from_str(value.trim()).ok()?))
        });
        let (name, mut value) =
            header.ok_or_else(|| format!("line {} is not a header; write it as 'Name: value'", index + 1))?;
        if headers.len() == MAX_HEADERS {
            return Err(format!("there are more than {MAX_HEADERS} headers"));
        }
        value.set_sensitive(true);
        headers.append(name, value);
    }
    Ok(headers)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn retry_after_is_a_delay_or_a_date() {
        let seconds = |text| parse_retry_after(text, 784_111_770_000).map(|delay| delay.as_secs());
        assert_eq!(seconds("30"), Some(30));
        assert_eq!(seconds("Sun, 06 Nov 1994 08:49:37 GMT"), Some(7));
        assert_eq!(seconds("Sun, 06 Nov 1994 08:00:00 GMT"), None);
        assert_eq!(seconds("soon"), None);
    }

    #[test]
    fn headers_are_parsed_and_limited() {
        let headers = parse_headers("# tenant\n\nX-Scope-OrgID: a:b \r\nAuthorization:Bearer x\n").unwrap();
        assert_eq!(headers["x-scope-orgid"], "a:b");
        assert_eq!(headers["authorization"], "Bearer x");
        assert_eq!(parse_headers(&"A: b\n".repeat(MAX_HEADERS)).unwrap().len(), MAX_HEADERS);
        assert!(parse_headers(&"A: b\n".repeat(MAX_HEADERS + 1)).is_err());
    }

    #[test]
    fn no_error_about_generated_headers_repeats_their_text() {
        let pieces = ["s3cret", ":", " ", "\n", "\r", "\0", "#", "ü"];
        let mut refused = 0;
        for seed in 0..2000_u32 {
            let choices = blake3::hash(&seed.to_le_bytes());
            let text: String = choices.as_bytes()[..6]
                .iter()
                .map(|byte| pieces[usize::from(*byte) % pieces.len()])
                .collect();
            match parse_headers(&text) {
                Ok(headers) => assert!(headers.values().all(HeaderValue::is_sensitive), "{text:?}"),
                Err(error) => {
                    assert!(!error.contains("s3cret"), "{text:?}");
                    refused += 1;
                }
            }
        }
        assert!((1..2000).contains(&refused));
    }
}
