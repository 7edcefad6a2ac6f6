//! `events`, and the history of one service.

use muster_proto::v1 as pb;
use muster_view::event::Event;

use super::{Run, each_once};
use crate::cli::monitor::EventsArgs;
use crate::exit::Exit;
use crate::failure::Failure;
use crate::{clock, time_format};

/// So many past events, where nothing is said.
const LAST: u32 = 100;
const LAST_BEFORE_FOLLOWING: u32 = 10;
/// With a point to begin from, everything since then is meant.
const SINCE: u32 = 10_000;

/// Prints events.
///
/// # Errors
/// As of any call; a `--since` that cannot be read is wrong usage.
pub async fn events(run: &mut Run, args: EventsArgs) -> Result<Exit, Failure> {
    let (since_revision, since_ms) = match &args.since {
        Some(since) => parse_since(since, clock::wall_ms())?,
        None => (0, Some(0)),
    };
    let limit = match (args.limit, &args.since, args.follow) {
        (Some(limit), _, _) => limit,
        (None, Some(_), _) => SINCE,
        (None, None, true) => LAST_BEFORE_FOLLOWING,
        (None, None, false) => LAST,
    };
    let request = pb::WatchRequest {
        since_revision,
        since_ms,
        follow: args.follow,
        limit,
        ..about(each_once(&args.service), each_once(&args.node))
    };
    let printed = print(run, request).await?;
    if printed == 0 {
        run.out.note("no matching events");
    }
    Ok(Exit::Done)
}

/// Asks for events about one of these services, on one of these nodes; none: about all.
fn about(services: Vec<String>, nodes: Vec<String>) -> pb::WatchRequest {
    // Agents of earlier versions know how to look for one alone.
    let one_or_more = |names: Vec<String>| match <[String; 1]>::try_from(names) {
        Ok([only]) => (Some(only), Vec::new()),
        Err(all) => (None, all),
    };
    let ((service, services), (node, nodes)) = (one_or_more(services), one_or_more(nodes));
    pb::WatchRequest { service, services, node, nodes, ..Default::default() }
}

async fn print(run: &mut Run, request: pb::WatchRequest) -> Result<u64, Failure> {
    let follow = request.follow;
    let (services, nodes) = (request.services.clone(), request.nodes.clone());
    let is_one_of = |names: &[String], name: &String| names.is_empty() || names.contains(name);
    let mut stream = run.client.watch(request).await?;
    let mut printed = 0;
    while let Some(event) = next(run, &mut stream, follow).await? {
        // Those agents tell of all when there are several.
        if !is_one_of(&services, &event.service) || !is_one_of(&nodes, &event.node) {
            continue;
        }
        run.out.show_item(&Event::from(event))?;
        printed += 1;
    }
    Ok(printed)
}

/// The next event. Only following may take for ever.
pub(super) async fn next(
    run: &mut Run,
    stream: &mut crate::client::EventStream,
    follow: bool,
) -> Result<Option<pb::Event>, Failure> {
    if follow {
        return stream.next(&mut run.client).await;
    }
    let (limit, deadline) = (run.client.limit(), run.client.deadline());
    let late = |_| Failure::TimedOut { limit, waiting_for: vec!["the events".to_owned()], goes_on: false };
    tokio::time::timeout_at(deadline, stream.next(&mut run.client)).await.map_err(late)?
}

/// A revision, a time, or how long ago.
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
