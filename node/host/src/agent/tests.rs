//! Tests of the whole agent, with a fake guard and an in-memory cluster.

mod cluster;
mod fake_guard;
mod host;
mod leases;
mod safe;
mod suspension;

use muster_core::command::Command;
use muster_core::id::{Generation, TaskName};
use muster_core::spec::{Check, HealthSpec, HostPath, Mode, OnQuorumLoss, Reload, Restart};
use muster_core::state::slot::InstanceState;
use muster_guard::protocol::{Binding, EnvText, ExitHow, Refusal};
use muster_test_support::PATIENCE;
use muster_test_support::wait::until;

use self::cluster::{Cluster, NODE, service, slot, was_revoked, with_health};
use self::fake_guard::FakeGuard;
use self::safe::{Safe, VALUE};
use super::*;
use crate::driver::TaskId;
use crate::driver::calls::CallError;
use crate::guard_link::LinkEvent;
use crate::guard_link::door::LocalGuard;

struct World {
    dir: tempfile::TempDir,
    guard: FakeGuard,
    cluster: Arc<Cluster>,
    safe: Arc<Safe>,
}

/// A connector to a guard whose socket is in this directory.
fn door(run_dir: &std::path::Path) -> Arc<LocalGuard> {
    Arc::new(LocalGuard {
        run_dir: run_dir.to_owned(),
        data_dir: run_dir.join("data"),
        guard_exe: PathBuf::from("/nonexistent"),
        autostart_guard: false,
    })
}

impl World {
    fn new() -> Self {
        let dir = tempfile::tempdir().unwrap();
        Self { guard: FakeGuard::start(dir.path()), cluster: Cluster::new(), safe: Arc::default(), dir }
    }

    fn start_agent(&self) -> AgentHandle {
        self.start_agent_with(door(self.dir.path()))
    }

    fn start_agent_with(&self, guard: Arc<dyn GuardConnector>) -> AgentHandle {
        let options = Options {
            node: NODE,
            node_name: NodeName::new("n1").unwrap(),
            cluster: ClusterId(7),
            secrets: Arc::clone(&self.safe) as Arc<dyn SecretSource>,
            incarnation: Incarnation(1),
            data_dir: self.dir.path().join("data"),
            journal: false,
            dns: None,
            routers: Arc::new(muster_base::routing::NoRouters),
            problems: Default::default(),
            guard,
        };
        start(options, self.cluster.watch(), Arc::clone(&self.cluster) as Arc<dyn Submit>)
    }

    /// An agent whose guard holds a session.
    async fn with_session() -> (Self, AgentHandle) {
        let world = Self::new();
        let agent = world.start_agent();
        until("a valid session", || agent.valid_session().is_some()).await;
        (world, agent)
    }

    /// Declares, places and waits until the state says that it runs.
    async fn run(&self, spec: muster_core::spec::ServiceSpec) -> Generation {
        let slot = slot(spec.name.as_str());
        self.cluster.declare(spec);
        let generation = self.cluster.place(&slot);
        self.until_state(&slot, InstanceState::Running).await;
        generation
    }

    async fn until_state(&self, slot: &muster_core::id::SlotId, state: InstanceState) {
        until(state.as_str(), || self.cluster.placement(slot).is_some_and(|p| p.observed.state == state))
            .await;
    }
}

#[tokio::test]
async fn an_exclusive_instance_is_started_with_its_fencing_token() {
    let (world, agent) = World::with_session().await;
    let generation = world.run(service("db", Mode::Exclusive, &["address", "server"])).await;
    let started = world.guard.started();
    assert_eq!(started.iter().map(|s| s.task.as_str()).collect::<Vec<_>>(), ["address", "server"]);
    let start = &started[1];
    assert_eq!((start.binding, start.generation), (Binding::Exclusive, generation));
    assert_eq!(Some(start.session), world.guard.session());
    let env = |key: &str| start.spec.env.get(key).map(EnvText::as_str);
    let token = generation.to_string();
    assert_eq!(env("MUSTER_GENERATION"), Some(token.as_str()));
    assert_eq!(
        [env("MUSTER_SERVICE"), env("MUSTER_INSTANCE"), env("MUSTER_NODE")],
        ["db", "0", "n1"].map(Some)
    );
    assert_eq!(env("A"), Some("b"));
    assert!(start.spec.log.as_ref().unwrap().path.ends_with("data/logs/db/0/server.log"));
    let local = agent.local_instances();
    assert_eq!((local[0].state, local[0].generation), (InstanceState::Running, generation));
}

