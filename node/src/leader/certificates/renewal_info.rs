//! Asks the CA when to renew a certificate (ARI, RFC 9773; INGRESS.md I10).

use std::ops::Range;
use std::sync::Arc;
use std::time::Duration;

use instant_acme::CertificateIdentifier;
use muster_api::handles::Handles;
use muster_core::id::Revision;
use muster_core::spec::route::Host;
use muster_core::state::ingress::{IngressCommand, Issued};
use muster_core::time::Timestamp;

use super::account::Session;
use super::agenda::{Due, NextCheck};
use super::failure::Failure;
use super::{Context, store};

/// The interval between requests if the CA names none, or offers no renewal information.
pub(super) const DEFAULT_INTERVAL: Duration = Duration::from_secs(6 * 3600);
/// The shortest interval that a CA can ask for.
const MIN_INTERVAL: Duration = Duration::from_secs(60);
/// The longest interval that a CA can ask for. It announces a revocation only a few days ahead.
const MAX_INTERVAL: Duration = Duration::from_secs(24 * 3600);
/// The interval after a failed request.
const RETRY_INTERVAL: Duration = Duration::from_secs(1800);

/// The host's certificate and its identifier, if the session's CA has issued it.
pub(super) fn current(
    handles: &Handles,
    session: &Session,
    host: &Host,
) -> Option<(Issued, CertificateIdentifier<'static>)> {
    let (issued, leaf) = store::leaf(handles, host)?;
    let identifier = CertificateIdentifier::try_from(leaf.der()).ok()?.into_owned();
    (issued.directory == session.directory).then_some((issued, identifier))
}

/// Records the CA's suggestion for the certificate of `order`. Without one, the renewal time follows from the lifetime.
/// Returns `None` if the settings have changed meanwhile: the next check applies them to the account, and must not wait.
pub(super) async fn check(context: &Context, due: &Due, order: Revision) -> Option<NextCheck> {
    let settings = Arc::clone(&store::state(&context.handles).ingress.settings);
    let interval = request(context, due, order).await.unwrap_or_else(|failure| {
        tracing::info!(host = %due.host, %failure, "cannot get the renewal information of a certificate");
        failure.retry_after.unwrap_or(RETRY_INTERVAL)
    });
    let state = store::state(&context.handles);
    let at = context.handles.proposer.now(&state).plus(interval.clamp(MIN_INTERVAL, MAX_INTERVAL));
    (state.ingress.settings == settings).then_some(NextCheck { order, at })
}

/// Returns the time until the next request.
async fn request(context: &Context, due: &Due, order: Revision) -> Result<Duration, Failure> {
    let handles = &context.handles;
    let session = context.sessions.get(handles, due.since).await?;
    let now = handles.proposer.now(&store::state(handles));
    let is_current = |issued: &Issued| issued.order == order && now < issued.not_after;
    let Some((issued, identifier)) = current(handles, &session, &due.host).filter(|it| is_current(&it.0))
    else {
        return Ok(DEFAULT_INTERVAL);
    };
    let (window, interval) = match session.account.renewal_info(&identifier).await {
        Ok((info, interval)) => (info.suggested_window, interval),
        Err(instant_acme::Error::Unsupported(_)) => return Ok(DEFAULT_INTERVAL),
        Err(error) => {
            let failure = error.into();
            context.sessions.report(handles, &session, &failure).await;
            return Err(failure);
        }
    };
    let [start, end] = [window.start, window.end]
        .map(|date| Timestamp(u64::try_from(date.unix_timestamp_nanos() / 1_000_000).unwrap_or_default()));
    if let Some(at) = choose(start..end, issued.suggested_renewal, getrandom::u64().unwrap_or_default())? {
        let command = IngressCommand::SuggestRenewal { host: due.host.clone(), order, at };
        store::submit_as_leader(handles, command).await.map_err(Failure::other)?;
    }
    Ok(interval)
}

/// A random time in the window, unless the time that was chosen before is still in it.
fn choose(
    window: Range<Timestamp>,
    chosen: Option<Timestamp>,
    random: u64,
) -> Result<Option<Timestamp>, Failure> {
    if window.is_empty() {
        return Err(Failure::other("the suggested window does not end after its start"));
    }
    let is_kept = chosen.is_some_and(|chosen| window.contains(&chosen));
    Ok((!is_kept).then(|| Timestamp(window.start.0 + random % (window.end.0 - window.start.0))))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_time_is_chosen_once_for_each_window() {
        let window = Timestamp(100)..Timestamp(200);
        for (random, expected) in [(0, 100), (99, 199), (100, 100), (u64::MAX, 115)] {
            assert_eq!(choose(window.clone(), None, random), Ok(Some(Timestamp(expected))));
            assert_eq!(choose(window.clone(), Some(Timestamp(200)), random), Ok(Some(Timestamp(expected))));
            assert_eq!(choose(window.clone(), Some(Timestamp(150)), random), Ok(None));
        }
        assert!(choose(Timestamp(100)..Timestamp(100), None, 1).is_err());
    }
}
