//! A virtual IP, as seen by a client on the switch.

use std::net::IpAddr;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use muster_harness::address::{self, AddressProber};
use muster_harness::wait::{Moment, millis};
use muster_harness::{Cluster, HarnessError, Host, Metronome, network, processes, tool, wait};
use muster_test_support::PATIENCE;
use nix::unistd::Pid;

use super::{DriverUnderTest, ObservedRun};
use crate::stage::TestResult;

const ADDRESS: &str = "10.77.0.50";
const ADDRESS_V6: &str = "fd77::50";
const ANSWER_TIME: Duration = Duration::from_millis(100);
/// The time limit for clients to reach an address on its new host. Without an announcement, they would need many seconds.
const FOLLOWED: Duration = Duration::from_millis(50);
/// The allowed downtime of each of two moved addresses. Up to 240 ms was measured during a concurrent build.
const MOVED: Duration = Duration::from_millis(500);
/// How long a new holder may take to be reached. After this time the client's neighbour entry can expire, and the client
/// would find the holder without an announcement.
const ANNOUNCED: Duration = Duration::from_secs(15);

#[derive(Default)]
pub struct Address {
    had_two: AtomicBool,
}

impl DriverUnderTest for Address {
    fn driver(&self) -> &'static str {
        "vip"
    }

    fn keys(&self, _cluster: &Cluster) -> String {
        format!("address = {ADDRESS:?}\n")
    }

    fn program(&self) -> &'static str {
        "hold-address"
    }

    fn greeting(&self) -> &'static str {
        "10.77.0.50 is held on eth0"
    }

    fn restart_timeout(&self) -> Duration {
        ANNOUNCED
    }

    fn look(&self, cluster: &Cluster, service: &str) -> Result<ObservedRun, String> {
        let mut holders = Vec::new();
        for host in cluster.hosts() {
            let held = holder(host, service).map_err(|error| error.to_string())?;
            holders.extend(held.map(|pid| (host, pid)));
        }
        self.had_two.fetch_or(holders.len() > 1, Ordering::Relaxed);
        let [(host, pid)] = holders[..] else { return Err(format!("{} hosts hold it", holders.len())) };
        answers(&cluster.network().switch(), ADDRESS)?;
        let (cached, own) = (learnt(cluster, ADDRESS)?, hardware(host)?);
        if cached != own {
            return Err(format!("{own} on {} holds it, and {cached} answers", host.name()));
        }
        Ok(ObservedRun { node: host.name().to_owned(), run: pid.to_string() })
    }

    fn check_no_overlap(&self, _cluster: &Cluster, service: &str) -> TestResult {
        if self.had_two.load(Ordering::Relaxed) {
            return Err(HarnessError::safety(format!("two hosts held the address of {service}")));
        }
        Ok(())
    }

    fn traces(&self, host: &Host) -> Result<(), String> {
        let shown = tool::run("ip", &["-n", host.namespace(), "-o", "link", "show", "type", "tun"]);
        let shown = shown.map_err(|error| error.to_string())?.text();
        if shown.is_empty() { Ok(()) } else { Err(shown) }
    }
}

/// The process that holds the address on a host.
pub fn holder(host: &Host, service: &str) -> Result<Option<Pid>, HarnessError> {
    let is_it = |pid: &Pid| {
        processes::is_alive(*pid)
            && processes::arguments(*pid).any(|word| word == "hold-address")
            && processes::environment(*pid, "MUSTER_SERVICE").as_deref() == Some(service)
    };
    Ok(processes::inside(host.namespace())?.into_iter().find(is_it))
}

/// Checks that a host responds at the address to a client in that namespace.
pub fn answers(namespace: &str, address: &str) -> Result<(), String> {
    let namespace = namespace.to_owned();
    let address: IpAddr = address.parse().map_err(|error| format!("{address}: {error}"))?;
    let asking = std::thread::spawn(move || {
        network::enter(&namespace).map_err(|error| error.to_string())?;
        address::knock(address, ANSWER_TIME)
    });
    asking.join().map_err(|_| "the thread panicked".to_owned())?
}

/// The MAC address that the switch's neighbour table has for an IP address.
fn learnt(cluster: &Cluster, address: &str) -> Result<String, String> {
    word_behind("lladdr", &["-n", &cluster.network().switch(), "neigh", "show", address])
}

