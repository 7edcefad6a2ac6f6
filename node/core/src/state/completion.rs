//! Fills in the values of [short forms](crate::spec::shorthand) that depend on the cluster, before specs are proposed.

use std::collections::BTreeSet;
use std::net::Ipv4Addr;

use super::{Node, State, labels};
use crate::id::{SecretName, ServiceName};
use crate::promotion::Settings;
use crate::refusal::Refusal;
use crate::spec::driver::postgres::{DERIVED, LISTEN_ADDRESSES};
use crate::spec::replication::DEFAULT_COUNT;
use crate::spec::shorthand::defaults::{Omitted, PUBLISH_OFFSET};
use crate::spec::{Mode, PostgresSpec, ServiceSpec, TaskSpec};

/// The ports after a database's usual one that are tried if that is taken.
const PORT_CHOICES: u16 = 100;

impl State {
    /// Completes the specs of one `apply`. Returns the secrets that must be generated first. `installed` is the newest
    /// version of PostgreSQL that is known to be installed.
    ///
    /// # Errors
    /// [`Refusal::InvalidService`] if a value cannot be derived.
    pub fn complete(
        &self,
        specs: &mut [ServiceSpec],
        installed: Option<u32>,
    ) -> Result<BTreeSet<SecretName>, Refusal> {
        for spec in &mut *specs {
            if let Some(service) = self.services.get(&spec.name) {
                spec.inherit(&service.spec);
            }
        }
        for index in 0..specs.len() {
            let taken = self.ports_beside(specs, index);
            let spec = &mut specs[index];
            self.choose_omitted(spec, &taken, installed)
                .map_err(|why| Refusal::InvalidService { service: spec.name.clone(), why })?;
        }

        let mut missing = BTreeSet::new();
        for task in specs.iter_mut().flat_map(|spec| &mut spec.tasks) {
            let generated = std::mem::take(&mut task.shorthand.generated);
            missing.extend(generated.into_iter().filter(|name| !self.secrets.contains_key(name)));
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

    /// The ports of the other services, except provisional ones.
    fn ports_beside(&self, specs: &[ServiceSpec], index: usize) -> BTreeSet<u16> {
        let own = &specs[index].name;
        let stored = self.services.values().map(|service| &*service.spec);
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
        installed: Option<u32>,
    ) -> Result<(), String> {
        if spec.omits(Omitted::Version) {
            let missing = "PostgreSQL is not installed on the host that has received the file; install it, or set postgres.version";
            spec.set_postgres_version(installed.ok_or(missing)?);
        }

        if spec.has_provisional_port() {
            let usual = spec.replicated_task().and_then(TaskSpec::server_port).unwrap_or_default();
            let is_free =
                |port: &u16| !taken.contains(port) && !taken.contains(&port.saturating_add(PUBLISH_OFFSET));
            let free = (usual..usual.saturating_add(PORT_CHOICES)).find(is_free);
            spec.set_server_port(free.ok_or("none of its usual ports is free; set port in its task")?);
        }

        // It never shrinks, because the loss of a host must not lower `confirmed_by`.
        if let (true, Mode::Promotable(replication)) = (spec.omits(Omitted::Count), spec.mode) {
            let is_guarded = self.guards_secrets(spec);
            let suitable =
                self.nodes.values().filter(|node| labels::suits(node, &node.all_labels(), is_guarded, spec));
            let is_available = |node: &Node| {
                let has_programs = self.session_of(node.id).is_some_and(|it| it.lacks(spec).next().is_none());
                has_programs && !node.cordoned && !spec.read_only_standbys.contains_key(&node.name)
            };
            let hosts = suitable.filter(|node| is_available(node)).count();
            let possible = u32::try_from(hosts).unwrap_or(u32::MAX).clamp(1, DEFAULT_COUNT);
            let exists =
                self.services.get(&spec.name).is_some_and(|service| service.spec.mode.is_promotable());
            spec.set_count(if exists { possible.max(replication.count) } else { possible });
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

/// Replication uses the node's advertised address, and clients use its service addresses.
fn listen_addresses(node: Option<&Node>) -> String {
    let advertised = node.and_then(|node| Some(node.socket_addresses().first()?.ip()));
    let further = node.into_iter().flat_map(Node::service_addresses).filter(|it| Some(*it) != advertised);
    let addresses = std::iter::once("${MUSTER_ADDRESS}".to_owned()).chain(further.map(|it| it.to_string()));
    addresses.collect::<Vec<_>>().join(",")
}
