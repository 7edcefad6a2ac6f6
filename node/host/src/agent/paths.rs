//! Probes the paths that tasks require on their host, such as a file system that is mounted late. They are checked
//! before each start, and periodically for the cluster, which places no instance where a path is missing.

pub(super) mod prerequisites;
mod timeouts;
mod vips;

use std::borrow::Cow;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use futures::StreamExt;
use muster_core::backoff::Backoff;
use muster_core::command::Command;
use muster_core::id::{NodeId, Revision, SessionId};
use muster_core::spec::{HostPath, VipSpec};
use muster_core::state::State;
use muster_guard::protocol::{ExitHow, LOOK_PATHS_MAX, Reply, Request};
use tokio::sync::{Notify, watch};
use tokio::time::Instant;

use self::timeouts::{MAX_LIMIT, PROBLEM_AFTER, Timeouts, UNUSABLE_AFTER};
use self::vips::VipChecks;
use super::declared_paths::DeclaredPaths;
use super::images::{self, Images, RequiredImages};
use super::{AgentHandle, Options, deletions};
use crate::driver::{LookError, StartOrder};
use crate::guard_link::{GuardError, GuardLink};
use muster_base::clock;
use muster_base::submit::Submit;
use muster_runners::engine::Sockets;

/// The probe intervals while a path is missing, and while all are present. A path that disappears between two probes is still
/// detected before a start.
const LOOK_SOON: Duration = Duration::from_secs(1);
const LOOK_EVERY: Duration = Duration::from_secs(5);
/// The number of retries that run at once. Each is a process, and the host may be overloaded.
const CONCURRENT_RETRIES: usize = 4;
/// The time for the guard's response, in addition to the limit of a check.
const LOOK_SLACK: Duration = Duration::from_secs(2);
/// Flapping paths are reported with a growing backoff, which is reset after `QUIET` without a change.
const REPORT_BACKOFF: Backoff = Backoff::new(Duration::from_secs(1), Duration::from_secs(60));
const QUIET: Duration = Duration::from_secs(300);
/// The interval between reports that have no backoff: the progress of an image pull, and [`vips::serves_again`].
const PROGRESS_PAUSE: Duration = Duration::from_secs(3);
/// The maximum number of missing paths that are reported to the cluster.
const REPORTED_PATHS_MAX: usize = 256;

/// Probes the paths of this host; cheap to clone.
#[derive(Clone)]
pub(super) struct HostPaths {
    guard: GuardLink,
    /// Notified when a check outside the periodic loop has a new result, to trigger a probe.
    found: Arc<Notify>,
    images: Images,
    vips: Arc<VipChecks>,
    timeouts: Arc<Timeouts>,
}

/// The paths that a check did not find to be present.
#[derive(Default)]
struct Findings {
    missing: BTreeSet<HostPath>,
    /// The paths whose check timed out, with the time for which each has been without a result.
    timed_out: BTreeMap<HostPath, Duration>,
}

impl AgentHandle {
    /// Returns the paths and units whose checks keep timing out.
    #[must_use]
    pub fn unresponsive_paths(&self) -> BTreeSet<String> {
        self.paths.timeouts.older_than(PROBLEM_AFTER).iter().map(|path| path.path().to_owned()).collect()
    }
}

impl HostPaths {
    pub fn new(guard: GuardLink, options: &Options) -> Self {
        let found = Arc::default();
        let images = Images::new(Arc::clone(&found), Sockets::USUAL);
        let images = images.on_host(&guard, Arc::clone(&options.secrets), &options.data_dir);
        Self { guard, images, found, vips: Arc::default(), timeouts: Arc::default() }
    }

    /// Whether the host has all that the task needs to start now.
    pub async fn check(&self, order: &StartOrder) -> Result<(), LookError> {
        let Findings { missing, timed_out } = self.probe(&order.spec.all_needs()).await?;
        if let Some(path) = missing.into_iter().next() {
            self.found.notify_one();
            return Err(LookError::Missing(path));
        }
        match timed_out.keys().next() {
            Some(path) => Err(LookError::TimedOut(path.path().to_owned())),
            None => self.check_vips(order).await,
        }
    }

