//! Converts a primitive to a task or a mount.

use std::collections::BTreeMap;
use std::net::{IpAddr, Ipv4Addr};

use muster_core::spec::duration::Time;
use muster_core::spec::file::{HealthEntry, MountEntry, OcfEntry, TaskEntry, UnitEntry, VipEntry};

use super::Cib;
use super::resource::Primitive;
use super::settings::{self, Settings};
use super::xml::Element;
use crate::draft::{self, Draft};
use crate::{credential, shell_quoted};

/// The endings of unit names. A name with any other ending, such as `php8.2-fpm`, is that of a service.
const UNIT_TYPES: [&str; 6] = [".service", ".socket", ".timer", ".mount", ".path", ".target"];

/// The limit of the `ocf` driver. It is checked early, because a template is copied to every primitive that uses it.
const MAX_PARAMETER_BYTES: usize = 64 << 10;

/// The equivalent of a primitive.
pub enum Converted {
    /// A task.
    Task(Box<TaskEntry>),
    /// A mount for the tasks that follow.
    Mount(MountEntry),
}

/// Converts a primitive. `task` has its name. An error is a reason for commenting out the service.
pub fn convert<'a>(
    cib: &Cib<'a>,
    primitive: &Primitive<'a>,
    wrappers: &[&'a Element],
    mut task: TaskEntry,
    draft: &mut Draft,
) -> Result<Converted, String> {
    let id = primitive.element().id();
    let parameters = primitive.parameters(cib, wrappers);
    if parameters.is_incomplete {
        draft.blockers.push(format!("{id}: some parameters depend on a rule or on a missing element"));
    }
    let operations = Operations::new(cib, primitive);
    match primitive.agent() {
        ("ocf", _, "Filesystem") => return mount(&parameters, &mut draft.notes).map(Converted::Mount),
        ("ocf", _, "IPaddr2" | "IPaddr" | "IPv6addr") => task.vip = Some(vip(&parameters, &mut draft.notes)?),
        ("ocf", "pacemaker", "remote") => {
            return Err("join the remote host to the cluster as a worker".to_owned());
        }
        ("ocf", "pacemaker", "controld" | "o2cb") => return Err("this agent needs Corosync".to_owned()),
        ("ocf", provider, kind) => {
            task.ocf = Some(ocf(format!("{provider}:{kind}"), id, &parameters, &operations, draft)?);
            let start_timeout = operations.timeout("start");
            task.health =
                start_timeout.map(|_| HealthEntry { notify: true, start_timeout, ..HealthEntry::default() });
        }
        ("systemd" | "service", _, kind) => {
            let has_type = UNIT_TYPES.iter().any(|ending| kind.ends_with(ending));
            let name = if has_type { kind.to_owned() } else { format!("{kind}.service") };
            draft.notes.push(format!(
                "changed: Muster runs {name} without systemd; on every host, run: sudo systemctl mask {}",
                shell_quoted(&name)
            ));
            task.unit = Some(UnitEntry { name: Some(name), ..UnitEntry::default() });
        }
        (class, _, kind) => {
            return Err(format!("Muster cannot run the agent {class}:{kind}; use a unit or exec task"));
        }
    }
    if task.vip.is_none() {
        let longest = [operations.timeout("stop"), draft.entry.stop_timeout].into_iter().flatten();
        draft.entry.stop_timeout = longest.max_by_key(|time| time.0);
    }
    Ok(Converted::Task(Box::new(task)))
}

fn ocf(
    agent: String,
    id: &str,
    parameters: &Settings<'_>,
    operations: &Operations<'_>,
    draft: &mut Draft,
) -> Result<OcfEntry, String> {
    if parameters.all.iter().map(|it| it.name.len() + it.value.len()).sum::<usize>() > MAX_PARAMETER_BYTES {
        return Err("its parameters are longer than 64 KiB".to_owned());
    }
    let mut values = BTreeMap::new();
    for setting in parameters.distinct() {
        if credential::is_in_parameter(setting.name, setting.value) {
            setting.element.mark.reject("it appears to be a credential");
            draft.blockers.push(format!(
                "{id}: the parameter {} is omitted, because every user of the cluster could read it; have the agent \
                 read it from a file, or add it yourself",
                setting.name
            ));
        } else {
            setting.convert();
            values.insert(setting.name, setting.value);
        }
    }
    let parameters = serde_json::from_value(serde_json::json!(values)).map_err(|error| error.to_string())?;
    let interval =
        operations.find("monitor").and_then(|monitor| monitor.take_as("interval", settings::duration));
    if interval.is_none() {
        draft.notes.push(format!("changed: {id} is monitored at the interval that its agent recommends"));
    }
    Ok(OcfEntry { agent: Some(agent), parameters, interval, monitor_timeout: operations.timeout("monitor") })
}

