//! Converts the configuration of other tools to service files. Settings that Muster cannot express are listed in the output,
//! each with a reason.

#![forbid(unsafe_code)]

use std::collections::BTreeMap;
use std::path::Path;

use muster_commands::cli::compose::ComposeOptions;
use muster_commands::cli::crontab::CrontabOptions;
use muster_core::id::{NodeName, ServiceName, TaskName};
use muster_core::spec::file::{
    Choice, ExecEntry, HealthEntry, ModeName, ServiceEntry, ServiceFile, TaskEntry,
};
use muster_core::spec::{ServiceSpec, delegate};

pub use compose::{Build, Deployment, Existing, deployment, project_name};

mod compose;
mod credential;
mod crontab;
mod draft;
mod failover;
mod keepalived;
mod mark;
mod pacemaker;
mod procfile;
mod source;
mod unit;

/// The result of importing one source.
#[derive(Debug, Default)]
pub struct Imported {
    /// The name of the source.
    pub source: String,
    /// The command that disables the original services.
    pub disable: String,
    /// Notes that apply to all services.
    pub notes: Vec<String>,
    pub services: Vec<Part>,
}

/// One service.
#[derive(Debug, Default)]
pub struct Part {
    pub entry: ServiceEntry,
    /// The settings that were not imported, with the reasons, and the points to review.
    pub notes: Vec<String>,
}

/// The reason why a source cannot be imported.
#[derive(Debug, thiserror::Error)]
pub enum ImportError {
    /// The source cannot be read.
    #[error("{source_name}: {source}")]
    Read { source_name: String, source: std::io::Error },
    /// The source is malformed.
    #[error("{source_name}: {problem}")]
    Invalid { source_name: String, problem: String },
    /// The options do not suit the source.
    #[error("{source_name}: {problem}")]
    Options {
        source_name: String,
        /// The cause and the remedy.
        problem: String,
    },
    /// The source is well formed, but yields no service that can be applied.
    #[error("{source_name}: no service can be converted without manual changes:\n{report}")]
    NoService {
        source_name: String,
        /// Comments with the reasons and the incomplete services.
        report: String,
    },
    /// Two services would have the same name.
    #[error("service {name} is defined twice: in {first} and in {second}")]
    Duplicate {
        name: ServiceName,
        /// The source of the first service.
        first: String,
        /// The source of the second service.
        second: String,
    },
}

/// Reads all sources for one service file, in which service names must be unique. `node` is the name of this host's node.
///
/// # Errors
/// As for [`read`], or if two services have the same name.
pub fn read_all(
    sources: &[String],
    options: &CrontabOptions,
    compose: &ComposeOptions,
    node: &str,
) -> Result<Vec<Imported>, ImportError> {
    let (crontabs, others): (Vec<_>, Vec<_>) =
        sources.iter().cloned().partition(|source| options.crontab.is_some() || crontab::is_crontab(source));
    if crontabs.is_empty() && (options.run_as.is_some() || options.zone.is_some()) {
        let problem = "--run-as and --zone apply only to crontabs; if this is one, add --crontab user or --crontab system";
        return Err(ImportError::Invalid { source_name: sources.join(", "), problem: problem.to_owned() });
    }
    if compose.is_given() && others.iter().filter(|source| is_compose(source)).count() != 1 {
        let problem = "--replicate and --vip need exactly one Compose file; import each project separately";
        return Err(ImportError::Options { source_name: sources.join(", "), problem: problem.to_owned() });
    }
    let sources = others.as_slice();
    // The keepalived files of several hosts describe the same services.
    let hosts: Vec<_> = sources.iter().filter_map(|source| keepalived::Source::parse(source)).collect();
    let others = sources.iter().filter(|source| keepalived::Source::parse(source).is_none());
    let mut all = others.map(|source| read(source, compose, node)).collect::<Result<Vec<_>, _>>()?;
    if !hosts.is_empty() {
        all.push(keepalived::import(&hosts)?);
    }
    for source in &crontabs {
        all.push(crontab::import(source, options)?);
    }
    let mut seen: BTreeMap<&ServiceName, &str> = BTreeMap::new();
    for imported in &all {
        for name in imported.services.iter().filter_map(|part| part.entry.name.as_ref()) {
            if let Some(first) = seen.insert(name, &imported.source) {
                let name = name.clone();
                let first = first.to_owned();
                let second = imported.source.clone();
                return Err(ImportError::Duplicate { name, first, second });
            }
        }
    }
    Ok(all)
}

/// Whether a source is a Compose file without a `NODE=` prefix, so that its data is taken to be on this host.
pub fn needs_local_node(source: &str) -> bool {
    is_compose(source) && with_node(source).is_none()
}

/// Splits `NODE=compose.yaml`, unless a file has that name.
fn with_node(source: &str) -> Option<(&str, &str)> {
    let is_split = is_compose(source) && !Path::new(source).exists();
    source.split_once('=').filter(|(node, _)| is_split && NodeName::new(node).is_ok())
}

