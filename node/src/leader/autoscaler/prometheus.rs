//! Evaluates a PromQL expression to the total load of a service.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures::FutureExt;
use futures::future::BoxFuture;
use muster_outbound::http::{Request, StatusCode};
use muster_outbound::{Client, parse_url};
use serde_json::Value;
use tokio::sync::{OnceCell, Semaphore};
use tokio::time::timeout;

/// How long a server may take to evaluate a query.
const QUERY_TIMEOUT: Duration = Duration::from_secs(5);
/// How long a query may wait for its turn.
const QUEUE_TIMEOUT: Duration = Duration::from_secs(5);
/// The maximum number of queries in progress on one server. By default, Prometheus evaluates 20 at a time.
const MAX_QUERIES_PER_SERVER: usize = 16;
/// The maximum length of a server's error in a message.
const MAX_ERROR_CHARS: usize = 200;

/// Why a query gave no load.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum QueryError {
    /// There is no value, which is normal until new instances have been scraped.
    NoData(&'static str),
    Failed(String),
}

/// The Prometheus servers in use.
#[derive(Default)]
pub(super) struct Prometheus {
    /// Created for the first query, because that reads the system's CA certificates.
    client: Arc<OnceCell<Client>>,
    turns: BTreeMap<String, Arc<Semaphore>>,
}

impl Prometheus {
    /// Returns the value of an instant query, in thousandths.
    pub(super) fn query(
        &mut self,
        server: String,
        query: String,
    ) -> BoxFuture<'static, Result<u64, QueryError>> {
        let turns = self
            .turns
            .entry(server.clone())
            .or_insert_with(|| Arc::new(Semaphore::new(MAX_QUERIES_PER_SERVER)));
        let turns = Arc::clone(turns);
        let client = Arc::clone(&self.client);
        async move {
            let client = client.get_or_try_init(new_client).await.map_err(QueryError::Failed)?;
            let Ok(_turn) = timeout(QUEUE_TIMEOUT, turns.acquire()).await else {
                let cause = "Prometheus is busy with the queries of other services; use cheaper queries or a longer scale.interval";
                return Err(QueryError::Failed(cause.to_owned()));
            };
            let failed = |error| QueryError::Failed(format!("{error}; check the server and scale.prometheus"));
            let response = client.send(request(&server, &query).map_err(failed)?, QUERY_TIMEOUT).await.map_err(failed)?;
            parse(response.status(), response.body())
        }
        .boxed()
    }

    pub(super) fn forget_idle_servers(&mut self) {
        self.turns.retain(|_, turns| Arc::strong_count(turns) > 1);
    }
}

async fn new_client() -> Result<Client, String> {
    let client = muster_base::blocking::run(|| Client::new(None)).await;
    client.map_err(|panic| panic.to_string())?.map_err(|error| error.to_string())
}

fn request(server: &str, query: &str) -> Result<Request<Bytes>, muster_outbound::Error> {
    let query: String = form_urlencoded::byte_serialize(query.as_bytes()).collect();
    let server = server.trim_end_matches('/');
    let limit = QUERY_TIMEOUT.as_secs();
    let mut request = Request::new(Bytes::new());
    *request.uri_mut() = parse_url(&format!("{server}/api/v1/query?timeout={limit}s&query={query}"))?;
    Ok(request)
}

