//! The runner's loop: performs the steps that the core decides, and measures the server in between.

mod copy_order;
#[cfg(test)]
mod tests;
mod upgrade;

use std::mem::discriminant;
use std::time::Duration;

use muster_base::clock;
use muster_core::backoff::Backoff;
use muster_core::promotion::instance::{Instance, Sample, Step};
use muster_core::promotion::notes::{Notes, Verdict};
use muster_core::promotion::{Activity, Data, Directive, DiskMark, Order, Position, Report};
use tokio::net::UnixListener;
use tokio::signal::unix::{Signal, SignalKind, signal};
use tokio::sync::watch;
use tokio_util::sync::CancellationToken;

use super::backend::{Backend, Error, Progress};
use super::channel::Endpoint;
use super::data_dir::{self, DataDir};
use super::disk::{self, Disk};
use super::probes::Outcomes;
use super::{Config, log_line, parked};
use crate::task_clock::{self, Instant, sleep};

/// The time between two measurements.
const IDLE_INTERVAL: Duration = Duration::from_millis(500);
/// The same for a standby whose progress is awaited, and the pause before a pending step is resumed.
const URGENT_INTERVAL: Duration = Duration::from_millis(10);
/// The same for a primary whose standbys are connecting.
const PRIMARY_INTERVAL: Duration = Duration::from_millis(100);
/// How long the shorter intervals apply after a step or a new directive.
const URGENT_TIME: Duration = Duration::from_secs(3);
/// The pause after a failed step doubles from the first to the second of these.
const RETRY_PAUSES: Backoff = Backoff::new(Duration::from_millis(250), Duration::from_secs(30));
/// The task exits if its server does not respond for this long, or a promotion takes this long.
const UNRESPONSIVE_TIME: Duration = Duration::from_secs(30);
/// The time before the end of `stop_timeout` at which a server on a hung disk is killed, so that this can still be reported.
const REPORT_TIME: Duration = Duration::from_secs(1);

struct Supervisor<B> {
    backend: B,
    dir: DataDir,
    /// The counter on the data directory's disk.
    counter: watch::Receiver<u64>,
    instance: Instance,
    reports: watch::Sender<Report>,
    progress: Progress,
    urgent_until: Instant,
    retry: Option<Retry>,
    /// The latest failure of a copy or rewind. The server is started again between two attempts, which must not hide it.
    failed_resync: Option<(Retry, String)>,
    unresponsive_since: Option<Instant>,
    /// The number of directories with old data.
    old_directories: usize,
}

/// A step that has not succeeded.
#[derive(Clone, Copy)]
struct Retry {
    step: Step,
    /// The time of its next attempt.
    at: Instant,
    /// The pause before that.
    pause: Duration,
}

type Directives = watch::Receiver<Option<Directive>>;

/// The channels that the supervisor shares with the agent's endpoint and the disk monitor.
struct Channels<'a> {
    directives: Directives,
    reports: &'a watch::Sender<Report>,
    progress: Progress,
    /// The counter on the data directory's disk.
    counter: &'a watch::Sender<u64>,
}

