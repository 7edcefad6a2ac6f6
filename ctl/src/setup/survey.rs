//! Collects the facts about the hosts and their links. It changes nothing.

use std::time::Duration;

use futures::future::join_all;
use muster_commands::context::DEFAULT_PORT;
use muster_commands::ssh::{Destination, Prompts};
use muster_core::problem::public_ports::is_public;

use super::facts::{Facts, Host};
use super::plan::{self, Plan, Request};
use super::programs::{DOCKER_CE, Program};
use super::remote::Remote;
use super::{profile, tunnel};

/// Returns the hosts that have responded, and an obstacle for each of the others.
pub async fn hosts(
    remote: Remote,
    request: &Request,
    staying: &[Destination],
    leaving: Option<&Destination>,
) -> (Vec<Host>, Vec<String>) {
    let all: Vec<&Destination> = staying.iter().chain(leaving).collect();
    let mut logins = Vec::new();
    // Only one ssh can ask at the terminal at a time.
    for group in all.chunks(if remote.0 == Prompts::Allowed { 1 } else { usize::MAX }) {
        logins.extend(join_all(group.iter().map(|destination| remote.log_in(destination))).await);
    }
    let surveys = all.iter().zip(logins).enumerate().map(|(index, (destination, login))| {
        survey(remote, request, destination, login, index >= staying.len())
    });
    let (mut hosts, mut obstacles) = (Vec::new(), Vec::new());
    for (destination, surveyed) in all.iter().zip(join_all(surveys).await) {
        match surveyed {
            Ok(host) => hosts.push(host),
            Err(cause) => obstacles.push(format!("{destination}: {cause}")),
        }
    }
    let programs = plan::needed_programs(request, &hosts);
    let results = join_all(hosts.iter_mut().map(|host| add_candidates(remote, host, &programs))).await;
    obstacles.extend(results.into_iter().filter_map(Result::err));
    (hosts, obstacles)
}

async fn survey(
    remote: Remote,
    request: &Request,
    destination: &Destination,
    login: Result<Facts, String>,
    is_leaving: bool,
) -> Result<Host, String> {
    let mut host = Host { destination: destination.clone(), facts: login?, resolved: None, is_leaving };
    let wireguard = Program::wireguard();
    let packages = request.programs.iter().chain([&wireguard]).flat_map(|program| &program.packages);
    let words: Vec<&str> = ["survey", DOCKER_CE].into_iter().chain(packages.map(String::as_str)).collect();
    let facts = remote.call(&host, &words).await?;
    host.facts.extend(facts);
    if !host.is_member() && host.facts.reached().is_some_and(|it| !is_public(it)) {
        host.resolved = remote.resolve(destination).await;
    }
    Ok(host)
}

/// Adds the versions of the missing packages that the host could install.
async fn add_candidates(remote: Remote, host: &mut Host, programs: &[Program]) -> Result<(), String> {
    let missing: Vec<String> = programs.iter().flat_map(|program| program.missing(&host.facts)).collect();
    if missing.is_empty() || host.is_leaving || !host.facts.is_debian() {
        return Ok(());
    }
    let words: Vec<&str> = ["candidates"].into_iter().chain(missing.iter().map(String::as_str)).collect();
    let facts = remote.call(host, &words).await.map_err(|cause| host.about(&cause))?;
    host.facts.extend(facts);
    Ok(())
}

/// Returns the slowest round trip between the hosts' cluster addresses, or an obstacle for each host that misses another.
pub async fn slowest_link(remote: Remote, hosts: &[Host], plan: &Plan) -> Result<Duration, Vec<String>> {
    let addresses: Vec<String> = plan.addresses.iter().map(|(_, address)| address.to_string()).collect();
    let words: Vec<&str> = ["measure"].into_iter().chain(addresses.iter().map(String::as_str)).collect();
    let results = join_all(plan.addresses.iter().map(|(index, _)| remote.call(&hosts[*index], &words))).await;
    let mut remedy = format!("allow TCP and UDP port {DEFAULT_PORT} between the hosts");
    if !plan.peers.is_empty() {
        remedy = format!(
            "allow UDP port {} between the hosts, and all traffic on the interface wg-muster",
            tunnel::PORT
        );
    }
    let (mut slowest, mut obstacles) = (Duration::ZERO, Vec::new());
    for (&(index, own), result) in plan.addresses.iter().zip(results) {
        let measured = match result {
            Ok(measured) => measured,
            Err(cause) => {
                obstacles.push(hosts[index].about(&cause));
                continue;
            }
        };
        let mut missed = Vec::new();
        for &(_, peer) in plan.addresses.iter().filter(|(_, peer)| *peer != own) {
            match profile::round_trip(&measured, peer) {
                Some(round_trip) => slowest = slowest.max(round_trip),
                None => missed.push(peer.to_string()),
            }
        }
        if !missed.is_empty() {
            obstacles.push(hosts[index].about(&format!("it cannot reach {}; {remedy}", missed.join(", "))));
        }
    }
    if obstacles.is_empty() { Ok(slowest) } else { Err(obstacles) }
}
