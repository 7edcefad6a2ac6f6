//! Follows events and logs through the session's own connection, so that the agent authorizes and audits the caller.

use std::time::Duration;

use axum::http::HeaderMap;
use axum::response::{IntoResponse, Response};
use futures::future::try_join_all;
use muster_commands::cli::Verb;
use muster_commands::cli::job::JobVerb;
use muster_commands::cli::monitor::{EventsArgs, parse_cursor};
use muster_commands::cli::service::ServiceVerb;
use muster_commands::client::{Client, LogStream};
use muster_commands::command::events::Selection;
use muster_commands::command::job;
use muster_commands::command::logs::Wanted;
use muster_commands::failure::Failure;
use muster_proto::v1 as pb;
use muster_view::event::{EVENTS_MISSING, Event, LogLine};

use super::channel::{COMMENT, Sink, serve};
use super::{frame, frame_with_id};
use crate::Session;
use crate::error::ApiFailure;
use crate::execute::parse;

/// The time limit for opening a stream, and for resuming it at another agent.
const OPEN_LIMIT: Duration = Duration::from_secs(10);
/// The request header with which a reader resumes.
const LAST_EVENT_ID: &str = "last-event-id";

/// Streams the events that the command line `events --follow ...` selects. The header `Last-Event-ID` replaces its start.
pub async fn events(session: Session, arguments: Vec<String>, headers: &HeaderMap) -> Response {
    let selection = match select_events(arguments, headers) {
        Ok(selection) => selection,
        Err(failure) => return ApiFailure::from(failure).into_response(),
    };
    let connection = session.connection.clone();
    serve(&session, move |sink| async move {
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
    })
    .await
}

/// Streams the lines that the command line `service logs --follow ...` selects.
pub async fn logs(session: Session, arguments: Vec<String>) -> Response {
    let requests = match select_logs(arguments) {
        Ok(requests) => requests,
        Err(failure) => return ApiFailure::from(failure).into_response(),
    };
    let connection = session.connection.clone();
    serve(&session, move |sink| async move {
        let mut followers = Vec::new();
        for request in requests {
            let mut client = Client::with_connection(&connection, OPEN_LIMIT);
            followers.push(follow_log(client.logs(request).await?, client, &sink));
        }
        sink.send(COMMENT).await?;
        try_join_all(followers).await.map(drop)
    })
    .await
}

/// Streams the lines that the command line `job logs --follow ...` selects, and the event `finished` after the last one.
pub async fn job_logs(session: Session, arguments: Vec<String>) -> Response {
    let args = match parse(arguments).map(|cli| cli.verb) {
        Ok(Verb::Job { verb: JobVerb::Logs(args) }) => args,
        other => return ApiFailure::from(other.err().unwrap_or_else(not_a_stream)).into_response(),
    };
    let connection = session.connection.clone();
    serve(&session, move |sink| async move {
        let mut client = Client::with_connection(&connection, OPEN_LIMIT);
        let request = job::logs_request(&mut client, &args, false).await?;
        let finished = serde_json::json!({ "run": request.run });
        let stream = client.logs(request).await?;
        sink.send(COMMENT).await?;
        follow_log(stream, client, &sink).await?;
        sink.send(frame("finished", &finished)).await
    })
    .await
}

async fn follow_log(mut stream: LogStream, mut client: Client, sink: &Sink) -> Result<(), Failure> {
    while let Some(line) = stream.next(&mut client).await? {
        sink.send(frame("line", &LogLine::from(&line))).await?;
    }
    Ok(())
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

fn select_logs(arguments: Vec<String>) -> Result<Vec<pb::LogsRequest>, Failure> {
    match parse(arguments)?.verb {
        Verb::Service { verb: ServiceVerb::Logs { instances, task, all_hosts, tail, since, .. } } => {
            Wanted { instances, task, follow: true, all_hosts, tail, since }.requests()
        }
        _ => Err(not_a_stream()),
    }
}

fn not_a_stream() -> Failure {
    Failure::Usage("only events and logs can be followed".to_owned())
}
