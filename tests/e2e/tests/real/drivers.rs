//! The behaviour that all drivers share. Each driver runs the same task life cycle, which is checked externally. Timing is
//! measured elsewhere, with the `exec` driver.

mod container;
mod exec;
mod groups;
mod mounts;
mod ocf;
mod registry;
mod suspension;
mod unit;
mod vip;
mod vip_faults;

use std::path::PathBuf;
use std::time::Duration;

use libtest_mimic::Trial;
use muster_harness::engines::Brand;
use muster_harness::{Cluster, HarnessError, Host, processes, wait};
use muster_proto::v1::act_on_service_request::Act;
use muster_test_support::PATIENCE;
use nix::sys::signal::Signal;
use nix::unistd::Pid;

use crate::scene::NEVER_SUSPENDED;
use crate::stage::{Stage, TestResult};

/// Long enough to reveal a task that is disturbed by a restart of its agent or guard.
const QUIET: Duration = Duration::from_millis(500);

pub fn trials(stage: &Stage) -> Vec<Trial> {
    let untimed = stage.untimed();
    let cases = vec![
        stage.shared("drivers::exec", |cluster| play(cluster, &exec::Process)),
        stage.shared("drivers::ocf", |cluster| play(cluster, &ocf::Agent)),
        stage.needing(&ocf::PROGRAMS).shared("drivers::ocf_redis", ocf::redis),
        stage.shared("drivers::unit", |cluster| play(cluster, &unit::Unit)),
        untimed.shared("drivers::unit_that_is_missing", unit::is_missing),
        stage.needing(&["/usr/bin/python3"]).shared("drivers::unit_that_is_slow", unit::is_slow),
        untimed.needing(&unit::PROGRAMS).shared("drivers::units_of_debian", unit::of_debian),
        untimed.needing(&[unit::RABBITMQ]).shared("drivers::unit_of_rabbitmq", unit::of_rabbitmq),
        stage.shared("drivers::container_podman", |cluster| container::lives(cluster, Brand::Podman)),
        stage.shared("drivers::container_podman_dies_in_time", |c| container::ends_in_time(c, Brand::Podman)),
        untimed.shared("drivers::container_podman_shared_network", |c| {
            container::shares_network(c, Brand::Podman)
        }),
        untimed.shared("drivers::container_podman_hangs", |c| container::engine_hangs(c, Brand::Podman)),
        untimed.shared("drivers::container_podman_options", |c| {
            container::with(Brand::Podman, c, container::options::apply)
        }),
        untimed.shared("drivers::container_docker_options", |c| {
            container::with(Brand::Docker, c, container::options::apply)
        }),
        stage.shared("drivers::container_docker", |cluster| container::lives(cluster, Brand::Docker)),
        stage.shared("drivers::container_docker_dies_in_time", |c| container::ends_in_time(c, Brand::Docker)),
        untimed.shared("drivers::container_docker_shared_network", |c| {
            container::shares_network(c, Brand::Docker)
        }),
        stage.own("drivers::a_unit_and_a_podman_container_are_suspended", 3, |c| {
            suspension::kept(c, Brand::Podman)
        }),
        untimed.shared("drivers::groups", groups::restart_policies),
        stage.own("drivers::mounts_are_refused", 1, mounts::are_refused),
        stage.own("drivers::mounts_linger_ext4", 1, |c| mounts::lingering_mount_writes_nothing(c, "ext4")),
        stage
            .needing(&["/usr/sbin/mkfs.xfs"])
            .own("drivers::mounts_linger_xfs", 1, |c| mounts::lingering_mount_writes_nothing(c, "xfs")),
        stage.shared("drivers::mounts_follow_the_service", |cluster| {
            mounts::follow_the_service(cluster, None)
        }),
        stage.shared("drivers::mounts_of_podman", |c| {
            container::with(Brand::Podman, c, |c, brand| mounts::follow_the_service(c, Some(brand)))
        }),
        stage.shared("drivers::mounts_of_docker", |c| {
            container::with(Brand::Docker, c, |c, brand| mounts::follow_the_service(c, Some(brand)))
        }),
        stage.shared("drivers::mounts_are_removed_after_a_kill", |c| {
            container::with(Brand::Podman, c, mounts::are_removed_after_a_kill)
        }),
        untimed.needing(&[registry::PROGRAM]).shared("drivers::registry_podman", |c| {
            container::with(Brand::Podman, c, registry::is_asked_beforehand)
        }),
        untimed.needing(&[registry::PROGRAM]).shared("drivers::registry_docker", |c| {
            container::with(Brand::Docker, c, registry::is_asked_beforehand)
        }),
        stage.shared("drivers::vip", |cluster| play(cluster, &vip::Address::default())),
        stage.own("drivers::vip_follows_the_carrier", 3, vip_faults::follows_the_carrier),
        stage.own("drivers::vip_waits_for_the_carrier_in_a_pause", 1, vip_faults::waits_in_a_pause),
        stage.own("drivers::vip_follows_the_gateway", 3, vip_faults::follows_the_gateway),
        stage.own("drivers::vip_repairs_itself", 1, vip_faults::repairs_itself),
        stage.shared("drivers::vip_moves_with_its_clients", vip::moves),
        untimed.shared("drivers::vip_conflict_is_detected", vip::is_taken),
    ];
    cases.into_iter().chain(container::restarts::trials(&untimed)).collect()
}

