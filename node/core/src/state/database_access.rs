//! Finds the changes after which clients or standbys could no longer log in to a database.

use std::collections::BTreeSet;
use std::net::{IpAddr, Ipv4Addr};

use super::State;
use super::ingress::Network;
use crate::id::{SecretName, ServiceName};
use crate::problem::{Problem, kind};
use crate::spec::ServiceSpec;
use crate::spec::shorthand::engine::Engine;

impl State {
    /// The warnings for an `apply` of these complete specs.
    #[must_use]
    pub fn access_warnings(&self, specs: &[ServiceSpec]) -> Vec<String> {
        let closed = specs.iter().filter_map(|spec| self.hba_warning(spec));
        closed.chain(self.outdated_urls(specs)).collect()
    }

    /// The running databases whose declared roles cannot log in, because of `hba`.
    pub fn hba_problems(&self) -> impl Iterator<Item = Problem> + '_ {
        let services = self.replica_sets.keys().filter_map(|name| self.services.get(name));
        services.filter(|service| service.wanted).filter_map(|service| {
            let message = self.hba_warning(&service.spec)?;
            Some(Problem::new(kind::DATABASE_DIFFERS, message).of(&service.spec.name))
        })
    }

    /// A running service whose standbys authenticate with this secret, and read it only when they start. Instances with
    /// different values cannot replicate, so not even a rolling restart can change it.
    #[must_use]
    pub fn replicates_with(&self, secret: &SecretName) -> Option<&ServiceName> {
        let uses_secret = |spec: &ServiceSpec| {
            let exec = spec.replicated_task().and_then(|task| task.driver.as_exec());
            let variables = [Engine::Redis, Engine::MariaDb].map(Engine::password_variable);
            let is_password =
                exec.is_some_and(|exec| variables.iter().any(|name| exec.secrets.get(*name) == Some(secret)));
            is_password
                || spec.postgres().is_some_and(|postgres| postgres.tls_authority.as_ref() == Some(secret))
        };
        let running = self.services.values().filter(|service| service.wanted && !service.removing);
        let may_have_standby = |spec: &&ServiceSpec| {
            let grows = matches!(spec.mode, crate::spec::Mode::Promotable(replication) if replication.grows);
            grows || self.replica_sets.get(&spec.name).is_some_and(|set| set.members.len() > 1)
        };
        let mut replicated = running.map(|service| &*service.spec).filter(may_have_standby);
        replicated.find(|spec| uses_secret(spec)).map(|spec| &spec.name)
    }

    /// The addresses from which the load balancers connect to a database, also on behalf of containers.
    pub(super) fn client_addresses(&self) -> BTreeSet<IpAddr> {
        let mut addresses = BTreeSet::new();
        for node in self.nodes.values() {
            addresses.extend(node.service_addresses());
            addresses.extend(node.socket_addresses().iter().map(std::net::SocketAddr::ip));
        }
        if addresses.iter().any(IpAddr::is_loopback) {
            addresses.insert(Ipv4Addr::LOCALHOST.into());
        }
        addresses
    }

    /// Only lines with a network in CIDR notation are analysed. Any other line might admit a node.
    fn hba_warning(&self, spec: &ServiceSpec) -> Option<String> {
        let postgres = spec.postgres().filter(|postgres| !postgres.databases.is_empty())?;
        if let Some(database) = postgres.database_without_hba() {
            return Some(format!(
                "service {}: no line of hba admits the role {} to its database; add the line \"auto\"",
                spec.name,
                postgres.settings.owner_of(database)
            ));
        }

        let port = spec.named_ports.iter().find(|port| port.port == postgres.port)?.publish?;
        let network = |line: &String| {
            let field = line.split_whitespace().nth(3).filter(|field| field.contains('/'))?;
            Network::parse(field)
        };
        let remote = postgres.settings.hba.iter().filter(|line| !line.starts_with("local"));
        let networks: Vec<Network> = remote.map(network).collect::<Option<_>>()?;

        let addresses = self.client_addresses();
        let admits_node = networks.iter().any(|network| addresses.iter().any(|it| network.contains(*it)));
        (!networks.is_empty() && !admits_node).then(|| {
            format!(
                "service {}: no line of hba admits a node's address, from which the clients of port {port} arrive; add the line \
                 \"auto\"",
                spec.name
            )
        })
    }

    /// The other services keep the URLs that were resolved when they were applied.
    fn outdated_urls(&self, specs: &[ServiceSpec]) -> Vec<String> {
        let declared = |name: &ServiceName| specs.iter().find(|spec| spec.name == *name);
        let find = |name: &ServiceName| declared(name).or_else(|| Some(&*self.services.get(name)?.spec));

        let mut warnings = Vec::new();
        for (name, service) in self.services.iter().filter(|(name, _)| declared(name).is_none()) {
            for task in &service.spec.tasks {
                if !task.shorthand.urls.values().any(|target| declared(&target.service).is_some()) {
                    continue;
                }
                let mut resolved = task.clone();
                if resolved.resolve_urls(find).is_err() || resolved != *task {
                    warnings.push(format!(
                        "service {name} still has a database URL with the previous port, login or TLS mode; apply its file again"
                    ));
                    break;
                }
            }
        }
        warnings
    }
}
