//! Turns the output of a command into a response.

use axum::http::StatusCode;
use axum::http::header::CONTENT_TYPE;
use axum::response::{IntoResponse, Response};
use muster_commands::exit::Exit;

use super::admission::Admitted;
use super::route::{Output, Route};
use crate::error::ApiFailure;
use crate::execute;

/// The header with the exit status that the command would have.
pub(super) const EXIT_STATUS: &str = "muster-exit-status";
const JSON: &str = "application/json";

/// Builds the response. Exit status 2 reports a finding, not a failure of the request, so it is status 200.
pub(super) fn of(route: &Route, output: execute::Output, admitted: Admitted) -> Response {
    let exit = output.result.as_ref().map_or_else(|failure| failure.exit(), |exit| *exit);
    let has_output = !output.stdout.is_empty();
    let (media_type, body) = match route.output {
        Output::File(media_type) => (media_type, output.stdout),
        Output::Lines(key, _) => (JSON, array(key, output.stdout)),
        _ => (JSON, output.stdout),
    };
    let failure = match output.result {
        Ok(Exit::Done | Exit::Attention) => None,
        Ok(_) => Some(ApiFailure {
            status: StatusCode::BAD_GATEWAY,
            code: "MU9008".to_owned(),
            message: format!("'{}' failed for at least one target", route.command),
            hint: Some("the field 'result' gives the cause".to_owned()),
            outcome: None,
        }),
        Err(failure) => Some(failure.into()),
    };
    let response = match failure {
        None => ([(CONTENT_TYPE, media_type)], admitted.until_sent(body)).into_response(),
        Some(failure) if has_output && media_type == JSON => {
            failure.respond(admitted.until_sent(failure.body_with_result(&body)))
        }
        Some(failure) => failure.into_response(),
    };
    ([(EXIT_STATUS, exit.code().to_string())], response).into_response()
}

/// Turns one JSON object per line into `{"KEY": [...]}`, in place.
fn array(key: &str, mut lines: Vec<u8>) -> Vec<u8> {
    lines.truncate(lines.trim_ascii_end().len());
    lines.iter_mut().filter(|byte| **byte == b'\n').for_each(|byte| *byte = b',');
    lines.splice(..0, format!("{{\"{key}\":[").into_bytes());
    lines.extend_from_slice(b"]}\n");
    lines
}
