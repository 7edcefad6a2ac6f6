//! Task logs, as an operator reads them.

use std::path::Path;
use std::process::Child;
use std::time::Duration;

use libtest_mimic::Trial;
use muster_harness::{Cluster, HarnessError, wait};
use muster_proto::v1::act_on_service_request::Act;
use muster_test_support::PATIENCE;

use crate::expect::check_output;
use crate::members::catches_up;
use crate::stage::{Stage, TestResult};

/// A service that prints its node and keeps running.
const TALKER: &str = "[[service]]\nname = \"talker\"\n[[service.task]]\nname = \"main\"\n[service.task.exec]\n\
                      command = [\"/bin/sh\", \"-c\", \"echo begins on $MUSTER_NODE; exec sleep 1000\"]\n";

/// The first agent that `musterctl` contacts.
const ASKED: &str = "n1";
/// The minimum time for which an agent tries to catch up with the leader before it uses its own state.
const CATCH_UP_TIME: Duration = Duration::from_secs(1);
/// The agent's log message in that case.
const USES_OWN_STATE: &str = "reading logs from the last known locations";

pub fn trials(stage: &Stage) -> Vec<Trial> {
    vec![
        stage.shared("logs::output_is_followed_wherever_the_service_runs", followed),
        stage.shared("logs::last_output_survives_agent_downtime", last_output_is_delivered),
        stage.shared("logs::a_restarted_agent_queries_the_leader", restarted_agent),
        stage.own("logs::output_is_read_without_a_quorum", 3, without_a_quorum),
    ]
}

/// Removes the logs of earlier cases on the shared cluster, which outlive their service.
fn remove_old_logs(cluster: &Cluster) -> TestResult {
    let directories = cluster.hosts().iter().map(|host| host.data_dir().join("logs/talker"));
    let removed = directories.filter(|path| path.exists()).try_for_each(std::fs::remove_dir_all);
    removed.map_err(HarnessError::io("removing old logs"))
}

fn followed(cluster: &mut Cluster) -> TestResult {
    remove_old_logs(cluster)?;
    cluster.api().apply(TALKER)?;
    // The follower contacts n1 first, so the crash takes down the service's host and the contacted agent at once.
    let mut first = place(cluster, None)?;
    if first == ASKED {
        cluster.api().move_service("talker", "n2", false)?;
        first = place(cluster, Some(ASKED))?;
    }
    let log = cluster.dir().join("followed.log");
    let follower = cluster.start_musterctl(&["service", "logs", "talker", "-f", "--tail", "1"], &log)?;
    let mut follower = Follower(follower);
    sees(&log, &[&first])?;

    cluster.api().move_service("talker", ASKED, false)?;
    sees(&log, &[&first, ASKED])?;
    let second = ASKED.to_owned();
    cluster.host(&second)?.crash()?;
    let third = place(cluster, Some(&second))?;
    sees(&log, &[&first, &second, &third])?;
    cluster.host(&second)?.start()?;
    cluster.wait_until_healthy()?;
    catches_up(cluster, ASKED)?;

    // The logs of the current host, and then those of all hosts on which the service has run.
    let now = cluster.ctl(&["service", "logs", "talker"]).response()?;
    check_output(&now, 0, &[&begins_on(&third)])?;
    if third != first && now.text().contains(&begins_on(&first)) {
        return Err(HarnessError::broken(format!("{first} was not asked for: {}", now.text())));
    }
    let all = ["service", "logs", "talker", "--all-hosts"];
    cluster.ctl(&all).prints(&[&begins_on(&first), &begins_on(&second), &begins_on(&third)])?;

    // The output of a stopped service remains on its last host.
    cluster.api().act_on_service("talker", Act::Wanted(false))?;
    cluster.api().until(PATIENCE, "the service to be stopped", |status| {
        let found = status.services.iter().find(|service| service.name == "talker");
        found.filter(|service| service.state == "stopped").map(|_| ()).ok_or_else(|| format!("{found:?}"))
    })?;
    cluster.ctl(&["service", "logs", "talker"]).prints(&[&begins_on(&third)])?;

    // A follower exits once the service is removed.
    cluster.api().remove_service("talker")?;
    follower.ends()?;
    sees(&log, &[&first, &second, &third])
}

/// A service's last output is delivered even if its host's agent was down during the removal.
fn last_output_is_delivered(cluster: &mut Cluster) -> TestResult {
    remove_old_logs(cluster)?;
    let last =
        TALKER.replace("exec sleep 1000", "trap 'echo the end; exit' TERM; while :; do sleep 0.1; done");
    cluster.api().apply(&format!("{last}[service.placement]\nrequire = [\"zone in (n2, n3)\"]\n"))?;
    let host = place(cluster, None)?;
    let log = cluster.dir().join("ended.log");
    let follower = cluster.start_musterctl(&["service", "logs", "talker", "-f", "--tail", "1"], &log)?;
    let mut follower = Follower(follower);
    sees(&log, &[&host])?;
    cluster.host(&host)?.stop_agent()?;
    cluster.api().act_on_service("talker", Act::Remove(true))?;
    cluster.host(&host)?.start()?;
    follower.ends()?;
    let text = std::fs::read_to_string(&log).map_err(HarnessError::io("what the follower saw"))?;
    if !text.trim_end().ends_with("the end") {
        return Err(HarnessError::broken(format!("the end of the service is missing: {text}")));
    }
    cluster.wait_until_healthy()
}