/// Runs until the task is told to stop.
pub(super) async fn run<B: Backend>(mut backend: B, config: &Config, keep: Option<u32>) -> Result<(), Error> {
    let fatal = |error| Error::Fatal(format!("cannot start: {error}"));
    let mut terminate = signal(SignalKind::terminate()).map_err(fatal)?;
    let hangup = signal(SignalKind::hangup()).map_err(fatal)?;
    let listener = UnixListener::bind(format!("\0{}", config.socket)).map_err(fatal)?;

    // P4: the run obeys nothing until the state contains its random number.
    let reports = watch::Sender::new(Report { run: data_dir::random()?, ..Report::default() });
    let progress = Progress::new(None);
    let exiting = CancellationToken::new();
    let out_of_time = CancellationToken::new();
    let (directive_sender, directives) = watch::channel(None);
    let (disk_sender, mut disk) = watch::channel(Disk::Working);

    let outcomes = Outcomes::default();
    backend.start_probes(&directives, &outcomes);
    let (size_sender, data_bytes) = watch::channel(None);
    tokio::spawn(super::data_size::watch(config.data.clone(), reports.subscribe(), size_sender));

    // These two are spawned, so that they continue while the supervisor's thread waits for the disk.
    let endpoint = Endpoint {
        data_bytes,
        listener,
        agent_user: config.agent_user,
        directives: directive_sender,
        reports: reports.subscribe(),
        progress: progress.subscribe(),
        disk: disk.clone(),
        outcomes: outcomes.clone(),
    };
    let counter = watch::Sender::new(0);
    let monitor = disk::Monitor {
        data: config.data.clone(),
        counter_file: disk::counter_file(&config.data),
        counter: counter.clone(),
        files: disk::probe_files(&config.data, &backend.external()),
        condition: disk_sender,
        outcomes,
        reports: reports.subscribe(),
        directives: directives.clone(),
        out_of_time: out_of_time.clone(),
    };
    tokio::spawn(endpoint.serve());
    let monitor = tokio::spawn(monitor.run());

    let on_signal = exiting.clone();
    let before_kill = out_of_time.clone();
    let stop_time = config.stop_timeout.saturating_sub(REPORT_TIME);
    tokio::spawn(async move {
        terminate.recv().await;
        on_signal.cancel();
        sleep(stop_time).await;
        before_kill.cancel();
    });

    let channels = Channels { directives, reports: &reports, progress, counter: &counter };
    let result = tokio::select! {
        biased;
        _ = disk.wait_for(|disk| disk.is_abandoned()) => Ok(()),
        result = supervise(backend, config, keep, channels, hangup, &exiting) => result,
    };

    // While the disk hangs the task cannot end, so the runner stays to report that its server has.
    out_of_time.cancel();
    let condition = disk.wait_for(|disk| *disk != Disk::Stalled).await.map(|disk| *disk);
    if let Some(cause) = condition.ok().and_then(Disk::cause_of_exit) {
        let _has_responded = monitor.await;
        return Err(Error::Fatal(cause.to_owned()));
    }
    result
}

/// Opens the data directory, and follows the directives until `exiting` is cancelled.
async fn supervise<B: Backend>(
    mut backend: B,
    config: &Config,
    keep: Option<u32>,
    channels: Channels<'_>,
    mut hangup: Signal,
    exiting: &CancellationToken,
) -> Result<(), Error> {
    let Channels { mut directives, reports, progress, counter } = channels;
    let dir = tokio::select! {
        dir = open(&mut backend, config, keep, &mut directives, reports) => dir?,
        () = exiting.cancelled() => return Ok(()),
    };
    counter.send_replace(disk::read_counter(&config.data)?);
    tokio::spawn(parked::sweep(
        config.data.clone(),
        backend.external(),
        directives.clone(),
        reports.subscribe(),
    ));

    let mut supervisor = Supervisor::new(backend, dir, counter.subscribe(), reports.clone(), progress);
    // `open` has marked the first directive as seen, but the instance has not received it yet.
    directives.mark_changed();
    loop {
        tokio::select! {
            // An error leaves the server to the guard, which kills it at once: the next primary waits for that.
            result = supervisor.turn(&mut directives, &mut hangup) => result?,
            () = exiting.cancelled() => break,
        }
    }

    supervisor.backend.stop().await;
    Ok(())
}

/// Examines the data directory once the first directive has named the set.
async fn open<B: Backend>(
    backend: &mut B,
    config: &Config,
    keep: Option<u32>,
    directives: &mut Directives,
    reports: &watch::Sender<Report>,
) -> Result<DataDir, Error> {
    loop {
        let latest = directives.wait_for(Option::is_some).await.ok().and_then(|directive| directive.clone());
        let latest = latest.ok_or_else(|| Error::Fatal("the socket for the agent has failed".to_owned()))?;

        match try_open(backend, config, keep, &latest).await {
            Err(Error::Failed(problem)) => {
                let is_new = reports.borrow().problem.as_ref() != Some(&problem);
                if is_new {
                    log_line(&problem);
                    reports.send_modify(|report| report.problem = Some(problem));
                }
                sleep(Duration::from_secs(1)).await;
            }
            result => return result,
        }
    }
}

