//! Virtual IPs on a separate client network (`eth1`), which fails while the cluster network stays healthy.

use std::time::Duration;

use muster_harness::wait::{Moment, millis};
use muster_harness::{Cluster, HarnessError, Metronome, tool, wait};
use muster_test_support::PATIENCE;

use super::vip::{answers, holder};
use crate::stage::TestResult;

const SERVICE: &str = "front";
const ADDRESS: &str = "10.77.1.50";
/// In subnets in which only the client has an address.
const OUTSIDE: [&str; 2] = ["10.88.0.50", "fd88::50"];
/// Clients must reach the address again this soon after a fault.
const RECOVERY: Duration = Duration::from_secs(3);

/// Forms the cluster and connects every host to a second bridge, which is also client and gateway.
fn form(cluster: &mut Cluster) -> TestResult {
    let switch = cluster.network().switch();
    tool::ip(&format!("-n {switch} link add sw1 address 02:77:00:00:01:fe up type bridge forward_delay 0"))?;
    for address in ["10.77.1.254/24", "10.88.0.254/20", "fd88::fe/64 nodad"] {
        tool::ip(&format!("-n {switch} addr add {address} dev sw1"))?;
    }
    for (at, host) in cluster.hosts().iter().enumerate() {
        let (name, own) = (host.name(), host.namespace());
        tool::ip(&format!("-n {switch} link add {name}-1 type veth peer name eth1 netns {own}"))?;
        port(cluster, name, "master sw1 up")?;
        tool::ip(&format!("-n {own} addr add 10.77.1.{}/24 dev eth1", at + 1))?;
        tool::ip(&format!("-n {own} link set eth1 up"))?;
    }
    cluster.form()
}

/// Changes the switch port of a host's `eth1`.
fn port(cluster: &Cluster, host: &str, change: &str) -> TestResult {
    tool::ip(&format!("-n {} link set {host}-1 {change}", cluster.network().switch()))
}

/// Applies a service with a server, followed by one `vip` task for each address with its additional keys.
fn apply(cluster: &Cluster, vips: &[(&str, &str)]) -> TestResult {
    let task = |(at, (address, keys)): (usize, &(&str, &str))| {
        format!("[[service.task]]\nname = \"vip{at}\"\n[service.task.vip]\naddress = {address:?}\n{keys}\n")
    };
    let tasks: String = vips.iter().enumerate().map(task).collect();
    cluster.api().apply(&format!(
        "[[service]]\nname = {SERVICE:?}\n[[service.task]]\nname = \"server\"\n[service.task.exec]\n\
         command = [\"/bin/sleep\", \"1000\"]\n{tasks}"
    ))
}

/// Waits until the client reaches these addresses, and returns the host that holds them.
fn reached(cluster: &Cluster, addresses: &[&str]) -> Result<String, HarnessError> {
    wait::until(PATIENCE, &format!("{addresses:?} to answer"), || {
        addresses.iter().try_for_each(|address| answers(&cluster.network().switch(), address))?;
        let host = cluster.hosts().iter().find(|host| matches!(holder(host, SERVICE), Ok(Some(_))));
        host.map(|host| host.name().to_owned()).ok_or_else(|| "no host holds them".to_owned())
    })
}

/// Causes a fault, and returns the host on which the addresses answer within [`RECOVERY`].
fn recovers(
    cluster: &Cluster,
    addresses: &[&str],
    name: &str,
    fault: impl FnOnce() -> TestResult,
) -> Result<String, HarnessError> {
    let metronome = Metronome::start();
    fault()?;
    let begin = Moment::now();
    let with_history = |error: String| {
        let events =
            cluster.musterctl(&["-o", "json", "events"]).map(|events| events.text()).unwrap_or_default();
        HarnessError::broken(format!("{events}\n{error}"))
    };
    let host = reached(cluster, addresses).map_err(|error| with_history(error.to_string()))?;
    let end = Moment::now();
    let seen = format!("{name}: reachable again after {:.0} ms", millis(end.since(begin)));
    println!("    {seen}");
    if end.since(begin) > RECOVERY + metronome.late(begin, end) {
        return Err(with_history(seen));
    }
    Ok(host)
}

fn explains(cluster: &Cluster, words: &str) -> TestResult {
    cluster.ctl(&["-o", "json", "service", "explain", SERVICE]).eventually_prints(&[words])
}

/// Tables wrap their cells, so texts are compared in JSON.
fn status_shows(cluster: &Cluster, words: &str) -> TestResult {
    cluster.ctl(&["-o", "json", "status"]).eventually_prints(&[words])
}

/// The service leaves a host without carrier, cannot be moved there, and returns when any host has one again.
pub fn follows_the_carrier(cluster: &mut Cluster) -> TestResult {
    const CAUSE: &str = "cannot serve the virtual IP 10.77.1.50: eth1 has no carrier";
    form(cluster)?;
    apply(cluster, &[(ADDRESS, "")])?;
    let first = reached(cluster, &[ADDRESS])?;
    let second = recovers(cluster, &[ADDRESS], "no carrier", || port(cluster, &first, "down"))?;
    explains(cluster, CAUSE)?;
    let refused = cluster.ctl(&["move", SERVICE, "--to", &first]).response()?;
    if refused.status == 0 || !refused.text().contains(CAUSE) {
        return Err(HarnessError::broken(format!("the move was not refused: {}", refused.text())));
    }

    cluster.hosts().iter().try_for_each(|host| port(cluster, host.name(), "down"))?;
    status_shows(cluster, &format!("is waiting for its host: it {CAUSE}"))?;
    cluster.ctl(&["check"]).exits(2, &[SERVICE])?;
    port(cluster, &first, "up")?;
    match reached(cluster, &[ADDRESS])? {
        third if third == first => Ok(()),
        third => Err(HarnessError::broken(format!("it went from {first} to {second} to {third}"))),
    }
}

