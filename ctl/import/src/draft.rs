//! Turns converted services into a file that passes `service validate`. A service that is invalid, incomplete or depends
//! on such a service is written as a comment.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;

use muster_commands::file::FileError;
use muster_core::id::{ServiceName, TaskName};
use muster_core::spec::file::{Choice, ModeName, ServiceEntry, ServiceFile, TaskEntry, VipEntry};
use muster_core::spec::{ServiceSpec, lint};

use super::{ImportError, Imported, Part, comments, service_name};

/// The maximum size of the output, which leaves room below the limit for service files.
const MAX_OUTPUT_BYTES: usize = 8 << 20;
/// The length to which a name is cut before a number is appended.
const NAME_STEM_BYTES: usize = 56;

/// A service before validation.
#[derive(Clone, Debug, Default)]
pub struct Draft {
    /// The service.
    pub entry: ServiceEntry,
    /// Differences from the source.
    pub notes: Vec<String>,
    /// Reasons why the service must not be applied as it is.
    pub blockers: Vec<String>,
}

/// Derives valid and unique names from the names in a source.
#[derive(Debug, Default)]
pub struct Names {
    taken: BTreeSet<String>,
    numbers: BTreeMap<String, usize>,
}

impl Names {
    fn unique(&mut self, text: &str) -> String {
        let mut name = service_name(text).map_or_else(|_| "unnamed".to_owned(), |name| name.to_string());
        let stem: String = name.chars().take(NAME_STEM_BYTES).collect();
        while !self.taken.insert(name.clone()) {
            let number = self.numbers.entry(stem.clone()).or_insert(1);
            *number += 1;
            name = format!("{stem}-{number}");
        }
        name
    }

    /// An exclusive service without tasks.
    pub fn service(&mut self, text: &str) -> ServiceEntry {
        let name = ServiceName::new(&self.unique(text)).ok();
        ServiceEntry { name, mode: Some(Choice(ModeName::Exclusive)), ..ServiceEntry::default() }
    }

    /// A task without a driver.
    pub fn task(&mut self, text: &str) -> TaskEntry {
        TaskEntry { name: TaskName::new(&self.unique(text)).ok(), ..TaskEntry::default() }
    }
}

/// Converts a virtual IP. The second value is a note if the prefix length had to be omitted.
pub fn vip(address: IpAddr, prefix: Option<u32>, interface: Option<&str>) -> (VipEntry, Option<String>) {
    // A host prefix needs no route.
    let prefix = prefix.filter(|length| *length != if address.is_ipv4() { 32 } else { 128 });
    let (prefix_length, omitted) = if interface.is_some() { (prefix, None) } else { (None, prefix) };

    let note = omitted.map(|length| {
        format!(
            "changed: {address}/{length} has no interface, so Muster uses the one in the same subnet; if there is \
             none, set interface and prefix_length"
        )
    });
    let entry = VipEntry {
        address: Some(address.to_string()),
        interface: interface.map(str::to_owned),
        prefix_length,
        ..VipEntry::default()
    };
    (entry, note)
}

/// Returns why a task would be invalid in any exclusive service.
pub fn task_problem(task: &TaskEntry) -> Option<String> {
    let entry = ServiceEntry { task: vec![task.clone()], ..Names::default().service("service") };
    ServiceSpec::try_from(entry).and_then(|spec| lint::errors(&spec)).err().map(|error| error.problem)
}

/// The virtual IPs of a service.
pub fn addresses(entry: &ServiceEntry) -> impl Iterator<Item = &str> {
    entry.task.iter().filter_map(|task| task.vip.as_ref()?.address.as_deref())
}

/// A service as TOML.
pub fn text(entry: &ServiceEntry) -> String {
    toml::to_string(&ServiceFile { service: vec![entry.clone()] }).unwrap_or_default()
}

/// Applies the checks of `service validate` to the text of a service.
fn problem(entry: &ServiceEntry) -> Option<String> {
    let describe = |error| match error {
        FileError::Spec { error, .. } => error.to_string(),
        other => other.to_string(),
    };
    // TOML does not escape all of them, and a terminal would act on them.
    let text = text(entry);
    if text.split(['\n', '\t']).any(|part| muster_commands::output::plain::one_line(part) != part) {
        return Some("a value contains a control character; check the encoding of the source".to_owned());
    }
    match muster_commands::file::parse("service.toml", &text) {
        Err(error) => Some(describe(error)),
        Ok(all) => all.iter().find_map(|declared| {
            let on_this_host =
                || muster_commands::host_check::check(&declared.spec).err().map(|error| error.to_string());
            declared.objection().map(describe).or_else(on_this_host)
        }),
    }
}

fn block_invalid(drafts: &mut [Draft]) {
    let mut holders = BTreeSet::new();
    for Draft { entry, blockers, .. } in drafts {
        if !entry.task.is_empty() || blockers.is_empty() {
            blockers.extend(problem(entry));
        }
        if blockers.is_empty() {
            let repeated = addresses(entry).filter(|address| !holders.insert((*address).to_owned()));
            blockers.extend(repeated.map(|address| format!("another task also has the address {address}")));
        }
    }
}

fn block_dependents(drafts: &mut [Draft]) {
    let mut dependents: BTreeMap<ServiceName, BTreeSet<usize>> = BTreeMap::new();
    for (at, draft) in drafts.iter().enumerate() {
        for name in draft.entry.placement.with.iter().chain(&draft.entry.placement.after) {
            dependents.entry(name.clone()).or_default().insert(at);
        }
    }
    let blocked = drafts.iter().filter(|draft| !draft.blockers.is_empty());
    let mut open: Vec<ServiceName> = blocked.filter_map(|draft| draft.entry.name.clone()).collect();
    while let Some(name) = open.pop() {
        for at in dependents.remove(&name).unwrap_or_default() {
            drafts[at].blockers.push(format!("it depends on service {name}, which is commented out"));
            open.extend(drafts[at].entry.name.clone());
        }
    }
}

/// Adds the drafts to an import.
///
/// # Errors
/// If no service can be applied, or the output is too large.
pub fn finish(mut imported: Imported, mut drafts: Vec<Draft>) -> Result<Imported, ImportError> {
    block_invalid(&mut drafts);
    block_dependents(&mut drafts);
    for Draft { entry, notes, blockers } in drafts {
        if blockers.is_empty() {
            imported.services.push(Part { entry, notes });
            continue;
        }
        let name = entry.name.as_ref().map_or("", ServiceName::as_str);
        imported.notes.extend([String::new(), format!("Service {name} is commented out:")]);
        imported.notes.extend(blockers.iter().map(|blocker| format!("  - {blocker}")));
        imported.notes.extend(notes);
        imported.notes.extend(text(&entry).lines().filter(|line| !line.is_empty()).map(str::to_owned));
    }
    let source_name = imported.source.clone();
    if !imported.text().is_ok_and(|text| text.len() <= MAX_OUTPUT_BYTES) {
        let problem = "the service file would be larger than 8 MiB; import the source in parts".to_owned();
        return Err(ImportError::Invalid { source_name, problem });
    }
    if imported.services.is_empty() {
        return Err(ImportError::NoService { source_name, report: comments(&imported.notes) });
    }
    Ok(imported)
}
