//! Where cases are played: a cluster that is handed from case to case while it stays whole, or hosts of their own.
//!
//! Those of their own are played beside each other: they mostly wait. What happens to the shared cluster is judged in
//! milliseconds, so nothing else goes on meanwhile.

use std::path::Path;
use std::sync::{Arc, Mutex, PoisonError, RwLock};

use libtest_mimic::{Completion, Failed, Trial};
use muster_harness::wait::{Moment, millis};
use muster_harness::{Cluster, HarnessError};

/// Lines of each log that a failed case shows.
const LOG_LINES: usize = 40;
/// What stands between the logs of a failed case and its reason.
const REASON: &str = "--- why it failed\n";
/// Hosts of the shared cluster.
const HOSTS: usize = 3;

/// The kind of the cases that are played beside each other.
pub const BESIDE: &str = "beside";

/// What a case returns.
pub type Played = Result<(), HarnessError>;

/// Written by whoever plays on the shared cluster, and read by the others.
static MACHINE: RwLock<()> = RwLock::new(());

/// The shared cluster, if one is there.
#[derive(Clone)]
pub struct Stage {
    shared: Arc<Mutex<Option<Cluster>>>,
    obstacle: Option<String>,
    /// Of the cases that failed, each with its name.
    reasons: Arc<Mutex<Vec<String>>>,
}

impl Stage {
    pub fn new(obstacle: Option<String>) -> Self {
        Self { shared: Arc::default(), obstacle, reasons: Arc::default() }
    }

    /// The same for cases that need these programs of the machine.
    pub fn needing(&self, programs: &[&str]) -> Self {
        let missing = programs.iter().find(|program| !Path::new(program).exists());
        let missing = missing.map(|program| format!("{program} is missing"));
        Self { obstacle: self.obstacle.clone().or(missing), ..self.clone() }
    }

    /// A case on the shared cluster. It must leave it whole; one that fails takes it along.
    pub fn shared(&self, name: &str, case: fn(&mut Cluster) -> Played) -> Trial {
        let (shared, called) = (Arc::clone(&self.shared), name.to_owned());
        self.trial(name, move || {
            let _nobody = MACHINE.write().unwrap_or_else(PoisonError::into_inner);
            let mut shared = shared.lock().unwrap_or_else(PoisonError::into_inner);
            timed(&called, || {
                let mut cluster = match shared.take() {
                    Some(cluster) => cluster,
                    None => Cluster::start(HOSTS)?,
                };
                play(&mut cluster, case)?;
                *shared = Some(cluster);
                Ok(())
            })
        })
    }

    /// A case on hosts of its own that have neither joined nor started; it need not leave them whole.
    pub fn own(&self, name: &str, hosts: usize, case: fn(&mut Cluster) -> Played) -> Trial {
        self.beside(name, move || {
            let mut cluster = Cluster::prepare(hosts)?;
            case(&mut cluster).map_err(|error| explain(&error, &cluster))
        })
    }

    /// A case without a cluster of the harness.
    pub fn alone(&self, name: &str, case: fn() -> Played) -> Trial {
        self.beside(name, move || case().map_err(|error| error.to_string().into()))
    }

    fn beside(&self, name: &str, case: impl FnOnce() -> Result<(), Failed> + Send + 'static) -> Trial {
        let called = name.to_owned();
        let trial = self.trial(name, move || {
            let _others = MACHINE.read().unwrap_or_else(PoisonError::into_inner);
            timed(&called, case)
        });
        trial.with_kind(BESIDE)
    }

    fn trial(&self, name: &str, case: impl FnOnce() -> Result<(), Failed> + Send + 'static) -> Trial {
        let (obstacle, reasons, called) = (self.obstacle.clone(), Arc::clone(&self.reasons), name.to_owned());
        Trial::ignorable_test(name, move || {
            if let Some(obstacle) = obstacle {
                muster_test_support::skip(&obstacle)?;
                return Ok(Completion::ignored_with(obstacle));
            }
            case().inspect_err(|failed| {
                let told = failed.message().unwrap_or_default();
                let reason = told.rsplit_once(REASON).map_or(told, |(_logs, reason)| reason);
                reasons.lock().unwrap_or_else(PoisonError::into_inner).push(format!("{called}: {reason}"));
            })?;
            Ok(Completion::Completed)
        })
    }

    /// Ends the shared cluster, and says once more why cases failed: the logs of one hide the reason of the one before.
    pub fn close(&self) {
        drop(self.shared.lock().unwrap_or_else(PoisonError::into_inner).take());
        for reason in self.reasons.lock().unwrap_or_else(PoisonError::into_inner).iter() {
            println!("FAILED {reason}\n");
        }
    }
}

fn timed(name: &str, case: impl FnOnce() -> Result<(), Failed>) -> Result<(), Failed> {
    let start = Moment::now();
    case()?;
    println!("    {name} took {:.1} s", millis(start.elapsed()) / 1000.0);
    Ok(())
}

fn play(cluster: &mut Cluster, case: fn(&mut Cluster) -> Played) -> Result<(), Failed> {
    let played = case(cluster).and_then(|()| cluster.whole());
    played.map_err(|error| explain(&error, cluster))
}

/// The reason comes last, where it is seen without scrolling.
fn explain(error: &HarnessError, cluster: &Cluster) -> Failed {
    format!("{}{REASON}{error}", cluster.logs(LOG_LINES)).into()
}
