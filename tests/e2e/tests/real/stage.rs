//! Runs each case either on its own hosts, or on one of two shared clusters that are reused while they stay healthy.
//!
//! Cases with their own hosts run concurrently, because they mostly wait. Cases on the first shared cluster check times in
//! milliseconds, so nothing else runs during them. The second shared cluster takes the cases that assert no time limit; see
//! [`Stage::untimed`].

use std::collections::BTreeMap;
use std::path::Path;
use std::sync::mpsc::{RecvTimeoutError, SyncSender, sync_channel};
use std::sync::{Arc, Mutex, PoisonError, RwLock};
use std::time::Duration;

use libtest_mimic::{Completion, Failed, Trial};
use muster_harness::wait::{self, Moment, millis};
use muster_harness::{Cluster, HarnessError, processes};
use muster_test_support::length;
use nix::unistd::Pid;

/// Lines of each log that a failed case shows.
const LOG_LINES: usize = 40;
/// The separator between the logs of a failed case and its reason.
const REASON: &str = "--- why it failed\n";
/// The number of hosts in a shared cluster.
const HOSTS: usize = 3;
/// A case that runs for this long has hung.
const HUNG_AFTER: Duration = Duration::from_secs(600);
/// The same in the long form, in which cases repeat their faults.
const LONG_FORM_HUNG_AFTER: Duration = Duration::from_secs(3600);

/// The kind of the cases that run concurrently.
const BESIDE: &str = "beside";
/// The kind of the cases that assert no time limit. The filter `[untimed]` selects them.
const UNTIMED: &str = "untimed";

/// The timing profile of timed cases, which is Muster's default.
const TIMED_PROFILE: &str = "lan";
/// The timing profile of untimed cases. With its longer lease and election timeouts, a busy machine causes no failover.
const UNTIMED_PROFILE: &str = "cloud";

/// The result of a case.
pub type TestResult = Result<(), HarnessError>;

/// A case on the first shared cluster takes this lock for writing, and all others for reading. It is taken before a cluster's
/// lock.
static MACHINE: RwLock<()> = RwLock::new(());

/// The shared clusters, each of which is started by the first case that needs it.
#[derive(Clone)]
pub struct Stage {
    first: Arc<Mutex<Option<Cluster>>>,
    second: Arc<Mutex<Option<Cluster>>>,
    /// The names of the cases that use `second`.
    on_second: Arc<Mutex<Vec<String>>>,
    is_untimed: bool,
    skip_reason: Option<String>,
    /// The name and the reason of each failed case.
    reasons: Arc<Mutex<Vec<String>>>,
}

impl Stage {
    pub fn new(skip_reason: Option<String>) -> Self {
        Self {
            first: Arc::default(),
            second: Arc::default(),
            on_second: Arc::default(),
            is_untimed: false,
            skip_reason,
            reasons: Arc::default(),
        }
    }

    /// A stage for cases that assert no time limit and use nothing outside their hosts' namespaces. They may run alongside other
    /// test programs.
    pub fn untimed(&self) -> Self {
        Self { is_untimed: true, ..self.clone() }
    }

    /// A stage for cases that need these programs on the machine.
    pub fn needing(&self, programs: &[&str]) -> Self {
        let missing = programs.iter().find(|program| !Path::new(program).exists());
        let missing = missing.map(|program| format!("{program} is missing"));
        Self { skip_reason: self.skip_reason.clone().or(missing), ..self.clone() }
    }

    /// A case on a shared cluster. It must leave the cluster healthy; after a failure, the next case gets a new one.
    pub fn shared(&self, name: &str, case: fn(&mut Cluster) -> TestResult) -> Trial {
        let (first, second, called) = (Arc::clone(&self.first), Arc::clone(&self.second), name.to_owned());
        if self.is_untimed {
            self.on_second.lock().unwrap_or_else(PoisonError::into_inner).push(name.to_owned());
            let trial = self.trial(name, move || {
                let _others = MACHINE.read().unwrap_or_else(PoisonError::into_inner);
                play_shared(&called, &second, UNTIMED_PROFILE, case)
            });
            return trial.with_kind(UNTIMED);
        }
        self.trial(name, move || {
            let _exclusive = MACHINE.write().unwrap_or_else(PoisonError::into_inner);
            stop(&second);
            play_shared(&called, &first, TIMED_PROFILE, case)
        })
    }