async fn try_open<B: Backend>(
    backend: &mut B,
    config: &Config,
    keep: Option<u32>,
    directive: &Directive,
) -> Result<DataDir, Error> {
    parked::exchange(backend, &config.data, directive).await?;

    let identity = backend.identity().await;
    let mut dir = DataDir::open(&config.data, B::ANCHOR, &directive.set, identity.as_deref(), keep)?;
    dir.attach(backend.external(), backend.external_version().await?).await?;
    Ok(dir)
}

impl<B: Backend> Supervisor<B> {
    fn new(
        backend: B,
        dir: DataDir,
        counter: watch::Receiver<u64>,
        reports: watch::Sender<Report>,
        progress: Progress,
    ) -> Self {
        let (copy, data) = dir.state();
        let run = reports.borrow().run;
        let mut this = Self {
            backend,
            old_directories: dir.old_directories().len(),
            dir,
            counter,
            instance: Instance::new(run, copy, data),
            reports,
            progress,
            urgent_until: task_clock::now(),
            retry: None,
            failed_resync: None,
            unresponsive_since: None,
        };

        if B::COPIES_ALL_DATA
            && let Some(copied) = this.dir.notes().resumable_copy(data)
        {
            this.instance.resume_copy(copied);
        }
        this.take_record();
        this
    }

    /// Performs one step, or waits and measures once.
    async fn turn(&mut self, directives: &mut Directives, hangup: &mut Signal) -> Result<(), Error> {
        self.take_directive(directives);
        self.dir.check_set(self.instance.directive())?;
        self.check_rollback()?;
        self.backend.server().check()?;
        self.serve_upgrade().await;

        let now = task_clock::now();
        let step = self.instance.next();
        let retry_at = step.and_then(|step| self.retry_of(step)).map(|retry| retry.at);
        if let Some(step) = step
            && retry_at.is_none_or(|at| at <= now)
        {
            return self.attempt(step, directives).await;
        }

        self.publish();
        let wake_at = retry_at.unwrap_or_else(|| now + self.interval(now));
        tokio::select! {
            error = self.backend.server().exited() => Err(error),
            _ = hangup.recv() => {
                self.backend.reload();
                Ok(())
            }
            _ = directives.changed() => {
                // `changed` has marked the directive as seen, but only the next turn takes it.
                directives.mark_changed();
                Ok(())
            }
            () = sleep(wake_at - task_clock::now()) => match step {
                None => self.measure().await,
                Some(_) => Ok(()),
            },
        }
    }

    /// The schedule of this step's next attempt, if its last one has not succeeded.
    fn retry_of(&self, step: Step) -> Option<Retry> {
        match (self.retry, &self.failed_resync) {
            (Some(retry), _) if retry.step == step => Some(retry),
            (_, Some((retry, _))) if retry.step == step => Some(*retry),
            _ => None,
        }
    }

    fn take_directive(&mut self, directives: &mut Directives) {
        if !directives.has_changed().unwrap_or(false) {
            return;
        }
        let Some(directive) = directives.borrow_and_update().clone() else { return };

        // A failed step may succeed in another role or with other settings, so its pause ends.
        if is_new_role(self.instance.directive(), &directive) {
            self.retry = None;
            self.instance.report.problem = None;
            self.instance.report.message = None;
            self.failed_resync = None;
        } else if self.instance.directive().settings != directive.settings {
            self.retry = None;
            self.failed_resync = None;
        }

        // A database with writes gets a new mark every few seconds, which is no reason to measure more often.
        let previous = self.instance.directive();
        let comparable =
            Directive { revision: previous.revision, disk_mark: previous.disk_mark, ..directive.clone() };
        if *previous != comparable {
            self.urgent_until = task_clock::now() + URGENT_TIME;
        }

        self.instance.direct(directive);
    }

