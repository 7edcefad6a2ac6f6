//! `muster dev --tour`: demonstrates failovers and measures them from the service's own timestamps.

use std::collections::BTreeMap;
use std::time::Duration;

use muster_core::id::{ServiceName, TaskName};
use muster_core::spec::{Driver, ExecSpec, Mode, ServiceSpec, TaskSpec};
use muster_proto::v1::ClusterStatus;
use muster_view::state::{HasState, InstanceState, NodeState};

use super::client::Client;
use super::cluster::DevCluster;
use super::{DevError, print_line};
use crate::demo_service::{self, Run};
use muster_base::clock;

const SERVICE: &str = "hello";
/// How long any step may take.
const STEP_TIMEOUT: Duration = Duration::from_secs(20);
/// The polling interval for the stamps.
const LOOK_EVERY: Duration = Duration::from_millis(5);

/// The result of one step's measurement.
struct Gap {
    event: String,
    gap: Duration,
}

/// Runs the tour and prints the results. Fails if a guarantee is violated.
pub(super) async fn play(cluster: &mut DevCluster, client: &Client) -> Result<(), DevError> {
    client.apply(example(cluster)?).await?;
    let mut host = wait_running(client).await?;
    wait_stamped(cluster, &host).await?;
    print_line(&format!("\nservice {SERVICE} (exclusive: at most one instance) runs on {host}"));
    let mut gaps = Vec::new();
    for leads in [true, false] {
        host = crash_round(cluster, client, &host, leads, &mut gaps).await?;
    }
    if cluster.network().is_some() {
        host = cut_round(cluster, client, &host, &mut gaps).await?;
    }
    drain_round(cluster, client, &host, &mut gaps).await?;
    cluster.check()?;
    conclude(cluster, &gaps)
}

fn example(cluster: &DevCluster) -> Result<muster_proto::v1::ServiceSpec, DevError> {
    let name = |e: muster_core::id::NameError| DevError::Broken(e.to_string());
    let command =
        vec![cluster.exe().display().to_string(), "stamp".to_owned(), cluster.stamps().display().to_string()];
    let exec = ExecSpec { command, env: BTreeMap::new(), ..ExecSpec::default() };
    let task = TaskSpec::new(TaskName::new("stamp").map_err(name)?, Driver::Exec(exec));
    let service = ServiceName::new(SERVICE).map_err(name)?;
    let spec = ServiceSpec::with_defaults(service, Mode::Exclusive, vec![task]);
    Ok(muster_wire::spec_to_proto(&ServiceSpec { enforcement: cluster.enforcement, ..spec }))
}

fn host_of(status: &ClusterStatus) -> Option<&str> {
    let service = status.services.iter().find(|s| s.name == SERVICE)?;
    service.instances.iter().find(|i| i.state() == InstanceState::Running).map(|i| i.node.as_str())
}

async fn wait_running(client: &Client) -> Result<String, DevError> {
    let status = client.until(STEP_TIMEOUT, "the service to run", |s| host_of(s).is_some()).await?;
    Ok(host_of(&status).unwrap_or_default().to_owned())
}

/// Kills the host of the service. Returns the node on which it runs afterwards.
async fn crash_round(
    cluster: &mut DevCluster,
    client: &Client,
    host: &str,
    leads: bool,
    gaps: &mut Vec<Gap>,
) -> Result<String, DevError> {
    make_leader(cluster, client, host, leads).await?;
    let role = if leads { "the Raft leader" } else { "a follower" };
    print_line(&format!("killing the agent and the guard of {host}, {role} ..."));
    let before = runs(cluster)?.len();
    cluster.node_mut(host)?.crash()?;
    let (old, new) = next_run(cluster, before).await?;
    let gap = report(&format!("{host} ({role}) crashed"), &old, &new, gaps)?;
    print_line(&format!("  {SERVICE} runs on {} {} ms later", new.node, gap.as_millis()));
    cluster.start_again(host)?;
    await_rejoin(cluster, client, host).await
}

/// Waits until the host has rejoined the cluster. Returns the node on which the service runs then.
async fn await_rejoin(cluster: &DevCluster, client: &Client, host: &str) -> Result<String, DevError> {
    let nodes = cluster.size();
    client
        .until(STEP_TIMEOUT, "the host to rejoin", |s| {
            s.nodes.iter().filter(|n| n.state() == NodeState::Alive).count() == nodes
                && s.voters_alive == s.voters
        })
        .await?;
    print_line(&format!("  {host} is back; {SERVICE} stays where it is"));
    let now = wait_running(client).await?;
    wait_stamped(cluster, &now).await?;
    Ok(now)
}