    /// A case on its own hosts, which have neither joined nor started. It need not leave them healthy.
    pub fn own(&self, name: &str, hosts: usize, case: fn(&mut Cluster) -> TestResult) -> Trial {
        self.beside(name, self.on_new_hosts(hosts, case))
    }

    /// Like [`Stage::own`], but no other case runs at the same time. Every case that checks a failover time needs this or
    /// [`Stage::shared`]: the limit leaves 100 ms, and on two CPUs the agents of other cases can use that up.
    pub fn own_serial(&self, name: &str, hosts: usize, case: fn(&mut Cluster) -> TestResult) -> Trial {
        self.serial(name, self.on_new_hosts(hosts, case))
    }

    /// Like [`Stage::alone`], but no other case runs at the same time.
    pub fn alone_serial(&self, name: &str, case: fn() -> TestResult) -> Trial {
        self.serial(name, move || case().map_err(|error| error.to_string()))
    }

    fn serial(&self, name: &str, case: impl FnMut() -> Result<(), String> + Send + 'static) -> Trial {
        let (called, second) = (name.to_owned(), Arc::clone(&self.second));
        self.trial(name, move || {
            let _machine = MACHINE.write().unwrap_or_else(PoisonError::into_inner);
            stop(&second);
            timed(&called, case)
        })
    }

    fn on_new_hosts(
        &self,
        hosts: usize,
        case: fn(&mut Cluster) -> TestResult,
    ) -> impl FnMut() -> Result<(), String> + use<> {
        let profile = if self.is_untimed { UNTIMED_PROFILE } else { TIMED_PROFILE };
        move || {
            let mut cluster = prepare(hosts, profile)?;
            case(&mut cluster).map_err(|error| explain(&error, &cluster))
        }
    }

    /// A case without a cluster of the harness.
    pub fn alone(&self, name: &str, case: fn() -> TestResult) -> Trial {
        self.beside(name, move || case().map_err(|error| error.to_string()))
    }

    fn beside(&self, name: &str, case: impl FnMut() -> Result<(), String> + Send + 'static) -> Trial {
        let called = name.to_owned();
        let trial = self.trial(name, move || {
            let _others = MACHINE.read().unwrap_or_else(PoisonError::into_inner);
            timed(&called, case)
        });
        trial.with_kind(if self.is_untimed { UNTIMED } else { BESIDE })
    }

    fn trial(&self, name: &str, case: impl FnOnce() -> Result<(), Failed> + Send + 'static) -> Trial {
        let (skip_reason, reasons, called) =
            (self.skip_reason.clone(), Arc::clone(&self.reasons), name.to_owned());
        Trial::ignorable_test(name, move || {
            if let Some(skip_reason) = skip_reason {
                muster_test_support::skip(&skip_reason)?;
                return Ok(Completion::ignored_with(skip_reason));
            }
            let skip = muster_test_support::noting_skip(case).inspect_err(|failed| {
                let message = failed.message().unwrap_or_default();
                let reason = message.rsplit_once(REASON).map_or(message, |(_logs, reason)| reason);
                reasons.lock().unwrap_or_else(PoisonError::into_inner).push(format!("{called}: {reason}"));
            })?;
            Ok(skip.map_or(Completion::Completed, Completion::ignored_with))
        })
    }

    /// Returns the cases in the order in which they start: timed cases with hosts of their own, untimed cases, and then the
    /// cases on the first shared cluster.
    ///
    /// Cases on the second shared cluster alternate with the other untimed cases. In a row, they would occupy all threads
    /// while only one of them runs.
    pub fn order(&self, trials: Vec<Trial>) -> Vec<Trial> {
        let on_second = self.on_second.lock().unwrap_or_else(PoisonError::into_inner);
        let mut counts = BTreeMap::new();
        let mut ranked = Vec::from_iter(trials.into_iter().map(|trial| {
            let phase = (trial.kind() != BESIDE, trial.kind() != UNTIMED);
            let is_on_second = on_second.iter().any(|name| name == trial.name());
            let position = *counts.entry((phase, is_on_second)).and_modify(|count| *count += 1).or_insert(0);
            ((phase, position), trial)
        }));
        ranked.sort_by_key(|(rank, _)| *rank);
        ranked.into_iter().map(|(_, trial)| trial).collect()
    }