    fn disk_mark(&self) -> DiskMark {
        let (copy, _) = self.dir.state();
        DiskMark { copy, count: *self.counter.borrow() }
    }

    /// P7: data whose disk has returned to an earlier time is a new copy.
    fn check_rollback(&mut self) -> Result<(), Error> {
        if self.instance.directive().shows_rollback(self.disk_mark()) {
            log_line(
                "the disk was restored from an earlier image; this copy does not count in elections until it has caught up",
            );
            self.dir.renumber()?;
            self.take_record();
        }
        Ok(())
    }

    /// The time until the next measurement.
    fn interval(&self, now: Instant) -> Duration {
        if now >= self.urgent_until {
            return IDLE_INTERVAL;
        }

        let report = &self.instance.report;
        let is_behind =
            self.instance.directive().barrier().is_some_and(|barrier| !report.has_reached(barrier));
        match report.activity {
            Activity::Connecting => URGENT_INTERVAL,
            Activity::Streaming if is_behind => URGENT_INTERVAL,
            Activity::Primary => PRIMARY_INTERVAL,
            _ => IDLE_INTERVAL,
        }
    }

    /// Copies the record of the data directory into the instance's report.
    fn take_record(&mut self) {
        let (copy, data) = self.dir.state();
        self.instance.set_data(copy, data);
        self.instance.report.disk_mark = Some(self.disk_mark());

        let notes = self.dir.notes();
        let report = &mut self.instance.report;
        report.is_unverified = notes.doubt.is_some();
        report.next_member = notes.next_member;
        report.delayed_since = notes.delay.map(|(_, since)| since);
    }

    /// Records a new delay before the server uses it. A copy or a rewind clears the note, so the delay then begins again.
    fn note_delay(&mut self, delay: Option<Duration>) -> Result<(), Error> {
        let recorded = self.dir.notes().delay;
        let now = clock::wall_now();
        if recorded.map(|(old_delay, _)| old_delay) == delay {
            return Ok(());
        }

        // The time up to which the data may already have commits.
        let since = match recorded {
            Some((old_delay, old_since)) => old_since.max(now.minus(old_delay)),
            None => now,
        };
        self.dir.note(|notes| notes.delay = delay.map(|delay| (delay, since)))
    }

    /// Changes the notes durably, and logs a new doubt.
    fn note<T>(&mut self, edit: impl FnOnce(&mut Notes) -> T) -> Result<T, Error> {
        let mut notes = self.dir.notes().clone();
        let result = edit(&mut notes);

        if self.dir.notes().doubt.is_none()
            && let Some(doubt) = &notes.doubt
        {
            log_line(format_args!("this copy no longer counts in elections: {doubt}"));
        }

        self.dir.note(|stored| *stored = notes)?;
        self.take_record();
        Ok(result)
    }

    /// P12: marks the copy as unverified, if the backend has found a reason.
    fn distrust(&mut self, doubt: Option<String>) -> Result<(), Error> {
        let Some(doubt) = doubt else { return Ok(()) };
        self.note(|notes| notes.distrust(&doubt))
    }

    /// The evidence for an operator who must choose a primary.
    fn describe_response(&self) -> Option<String> {
        let report = &self.instance.report;
        if report.activity != Activity::Detached {
            return None;
        }

        let position = report.position?;
        let timeline = position.timeline;
        if self.dir.notes().led == Some(timeline) {
            Some(format!("it was the primary of timeline {timeline}"))
        } else if !position.has_offset() {
            Some(format!("its data is on timeline {timeline}, and its offset is unknown"))
        } else {
            None
        }
    }