    /// Checks the paths, except those that wait for a retry.
    async fn probe(&self, needs: &BTreeSet<HostPath>) -> Result<Findings, LookError> {
        let due: Vec<HostPath> =
            needs.iter().filter(|path| self.timeouts.ask(path).is_none()).cloned().collect();
        let mut findings = Findings::default();
        let mut unchecked = needs.clone();
        let mut groups: Vec<&[HostPath]> = due.chunks(LOOK_PATHS_MAX).collect();
        while let Some(paths) = groups.pop() {
            match self.timed_look(paths, self.timeouts.limit()).await? {
                Some(bits) => {
                    let is_missing = |at: &usize| bits >> at & 1 == 1;
                    let found = paths.iter().enumerate().filter(|(at, _)| is_missing(at));
                    findings.missing.extend(found.map(|(_, path)| path.clone()));
                    unchecked.retain(|path| !paths.contains(path));
                }
                // A path whose check hangs says nothing about the other paths.
                None if paths.len() > 1 => groups.extend(paths.chunks(1)),
                None => paths.iter().for_each(|path| self.timeouts.add(path)),
            }
        }
        for path in unchecked {
            let age = self.timeouts.ask(&path).unwrap_or_default();
            findings.timed_out.insert(path, age);
        }
        Ok(findings)
    }

    /// Those of the paths that are known to be missing.
    pub async fn missing(&self, needs: &BTreeSet<HostPath>) -> Result<BTreeSet<HostPath>, LookError> {
        Ok(self.probe(needs).await?.missing)
    }

    /// Repeats the checks that have timed out. Never returns.
    async fn retry_timeouts(&self) {
        let retry = |path: HostPath| async move {
            if let Ok(Some(_)) = self.timed_look(&[path], MAX_LIMIT).await {
                self.found.notify_one();
            }
        };
        loop {
            let paths = futures::stream::iter(self.timeouts.next_round().await);
            paths.for_each_concurrent(CONCURRENT_RETRIES, retry).await;
        }
    }

    /// The same as [`Self::look`], and records the duration of a check that completes.
    async fn timed_look(&self, paths: &[HostPath], limit: Duration) -> Result<Option<i32>, LookError> {
        let begun = clock::monotonic();
        let bits = self.look(paths, limit).await?;
        if bits.is_some() {
            self.timeouts.complete(paths, clock::monotonic() - begun);
        }
        Ok(bits)
    }

    /// Returns a bit mask of the missing paths, or `None` if the probe gave no result.
    async fn look(&self, paths: &[HostPath], limit: Duration) -> Result<Option<i32>, LookError> {
        let timeout_ms = u64::try_from(limit.as_millis()).unwrap_or(u64::MAX);
        let request = Request::Look { paths: paths.to_vec(), timeout_ms };
        match self.guard.call(request, limit + LOOK_SLACK).await {
            // Any other exit status comes from a program that does not support probing.
            Ok(Reply::Checked { how: Some(ExitHow::Code(bits)), .. }) if bits >> paths.len() == 0 => {
                Ok(Some(bits))
            }
            Ok(Reply::Checked { how: Some(ExitHow::Signal(_)) | None, .. }) => Ok(None),
            Ok(_) => Err(LookError::Guard(GuardError::Unexpected)),

            Err(error) => Err(LookError::Guard(error)),
        }
    }
}

/// Reports this host's missing paths to the cluster, for as long as a service needs a path or a virtual IP.
pub(super) async fn watch(
    node: NodeId,
    paths: HostPaths,
    state: watch::Receiver<Arc<State>>,
    submit: Arc<dyn Submit>,
) {
    tokio::select! {
            biased;
            () = vips::report_faults(node, &paths, state.clone(), submit.as_ref()) => {}
            () = paths.retry_timeouts() => {}
            () = paths.images.remove_unneeded(node, state.clone()) => {}
            () = deletions::run(node, &paths.guard, state.clone(), submit.as_ref()) => {}
    () = report_needs(node, &paths, state, submit.as_ref()) => {}
        }
}

