//! Reads service files: TOML, JSON or YAML, with one or more services; `-` means stdin. Errors name the file, line and key.

use std::collections::BTreeMap;
use std::io::Read;
use std::path::Path;

use muster_core::spec::file::schema::SCHEMA_KEY;
use muster_core::spec::file::{ServiceEntry, ServiceFile};
use muster_core::spec::validate::SpecError;
use muster_core::spec::{ServiceSpec, delegate, lint};
use muster_text::{Node, ParseError, Value};

use crate::console;
use crate::exit::Exit;
use crate::local;

mod folder;
mod show_output;
mod syntax;
mod task_files;

/// The name that stands for stdin.
const STDIN: &str = "-";
/// The name of stdin in messages.
const STDIN_NAME: &str = "stdin";
/// The maximum size of a service file.
const MAX_BYTES: u64 = 16 * 1024 * 1024;

/// An error in a service file.
#[derive(Debug, thiserror::Error)]
pub enum FileError {
    /// The file cannot be read.
    #[error("{file}: {source}")]
    Read { file: String, source: std::io::Error },
    /// The file is not valid TOML, JSON or YAML, or has an invalid key or value.
    #[error("{file}:{}: {}", .wrong.line, describe_parse_error(.wrong))]
    Syntax {
        file: String,
        /// The error and its position.
        wrong: ParseError,
    },
    /// A service spec is invalid.
    #[error("{file}:{line}: service {service}: {}: {}", error.path, error.problem)]
    Spec {
        file: String,
        /// The line, from 1.
        line: usize,
        /// The service's name, or its position in the file.
        service: String,
        error: SpecError,
    },
    /// A service is defined twice.
    #[error("{file}:{line}: service {service} is defined twice, first at {first}")]
    Duplicate {
        /// The second file.
        file: String,
        /// The line, from 1.
        line: usize,
        service: String,
        /// FILE:LINE of the first.
        first: String,
    },
    /// The file has no services.
    #[error("{file}:1: service: the file defines no service")]
    Empty { file: String },
}

/// Formats a parse error like an error in a service spec.
fn describe_parse_error(wrong: &ParseError) -> String {
    match wrong.path.as_slice() {
        [_, service] => format!("service {service}: {}", wrong.problem),
        [_, service, path @ ..] => format!("service {service}: {}: {}", path.join("."), wrong.problem),
        _ => wrong.to_string(),
    }
}

impl FileError {
    /// The exit status for an invalid or missing file.
    pub fn exit(&self) -> Exit {
        Exit::BadFile
    }

    /// The suggested remedy.
    pub fn hint(&self) -> &'static str {
        match self {
            Self::Read { .. } => "specify an existing file, or '-' for stdin",
            Self::Syntax { .. } | Self::Empty { .. } => {
                "'musterctl service init exec' prints a complete service file"
            }
            Self::Spec { error, .. } => error.remedy,
            Self::Duplicate { .. } => "remove or rename one of the definitions",
        }
    }
}

/// A service spec and its position in a file.
#[derive(Debug)]
pub struct Declared {
    pub file: String,
    /// The line where it begins.
    line: usize,
    pub spec: ServiceSpec,
    /// Whether the file sets `update.min_healthy`. The spec cannot distinguish that from the default.
    pub sets_min_healthy: bool,
    /// The reason why the service must not or cannot run as specified, with the line.
    objection: Option<(usize, SpecError)>,
}

impl Declared {
    /// The error with which a cluster rejects this spec, unless it already has it.
    pub fn objection(&self) -> Option<FileError> {
        let (line, error) = self.objection.clone()?;
        Some(self.wrong(line, error))
    }

    /// Adds the position of this service to an error that was found elsewhere.
    pub fn refused(&self, error: SpecError) -> FileError {
        self.wrong(self.line, error)
    }

    fn wrong(&self, line: usize, error: SpecError) -> FileError {
        FileError::Spec { file: self.file.clone(), line, service: self.spec.name.to_string(), error }
    }
}