/// Every viewer can read the result, so it repeats nothing of the body but Prometheus' own error.
fn parse(status: StatusCode, body: &[u8]) -> Result<u64, QueryError> {
    let failed = |cause: String| Err(QueryError::Failed(cause));
    let document: Value = serde_json::from_slice(body).unwrap_or_default();
    if document["status"] == "error"
        && document["errorType"].is_string()
        && let Some(error) = document["error"].as_str()
    {
        let printable = |c: char| if c.is_ascii_graphic() { c } else { ' ' };
        let error: String = error.chars().take(MAX_ERROR_CHARS).map(printable).collect();
        return failed(format!("Prometheus reports: {error}; check scale.query"));
    }
    if !status.is_success() || document["status"] != "success" {
        return failed(format!("the response ({status}) is not a query result; check scale.prometheus"));
    }

    let result = &document["data"]["result"];
    let point = match (document["data"]["resultType"].as_str(), result.as_array().map(Vec::as_slice)) {
        (Some("scalar"), _) => result,
        (Some("vector"), Some([series])) => &series["value"],
        (Some("vector"), Some([])) => {
            return Err(QueryError::NoData(
                "the query returns no series; check the names and labels in scale.query",
            ));
        }
        (Some("vector"), Some(_)) => {
            return failed(
                "the query returns several series; combine them with sum() in scale.query".to_owned(),
            );
        }
        _ => &Value::Null,
    };

    match point[1].as_str().and_then(|text| text.parse::<f64>().ok()) {
        None => failed(
            "the query does not return a number; make scale.query a scalar or an instant vector".to_owned(),
        ),
        Some(value) if value.is_nan() => {
            Err(QueryError::NoData("the query returns NaN; check scale.query for a division by zero"))
        }
        // A duration in seconds gives a checked conversion to thousandths.
        Some(value) => match Duration::try_from_secs_f64(value) {
            Ok(value) => Ok(super::millis(value)),
            Err(_) => failed("the query returns a negative or infinite value; check scale.query".to_owned()),
        },
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    fn result(kind: &str, result: &Value) -> Result<u64, QueryError> {
        let body = json!({ "status": "success", "data": { "resultType": kind, "result": result } });
        parse(StatusCode::OK, body.to_string().as_bytes())
    }

    fn cause(result: Result<u64, QueryError>) -> String {
        match result {
            Err(QueryError::Failed(cause)) => cause,
            other => panic!("{other:?}"),
        }
    }

    #[test]
    fn a_scalar_or_one_series_is_a_load() {
        for (text, milli) in [("0", 0), ("-0", 0), ("0.3", 300), ("1.5e3", 1_500_000)] {
            assert_eq!(result("scalar", &json!([1.5, text])), Ok(milli));
            assert_eq!(result("vector", &json!([{ "value": [1.5, text] }])), Ok(milli));
        }
    }

    #[test]
    fn other_results_are_missing_samples() {
        assert!(matches!(result("vector", &json!([])), Err(QueryError::NoData(_))));
        assert!(matches!(result("scalar", &json!([1, "NaN"])), Err(QueryError::NoData(_))));
        for text in ["-1", "+Inf", "-Inf", "1e300"] {
            assert!(cause(result("scalar", &json!([1, text]))).contains("negative or infinite"), "{text}");
        }
        let series = json!({ "value": [1, "1"] });
        assert!(cause(result("vector", &json!([series, series]))).contains("sum()"));
        for (kind, value) in [("string", json!([1, "5"])), ("matrix", json!([series])), ("scalar", json!(7))]
        {
            assert!(cause(result(kind, &value)).contains("not return a number"), "{kind}");
        }
    }

    #[test]
    fn only_the_error_of_prometheus_is_repeated() {
        for body in ["private", r#"{"error":"private"}"#, r#"{"status":"error","error":"private"}"#] {
            assert!(!cause(parse(StatusCode::FORBIDDEN, body.as_bytes())).contains("private"));
        }
        let error = format!("parse\u{1b}error{}", "x".repeat(1000));
        let body = json!({ "status": "error", "errorType": "bad_data", "error": error, "data": "private" });
        let cause = cause(parse(StatusCode::BAD_REQUEST, body.to_string().as_bytes()));
        assert!(cause.contains("parse error") && cause.len() < 300 && !cause.contains("private"), "{cause}");
    }

    #[test]
    fn a_query_cannot_add_parameters() {
        let request = request("http://host/prefix/", "a{b=\"&time=1#\"} + 1").unwrap();
        assert_eq!(request.uri().path(), "/prefix/api/v1/query");
        let pairs: Vec<_> = form_urlencoded::parse(request.uri().query().unwrap().as_bytes()).collect();
        assert_eq!((pairs.len(), &*pairs[1].1), (2, "a{b=\"&time=1#\"} + 1"));
    }
}
