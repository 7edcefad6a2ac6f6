//! `GET /v1/watch`: the status, its changes and its age.

use std::time::Duration;

use axum::Extension;
use axum::extract::State;
use axum::http::Uri;
use axum::response::{IntoResponse, Response};
use muster_commands::failure::Failure;
use muster_view::watch::Tick;
use tokio::time::timeout;

use super::channel::{Sink, serve, unauthenticated};
use super::frame;
use crate::Session;
use crate::error::ApiFailure;
use crate::feed::{Feed, Latest};

/// The longest interval between two ticks.
const TICK_INTERVAL: Duration = Duration::from_millis(500);

pub(super) async fn watch(
    State(feed): State<Feed>,
    session: Option<Extension<Session>>,
    uri: Uri,
) -> Response {
    let Some(Extension(session)) = session else {
        return unauthenticated("the request is not authenticated").into_response();
    };
    match wants_only_ticks(uri.query().unwrap_or_default()) {
        Ok(only_ticks) => serve(&session, move |sink| produce(feed, sink, only_ticks)).await,
        Err(failure) => ApiFailure::from(failure).into_response(),
    }
}

fn wants_only_ticks(query: &str) -> Result<bool, Failure> {
    let mut only_ticks = false;
    for (name, value) in form_urlencoded::parse(query.as_bytes()) {
        if name != "ticks" || value != "only" {
            let parameter = format!("{name}={value}");
            return Err(Failure::Usage(format!(
                "the query parameter {parameter:?} is not valid; /v1/watch accepts only ticks=only"
            )));
        }
        only_ticks = true;
    }
    Ok(only_ticks)
}

async fn produce(feed: Feed, sink: Sink, only_ticks: bool) -> Result<(), Failure> {
    let mut receiver = feed.subscribe();
    feed.current().await?;
    let mut sent: Option<Tick> = None;
    loop {
        // The message is built when the reader is ready, so a slow reader skips the versions in between.
        sink.send_with(|| {
            let latest = receiver.borrow_and_update().clone();
            let version = sent.as_ref().map(|tick| tick.version);
            let snapshot = latest.snapshot.as_ref().filter(|new| !only_ticks && Some(new.version) != version);
            let data = snapshot.map(|snapshot| snapshot.frame_after(version));
            sent = latest.tick();
            data.into_iter().chain(sent.as_ref().map(|tick| frame("tick", tick))).collect()
        })
        .await?;
        let summary = |tick: &Tick| (tick.version, tick.stale);
        let is_news = |latest: &Latest| latest.tick().as_ref().map(summary) != sent.as_ref().map(summary);
        // The channel stays open for as long as `feed` exists.
        drop(timeout(TICK_INTERVAL, receiver.wait_for(is_news)).await);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_only_parameter_is_ticks_only() {
        assert!(!wants_only_ticks("").unwrap());
        assert!(wants_only_ticks("ticks=only").unwrap());
        for query in ["ticks", "ticks=true", "ticks=only&follow=true", "%ff"] {
            assert!(matches!(wants_only_ticks(query), Err(Failure::Usage(_))), "{query}");
        }
    }
}
