//! The probe `ingress`: sends a request through this host's HAProxy (INGRESS.md I13).

mod ports;

use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr};
use std::time::Duration;

use muster_api::handles::Handles;
use muster_api::ingress_status::IngressStatus;
use muster_base::clock;
use muster_base::probes::Failures;
use muster_config::ingress::IngressSection;
use muster_config::own::first_address_of_host;
use muster_core::backoff::Backoff;
use muster_core::probe::{Outcome, Probe, kind};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;
use tokio::sync::watch;
use tokio::time::{Instant, sleep, timeout};

/// No route has this host name, so HAProxy itself responds, and logs nothing.
const REQUEST: &[u8] = b"GET / HTTP/1.1\r\nhost: muster_probe\r\nconnection: close\r\n\r\n";
/// The end of that response. It distinguishes the ingress from another web server on its port.
const RESPONSE_END: &[u8] = b"\r\n\r\n404 Not Found\n";
const MAX_RESPONSE_BYTES: u64 = 4096;
const LIMIT: Duration = Duration::from_secs(5);
/// The pauses after a success and after a failure. A site is down until its address has moved, and a request costs little.
const PAUSE: (Duration, Duration) = (Duration::from_secs(5), Duration::from_secs(1));
/// The probe fails after this time without a success.
const FAILED_AFTER: Duration = Duration::from_secs(10);
/// An ingress that fails repeatedly must work for a time before it passes. That time doubles between these bounds.
const HOLD: Backoff = Backoff::new(Duration::from_secs(30), Duration::from_secs(480));
/// A failure counts as repeated if the probe has passed for less than this time.
const STABLE_AFTER: Duration = Duration::from_secs(600);

/// Turns the results of single requests into an outcome that changes rarely.
#[derive(Default)]
struct Damper {
    outcome: Option<Outcome>,
    failures: Failures,
    /// The start of the current series of successes.
    working: Option<Instant>,
    /// When the probe last recovered from a failure.
    recovered: Option<Instant>,
    hold: Duration,
}

impl Damper {
    fn has_failed(&self) -> bool {
        matches!(self.outcome, Some(Outcome::Failed(_)))
    }

    /// `cause` is `None` after a success.
    fn note(&mut self, cause: Option<&str>) {
        let now = clock::monotonic();
        let is_confirmed = self.failures.confirm(cause.is_some(), FAILED_AFTER);
        let Some(cause) = cause else { return self.succeed(now) };
        self.working = None;
        if is_confirmed && !self.has_failed() {
            let is_repeated = self.recovered.is_some_and(|at| now - at < STABLE_AFTER);
            self.hold = if is_repeated { HOLD.after(self.hold) } else { Duration::ZERO };
            self.outcome = Some(Outcome::failed(cause.to_owned()));
        }
    }

    fn succeed(&mut self, now: Instant) {
        let since = *self.working.get_or_insert(now);
        if self.has_failed() {
            if now - since < self.hold {
                return;
            }
            self.recovered = Some(now);
        }
        self.outcome = Some(Outcome::Passed);
    }
}

/// Runs while the agent does. `fault` holds the cause of a confirmed failure until a request succeeds.
pub(super) async fn run(section: &IngressSection, handles: &Handles, fault: &watch::Sender<Option<String>>) {
    tokio::select! {
        biased;
        () = test_own(section, handles, fault) => {}
        () = ports::run(section, handles) => {}
    }
}

