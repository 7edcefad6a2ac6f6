//! Keeps this node's ingress running, and sends it the routes and their certificates (INGRESS.md I1, I7).
//!
//! A running ingress is changed only from a state that has caught up with the cluster, and with all of its certificates.

mod certificates;
mod config;
mod direct;
mod probe;
mod runner;
mod traffic;

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use muster_api::handles::Handles;
use muster_api::ingress_status::{IngressStatus, ResponseCounts};
use muster_base::clock;
use muster_config::Config;
use muster_core::backoff::Backoff;
use muster_core::id::{BootId, Revision, SecretName, ServiceName};
use muster_core::problem::{Problem, kind};
use muster_core::state::State;
use muster_host::agent::daemons::Daemon;
use muster_runners::ingress::protocol::{Configuration, Report, Request};
use tokio::sync::watch;
use tokio::time::{Instant, sleep, timeout};

use self::certificates::Certificates;
use self::direct::Target;
use self::runner::Runner;
use super::balancer::direct::Confirmation;
use super::balancer::routes::{health_id, route_id};
use super::freshness;

/// The pause between two rounds doubles from the first of these times to the second, and starts again with each change.
const PAUSE: Backoff = Backoff::new(Duration::from_millis(10), Duration::from_secs(1));
/// The longest pause while the ingress is loading a change, for which `apply` may be waiting.
const LOADING_PAUSE: Duration = Duration::from_millis(100);
/// After building a configuration, the agent pauses this many times as long, which limits its share of a core.
const BUILD_PAUSE_FACTOR: u32 = 4;
/// An ingress that is missing or cannot be updated is reported after this time. A start takes less.
const PROBLEM_AFTER: Duration = Duration::from_secs(5);
/// The most failing ports that are named in problems, so that they leave room in the host's report.
const MAX_FAILING_PORTS: usize = 8;
/// In a digest, this character precedes [`Supervisor::update`].
const UPDATE_SEPARATOR: char = '+';

/// The configuration that a state requires.
struct Goal {
    state: Arc<State>,
    guard: BootId,
    update: Option<i64>,
    /// Without the certificates' contents.
    configuration: Configuration,
}

struct Supervisor {
    config: Config,
    handles: Handles,
    runner: Runner,
    certificates: Certificates,
    goal: Option<Goal>,
    /// Identifies the latest update of HAProxy's libraries. It is part of the digest, so each update causes one reload (I27).
    update: Option<i64>,
    /// Whether the local state has been current at some time since this agent started.
    has_caught_up: bool,
    failing_since: Option<Instant>,
    /// The cause for which the probe's requests keep failing.
    probe_fault: watch::Receiver<Option<String>>,
    target: watch::Sender<Option<Target>>,
    traffic: traffic::Ports,
}

pub(crate) async fn run(
    config: Config,
    handles: Handles,
    confirmations: watch::Receiver<Option<Confirmation>>,
) {
    let (fault, probe_fault) = watch::channel(None);
    let (target, steered) = watch::channel(None);
    tokio::select! {
        biased;
        () = supervise(config.clone(), handles.clone(), probe_fault, target) => {}
        () = direct::run(confirmations, steered) => {}
        () = probe::run(&config.ingress, &handles, &fault) => {}
    }
}

