//! Derives the outcomes of the probes of one copy, and starts a failover when its file system refuses writes.

use std::io;
use std::net::{IpAddr, SocketAddr};
use std::time::Duration;

use muster_base::clock;
use muster_base::probes::{INTERVAL, Probes};
use muster_core::id::ServiceName;
use muster_core::probe::{self, Probe, kind};
use muster_core::problem::volume::NEARLY_FULL_PERCENT;
use muster_core::volume::report::Link;
use muster_runners::volume::protocol::{Change, Resource};
use muster_runners::volume::write_probe::{WriteProbe, Written};
use tokio::net::TcpSocket;
use tokio::sync::watch;
use tokio::time::Instant;

use super::copy::{Outcome, Views, view_after};
use super::view::{Found, View};
use super::{Host, message};

/// The time after which a write counts as hung. DRBD disconnects from a peer that delays a write for much less than this.
const HUNG_AFTER: Duration = Duration::from_secs(30);
/// The time limit of a connection to the peer.
const CONNECTION_TIME: Duration = Duration::from_secs(5);
/// The number of consecutive failed connections that count as a failure. DRBD notices a lost link in less time than they take.
const CONNECTION_ATTEMPTS: u32 = 3;
/// The time limit of detaching a disk, and the pause before another attempt.
const DETACH_TIME: Duration = Duration::from_secs(60);
const DETACH_PAUSE: Duration = Duration::from_secs(10);

const HUNG: &str = "a write does not complete; check the disk and the kernel log of that host. If the disk does not recover and \
                    the other copy is current, reset the host";
const REFUSED: &str = "the file system refuses writes; see the kernel log of that host. The service moves as soon as the other \
                       copy can take over; 'musterctl service restart' checks the file system and mounts it again";

pub(super) async fn keep(
    host: &Host,
    service: &ServiceName,
    views: Views,
    outcome: watch::Receiver<Outcome>,
) {
    tokio::join!(
        follow_writes(host, service, views.clone(), outcome),
        test_drbd(host, service, views.clone()),
        fail_over(host, service, views),
    );
}

/// One probe of the service. Its outcome is withdrawn when this value is dropped.
struct Recorder<'a> {
    probes: &'a Probes,
    probe: Probe,
    is_recorded: bool,
}

impl<'a> Recorder<'a> {
    fn new(host: &'a Host, kind: &str, service: &ServiceName) -> Self {
        Self { probes: &host.probes, probe: Probe::of(kind, service), is_recorded: false }
    }

    /// `None` makes the outcome unknown.
    fn set(&mut self, outcome: Option<probe::Outcome>) {
        let was_recorded = self.is_recorded;
        self.is_recorded = outcome.is_some();

        match outcome {
            Some(outcome) => self.probes.record(self.probe.clone(), outcome),
            None if was_recorded => self.probes.forget(|probe| *probe == self.probe),
            None => {}
        }
    }
}

impl Drop for Recorder<'_> {
    fn drop(&mut self) {
        self.set(None);
    }
}

fn failed(cause: &str) -> probe::Outcome {
    probe::Outcome::failed(message(cause))
}

/// The attached copy, unless its volumes are unused and another service has taken their service's name.
fn subject<'a>(view: &'a View, service: &ServiceName) -> Option<&'a Found> {
    let is_name_taken =
        view.state.services.get(service).is_some_and(|declared| declared.spec.volumes.is_empty());
    if is_name_taken { None } else { view.attached(service) }
}

/// Measures how long the write to each volume has been pending while DRBD had no reason to delay it.
#[derive(Default)]
struct Stopwatch(Vec<TimedWrite>);

#[derive(Clone, Copy)]
struct TimedWrite {
    /// See [`WriteProbe::pending`].
    pending: Option<u64>,
    since: Instant,
}

impl Stopwatch {
    fn has_hung_write(&mut self, writes: &[WriteProbe], is_excused: bool, now: Instant) -> bool {
        self.0.resize(writes.len(), TimedWrite { pending: None, since: now });
        for (timed, write) in self.0.iter_mut().zip(writes) {
            if is_excused || timed.pending != write.pending {
                *timed = TimedWrite { pending: write.pending, since: now };
            }
        }

        self.0.iter().any(|timed| timed.pending.is_some() && now > timed.since + HUNG_AFTER)
    }
}

/// The outcome of the writes through the mounted file systems. A full file system still shows that its disk responds.
fn mounted_outcome(writes: &[WriteProbe], is_hung: bool) -> Option<probe::Outcome> {
    if is_hung {
        Some(failed(HUNG))
    } else if writes.iter().any(|write| write.result == Some(Written::Refused)) {
        Some(failed(REFUSED))
    } else {
        let has_all = !writes.is_empty() && writes.iter().all(|write| write.result.is_some());
        has_all.then_some(probe::Outcome::Passed)
    }
}

