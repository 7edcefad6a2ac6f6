//! Leases outlast the agents, because the voter processes acknowledge the heartbeats (LEASES.md R28).

use std::fs::Permissions;
use std::net::SocketAddr;
use std::os::unix::fs::PermissionsExt;
use std::time::Duration;

use libtest_mimic::Trial;
use muster_harness::client::{Client, Protocol, RedisWatch};
use muster_harness::wait::{self, Moment};
use muster_harness::{Cluster, HarnessError, Host, processes};
use muster_test_support::PATIENCE;
use nix::sys::signal::Signal;

use crate::expect::check_output;
use crate::postgres::support::ensure;
use crate::scene::Scene;
use crate::stage::{Stage, TestResult};

const REDIS: &str = "/usr/bin/redis-server";
const PORT: u16 = 6379;
const PUBLISHED_PORT: u16 = 16379;
const ADDRESS: &str = "10.77.0.50";
/// The downtime of the agents: several leases.
const AWAY: Duration = Duration::from_millis(2500);

pub fn trials(stage: &Stage) -> Vec<Trial> {
    vec![
        stage.needing(&[REDIS]).own_serial(
            "voter_process::clients_do_not_notice_the_loss_of_all_agents",
            3,
            no_agents,
        ),
        stage.own("voter_process::is_replaced_and_keeps_the_quorum_without_its_agent", 3, replaced),
    ]
}

fn no_agents(cluster: &mut Cluster) -> TestResult {
    std::fs::set_permissions(cluster.dir(), Permissions::from_mode(0o755))
        .map_err(HarnessError::io("opening the test directory to the load balancer"))?;
    cluster.form()?;
    let port = format!("[[service.port]]\nname = \"redis\"\nport = {PORT}\npublish = {PUBLISHED_PORT}");
    let tasks = format!(
        "[[service.task]]\nname = \"server\"\n[service.task.exec]\ncommand = [{REDIS:?}, \"--port\", \"{PORT}\", \
         \"--bind\", \"0.0.0.0\", \"--protected-mode\", \"no\", \"--save\", \"\", \"--dir\", {:?}]\n\
         [[service.task]]\nname = \"address\"\n[service.task.vip]\naddress = {ADDRESS:?}\n",
        cluster.dir().display().to_string()
    );
    let scene = Scene::declare(cluster, "orders", &port, &tasks)?;
    let run = scene.run()?;
    let others = scene.cluster.others(&[&run.node]);
    let balancer = scene.cluster.network().address(&others[0])?;
    let clients = [client(scene.cluster, ADDRESS, PORT)?, client(scene.cluster, &balancer, PUBLISHED_PORT)?];
    let watch =
        RedisWatch::start(vec![(run.node.clone(), scene.cluster.network().namespace(&run.node))], PORT);
    scene.cluster.wait_until_healthy()?;
    clients.iter().for_each(Client::reset);
    let voters = |cluster: &Cluster| cluster.hosts().iter().map(Host::voter_pid).collect::<Vec<_>>();
    let before = voters(scene.cluster);
    let is_unaffected = |cluster: &Cluster| {
        for client in &clients {
            client.answered(PATIENCE)?;
            let tally = client.tally();
            ensure(tally.failed == tally.late, format!("requests have failed: {tally:?}"))?;
        }
        ensure(watch.sightings().len() == 1, format!("Redis was restarted: {:?}", watch.sightings()))?;
        ensure(!before.contains(&None) && voters(cluster) == before, "a voter process was replaced")?;
        cluster.uninterrupted("orders", &run)
    };

    others.iter().try_for_each(|host| scene.cluster.host(host)?.kill_agent())?;
    reports_no_quorum(scene.cluster.host(&run.node)?)?;
    scene.cluster.host(&run.node)?.kill_agent()?;
    wait::pass(AWAY);
    is_unaffected(scene.cluster)?;
    scene.cluster.hosts_mut().iter_mut().try_for_each(Host::start)?;
    scene.cluster.wait_until_healthy()?;
    is_unaffected(scene.cluster)?;

    let fault = Moment::now();
    scene.cluster.host(&run.node)?.crash()?;
    scene.failed_over(&run, "crashed after all agents were restarted", fault)?;
    clients.iter().try_for_each(|client| client.answered(PATIENCE))?;
    scene.cluster.stamps().check_no_overlap("orders")
}

/// Starts a client on the switch, and waits for its first response.
fn client(cluster: &Cluster, address: &str, port: u16) -> Result<Client, HarnessError> {
    let ip = address.parse().map_err(|_| HarnessError::broken(format!("{address} is not an IP address")))?;
    let client = Client::start(&cluster.network().switch(), Protocol::Redis, vec![SocketAddr::new(ip, port)]);
    client.answered(PATIENCE)?;
    Ok(client)
}

/// All leases are valid, but nothing can fail over, so neither command may report a healthy cluster.
fn reports_no_quorum(host: &Host) -> TestResult {
    for command in ["status", "check"] {
        // The agent may not have noticed the loss yet.
        wait::try_until_with_backoff(PATIENCE, &format!("'{command}' to report the lost quorum"), || {
            let finished = host.musterctl(&[command])?;
            Ok(check_output(&finished, 106, &["quorum"]).map_err(|error| error.to_string()))
        })?;
    }
    Ok(())
}

fn replaced(cluster: &mut Cluster) -> TestResult {
    cluster.form()?;
    let scene = Scene::open(cluster, "orders")?;
    let run = scene.run()?;
    let others = scene.cluster.others(&[&run.node]);
    let (voter, off) = (&others[0], &others[1]);
    for signal in [Signal::SIGKILL, Signal::SIGSTOP] {
        let host = scene.cluster.host(voter)?;
        let old = host.voter_pid().ok_or_else(|| HarnessError::broken("there is no voter process"))?;
        processes::signal(old, signal);
        wait::until(PATIENCE, &format!("another voter process after {signal}"), || match host.voter_pid() {
            Some(new) if new != old && !processes::is_alive(old) => Ok(()),
            found => Err(format!("{old} became {found:?}")),
        })?;
        scene.cluster.wait_until_healthy()?;
        scene.cluster.uninterrupted("orders", &run)?;
    }

    // From now on, every renewal of the lease needs the new process.
    scene.cluster.host(off)?.crash()?;
    scene.cluster.host(voter)?.stop_agent()?;
    wait::pass(AWAY);
    scene.cluster.uninterrupted("orders", &run)?;
    let host = scene.cluster.host(voter)?;
    host.start()?;
    wait::until_with_backoff(PATIENCE, "the restarted agent to be ready", || host.ready())?;
    scene.cluster.host(off)?.start()?;
    scene.cluster.wait_until_healthy()?;
    scene.cluster.uninterrupted("orders", &run)?;
    scene.close()
}