#[tokio::test]
async fn a_signal_reaches_the_main_process_or_all_of_them() {
    let (world, agent) = World::with_session().await;
    world.run(service("db", Mode::Exclusive, &["server"])).await;
    let id = |task: &str| TaskId { slot: slot("db"), task: TaskName::new(task).unwrap() };
    agent.signal(id("server"), 1, false).await.unwrap();
    agent.signal(id("server"), 2, true).await.unwrap();
    agent.reload(id("server"), Reload::Signal("SIGUSR1".to_owned())).await.unwrap();
    assert_eq!(world.guard.signals(), [(1, false), (2, true), (10, false)]);
    assert_eq!(agent.signal(id("other"), 1, false).await, Err(CallError::NotRunning));
    // This guard does not support running commands alongside tasks.
    let unknown = agent.reload(id("server"), Reload::Command(vec!["true".to_owned()])).await;
    assert!(matches!(unknown, Err(CallError::Guard(_))), "{unknown:?}");
    assert_eq!(left_of_calls(&world), 0, "no socket stays");
}

fn left_of_calls(world: &World) -> usize {
    let entries = std::fs::read_dir(world.dir.path()).unwrap().map(|entry| entry.unwrap().file_name());
    entries.filter(|name| name.to_string_lossy().starts_with("exec-")).count()
}

#[tokio::test]
async fn task_waits_for_unavailable_secrets_without_failing() {
    let (world, _agent) = World::with_session().await;
    let mut spec = service("db", Mode::Exclusive, &["server"]);
    let exec = spec.tasks[0].driver.as_exec_mut().unwrap();
    let name = muster_core::id::SecretName::new("db-password").unwrap();
    exec.secrets.insert("PASSWORD".to_owned(), name.clone());
    world.cluster.make_secret(&name);
    world.cluster.declare(spec);
    world.cluster.place(&slot("db"));
    let waits = || {
        let message = world.cluster.placement(&slot("db")).and_then(|p| p.observed.message);
        message.is_some_and(|m| m == "task server is waiting for its secrets: the safe is locked")
    };
    until("the lack to be told", waits).await;
    assert_eq!(world.guard.starts("server"), 0);
    *world.safe.is_open.lock().unwrap() = true;
    world.until_state(&slot("db"), InstanceState::Running).await;
    let start = &world.guard.started()[0];
    assert_eq!(start.spec.env.get("PASSWORD").map(EnvText::as_str), Some(VALUE));
    assert!(!format!("{start:?}").contains(VALUE), "it is shown");
    let placement = world.cluster.placement(&slot("db")).unwrap();
    assert_eq!((placement.observed.restarts, world.cluster.failure(&slot("db"))), (0, None));
}

#[tokio::test]
async fn finished_one_shot_task_is_not_rerun_after_an_agent_restart() {
    let (world, agent) = World::with_session().await;
    let mut spec = service("db", Mode::Exclusive, &["migrate", "server"]);
    spec.tasks[0].restart = Restart::Once;
    world.cluster.declare(spec);
    world.cluster.place(&slot("db"));
    until("it to be started", || world.guard.starts("migrate") == 1).await;
    assert_eq!(world.guard.starts("server"), 0);
    world.guard.exit(&slot("db"), "migrate", ExitHow::Code(0));
    world.until_state(&slot("db"), InstanceState::Running).await;
    agent.stop().await;
    until("the agent to be gone", || !world.guard.has_agent()).await;
    let agent = world.start_agent();
    let runs = || agent.local_instances().first().is_some_and(|i| i.state == InstanceState::Running);
    until("it to be taken over", runs).await;
    world.guard.exit(&slot("db"), "server", ExitHow::Code(1));
    until("a second start", || world.guard.starts("server") == 2).await;
    assert_eq!(world.guard.starts("migrate"), 1);
}

#[tokio::test]
async fn failed_clean_up_is_reported_until_it_succeeds() {
    let (world, _agent) = World::with_session().await;
    let with_clean_up = |program: &str| {
        let mut spec = service("db", Mode::Exclusive, &["server"]);
        let exec = spec.tasks[0].driver.as_exec_mut().unwrap();
        let command = vec![program.to_owned()];
        exec.clean_up = Some(muster_core::spec::CleanUp { command, timeout: Duration::from_secs(2) });
        spec
    };
    world.run(with_clean_up("/sbin/undo")).await;
    let clean_up = world.guard.started()[0].spec.clean_up.clone().unwrap();
    assert_eq!((clean_up.argv, clean_up.timeout_ms), (vec!["/sbin/undo".to_owned()], 2000));
    assert_eq!(clean_up.env.get("MUSTER_SERVICE").map(EnvText::as_str), Some("db"));
    world.guard.leave_unclean(&slot("db"), "server", "it exited with status 2");
    world.until_state(&slot("db"), InstanceState::Stopping).await;
    let message = world.cluster.placement(&slot("db")).unwrap().observed.message.unwrap();
    assert_eq!(message, "task server: it exited with status 2");
    world.cluster.declare(with_clean_up("/sbin/undo-it-all"));
    until("a second start", || world.guard.starts("server") == 2).await;
    world.until_state(&slot("db"), InstanceState::Running).await;
}

