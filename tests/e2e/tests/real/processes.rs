//! Agents and guards die, are restarted and upgraded; the service's own process dies.

use std::sync::{Mutex, PoisonError};
use std::time::Duration;

use libtest_mimic::Trial;
use muster_harness::wait::Moment;
use muster_harness::{Cluster, HarnessError, Host, Metronome, processes, stamps, wait};
use muster_proto::v1::act_on_service_request::Act;
use muster_test_support::PATIENCE;
use nix::sys::signal::Signal;
use nix::unistd::Pid;

use crate::scene::{Scene, moved_in_time};
use crate::stage::{Stage, TestResult};

/// The downtime of an agent: several leases.
const AWAY: Duration = Duration::from_millis(2500);
/// After starting a guard, an agent does not start another one for this long.
const GUARD_START_TIME: Duration = Duration::from_secs(2);

pub fn trials(stage: &Stage) -> Vec<Trial> {
    vec![
        stage.shared("agent::killed_on_the_host_of_the_service", |c| kill_agent(c, "agent-follower", false)),
        stage.shared("agent::killed_on_the_host_that_leads", |c| kill_agent(c, "agent-leader", true)),
        stage.shared("agent::all_restarted_in_turn", restart_in_turn),
        stage.shared("agent::all_killed_at_once_while_writing", kill_all_agents),
        stage.shared("agent::no_service_moves_to_a_host_without_one", no_move_without_agent),
        stage.shared("guard::killed", kill_guard),
        stage.shared("guard::re_executes_on_reload", reload_guard),
        stage.shared("task::dies", kill_task),
        stage.untimed().shared("task::is_stopped_with_its_configured_signal", own_signal),
        stage.shared("task::fork_bomb_is_contained", fork_bomb),
    ]
}

fn kill_agent(cluster: &mut Cluster, service: &'static str, leads: bool) -> TestResult {
    let scene = Scene::open(cluster, service)?;
    let run = scene.run()?;
    scene.lead(&run.node, leads)?;
    scene.cluster.host(&run.node)?.kill_agent()?;
    wait::pass(AWAY);
    scene.cluster.uninterrupted(service, &run)?;
    scene.cluster.host(&run.node)?.start()?;
    scene.cluster.wait_until_healthy()?;
    scene.cluster.uninterrupted(service, &run)?;
    scene.close()
}

/// Restarts all agents in turn, as an upgrade does.
fn restart_in_turn(cluster: &mut Cluster) -> TestResult {
    let scene = Scene::open(cluster, "upgraded")?;
    let run = scene.run()?;
    for host in scene.cluster.others(&[]) {
        let status = scene.cluster.host(&host)?.stop_agent()?;
        if status != 0 {
            return Err(HarnessError::broken(format!(
                "the agent of {host} ended with {status} when asked to end"
            )));
        }
        scene.cluster.host(&host)?.start()?;
        scene.cluster.wait_until_healthy()?;
        scene.cluster.uninterrupted("upgraded", &run)?;
    }
    scene.close()
}

/// A running service is not stopped in order to move it to a host without an agent.
fn no_move_without_agent(cluster: &mut Cluster) -> TestResult {
    const SERVICE: &str = "needs-an-agent";
    let placement = "[service.placement]\nrequire = [\"zone in (n1, n2)\"]";
    let file = stamps::service(&cluster.binaries().muster, cluster.stamps().directory(), SERVICE, placement);
    cluster.api().apply(&file)?;
    let run = cluster.stamps().running(SERVICE, PATIENCE)?;
    let other = if run.node == "n1" { "n2" } else { "n1" };

    let metronome = Metronome::start();
    let before = cluster.api().wait_for_status()?.revision.to_string();
    let events = ["events", "--since", &before];
    cluster.host(other)?.stop_agent()?;
    cluster.ctl(&events).eventually_prints(&[&format!("the agent of {other} is gone")])?;
    cluster.api().drain(&run.node)?;
    cluster.ctl(&["service", "explain", SERVICE]).eventually_prints(&["has had no agent for"])?;
    cluster.uninterrupted(SERVICE, &run)?;

    cluster.host(other)?.start()?;
    cluster.ctl(&events).eventually_prints(&[&format!("the agent of {other} is back")])?;
    let (new, gap) = cluster.stamps().next_run(SERVICE, &run, PATIENCE)?;
    let label = format!("{} drained once {} had an agent again", run.node, new.node);
    moved_in_time(&metronome, &label, &new, gap)?;
    cluster.api().undrain(&run.node)?;
    cluster.api().remove_service(SERVICE)?;
    cluster.wait_until_healthy()
}

