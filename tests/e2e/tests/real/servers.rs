//! Unmodified Redis and nginx as services, with clients that count every failed request.

use std::net::SocketAddr;
use std::path::Path;
use std::time::Duration;

use libtest_mimic::Trial;
use muster_harness::client::{Client, Protocol, RedisWatch, Tally};
use muster_harness::wait::{Moment, millis};
use muster_harness::{Cluster, HarnessError, Metronome, wait};
use muster_test_support::PATIENCE;

use crate::scene::{FAILOVER_LIMIT, PLANNED_LIMIT};
use crate::stage::{Stage, TestResult};

const REDIS: &str = "/usr/bin/redis-server";
const NGINX: &str = "/usr/sbin/nginx";
const REDIS_PORT: u16 = 6379;
const NGINX_PORT: u16 = 8080;
/// The time that a client needs to give up on a server and find the next one, plus the start-up time of Redis.
const CLIENT: Duration = Duration::from_millis(450);
/// The allowed downtime of an exclusive server: `LOST` after a fault of its host, and `MOVED` after a move or the death of only
/// its guard.
const LOST: Duration = FAILOVER_LIMIT.saturating_add(CLIENT);
const MOVED: Duration = PLANNED_LIMIT.saturating_add(CLIENT);
/// The downtime of an agent or a host: several leases.
const AWAY: Duration = Duration::from_millis(2500);

pub fn trials(stage: &Stage) -> Vec<Trial> {
    vec![stage.needing(&[REDIS, NGINX]).shared("servers::redis_and_nginx_through_every_fault", every_fault)]
}

/// The two services and their observers.
struct Servers<'a> {
    cluster: &'a mut Cluster,
    redis: Client,
    nginx: Client,
    watch: RedisWatch,
    metronome: Metronome,
    rows: Vec<(String, Tally, Tally)>,
}

fn every_fault(cluster: &mut Cluster) -> TestResult {
    let mut servers = Servers::open(cluster)?;
    servers.quiet("leader's agent killed", |cluster, _| {
        let leader = cluster.api().leader()?;
        kill_agent_and_restart(cluster, &leader)
    })?;
    servers.quiet("agent of the host killed", kill_agent_and_restart)?;
    servers.fault("host drained", MOVED, |cluster, host| {
        cluster.api().drain(host)?;
        wait::pass(AWAY);
        cluster.api().undrain(host)
    })?;
    servers.fault("guard killed", MOVED, |cluster, host| {
        cluster.host(host)?.kill_guard()?;
        wait::pass(AWAY);
        Ok(())
    })?;
    servers.fault("host crashed", LOST, |cluster, host| {
        cluster.host(host)?.crash()?;
        wait::pass(AWAY);
        cluster.host(host)?.start()
    })?;
    servers.fault("host cut off, healed", LOST, |cluster, host| {
        cluster.network().cut(host)?;
        wait::pass(AWAY);
        cluster.network().heal(host)
    })?;
    servers.fault("host frozen, thawed", LOST, |cluster, host| {
        cluster.host(host)?.freeze()?;
        wait::pass(AWAY);
        cluster.host(host)?.thaw()
    })?;
    servers.close()
}

fn kill_agent_and_restart(cluster: &mut Cluster, host: &str) -> TestResult {
    cluster.host(host)?.kill_agent()?;
    wait::pass(AWAY);
    cluster.host(host)?.start()
}

impl<'a> Servers<'a> {
    fn open(cluster: &'a mut Cluster) -> Result<Self, HarnessError> {
        let file = format!("{}{}", redis_service(&cluster.dir()), nginx_service(cluster)?);
        cluster.api().apply(&file)?;
        let to = |port: u16| -> Result<Vec<SocketAddr>, HarnessError> {
            let hosts = cluster.hosts().iter();
            let parsed = hosts.map(|h| format!("{}:{port}", h.address()).parse());
            parsed.collect::<Result<_, _>>().map_err(|e| HarnessError::broken(format!("an address: {e}")))
        };
        let switch = cluster.network().switch();
        let redis = Client::start(&switch, Protocol::Redis, to(REDIS_PORT)?);
        let nginx = Client::start(&switch, Protocol::Http, to(NGINX_PORT)?);
        let inside = cluster.hosts().iter().map(|h| (h.name().to_owned(), h.namespace().to_owned()));
        let watch = RedisWatch::start(inside.collect(), REDIS_PORT);
        redis.answered(PATIENCE)?;
        nginx.answered(PATIENCE)?;
        cluster.wait_until_healthy()?;
        Ok(Self { cluster, redis, nginx, watch, metronome: Metronome::start(), rows: Vec::new() })
    }

    /// The host whose Redis responded last.
    fn host(&self) -> Result<String, HarnessError> {
        let seen = self.watch.sightings();
        seen.last().map(|s| s.node.clone()).ok_or_else(|| HarnessError::broken("no Redis has answered"))
    }

