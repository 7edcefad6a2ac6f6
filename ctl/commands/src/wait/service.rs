//! Wait conditions for services.

mod dependencies;
pub mod output;

use std::collections::BTreeMap;
use std::time::Duration;

use muster_core::problem::kind;
use muster_proto::v1 as pb;
use muster_view::state::{HasState, InstanceState, ServiceState};
use tokio::time::Instant;

use super::{Verdict, draining, replication, rollout, volume};
use crate::failure::Failure;
use crate::run::find_service;

/// Waiting fails after a service has been unschedulable for this long. The scheduler retries within milliseconds, and a
/// recovering host returns within about a second.
const UNPLACED_FOR: Duration = Duration::from_secs(3);
/// Waiting fails at the first crash after a crash loop has lasted this long. Until then, a dependency may still come up.
const CRASHING_FOR: Duration = Duration::from_secs(25);

/// Waits for services to run.
pub struct Running {
    names: Vec<String>,
    /// Instances of a lower generation do not count.
    since: u64,
    /// The revision of the caller's spec.
    declared: Option<u64>,
    /// Whether the instances must also be healthy.
    healthy: bool,
    /// Whether a stopped service is acceptable, because only its spec was changed.
    may_be_stopped: bool,
    /// Whether to keep waiting for an unschedulable service: a node may join, or get a label.
    patient: bool,
    /// Whether surplus instances must have stopped.
    alone: bool,
    /// The services whose instances must have been healthy for `min_healthy`.
    min_healthy: Vec<String>,
    unplaced_since: Option<Instant>,
    /// The time since which each service has had a crash loop.
    looping_since: BTreeMap<String, Instant>,
}

impl Running {
    /// Waits for all instances of these services, with their current spec.
    pub fn new(names: Vec<String>) -> Self {
        Self {
            names,
            since: 0,
            declared: None,
            healthy: false,
            may_be_stopped: false,
            patient: false,
            alone: false,
            min_healthy: Vec::new(),
            unplaced_since: None,
            looping_since: BTreeMap::new(),
        }
    }

    /// Only instances placed at this revision or later.
    #[must_use]
    pub fn since(self, revision: u64) -> Self {
        Self { since: revision, ..self }
    }

    /// Requires the spec of this revision, and not an earlier one.
    #[must_use]
    pub fn declared(self, revision: u64) -> Self {
        Self { declared: Some(revision), ..self }
    }

    /// They must be healthy too.
    #[must_use]
    pub fn healthy(self) -> Self {
        Self { healthy: true, ..self }
    }

    /// Those of these services must also have been healthy for `min_healthy`.
    #[must_use]
    pub fn for_min_healthy(self, services: impl IntoIterator<Item = String>) -> Self {
        Self { min_healthy: services.into_iter().collect(), ..self }
    }

    /// Accepts a stopped service.
    #[must_use]
    pub fn or_stopped(self) -> Self {
        Self { may_be_stopped: true, ..self }
    }

    /// Waits until the caller's timeout, regardless of the current state.
    #[must_use]
    pub fn patient(self) -> Self {
        Self { patient: true, ..self }
    }

    /// Also waits until no more instances run than desired.
    #[must_use]
    pub fn alone(self) -> Self {
        Self { alone: true, ..self }
    }