async fn supervise(
    config: Config,
    handles: Handles,
    probe_fault: watch::Receiver<Option<String>>,
    target: watch::Sender<Option<Target>>,
) {
    let mut states = handles.published.state.clone();
    let mut supervisor = Supervisor {
        runner: Runner::new(&config, handles.agent.clone()),
        config,
        handles,
        certificates: Certificates::default(),
        goal: None,
        update: None,
        has_caught_up: false,
        failing_since: None,
        probe_fault,
        target,
        traffic: traffic::Ports::default(),
    };
    let mut pause = PAUSE.first;
    loop {
        supervisor.has_caught_up |= freshness::has_caught_up(&supervisor.handles);
        let state = Arc::clone(&states.borrow_and_update());
        let longest = supervisor.round(&state).await;
        let me = supervisor.handles.me;
        let is_ingress = |state: &State| state.nodes.get(&me).is_some_and(|node| state.is_ingress_node(node));
        let change =
            states.wait_for(|new| is_ingress(new) != is_ingress(&state) || !has_same_routes(&state, new));
        let limit = longest.map_or(Duration::MAX, |longest| pause.min(longest));
        pause = match timeout(limit, change).await {
            Ok(Ok(_)) => PAUSE.first,
            Ok(Err(_)) => return,
            Err(_) => PAUSE.after(pause),
        };
    }
}

/// Returns whether two states are known to give the same configuration.
fn has_same_routes(one: &State, other: &State) -> bool {
    one.services.ptr_eq(&other.services)
        && one.secrets.ptr_eq(&other.secrets)
        && Arc::ptr_eq(&one.ingress.settings, &other.ingress.settings)
        && one.ingress.account == other.ingress.account
        && lease_ms(one) == lease_ms(other)
}

fn lease_ms(state: &State) -> u32 {
    state.cluster.as_ref().map_or(0, |cluster| cluster.timing.lease_ttl_ms)
}

/// Adds up the two backends of each port.
fn responses_by_port(report: &Report) -> Vec<ResponseCounts> {
    let mut totals = BTreeMap::<(&str, &str), [u64; 5]>::new();
    for (backend, by_class) in &report.responses {
        let Some(port) = config::port_of_backend(backend) else { continue };
        for (total, count) in totals.entry(port).or_default().iter_mut().zip(by_class) {
            *total = total.saturating_add(*count);
        }
    }
    let counts = |((service, port), by_class): ((&str, &str), [u64; 5])| ResponseCounts {
        service: service.to_owned(),
        port: port.to_owned(),
        by_class,
        recent: Default::default(),
    };
    totals.into_iter().map(counts).collect()
}

/// See [`muster_core::problem::HostReport::ingress`].
fn revision_of(state: &State, certificates: &[SecretName]) -> Revision {
    let routed = state.services.values().filter(|service| service.spec.routes().next().is_some());
    let account = SecretName::of_acme_account();
    let secrets = certificates.iter().chain([&account]).filter_map(|name| state.secrets.get(name));
    routed
        .map(|service| service.declared)
        .chain(secrets.map(|secret| secret.revision))
        .max()
        .unwrap_or_default()
}

impl Supervisor {
    /// Takes one step towards the state's configuration. Returns the longest pause until the next one, if one is needed.
    async fn round(&mut self, state: &Arc<State>) -> Option<Duration> {
        let is_ingress = state.nodes.get(&self.handles.me).is_some_and(|node| state.is_ingress_node(node));
        if !is_ingress || state.routes().next().is_none() {
            self.goal = None;
            self.certificates = Certificates::default();
            self.failing_since = None;
            self.traffic = traffic::Ports::default();

            self.handles.ingress.send_if_modified(|status| std::mem::take(status) != *status);
            self.handles.problems.set("ingress", Vec::new());
            self.target.send_replace(None);
            let is_stopped = self.has_caught_up && self.runner.stop().await;
            return (!is_stopped).then_some(PAUSE.longest);
        }

        let mut report = self.runner.call(&Request::Report).await;
        let error = self.configure(state, &mut report).await.err();
        self.publish(report.as_ref(), error);

        // A runner of an earlier release cannot be steered, so all of its requests pass through the load balancer.
        let can_steer = report.as_ref().is_some_and(|it| it.can_steer);
        self.target.send_replace(if can_steer { self.runner.target() } else { None });

        let is_loading = report.as_ref().is_some_and(|it| it.loaded != it.wanted && it.failure.is_none());
        Some(if is_loading { LOADING_PAUSE } else { PAUSE.longest })
    }

