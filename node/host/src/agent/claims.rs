//! Follows the runners of this host's `claim` tasks: reports their problems, and records their repairs as events.

use std::collections::BTreeMap;
use std::io;
use std::sync::Arc;
use std::time::Duration;

use futures::future::BoxFuture;
use muster_base::submit::{Submit, SubmitError};
use muster_core::command::{ClaimRepair, Command, Role};
use muster_core::id::{ClusterId, Generation, NodeId, NodeName};
use muster_core::problem::{Problem, kind};
use muster_core::spec::ServiceSpec;
use muster_core::spec::driver::claim::HOST_ID;
use muster_core::state::State;
use muster_core::state::node::Node;
use muster_runners::claim::Report;
use muster_runners::replica::channel::Connection;
use muster_runners::socket_name::Socket;
use tokio::sync::watch;
use tokio_util::task::AbortOnDropHandle;

use super::{LocalInstance, Options};
use crate::driver::TaskId;

/// The pause between attempts to connect to a runner.
const CONNECT_PAUSE: Duration = Duration::from_millis(200);

/// A running `claim` task.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
struct Runner {
    id: TaskId,
    generation: Generation,
    pid: i32,
}

/// The handles that every link uses.
#[derive(Clone)]
struct Shared {
    cluster: ClusterId,
    node: NodeId,
    name: NodeName,
    submit: Arc<dyn Submit>,
    reports: watch::Sender<BTreeMap<Runner, Report>>,
}

/// Runs until the sender of the state or of the instance list is dropped.
pub(super) fn watch(
    options: &Options,
    mut state: watch::Receiver<Arc<State>>,
    mut local: watch::Receiver<Arc<Vec<LocalInstance>>>,
    submit: Arc<dyn Submit>,
) -> BoxFuture<'static, ()> {
    let (reports, mut changes) = watch::channel(BTreeMap::new());
    let shared = Shared {
        cluster: options.cluster,
        node: options.node,
        name: options.node_name.clone(),
        submit,
        reports,
    };
    let problems = options.problems.clone();
    Box::pin(async move {
        let mut links: BTreeMap<Runner, AbortOnDropHandle<()>> = BTreeMap::new();
        loop {
            let current = Arc::clone(&state.borrow_and_update());
            let running = runners(&current, &Arc::clone(&local.borrow_and_update()));
            links.retain(|runner, _| running.contains(runner));
            for runner in running {
                let link = shared.clone().follow(runner.clone());
                links.entry(runner).or_insert_with(|| AbortOnDropHandle::new(tokio::spawn(link)));
            }
            shared.reports.send_modify(|reports| reports.retain(|runner, _| links.contains_key(runner)));
            let mut all = unlisted(&current, shared.node);
            for (runner, report) in changes.borrow_and_update().iter() {
                all.extend(problems_of(&shared.name, &runner.id, report));
            }
            problems.set("claims", all);
            let topology = current.topology;
            drop(current);
            let is_open = tokio::select! {
                biased;
                is_open = async { state.wait_for(|state| state.topology != topology).await.is_ok() } => is_open,
                changed = local.changed() => changed.is_ok(),
                changed = changes.changed() => changed.is_ok(),
            };
            if !is_open {
                return;
            }
        }
    })
}

fn runners(state: &State, instances: &[LocalInstance]) -> Vec<Runner> {
    let of_instance = |instance: &LocalInstance| {
        let slot = &instance.slot;
        let generation = instance.generation;
        let placement = state.slots.get(slot)?.placement(generation)?;
        let tasks = &state.services.get(&slot.service)?.declaration_of(placement).tasks;
        let claims = tasks.iter().filter(|task| task.driver.as_claim().is_some());
        let running = claims.filter_map(|task| instance.pids.iter().find(|(name, _)| *name == task.name));
        let id = |task| TaskId { slot: slot.clone(), task };
        Some(
            running
                .map(|(task, pid)| Runner { id: id(task.clone()), generation, pid: *pid })
                .collect::<Vec<_>>(),
        )
    };
    instances.iter().filter_map(of_instance).flatten().collect()
}

fn problems_of(node: &NodeName, id: &TaskId, report: &Report) -> impl Iterator<Item = Problem> {
    let service = &id.slot.service;
    let logs = format!("see 'musterctl service logs {service} --task {}'", id.task);
    let failure = report.failure.as_ref().map(|reason| {
        Problem::new(kind::CLAIM, format!("the provider of {id} fails on {node}: {reason}; {logs}"))
    });
    let unclaimed = report.is_unclaimed.then(|| {
        Problem::new(
            kind::ADDRESS_UNCLAIMED,
            format!("the address of {id} is not known to point at {node}; {logs}"),
        )
    });
    failure.into_iter().chain(unclaimed).map(|problem| problem.of(service))
}