    /// Evaluates the condition against the current status.
    pub fn evaluate(&mut self, status: &pb::ClusterStatus, now: Instant) -> Verdict {
        let mut missing = Vec::new();
        let mut unplaced = None;

        // A failed release command or instance also halts the services that wait for it, but is the cause.
        let services = self.names.iter().filter_map(|name| find_service(status, name).ok());
        let mut failed = services.filter(|service| !self.patient && rollout::has_own_failure(service));
        if let Some(failure) = failed.find_map(|service| rollout::ended(service, self.declared)) {
            return Verdict::Over(failure);
        }

        for name in &self.names {
            let service = match find_service(status, name) {
                Ok(service) => service,
                Err(failure) => return Verdict::Over(failure),
            };
            if !self.patient
                && let Some(failure) = rollout::ended(service, self.declared)
            {
                return Verdict::Over(failure);
            }
            if service.job.is_some() {
                missing.extend(self.missing_of_job(service));
                continue;
            }
            if !self.patient && keeps_crashing(&mut self.looping_since, service, now) {
                return Verdict::Over(crashing(service));
            }
            if !self.patient
                && let Some(failure) = replication::needs_operator(service)
            {
                return Verdict::Over(failure);
            }
            if !self.patient && rollout::follows_canary(status, service) {
                continue;
            }

            let own = volume::preparation(status, service)
                .map_or_else(|| self.missing_of(service), |step| vec![step]);
            if !own.is_empty() {
                missing.extend(blocked_stop(status, name));
            }
            missing.extend(own);

            let is_given_up = rollout::awaited_release(service).is_none()
                && service.state() == ServiceState::Crashing
                && service.instances.iter().all(|i| i.node.is_empty());
            let stuck = is_given_up
                .then_some(service)
                .or_else(|| dependencies::unplaceable(status, service, &self.names));
            // The cause is a service that waits for no other.
            if stuck.is_some_and(|stuck| unplaced.is_none() || stuck.waits_for.is_empty()) {
                unplaced = stuck;
            }
        }

        if missing.is_empty() {
            return Verdict::Done;
        }

        let service = match unplaced {
            Some(service) if !self.patient => service,
            _ => {
                self.unplaced_since = None;
                return Verdict::Waiting(missing);
            }
        };
        let since = *self.unplaced_since.get_or_insert(now);
        if now.saturating_duration_since(since) < UNPLACED_FOR {
            return Verdict::Waiting(missing);
        }
        if service.state() == ServiceState::Crashing {
            return Verdict::Over(crashing(service));
        }
        Verdict::Over(placement_failure(service))
    }

    /// A job needs no instance. Only `wait` expects anything of it: that it is started and can run.
    fn missing_of_job(&self, job: &pb::ServiceStatus) -> Option<String> {
        let is_ready =
            matches!(job.state(), ServiceState::Idle | ServiceState::Queued | ServiceState::Running);
        (self.patient && !is_ready)
            .then(|| format!("job {} ({}{})", job.name, job.state, after_colon(&job.reason)))
    }

    fn missing_of(&self, service: &pb::ServiceStatus) -> Vec<String> {
        let instances = &service.instances;
        let is_ending = service.wanted == 0 && !instances.is_empty() && instances.iter().all(|i| i.unwanted);
        if self.may_be_stopped && (service.state() == ServiceState::Stopped || is_ending) {
            return Vec::new();
        }
        if !self.patient
            && let Some(release) = rollout::awaited_release(service)
        {
            return vec![release];
        }

        let since = self.since.max(service.rollout);
        let mut missing = self.draining_predecessors(service);
        let mut ended = 0;
        if rollout::awaits_evidence(service) {
            missing.push(format!("the new version of {} to serve a request", service.name));
        }

        let awaits_approval = rollout::awaits_approval(service) && !self.patient;
        for instance in service.instances.iter().filter(|instance| !instance.superseded) {
            let is_outdated = instance.outdated || instance.generation < since;
            let place = place(instance);
            if instance.unwanted {
                if self.alone && !instance.state().is_over() {
                    missing.push(to_stop(instance));
                }
            } else if instance.node.is_empty() {
                missing.push(format!("{place}{}", after_colon(&instance.message)));
            } else if is_outdated && !awaits_approval {
                missing.push(format!("{place} to be replaced ({})", state_of(instance)));
            } else if has_ended(instance) && !self.patient {
                ended += 1;
            } else if instance.state() != InstanceState::Running {
                // The replication status describes these states of a database more exactly.
                if service.replication.is_none()
                    || !matches!(instance.state(), InstanceState::Starting | InstanceState::Unhealthy)
                {
                    let why = after_colon(&instance.message);
                    missing.push(format!("{place}, which is {}{why}", instance.state));
                }
            } else if instance.crash_loop && !self.patient {
                missing.push(format!("{place} to stay up after its crashes"));
            } else if instance.settling
                || (instance.below_min_healthy && self.min_healthy.contains(&service.name))
            {
                missing.push(format!("{place} to stay up"));
            }
        }
        if let Some(replicas) = &service.replication {
            missing.extend(replication::missing(&service.name, replicas));
        }

        // An instance that was lost with its host stays listed until the host returns, and is not waited for.
        let is_old = |instance: &pb::InstanceStatus| {
            instance.superseded && !instance.unwanted && !instance.state().is_over()
        };
        if missing.is_empty() && service.instances.iter().any(is_old) {
            missing.push(format!("the old instances of {} to stop", service.name));
        }

        let counts = service.running + ended >= service.wanted
            && (!self.healthy || service.healthy + ended >= service.wanted);
        if missing.is_empty() && !(counts && (service.state() == ServiceState::Running || ended > 0)) {
            let running = service.running;
            let wanted = service.wanted;
            let state = format!("{}, {running} of {wanted} running", service.state);
            missing.push(format!("{} ({state}{})", service.name, after_colon(&service.reason)));
        }
        if missing.is_empty() && rollout::is_watched(service) {
            missing.push(format!("the new instances of {} to stay up", service.name));
        }
        missing
    }