/// One run of a task, as observed externally.
#[derive(Clone, Debug, PartialEq, Eq)]
struct ObservedRun {
    node: String,
    /// Identifies the run. It changes with each start.
    run: String,
}

/// A driver, with a task that runs until it is stopped.
trait DriverUnderTest: Sync {
    /// The driver's name in service files.
    fn driver(&self) -> &'static str;

    /// The suffix of its service's name.
    fn called(&self) -> &'static str {
        self.driver()
    }

    /// Installs the driver's prerequisites on a booted host.
    fn equip(&self, _cluster: &Cluster, _host: &Host) -> TestResult {
        Ok(())
    }

    /// The lines of the driver's table in the service file.
    fn keys(&self, cluster: &Cluster) -> String;

    /// A word that appears only in the command line of the task itself.
    fn program(&self) -> &'static str;

    /// The text that the task prints when it starts.
    fn greeting(&self) -> &'static str;

    /// The time limit, after a host returns, for the cluster to learn that the task can run there.
    fn time_to_be_known(&self) -> Duration {
        Duration::ZERO
    }

    /// The time limit for a new run to become functional.
    fn restart_timeout(&self) -> Duration {
        PATIENCE
    }

    /// The currently functional run, or a description of the current state.
    fn look(&self, cluster: &Cluster, service: &str) -> Result<ObservedRun, String>;

    /// Checks that two runs were never functional at the same time.
    fn check_no_overlap(&self, cluster: &Cluster, service: &str) -> TestResult;

    /// Reports any leftovers of the task on a host, other than processes.
    fn traces(&self, _host: &Host) -> Result<(), String> {
        Ok(())
    }
}

type Case = fn(&mut Scene) -> TestResult;

/// The events in the task's life cycle, in order.
const ACTS: [(&str, Case); 9] = [
    ("its output is read", is_read),
    ("its agent is restarted, as by an upgrade, and killed", agent_goes),
    ("its guard is upgraded", guard_is_upgraded),
    ("its check fails", becomes_ill),
    ("it ends by itself", ends),
    ("it is stopped in order", is_stopped),
    ("it does not heed its stop", is_killed),
    ("its host's lease ends", lease_ends),
    ("its host loses power", power_is_cut),
];

struct Scene<'a> {
    cluster: &'a mut Cluster,
    actor: &'a dyn DriverUnderTest,
    service: String,
    /// The health check fails while this file exists.
    illness: PathBuf,
}

/// Equips all hosts concurrently, because an engine mostly waits while it starts.
fn equip_all(cluster: &Cluster, actor: &dyn DriverUnderTest) -> TestResult {
    std::thread::scope(|scope| {
        let threads = Vec::from_iter(
            cluster.hosts().iter().map(|host| scope.spawn(move || actor.equip(cluster, host))),
        );
        threads.into_iter().try_for_each(|thread| {
            thread.join().map_err(|_| HarnessError::broken("equipping a host panicked"))?
        })
    })
}

