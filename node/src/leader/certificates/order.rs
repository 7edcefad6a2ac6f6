//! One order: records its start, proves control of the host, and stores the certificate or the failure.

use std::sync::Arc;
use std::time::Duration;

use instant_acme::{
    AuthorizationStatus, ChallengeStatus, ChallengeType, Identifier, NewOrder, Order, OrderStatus,
    RetryPolicy,
};
use muster_api::handles::Handles;
use muster_cluster::secrets::MAX_VALUE_BYTES;
use muster_core::command::Command;
use muster_core::id::Revision;
use muster_core::spec::route::Host;
use muster_core::state::ingress::settings::DEFAULT_DIRECTORY;
use muster_core::state::ingress::{IngressCommand, IngressRecord, Issued};
use muster_core::time::Timestamp;
use muster_tls::KeyPair;
use muster_tls::served::{self, Bundle};
use tokio::time::{sleep, timeout};

use super::account::{self, Session};
use super::agenda::Due;
use super::failure::{Failure, FailureKind};
use super::{Context, challenges, dns, renewal_info, store};

/// The time limit of all requests of one order.
const ORDER_TIMEOUT: Duration = Duration::from_secs(300);
/// The polling for the result of the validation, and for the certificate.
const POLLING: RetryPolicy = RetryPolicy::new().backoff(1.5).timeout(Duration::from_secs(120));
/// The attempts to fetch a certificate that the CA may already have issued.
const FETCH_ATTEMPTS: u32 = 4;
/// The pause between them.
const FETCH_PAUSE: Duration = Duration::from_secs(2);

/// Orders a certificate if the state machine confirms that one is due.
pub(super) async fn run(context: &Context, due: &Due) {
    let handles = &context.handles;
    let host = &due.host;
    let settings = Arc::clone(&store::state(handles).ingress.settings);
    let prepared =
        check_name(host, settings.directory()).and_then(|()| dns::Challenge::of(handles, &settings, host));
    let (mut dns, session) = match prepared {
        Ok(dns) => (dns, context.sessions.get(handles, due.since).await),
        Err(failure) => (None, Err(failure)),
    };
    let mut not_ready = Vec::new();
    if session.is_ok() && dns.is_none() {
        let responders = challenges::wait(handles, due).await;
        // The validation would fail. Without a backoff, the order starts as soon as a node is repaired.
        if !responders.has_ready {
            return tracing::debug!(%host, "no ingress node answers challenges; the order is postponed");
        }
        not_ready = responders.not_ready;
    }
    // The session, or its failure, belongs to the previous settings.
    if store::state(handles).ingress.settings != settings {
        return;
    }
    let order = match store::submit_as_leader(handles, IngressCommand::StartOrder(host.clone())).await {
        Ok(reply) if reply.changed => reply.revision,
        Ok(_) => return,
        Err(error) => return tracing::debug!(%host, %error, "cannot start a certificate order"),
    };
    let result = match session {
        Ok(session) => complete(context, &session, host, order, &not_ready, dns.as_mut()).await,
        Err(failure) => Err(failure),
    };
    if let Err(failure) = result {
        record_failure(handles, host, order, &failure).await;
    }
    if let Some(dns) = dns {
        dns.withdraw().await;
    }
}

/// Rejects a name that the default CA is known to refuse, without contacting it.
fn check_name(host: &Host, directory: &str) -> Result<(), Failure> {
    if host.is_local() && directory == DEFAULT_DIRECTORY {
        return Err(Failure::other(format!(
            "Let's Encrypt issues no certificate for the local name {host}; set certificate = \"none\" or \
             {{ secret = \"NAME\" }}, or set acme.directory to a private CA"
        )));
    }
    Ok(())
}