fn vip(parameters: &Settings<'_>, notes: &mut Vec<String>) -> Result<VipEntry, String> {
    let address = ["ip", "ipv6addr"]
        .iter()
        .find_map(|name| parameters.take_as(name, |text| text.parse::<IpAddr>().ok()));
    let address = address.ok_or("its parameter 'ip' is not an IP address")?;
    let prefix = parameters.take_as("cidr_netmask", |text| {
        let mask = text
            .parse::<Ipv4Addr>()
            .ok()
            .map(u32::from)
            .filter(|mask| mask.leading_ones() == mask.count_ones());
        mask.map(u32::count_ones).or_else(|| text.parse().ok())
    });
    // `eth0:1` is an interface with a label.
    let interface = parameters.take("nic").filter(|nic| !nic.is_empty());
    let interface = interface.map(|nic| match nic.split_once(':') {
        Some((device, _)) => {
            notes.push(format!("changed: {address} does not have the label {nic}"));
            device
        }
        None => nic,
    });
    let (entry, note) = draft::vip(address, prefix, interface);
    notes.extend(note);
    Ok(entry)
}

fn mount(parameters: &Settings<'_>, notes: &mut Vec<String>) -> Result<MountEntry, String> {
    let has_credential = |name| parameters.get(name).is_some_and(credential::is_in);
    if ["device", "options"].into_iter().any(has_credential) {
        return Err(
            "its device or options appear to contain a credential, so the mount is omitted".to_owned()
        );
    }
    let required = |name| parameters.take(name).ok_or_else(|| format!("its parameter '{name}' is missing"));
    let device = required("device")?;
    let path = required("directory")?;
    let mut kind = required("fstype")?;
    let mut options: Vec<&str> =
        parameters.take("options").into_iter().flat_map(|text| text.split(',')).collect();
    if options.contains(&"bind") {
        kind = "bind";
    }
    options.retain(|option| !matches!(*option, "" | "bind"));
    let by_tag =
        [("UUID=", "uuid"), ("-U", "uuid"), ("LABEL=", "label"), ("-L", "label"), ("PARTUUID=", "partuuid")];
    let device = by_tag
        .iter()
        .find_map(|(tag, directory)| {
            Some(format!("/dev/disk/by-{directory}/{}", device.strip_prefix(tag)?.trim()))
        })
        .unwrap_or_else(|| device.to_owned());
    let path = if path.len() > 1 { path.trim_end_matches('/') } else { path };
    notes.push(format!(
        "changed: {path} is visible only to the tasks that list it in mounts, not to the host"
    ));
    if matches!(kind, "nfs" | "nfs4" | "cifs")
        && !options.iter().any(|option| matches!(*option, "sync" | "async"))
    {
        options.push("sync");
        notes.push(format!(
            "changed: {path} has the option sync, so that a partitioned host cannot write late"
        ));
    }
    Ok(MountEntry {
        device: (kind != "tmpfs").then_some(device),
        path: Some(path.to_owned()),
        r#type: Some(kind.to_owned()),
        options: (!options.is_empty()).then(|| options.join(",")),
        ..MountEntry::default()
    })
}

/// The enabled operations of a primitive that apply to every role.
struct Operations<'a> {
    all: Vec<&'a Element>,
    defaults: Settings<'a>,
}

impl<'a> Operations<'a> {
    fn new(cib: &Cib<'a>, primitive: &Primitive<'a>) -> Self {
        let lists = primitive.0.iter().flat_map(|layer| layer.all("operations")).filter_map(|list| {
            let target = cib.resolve(list)?;
            list.mark.convert();
            list.take("id-ref");
            Some(target)
        });
        let applies = |op: &&Element| {
            op.get("enabled").and_then(settings::boolean) != Some(false)
                && op.get("role").is_none_or(|role| role == "Started")
        };
        Self {
            all: lists.flat_map(|list| list.all("op")).filter(applies).collect(),
            defaults: cib.settings(&cib.sections("op_defaults"), "meta_attributes"),
        }
    }

    /// Converts the first operation of this name. A monitor without an interval is a probe, and does not count.
    fn find(&self, name: &str) -> Option<&'a Element> {
        let is_recurring = |op: &Element| op.get("interval").and_then(settings::duration).is_some();
        let op = *self
            .all
            .iter()
            .find(|op| op.get("name") == Some(name) && is_recurring(op) == (name == "monitor"))?;
        op.mark.convert();
        for attribute in ["name", "enabled", "role", "interval"] {
            op.take(attribute);
        }
        op.take_if("on-fail", |action| action == "restart");
        Some(op)
    }

    fn timeout(&self, name: &str) -> Option<Time> {
        let own = self.find(name).and_then(|op| op.take_as("timeout", settings::duration));
        own.or_else(|| self.defaults.take_as("timeout", settings::duration))
    }
}