async fn report_needs(
    node: NodeId,
    paths: &HostPaths,
    mut state: watch::Receiver<Arc<State>>,
    submit: &dyn Submit,
) {
    let mut wanted = Wanted::default();
    let mut throttle = ReportThrottle::default();
    let mut look_at = clock::monotonic();
    let mut declared_paths = DeclaredPaths::default();
    let mut has_sent_paths = false;
    loop {
        if wanted.follow(&state.borrow_and_update(), node) {
            has_sent_paths = false;
            look_at = clock::monotonic();
        }

        if let Some(session) = wanted.session
            && clock::monotonic() >= look_at
        {
            let images = paths.images.missing(&wanted.images).await;
            let missing_paths = paths.probe(&wanted.needs).await;
            // Last, so that the result is not stale when the other checks were slow.
            let others = paths.unusable_vips(&wanted.vips).await.into_iter().chain(images);
            let (missing, looked) = match missing_paths {
                Ok(findings) => {
                    let (missing, looked) = wanted.report_of(findings);
                    (missing.into_iter().chain(others).take(REPORTED_PATHS_MAX).collect(), looked)
                }

                Err(error) => {
                    tracing::debug!("cannot probe the paths that tasks require on this host: {error}");
                    (wanted.missing.clone(), wanted.looked)
                }
            };

            // These precede the report that an image or a unit is present, so that its first instance is bound at once.
            if paths.guard.run_dir().is_some() && (!has_sent_paths || missing != wanted.missing) {
                let current = Arc::clone(&state.borrow());
                has_sent_paths = declared_paths.report(node, &current, &paths.images, submit).await;
            }

            // An update is waiting for this result. Reports about flapping paths can be throttled.
            let is_awaited = looked > wanted.looked;
            if is_awaited || throttle.is_due(&state.borrow(), node, &missing, &wanted.missing) {
                let command = Command::NotePaths { node, session, missing: missing.clone(), looked };
                match submit.submit(command).await {
                    Ok(_) => {
                        wanted.missing.clone_from(&missing);
                        wanted.looked = looked;
                    }
                    // If the session has ended, the report is repeated under the next one.
                    Err(error) => tracing::debug!("missing paths are not reported yet: {error}"),
                }
            }

            let lacks_something = missing.iter().any(|path| !matches!(path, HostPath::TimedOut(_)));
            look_at = clock::monotonic() + if lacks_something { LOOK_SOON } else { LOOK_EVERY };
        }
        tokio::select! {
            changed = state.changed() => if changed.is_err() { return },
            () = paths.found.notified() => look_at = clock::monotonic(),
            () = tokio::time::sleep_until(look_at), if wanted.session.is_some() => {}
        }
    }
}

/// The requirements to probe.
#[derive(Default)]
struct Wanted {
    seen: Option<Revision>,
    needs: BTreeSet<HostPath>,
    /// The images, each with its engine and pull policy.
    images: RequiredImages,
    /// The virtual IPs that the host must be able to serve.
    vips: Vec<VipSpec>,
    /// The newest service spec that has any of these requirements.
    declared: Revision,
    /// The session under which to report; `None` while nothing is required and nothing is recorded as missing.
    session: Option<SessionId>,
    /// The paths that the cluster has recorded as missing.
    missing: BTreeSet<HostPath>,
    /// The newest service spec whose requirements the cluster has recorded as probed.
    looked: Revision,
}

impl Wanted {
    /// The paths to report as unusable, and the newest declaration for which the check is complete. While a check that has
    /// timed out is retried, the cluster keeps its previous knowledge, and updates wait for the result.
    fn report_of(&self, findings: Findings) -> (BTreeSet<HostPath>, Revision) {
        let mut missing = findings.missing;
        let mut looked = self.declared;
        for (path, age) in findings.timed_out {
            if age < UNUSABLE_AFTER {
                missing.extend(self.missing.iter().filter(|known| known.concerns(&path)).cloned());
                looked = self.looked;
            } else {
                missing.insert(path.timed_out());
            }
        }
        (missing, looked)
    }