fn play(cluster: &mut Cluster, actor: &dyn DriverUnderTest) -> TestResult {
    equip_all(cluster, actor)?;
    let service = format!("driver-{}", actor.called());
    let illness = cluster.dir().join(format!("{service}.ill"));
    let script = format!("! test -e {}", illness.display());
    cluster.api().apply(&format!(
        "[[service]]\nname = {service:?}\nstop_timeout = \"1s\"\n{NEVER_SUSPENDED}\n\
         [service.restart]\nattempts = 20\n[[service.task]]\n\
         name = \"main\"\n[service.task.{}]\n{}[service.task.health]\nexec = [\"/bin/sh\", \"-c\", {script:?}]\n\
         interval = \"100ms\"\nfailures = 1\n",
        actor.driver(),
        actor.keys(cluster),
    ))?;
    let mut scene = Scene { cluster, actor, service, illness };
    for (label, act) in ACTS {
        scene.works()?;
        scene.cluster.wait_until_healthy()?;
        act(&mut scene).map_err(|error| HarnessError::broken(format!("{label}: {error}")))?;
    }
    scene.works()?;
    scene.cluster.api().remove_service(&scene.service)?;
    scene.cluster.hosts().iter().try_for_each(|host| scene.is_gone(host))?;
    scene.actor.check_no_overlap(scene.cluster, &scene.service)
}

impl Scene<'_> {
    fn works(&self) -> Result<ObservedRun, HarnessError> {
        let look = || self.actor.look(self.cluster, &self.service);
        wait::until(PATIENCE, &format!("{} to work", self.service), look)
    }

    fn wait_for_new_run(&self, old: &ObservedRun) -> Result<ObservedRun, HarnessError> {
        wait::until(self.actor.restart_timeout(), &format!("{} to work again", self.service), || {
            let seen = self.actor.look(self.cluster, &self.service)?;
            if seen == *old { Err(format!("{seen:?} goes on")) } else { Ok(seen) }
        })
    }

    fn is_untouched(&self, old: &ObservedRun) -> TestResult {
        let seen = self.works()?;
        if seen == *old {
            return Ok(());
        }
        Err(HarnessError::broken(format!("it was touched: {old:?} became {seen:?}")))
    }

    /// All processes of the service on a host, including health checks and the task's children.
    fn processes(&self, host: &Host) -> Result<Vec<Pid>, HarnessError> {
        let is_own =
            |pid: &Pid| processes::environment(*pid, "MUSTER_SERVICE").as_deref() == Some(&self.service);
        Ok(processes::inside(host.namespace())?.into_iter().filter(is_own).collect())
    }

    fn signal(&self, node: &str, signal: Signal) -> TestResult {
        let host = self.cluster.hosts().iter().find(|host| host.name() == node);
        let own = host.map(|host| self.processes(host)).transpose()?.unwrap_or_default();
        let is_task = |pid: &Pid| processes::arguments(*pid).any(|word| word == self.actor.program());
        let task = own.into_iter().find(is_task);
        processes::signal(task.ok_or_else(|| HarnessError::broken("the task is not there"))?, signal);
        Ok(())
    }

    fn is_gone(&self, host: &Host) -> TestResult {
        wait::until(PATIENCE, &format!("all of {} to be gone from {}", self.service, host.name()), || {
            let left = self.processes(host).map_err(|error| error.to_string())?;
            let left: Vec<_> = left.into_iter().filter(|pid| processes::is_alive(*pid)).collect();
            if !left.is_empty() {
                return Err(left.into_iter().map(processes::describe).collect::<Vec<_>>().join(", "));
            }
            self.actor.traces(host)
        })
    }

    fn stop_and_start(&mut self, node: &str) -> TestResult {
        self.cluster.api().act_on_service(&self.service, Act::Wanted(false))?;
        self.cluster.api().until(PATIENCE, "the service to be stopped", |status| {
            let found = status.services.iter().find(|service| service.name == self.service);
            found.filter(|service| service.state == "stopped").map(|_| ()).ok_or_else(|| format!("{found:?}"))
        })?;
        let host = self.cluster.hosts().iter().find(|host| host.name() == node);
        host.map_or(Ok(()), |host| self.is_gone(host))?;
        self.cluster.api().act_on_service(&self.service, Act::Wanted(true))
    }
}