/// During a pause, the holder outlasts the loss of the carrier. After the pause, it does not.
pub fn waits_in_a_pause(cluster: &mut Cluster) -> TestResult {
    form(cluster)?;
    apply(cluster, &[(ADDRESS, "")])?;
    let name = reached(cluster, &[ADDRESS])?;
    let process = || holder(&cluster.hosts()[0], SERVICE);
    let before = process()?;
    cluster.ctl(&["cluster", "pause", "--for", "5m"]).prints(&["paused"])?;
    port(cluster, &name, "down")?;
    explains(cluster, "eth1 has no carrier")?;
    let since = Moment::now();
    wait::until(PATIENCE, "three times the holder's grace period", || {
        (since.elapsed() >= RECOVERY).then_some(()).ok_or_else(|| "it has not passed".to_owned())
    })?;
    port(cluster, &name, "up")?;
    reached(cluster, &[ADDRESS])?;
    if process()? != before {
        return Err(HarnessError::broken("the holder was restarted during the pause"));
    }

    cluster.ctl(&["cluster", "resume"]).prints(&["ended"])?;
    port(cluster, &name, "down")?;
    wait::until(PATIENCE, "the holder to exit", || {
        matches!(process(), Ok(None)).then_some(()).ok_or_else(|| "it runs".to_owned())
    })
}

/// The service leaves a host whose port has carrier but leads nowhere, with either IP version.
pub fn follows_the_gateway(cluster: &mut Cluster) -> TestResult {
    // The switch would otherwise answer ARP for its own address on the detached port.
    const ISOLATED: &str = "nomaster arp off";
    form(cluster)?;
    let v6 = "interface = \"eth1\"\nprefix_length = 64\ngateway = \"fd88::fe\"";
    apply(cluster, &[(ADDRESS, "gateway = \"10.77.1.254\""), (OUTSIDE[1], v6)])?;
    let addresses = [ADDRESS, OUTSIDE[1]];
    let first = reached(cluster, &addresses)?;
    let second = recovers(cluster, &addresses, "no gateway", || port(cluster, &first, ISOLATED))?;
    explains(cluster, "10.77.1.50: the gateway 10.77.1.254 does not respond on eth1")?;
    explains(cluster, "fd88::50: the gateway fd88::fe does not respond on eth1")?;
    port(cluster, &first, "master sw1")?;
    cluster.others(&[&first]).iter().try_for_each(|host| port(cluster, host, ISOLATED))?;
    match reached(cluster, &addresses)? {
        third if third == first => Ok(()),
        third => Err(HarnessError::broken(format!("it went from {first} to {second} to {third}"))),
    }
}

/// Addresses outside the host's subnets need a prefix length. The holder then restores any part of its configuration that is
/// removed.
pub fn repairs_itself(cluster: &mut Cluster) -> TestResult {
    form(cluster)?;
    apply(cluster, &[(OUTSIDE[0], "interface = \"eth1\"")])?;
    explains(
        cluster,
        "eth1 is not in the subnet of 10.88.0.50, and the host has no route to it; set prefix_length",
    )?;
    let keys = [20, 64].map(|length| format!("interface = \"eth1\"\nprefix_length = {length}"));
    apply(cluster, &[(OUTSIDE[0], &keys[0]), (OUTSIDE[1], &keys[1])])?;
    reached(cluster, &OUTSIDE)?;

    let host = &cluster.hosts()[0];
    let ip = |line: &str| {
        let args: Vec<&str> = ["-n", host.namespace()].into_iter().chain(line.split(' ')).collect();
        tool::run("ip", &args)?.success().map(|finished| finished.stdout)
    };
    let device = |address: &str| {
        let line = ip(&format!("-o addr show to {address}"))?;
        line.split_whitespace().nth(1).map(str::to_owned).ok_or_else(|| HarnessError::broken("no device"))
    };
    let before = holder(host, SERVICE)?;
    for (fault, address) in [
        ("addr flush dev DEVICE", OUTSIDE[0]),
        ("link set DEVICE down", OUTSIDE[1]),
        ("link del DEVICE", OUTSIDE[0]),
        ("route del 10.88.0.0/20", OUTSIDE[0]),
        ("route del fd88::/64", OUTSIDE[1]),
        ("link set eth1 address 02:77:00:00:01:99", OUTSIDE[0]),
    ] {
        recovers(cluster, &OUTSIDE, fault, || ip(&fault.replace("DEVICE", &device(address)?)).map(drop))?;
    }
    if holder(host, SERVICE)? != before {
        return Err(HarnessError::broken("the holder was restarted instead of repairing the address"));
    }

    // The instance is not stopped for an update that no host can serve.
    apply(cluster, &[(OUTSIDE[0], "interface = \"eth9\"")])?;
    cluster
        .ctl(&["-o", "json", "service", "history", SERVICE])
        .eventually_prints(&["was not touched", "no interface eth9"])?;
    if holder(host, SERVICE)? != before {
        return Err(HarnessError::broken("the holder was stopped for an update that cannot work"));
    }
    apply(cluster, &[(OUTSIDE[0], &keys[0]), (OUTSIDE[1], &keys[1])])?;

    ip("link set eth1 down")?;
    status_shows(cluster, "eth1 is down")?;
    ip("link set eth1 up")?;
    reached(cluster, &OUTSIDE)?;

    cluster.api().remove_service(SERVICE)?;
    wait::until(PATIENCE, "the route to go with its holder", || {
        let routes = ip("route show 10.88.0.0/20").map_err(|error| error.to_string())?;
        if routes.is_empty() { Ok(()) } else { Err(routes) }
    })
}