#[tokio::test]
async fn a_dead_task_is_restarted_without_the_cluster() {
    let (world, _agent) = World::with_session().await;
    world.run(service("db", Mode::Exclusive, &["server"])).await;
    world.cluster.set_reachable(false);
    world.guard.exit(&slot("db"), "server", ExitHow::Code(1));
    until("a second start", || world.guard.starts("server") == 2).await;
    world.cluster.set_reachable(true);
    let is_reported = || world.cluster.placement(&slot("db")).is_some_and(|p| p.observed.restarts == 1);
    until("the restart to be told", is_reported).await;
    world.until_state(&slot("db"), InstanceState::Running).await;
}

#[tokio::test]
async fn after_too_many_failures_the_instance_is_given_up_with_its_cause() {
    let (world, _agent) = World::with_session().await;
    world.cluster.declare(service("db", Mode::Exclusive, &["address", "server"]));
    let path = "/usr/bin/redis-serverx".to_owned();
    world.guard.break_task("server", Refusal::CommandNotFound { path });
    let generation = world.cluster.place(&slot("db"));
    until("it to be given up", || world.cluster.failure(&slot("db")).is_some()).await;
    let message = world.cluster.failure(&slot("db")).unwrap();
    assert!(
        message.contains("task server") && message.contains("/usr/bin/redis-serverx: no such file"),
        "{message}"
    );
    assert_eq!(world.cluster.placement(&slot("db")), None);
    assert!(!world.guard.is_running(&slot("db"), "address"));
    assert_eq!(world.guard.revoked(&slot("db")), Some(generation));
}

#[tokio::test]
async fn revoked_instance_is_stopped_in_reverse_order_and_then_reported() {
    let (world, _agent) = World::with_session().await;
    let generation = world.run(service("db", Mode::Exclusive, &["address", "server"])).await;
    world.cluster.revoke(&slot("db"));
    until("it to be gone", || world.cluster.placement(&slot("db")).is_none()).await;
    assert_eq!(world.guard.stops(), ["server", "address"]);
    assert_eq!(world.guard.revoked(&slot("db")), Some(generation));
    assert_eq!(world.cluster.count(was_revoked), 1);
    let again = world.cluster.place(&slot("db"));
    world.until_state(&slot("db"), InstanceState::Running).await;
    assert_eq!(world.guard.started().last().unwrap().generation, again);
}

#[tokio::test]
async fn a_task_that_does_not_stop_is_killed_in_time() {
    let (world, _agent) = World::with_session().await;
    world.guard.make_stubborn("server");
    let mut spec = service("db", Mode::Exclusive, &["server"]);
    spec.stop_timeout = Duration::from_millis(50);
    world.run(spec).await;
    world.cluster.revoke(&slot("db"));
    until("it to be gone", || world.cluster.placement(&slot("db")).is_none()).await;
}

#[tokio::test]
async fn restarted_agent_adopts_running_tasks() {
    let (world, agent) = World::with_session().await;
    world.run(service("db", Mode::Exclusive, &["server"])).await;
    world.run(service("web", Mode::Replicated { count: 1 }, &["nginx"])).await;
    let commands = world.cluster.count(|_| true);
    agent.stop().await;
    until("the agent to be gone", || !world.guard.has_agent()).await;
    let agent = world.start_agent();
    let all_run = || {
        let local = agent.local_instances();
        local.len() == 2 && local.iter().all(|i| i.state == InstanceState::Running)
    };
    until("everything to be taken over", all_run).await;
    assert_eq!(world.cluster.count(|_| true), commands, "a restart of the agent itself writes nothing");
    world.guard.exit(&slot("web"), "nginx", ExitHow::Signal(11));
    until("it to be restarted", || world.guard.starts("nginx") == 2).await;
    assert_eq!(world.guard.starts("server"), 1);
    assert_eq!(world.guard.stops(), Vec::<String>::new());
    assert_eq!(world.cluster.count(|c| matches!(c, Command::OpenSession(_))), 1);
}

#[tokio::test]
async fn task_that_exited_while_the_agent_was_down_is_restarted() {
    let (world, agent) = World::with_session().await;
    world.run(service("db", Mode::Exclusive, &["server"])).await;
    agent.stop().await;
    until("the agent to be gone", || !world.guard.has_agent()).await;
    world.guard.exit(&slot("db"), "server", ExitHow::Code(3));
    let _agent = world.start_agent();
    until("a second start", || world.guard.starts("server") == 2).await;
}