/// Partitions the host of the service, which keeps running and cannot be told to stop. Returns the node on which the service runs
/// once the host is back.
async fn cut_round(
    cluster: &DevCluster,
    client: &Client,
    host: &str,
    gaps: &mut Vec<Gap>,
) -> Result<String, DevError> {
    let Some(network) = cluster.network() else { return Ok(host.to_owned()) };
    print_line(&format!("disconnecting {host} from all other nodes ..."));
    let before = runs(cluster)?.len();
    let cut_ns = demo_service::monotonic_ns();
    network.cut(host)?;
    let (old, new) = next_run(cluster, before).await?;
    let outage = Duration::from_nanos(new.first_ns.saturating_sub(cut_ns));
    gaps.push(Gap { event: format!("{host} cut off (from the cut)"), gap: outage });
    print_line(&format!("  {SERVICE} runs on {} {} ms after the cut", new.node, outage.as_millis()));
    let margin = report("  margin between old and new instance", &old, &new, gaps)?;
    let alive = Duration::from_nanos(old.last_ns.saturating_sub(cut_ns));
    print_line(&format!(
        "  the instance on {host} stopped running {} ms after the cut, {:.1} ms before the new one started",
        alive.as_millis(),
        millis(margin)
    ));
    network.heal(host)?;
    await_rejoin(cluster, client, host).await
}

/// Waits for the first stamp, because an instance that is killed before it leaves nothing to measure from.
async fn wait_stamped(cluster: &DevCluster, host: &str) -> Result<(), DevError> {
    let until = clock::monotonic() + STEP_TIMEOUT;
    while runs(cluster)?.last().is_none_or(|run| run.node != host) {
        if clock::monotonic() > until {
            let awaited = format!("the first timestamp of {SERVICE} on {host}");
            return Err(DevError::TimedOut { awaited, waited_s: STEP_TIMEOUT.as_secs() });
        }
        tokio::time::sleep(LOOK_EVERY).await;
    }
    Ok(())
}

async fn make_leader(cluster: &DevCluster, client: &Client, host: &str, leads: bool) -> Result<(), DevError> {
    let is_so = |leader: &str| !leader.is_empty() && (leader == host) == leads;
    if is_so(&client.status().await?.leader) {
        return Ok(());
    }
    let other = cluster.nodes().iter().map(super::node::DevNode::name).find(|n| *n != host);
    let to = if leads { Some(host) } else { other };
    client.transfer_leader(to.unwrap_or_default()).await?;
    client.until(STEP_TIMEOUT, "the leadership to move", |s| is_so(&s.leader)).await.map(|_| ())
}

async fn drain_round(
    cluster: &mut DevCluster,
    client: &Client,
    host: &str,
    gaps: &mut Vec<Gap>,
) -> Result<(), DevError> {
    print_line(&format!("draining {host} ..."));
    let before = runs(cluster)?.len();
    client.drain(host).await?;
    let (old, new) = next_run(cluster, before).await?;
    let gap = report(&format!("{host} drained"), &old, &new, gaps)?;
    print_line(&format!("  {SERVICE} moved to {}; it was down for {:.1} ms", new.node, millis(gap)));
    Ok(())
}

fn runs(cluster: &DevCluster) -> Result<Vec<Run>, DevError> {
    demo_service::runs(&cluster.stamps(), SERVICE).map_err(DevError::io("reading the timestamps"))
}

/// Waits until there are more than `before` runs. Returns the previous run and the new one.
async fn next_run(cluster: &DevCluster, before: usize) -> Result<(Run, Run), DevError> {
    let until = clock::monotonic() + STEP_TIMEOUT;
    loop {
        let mut all = runs(cluster)?;
        if all.len() > before && all.len() >= 2 {
            let new = all.pop().expect("there are at least two");
            let old = all.pop().expect("there are at least two");
            return Ok((old, new));
        }
        if clock::monotonic() > until {
            let awaited = format!("{SERVICE} to run on another node");
            return Err(DevError::TimedOut { awaited, waited_s: STEP_TIMEOUT.as_secs() });
        }
        tokio::time::sleep(LOOK_EVERY).await;
    }
}

fn report(event: &str, old: &Run, new: &Run, gaps: &mut Vec<Gap>) -> Result<Duration, DevError> {
    if new.first_ns <= old.last_ns {
        return Err(DevError::Broken(format!("two instances of {SERVICE} overlapped: {event}")));
    }
    let gap = Duration::from_nanos(new.first_ns - old.last_ns);
    gaps.push(Gap { event: event.to_owned(), gap });
    Ok(gap)
}

fn conclude(cluster: &DevCluster, gaps: &[Gap]) -> Result<(), DevError> {
    let all = runs(cluster)?;
    let overlap = demo_service::longest_overlap(&all);
    print_line("\n  event                                    downtime, from the service's timestamps");
    for gap in gaps {
        print_line(&format!("  {:<40} {:>8.1} ms", gap.event, millis(gap.gap)));
    }
    print_line(&format!("  {:<40} {:>8.1} ms", "overlap of two instances (split brain)", millis(overlap)));
    if overlap.is_zero() {
        Ok(())
    } else {
        Err(DevError::Broken(format!(
            "two instances of {SERVICE} ran at the same time for {:.1} ms",
            millis(overlap)
        )))
    }
}

#[allow(clippy::cast_precision_loss, reason = "for people; a gap is far below 2^52 microseconds")]
fn millis(gap: Duration) -> f64 {
    gap.as_micros() as f64 / 1000.0
}