/// No acknowledged write is lost, and all services keep running.
fn kill_all_agents(cluster: &mut Cluster) -> TestResult {
    let file = stamps::service(
        &cluster.binaries().muster,
        cluster.stamps().directory(),
        "goes-on",
        "mode = \"replicated\"\ncount = 1",
    );
    cluster.api().apply(&file)?;
    let goes_on = cluster.stamps().running("goes-on", PATIENCE)?;
    let scene = Scene::open(cluster, "all-agents")?;
    let run = scene.run()?;
    let acknowledged = write_until_killed(scene.cluster)?;
    for host in scene.cluster.hosts_mut() {
        host.start()?;
    }
    scene.cluster.wait_until_healthy()?;
    scene.cluster.uninterrupted("all-agents", &run)?;
    scene.cluster.stamps().untouched("goes-on", &goes_on)?;
    let kept = scene.cluster.api().annotations("all-agents")?;
    let lost: Vec<_> = acknowledged.iter().filter(|key| !kept.contains_key(*key)).collect();
    println!("    {} writes acknowledged, {} kept", acknowledged.len(), kept.len());
    if !lost.is_empty() || acknowledged.is_empty() {
        return Err(HarnessError::safety(format!("acknowledged writes were lost: {lost:?}")));
    }
    scene.cluster.api().remove_service("goes-on")?;
    scene.close()
}

/// Kills all agents while annotations are being written, and returns the acknowledged keys.
fn write_until_killed(cluster: &mut Cluster) -> Result<Vec<String>, HarnessError> {
    /// Below the maximum number of annotations of a service.
    const WRITES: usize = 60;
    let writer = cluster.second_api()?;
    /// The agents are killed after this many acknowledged writes.
    const KILL_AFTER: usize = 10;
    let written = Mutex::new(Vec::new());
    let so_far = || written.lock().unwrap_or_else(PoisonError::into_inner).clone();
    let killed = std::thread::scope(|scope| {
        scope.spawn(|| {
            for key in (0..WRITES).map(|n| format!("key-{n}")) {
                if writer.annotate("all-agents", &key, "kept").is_err() {
                    return;
                }
                written.lock().unwrap_or_else(PoisonError::into_inner).push(key);
            }
        });
        let enough = wait::until(PATIENCE, "writes to be acknowledged", || {
            let acknowledged = so_far().len();
            if acknowledged >= KILL_AFTER { Ok(()) } else { Err(format!("{acknowledged} are")) }
        });
        let killed = cluster.hosts_mut().iter_mut().try_for_each(muster_harness::Host::kill_agent);
        enough.and(killed)
    });
    killed.map(|()| so_far())
}

/// Tasks die with their guard. Its successor, or another host, restarts the service.
fn kill_guard(cluster: &mut Cluster) -> TestResult {
    let scene = Scene::open(cluster, "guard-killed")?;
    let old = scene.run()?;
    let host = scene.cluster.host(&old.node)?;
    wait::until(PATIENCE, "the guard to be one that is followed at once", || match host.guard_age() {
        Some(age) if age > GUARD_START_TIME => Ok(()),
        age => Err(format!("it is {age:?} old")),
    })?;
    let fault = Moment::now();
    host.kill_guard()?;
    let new = scene.succeeded(&old, "guard killed", fault)?;
    scene.cluster.wait_until_healthy()?;
    scene.cluster.uninterrupted("guard-killed", &new)?;
    scene.close()
}

fn reload_guard(cluster: &mut Cluster) -> TestResult {
    let scene = Scene::open(cluster, "new-guard")?;
    let run = scene.run()?;
    let host = scene.cluster.host(&run.node)?;
    let before = host.guard_pid();
    for _time in 0..3 {
        host.reload_guard()?;
        wait::pass(Duration::from_millis(500));
    }
    if host.guard_pid() != before || before.is_none() {
        return Err(HarnessError::broken("the guard is another process than before"));
    }
    wait::pass(AWAY);
    scene.cluster.uninterrupted("new-guard", &run)?;
    // The state that was handed over is usable: the new binary can still move the service away.
    let to = scene.cluster.others(&[&run.node]).swap_remove(0);
    scene.cluster.api().move_service("new-guard", &to, false)?;
    scene.moved(&run, "moved after that")?;
    scene.close()
}

fn kill_task(cluster: &mut Cluster) -> TestResult {
    let scene = Scene::open(cluster, "dies")?;
    let old = scene.run()?;
    let namespace = scene.cluster.host(&old.node)?.namespace().to_owned();
    let task = processes::inside(&namespace)?
        .into_iter()
        .find(|pid| processes::environment(*pid, "MUSTER_SERVICE").as_deref() == Some("dies"))
        .ok_or_else(|| HarnessError::broken("the task's process is not there"))?;
    processes::signal(task, Signal::SIGKILL);
    let new = scene.moved(&old, "process died")?;
    if new.node != old.node {
        return Err(HarnessError::broken(format!(
            "it was restarted on {} and not on {}",
            new.node, old.node
        )));
    }
    scene.close()
}