/// The outcome of the writes to the pool, which [`super::mark`] makes.
fn pool_outcome(outcome: &Outcome, now: Instant) -> Option<probe::Outcome> {
    let is_hung = outcome.marking_since.is_some_and(|since| now > since + HUNG_AFTER);
    match &outcome.mark_result {
        Some(Err(why)) => Some(failed(&format!("{why}; check the pool and the kernel log of that host"))),
        _ if is_hung => Some(failed(HUNG)),
        Some(Ok(())) => Some(probe::Outcome::Passed),
        None => None,
    }
}

/// The outcome of the `write` probe. It fails if either kind of write fails.
fn write_outcome(
    mounted: Option<probe::Outcome>,
    pool: Option<probe::Outcome>,
    has_holder: bool,
) -> Option<probe::Outcome> {
    match (mounted, pool) {
        (Some(failure @ probe::Outcome::Failed(_)), _) | (_, Some(failure @ probe::Outcome::Failed(_))) => {
            Some(failure)
        }
        // A mounted copy passes only once its file systems have been written too.
        (None, _) if has_holder => None,
        (_, pool) => pool,
    }
}

fn space_outcome(view: &View, service: &ServiceName) -> Option<probe::Outcome> {
    for (result, resource) in [(Written::NoInodes, "inodes"), (Written::NoSpace, "space")] {
        if let Some(volume) = volume_with(view, service, |write| write.result == Some(result)) {
            return Some(failed(&format!("{volume} has no free {resource}")));
        }
    }
    None
}

fn inodes_outcome(view: &View, service: &ServiceName) -> Option<probe::Outcome> {
    let volume = volume_with(view, service, |write| write.has_few_inodes)?;
    Some(failed(&format!("{volume} uses at least {NEARLY_FULL_PERCENT}% of its inodes")))
}

/// Names the first volume whose probe has this result.
fn volume_with(view: &View, service: &ServiceName, has: impl Fn(&WriteProbe) -> bool) -> Option<String> {
    let found = subject(view, service)?;
    let resource = view.wanted.get(service)?;
    let volume = resource.volumes.iter().find(|volume| found.writes.get(&volume.minor).is_some_and(&has))?;
    Some(format!("volume {service}/{}", volume.name))
}

async fn follow_writes(
    host: &Host,
    service: &ServiceName,
    mut views: Views,
    outcome: watch::Receiver<Outcome>,
) {
    let mut write = Recorder::new(host, kind::WRITE, service);
    let mut space = Recorder::new(host, kind::SPACE, service);
    let mut inodes = Recorder::new(host, kind::INODES, service);
    let mut after = clock::monotonic();
    let mut stopwatch = Stopwatch::default();
    let mut link = None;

    while let Some(view) = view_after(&mut views, after).await {
        after = view.time;

        if let Some(found) = subject(&view, service) {
            let has_link_changed = link != Some(found.seen.link);
            link = Some(found.seen.link);
            let is_resynchronising =
                view.kernel.progress(&found.record.minors).is_some_and(|progress| !progress.is_verification);
            let is_excused = has_link_changed
                || found.seen.is_suspended
                || is_resynchronising
                || host.agent.guard_view().is_suspended();

            let writes: Vec<WriteProbe> = found.writes.values().copied().collect();
            let is_hung = stopwatch.has_hung_write(&writes, is_excused, view.time);
            let mounted = mounted_outcome(&writes, is_hung);
            // A local copy has no mark.
            let pool = if found.record.is_local {
                mounted.clone()
            } else {
                pool_outcome(&outcome.borrow(), view.time)
            };
            write.set(write_outcome(mounted, pool, found.seen.holder.is_some()));
        } else {
            write.set(None);
        }

        space.set(space_outcome(&view, service));
        inodes.set(inodes_outcome(&view, service));
    }
}

/// Combines the latest inspection of the pool, which checks the programs and the handler, with a new connection to the peer.
async fn test_drbd(host: &Host, service: &ServiceName, mut views: Views) {
    let mut recorder = Recorder::new(host, kind::DRBD, service);
    let mut after = clock::monotonic();
    let mut due = clock::monotonic();
    let mut failures = 0_u32;
    let mut connection = None;

    while let Some(view) = view_after(&mut views, after).await {
        after = view.time;
        let attached = subject(&view, service).zip(view.wanted.get(service));

        match attached.and_then(|(found, resource)| connected_ends(found, resource)) {
            None => {
                connection = None;
                due = view.time;
                failures = 0;
            }
            Some((own, peer)) if view.time >= due => {
                if reaches(own, peer).await {
                    connection = Some(probe::Outcome::Passed);
                    due = view.time + INTERVAL;
                    failures = 0;
                } else {
                    due = view.time + CONNECTION_TIME;
                    failures = failures.saturating_add(1);
                }

                if failures >= CONNECTION_ATTEMPTS {
                    connection = Some(failed(&format!(
                        "{peer} does not answer a new connection, so DRBD may be unable to reconnect; allow this TCP port in \
                         both directions"
                    )));
                }
                after = clock::monotonic();
            }
            Some(_) => {}
        }

        let provisioned = host.provisioned.borrow().clone();
        let inspected = attached
            .and_then(|(_, resource)| provisioned.copies.iter().find(|copy| copy.name == resource.name));
        let outcome = inspected.and_then(|allocation| match &allocation.obstacle {
            Some(cause) => Some(failed(cause)),
            None => connection.clone(),
        });
        recorder.set(outcome);
    }
}