async fn complete(
    context: &Context,
    session: &Session,
    host: &Host,
    order: Revision,
    not_ready: &[String],
    dns: Option<&mut dns::Challenge>,
) -> Result<(), Failure> {
    let handles = &context.handles;
    tracing::info!(%host, "ordering a certificate");
    let key = KeyPair::generate().map_err(Failure::other)?;
    let requests = async {
        let mut order = create(handles, session, host).await?;
        validate(&mut order, dns).await.map_err(|failure| match not_ready {
            [] => failure.during("validation failed"),
            nodes => {
                failure.during(format!("validation failed (the route was not loaded on {})", listed(nodes)))
            }
        })?;
        fetch(&mut order, &served::signing_request(&key, host).map_err(Failure::other)?).await
    };
    let late = || Failure::other(format!("the CA did not complete the order within {ORDER_TIMEOUT:?}"));
    let chain = timeout(ORDER_TIMEOUT, requests).await.unwrap_or_else(|_| Err(late()));
    if let Err(failure) = &chain {
        context.sessions.report(handles, session, failure).await;
    }
    let bundle = verify(&chain?, &key, host, handles.proposer.now(&store::state(handles)))
        .map_err(|failure| failure.during("the CA returned an unusable certificate"))?;
    let issued = Issued {
        order,
        directory: session.directory.clone(),
        not_before: bundle.not_before(),
        not_after: bundle.not_after(),
        suggested_renewal: None,
        is_revoked: false,
    };
    let record = IngressRecord::Certificate(host.clone(), issued);
    let stored = store::put(handles, record, bundle.pem().as_bytes()).await;
    if stored.map_err(|failure| failure.during("cannot store the certificate"))? {
        tracing::info!(%host, "stored a new certificate");
    }
    Ok(())
}

/// The first names, so that the CA's message still fits.
fn listed(nodes: &[String]) -> String {
    match nodes {
        [first, second, rest @ ..] if !rest.is_empty() => {
            format!("{first}, {second} and {} more", rest.len())
        }
        _ => nodes.join(" and "),
    }
}

/// Names the current certificate, which exempts a renewal from rate limits (RFC 9773). The CA refuses that if another account
/// ordered it, or if an earlier order has replaced it.
async fn create(handles: &Handles, session: &Session, host: &Host) -> Result<Order, Failure> {
    let account = &session.account;
    let names = [Identifier::Dns(host.to_string())];
    let is_refusal =
        |failure: &Failure| matches!(failure.kind, FailureKind::Other | FailureKind::Unauthorized);
    if let Some((_, current)) = renewal_info::current(handles, session, host) {
        match account.new_order(&NewOrder::new(&names).replaces(current)).await.map_err(Failure::from) {
            Err(failure) if is_refusal(&failure) => {
                tracing::debug!(%host, %failure, "ordering without naming the current certificate");
            }
            result => return result,
        }
    }
    match account.new_order(&NewOrder::new(&names)).await.map_err(Failure::from) {
        Err(failure) if is_refusal(&failure) => Err(account::verify(handles, session, failure).await),
        result => result,
    }
}

/// Asks the CA to validate the host, unless an earlier validation still holds.
async fn validate(order: &mut Order, mut dns: Option<&mut dns::Challenge>) -> Result<(), Failure> {
    if order.state().status == OrderStatus::Ready {
        return Ok(());
    }
    let mut authorizations = order.authorizations();
    while let Some(authorization) = authorizations.next().await {
        let mut authorization = authorization?;
        if authorization.status == AuthorizationStatus::Pending {
            let (kind, name) = if dns.is_some() {
                (ChallengeType::Dns01, "DNS-01")
            } else {
                (ChallengeType::Http01, "HTTP-01")
            };
            let challenge = authorization.challenge(kind);
            let mut challenge =
                challenge.ok_or_else(|| Failure::other(format!("the CA offers no {name} challenge")))?;
            if let Some(dns) = &mut dns {
                let value = challenge.key_authorization().dns_value();
                dns.publish(value).await?;
            }
            if challenge.status == ChallengeStatus::Pending {
                challenge.set_ready().await?;
            }
        }
    }
    let failure = match order.poll_ready(&POLLING).await {
        Ok(OrderStatus::Ready) => return Ok(()),
        Ok(_) => Failure::other("the CA gave no reason"),
        Err(instant_acme::Error::Api(problem)) => Failure::of_problem(&problem),
        Err(error) => return Err(error.into()),
    };
    Err(challenge_failure(order).await.unwrap_or(failure))
}