    /// Completes the instance's report, and passes it to the agent's endpoint if it has changed.
    fn publish(&mut self) {
        self.take_record();
        let mut report = self.instance.report.clone();

        let directive = self.instance.directive();
        let is_read_only = directive.read_only.contains_key(&directive.member);
        let is_detached = report.activity == Activity::Detached;
        report.last_commit = if is_read_only && is_detached { self.backend.last_commit() } else { None };
        report.time_lags = self.backend.time_lags();
        report.declared_roles = self.backend.declared_roles();
        report.archive = self.backend.archive();
        report.former_role = self.dir.former_role();

        report.problem = report.problem.or_else(|| self.describe_data_problem(report.data));
        report.message = report.message.or_else(|| self.describe_response());
        if self.old_directories > 0 && report.message.is_none() {
            report.message = Some(format!(
                "directories with old data beside the data directory: {}",
                self.old_directories
            ));
        }

        if *self.reports.borrow() != report {
            self.reports.send_replace(report);
        }
    }

    /// The problem to report while the latest step or measurement has found none.
    fn describe_data_problem(&self, data: Data) -> Option<String> {
        if let Some((_, failure)) = &self.failed_resync {
            return Some(failure.clone());
        }
        if let Some(doubt) = &self.dir.notes().doubt {
            return Some(format!(
                "{doubt}; this copy does not count in elections, and is replaced by a copy of the primary's data"
            ));
        }
        if data == Data::Foreign && matches!(self.instance.directive().order, Order::Follow { .. }) {
            return Some(
                "the directories of the database contain files that this service did not create or adopt; \
                 run 'musterctl service reinit' to set them aside and copy the primary's data"
                    .to_owned(),
            );
        }
        None
    }

    /// A long step ends when another primary is elected.
    async fn perform_unless_superseded(
        &mut self,
        step: Step,
        directive: &Directive,
        directives: &Directives,
    ) -> Result<Option<Position>, Error> {
        let mut later = directives.clone();
        let is_long = matches!(step, Step::Copy | Step::Rewind | Step::Follow);
        let has_later_timeline = |new: &Directive| new.timeline > directive.timeline;
        let superseded = later.wait_for(|new| is_long && new.as_ref().is_some_and(has_later_timeline));

        let work = async {
            if step == Step::Copy {
                copy_order::await_turn(directives.clone(), &self.progress).await;
            }
            self.perform(step, directive).await
        };
        tokio::select! {
            result = work => result,
            _ = superseded => Err(Error::Pending("the primary has changed".to_owned())),
        }
    }

    /// Performs a step once, and records its result or the time of its next attempt.
    async fn attempt(&mut self, step: Step, directives: &Directives) -> Result<(), Error> {
        let directive = self.instance.directive().clone();
        self.instance.begin(step);
        self.publish();
        if step == Step::Upgrade {
            self.stop_for_upgrade(&directive).await;
            return Ok(());
        }

        let result = self.perform_unless_superseded(step, &directive, directives).await;
        self.progress.send_replace(None);
        self.take_record();

        // P17: a standby that is still replaying counts in the election with a bound.
        if step == Step::Detach {
            let is_replaying = matches!(result, Err(Error::Pending(_)));
            let bound = if is_replaying { self.backend.log_bound() } else { None };
            self.instance.note_log_bound(&directive, bound);
        }

        let now = task_clock::now();
        self.urgent_until = now + URGENT_TIME;
        match result {
            Ok(position) => {
                self.note_success(step, &directive, position);
                Ok(())
            }
            Err(error) => self.note_error(step, error, now),
        }
    }

    fn note_success(&mut self, step: Step, directive: &Directive, position: Option<Position>) {
        self.instance.report.message = None;
        self.instance.report.problem = None;
        self.retry = None;
        self.unresponsive_since = None;
        if matches!(step, Step::Copy | Step::Rewind | Step::Follow) {
            self.failed_resync = None;
        }

        self.instance.finish(step, directive, position);
        self.publish();
    }

