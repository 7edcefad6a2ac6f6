//! `route …`

use std::time::Duration;

use muster_core::problem::runbook::Runbook;
use muster_core::spec::route::Host;
use muster_proto::v1 as pb;
use muster_view::outcome::Outcome;
use muster_view::route::RouteList;

use super::{Run, find_service};
use crate::cli::route::RouteVerb;
use crate::context::nearest_name;
use crate::exit::Exit;
use crate::failure::{Failure, ObjectKind};
use crate::wait::{self, Verdict};
use crate::{clock, time_format};

/// The default time limit of `route renew`. Other orders may be ahead, and a CA may take a minute to give up on a host.
const ORDER_TIME: Duration = Duration::from_secs(120);

/// Runs a subcommand of `route`.
///
/// # Errors
/// As for any call; the message of the CA if an order fails.
pub async fn route(run: &mut Run, verb: RouteVerb) -> Result<Exit, Failure> {
    match verb {
        RouteVerb::List { service, host } => {
            let list = list(run, service, host.as_deref(), run.stale).await?;
            run.out.show(&RouteList::from(list))?;
        }
        RouteVerb::Renew { host, detach } => renew(run, parse_host(&host)?.as_str(), detach).await?,
        RouteVerb::Revoke { host, key_compromise } => {
            revoke(run, parse_host(&host)?.as_str(), key_compromise).await?
        }
        RouteVerb::RotateAccountKey => {
            let reply =
                ask_ca(run, pb::ActOnAcmeRequest::default(), "cannot replace the key of the ACME account")
                    .await?;
            run.acted(reply, "account", "the ACME account has a new key")?;
        }
    }
    Ok(Exit::Done)
}

fn parse_host(text: &str) -> Result<Host, Failure> {
    Host::new(text).map_err(|error| Failure::Usage(error.to_string()))
}

/// Fails for an unknown service or host, so that a misspelled name does not look like a removed route.
async fn list(
    run: &mut Run,
    service: Option<String>,
    host: Option<&str>,
    stale: bool,
) -> Result<pb::ListRoutesReply, Failure> {
    let host = host.map(parse_host).transpose()?.map(|host| host.to_string()).unwrap_or_default();
    let request =
        pb::ListRoutesRequest { stale, services: service.into_iter().collect(), host, traffic: true };
    let reply = run.client.list_routes(request.clone()).await?;
    if !reply.routes.is_empty() {
        return Ok(reply);
    }
    if let Some(service) = request.services.first() {
        find_service(&run.status().await?, service)?;
    }
    if request.host.is_empty() {
        return Ok(reply);
    }
    let all =
        run.client.list_routes(pb::ListRoutesRequest { host: String::new(), ..request.clone() }).await?;
    let nearest = nearest_name(&request.host, all.routes.iter().map(|route| route.host.as_str()));
    Err(Failure::NoSuch { kind: ObjectKind::Route, name: request.host, nearest })
}

fn certificate(list: &pb::ListRoutesReply) -> Option<&pb::RouteCertificate> {
    list.routes.first()?.certificate.as_ref()
}

async fn renew(run: &mut Run, host: &str, detach: bool) -> Result<(), Failure> {
    run.wait_at_most(ORDER_TIME);
    let before = list(run, None, Some(host), false).await?;
    let known_failure = certificate(&before).and_then(|it| it.failure.as_ref());
    let reply =
        run.client.renew_route(pb::RenewRouteRequest { host: host.to_owned(), request: None }).await?;
    if detach {
        return run.acted(reply, host, &format!("a certificate for {host} is being ordered"));
    }
    let request = pb::ListRoutesRequest { host: host.to_owned(), ..Default::default() };
    let after = wait::routes::until(run, request, |list| renewal(host, list, known_failure)).await?;
    let expiry = time_format::iso(certificate(&after).map_or(0, |it| it.not_after_ms));
    let message = format!("{host} has a new certificate, which expires at {expiry}");
    run.print_outcomes(vec![Outcome::new(pb::ActReply { changed: true, message, ..reply }, host, "")])
}

/// Waits for the CA's response. `failed` starts the message of an error.
async fn ask_ca(run: &mut Run, request: pb::ActOnAcmeRequest, failed: &str) -> Result<pb::ActReply, Failure> {
    run.wait_at_most(ORDER_TIME);
    let pb::ActOnAcmeReply { revision, changed, failure } = run.client.act_on_acme(request).await?;
    match failure {
        None => Ok(pb::ActReply { revision, changed, ..Default::default() }),
        Some(cause) => {
            let hint = format!("see {} for the usual causes", Runbook::Ingress);
            Err(Failure::Ended { message: format!("{failed}: {cause}"), hint: Some(hint) })
        }
    }
}

async fn revoke(run: &mut Run, host: &str, compromised: bool) -> Result<(), Failure> {
    run.confirm(format!("the certificate for {host} will be revoked before a new one is ordered"))?;
    let routes = pb::ListRoutesRequest { host: host.to_owned(), ..Default::default() };
    let before = run.client.list_routes(routes.clone()).await?;
    let request = pb::ActOnAcmeRequest { revoke: Some(host.to_owned()), compromised, request: None };
    let reply = ask_ca(run, request, &format!("cannot revoke the certificate for {host}")).await?;
    let revoked = format!("the certificate for {host} is revoked");
    let Some(ordered) = certificate(&before).filter(|it| it.secret.is_empty() && reply.changed) else {
        return run.acted(reply, host, &revoked);
    };
    run.out.note(&format!("{revoked}; ordering a new one"));
    wait::routes::until(run, routes, |list| renewal(host, list, ordered.failure.as_ref())).await?;
    run.acted(reply, host, &format!("{revoked}, and the host has a new one"))
}

/// A new certificate clears the request. A failure counts only if it is newer than the request.
fn renewal(host: &str, list: &pb::ListRoutesReply, known_failure: Option<&pb::OrderFailure>) -> Verdict {
    let ended = |message, hint| Verdict::Over(Failure::Ended { message, hint });
    let Some(certificate) = certificate(list).filter(|it| it.secret.is_empty()) else {
        return ended(format!("no route orders a certificate for {host} any more"), None);
    };
    if !certificate.renewal_requested {
        return Verdict::all(list.routes.iter().map(wait::routes::loaded));
    }
    if !certificate.error.is_empty() {
        return ended(format!("no certificate is ordered for {host}: {}", certificate.error), None);
    }
    // The leader postpones the order until a node can answer its challenge.
    if list.routes.iter().all(|route| route.serving_nodes == 0 && route.pending_nodes == 0) {
        let hint = "see 'musterctl route list'; the order starts once a node serves the host".to_owned();
        return ended(
            format!("no certificate can be ordered for {host}: no ingress node serves it"),
            Some(hint),
        );
    }
    match certificate.failure.as_ref().filter(|failure| Some(*failure) != known_failure) {
        None => Verdict::Waiting(vec![format!("the certificate for {host}")]),
        Some(failure) => {
            let next = time_format::relative(certificate.next_order_ms, clock::wall_ms());
            let hint =
                format!("the next attempt starts {next}; see {} for the usual causes", Runbook::Ingress);
            ended(format!("the certificate order for {host} failed: {}", failure.message), Some(hint))
        }
    }
}