/// Whether a file belongs to a Compose project, and is no service file in YAML.
#[must_use]
pub fn is_compose_file(source: &str) -> bool {
    is_compose(source) && compose::is_project(Path::new(source))
}

fn is_compose(source: &str) -> bool {
    let ending = Path::new(source).extension();
    ending.is_some_and(|ending| ending.eq_ignore_ascii_case("yaml") || ending.eq_ignore_ascii_case("yml"))
}

/// Reads a systemd unit by its name or file, a Compose file, a Procfile or a Pacemaker CIB. The data of a Compose project is on
/// `node`, unless the source has the form `NODE=FILE`.
///
/// # Errors
/// If the source does not exist, or is none of these.
pub fn read(source: &str, options: &ComposeOptions, node: &str) -> Result<Imported, ImportError> {
    let (node, source) = with_node(source).unwrap_or((node, source));
    let path = Path::new(source);
    let name = path.file_name().map(|name| name.to_string_lossy().into_owned()).unwrap_or_default();
    let ending = path.extension().map(|ending| ending.to_string_lossy().to_ascii_lowercase());
    let wrong = |problem| ImportError::Invalid { source_name: source.to_owned(), problem };
    let unread = |error| ImportError::Read { source_name: source.to_owned(), source: error };
    let folder = || {
        let folder = path.parent().filter(|folder| !folder.as_os_str().is_empty()).unwrap_or(Path::new("."));
        folder.canonicalize().map_err(unread)
    };
    if is_compose(source) {
        let text = source::read(path).map_err(unread)?;
        return compose::import(source, &text, &folder()?, node, options);
    }
    if matches!(ending.as_deref(), Some("xml" | "cib")) {
        return pacemaker::import(source, &source::read(path).map_err(unread)?);
    }
    if name == "Procfile" || name.starts_with("Procfile.") || name.ends_with(".Procfile") {
        let text = source::read(path).map_err(unread)?;
        return procfile::import(source, &text, &folder()?).map_err(wrong);
    }
    unit::import(&muster_unit_ocf::unit::load::find(source).map_err(unread)?).map_err(wrong)
}

impl Imported {
    /// The service file without notes.
    pub fn file(&self) -> ServiceFile {
        ServiceFile { service: self.services.iter().map(|part| part.entry.clone()).collect() }
    }

    /// The notes on the import, one per line.
    pub fn remarks(&self) -> Vec<String> {
        let mut lines = vec![
            format!(
                "Generated from {} by 'musterctl service import'. Review this file, then stop the original service:",
                self.source
            ),
            format!("  {}", self.disable),
            "and apply this file: musterctl service apply -f FILE".to_owned(),
        ];
        lines.extend(self.notes.iter().cloned());
        lines
    }

    /// The service file with all remarks as comments.
    ///
    /// # Errors
    /// If it cannot be serialised as TOML.
    pub fn text(&self) -> Result<String, toml::ser::Error> {
        let mut text = comments(&self.remarks());
        for part in &self.services {
            text.push('\n');
            text.push_str(&comments(&part.notes));
            let file = ServiceFile { service: vec![part.entry.clone()] };
            text.push_str(&toml::to_string(&file)?);
        }
        Ok(text)
    }
}

impl Part {
    /// Adds the error that `apply` would report for this service.
    fn checked(mut self) -> Self {
        let problem = match ServiceSpec::try_from(self.entry.clone()) {
            Ok(spec) => delegate::check(&spec).err(),
            Err(error) => Some(error),
        };
        if let Some(problem) = problem {
            self.notes.push(format!("'apply' will reject this service until this is fixed: {problem}"));
        }
        self
    }
}

/// Formats lines as TOML comments. Characters that would end a comment are escaped.
fn comments(lines: &[String]) -> String {
    lines.iter().map(|line| format!("# {}\n", muster_commands::output::plain::one_line(line))).collect()
}

/// A service without tasks.
fn service(name: &str, mode: ModeName) -> Result<ServiceEntry, String> {
    Ok(ServiceEntry { name: Some(service_name(name)?), mode: Some(Choice(mode)), ..ServiceEntry::default() })
}

/// The long-running main task.
fn main_task(exec: ExecEntry, health: Option<HealthEntry>) -> TaskEntry {
    TaskEntry { name: TaskName::new("main").ok(), exec: Some(exec), health, ..TaskEntry::default() }
}

/// Derives a valid service name from another name.
fn service_name(text: &str) -> Result<ServiceName, String> {
    let legal = |c: char| c.is_ascii_lowercase() || c.is_ascii_digit() || matches!(c, '.' | '_');
    let name: String =
        text.to_ascii_lowercase().chars().map(|c| if legal(c) { c } else { '-' }).take(63).collect();
    let name = name.trim_start_matches(|c: char| !c.is_ascii_alphanumeric()).trim_end_matches('-');
    ServiceName::new(name).map_err(|error| error.to_string())
}

/// Quotes text as a single shell word.
fn shell_quoted(text: &str) -> String {
    shlex::Quoter::new().allow_nul(true).quote(text).unwrap_or_default().into_owned()
}

#[cfg(test)]
mod tests;