    /// Starts the runner or sends it the configuration, as needed. The error continues the phrase "the ingress on NODE".
    async fn configure(&mut self, state: &Arc<State>, report: &mut Option<Report>) -> Result<(), String> {
        let guard = self.handles.agent.guard_view().boot;
        let guard = guard.ok_or("cannot be updated, because the guard does not respond; start the guard")?;
        if !self.has_caught_up {
            return Err(
                "cannot be updated, because the agent has not caught up with the cluster; check the quorum"
                    .into(),
            );
        }
        // A restarted agent learns the previous update from the runner.
        let sent =
            report.as_ref().and_then(|it| it.wanted.as_ref()?.split_once(UPDATE_SEPARATOR)?.1.parse().ok());
        let found = self.handles.agent.outdated_daemons(Daemon::Ingress).into_values().max();
        let known = self.update.or(sent);
        self.update = found.or(known);
        if self.update != known {
            tracing::info!("reloading HAProxy, because one of its libraries has been replaced");
        }
        let is_current = |goal: &Goal| {
            goal.guard == guard && goal.update == self.update && has_same_routes(&goal.state, state)
        };
        if self.certificates.is_outdated(self.handles.proposer.now(state))
            || !self.goal.as_ref().is_some_and(is_current)
        {
            self.goal = Some(self.goal_of(state, guard).await?);
        }
        self.runner.ensure(state, self.handles.me, report).await?;
        if let Some((goal, known)) = self.goal.as_ref().zip(report.as_ref())
            && known.wanted.as_ref() != Some(&goal.configuration.digest)
            // HAProxy does not wait for a socket of the load balancer.
            && self.handles.balancer.borrow().revision >= Some(Revision(goal.configuration.revision))
        {
            let request = Request::Configure(self.certificates.fill(goal.configuration.clone()));
            *report = self.runner.call(&request).await;
        }
        Ok(())
    }

    async fn goal_of(&mut self, state: &Arc<State>, guard: BootId) -> Result<Goal, String> {
        let names: Vec<_> = state.certificates_for(self.handles.me).into_iter().collect();
        self.certificates.update(&self.handles, state, &names).await.map_err(|cause| {
            format!(
                "cannot be updated, because it cannot obtain a certificate or a list of users: {cause}; check the control plane"
            )
        })?;
        let started = clock::monotonic();
        let users = self.certificates.users();
        let inputs = config::Inputs {
            routes: state.routes().map(|it| (it, route_id(guard, &it.service.name, &it.port.name))).collect(),
            health: health_id(guard),
            lease_ms: lease_ms(state),
            trusted_proxies: &state.ingress.settings.trusted_proxies,
            users: &users,
            thumbprint: state.ingress.account.as_ref().map(|account| account.thumbprint.as_str()),
            local: &self.config.ingress,
        };
        let mut configuration = config::generate(&inputs);
        let agent_ports = muster_config::balancer::agent_ports(&self.config, &self.config.ingress.listen);
        if let Some((port, key)) =
            configuration.sockets.values().flatten().find_map(|it| agent_ports.get_key_value(&it.port()))
        {
            return Err(format!(
                "does not open port {port}, because the agent uses it for {key}; change one of them in agent.toml"
            ));
        }
        self.certificates.describe(&mut configuration);
        configuration.digest.extend(self.update.map(|update| format!("{UPDATE_SEPARATOR}{update}")));
        configuration.revision = revision_of(state, &names).0;
        sleep((clock::monotonic() - started) * BUILD_PAUSE_FACTOR).await;
        Ok(Goal { state: Arc::clone(state), guard, update: self.update, configuration })
    }

