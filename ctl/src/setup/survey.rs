//! Collects the facts about the hosts and their links. It changes nothing.

use std::time::Duration;

use futures::future::join_all;
use muster_commands::ssh::{Destination, Prompts};
use muster_core::problem::public_ports::is_public;

use super::facts::{Facts, Host};
use super::plan::{self, Plan, Request};
use super::programs::{self, Program};
use super::remote::Remote;
use super::{firewall, package, profile};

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
    let mut hosts = Vec::new();
    let mut obstacles = Vec::new();
    for (destination, surveyed) in all.iter().zip(join_all(surveys).await) {
        match surveyed {
            Ok(host) => hosts.push(host),
            Err(cause) => obstacles.push(format!("{destination}: {cause}")),
        }
    }
    let needed = plan::needed_programs(request, &hosts);
    let programs: Vec<_> =
        hosts.iter().map(|host| [needed.clone(), request.inherited(&hosts, host)].concat()).collect();
    let results = join_all(
        hosts.iter_mut().zip(&programs).map(|(host, programs)| add_candidates(remote, host, programs)),
    )
    .await;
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
    let packages = programs::surveyed(&request.programs);
    let units = programs::units().chain([plan::AGENT_UNIT]).collect::<Vec<_>>().join(" ");
    let words: Vec<&str> =
        ["survey", &units].into_iter().chain(packages.iter().map(String::as_str)).collect();
    let facts = remote.call(&host, &words).await?;
    host.facts.extend(facts);

    let is_comparable =
        host.facts.is_debian() && (host.is_member() || host.facts.has_muster()) && !is_leaving;
    if is_comparable && let Some(path) = request.package(&host) {
        match package::compare(remote, &host, path).await {
            Ok(facts) => host.facts.extend(facts),
            Err(cause) if request.upgrade => {
                return Err(format!("cannot read the package {}: {cause}", path.display()));
            }
            // This host does not need the package.
            Err(_) => {}
        }
    }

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

/// Returns the slowest round trip between the hosts' cluster addresses, or the obstacles if a connection fails.
pub async fn slowest_link(remote: Remote, hosts: &[Host], plan: &Plan) -> Result<Duration, Vec<String>> {
    let addresses: Vec<String> = plan.addresses.iter().map(|(_, address)| address.to_string()).collect();
    let words: Vec<&str> = ["measure"].into_iter().chain(addresses.iter().map(String::as_str)).collect();
    let results = join_all(plan.addresses.iter().map(|(index, _)| remote.call(&hosts[*index], &words))).await;
    let mut slowest = Duration::ZERO;
    let mut missed = Vec::new();
    let mut obstacles = Vec::new();
    for (&(index, own), result) in plan.addresses.iter().zip(results) {
        let measured = match result {
            Ok(measured) => measured,
            Err(cause) => {
                obstacles.push(hosts[index].about(&cause));
                continue;
            }
        };
        for &(_, peer) in plan.addresses.iter().filter(|(_, peer)| *peer != own) {
            match profile::round_trip(&measured, peer) {
                Some(round_trip) => slowest = slowest.max(round_trip),
                None => missed.push((own, peer)),
            }
        }
    }
    obstacles.extend(firewall::obstacles(hosts, plan, &missed));
    if obstacles.is_empty() { Ok(slowest) } else { Err(obstacles) }
}
