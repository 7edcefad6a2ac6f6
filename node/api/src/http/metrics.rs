//! `/metrics` for Prometheus. Values are read from the handles at each scrape, so a removed service leaves no series behind.

mod agent;
mod autoscaling;
mod backup;
mod balancer;
mod cluster;
mod control;
mod dns;
mod endpoints;
mod family;
mod fence;
mod hooks;
mod jobs;
mod leases;
mod recoveries;
mod replication;
mod routes;
mod usage;
mod volumes;

use std::time::Duration;

use axum::extract::State;
use axum::http::header::CONTENT_TYPE;
use axum::response::IntoResponse;
use muster_core::probe::{Outcome, Probe, kind};

use self::family::Page;
use crate::handles::Handles;

/// The text format that is written.
const TEXT_FORMAT: &str = "text/plain; version=0.0.4; charset=utf-8";
/// The cluster counts as monitored for so long after a scrape. Prometheus regards a series as stale after the same time.
const SCRAPE_MEMORY: Duration = Duration::from_secs(300);

pub(super) async fn render(State(handles): State<Handles>) -> impl IntoResponse {
    handles.problems.probes.record_for(Probe::of_host(kind::SCRAPE), Outcome::Passed, SCRAPE_MEMORY);

    let usage = usage::render(&handles).await;
    let status = crate::local_status(&handles).await;
    let route_list = crate::local_routes(&handles).await;
    let lease = handles.agent.status().await.lease;
    let state = handles.published.state.borrow().clone().reported();
    let page = Page::default();
    agent::record(&page, &handles, &state);
    leases::record(&page, &handles, &state, lease.as_ref());
    cluster::record(&page, &status);
    control::record(&page, &state);
    backup::record(&page, &state);
    backup::record_repository(&page, &state, handles.proposer.now(&state));
    fence::record(&page, &state);
    hooks::record(&page, &state);
    jobs::record(&page, &status, &state);
    autoscaling::record(&page, &handles, &state);
    balancer::record(&page, &handles, &state);
    dns::record(&page, &handles, &state);
    endpoints::record(&page, &handles, &state);
    replication::record(&page, &status);
    routes::record(&page, &route_list);
    routes::record_local(&page, &handles.ingress.borrow());
    volumes::record(&page, &status);
    ([(CONTENT_TYPE, TEXT_FORMAT)], page.render() + &recoveries::render(&state) + &usage)
}

fn flag(is: bool) -> f64 {
    f64::from(u8::from(is))
}

fn count(number: usize) -> f64 {
    float(u64::try_from(number).unwrap_or(u64::MAX))
}

#[allow(clippy::cast_precision_loss, reason = "a gauge is a float; above 2^53 its last digits do not matter")]
fn float(value: u64) -> f64 {
    value as f64
}