/// The error of the challenge, which is more specific than that of the order.
async fn challenge_failure(order: &mut Order) -> Option<Failure> {
    let mut authorizations = order.authorizations();
    let mut authorization = authorizations.next().await?.ok()?;
    let challenges = &authorization.refresh().await.ok()?.challenges;
    challenges.iter().find_map(|challenge| challenge.error.as_ref()).map(Failure::of_problem)
}

/// Finalises the order and returns the chain. After a lost response, the CA may have issued the certificate all the same.
async fn fetch(order: &mut Order, request: &[u8]) -> Result<String, Failure> {
    let mut attempt = 1;
    loop {
        let chain = async {
            if attempt == 1 || order.refresh().await?.status == OrderStatus::Ready {
                order.finalize_csr(request).await?;
            }
            order.poll_certificate(&POLLING).await
        };
        match chain.await.map_err(Failure::from) {
            Err(failure) if failure.kind == FailureKind::Unavailable && attempt < FETCH_ATTEMPTS => {
                if failure.retry_after.is_some_and(|delay| delay > ORDER_TIMEOUT / FETCH_ATTEMPTS) {
                    return Err(failure);
                }
                sleep(failure.retry_after.unwrap_or_default().max(FETCH_PAUSE)).await;
            }
            result => return result,
        }
        attempt += 1;
    }
}

/// Checks that a chain can replace the current certificate.
fn verify(chain: &str, key: &KeyPair, host: &Host, now: Timestamp) -> Result<Bundle, Failure> {
    let bundle = Bundle::parse(format!("{chain}\n{}", key.to_pem()).as_bytes());
    let bundle =
        bundle.map_err(|error| Failure::other(error.to_string().split(';').next().unwrap_or_default()))?;
    if !bundle.covers(host) {
        Err(Failure::other(format!("it is not valid for {host}")))
    } else if bundle.not_after() <= now {
        Err(Failure::other("it has expired; compare the clocks of the CA and the voters"))
    } else if bundle.pem().len() > MAX_VALUE_BYTES {
        Err(Failure::other(format!("it is larger than {MAX_VALUE_BYTES} bytes")))
    } else {
        Ok(bundle)
    }
}

async fn record_failure(handles: &Handles, host: &Host, order: Revision, failure: &Failure) {
    tracing::warn!(%host, %failure, "a certificate order failed");
    let now = handles.proposer.now(&store::state(handles));
    let message = failure.to_string();
    let retry_at = failure.retry_after.map(|delay| now.plus(delay));
    let command = IngressCommand::FailOrder { host: host.clone(), order, message, retry_at };
    // The start of the order has recorded its backoff already.
    if let Err(error) = store::submit(handles, Command::Ingress(command)).await {
        tracing::debug!(%host, %error, "cannot record the failure of a certificate order");
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_local_name_needs_a_private_ca() {
        let [local, public] = ["shop.localhost", "shop.example.com"].map(|name| Host::new(name).unwrap());
        assert!(check_name(&local, DEFAULT_DIRECTORY).is_err());
        assert_eq!(check_name(&local, "https://ca.internal/directory"), Ok(()));
        assert_eq!(check_name(&public, DEFAULT_DIRECTORY), Ok(()));
    }

    #[test]
    fn only_a_current_certificate_for_the_host_and_key_is_accepted() {
        let [host, other] = ["a.example.com", "b.example.com"].map(|name| Host::new(name).unwrap());
        let (start, life) = (Timestamp(1_800_000_000_000), Duration::from_secs(60));
        let issued = served::self_signed(std::slice::from_ref(&host), start, life).unwrap();
        let (chain, key) = (muster_tls::to_pem(issued.leaf()), KeyPair::from_pem(issued.pem()).unwrap());
        assert_eq!(verify(&chain, &key, &host, start).unwrap().pem(), issued.pem());
        for (result, expected) in [
            (verify(&chain, &key, &other, start), "it is not valid for b.example.com"),
            (verify(&chain, &key, &host, start.plus(life)), "it has expired"),
            (verify(&chain, &KeyPair::generate().unwrap(), &host, start), "does not match"),
            (verify("<html>", &key, &host, start), "there is no certificate"),
        ] {
            assert!(result.unwrap_err().to_string().contains(expected), "{expected}");
        }
    }
}
