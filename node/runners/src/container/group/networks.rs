//! The bridge networks of an instance.
//!
//! A container's address follows from the subnet and the order of the tasks. Every hosts file can therefore list all containers
//! before they run, stays correct when they restart, and needs no DNS server.

use std::collections::BTreeSet;
use std::io;
use std::net::Ipv4Addr;

use hyper::Method;
use muster_core::spec::driver::container::Subnet;
use serde_json::{Value, json};

use crate::container::order::{GROUP_LABEL, Member, Network};
use crate::container::{HoldError, ask, failed};
use crate::engine::{Engine, EngineError, Kind};

/// How often a subnet is requested when other instances take it first.
const SUBNET_ATTEMPTS: usize = 16;
/// The API version of Podman's own endpoints for networks.
const PODMAN_API: (u16, u16) = (4, 0);

/// A container's connection to one network.
pub(super) struct Endpoint {
    pub network: String,
    pub settings: Value,
}

/// Creates the missing networks, and adds the container's first network and its host names to its description. Returns its
/// other networks.
pub(super) async fn provide(
    engine: &Engine,
    instance: &str,
    networks: &[Network],
    container: &mut Value,
) -> Result<Vec<Endpoint>, HoldError> {
    // Declared subnets come first, so that the engine does not choose one of them for another network.
    let mut sorted: Vec<&Network> = networks.iter().collect();
    sorted.sort_by_key(|network| network.subnet.is_none());
    let mut joined = Vec::new();
    for network in sorted {
        let mut addresses: Vec<_> = network.members.iter().map(|member| member.address).collect();
        if !network.external {
            let subnet = subnet_of(engine, instance, network).await?;
            let too_small = || {
                io::Error::other(format!(
                    "{subnet} is too small; set subnet for the network {}",
                    network.name
                ))
            };
            let assigned =
                subnet.assign(&addresses).ok_or_else(too_small).map_err(failed("assign addresses"))?;
            addresses = assigned.into_iter().map(Some).collect();
        }
        joined.push((network, addresses));
    }
    // Engines publish ports on the first network.
    joined.sort_by_key(|(network, _)| (network.internal, network.external));
    Ok(describe(&joined, container))
}

fn describe(networks: &[(&Network, Vec<Option<Ipv4Addr>>)], container: &mut Value) -> Vec<Endpoint> {
    let mut endpoints = Vec::new();
    let mut hosts = Vec::new();
    let mut listed = BTreeSet::new();
    for (network, addresses) in networks {
        let members = || network.members.iter().zip(addresses);
        let Some((own, address)) = members().find(|(member, _)| member.is_own) else { continue };
        endpoints.push(Endpoint {
            network: network.name.clone(),
            settings: settings(own, *address, network.external),
        });
        for (member, address) in members() {
            let Some(address) = address else { continue };
            let is_new = listed.insert(&member.names);
            if is_new {
                hosts.extend(member.names.iter().map(|name| json!(format!("{name}:{address}"))));
            }
        }
    }

    let mut endpoints = endpoints.into_iter();
    if let Some(Endpoint { network, settings }) = endpoints.next() {
        container["NetworkingConfig"]["EndpointsConfig"][&network] = settings;
        let host = &mut container["HostConfig"];
        host["NetworkMode"] = json!(network);
        let declared = host["ExtraHosts"].as_array().cloned().unwrap_or_default();
        host["ExtraHosts"] = declared.into_iter().chain(hosts).collect();
    }
    endpoints.collect()
}

fn settings(member: &Member, address: Option<Ipv4Addr>, is_external: bool) -> Value {
    let mut settings = json!({ "Aliases": member.names });
    if let Some(address) = address {
        settings["IPAMConfig"] = json!({ "IPv4Address": address });
        if !is_external {
            // With a new MAC address, a restarted container is unreachable until its neighbours' ARP entries expire.
            let [a, b, c, d] = address.octets();
            settings["MacAddress"] = json!(format!("02:42:{a:02x}:{b:02x}:{c:02x}:{d:02x}"));
        }
    }
    settings
}