    /// The replaced instances that still drain their connections. A rollout takes its next step only after them.
    fn draining_predecessors(&self, service: &pb::ServiceStatus) -> Vec<String> {
        if draining::limit(service).is_zero() {
            return Vec::new();
        }
        let stopping =
            service.instances.iter().filter(|i| i.superseded && i.state() == InstanceState::Stopping);
        stopping.filter(|instance| self.alone || !instance.unwanted).map(to_stop).collect()
    }
}

/// Whether a service without a healthy instance has just failed again, in a loop that has lasted for [`CRASHING_FOR`].
fn keeps_crashing(
    looping_since: &mut BTreeMap<String, Instant>,
    service: &pb::ServiceStatus,
    now: Instant,
) -> bool {
    let looping = || service.instances.iter().filter(|instance| instance.crash_loop);
    // A version that waits for another service may fix the crashes of the previous one.
    if looping().next().is_none() || rollout::awaited_release(service).is_some() {
        looping_since.remove(&service.name);
        return false;
    }
    let since = *looping_since.entry(service.name.clone()).or_insert(now);
    now.saturating_duration_since(since) >= CRASHING_FOR
        && service.state() == ServiceState::Crashing
        && looping().any(|instance| instance.state() == InstanceState::Failed)
}

fn crashing(service: &pb::ServiceStatus) -> Failure {
    let name = &service.name;
    Failure::Ended {
        message: format!("service {name} is crashing: {}", service.reason),
        hint: Some(format!(
            "'musterctl service logs {name} --all-hosts' shows its output; correct the cause and apply again"
        )),
    }
}

fn placement_failure(service: &pb::ServiceStatus) -> Failure {
    Failure::Ended {
        message: format!("service {} cannot be placed on any node: {}", service.name, service.reason),
        hint: Some(format!("'musterctl service explain {}' shows how each node was evaluated", service.name)),
    }
}

/// Describes the stop that `min_ready` or the needs of a database prevent in this service, if there is one.
fn blocked_stop(status: &pb::ClusterStatus, service: &str) -> Option<String> {
    let problem = status.problems.iter().find(|it| it.kind == kind::STOP_BLOCKED && it.service == service)?;
    Some(format!("more ready instances, because {}", problem.message))
}

fn to_stop(instance: &pb::InstanceStatus) -> String {
    let message = if instance.state() == InstanceState::Stopping { instance.message.as_str() } else { "" };
    format!("{} to stop{}", place(instance), after_colon(message))
}

/// The state of an instance, with the step that a stopping one is at.
pub(super) fn state_of(instance: &pb::InstanceStatus) -> String {
    let message = if instance.state() == InstanceState::Stopping { instance.message.as_str() } else { "" };
    format!("{}{}", instance.state, after_colon(message))
}

/// Whether all tasks of an instance have exited normally and will not be restarted.
pub fn has_ended(instance: &pb::InstanceStatus) -> bool {
    instance.state() == InstanceState::Stopped
        && !instance.node.is_empty()
        && !instance.unwanted
        && !instance.superseded
}

/// No instance of the service runs.
pub fn stopped(status: &pb::ClusterStatus, name: &str) -> Verdict {
    let service = match find_service(status, name) {
        Ok(service) => service,
        Err(failure) => return Verdict::Over(failure),
    };
    let left = still_active(service);
    if !left.is_empty() {
        Verdict::Waiting(left)
    } else if service.state() == ServiceState::Stopped {
        Verdict::Done
    } else {
        Verdict::Waiting(vec![format!("{name} to be stopped ({})", service.state)])
    }
}