async fn test_own(section: &IngressSection, handles: &Handles, fault: &watch::Sender<Option<String>>) {
    let probe = Probe::of_host(kind::INGRESS);
    let mut status = handles.ingress.subscribe();
    let mut damper = Damper::default();
    loop {
        let is_up = status.borrow_and_update().is_up;
        let Some(is_up) = is_up else {
            damper = Damper::default();
            fault.send_replace(None);
            handles.problems.probes.forget(|other| *other == probe);
            if status.changed().await.is_err() {
                return;
            }
            continue;
        };

        let has_balancer = handles.balancer.borrow().is_up != Some(false);
        let responds = match local_address(section) {
            Some(address) => serves(request(address), || response_count(&status.borrow())).await,
            // It listens only on virtual IPs that other hosts hold.
            None => is_up,
        };
        let cause = match (responds, has_balancer) {
            (false, _) => {
                Some("HAProxy does not answer requests; see logs/ingress.log in the data directory")
            }
            (true, false) => Some("the load balancer is not running; see the agent's log"),
            (true, true) => None,
        };

        damper.note(cause);
        // The load balancer reports its own problem.
        let is_own_fault = !responds && damper.has_failed();
        fault.send_replace(if is_own_fault { cause.map(str::to_owned) } else { None });
        if let Some(outcome) = &damper.outcome {
            handles.problems.probes.record(probe.clone(), outcome.clone());
        }
        sleep(if cause.is_some() { PAUSE.1 } else { PAUSE.0 }).await;
    }
}

/// The first listening address that belongs to this host now.
fn local_address(section: &IngressSection) -> Option<SocketAddr> {
    let target = |address: &IpAddr| match *address {
        IpAddr::V4(address) if address.is_unspecified() => IpAddr::V4(Ipv4Addr::LOCALHOST),
        IpAddr::V6(address) if address.is_unspecified() => IpAddr::V6(Ipv6Addr::LOCALHOST),
        address => address,
    };
    let local = first_address_of_host(section.listen.iter().map(target))?;
    Some(SocketAddr::new(local, section.http_port))
}

/// At its connection limit, HAProxy leaves a new connection waiting. A timeout therefore counts only if it has answered no other
/// client either.
async fn serves(request: impl Future<Output = std::io::Result<bool>>, responses: impl Fn() -> u64) -> bool {
    let before = responses();
    match timeout(LIMIT, request).await {
        Ok(result) => result.unwrap_or(false),
        Err(_) => responses() > before,
    }
}

fn response_count(status: &IngressStatus) -> u64 {
    status.responses.iter().flat_map(|port| port.by_class).fold(0, u64::saturating_add)
}

/// Returns whether the response came from the ingress.
async fn request(address: SocketAddr) -> std::io::Result<bool> {
    let mut stream = TcpStream::connect(address).await?;
    stream.write_all(REQUEST).await?;
    let mut response = Vec::new();
    let mut stream = stream.take(MAX_RESPONSE_BYTES);
    while !response.ends_with(RESPONSE_END) {
        if stream.read_buf(&mut response).await? == 0 {
            return Ok(false);
        }
    }
    Ok(true)
}

#[cfg(test)]
mod tests {
    use std::cell::Cell;
    use std::future::{pending, ready};

    use super::*;

    #[tokio::test(start_paused = true)]
    async fn a_timeout_counts_only_while_no_client_is_answered() {
        let count = Cell::new(0);
        let advancing = || count.replace(count.get() + 1);
        let (busy, stalled, refused) = tokio::join!(
            serves(pending(), advancing),
            serves(pending(), || 7),
            serves(ready(Err(std::io::ErrorKind::ConnectionRefused.into())), advancing),
        );
        assert_eq!([busy, stalled, refused], [true, false, false]);
    }

    #[tokio::test(start_paused = true)]
    async fn a_failure_is_confirmed_and_a_repeated_one_is_held() {
        let (mut damper, refused) = (Damper::default(), Some("refused"));
        for (step, (attempts, cause, has_failed)) in [
            (10, refused, false),
            (1, None, false),
            (11, refused, true),
            (1, None, false),
            (11, refused, true),
            (30, None, true),
            (1, None, false),
            (600, None, false),
            (11, refused, true),
            (1, None, false),
        ]
        .into_iter()
        .enumerate()
        {
            for _ in 0..attempts {
                damper.note(cause);
                tokio::time::advance(Duration::from_secs(1)).await;
            }
            assert_eq!(damper.has_failed(), has_failed, "step {step}");
        }
    }
}