/// A problem for each claim that could be placed on this node, but whose `hosts` has no usable entry for it.
fn unlisted(state: &State, node: NodeId) -> Vec<Problem> {
    let Some(node) = state.nodes.get(&node).filter(|node| node.role != Role::Witness) else {
        return Vec::new();
    };
    let name = &node.name;
    let mut problems = Vec::new();
    for spec in state.services.values().filter(|service| service.wanted).map(|service| &service.spec) {
        let mut claims = spec.tasks.iter().filter_map(|task| task.driver.as_claim());
        if claims.any(|claim| !claim.hosts.is_empty() && !claim.hosts.contains_key(name))
            && spec.placement.require.iter().all(|required| required.holds(name.as_str(), &node.all_labels()))
        {
            let message = format!(
                "service {} can run on {name}, but claim.hosts has no entry for it; add one, or exclude the node with \
                 placement.require",
                spec.name
            );
            problems.push(Problem::new(kind::CLAIM, message).of(&spec.name));
        }
    }
    problems.extend(shared_private_address(state, node));
    problems
}

/// Finds two Elastic IPs that a failover could point at the same private address of this node, which holds only one.
fn shared_private_address(state: &State, node: &Node) -> Option<Problem> {
    let name = &node.name;
    let mut seen = Vec::<(&ServiceSpec, Option<&String>)>::new();
    let is_apart = |one: &ServiceSpec, other: &ServiceSpec| one.placement.apart.contains(&other.name);
    for spec in state.services.values().filter(|service| service.wanted).map(|service| &*service.spec) {
        let claims = spec.tasks.iter().filter_map(|task| task.driver.as_claim());
        for claim in
            claims.filter(|claim| claim.provider() == "aws-eip" && !claim.secrets.contains_key(HOST_ID))
        {
            if !spec.placement.require.iter().all(|it| it.holds(name.as_str(), &node.all_labels())) {
                continue;
            }
            let target = claim.hosts.get(name).or_else(|| claim.env().get(HOST_ID));
            let rival = seen
                .iter()
                .find(|(other, its)| *its == target && !is_apart(spec, other) && !is_apart(other, spec));
            if let Some((other, _)) = rival {
                let message = format!(
                    "Elastic IPs of {} and {} would share a private address on {name}, which holds only one; give each its own \
                     in claim.hosts, or use placement.apart",
                    other.name, spec.name
                );
                return Some(Problem::new(kind::CLAIM, message).of(&spec.name));
            }
            seen.push((spec, target));
        }
    }
    None
}

impl Shared {
    async fn follow(self, runner: Runner) {
        // Kept across connections, so that a lost acknowledgement does not repeat an event.
        let mut recorded = 0;
        loop {
            let Err(error) = self.exchange(&runner, &mut recorded).await;
            tracing::debug!(task = %runner.id, "no connection to the runner of a claim: {error}");
            tokio::time::sleep(CONNECT_PAUSE).await;
        }
    }

    async fn exchange(&self, runner: &Runner, recorded: &mut u64) -> io::Result<std::convert::Infallible> {
        let Runner { id, generation, pid } = runner;
        let socket = Socket::Claim.name(self.cluster, self.name.as_str(), id, *generation);
        let mut connection = Connection::open(&socket, *pid).await?;
        loop {
            let report: Report = connection.receive().await?;
            let repairs = report.repairs;
            let acknowledged = report.recorded;
            self.reports.send_if_modified(|all| all.insert(runner.clone(), report.clone()) != Some(report));
            if repairs > acknowledged.max(*recorded) {
                let slot = id.slot.clone();
                let task = id.task.clone();
                let repair = ClaimRepair { node: self.node, slot, generation: *generation, task };
                match self.submit.submit(Command::ClaimRepaired(repair)).await {
                    // Repairs that were made while no agent could record them become one event.
                    Ok(_) | Err(SubmitError::Refused(_)) => *recorded = repairs,
                    // The next report causes another attempt.
                    Err(SubmitError::Unavailable(_)) => {}
                }
            }
            if *recorded > acknowledged {
                connection.send(&*recorded).await?;
            }
        }
    }
}