    /// Applies a new state. Returns whether there is something new to probe.
    fn follow(&mut self, state: &State, node: NodeId) -> bool {
        let has_newer_login = self.images.values().any(|requirement| requirement.has_newer_login(state));
        if self.seen.replace(state.topology) == Some(state.topology) && !has_newer_login {
            return false;
        }

        let services = || state.services.values().filter(|service| state.checks_hosts_for(&service.spec));
        let is_path = |need: &HostPath| !matches!(need, HostPath::Image(_));
        let all = services().flat_map(|service| service.spec.needs());
        // Replacements run the previous version while a rollout waits.
        let previous = state.services.values().filter_map(|service| service.fallback());
        let all = all.chain(previous.flat_map(|version| version.spec.needs()));
        let needs: BTreeSet<HostPath> = all.map(Cow::into_owned).filter(is_path).collect();
        let images = images::required_images(state, node);
        let vips = vips::declared(state);

        let declared = services().map(|service| service.declared).max().unwrap_or_default();
        let session = state.session_of(node);
        let needs_nothing = needs.is_empty() && images.is_empty() && vips.is_empty();
        let session = session.filter(|session| !(needs_nothing && session.missing.is_empty()));
        self.missing = session.map(|session| session.missing.clone()).unwrap_or_default();
        self.looked = session.map(|session| session.looked).unwrap_or_default();
        let session = session.map(|session| session.id);

        let is_news = self.needs != needs
            || self.images != images
            || self.vips != vips
            || self.session != session
            || declared > self.looked;
        self.needs = needs;
        self.images = images;
        self.session = session;
        self.declared = declared;
        self.vips = vips;
        is_news
    }
}

/// Limits how often reports are sent to the cluster.
#[derive(Default)]
struct ReportThrottle {
    reported_at: Option<Instant>,
    pause: Duration,
    progress_at: Option<Instant>,
}

impl ReportThrottle {
    /// Whether `missing` differs from the last report, and may be reported now.
    fn is_due(
        &mut self,
        state: &State,
        node: NodeId,
        missing: &BTreeSet<HostPath>,
        reported: &BTreeSet<HostPath>,
    ) -> bool {
        missing != reported
            && (self.may_report_change(missing, reported)
                || (vips::serves_again(state, node, missing) && self.may_report_progress(clock::monotonic())))
    }

    /// Image pull progress has its own rate limit, so that it does not delay the report that the image has arrived.
    fn may_report_change(&mut self, missing: &BTreeSet<HostPath>, reported: &BTreeSet<HostPath>) -> bool {
        let now = clock::monotonic();
        let is_in = |all: &BTreeSet<HostPath>, path: &HostPath| all.iter().any(|other| other.concerns(path));
        let is_progress = missing.len() == reported.len() && missing.iter().all(|path| is_in(reported, path));
        if is_progress { self.may_report_progress(now) } else { self.may_report(now) }
    }

    fn may_report_progress(&mut self, now: Instant) -> bool {
        let may = self.progress_at.is_none_or(|at| now - at >= PROGRESS_PAUSE);
        self.progress_at = if may { Some(now) } else { self.progress_at };
        may
    }

    fn may_report(&mut self, now: Instant) -> bool {
        let since = self.reported_at.map(|reported_at| now - reported_at);
        if since.is_some_and(|since| since < self.pause) {
            return false;
        }
        let is_new = since.is_none_or(|since| since >= QUIET);
        self.pause = if is_new { REPORT_BACKOFF.first } else { REPORT_BACKOFF.after(self.pause) };
        self.reported_at = Some(now);
        true
    }
}

#[cfg(test)]
mod tests {
    use muster_core::id::{Generation, SlotId};
    use muster_core::spec::Driver;
    use muster_core::spec::driver::container::ContainerSpec;
    use muster_core::time::Timestamp;

    use super::*;

    #[test]
    fn flapping_paths_are_reported_with_backoff() {
        let begin = Instant::now();
        let mut throttle = ReportThrottle::default();
        let mut report_times = |range: std::ops::Range<u64>| -> Vec<u64> {
            range.filter(|s| throttle.may_report(begin + Duration::from_secs(*s))).collect()
        };
        assert_eq!(report_times(0..200), [0, 1, 3, 7, 15, 31, 63, 123, 183]);
        assert_eq!(report_times(600..603), [600, 601]);
    }

