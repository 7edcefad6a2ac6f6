//! Waits until ingress nodes serve routes, and until certificate orders have a result.

use muster_proto::v1 as pb;
use muster_view::route::{Route, RouteList};
use muster_view::state::{CertificateSource, CertificateState, HasState, RouteState};
use tokio::time::{Instant, sleep};

use super::service::output::with_current_output;
use super::{Verdict, is_progress, pause_after};
use crate::failure::Failure;
use crate::progress::Progress;
use crate::run::Run;
use crate::{clock, time_format};

/// The number of nodes, and of routes, that `apply` reports one by one.
const MAX_REPORTED: usize = 3;

/// Reads the routes until `evaluate` is satisfied.
///
/// # Errors
/// The failure from `evaluate`, or [`Failure::TimedOut`] with the last output of a requested service that does not run properly.
pub async fn until(
    run: &mut Run,
    request: pb::ListRoutesRequest,
    evaluate: impl Fn(&pb::ListRoutesReply) -> Verdict,
) -> Result<pb::ListRoutesReply, Failure> {
    let progress = Progress::new(run.out.draws_progress());
    let mut missing = Vec::new();
    let mut fewest = usize::MAX;
    for look in 0.. {
        match run.client.list_routes(request.clone()).await {
            Ok(list) => match evaluate(&list) {
                Verdict::Done => return Ok(list),
                Verdict::Over(failure) => return Err(failure),
                Verdict::Waiting(pending) => missing = pending,
            },
            Err(failure) if failure.is_unanswered() && run.client.is_worth_waiting() => {
                if missing.is_empty() {
                    missing.push(format!("the cluster to respond ({failure})"));
                }
            }
            Err(failure) => return Err(failure),
        }
        if is_progress(&mut fewest, missing.len()) {
            run.has_progressed();
        }
        progress.show(&missing);
        let pause = pause_after(look);
        if Instant::now() + pause >= run.client.deadline() {
            break;
        }
        sleep(pause).await;
    }
    let failure = Failure::TimedOut { limit: run.client.limit(), waiting_for: missing, goes_on: true };
    Err(with_current_output(run, failure, &request.services).await)
}

/// Waits for the responding ingress nodes that report no problem.
pub fn loaded(route: &pb::RouteStatus) -> Verdict {
    match route.pending_nodes {
        0 => Verdict::Done,
        _ => Verdict::Waiting(vec![format!("the ingress nodes to load {}{}", route.host, route.path)]),
    }
}

/// An order cannot succeed unless a node answers its challenge.
fn settled(route: &pb::RouteStatus) -> Verdict {
    let is_ordered = route.certificate.as_ref().is_some_and(|it| it.state() == CertificateState::Pending);
    if is_ordered && route.serving_nodes > 0 {
        Verdict::Waiting(vec![format!("the certificate for {}", route.host)])
    } else {
        loaded(route)
    }
}

/// Waits until the routes of these services are served or have a problem, notes their URLs, and returns the problems.
///
/// # Errors
/// [`Failure::TimedOut`].
pub async fn until_settled(run: &mut Run, services: Vec<String>) -> Result<Vec<String>, Failure> {
    if services.is_empty() {
        return Ok(Vec::new());
    }
    run.has_progressed();
    let request = pb::ListRoutesRequest { services, ..Default::default() };
    let list =
        RouteList::from(until(run, request, |list| Verdict::all(list.routes.iter().map(settled))).await?);
    let ready = list.routes.iter().filter(|route| route.state == RouteState::Ready);
    let notes = limited(ready.map(|route| format!("{} is ready", route.url)), "routes are ready");
    notes.iter().for_each(|note| run.out.note(note));
    let nodes = list.ingress_nodes.iter().flat_map(|node| node.problems.iter().cloned());
    let mut warnings = limited(nodes, "problems of ingress nodes");
    warnings.extend(limited(list.routes.iter().filter_map(warning), "routes have a problem"));
    Ok(warnings)
}

fn warning(route: &Route) -> Option<String> {
    let certificate = route.certificate.as_ref();
    // The agent has already warned that the cluster orders no certificates.
    let is_known = certificate.is_some_and(|it| it.source == CertificateSource::Acme && it.error.is_some());
    let details = route.details(|ms| time_format::relative(ms, clock::wall_ms()));
    (!is_known && route.state != RouteState::Stopped && !details.is_empty())
        .then(|| format!("{} is {}: {details}", route.url, route.state))
}

fn limited(mut lines: impl Iterator<Item = String>, rest: &str) -> Vec<String> {
    let mut first: Vec<String> = lines.by_ref().take(MAX_REPORTED).collect();
    let more = Some(lines.count()).filter(|more| *more > 0);
    first.extend(more.map(|more| format!("{more} more {rest}; see 'musterctl route list'")));
    first
}
