//! Converts the networks of a Compose project, and the host names of its containers.

use std::collections::BTreeMap;
use std::net::{IpAddr, Ipv4Addr};

use muster_core::spec::driver::container::networks::is_hosts_entry;
use muster_core::spec::driver::container::{AttachmentEntry, Subnet};
use muster_core::spec::file::ContainerEntry;
use serde_yaml_ng::Value;

use super::notes::Notes;
use super::values::{Table, flag, items, text};

/// The network of the containers that name none.
const DEFAULT: &str = "default";

/// The top-level networks: by their key in the project, their name in the service file and their settings.
pub struct Networks(BTreeMap<String, (String, AttachmentEntry)>);

impl Networks {
    /// Takes `networks` out of the project.
    pub fn read(model: &mut Table, notes: &mut Notes) -> Self {
        let read = |(key, settings): (String, Value)| {
            let network = network(&key, Table::of(&settings).unwrap_or_default(), notes);
            (key, network)
        };
        Self(model.table("networks").0.into_iter().map(read).collect())
    }

    /// Takes the networks and host names of the Compose service `name` out of `table`.
    pub fn attach(&self, name: &str, table: &mut Table, container: &mut ContainerEntry, notes: &mut Notes) {
        container.aliases.extend(table.convert("container_name", text).into_iter().chain([name.to_owned()]));
        container.hostname = table.convert("hostname", text).filter(|name| !name.is_empty());
        container.extra_hosts = table.convert("extra_hosts", extra_hosts).unwrap_or_default();
        let servers =
            |value: &Value| items(value).filter(|all| all.iter().all(|one| one.parse::<IpAddr>().is_ok()));
        container.dns = table.convert("dns", servers).unwrap_or_default();
        if container.network.is_some() {
            return;
        }
        let mut joined = table.table("networks").0;
        if joined.is_empty() {
            joined.push((DEFAULT.to_owned(), Value::Null));
        }
        let has_several = joined.len() > 1;
        for (key, settings) in joined {
            let mut settings = Table::of(&settings).unwrap_or_default();
            let (network, mut entry) =
                self.0.get(&key).cloned().unwrap_or_else(|| (key.clone(), AttachmentEntry::default()));
            let aliases = settings.convert("aliases", items).unwrap_or_default();
            if has_several && !aliases.is_empty() {
                notes.add(format!("its aliases on network {key} also resolve on its other networks"));
            }
            container.aliases.extend(aliases);
            if entry.subnet.is_some() || entry.external {
                entry.address = settings.convert("ipv4_address", |value| {
                    text(value).filter(|text| text.parse::<Ipv4Addr>().is_ok())
                });
            }
            notes.lose_rest(&format!("network {key}: "), settings);
            container.networks.0.insert(network, entry);
        }
    }
}

fn network(key: &str, mut settings: Table, notes: &mut Notes) -> (String, AttachmentEntry) {
    // `external: {name: NAME}` is the older form.
    let older = settings.convert("external", |external| text(external.get("name")?));
    let external = older.is_some() || settings.convert("external", flag) == Some(true);
    let engine_name = older.or(settings.convert("name", text));
    let mut entry = AttachmentEntry { external, ..AttachmentEntry::default() };
    let mut name = key.to_owned();
    if external {
        name = engine_name.unwrap_or(name);
        notes.add(format!("the Docker network {name} must exist on every host, so engine = \"docker\""));
    } else {
        if let Some(engine_name) = engine_name {
            notes.add(format!("network {key} is private to its instance; if other projects join it, name it {engine_name} and set external = true"));
        }
        entry.internal = settings.convert("internal", flag).unwrap_or_default();
        entry.subnet = subnet(&mut settings).map(|subnet| subnet.to_string());
    }
    settings.convert("driver", |driver| text(driver).filter(|driver| driver == "bridge"));
    // Every bridge network is attachable.
    settings.convert("attachable", flag);
    settings.convert("enable_ipv6", |value| flag(value).filter(|is| !is));
    notes.lose_rest(&format!("network {key}: "), settings);
    (name, entry)
}

/// Takes the first IPv4 subnet out of `ipam`.
fn subnet(settings: &mut Table) -> Option<Subnet> {
    let mut ipam = settings.table("ipam");
    ipam.convert("driver", |driver| text(driver).filter(|driver| driver == "default"));
    let mut found = None;
    for (index, pool) in ipam.list("config").iter().enumerate() {
        let mut pool = Table::of(pool).unwrap_or_default();
        if found.is_none() {
            found = pool.convert("subnet", |value| text(value)?.parse::<Subnet>().ok());
            let gateway = found.map(|subnet| subnet.gateway().to_string());
            pool.convert("gateway", |value| text(value).filter(|text| Some(text) == gateway.as_ref()));
        }
        ipam.put_back(&format!("config[{index}]"), pool);
    }
    settings.put_back("ipam", ipam);
    found
}

/// Reads a list of `NAME=ADDRESS` or `NAME:ADDRESS`, or a mapping.
fn extra_hosts(value: &Value) -> Option<Vec<String>> {
    let entry = |name: &str, address: &str| format!("{name}:{}", address.trim_matches(['[', ']']));
    let mut all = Vec::new();
    if let Some(table) = Table::of(value) {
        for (name, addresses) in table.0 {
            all.extend(items(&addresses)?.iter().map(|address| entry(&name, address)));
        }
    } else {
        for item in items(value)? {
            let (name, address) = item.split_once(['=', ':'])?;
            all.push(entry(name, address));
        }
    }
    all.sort();
    all.iter().all(|entry| is_hosts_entry(entry)).then_some(all)
}