/// This host's address and the peer's, while DRBD is connected.
fn connected_ends(found: &Found, resource: &Resource) -> Option<(IpAddr, SocketAddr)> {
    // DRBD listens only until it is connected. Before that, it would accept the probe's connection and log an error.
    if found.seen.link != Link::Connected {
        return None;
    }

    let peer = resource.directive.peer?.endpoint.address;
    Some((resource.endpoint.address, SocketAddr::new(peer, resource.port)))
}

/// A refusal shows that the packets arrive, because the peer's DRBD does not listen while it is connected.
async fn reaches(own: IpAddr, peer: SocketAddr) -> bool {
    let connect = async {
        let socket = if own.is_ipv4() { TcpSocket::new_v4() } else { TcpSocket::new_v6() }?;
        socket.bind(SocketAddr::new(own, 0))?;
        socket.connect(peer).await
    };

    match tokio::time::timeout(CONNECTION_TIME, connect).await {
        Ok(Ok(_stream)) => true,
        Ok(Err(error)) => error.kind() == io::ErrorKind::ConnectionRefused,
        Err(_elapsed) => false,
    }
}

/// Detaches the disk of a primary whose file system refuses writes. Its holder then exits, as after a disk failure.
///
/// A hung disk is only reported. DRBD can detach it only by aborting its requests, and stops the kernel with a panic if one of them
/// completes later.
async fn fail_over(host: &Host, service: &ServiceName, mut views: Views) {
    let mut after = clock::monotonic();
    while let Some(view) = view_after(&mut views, after).await {
        after = view.time;
        let refusing = volume_with(&view, service, |write| write.result == Some(Written::Refused));
        let Some(volume) = refusing else { continue };
        if !view.state.may_give_up_disk(service, host.settings.node) {
            continue;
        }

        tracing::error!(%service, "{volume} refuses writes; detaching its disk, so that the service fails over");
        let change = Change::Detach(service.clone());
        if let Err(error) = host.change(&format!("{service}/detach"), DETACH_TIME, &change).await {
            tracing::warn!(%service, "cannot detach the disk: {error}");
        }

        host.observe_now.notify_one();
        after = clock::monotonic() + DETACH_PAUSE;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn hung_write_timer_excludes_drbd_suspensions() {
        let (start, mut stopwatch) = (clock::monotonic(), Stopwatch::default());
        let mut is_hung = |seconds, pending, is_excused| {
            let writes = [WriteProbe::default(), WriteProbe { pending, ..WriteProbe::default() }];
            stopwatch.has_hung_write(&writes, is_excused, start + Duration::from_secs(seconds))
        };
        assert!(!is_hung(0, Some(1), false) && !is_hung(30, Some(1), false));
        assert!(!is_hung(40, Some(2), false), "another write");
        assert!(!is_hung(100, Some(2), true) && !is_hung(130, Some(2), false), "suspended meanwhile");
        assert!(is_hung(131, Some(2), false));
        assert!(!is_hung(132, None, false) && !is_hung(200, None, false));
    }

    #[test]
    fn a_full_volume_passes_and_one_without_a_result_is_unknown() {
        let after = |results: &[Option<Written>]| {
            let writes = results.iter().map(|result| WriteProbe { result: *result, ..WriteProbe::default() });
            mounted_outcome(&writes.collect::<Vec<_>>(), false)
        };
        assert_eq!(after(&[Some(Written::Done), Some(Written::NoInodes)]), Some(probe::Outcome::Passed));
        assert_eq!([after(&[]), after(&[Some(Written::Done), None])], [None, None]);
        assert_eq!(after(&[None, Some(Written::Refused)]), Some(failed(REFUSED)));
    }

    #[tokio::test]
    async fn a_peer_is_reached_whether_it_accepts_or_refuses() {
        let own = IpAddr::from([127, 0, 0, 1]);
        let socket = TcpSocket::new_v4().unwrap();
        socket.bind(SocketAddr::new(own, 0)).unwrap();
        let peer = socket.local_addr().unwrap();
        assert!(reaches(own, peer).await);
        let _listener = socket.listen(1).unwrap();
        assert!(reaches(own, peer).await);
    }
}