/// Creates the network if it is missing, and returns its subnet.
async fn subnet_of(engine: &Engine, instance: &str, network: &Network) -> Result<Subnet, HoldError> {
    let explained = |error| match error {
        EngineError::Refused { engine, status, message } => {
            let message = format!("cannot create the network {}: {message}", network.name);
            EngineError::Refused { engine, status, message }
        }
        other => other,
    };
    let subnet = match inspect(engine, &network.name).await {
        Err(error) if error.is_not_found() => create(engine, instance, network).await.map_err(explained)?,
        existing => existing?,
    };
    let problem = match &network.subnet {
        Some(declared) if *declared != subnet => {
            format!("{} still has the subnet {subnet}; remove that network", network.name)
        }
        _ => match subnet.parse() {
            Ok(subnet) => return Ok(subnet),
            Err(problem) => problem,
        },
    };
    Err(failed("assign addresses")(io::Error::other(problem)))
}

async fn create(engine: &Engine, instance: &str, network: &Network) -> Result<String, EngineError> {
    let create = async |name: &str, subnet: Option<&str>| {
        create_as(engine, instance, name, subnet, network.internal).await
    };
    if network.subnet.is_some() || engine.kind == Kind::Podman {
        create(&network.name, network.subnet.as_deref()).await?;
        return inspect(engine, &network.name).await;
    }
    // Docker allows fixed addresses only in a subnet that was requested, so a temporary network finds a free one.
    let probe = format!("{}.probe", network.name);
    let mut attempts = 1..SUBNET_ATTEMPTS;
    remove(engine, &probe).await?;
    loop {
        create(&probe, None).await?;
        let subnet = inspect(engine, &probe).await?;
        remove(engine, &probe).await?;
        match create(&network.name, Some(&subnet)).await {
            Err(EngineError::Refused { .. }) if attempts.next().is_some() => {}
            created => return created.map(|()| subnet),
        }
    }
}

async fn create_as(
    engine: &Engine,
    instance: &str,
    name: &str,
    subnet: Option<&str>,
    internal: bool,
) -> Result<(), EngineError> {
    let labels = json!({ GROUP_LABEL: instance });
    let (engine, path, body) = match engine.kind {
        Kind::Docker => {
            let config = Vec::from_iter(subnet.map(|subnet| json!({ "Subnet": subnet })));
            let body = json!({
                "Name": name, "Driver": "bridge", "CheckDuplicate": true, "Internal": internal, "Labels": labels,
                "IPAM": { "Config": config },
            });
            (*engine, "/networks/create", body)
        }
        // Through Docker's API, Podman enables its DNS server, which may not be installed and needs port 53 of the host.
        Kind::Podman => {
            let subnets = Vec::from_iter(subnet.map(|subnet| json!({ "subnet": subnet })));
            let body = json!({
                "name": name, "driver": "bridge", "dns_enabled": false, "internal": internal, "labels": labels,
                "subnets": subnets,
            });
            (engine.with_version(PODMAN_API), "/libpod/networks/create", body)
        }
    };
    ask(&engine, "creating a network", Method::POST, path, Some(&body)).await.map(drop)
}

/// Returns the IPv4 subnet of a network.
async fn inspect(engine: &Engine, name: &str) -> Result<String, EngineError> {
    let known = ask(engine, "inspecting a network", Method::GET, &format!("/networks/{name}"), None).await?;
    let mut subnets =
        known["IPAM"]["Config"].as_array().into_iter().flatten().filter_map(|one| one["Subnet"].as_str());
    Ok(subnets.find(|subnet| !subnet.contains(':')).unwrap_or_default().to_owned())
}

pub(super) async fn remove(engine: &Engine, name: &str) -> Result<(), EngineError> {
    match ask(engine, "removing a network", Method::DELETE, &format!("/networks/{name}"), None).await {
        Err(error) if !error.is_not_found() => Err(error),
        _ => Ok(()),
    }
}