    #[tokio::test(start_paused = true)]
    async fn pull_progress_is_throttled_without_delaying_other_reports() {
        let images =
            |entries: &[&str]| entries.iter().map(|entries| HostPath::Image((*entries).to_owned())).collect();
        let mut throttle = ReportThrottle::default();
        for (seconds, missing, is_reported) in
            [(0, "a 10%", true), (0, "b 0%", true), (2, "a 20%", false), (1, "a 30%", true)]
        {
            tokio::time::advance(Duration::from_secs(seconds)).await;
            assert_eq!(
                throttle.may_report_change(&images(&[missing]), &images(&["a 0%"])),
                is_reported,
                "{missing}"
            );
        }
        assert!(throttle.may_report_change(&images(&[]), &images(&["a 0%"])), "it has come");
    }

    #[tokio::test(start_paused = true)]
    async fn only_the_holder_of_a_virtual_ip_reports_its_recovery_during_the_backoff() {
        let (mut state, node) = (muster_fixtures::newest(), NodeId(1));
        let (session, mut front) =
            (muster_fixtures::open_session(&mut state), muster_fixtures::service("front"));
        front.tasks[0].driver = Driver::Vip(VipSpec::new([192, 0, 2, 1].into()));
        let slot = SlotId { service: front.name.clone(), index: 0 };
        let put = Command::PutServices { services: vec![front], if_revision: None };
        let looked = muster_fixtures::write(&mut state, Timestamp(0), put);
        let fault = HostPath::Vip("192.0.2.1 eth0 has no carrier".to_owned());
        let (reported, none) = (BTreeSet::from([fault.clone()]), BTreeSet::new());
        let note = Command::NotePaths { node, session, missing: reported.clone(), looked };
        muster_fixtures::write(&mut state, Timestamp(0), note);
        let mut throttle =
            ReportThrottle { reported_at: Some(clock::monotonic()), pause: QUIET, progress_at: None };
        assert!(!throttle.is_due(&state, node, &none, &reported), "another host stays ineligible");

        let placement = muster_fixtures::running(node, session, Generation(1));
        state.slots.entry(slot).or_default().placements.push(placement);
        let more = [fault, HostPath::Exists("/srv".to_owned())].into();
        assert!(!throttle.is_due(&state, node, &more, &reported), "the fault lasts");
        assert!(throttle.is_due(&state, node, &none, &reported));
        assert!(!throttle.is_due(&state, node, &none, &reported), "these reports have a limit too");
        tokio::time::advance(PROGRESS_PAUSE).await;
        assert!(throttle.is_due(&state, node, &none, &reported));
    }

    #[test]
    fn changed_requirements_are_probed_immediately() {
        let (mut state, node) = (muster_fixtures::newest(), NodeId(1));
        let (session, mut db) = (muster_fixtures::open_session(&mut state), muster_fixtures::service("db"));
        db.tasks[0].needs = [HostPath::Exists("/etc".to_owned())].into();
        db.tasks[0].driver =
            Driver::Container(ContainerSpec { image: "db".into(), ..Default::default() }.into());
        let looked = muster_fixtures::write(
            &mut state,
            Timestamp(0),
            Command::PutServices { services: vec![db], if_revision: None },
        );
        let is_news = |state: &State, forget: fn(&mut Wanted)| {
            let mut wanted = Wanted::default();
            assert!(wanted.follow(state, node) && !wanted.follow(state, node));
            wanted.seen = None;
            forget(&mut wanted);
            wanted.follow(state, node)
        };
        assert!(is_news(&state, |_| ()), "the cluster still waits for the answer");
        muster_fixtures::write(
            &mut state,
            Timestamp(0),
            Command::NotePaths { node, session, missing: [].into(), looked },
        );
        assert!(!is_news(&state, |_| ()));
        assert!(is_news(&state, |wanted| wanted.needs.clear()));
        assert!(is_news(&state, |wanted| wanted.images.clear()));
        assert!(is_news(&state, |wanted| wanted.session = None));
    }
}
