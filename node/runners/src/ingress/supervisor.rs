//! Keeps one HAProxy process with the wanted configuration running. A process is replaced only by one that already serves.

use std::collections::{BTreeMap, VecDeque};
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use muster_base::clock;
use muster_core::backoff::Backoff;
use muster_guard::protocol::EnvText;
use tokio::sync::watch;
use tokio::time::{Instant, sleep_until, timeout};

use super::directory::{self, Directory};
use super::haproxy::{self, Master, Process, Program};
use super::protocol::{Configuration, Report};
use super::sockets::Sockets;
use super::{STOP_TIME_MS, log};

/// The interval at which HAProxy's statistics are read, and the shortest pause after a failed load.
const TICK: Duration = Duration::from_secs(1);
/// The pause after a reload doubles with each retiring process from the first of these times to the second. Changes that arrive
/// during the pause share one reload.
const RELOAD_PAUSE: Backoff = Backoff::new(Duration::from_millis(100), Duration::from_secs(30));
/// After a load, the pause is at least this multiple of its duration, which limits the share of a core.
const LOAD_PAUSE_FACTOR: u32 = 2;
/// The most retiring processes. One more kills the oldest.
const MAX_RETIRING: usize = 16;
/// A process counts as hung after this long without a response, and this many attempts. The count protects a process whose
/// whole host was paused.
const HUNG_AFTER: (Duration, u32) = (Duration::from_secs(15), 5);
/// This many exits within this time are reported, and delay the next start.
const CRASH_LOOP: (usize, Duration) = (3, Duration::from_secs(60));

/// A configuration that HAProxy has accepted, without the certificates that it has rejected.
struct Accepted {
    configuration: Configuration,
    program: Program,
}

pub(super) struct Supervisor {
    id: String,
    wanted: watch::Receiver<Option<Arc<Configuration>>>,
    report: watch::Sender<Report>,
    /// The socket of the current process.
    runtime_api: watch::Sender<Option<PathBuf>>,
    sockets: Sockets,
    /// It outlives its process, so that a crash is repaired even while the wanted configuration is rejected.
    accepted: Option<Accepted>,
    current: Option<Process>,
    retiring: VecDeque<Master>,
    /// The certificates that this program has rejected, by name.
    rejected: BTreeMap<String, (Program, EnvText)>,
    failure: Option<String>,
    next_load: Instant,
    /// The start of the current process's silence, and the attempts since then.
    silence: Option<(Instant, u32)>,
    exits: VecDeque<Instant>,
}

impl Supervisor {
    pub fn new(
        id: String,
        wanted: watch::Receiver<Option<Arc<Configuration>>>,
        report: watch::Sender<Report>,
        runtime_api: watch::Sender<Option<PathBuf>>,
    ) -> Self {
        Self {
            id,
            wanted,
            report,
            runtime_api,
            sockets: Sockets::default(),
            accepted: None,
            current: None,
            retiring: VecDeque::new(),
            rejected: BTreeMap::new(),
            failure: None,
            next_load: clock::monotonic(),
            silence: None,
            exits: VecDeque::new(),
        }
    }

    pub async fn run(&mut self) {
        loop {
            self.retiring.retain_mut(|master| matches!(master.0.try_wait(), Ok(None)));
            // A master that is still starting can miss the signal.
            self.retiring.iter().for_each(Master::stop_softly);
            let wanted = self.wanted.borrow_and_update().clone();
            if let Some(wanted) = &wanted {
                self.converge(wanted).await;
            }
            let responses = self.observe().await;
            self.publish(responses);
            let now = clock::monotonic();
            let wake = if self.next_load > now { self.next_load.min(now + TICK) } else { now + TICK };
            tokio::select! {
                _ = self.wanted.changed() => {}
                () = sleep_until(wake) => {}
                Some(Ok(status)) = async { Some(self.current.as_mut()?.master.0.wait().await) } => {
                    log(format_args!("HAProxy has exited ({status})"));
                    self.lose_current();
                }
            }
        }
    }

    /// Lets the requests in progress end, for a limited time.
    pub async fn stop(mut self) {
        self.retiring.extend(self.current.take().map(Process::retire));
        self.sockets.keep_only(None);
        let exits = futures::future::join_all(self.retiring.iter_mut().map(|master| master.0.wait()));
        drop(timeout(Duration::from_millis(STOP_TIME_MS), exits).await);
    }