/// A restarted agent queries the leader instead of its own outdated state.
fn restarted_agent(cluster: &mut Cluster) -> TestResult {
    let elsewhere = format!("{TALKER}[service.placement]\nrequire = [\"zone in (n2, n3)\"]\n");
    cluster.host(ASKED)?.stop_agent()?;
    cluster.api().apply(&elsewhere)?;
    let host = place(cluster, None)?;
    // The instance is running before it has printed anything.
    cluster.ctl(&["service", "logs", "talker"]).eventually_prints(&[&begins_on(&host)])?;
    cluster.host(ASKED)?.start()?;
    answered(cluster, 0)?;
    cluster.host(ASKED)?.stop_agent()?;
    cluster.api().remove_service("talker")?;
    cluster.host(ASKED)?.start()?;
    answered(cluster, 105)?;
    cluster.wait_until_healthy()
}

/// Checks the contacted agent's first response after it has started listening and reached the leader in time.
fn answered(cluster: &mut Cluster, status: i32) -> TestResult {
    let host = cluster.host(ASKED)?;
    let fallbacks = || host.log_tail(usize::MAX).matches(USES_OWN_STATE).count();
    let first = wait::try_until(PATIENCE, "the agent that was away to answer", || {
        let (before, began) = (fallbacks(), wait::Moment::now());
        let response = host.musterctl(&["service", "logs", "talker"])?;
        let has_timed_out = began.elapsed() >= CATCH_UP_TIME && fallbacks() > before;
        Ok(if response.is_transient_failure() || has_timed_out { Err(response.text()) } else { Ok(response) })
    })?;
    check_output(&first, status, &["talker"])
}

/// The remaining host serves its logs without a quorum.
fn without_a_quorum(cluster: &mut Cluster) -> TestResult {
    cluster.form()?;
    cluster.api().apply(TALKER)?;
    let left = place(cluster, None)?;
    // The instance is running before it has printed anything.
    cluster.ctl(&["service", "logs", "talker"]).eventually_prints(&[&begins_on(&left)])?;
    for host in cluster.others(&[&left]) {
        cluster.host(&host)?.crash()?;
    }
    cluster.ctl(&["service", "logs", "talker"]).once().prints(&[&begins_on(&left)])
}

/// A `musterctl service logs -f` process, which is killed when this is dropped.
struct Follower(Child);

impl Follower {
    fn ends(&mut self) -> TestResult {
        wait::until(PATIENCE, "the follower to end", || match self.0.try_wait() {
            Ok(Some(status)) if status.success() => Ok(()),
            other => Err(format!("{other:?}")),
        })
    }
}

impl Drop for Follower {
    fn drop(&mut self) {
        // Either it has already exited, or the error cannot be handled.
        let _ended = muster_harness::tool::end(&mut self.0);
    }
}

fn begins_on(host: &str) -> String {
    format!("begins on {host}")
}

/// Waits until the service runs on a host other than `old`, and returns that host.
fn place(cluster: &Cluster, old: Option<&str>) -> Result<String, HarnessError> {
    cluster.api().until(PATIENCE, "the service to run", |status| {
        let service = status.services.iter().find(|service| service.name == "talker");
        let mut instances = service.into_iter().flat_map(|service| &service.instances);
        let found = instances.find(|i| i.state == "running" && Some(i.node.as_str()) != old);
        found.map(|instance| instance.node.clone()).ok_or_else(|| format!("{service:?}"))
    })
}

/// Waits until the log has the start line of each of these hosts, in this order and without duplicates. Only trailing lines may
/// be missing in the meantime.
fn sees(log: &Path, hosts: &[&str]) -> TestResult {
    let wanted: Vec<String> = hosts.iter().map(|host| begins_on(host)).collect();
    wait::try_until(PATIENCE, &format!("the follower to see {wanted:?}"), || {
        let text = std::fs::read_to_string(log).map_err(HarnessError::io("what the follower saw"))?;
        // A line may be half written.
        let complete_lines = &text[..text.rfind('\n').map_or(0, |end| end + 1)];
        let found: Vec<&str> =
            complete_lines.lines().filter_map(|line| Some(&line[line.find("begins on")?..])).collect();
        if found == wanted {
            return Ok(Ok(()));
        }
        let is_begun =
            wanted.len() > found.len() && found.iter().zip(&wanted).all(|(seen, line)| seen == line);
        if is_begun { Ok(Err(text)) } else { Err(HarnessError::broken(format!("it saw {found:?}"))) }
    })
}