    /// Stops the shared clusters, and repeats the reasons of all failures, because each case's logs bury the previous reason.
    pub fn close(&self) {
        stop(&self.first);
        stop(&self.second);
        for reason in self.reasons.lock().unwrap_or_else(PoisonError::into_inner).iter() {
            println!("FAILED {reason}\n");
        }
    }
}

fn prepare(hosts: usize, profile: &str) -> Result<Cluster, String> {
    Cluster::prepare(hosts)
        .and_then(|cluster| cluster.with_profile(profile))
        .map_err(|error| error.to_string())
}

fn stop(shared: &Mutex<Option<Cluster>>) {
    drop(shared.lock().unwrap_or_else(PoisonError::into_inner).take());
}

fn play_shared(
    name: &str,
    shared: &Mutex<Option<Cluster>>,
    profile: &str,
    case: fn(&mut Cluster) -> TestResult,
) -> Result<(), Failed> {
    let mut shared = shared.lock().unwrap_or_else(PoisonError::into_inner);
    timed(name, || {
        let mut cluster = match shared.take() {
            Some(cluster) => cluster,
            None => {
                let mut cluster = prepare(HOSTS, profile)?;
                cluster.form().map_err(|error| error.to_string())?;
                cluster
            }
        };
        play(&mut cluster, case)?;
        *shared = Some(cluster);
        Ok(())
    })
}

/// Runs a case, repeats it if it failed after a stall of the machine, and prints its duration.
fn timed(name: &str, case: impl FnMut() -> Result<(), String>) -> Result<(), Failed> {
    let (start, _watched) = (Moment::now(), exit_if_hung(name));
    muster_test_support::repeat_after_stall(name, case)?;
    println!("    {name} took {:.1} s", millis(start.elapsed()) / 1000.0);
    Ok(())
}

/// Ends this program, and with it all hosts, unless the result is dropped in time. A blocked thread cannot be cancelled.
fn exit_if_hung(name: &str) -> SyncSender<()> {
    let limit = if length::is_long() { LONG_FORM_HUNG_AFTER } else { HUNG_AFTER };
    let (name, (watched, finished)) = (name.to_owned(), sync_channel(0));
    std::thread::spawn(move || {
        if finished.recv_timeout(limit) == Err(RecvTimeoutError::Timeout) {
            eprintln!("\nFAILED: {name} has hung");
            // Reading the command line of a blocked process can block too.
            let tree = std::thread::spawn(|| eprintln!("{}", processes::describe_tree(Pid::this())));
            wait::join_or_report(tree, "the list of processes");
            std::process::exit(1);
        }
    });
    watched
}

fn play(cluster: &mut Cluster, case: fn(&mut Cluster) -> TestResult) -> Result<(), String> {
    let result = case(cluster).and_then(|()| cluster.wait_until_healthy());
    result.map_err(|error| explain(&error, cluster))
}

/// The reason comes last, where it is seen without scrolling.
fn explain(error: &HarnessError, cluster: &Cluster) -> String {
    let overlap = check_no_overlap(cluster).err().map(|error| {
        format!(
            "
the stamps also show: {error}"
        )
    });
    format!("{}{REASON}{error}{}", cluster.logs(LOG_LINES), overlap.unwrap_or_default())
}

/// Checks the stamps of all exclusive services. A failed case has not reached its own check, and must not be repeated if
/// that check would have failed.
fn check_no_overlap(cluster: &Cluster) -> TestResult {
    let status = cluster.hosts().iter().find_map(|host| cluster.api().stale_status(host.name()).ok());
    let status =
        status.ok_or_else(|| HarnessError::safety("no agent responds, so the stamps cannot be checked"))?;
    let mut exclusive = status.services.iter().filter(|service| service.mode == "exclusive");
    exclusive.try_for_each(|service| cluster.stamps().check_no_overlap(&service.name))
}