fn is_read(scene: &mut Scene) -> TestResult {
    let greeting = scene.actor.greeting();
    scene.cluster.ctl(&["service", "logs", &scene.service]).eventually_prints(&[greeting])
}

fn agent_goes(scene: &mut Scene) -> TestResult {
    let sign = scene.works()?;
    for is_killed in [false, true] {
        let host = scene.cluster.host(&sign.node)?;
        if is_killed {
            host.kill_agent()?
        } else {
            host.stop_agent().map(drop)?
        }
        scene.is_untouched(&sign)?;
        scene.cluster.host(&sign.node)?.start()?;
        scene.cluster.wait_until_healthy()?;
        wait::pass(QUIET);
        scene.is_untouched(&sign)?;
    }
    Ok(())
}

fn guard_is_upgraded(scene: &mut Scene) -> TestResult {
    let sign = scene.works()?;
    scene.cluster.host(&sign.node)?.reload_guard()?;
    wait::pass(QUIET);
    scene.cluster.wait_until_healthy()?;
    scene.is_untouched(&sign)
}

fn becomes_ill(scene: &mut Scene) -> TestResult {
    let sign = scene.works()?;
    std::fs::write(&scene.illness, "").map_err(HarnessError::io("making the task ill"))?;
    let seen = scene.wait_for_new_run(&sign);
    std::fs::remove_file(&scene.illness).map_err(HarnessError::io("making the task well"))?;
    seen.map(drop)
}

fn ends(scene: &mut Scene) -> TestResult {
    let sign = scene.works()?;
    scene.signal(&sign.node, Signal::SIGKILL)?;
    let new = scene.wait_for_new_run(&sign)?;
    if new.node == sign.node {
        return Ok(());
    }
    Err(HarnessError::broken(format!("it was restarted on {} and not on {}", new.node, sign.node)))
}

fn is_stopped(scene: &mut Scene) -> TestResult {
    let sign = scene.works()?;
    scene.stop_and_start(&sign.node)?;
    scene.wait_for_new_run(&sign).map(drop)
}

fn is_killed(scene: &mut Scene) -> TestResult {
    let sign = scene.works()?;
    scene.signal(&sign.node, Signal::SIGSTOP)?;
    scene.stop_and_start(&sign.node)?;
    scene.wait_for_new_run(&sign).map(drop)
}

/// A host that is cut off removes everything of the task without any instruction from the cluster.
fn lease_ends(scene: &mut Scene) -> TestResult {
    let sign = scene.works()?;
    scene.cluster.network().cut(&sign.node)?;
    let new = scene.wait_for_new_run(&sign);
    let old = scene.cluster.hosts().iter().find(|host| host.name() == sign.node);
    let is_gone = old.map_or(Ok(()), |host| scene.is_gone(host));
    scene.cluster.network().heal(&sign.node)?;
    is_gone?;
    let new = new?;
    scene.cluster.wait_until_healthy()?;
    scene.is_untouched(&new)
}

/// Leftovers on the disk of a crashed host do not prevent the task from running there again.
fn power_is_cut(scene: &mut Scene) -> TestResult {
    let sign = scene.works()?;
    scene.cluster.host(&sign.node)?.crash()?;
    let new = scene.wait_for_new_run(&sign)?;
    scene.cluster.host(&sign.node)?.start()?;
    let host = scene.cluster.hosts().iter().find(|host| host.name() == sign.node);
    host.map_or(Ok(()), |host| scene.actor.equip(scene.cluster, host))?;
    scene.cluster.wait_until_healthy()?;
    wait::until(scene.actor.time_to_be_known(), &format!("{} to be taken back", scene.service), || {
        let moved = scene.cluster.api().move_service(&scene.service, &sign.node, false);
        moved.map_err(|error| error.to_string())
    })?;
    let back = scene.wait_for_new_run(&new)?;
    if back.node == sign.node {
        return Ok(());
    }
    Err(HarnessError::broken(format!("it went to {} and not back to {}", back.node, sign.node)))
}