fn hardware(host: &Host) -> Result<String, String> {
    word_behind("link/ether", &["-n", host.namespace(), "-o", "link", "show", "eth0"])
}

fn word_behind(key: &str, ip: &[&str]) -> Result<String, String> {
    let printed = tool::run("ip", ip).map_err(|error| error.to_string())?.text();
    let found = printed.split_whitespace().skip_while(|word| *word != key).nth(1).map(str::to_owned);
    found.ok_or_else(|| format!("no {key}: {printed}"))
}

/// IPv4 and IPv6 addresses move with their service, and a continuously probing client loses them only briefly.
pub fn moves(cluster: &mut Cluster) -> TestResult {
    const SERVICE: &str = "addresses";
    for (at, host) in cluster.hosts().iter().enumerate() {
        tool::ip(&format!("-n {} addr add fd77::{}/64 dev eth0 nodad", host.namespace(), at + 1))?;
    }
    let switch = cluster.network().switch();
    tool::ip(&format!("-n {switch} addr add fd77::ff/64 dev sw0 nodad"))?;
    let task = |address: &str, name: &str| {
        format!("[[service.task]]\nname = {name:?}\n[service.task.vip]\naddress = {address:?}\n")
    };
    let tasks = task(ADDRESS, "v4") + &task(ADDRESS_V6, "v6");
    cluster.api().apply(&format!("[[service]]\nname = {SERVICE:?}\n{tasks}"))?;
    for address in [ADDRESS, ADDRESS_V6] {
        wait::until(PATIENCE, &format!("{address} to answer"), || answers(&switch, address))?;
    }
    for (name, address) in [("v4", ADDRESS), ("v6", ADDRESS_V6)] {
        let (metronome, address) = (Metronome::start(), address.parse().expect("it is one"));
        let (_stamping, client) =
            (address::stamp(cluster, name, address), AddressProber::start(cluster, address));
        cluster.wait_until_healthy()?;
        let old = cluster.stamps().running(name, PATIENCE)?;
        client.around(Moment::now())?;
        cluster.api().move_service(SERVICE, &cluster.others(&[&old.node])[0], false)?;
        let (new, gap) = cluster.stamps().next_run(name, &old, PATIENCE)?;
        let (last, first) = client.around(address::amid(&new, gap))?;
        let (away, followed) = (first.since(last), first.since(Moment(new.first_ns)));
        let seen = format!(
            "{address} was away for {:.1} ms, {:.1} of them on its new host",
            millis(away),
            millis(followed)
        );
        println!("    {seen}");
        let late = metronome.late(last, first);
        if away > MOVED + late || followed > FOLLOWED + late {
            return Err(HarnessError::broken(seen));
        }
    }
    cluster.api().remove_service(SERVICE)
}

/// An address that another machine has is not taken, and its owner is reported. Without the conflict check it is taken, which is
/// necessary in networks that respond on behalf of a failed host.
pub fn is_taken(cluster: &mut Cluster) -> TestResult {
    const SERVICE: &str = "taken";
    let switch = cluster.network().switch();
    tool::ip(&format!("-n {switch} addr add {ADDRESS}/32 dev sw0"))?;
    let file = format!(
        "[[service]]\nname = {SERVICE:?}\n[[service.task]]\nname = \"address\"\n[service.task.vip]\naddress = {ADDRESS:?}\n"
    );
    let result = cluster.api().apply(&file).and_then(|()| {
        cluster
            .ctl(&["service", "explain", SERVICE])
            .eventually_prints(&["another machine has 10.77.0.50"])?;
        let owner = word_behind("link/ether", &["-n", &switch, "-o", "link", "show", "sw0"]);
        let owner = owner.map_err(HarnessError::broken)?;
        let logs = || cluster.ctl(&["service", "logs", SERVICE, "--all-hosts"]);
        logs().eventually_prints(&[&owner])?;
        cluster.api().remove_service(SERVICE)?;
        cluster.api().apply(&format!("{file}conflict_check = false\n"))?;
        logs().eventually_prints(&["10.77.0.50 is held on eth0"])
    });
    tool::ip(&format!("-n {switch} addr del {ADDRESS}/32 dev sw0"))?;
    cluster.api().remove_service(SERVICE)?;
    result
}
