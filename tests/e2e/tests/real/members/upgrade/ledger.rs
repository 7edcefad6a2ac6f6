//! Write load. Every write has its own key, so a later write cannot hide the loss of an earlier one.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use muster_harness::api::is_final;
use muster_harness::client::Repeated;
use muster_harness::{Api, Cluster, HarnessError, wait};
use muster_proto::v1;
use muster_test_support::PATIENCE;
use tonic::Status;

use crate::stage::TestResult;

/// The writes are annotations of stopped services, and a service has at most 64 annotations.
const WRITES_PER_SERVICE: usize = 60;
const PAUSE: Duration = Duration::from_millis(10);
const CALL_TIMEOUT: Duration = Duration::from_secs(2);
/// How long the cluster may take to acknowledge the writes of one stage.
const PROGRESS_TIMEOUT: Duration = Duration::from_secs(120);

#[derive(Default)]
struct Outcomes {
    /// The numbers of the writes that were acknowledged.
    acknowledged: Vec<usize>,
    /// Writes that reached no agent or no leader. They may or may not have been applied.
    unanswered: usize,
    /// The first refusal. No valid write may be refused.
    refusal: Option<String>,
}

/// A thread that writes through all agents in turn until it is dropped.
pub struct Ledger {
    outcomes: Arc<Mutex<Outcomes>>,
    _thread: Repeated,
}

impl Ledger {
    pub fn start(cluster: &Cluster) -> Result<Self, HarnessError> {
        let (api, outcomes) = (cluster.second_api()?, Arc::new(Mutex::new(Outcomes::default())));
        let shared = Arc::clone(&outcomes);
        let (mut number, mut declared) = (0, 0);
        let thread = Repeated::with_pause(&cluster.network().switch(), PAUSE, move || {
            let result = if number / WRITES_PER_SERVICE == declared {
                declare(&api, number).map(|()| declared += 1)
            } else {
                let written = write(&api, number).map(|()| lock(&shared).acknowledged.push(number));
                number += 1;
                written
            };
            match result {
                Ok(()) => {}
                Err(HarnessError::Refused { status, .. }) if !is_final(&status) => {
                    lock(&shared).unanswered += 1
                }
                Err(error) => drop(lock(&shared).refusal.get_or_insert(error.to_string())),
            }
        });
        Ok(Self { outcomes, _thread: thread })
    }

    /// Waits for this many more acknowledged writes.
    pub fn advance(&self, writes: usize) -> TestResult {
        let target = lock(&self.outcomes).acknowledged.len() + writes;
        wait::try_until(PROGRESS_TIMEOUT, &format!("{target} acknowledged writes"), || {
            let outcomes = lock(&self.outcomes);
            if let Some(refusal) = &outcomes.refusal {
                return Err(HarnessError::broken(format!("a write was refused: {refusal}")));
            }
            let count = outcomes.acknowledged.len();
            Ok(if count >= target { Ok(()) } else { Err(format!("there are {count}")) })
        })
    }

    /// Checks that a linearizable read, and the replica of each of the first `voters` hosts, contain every write that
    /// has been acknowledged so far.
    pub fn verify(&self, api: &Api, voters: usize) -> TestResult {
        let acknowledged = lock(&self.outcomes).acknowledged.clone();
        for agent in 0..voters {
            for stale in [false, true] {
                let condition = format!("all writes to be readable through n{} (stale: {stale})", agent + 1);
                wait::try_until(PATIENCE, &condition, || match missing(api, agent, stale, &acknowledged) {
                    Ok(lost) if lost.is_empty() => Ok(Ok(())),
                    Ok(lost) if stale => Ok(Err(format!("the replica lacks {lost:?}"))),
                    Ok(lost) => Err(HarnessError::safety(format!("acknowledged writes are lost: {lost:?}"))),
                    Err(status) if is_final(&status) => Err(refused("service list", status)),
                    Err(status) => Ok(Err(status.message().to_owned())),
                })?;
            }
        }
        Ok(())
    }

    pub fn summary(&self) -> String {
        let outcomes = lock(&self.outcomes);
        format!("{} writes acknowledged, {} unanswered", outcomes.acknowledged.len(), outcomes.unanswered)
    }
}

fn lock(outcomes: &Mutex<Outcomes>) -> MutexGuard<'_, Outcomes> {
    outcomes.lock().unwrap_or_else(PoisonError::into_inner)
}

fn refused(call: &'static str, status: Status) -> HarnessError {
    HarnessError::Refused { call, status: Box::new(status) }
}

/// The service, key and value of a write.
fn entry(number: usize) -> (String, String, String) {
    (format!("ledger-{}", number / WRITES_PER_SERVICE), format!("write{number}"), number.to_string())
}

/// Applies and stops the service of a write. It matches no host, so it never runs.
fn declare(api: &Api, number: usize) -> TestResult {
    let (service, ..) = entry(number);
    api.apply(&format!(
        "[[service]]\nname = {service:?}\n[service.placement]\nrequire = [\"zone == none\"]\n\
         [[service.task]]\nname = \"idle\"\n[service.task.exec]\ncommand = [\"/bin/true\"]\n"
    ))?;
    api.act_on_service(&service, v1::act_on_service_request::Act::Wanted(false))
}

fn write(api: &Api, number: usize) -> TestResult {
    let (service, key, value) = entry(number);
    let request = v1::AnnotateRequest { request: None, service, key, value: Some(value) };
    let written = api.ask_agent(number % api.agents(), CALL_TIMEOUT, |mut client| async move {
        client.annotate(request).await
    });
    written.map(drop).map_err(|status| refused("annotate", status))
}

/// Returns those of the `expected` writes that an agent does not return.
fn missing(api: &Api, agent: usize, stale: bool, expected: &[usize]) -> Result<Vec<usize>, Status> {
    let request = v1::ListServicesRequest { stale, ..Default::default() };
    let reply =
        api.ask_agent(agent, PATIENCE, |mut client| async move { client.list_services(request).await })?;
    let found: BTreeMap<_, _> = reply.services.into_iter().flat_map(|service| service.annotations).collect();
    let is_missing = |number: &usize| {
        let (_service, key, value) = entry(*number);
        found.get(&key) != Some(&value)
    };
    Ok(expected.iter().copied().filter(is_missing).collect())
}