#[tokio::test]
async fn task_without_a_placement_is_stopped() {
    let world = World::new();
    let unknown = slot("ghost");
    world.guard.adopt(&unknown, "server", Generation(1));
    let _agent = world.start_agent();
    until("it to be ended", || world.guard.revoked(&unknown) == Some(Generation(1))).await;
    assert_eq!(world.guard.stops(), ["server"]);
}

#[tokio::test]
async fn a_state_older_than_an_instance_does_not_end_it() {
    let world = World::new();
    let newer = slot("newer");
    world.guard.adopt(&newer, "server", Generation(1000));
    let agent = world.start_agent();
    until("a session", || agent.valid_session().is_some()).await;
    world.run(service("db", Mode::Exclusive, &["server"])).await;
    assert!(world.guard.is_running(&newer, "server"));
    assert_eq!(world.guard.revoked(&newer), None);
}

#[tokio::test]
async fn an_unhealthy_task_is_restarted_and_the_check_is_named() {
    let (world, _agent) = World::with_session().await;
    world.guard.set_check(ExitHow::Code(0));
    let health = HealthSpec {
        check: Check::Exec(vec!["/bin/ping-me".to_owned()]),
        interval: Duration::from_millis(20),
        timeout: Duration::from_secs(1),
        failures: 2,
        start_timeout: Some(Duration::from_millis(100)),
        restart_after: None,
    };
    let mut spec = with_health(service("db", Mode::Exclusive, &["server"]), health);
    spec.restart.attempts = 1;
    world.run(spec).await;
    world.guard.set_check(ExitHow::Code(7));
    until("a restart", || world.guard.starts("server") == 2).await;
    until("it to be given up", || world.cluster.failure(&slot("db")).is_some()).await;
    let message = world.cluster.failure(&slot("db")).unwrap();
    assert!(message.contains("unhealthy") && message.contains("/bin/ping-me: exit status 7"), "{message}");
}

#[tokio::test]
async fn stop_is_reported_once_the_cluster_is_reachable_again() {
    let (world, _agent) = World::with_session().await;
    let generation = world.run(service("db", Mode::Exclusive, &["server"])).await;
    world.cluster.revoke(&slot("db"));
    world.cluster.set_reachable(false);
    until("the guard to end it", || world.guard.revoked(&slot("db")) == Some(generation)).await;
    world.cluster.set_reachable(true);
    until("it to be gone", || world.cluster.placement(&slot("db")).is_none()).await;
}

#[tokio::test]
async fn an_instance_given_up_before_a_restart_of_the_agent_is_not_started_again() {
    let (world, agent) = World::with_session().await;
    let mut spec = service("db", Mode::Exclusive, &["server"]);
    spec.restart.attempts = 0;
    let generation = world.run(spec).await;
    agent.stop().await;
    until("the agent to be gone", || !world.guard.has_agent()).await;
    world.guard.exit(&slot("db"), "server", ExitHow::Code(1));
    let _agent = world.start_agent();
    until("it to be given up", || world.cluster.failure(&slot("db")).is_some()).await;
    assert_eq!(world.guard.revoked(&slot("db")), Some(generation));
    assert_eq!(world.guard.starts("server"), 1);
}

#[tokio::test]
async fn guard_link_reconnects_on_request_and_matches_replies_to_calls() {
    let world = World::new();
    let (guard, mut events, link) = GuardLink::new(door(world.dir.path()));
    let running = tokio::spawn(link.run());
    let tasks = |event: Option<LinkEvent>| match event {
        Some(LinkEvent::Up(welcome)) => welcome.tasks.len(),
        other => panic!("no welcome: {other:?}"),
    };
    assert_eq!(tasks(events.recv().await), 0);
    world.guard.adopt(&slot("db"), "server", Generation(1));
    let (lease, listed) =
        tokio::join!(guard.call(Request::LeaseStatus, PATIENCE), guard.call(Request::ListTasks, PATIENCE));
    assert!(matches!((lease, listed), (Ok(Reply::Lease(_)), Ok(Reply::Tasks(tasks))) if tasks.len() == 1));
    guard.reconnect().await;
    assert_eq!(events.recv().await, Some(LinkEvent::Down));
    assert_eq!(tasks(events.recv().await), 1);
    running.abort();
}

#[tokio::test]
async fn leave_stops_the_guard_or_reports_it_unreachable() {
    let (world, agent) = World::with_session().await;
    agent.leave(Duration::from_secs(1)).await.unwrap();
    assert_eq!(world.guard.ends_within_ms(), Some(1000));
    let without_guard = World { dir: tempfile::tempdir().unwrap(), ..World::new() };
    let alone = without_guard.start_agent().leave(Duration::from_secs(1)).await;
    assert_eq!(alone, Err(GuardError::Unreachable));
}