    /// Injects a fault on the host of Redis, and counts requests until the cluster has recovered. Redis may be down for `outage`.
    /// nginx has two instances, so it may be down only for as long as a client needs to switch to the other.
    fn fault(
        &mut self,
        label: &str,
        outage: Duration,
        inflict: impl FnOnce(&mut Cluster, &str) -> TestResult,
    ) -> Result<(Tally, Tally), HarnessError> {
        let (host, begun) = (self.host()?, Moment::now());
        self.redis.reset();
        self.nginx.reset();
        inflict(self.cluster, &host)?;
        let recovery = (|| {
            self.redis.answered(PATIENCE)?;
            self.nginx.answered(PATIENCE)?;
            self.cluster.wait_until_healthy()
        })();
        self.watch.check_no_overlap()?;
        recovery?;
        let counted = (self.redis.tally(), self.nginx.tally());
        self.rows.push((label.to_owned(), counted.0, counted.1));
        let late = self.metronome.late(begun, Moment::now());
        if counted.0.longest_outage > outage + late || counted.1.longest_outage > CLIENT + late {
            let ms = millis(late);
            return Err(HarnessError::broken(format!(
                "{label}: too long without an answer: {counted:?}; the machine was late by {ms:.1} ms"
            )));
        }
        Ok(counted)
    }

    /// Injects a fault that clients must not notice.
    fn quiet(&mut self, label: &str, inflict: impl FnOnce(&mut Cluster, &str) -> TestResult) -> TestResult {
        let (before, start) = (self.watch.sightings().len(), Moment::now());
        let (redis, nginx) = self.fault(label, CLIENT, inflict)?;
        self.cluster.not_suspended_since(&self.host()?, start)?;
        let refused = redis.failed + nginx.failed - redis.late - nginx.late;
        if refused > 0 || self.watch.sightings().len() != before {
            return Err(HarnessError::broken(format!("{label} was noticed: {redis:?}, {nginx:?}")));
        }
        Ok(())
    }

    fn close(self) -> TestResult {
        println!("    {:<26} {:>30}  {:>30}", "fault", "redis (exclusive)", "nginx (two copies)");
        let head = format!("{:>9} {:>8} {:>11}", "answered", "failed", "longest ms");
        println!("    {:<26} {head}  {head}", "");
        for (label, redis, nginx) in &self.rows {
            let cells =
                |t: &Tally| format!("{:>9} {:>8} {:>11.1}", t.answered, t.failed, millis(t.longest_outage));
            println!("    {label:<26} {}  {}", cells(redis), cells(nginx));
        }
        for service in ["redis", "nginx"] {
            self.cluster.api().remove_service(service)?;
        }
        self.watch.check_no_overlap()
    }
}

fn redis_service(dir: &Path) -> String {
    format!(
        "[[service]]\nname = \"redis\"\nstop_timeout = \"5s\"\n[[service.task]]\nname = \"server\"\n\
         [service.task.exec]\ncommand = [{REDIS:?}, \"--port\", \"{REDIS_PORT}\", \"--bind\", \"0.0.0.0\", \
         \"--protected-mode\", \"no\", \"--save\", \"\", \"--dir\", {:?}]\n",
        dir.display().to_string()
    )
}

fn nginx_service(cluster: &Cluster) -> Result<String, HarnessError> {
    let dir = cluster.dir().join("nginx");
    std::fs::create_dir_all(&dir).map_err(HarnessError::io("nginx's directory"))?;
    let path = dir.join("nginx.conf");
    let text = format!(
        "daemon off;\nuser root;\nworker_processes 1;\nerror_log stderr warn;\npid nginx.pid;\nevents {{}}\n\
         http {{\n  access_log off;\n  client_body_temp_path body;\n  proxy_temp_path proxy;\n  \
         fastcgi_temp_path fastcgi;\n  uwsgi_temp_path uwsgi;\n  scgi_temp_path scgi;\n  \
         server {{ listen {NGINX_PORT}; keepalive_requests 1000000; location / {{ return 200 \"ok\\n\"; }} }}\n}}\n"
    );
    std::fs::write(&path, text).map_err(HarnessError::io("nginx.conf"))?;
    Ok(format!(
        "[[service]]\nname = \"nginx\"\nmode = \"replicated\"\ncount = 2\nstop_timeout = \"5s\"\n\
         [service.placement]\nspread = \"zone\"\n[[service.task]]\nname = \"server\"\n[service.task.exec]\n\
         command = [{NGINX:?}, \"-p\", {:?}, \"-c\", {:?}]\nstop_signal = \"QUIT\"\n",
        dir.display().to_string(),
        path.display().to_string()
    ))
}