    /// Schedules the next attempt of a step, or returns the error with which the task exits.
    fn note_error(&mut self, step: Step, error: Error, now: Instant) -> Result<(), Error> {
        let is_alive = matches!(error, Error::Pending(_) | Error::Full(_));
        let report = &mut self.instance.report;
        match error {
            Error::Pending(message) => {
                report.message = Some(message);
                report.problem = None;
                self.retry = Some(Retry { step, at: now + URGENT_INTERVAL, pause: Duration::ZERO });
            }
            Error::Full(problem) => {
                report.message = None;
                report.problem = Some(problem);
                self.retry = Some(Retry { step, at: now + IDLE_INTERVAL, pause: Duration::ZERO });
            }
            Error::Failed(problem) if step != Step::Promote => self.back_off(step, problem, now),
            Error::Failed(_) | Error::Fatal(_) => return Err(error),
        }

        // A primary that cannot finish a step must make way for another one. A barrier may wait for a long checkpoint.
        if step == Step::Promote || (step == Step::Barrier && !is_alive) {
            self.note_unresponsive("a change of its role has not finished")?;
        }
        Ok(())
    }

    /// Reports the failure of a step, and lengthens the pause before its next attempt.
    fn back_off(&mut self, step: Step, problem: String, now: Instant) {
        let report = &mut self.instance.report;
        if report.problem.as_ref() != Some(&problem) {
            log_line(&problem);
        }
        report.message = None;
        report.problem = Some(problem.clone());

        let longest = match step {
            // Clients may be waiting for these steps.
            Step::Detach | Step::Adopt => IDLE_INTERVAL,
            _ => RETRY_PAUSES.longest,
        };
        let previous_pause = self.retry_of(step).map_or(Duration::ZERO, |retry| retry.pause);
        let pause = Backoff { longest, ..RETRY_PAUSES }.after(previous_pause);

        let retry = Retry { step, at: now + pause, pause };
        self.retry = Some(retry);
        if matches!(step, Step::Copy | Step::Rewind) {
            self.failed_resync = Some((retry, problem));
        }
    }

    fn note_unresponsive(&mut self, cause: &str) -> Result<(), Error> {
        let now = task_clock::now();
        let since = *self.unresponsive_since.get_or_insert(now);
        if now - since >= UNRESPONSIVE_TIME {
            let seconds = UNRESPONSIVE_TIME.as_secs();
            return Err(Error::Fatal(format!("the server has been unresponsive for {seconds} s: {cause}")));
        }
        Ok(())
    }

    /// Checks the copy's history, and stores the facts that must survive a crash in the next step.
    fn prepare(&mut self, step: Step, directive: &Directive) -> Result<(), Error> {
        self.note_delay(directive.delay())?;

        let (_, data) = self.dir.state();
        let has_left_recovery = self.backend.has_left_recovery();
        match self.note(|notes| notes.begin(step, directive, data, has_left_recovery))? {
            Verdict::Proceed => Ok(()),
            Verdict::ChooseAgain => Err(Error::Pending("the data must be copied again".to_owned())),
            Verdict::Exit => Err(Error::Fatal("the standby was promoted outside Muster".to_owned())),
        }
    }

    /// Returns the response of [`Step::Detach`], or the position of [`Step::Barrier`].
    async fn perform(&mut self, step: Step, directive: &Directive) -> Result<Option<Position>, Error> {
        self.dir.consider_accepted_loss(directive);
        self.prepare(step, directive)?;

        match step {
            Step::Create => {
                let incoming = self.dir.incoming().await?;
                self.backend.create(directive, &incoming).await?;
                self.dir.install().await?;
                self.dir.claim(self.backend.identity().await, false)?;
            }
            Step::Adopt => {
                self.backend.adopt(directive).await?;
                self.dir.claim(self.backend.identity().await, false)?;
                log_line("adopted the existing data");
            }
            Step::Start => self.backend.start(directive).await?,
            Step::Detach => {
                let response = self.backend.detach(directive).await?;
                self.dir.verify()?;
                self.distrust(response.doubt)?;
                self.note(|notes| notes.check_response(response.position))?;
                return Ok(Some(response.position));
            }
            Step::Rewind | Step::Copy => {
                let rewinds = step == Step::Rewind && B::CAN_REWIND;
                self.resync(rewinds, directive).await?;
                self.old_directories = self.dir.old_directories().len();
            }
            Step::Follow => {
                self.backend.follow(directive).await?;
                let (member, address) = directive.upstream().unwrap_or_default();
                log_line(format_args!(
                    "following instance {member} at {address} on timeline {}",
                    directive.timeline
                ));
            }
            Step::Promote => {
                self.backend.promote(directive).await?;
                log_line(format_args!("promoted to timeline {}", directive.timeline));
            }
            Step::Barrier => return self.backend.barrier(directive).await.map(Some),
            Step::Upgrade | Step::Exit => {
                return Err(Error::Fatal("this instance is no longer the primary".to_owned()));
            }
        }

        self.dir.note(|notes| notes.finish(step, directive))?;
        Ok(None)
    }