    async fn converge(&mut self, wanted: &Configuration) {
        let started = clock::monotonic();
        let program = Program::find(&wanted.program);
        let is_wanted =
            |it: &Accepted| it.configuration.digest == wanted.digest && Some(&it.program) == program.as_ref();
        if self.current.is_some() && self.accepted.as_ref().is_some_and(is_wanted) {
            self.failure = None;
            return;
        }
        if started < self.next_load {
            return;
        }

        let failure = self.load(wanted.clone()).await.err();
        if failure != self.failure
            && let Some(failure) = &failure
        {
            log(format_args!("the ingress {failure}"));
        }

        let previous = self
            .accepted
            .as_ref()
            .filter(|it| self.current.is_none() && it.configuration.digest != wanted.digest);
        if let Some(previous) = previous.map(|it| it.configuration.clone()) {
            self.load(previous).await.ok();
        }
        self.sockets.keep_only(self.current.as_ref().and(self.accepted.as_ref()).map(|it| &it.configuration));

        let pause = if failure.is_some() { TICK } else { reload_pause(self.retiring.len()) };
        let now = clock::monotonic();
        self.failure = failure;
        self.next_load = now + pause.max((now - started) * LOAD_PAUSE_FACTOR);
    }

    /// Starts a process with this configuration, and retires the current one. The error is a [`Report::failure`].
    async fn load(&mut self, mut configuration: Configuration) -> Result<(), String> {
        let name = configuration.program.clone();
        let program = Program::find(&name).ok_or_else(|| {
            format!(
                "cannot find the program {name}; install the package haproxy (version 2.6 or later), or set ingress.program \
                 in agent.toml"
            )
        })?;
        let cannot_run =
            |error| format!("cannot run {name}: {error}; see logs/ingress.log in the data directory");
        let environment = self.sockets.provide(&configuration)?;
        self.rejected.retain(|name, (by, pem)| {
            *by == program
                && configuration
                    .certificates
                    .iter()
                    .any(|it| it.name == *name && it.pem.as_ref() == Some(pem))
        });
        self.keep_previous_certificates(&mut configuration);
        // Each round removes or replaces one certificate.
        let directory = loop {
            self.keep_certificates_of_hosts(&mut configuration);
            let directory = Directory::create(&self.id, &configuration).map_err(|error| {
                format!(
                    "cannot write its files: {error}; check the space and the permissions of {}",
                    directory::PARENT
                )
            })?;
            let Some(output) = program.check(&directory, &environment).await.map_err(cannot_run)? else {
                break directory;
            };
            let alert = haproxy::first_alert(&output);
            let at_fault = directory::certificate_in(&output)
                .and_then(|index| configuration.certificates.get_mut(index));
            let Some((pem, certificate)) = at_fault.and_then(|it| Some((it.pem.take()?, it))) else {
                return Err(rejection(&name, &output));
            };
            log(format_args!("HAProxy rejects the certificate in secret {}: {alert}", certificate.name));
            if !self.rejected.contains_key(&certificate.name) {
                certificate.pem =
                    self.previous_pem(&certificate.name).filter(|previous| **previous != pem).cloned();
                self.rejected.insert(certificate.name.clone(), (program.clone(), pem));
            }
        };
        let process = program.start(directory, &environment).await.map_err(cannot_run)?;
        log(format_args!("HAProxy serves the routes of revision {}", configuration.revision));
        self.runtime_api.send_replace(Some(process.socket()));
        self.retiring.extend(self.current.replace(process).map(Process::retire));
        if self.retiring.len() > MAX_RETIRING {
            log(format_args!("killing the oldest of {} retiring HAProxy processes", self.retiring.len()));
            self.retiring.pop_front();
        }
        self.accepted = Some(Accepted { configuration, program });
        self.silence = None;
        Ok(())
    }

    /// Replaces each unusable or rejected certificate by the one that is served under its name.
    fn keep_previous_certificates(&self, configuration: &mut Configuration) {
        for certificate in &mut configuration.certificates {
            if certificate.pem.is_none() || self.rejected.contains_key(&certificate.name) {
                certificate.pem = self.previous_pem(&certificate.name).cloned();
            }
        }
    }

