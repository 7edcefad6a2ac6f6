//! Fills in the values of [short forms](crate::spec::shorthand) that depend on the cluster, before specs are proposed.

use std::collections::{BTreeMap, BTreeSet};
use std::net::Ipv4Addr;

use super::growth::derived_count;
use super::{Node, State};
use crate::id::{SecretName, ServiceName};
use crate::promotion::Settings;
use crate::refusal::Refusal;
use crate::spec::driver::postgres::{DERIVED, LISTEN_ADDRESSES};
use crate::spec::shorthand::defaults::{Omitted, PUBLISH_OFFSET};
use crate::spec::{PostgresSpec, ServiceSpec, TaskSpec};

/// The ports after a database's usual one that are tried if that is taken.
const PORT_CHOICES: u16 = 100;

/// The content of a secret that `apply` generates.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Generated {
    /// Random text.
    Password,
    /// The private key of a CA.
    PrivateKey,
}

impl State {
    /// Completes the specs of one `apply`. Returns the secrets that must be generated first. `installed` has the
    /// versions of PostgreSQL on the host that has received them.
    ///
    /// # Errors
    /// [`Refusal::InvalidService`] if a value cannot be derived.
    pub fn complete(
        &self,
        specs: &mut [ServiceSpec],
        installed: &BTreeSet<u32>,
    ) -> Result<BTreeMap<SecretName, Generated>, Refusal> {
        for spec in &mut *specs {
            if let Some(previous) = self.last_database_spec(&spec.name) {
                spec.inherit(previous);
            }
        }
        for index in 0..specs.len() {
            let taken = self.ports_beside(specs, index);
            let spec = &mut specs[index];
            self.choose_omitted(spec, &taken, installed)
                .map_err(|why| Refusal::InvalidService { service: spec.name.clone(), why })?;
        }

        let mut missing = BTreeMap::new();
        for task in specs.iter_mut().flat_map(|spec| &mut spec.tasks) {
            let generated = std::mem::take(&mut task.shorthand.generated);
            let authority = task.driver.as_postgres().and_then(|postgres| postgres.tls_authority.as_ref());
            for name in generated.into_iter().filter(|name| !self.secrets.contains_key(name)) {
                let content =
                    if authority == Some(&name) { Generated::PrivateKey } else { Generated::Password };
                missing.insert(name, content);
            }
        }

        let databases: Vec<ServiceSpec> =
            specs.iter().filter(|spec| spec.mode.is_promotable()).cloned().collect();
        let find = |name: &ServiceName| {
            let declared = databases.iter().find(|spec| spec.name == *name);
            declared.or_else(|| self.services.get(name).map(|service| &*service.spec))
        };
        for spec in specs {
            for task in &mut spec.tasks {
                task.resolve_urls(find)
                    .map_err(|why| Refusal::InvalidService { service: spec.name.clone(), why })?;
            }
        }
        Ok(missing)
    }

    /// The spec that locates the data of a database, also after its removal.
    fn last_database_spec(&self, name: &ServiceName) -> Option<&ServiceSpec> {
        let present = self.services.get(name).map(|service| &*service.spec);
        let removed =
            self.data.unused(name).filter(|unused| unused.set.is_some()).map(|unused| &*unused.spec);
        present.filter(|spec| spec.mode.is_promotable()).or(removed)
    }

    /// The ports of the other services, except provisional ones.
    fn ports_beside(&self, specs: &[ServiceSpec], index: usize) -> BTreeSet<u16> {
        let own = &specs[index].name;
        // A removed database keeps its ports, so that it can return.
        let removed = self.data.services.keys().filter_map(|name| self.last_database_spec(name));
        let stored = self.services.values().map(|service| &*service.spec).chain(removed);
        let declared = specs.iter().filter(|spec| !spec.has_provisional_port());
        let others = stored.chain(declared).filter(|spec| spec.name != *own);
        others
            .flat_map(|spec| spec.fixed_ports().chain(spec.replicated_task().and_then(TaskSpec::server_port)))
            .collect()
    }

    /// Chooses the settings of a database that neither its file nor its previous spec has.
    fn choose_omitted(
        &self,
        spec: &mut ServiceSpec,
        taken: &BTreeSet<u16>,
        installed: &BTreeSet<u32>,
    ) -> Result<(), String> {
        if spec.omits(Omitted::Version) {
            let missing = "PostgreSQL is not installed on the host that has received the file; install it, or set postgres.version";
            spec.set_postgres_version(*installed.last().ok_or(missing)?);
        }
        let exists = self.last_database_spec(&spec.name).is_some();
        // With `count` or `require`, the database may be meant for other hosts.
        if !exists && spec.omits(Omitted::Count) && spec.placement.require.is_empty() {
            check_version(spec, installed)?;
        }

        if spec.has_provisional_port() {
            let usual = spec.replicated_task().and_then(TaskSpec::server_port).unwrap_or_default();
            let is_free =
                |port: &u16| !taken.contains(port) && !taken.contains(&port.saturating_add(PUBLISH_OFFSET));
            let free = (usual..usual.saturating_add(PORT_CHOICES)).find(is_free);
            spec.set_server_port(free.ok_or("none of its usual ports is free; set port in its task")?);
        }

        // An existing database has inherited its count, and grows by itself.
        if spec.omits(Omitted::Count) && !exists {
            spec.set_count(derived_count(self.database_hosts(spec).count()));
        }

        spec.tasks.iter_mut().for_each(|task| task.shorthand.omitted.clear());
        Ok(())
    }

    /// The settings of a PostgreSQL task on a node, with the values that `auto` stands for.
    pub(super) fn effective_settings(&self, postgres: &PostgresSpec, node: Option<&Node>) -> Settings {
        let mut settings = postgres.settings.clone();
        if let Some(value) = settings.parameters.get_mut(LISTEN_ADDRESSES).filter(|value| *value == DERIVED) {
            *value = listen_addresses(node);
        }
        let Some(position) = settings.hba.iter().position(|line| line == DERIVED) else {
            return settings;
        };

        let mut addresses = self.client_addresses();
        addresses.insert(Ipv4Addr::LOCALHOST.into());
        settings.hba.splice(position..=position, postgres.derived_hba(&addresses));
        settings.hba.retain(|line| line != DERIVED);
        settings
    }
}

fn check_version(spec: &ServiceSpec, installed: &BTreeSet<u32>) -> Result<(), String> {
    let version = spec.postgres().and_then(|postgres| postgres.programs.version);
    match version.zip(installed.last()) {
        Some((version, newest)) if !installed.contains(&version) => Err(format!(
            "it needs PostgreSQL {version}, but the host that has received the file has {newest}; use that version, or run \
             'musterctl setup' with --with postgresql-{version}"
        )),
        _ => Ok(()),
    }
}

fn listen_addresses(node: Option<&Node>) -> String {
    let mut addresses = vec!["${MUSTER_ADDRESS}".to_owned()];
    addresses.extend(node.into_iter().flat_map(further_addresses));
    addresses.join(",")
}

/// Replication uses a node's advertised address. These are the other ones, which clients use.
pub(super) fn further_addresses(node: &Node) -> Vec<String> {
    let advertised = node.socket_addresses().first().map(std::net::SocketAddr::ip);
    let further = node.service_addresses().into_iter().filter(|address| Some(*address) != advertised);
    further.map(|address| address.to_string()).collect()
}