/// A task is stopped with its configured signal, because other signals may mean something else to the program.
fn own_signal(cluster: &mut Cluster) -> TestResult {
    const SERVICE: &str = "asked-to-stop";
    let signal_log = cluster.dir().join("heard");
    let script = format!(
        "for name in TERM INT HUP USR1; do trap \"echo $name >> {0}; exit 0\" $name; done; echo up >> {0}; \
         while :; do sleep 0.02; done",
        signal_log.display()
    );
    cluster.api().apply(&format!(
        "[[service]]\nname = {SERVICE:?}\nstop_timeout = \"5s\"\n[[service.task]]\nname = \"main\"\n\
         [service.task.exec]\ncommand = [\"/bin/sh\", \"-c\", {script:?}]\nstop_signal = \"USR1\"\n"
    ))?;
    let read = || std::fs::read_to_string(&signal_log).unwrap_or_default();
    wait::until(PATIENCE, "the task to listen", || if read() == "up\n" { Ok(()) } else { Err(read()) })?;
    cluster.api().act_on_service(SERVICE, Act::Wanted(false))?;
    cluster.api().until(PATIENCE, "the service to be stopped", |status| {
        let found = status.services.iter().find(|service| service.name == SERVICE);
        found.filter(|service| service.state == "stopped").map(|_| ()).ok_or_else(|| format!("{found:?}"))
    })?;
    if read() != "up\nUSR1\n" {
        return Err(HarnessError::broken(format!("it was to hear USR1 and nothing else: {:?}", read())));
    }
    cluster.api().remove_service(SERVICE)
}

/// A fork bomb within its process limit does not affect another service, and none of its processes outlives its guard or its
/// service. The limit counts all processes of a user on the machine, and voter processes run as `nobody`.
fn fork_bomb(cluster: &mut Cluster) -> TestResult {
    const BOMB: &str = "[[service]]\nname = \"bomb\"\nmode = \"exclusive\"\nstop_timeout = \"1s\"\n[[service.task]]\n\
                        name = \"bomb\"\n[service.task.exec]\nuser = \"daemon\"\nlimits = { processes = 40 }\n\
                        command = [\"/bin/bash\", \"-c\", \"bomb() { bomb | bomb & }; bomb; exec sleep infinity\"]\n";
    /// Fewer than the limit of 40, because some processes are always starting or exiting.
    const MANY: usize = 20;
    let scene = Scene::open(cluster, "beside-a-bomb")?;
    let run = scene.run()?;
    scene.cluster.api().apply(BOMB)?;
    let bombs = |cluster: &Cluster, host: &str| -> Result<usize, HarnessError> {
        let namespaces = cluster.hosts().iter().filter(|known| known.name() == host).map(Host::namespace);
        let inside: Result<Vec<_>, _> = namespaces.map(processes::inside).collect();
        let is_bomb = |pid: &Pid| processes::environment(*pid, "MUSTER_SERVICE").as_deref() == Some("bomb");
        Ok(inside?.iter().flatten().filter(|pid| is_bomb(pid)).count())
    };
    let goes_off = |cluster: &Cluster, hosts: &[String]| {
        wait::until(PATIENCE, "the bomb to go off", || {
            let counts: Result<Vec<usize>, HarnessError> =
                hosts.iter().map(|host| bombs(cluster, host)).collect();
            let counts = counts.map_err(|error| error.to_string())?;
            if counts.iter().any(|count| *count >= MANY) {
                Ok(())
            } else {
                Err(format!("processes: {counts:?}"))
            }
        })
    };
    let everywhere = scene.cluster.others(&[]);
    goes_off(scene.cluster, &everywhere)?;
    if bombs(scene.cluster, &run.node)? == 0 {
        scene.cluster.api().move_service("bomb", &run.node, false)?;
        goes_off(scene.cluster, std::slice::from_ref(&run.node))?;
    }
    wait::pass(AWAY);
    scene.cluster.uninterrupted("beside-a-bomb", &run)?;
    let fault = Moment::now();
    scene.cluster.host(&run.node)?.kill_guard()?;
    scene.succeeded(&run, "guard of a bomb killed", fault)?;
    scene.cluster.wait_until_healthy()?;
    goes_off(scene.cluster, &everywhere)?;
    scene.cluster.api().remove_service("bomb")?;
    for host in &everywhere {
        let left = bombs(scene.cluster, host)?;
        if left != 0 {
            return Err(HarnessError::broken(format!(
                "{left} processes of a service that is gone live on {host}"
            )));
        }
    }
    scene.close()
}