    /// Gives the hosts of a certificate that is still unusable the certificates that they have now, whatever their names.
    fn keep_certificates_of_hosts(&self, configuration: &mut Configuration) {
        let unusable = configuration.certificates.iter_mut().filter(|it| it.pem.is_none());
        let bare: std::collections::BTreeSet<String> =
            unusable.flat_map(|it| std::mem::take(&mut it.hosts)).collect();
        for previous in self.accepted.iter().flat_map(|it| &it.configuration.certificates) {
            let hosts: Vec<String> = previous.hosts.iter().filter(|it| bare.contains(*it)).cloned().collect();
            if !hosts.is_empty() && !self.rejected.contains_key(&previous.name) {
                configuration.certificates.push(super::protocol::Certificate { hosts, ..previous.clone() });
            }
        }
    }

    fn previous_pem(&self, name: &str) -> Option<&EnvText> {
        self.accepted.as_ref()?.configuration.certificates.iter().find(|it| it.name == name)?.pem.as_ref()
    }

    /// Reads the statistics of the current process, and kills it if it hangs.
    async fn observe(&mut self) -> Option<BTreeMap<String, [u64; 5]>> {
        let asked = clock::monotonic();
        let responses = self.current.as_ref()?.responses().await.ok();
        let (since, attempts) = self.silence.unwrap_or((asked, 0));
        self.silence = responses.is_none().then_some((since, attempts.saturating_add(1)));
        if responses.is_none() && asked - since >= HUNG_AFTER.0 && attempts >= HUNG_AFTER.1 {
            log(format_args!("killing HAProxy, because it does not respond"));
            self.lose_current();
        }
        responses
    }

    fn lose_current(&mut self) {
        let now = clock::monotonic();
        self.current = None;
        self.runtime_api.send_replace(None);
        self.exits.push_front(now);
        self.exits.truncate(CRASH_LOOP.0);
        self.next_load = if self.is_crash_looping() { now + TICK } else { now };
    }

    fn is_crash_looping(&self) -> bool {
        self.exits.get(CRASH_LOOP.0 - 1).is_some_and(|oldest| clock::monotonic() - *oldest < CRASH_LOOP.1)
    }

    fn publish(&self, responses: Option<BTreeMap<String, [u64; 5]>>) {
        // One missed response is usual on an overloaded host.
        let is_up = self.current.is_some() && self.silence.is_none_or(|(_, attempts)| attempts < 2);
        let loaded = match &self.accepted {
            Some(accepted) if is_up => Some(&accepted.configuration),
            Some(_) | None => None,
        };

        let crashes =
            || "keeps losing its HAProxy process; see logs/ingress.log in the data directory".to_owned();
        self.report.send_modify(|report| {
            report.loaded = loaded.map(|it| it.digest.clone());
            report.revision = loaded.map_or(0, |it| it.revision);
            report.failure = self.failure.clone().or_else(|| self.is_crash_looping().then(crashes));
            report.rejected = self.rejected.keys().cloned().collect();
            report.retiring_processes = self.retiring.len();
            if let Some(responses) = responses {
                report.responses = responses;
            }
        });
    }
}

/// Returns the [`Report::failure`] for the output of a failed check.
fn rejection(name: &str, output: &str) -> String {
    match haproxy::outdated_version(output) {
        Some(version) => format!(
            "cannot use {name}, because version {version} is too old; install HAProxy 2.6 or later, or set ingress.program in \
             agent.toml"
        ),
        // The message is the dynamic loader's, or the program has crashed.
        None if !output.contains("[ALERT]") => format!(
            "cannot start a new {name}; complete or repair the installation of that program and its libraries: {}",
            haproxy::first_alert(output)
        ),
        None => format!(
            "has a configuration that {name} rejects; it needs HAProxy 2.6 or later with TLS: {}",
            haproxy::first_alert(output)
        ),
    }
}

fn reload_pause(retiring: usize) -> Duration {
    RELOAD_PAUSE.doubled(u32::try_from(retiring).unwrap_or(u32::MAX))
}