/// Reads all services of these files.
///
/// # Errors
/// The first error found.
pub fn load(files: &[String]) -> Result<Vec<Declared>, FileError> {
    let files = &folder::expanded(files)?;
    let mut all: Vec<Declared> = Vec::new();
    for file in files {
        let bytes = read(file).map_err(|source| FileError::Read { file: file.to_owned(), source })?;
        let directory = Path::new(file).parent().unwrap_or(Path::new(""));
        let file = if file == STDIN { STDIN_NAME } else { file };
        all.extend(parse_in(directory, file, &decode(file, &bytes)?)?);
    }
    let mut seen: BTreeMap<&str, String> = BTreeMap::new();
    for declared in &all {
        let file = &declared.file;
        let line = declared.line;
        let name = declared.spec.name.as_str();
        if let Some(first) = seen.insert(name, format!("{file}:{line}")) {
            return Err(FileError::Duplicate { file: file.clone(), line, service: name.to_owned(), first });
        }
    }
    Ok(all)
}

fn read(file: &str) -> std::io::Result<Vec<u8>> {
    // For an HTTP client, the name only selects the syntax and appears in messages.
    let source: Box<dyn Read> = if file == STDIN || console::is_captured() {
        console::input()
    } else {
        Box::new(local::open(Path::new(file))?)
    };
    let mut bytes = Vec::new();
    let length = source.take(MAX_BYTES + 1).read_to_end(&mut bytes)?;
    if u64::try_from(length).is_ok_and(|length| length <= MAX_BYTES) {
        Ok(bytes)
    } else {
        Err(std::io::Error::new(std::io::ErrorKind::FileTooLarge, "the file is larger than 16 MiB"))
    }
}

/// Reads one file's services, in whatever encoding it was saved.
///
/// # Errors
/// The first error found.
pub fn parse_bytes(file: &str, bytes: &[u8]) -> Result<Vec<Declared>, FileError> {
    parse(file, &decode(file, bytes)?)
}

fn decode(file: &str, bytes: &[u8]) -> Result<String, FileError> {
    muster_text::decode(bytes).map_err(|wrong| FileError::Syntax { file: file.to_owned(), wrong })
}

/// Reads one file's services. The `source` of a task's file is relative to the working directory.
///
/// # Errors
/// The first error found.
pub fn parse(file: &str, text: &str) -> Result<Vec<Declared>, FileError> {
    parse_in(Path::new(""), file, text)
}

fn parse_in(directory: &Path, file: &str, text: &str) -> Result<Vec<Declared>, FileError> {
    let wrong = |wrong| {
        let wrong = syntax::foreign(file, text).unwrap_or(wrong);
        FileError::Syntax { file: file.to_owned(), wrong }
    };
    let mut all = Vec::new();
    for mut document in muster_text::parse(text, syntax::of(file, text)).map_err(wrong)? {
        document.root = show_output::declared(document.root);
        if let Value::Table(members) = &mut document.root.value {
            members.retain(|(key, _)| key != SCHEMA_KEY);
        }
        let entries = document.read::<ServiceFile>().map_err(wrong)?.service;
        let nodes = document.root.member("service").map(Node::items).unwrap_or_default();
        for (at, (entry, node)) in entries.into_iter().zip(nodes).enumerate() {
            all.push(declared(directory, file, at, entry, node)?);
        }
    }
    if all.is_empty() { Err(FileError::Empty { file: file.to_owned() }) } else { Ok(all) }
}

/// Converts `node`, the service at index `at` in a file.
fn declared(
    directory: &Path,
    file: &str,
    at: usize,
    mut entry: ServiceEntry,
    node: &Node,
) -> Result<Declared, FileError> {
    let service = entry.name.as_ref().map_or_else(|| format!("#{}", at + 1), ToString::to_string);
    let line = |error: &SpecError| node.nearest(&error.path).line;
    let file = file.to_owned();
    let sets_min_healthy = entry.update.min_healthy.is_some();
    let sources = task_files::read_sources(&mut entry, directory);
    match sources.and_then(|sources| Ok((ServiceSpec::try_from(entry)?, sources))) {
        Ok((spec, sources)) => {
            if let Err((place, error)) = task_files::check_templates(&spec, &sources) {
                let (file, line) = place.unwrap_or_else(|| (file, line(&error)));
                return Err(FileError::Spec { file, line, service, error });
            }
            let objection = delegate::check(&spec).and_then(|()| lint::errors(&spec));
            let objection = objection.and_then(|()| muster_cron::check(&spec)).err();
            let objection = objection.map(|error| (line(&error), error));
            Ok(Declared { file, line: node.line, spec, sets_min_healthy, objection })
        }
        Err(error) => Err(FileError::Spec { file, line: line(&error), service, error }),
    }
}

#[cfg(test)]
mod tests;
