//! The runner's loop: performs the steps that the core decides, and measures the server in between.

use std::mem::discriminant;
use std::time::Duration;

use muster_base::clock;
use muster_core::promotion::instance::{Instance, Sample, Step};
use muster_core::promotion::{Activity, Data, Directive, Order, Position, Report};
use nix::sys::signal::Signal;
use tokio::net::UnixListener;
use tokio::signal::unix::{SignalKind, signal};
use tokio::sync::watch;
use tokio::time::{Instant, sleep, sleep_until};

use super::backend::{Backend, Error, Progress};
use super::channel::Endpoint;
use super::data_dir::{self, DataDir};
use super::{Config, say};

/// The time between two measurements.
const IDLE_INTERVAL: Duration = Duration::from_millis(500);
/// The same for a standby whose progress is awaited, and the pause before a pending step is resumed.
const URGENT_INTERVAL: Duration = Duration::from_millis(10);
/// The same for a primary whose standbys are connecting.
const PRIMARY_INTERVAL: Duration = Duration::from_millis(100);
/// How long the shorter intervals apply after a step or a new directive.
const URGENT_TIME: Duration = Duration::from_secs(3);
/// The pause after a failed step doubles from the first to the second of these.
const RETRY_PAUSES: (Duration, Duration) = (Duration::from_millis(250), Duration::from_secs(30));
/// The task exits if its server does not respond for this long, or a promotion takes this long.
const UNRESPONSIVE_TIME: Duration = Duration::from_secs(30);

struct Supervisor<B> {
    backend: B,
    dir: DataDir,
    instance: Instance,
    reports: watch::Sender<Report>,
    progress: Progress,
    urgent_until: Instant,
    /// The step that failed last, the time of its next attempt, and the pause before that.
    retry: Option<(Step, Instant, Duration)>,
    unresponsive_since: Option<Instant>,
    /// The number of directories with old data.
    old_directories: usize,
}

type Directives = watch::Receiver<Option<Directive>>;