/// The service has been removed.
pub fn gone(status: &pb::ClusterStatus, name: &str) -> Verdict {
    match find_service(status, name) {
        Err(_) => Verdict::Done,
        Ok(service) => {
            let left = still_active(service);
            Verdict::Waiting(if left.is_empty() { vec![format!("{name} to be removed")] } else { left })
        }
    }
}

fn still_active(service: &pb::ServiceStatus) -> Vec<String> {
    // A lost instance may still run on a host that is cut off.
    let is_active =
        |i: &&pb::InstanceStatus| !matches!(i.state(), InstanceState::Stopped | InstanceState::Failed);
    service.instances.iter().filter(is_active).map(|i| format!("{} ({})", place(i), state_of(i))).collect()
}

fn place(instance: &pb::InstanceStatus) -> String {
    if instance.node.is_empty() {
        format!("a node for {}", instance.id)
    } else {
        format!("{} on {}", instance.id, instance.node)
    }
}

fn after_colon(text: &str) -> String {
    if text.is_empty() { String::new() } else { format!(": {text}") }
}

/// One instance, placed after `revision`, runs; with a target, on that node.
pub fn moved(status: &pb::ClusterStatus, instance: &Instance, to: Option<&str>, revision: u64) -> Verdict {
    let service = match find_service(status, &instance.service) {
        Ok(service) => service,
        Err(failure) => return Verdict::Over(failure),
    };
    let id = instance.id(service);
    let found = service.instances.iter().find(|i| i.id == id && !i.superseded);
    let target = to.map(|node| format!(" on {node}")).unwrap_or_default();
    let Some(found) = found else {
        return Verdict::Waiting(vec![format!("{id} to run{target}")]);
    };
    let is_there = to.is_none_or(|node| node == found.node);
    let why = after_colon(&found.message);
    if found.node.is_empty() {
        Verdict::Waiting(vec![format!("{}{why}", place(found))])
    } else if found.generation <= revision {
        let unmoved = format!("{id}, which is {} on {}", found.state, found.node);
        Verdict::Waiting(blocked_stop(status, &service.name).into_iter().chain([unmoved]).collect())
    } else if found.state() != InstanceState::Running {
        let state = format!("{} on {}{why}", found.state, found.node);
        Verdict::Waiting(vec![format!("{id} to run{target} (it is {state})")])
    } else if is_there {
        Verdict::Done
    } else {
        Verdict::Over(Failure::Ended {
            message: format!("{id} runs on {}, not{target}: {}", found.node, found.reason),
            hint: Some(format!("'musterctl service explain {id}' shows how each node was evaluated")),
        })
    }
}

/// All of these instances, placed after `revision`, run on their nodes.
pub fn all_moved(status: &pb::ClusterStatus, moves: &[(Instance, String)], revision: u64) -> Verdict {
    Verdict::all(moves.iter().map(|(instance, to)| moved(status, instance, Some(to), revision)))
}

/// An instance as given on the command line: SERVICE or SERVICE/INDEX.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Instance {
    pub service: String,
    /// The index of the instance; `None` selects the only one.
    pub index: Option<u64>,
}

impl Instance {
    /// Parses a command-line argument.
    ///
    /// # Errors
    /// [`Failure::Usage`] if the index is not a number.
    pub fn parse(text: &str) -> Result<Self, Failure> {
        let Some((service, index)) = text.split_once('/') else {
            return Ok(Self { service: text.to_owned(), index: None });
        };
        let index = index.parse().map_err(|_| {
            Failure::Usage(format!(
                "'{text}' is not an instance; write SERVICE or SERVICE/INDEX, such as web/2"
            ))
        })?;
        Ok(Self { service: service.to_owned(), index: Some(index) })
    }

    fn id(&self, service: &pb::ServiceStatus) -> String {
        let only = service.instances.first().map(|instance| instance.id.clone());
        match (self.index, only) {
            (Some(index), _) => format!("{}/{index}", self.service),
            (None, Some(id)) => id,
            (None, None) => format!("{}/0", self.service),
        }
    }
}

impl std::fmt::Display for Instance {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        match self.index {
            Some(index) => write!(f, "{}/{index}", self.service),
            None => f.write_str(&self.service),
        }
    }
}

#[cfg(test)]
mod tests;
