//! Decides on the context that reaches the cluster over SSH.

use muster_commands::context::Endpoint;
use muster_commands::context::configured::ConfiguredContext;

use super::facts::{Cluster, Host};

fn endpoint(host: &Host) -> String {
    Endpoint::Ssh(host.destination.clone()).to_string()
}

/// Whether a context leads to one of these hosts.
pub fn has_any(context: &ConfiguredContext, hosts: &[Host]) -> bool {
    hosts.iter().any(|host| context.endpoints.contains(&endpoint(host)))
}

/// Returns the endpoints that the context should have; `None` if it has them.
///
/// # Errors
/// An obstacle, if `existing` names none of the hosts and may thus belong to another cluster.
pub fn endpoints(
    existing: Option<&ConfiguredContext>,
    hosts: &[Host],
    cluster: Option<&Cluster>,
) -> Result<Option<Vec<String>>, String> {
    let named: Vec<String> = hosts.iter().map(endpoint).collect();
    let mut wanted: Vec<String> = hosts.iter().filter(|host| !host.is_leaving).map(endpoint).collect();
    let Some(existing) = existing else { return Ok(Some(wanted)) };
    if !has_any(existing, hosts) {
        return Err(format!(
            "the context '{}' exists and has none of these hosts; to add a host to its cluster, name a member too, as \
             'musterctl context list' shows it; otherwise choose another --name",
            existing.name
        ));
    }
    let mut nodes = cluster.iter().flat_map(|cluster| &cluster.nodes);
    if nodes.any(|node| hosts.iter().all(|host| host.node_name() != node.name)) {
        wanted.extend(existing.endpoints.iter().filter(|it| !named.contains(it)).cloned());
    }
    let is_same =
        wanted.len() == existing.endpoints.len() && wanted.iter().all(|it| existing.endpoints.contains(it));
    Ok((!is_same).then_some(wanted))
}

#[cfg(test)]
mod tests {
    use muster_commands::ssh::Destination;

    use super::*;
    use crate::setup::facts::Facts;

    #[test]
    fn only_a_context_of_these_hosts_is_changed() {
        let hosts = ["h1", "h2"].map(|name| Host {
            destination: Destination::parse(name).unwrap(),
            facts: Facts::default(),
            resolved: None,
            is_leaving: false,
        });
        let after = |before: &[&str]| {
            let before = before.iter().map(|it| (*it).to_owned()).collect();
            let existing =
                ConfiguredContext { name: "prod".into(), current: true, endpoints: before, error: None };
            endpoints(Some(&existing), &hosts, None).map(|wanted| wanted.map(|it| it.join(" ")))
        };
        assert_eq!(after(&["ssh://h2", "ssh://h1"]), Ok(None));
        assert_eq!(after(&["ssh://h1", "ssh://gone"]), Ok(Some("ssh://h1 ssh://h2".to_owned())));
        assert!(after(&["ssh://other"]).is_err());
    }
}
