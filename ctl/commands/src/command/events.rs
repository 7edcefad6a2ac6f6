//! `events`, and the history of one service.

use std::collections::VecDeque;

use muster_proto::v1 as pb;
use muster_view::event::{EVENTS_MISSING, Event};

use super::{Run, each_once};
use crate::cli::monitor::EventsArgs;
use crate::exit::Exit;
use crate::failure::Failure;
use crate::{clock, output, time_format};

/// The default number of past events.
const LAST: u32 = 100;
const LAST_BEFORE_FOLLOWING: u32 = 10;
/// The default limit for events since a time.
const SINCE: u32 = 10_000;
/// The number of recent events in which `--kind` searches; agents send no more for one request.
const SEARCHED: u32 = 100_000;

/// Prints events.
///
/// # Errors
/// As for any call; an invalid `--since` is a usage error.
pub async fn events(run: &mut Run, args: EventsArgs) -> Result<Exit, Failure> {
    if print(run, Selection::new(&args)?).await? == 0 {
        run.out.note("no matching events");
    }
    Ok(Exit::Done)
}

/// The request for the events that a command line selects, and the filter for its response.
pub struct Selection {
    /// The request.
    pub request: pb::WatchRequest,
    kinds: Vec<String>,
    window: Window,
}

impl Selection {
    /// Translates the arguments of `events`.
    ///
    /// # Errors
    /// [`Failure::Usage`] if they are invalid or contradict each other.
    pub fn new(args: &EventsArgs) -> Result<Self, Failure> {
        let request = pb::WatchRequest {
            follow: args.follow,
            ..about(each_once(&args.service), each_once(&args.node))
        };
        let (mut request, mut window) = match args.after {
            Some(cursor) => after_cursor(request, cursor, args.limit)?,
            None => since(request, args)?,
        };
        // Agents do not filter by kind, so the limit is applied here.
        if !args.kind.is_empty() && !args.follow && request.after_seq.is_none() {
            window.last = usize::try_from(request.limit).ok().filter(|limit| *limit > 0);
            request.limit = SEARCHED;
        }
        Ok(Self { request, kinds: args.kind.clone(), window })
    }

    /// Returns whether an event of the response is wanted. Agents do not filter by kind.
    pub fn includes(&self, event: &pb::Event) -> bool {
        let matches = self.kinds.is_empty() || self.kinds.contains(&event.kind);
        matches || event.kind == EVENTS_MISSING
    }
}

/// The part of a stream that is printed.
#[derive(Default)]
struct Window {
    /// The stream is closed after this many events.
    first: Option<u64>,
    /// Only this many events at the end of the stream are printed.
    last: Option<usize>,
    /// With this many events, the default limit may have cut off older ones.
    truncated_at: Option<u64>,
}

/// Requests all events after the cursor.
fn after_cursor(
    request: pb::WatchRequest,
    cursor: (u64, u32),
    limit: Option<u32>,
) -> Result<(pb::WatchRequest, Window), Failure> {
    if request.follow && limit.is_some() {
        return Err(Failure::Usage("--limit cannot be combined with both --after and --follow".to_owned()));
    }
    let request =
        pb::WatchRequest { since_revision: cursor.0, after_seq: Some(cursor.1), limit: u32::MAX, ..request };
    let first = limit.filter(|limit| *limit > 0).map(u64::from);
    Ok((request, Window { first, ..Window::default() }))
}

fn since(request: pb::WatchRequest, args: &EventsArgs) -> Result<(pb::WatchRequest, Window), Failure> {
    let (since_revision, since_ms) = match &args.since {
        Some(since) => parse_since(since, clock::wall_ms())?,
        None => (0, Some(0)),
    };
    let (limit, after_seq, truncated_at) = match (args.limit, &args.since) {
        (Some(limit), _) => (limit, None, None),
        (None, Some(_)) if since_revision > 0 => (u32::MAX, Some(u32::MAX), None),
        (None, Some(_)) if args.follow => (SINCE, None, None),
        (None, Some(_)) => (SINCE, None, Some(SINCE.into())),
        (None, None) => (if args.follow { LAST_BEFORE_FOLLOWING } else { LAST }, None, None),
    };
    let request = pb::WatchRequest { since_revision, since_ms, after_seq, limit, ..request };
    Ok((request, Window { truncated_at, ..Window::default() }))
}

/// Requests the events about one of these services, on one of these nodes. An empty list matches all.
fn about(services: Vec<String>, nodes: Vec<String>) -> pb::WatchRequest {
    pb::WatchRequest { services, nodes, ..Default::default() }
}

async fn print(run: &mut Run, selection: Selection) -> Result<u64, Failure> {
    let follow = selection.request.follow;
    let window = &selection.window;
    let mut stream = run.client.watch(selection.request.clone()).await?;
    let mut printed = 0;
    let mut newest = VecDeque::new();
    while let Some(event) = next(run, &mut stream, follow).await? {
        if !selection.includes(&event) {
            continue;
        }
        if let Some(last) = window.last {
            newest.push_back(event);
            newest.drain(..newest.len().saturating_sub(last));
            continue;
        }
        run.out.show_item(&Event::from(event))?;
        printed += 1;
        if window.first == Some(printed) {
            break;
        }
    }
    for event in newest {
        run.out.show_item(&Event::from(event))?;
        printed += 1;
    }
    if window.truncated_at == Some(printed) {
        // Also with -o json: standard output stays one object per line.
        output::write_stderr(&format!(
            "warning: only the newest {printed} events are shown; raise --limit to see older ones\n"
        ));
    }
    Ok(printed)
}

/// Returns the next event. There is a timeout unless the stream is followed.
pub(super) async fn next(
    run: &mut Run,
    stream: &mut crate::client::EventStream,
    follow: bool,
) -> Result<Option<pb::Event>, Failure> {
    if follow {
        return stream.next(&mut run.client).await;
    }
    let limit = run.client.limit();
    let deadline = run.client.deadline();
    let late = |_| Failure::TimedOut { limit, waiting_for: vec!["the events".to_owned()], goes_on: false };
    tokio::time::timeout_at(deadline, stream.next(&mut run.client)).await.map_err(late)?
}

/// Parses a revision, a timestamp, or a duration before now.
pub(super) fn parse_since(text: &str, now_ms: u64) -> Result<(u64, Option<u64>), Failure> {
    if let Ok(revision) = text.parse::<u64>() {
        return Ok((revision, None));
    }
    if let Some(time_ms) = time_format::parse_iso(text) {
        return Ok((0, Some(time_ms)));
    }
    match time_format::parse_duration(text) {
        Ok(ago) => Ok((0, Some(now_ms.saturating_sub(time_format::as_ms(ago))))),
        Err(_) => Err(Failure::Usage(format!(
            "--since: '{text}' is not a duration (1h), a time (2026-01-01T12:00:00Z) or a revision (4711)"
        ))),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn since_is_a_revision_a_time_or_a_duration() {
        assert_eq!(parse_since("4711", 0).unwrap(), (4711, None));
        assert_eq!(parse_since("1m", 100_000).unwrap(), (0, Some(40_000)));
        assert_eq!(parse_since("1970-01-02", 0).unwrap(), (0, Some(86_400_000)));
        assert!(matches!(parse_since("yesterday", 0), Err(Failure::Usage(_))));
    }
}
