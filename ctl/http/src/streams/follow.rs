//! Follows events and logs through the session's own connection, so that the agent authorizes and audits the caller.

use std::time::Duration;

use axum::http::HeaderMap;
use axum::response::Response;
use muster_commands::cli::Verb;
use muster_commands::cli::job::JobVerb;
use muster_commands::cli::monitor::{EventsArgs, parse_cursor};
use muster_commands::cli::service::ServiceVerb;
use muster_commands::client::Client;
use muster_commands::command::events::Selection;
use muster_commands::command::job;
use muster_commands::command::logs::Wanted;
use muster_commands::failure::Failure;
use muster_proto::v1 as pb;
use muster_view::event::{EVENTS_MISSING, Event, LogLine};

use super::channel::{COMMENT, Sink, serve};
use super::log_cursor::LogCursor;
use super::{frame, frame_with_id};
use crate::Session;
use crate::execute::parse;

/// The time limit for opening a stream, and for resuming it at another agent.
const OPEN_LIMIT: Duration = Duration::from_secs(10);
/// The request header with which a reader resumes.
const LAST_EVENT_ID: &str = "last-event-id";

/// Streams the events that the command line `events --follow ...` selects. The header `Last-Event-ID` replaces its start.
///
/// # Errors
/// If the command line or the header is invalid.
pub async fn events(
    session: &Session,
    arguments: Vec<String>,
    headers: &HeaderMap,
) -> Result<Response, Failure> {
    let selection = select_events(arguments, headers)?;
    let connection = session.connection.clone();
    let produce = move |sink: Sink| async move {
        let mut client = Client::with_connection(&connection, OPEN_LIMIT);
        let mut stream = client.watch(selection.request.clone()).await?;
        sink.send(COMMENT).await?;
        while let Some(event) = stream.next(&mut client).await? {
            if selection.includes(&event) {
                let event = Event::from(event);
                let name = if event.kind == EVENTS_MISSING { "missing" } else { "event" };
                sink.send(frame_with_id(name, &event.cursor, &event)).await?;
            }
        }
        Ok(())
    };
    Ok(serve(session, produce).await)
}

/// Streams the lines that the command line `service logs --follow ...` selects, after the header `Last-Event-ID`.
///
/// # Errors
/// If the command line or the header is invalid.
pub async fn logs(
    session: &Session,
    arguments: Vec<String>,
    headers: &HeaderMap,
) -> Result<Response, Failure> {
    let request = select_logs(arguments)?;
    let cursor = log_cursor(headers)?;
    let connection = session.connection.clone();
    let produce = move |sink: Sink| async move {
        follow_log(Client::with_connection(&connection, OPEN_LIMIT), request, cursor, &sink).await
    };
    Ok(serve(session, produce).await)
}

/// Streams the lines that the command line `job logs --follow ...` selects, and the event `finished` after the last one.
///
/// # Errors
/// If the command line or the header `Last-Event-ID` is invalid.
pub async fn job_logs(
    session: &Session,
    arguments: Vec<String>,
    headers: &HeaderMap,
) -> Result<Response, Failure> {
    let Verb::Job { verb: JobVerb::Logs(mut args) } = parse(arguments)?.verb else {
        return Err(not_a_stream());
    };
    let cursor = log_cursor(headers)?;
    // A later run may have started since the reader lost its connection.
    args.run = args.run.or((cursor.run != 0).then_some(cursor.run));
    let connection = session.connection.clone();
    let produce = move |sink: Sink| async move {
        let mut client = Client::with_connection(&connection, OPEN_LIMIT);
        let request = job::logs_request(&mut client, &args, false).await?;
        let finished = serde_json::json!({ "run": request.run });
        follow_log(client, request, cursor, &sink).await?;
        sink.send(frame("finished", &finished)).await
    };
    Ok(serve(session, produce).await)
}

async fn follow_log(
    mut client: Client,
    request: pb::LogsRequest,
    cursor: LogCursor,
    sink: &Sink,
) -> Result<(), Failure> {
    let mut cursor = if cursor.run == request.run {
        cursor
    } else {
        LogCursor { run: request.run, ..LogCursor::default() }
    };
    let after = cursor.positions.iter().cloned().collect();
    let mut stream = client.logs(pb::LogsRequest { after, ..request }).await?;
    sink.send(COMMENT).await?;
    while let Some(line) = stream.next(&mut client).await? {
        sink.send(frame_with_id("line", &cursor.advance(&line), &LogLine::from(&line))).await?;
    }
    Ok(())
}

fn log_cursor(headers: &HeaderMap) -> Result<LogCursor, Failure> {
    let Some(id) = headers.get(LAST_EVENT_ID).filter(|id| !id.is_empty()) else {
        return Ok(LogCursor::default());
    };
    let invalid = || Failure::Usage("the header Last-Event-ID must be the ID of a log line".to_owned());
    id.to_str().ok().and_then(LogCursor::parse).ok_or_else(invalid)
}

fn select_events(arguments: Vec<String>, headers: &HeaderMap) -> Result<Selection, Failure> {
    let Verb::Events(args) = parse(arguments)?.verb else { return Err(not_a_stream()) };
    let args = EventsArgs { follow: true, ..args };
    let Some(id) = headers.get(LAST_EVENT_ID).filter(|id| !id.is_empty()) else {
        return Selection::new(&args);
    };
    let cursor = parse_cursor(id.to_str().unwrap_or_default()).map_err(|_| {
        Failure::Usage("the header Last-Event-ID must be REVISION.SEQ, such as 4711.2".to_owned())
    })?;
    // A reconnecting browser repeats the original URL, whose start point no longer applies.
    Selection::new(&EventsArgs { after: Some(cursor), since: None, limit: None, ..args })
}

fn select_logs(arguments: Vec<String>) -> Result<pb::LogsRequest, Failure> {
    match parse(arguments)?.verb {
        Verb::Service { verb: ServiceVerb::Logs { instances, task, access, all_hosts, tail, since, .. } } => {
            // A route names one service.
            Wanted { instances, task, access, follow: true, all_hosts, tail, since }
                .requests()?
                .pop()
                .ok_or_else(not_a_stream)
        }
        _ => Err(not_a_stream()),
    }
}

fn not_a_stream() -> Failure {
    Failure::Usage("only events and logs can be followed".to_owned())
}