/// Runs until the task is told to stop.
pub(super) async fn run<B: Backend>(mut backend: B, config: &Config, keep: Option<u32>) -> Result<(), Error> {
    let fatal = |error| Error::Fatal(format!("cannot start: {error}"));
    let mut terminate = signal(SignalKind::terminate()).map_err(fatal)?;
    let mut hangup = signal(SignalKind::hangup()).map_err(fatal)?;
    let listener = UnixListener::bind(format!("\0{}", config.socket)).map_err(fatal)?;
    let run = data_dir::random()?;
    let (reports, progress) = (watch::Sender::new(Report { run, ..Report::default() }), Progress::new(None));
    let (sender, mut directives) = watch::channel(None);
    let endpoint = Endpoint {
        listener,
        agent_user: config.agent_user,
        directives: sender,
        reports: reports.subscribe(),
        progress: progress.subscribe(),
    };
    tokio::spawn(endpoint.serve());
    let dir = tokio::select! {
        dir = open(&mut backend, config, keep, &mut directives, &reports) => dir?,
        _ = terminate.recv() => return Ok(()),
    };
    let (copy, data) = dir.state();
    let mut supervisor = Supervisor {
        backend,
        old_directories: dir.old_directories().len(),
        dir,
        instance: Instance::new(run, copy, data),
        reports,
        progress,
        urgent_until: clock::monotonic(),
        retry: None,
        unresponsive_since: None,
    };
    directives.mark_changed();
    loop {
        tokio::select! {
            // An error leaves the server to the guard, which kills it at once: the next primary waits for that.
            result = supervisor.turn(&mut directives, &mut hangup) => result?,
            _ = terminate.recv() => break,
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
    let first = directives.wait_for(Option::is_some).await.ok().and_then(|directive| directive.clone());
    let set = first.ok_or_else(|| Error::Fatal("the socket for the agent has failed".to_owned()))?.set;
    loop {
        match DataDir::open(&config.data, B::ANCHOR, &set, backend.identity().await.as_deref(), keep) {
            Err(Error::Failed(problem)) => {
                if reports.borrow().problem.as_ref() != Some(&problem) {
                    say(&problem);
                    reports.send_modify(|report| report.problem = Some(problem));
                }
                sleep(Duration::from_secs(1)).await;
            }
            result => return result,
        }
    }
}

impl<B: Backend> Supervisor<B> {
    /// Performs one step, or waits and measures once.
    async fn turn(
        &mut self,
        directives: &mut Directives,
        hangup: &mut tokio::signal::unix::Signal,
    ) -> Result<(), Error> {
        self.take_directive(directives);
        self.backend.server().check()?;
        let now = clock::monotonic();
        let step = self.instance.next();
        let not_before = self.retry.filter(|(failed, ..)| step == Some(*failed)).map(|(_, at, _)| at);
        if let Some(step) = step.filter(|_| not_before.is_none_or(|at| at <= now)) {
            return self.attempt(step, directives).await;
        }
        self.publish();
        let wake = not_before.unwrap_or_else(|| now + self.interval(now));
        tokio::select! {
            error = self.backend.server().exited() => Err(error),
            _ = hangup.recv() => {
                self.backend.server().signal(Signal::SIGHUP);
                Ok(())
            }
            _ = directives.changed() => {
                directives.mark_changed();
                Ok(())
            }
            () = sleep_until(wake) => if step.is_none() { self.measure().await } else { Ok(()) },
        }
    }

    fn take_directive(&mut self, directives: &mut Directives) {
        if !directives.has_changed().unwrap_or(false) {
            return;
        }
        let Some(directive) = directives.borrow_and_update().clone() else { return };
        if is_new_role(self.instance.directive(), &directive) {
            (self.retry, self.instance.report.problem, self.instance.report.message) = (None, None, None);
        } else if self.instance.directive().settings != directive.settings {
            self.retry = None;
        }
        self.instance.direct(directive);
        self.urgent_until = clock::monotonic() + URGENT_TIME;
    }

    fn interval(&self, now: Instant) -> Duration {
        let report = &self.instance.report;
        let is_behind =
            self.instance.directive().barrier().is_some_and(|barrier| !report.has_reached(barrier));
        match report.activity {
            _ if now >= self.urgent_until => IDLE_INTERVAL,
            Activity::Connecting => URGENT_INTERVAL,
            Activity::Streaming if is_behind => URGENT_INTERVAL,
            Activity::Primary => PRIMARY_INTERVAL,
            _ => IDLE_INTERVAL,
        }
    }

    fn publish(&mut self) {
        let (copy, data) = self.dir.state();
        self.instance.set_data(copy, data);
        let mut report = self.instance.report.clone();
        if data == Data::Foreign && matches!(self.instance.directive().order, Order::Follow { .. }) {
            report.problem.get_or_insert_with(|| {
                "the data directory contains files that this service did not create or adopt; \
                 run 'musterctl service reinit' to set them aside and copy the primary's data"
                    .to_owned()
            });
        }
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

    async fn attempt(&mut self, step: Step, directives: &Directives) -> Result<(), Error> {
        let directive = self.instance.directive().clone();
        self.instance.begin(step);
        self.publish();
        let mut later = directives.clone();
        let is_long = matches!(step, Step::Copy | Step::Rewind | Step::Follow);
        let superseded = later
            .wait_for(|new| is_long && new.as_ref().is_some_and(|new| new.timeline > directive.timeline));
        let result = tokio::select! {
            result = self.perform(step, &directive) => result,
            _ = superseded => Err(Error::Pending("the primary has changed".to_owned())),
        };
        self.progress.send_replace(None);
        let (now, (copy, data)) = (clock::monotonic(), self.dir.state());
        self.instance.set_data(copy, data);
        self.urgent_until = now + URGENT_TIME;
        let is_pending = matches!(result, Err(Error::Pending(_)));
        let report = &mut self.instance.report;
        match result {
            Ok(position) => {
                (report.message, report.problem, self.retry, self.unresponsive_since) =
                    (None, None, None, None);
                self.instance.finish(step, &directive, position);
                self.publish();
                return Ok(());
            }
            Err(Error::Pending(message)) => {
                (report.message, report.problem) = (Some(message), None);
                self.retry = Some((step, now + URGENT_INTERVAL, Duration::ZERO));
            }
            Err(Error::Failed(problem)) if step != Step::Promote => {
                if report.problem.as_ref() != Some(&problem) {
                    say(&problem);
                }
                (report.message, report.problem) = (None, Some(problem));
                let before = self.retry.filter(|(failed, ..)| *failed == step).map(|(.., pause)| pause);
                // Clients may be waiting for these steps.
                let longest =
                    if matches!(step, Step::Detach | Step::Adopt) { IDLE_INTERVAL } else { RETRY_PAUSES.1 };
                let pause = (2 * before.unwrap_or_default()).clamp(RETRY_PAUSES.0, longest);
                self.retry = Some((step, now + pause, pause));
            }
            Err(error) => return Err(error),
        }
        // A primary that cannot finish a step must make way for another one. A barrier may wait for a long checkpoint.
        if step == Step::Promote || (step == Step::Barrier && !is_pending) {
            self.note_unresponsive("a change of its role has not finished")?;
        }
        Ok(())
    }

    fn note_unresponsive(&mut self, cause: &str) -> Result<(), Error> {
        let now = clock::monotonic();
        if now - *self.unresponsive_since.get_or_insert(now) >= UNRESPONSIVE_TIME {
            let seconds = UNRESPONSIVE_TIME.as_secs();
            return Err(Error::Fatal(format!("the server has been unresponsive for {seconds} s: {cause}")));
        }
        Ok(())
    }

    async fn perform(&mut self, step: Step, directive: &Directive) -> Result<Option<Position>, Error> {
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
                say("adopted the existing data");
            }
            Step::Start => self.backend.start(directive).await?,
            Step::Detach => {
                let position = self.backend.detach(directive).await?;
                self.dir.verify()?;
                return Ok(Some(position));
            }
            Step::Rewind | Step::Copy => {
                self.resync(step == Step::Rewind && B::CAN_REWIND, directive).await?;
                self.old_directories = self.dir.old_directories().len();
            }
            Step::Follow => {
                self.backend.follow(directive).await?;
                let (member, address) = directive.upstream().unwrap_or_default();
                say(format_args!(
                    "following instance {member} at {address} on timeline {}",
                    directive.timeline
                ));
            }
            Step::Promote => {
                self.backend.promote(directive).await?;
                say(format_args!("promoted to timeline {}", directive.timeline));
            }
            Step::Barrier => return self.backend.barrier(directive).await.map(Some),
            Step::Exit => return Err(Error::Fatal("this instance is no longer the primary".to_owned())),
        }
        Ok(None)
    }

    /// Until the data is marked as partial it is untouched, and still counts in an election.
    async fn resync(&mut self, rewinds: bool, directive: &Directive) -> Result<(), Error> {
        self.backend.stop().await;
        self.backend.prepare_resync(directive).await?;
        if rewinds {
            say("the data has diverged from the primary's; rewinding it");
            self.progress.send_replace(Some("keeping a copy of the diverged data".to_owned()));
            self.dir.verify()?;
            self.dir.keep_copy().await?;
            self.progress.send_replace(Some("rewinding".to_owned()));
            self.dir.claim(self.backend.identity().await, true)?;
            return self.backend.rewind(directive).await;
        }
        say("copying the primary's data");
        self.dir.prune(1).await?;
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
        let activity = self.instance.report.activity;
        let observation = match self.backend.observe(self.instance.directive(), activity).await {
            Ok(observation) => observation,
            Err(Error::Pending(message)) => {
                self.instance.observe(Sample::default());
                self.instance.report.message = Some(message);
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
        if observation.sample.is_streaming
            && self.dir.state().1 == Data::Partial
            && activity != Activity::Starting
        {
            self.dir.complete()?;
        }
        if self.old_directories > 0 && clock::monotonic() >= self.urgent_until {
            self.old_directories = self.dir.old_directories().len();
        }
        self.unresponsive_since = None;
        self.instance.observe(observation.sample);
        (self.instance.report.message, self.instance.report.problem) =
            (observation.message, observation.problem);
        Ok(())
    }
}

fn is_new_role(old: &Directive, new: &Directive) -> bool {
    (old.timeline, discriminant(&old.order), old.reinit)
        != (new.timeline, discriminant(&new.order), new.reinit)
}