    /// Until the data is marked as partial it is untouched, and still counts in an election.
    async fn resync(&mut self, rewinds: bool, directive: &Directive) -> Result<(), Error> {
        self.backend.stop().await;
        self.backend.prepare_resync(directive).await?;
        if rewinds { self.rewind(directive).await } else { self.copy(directive).await }
    }

    async fn rewind(&mut self, directive: &Directive) -> Result<(), Error> {
        log_line("the data has diverged from the primary's; rewinding it");
        self.progress.send_replace(Some("keeping a copy of the diverged data".to_owned()));
        self.dir.verify()?;
        self.dir.keep_copy().await?;

        // P7: a rewind changes the data in place, so the new copy number is stored first.
        self.progress.send_replace(Some("rewinding".to_owned()));
        self.dir.claim(self.backend.identity().await, true)?;
        self.backend.rewind(directive).await
    }

    async fn copy(&mut self, directive: &Directive) -> Result<(), Error> {
        log_line("copying the primary's data");
        self.dir.make_room().await?;
        let incoming = self.dir.incoming().await?;
        if let Err(error) = self.backend.copy(directive, &incoming, &self.progress).await {
            self.dir.discard_incoming().await;
            return Err(error);
        }

        self.dir.install().await?;
        self.dir.claim(self.backend.identity().await, true)?;
        self.dir.prune(0).await
    }

    async fn measure(&mut self) -> Result<(), Error> {
        if !self.instance.is_server_running() {
            return Ok(());
        }
        self.dir.verify()?;
        self.note_delay(self.instance.directive().delay())?;

        let activity = self.instance.report.activity;
        let observation = match self.backend.observe(self.instance.directive(), activity).await {
            Ok(observation) => observation,
            Err(Error::Pending(message)) => {
                self.instance.observe(Sample::default());
                self.instance.report.message = Some(message);
                return Ok(());
            }
            Err(Error::Full(problem)) => {
                self.instance.observe(Sample::default());
                // A server that has stopped responding fills up with waiting clients.
                if self.unresponsive_since.is_some() {
                    self.note_unresponsive(&problem)?;
                }
                self.instance.report.problem = Some(problem);
                return Ok(());
            }
            Err(Error::Failed(problem)) => {
                self.instance.observe(Sample::default());
                self.note_unresponsive(&problem)?;
                self.instance.report.problem = Some(format!("the server does not respond: {problem}"));
                return Ok(());
            }
            Err(error) => return Err(error),
        };
        self.distrust(observation.doubt)?;

        // Copied or rewound data is known to be consistent once its server streams.
        let (_, data) = self.dir.state();
        if observation.sample.is_streaming && data == Data::Partial && activity != Activity::Starting {
            self.dir.complete()?;
        }
        if self.old_directories > 0 && task_clock::now() >= self.urgent_until {
            self.old_directories = self.dir.old_directories().len();
        }

        self.unresponsive_since = None;
        self.instance.observe(observation.sample);
        self.instance.report.message = observation.message;
        self.instance.report.problem = observation.problem;
        Ok(())
    }
}

fn is_new_role(old: &Directive, new: &Directive) -> bool {
    old.timeline != new.timeline
        || discriminant(&old.order) != discriminant(&new.order)
        || old.reinit != new.reinit
}