    fn publish(&mut self, report: Option<&Report>, error: Option<String>) {
        let now = clock::monotonic();
        let serving = report.filter(|report| report.loaded.is_some());
        let revision = serving.and_then(|report| self.served_revision(report));
        let responses = serving.map(|report| self.measure(report, now)).unwrap_or_default();
        let name = &self.handles.name;
        self.handles.ingress.send_replace(IngressStatus {
            is_up: Some(serving.is_some()),
            revision,
            retiring_processes: report.map_or(0, |report| report.retiring_processes),
            responses,
        });

        let silence = || format!("does not respond; see {} on that host", self.runner.log().display());
        // A failure that the task reports is more specific than that of the probe.
        let is_unexplained = report.is_some_and(|report| report.failure.is_none());
        let fault = if is_unexplained { self.probe_fault.borrow().clone() } else { None };
        let fault = fault.map(|cause| format!("fails the probe 'ingress': {cause}"));
        let error = error.or_else(|| report.is_none().then(silence)).or(fault);
        self.failing_since = error.as_ref().map(|_| self.failing_since.unwrap_or(now));
        let is_lasting = self.failing_since.is_some_and(|since| now - since >= PROBLEM_AFTER);
        let lasting = if is_lasting { error } else { None };

        let failures = lasting.into_iter().chain(report.and_then(|report| report.failure.clone()));
        let mut problems: Vec<_> = failures
            .map(|failure| Problem::new(kind::INGRESS, format!("the ingress on {name} {failure}")))
            .collect();
        if let Some((goal, report)) = self.goal.as_ref().zip(report) {
            problems.extend(certificates::rejections(&goal.state, name, &report.rejected));
            problems.extend(self.certificates.closed_routes(&goal.state, name));
        }
        if serving.is_some() {
            problems.extend(self.failing_routes().take(MAX_FAILING_PORTS));
        }
        self.handles.problems.set("ingress", problems);
    }

    /// Returns the responses of each port, with its recent traffic.
    fn measure(&mut self, report: &Report, now: Instant) -> Vec<ResponseCounts> {
        let mut ports = responses_by_port(report);
        let guard = self.goal.as_ref().map(|goal| goal.guard);
        let times = self.handles.balancer.borrow().response_times.clone();
        let totals = |ResponseCounts { service, port, by_class, .. }: &ResponseCounts| {
            let listener =
                guard.zip(ServiceName::new(service).ok()).map(|(guard, it)| route_id(guard, &it, port));
            let [timed, time_us] = listener.and_then(|id| times.get(&id.0).copied()).unwrap_or_default();
            ((service.clone(), port.clone()), [by_class.iter().sum(), by_class[4], timed, time_us])
        };
        self.traffic.update(ports.iter().map(totals).collect(), now);
        ports.iter_mut().for_each(|it| it.recent = self.traffic.traffic(&it.service, &it.port, now));
        ports
    }

    fn failing_routes(&self) -> impl Iterator<Item = Problem> {
        self.traffic.failing().filter_map(|(service, port)| {
            let service = self.goal.as_ref()?.state.services.get(&ServiceName::new(service).ok()?)?;
            let route = service.spec.routes().find(|route| route.port.name == *port && service.wanted)?;
            let node = &self.handles.name;
            let name = &service.spec.name;
            let message = format!(
                "most requests for {}{} (service {name}) fail with a status from 500 on at the ingress on {node}",
                route.host, route.path
            );
            Some(Problem::new(kind::ROUTE_FAILING, message).of(name))
        })
    }

    /// Returns the newest revision that both the running HAProxy and the load balancer have.
    fn served_revision(&self, report: &Report) -> Option<Revision> {
        let previous = self.handles.ingress.borrow().revision;
        // A revision that changes no file causes no reload.
        let loaded = self
            .goal
            .as_ref()
            .map(|goal| &goal.configuration)
            .filter(|it| report.loaded.as_ref() == Some(&it.digest));
        let revision = Revision(loaded.map_or(report.revision, |configuration| configuration.revision));
        let balancer = self.handles.balancer.borrow();
        if balancer.is_up != Some(true) {
            return None;
        }
        previous.max(Some(revision).filter(|revision| balancer.revision >= Some(*revision)))
    }
}
