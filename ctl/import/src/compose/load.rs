//! Loads a Compose project as `docker compose config` does: `.env`, override files, `extends` and `include`.

use std::io::Read;
use std::path::{Path, PathBuf};

use serde_yaml_ng::{Mapping, Value};

use super::interpolate::Variables;
use super::merge::{merge, remove_tags};
use super::values::{Table, flag, items, text};
use super::{dotenv, normalize};

/// The maximum size of each file of a project.
const MAX_FILE_BYTES: u64 = 4 << 20;
/// The maximum number of Compose files that are read for one project.
const MAX_FILES_READ: usize = 256;
/// The maximum length of a chain of `extends` or `include`. It also ends a cycle.
const MAX_CHAIN: usize = 16;
/// Compose finds these files by itself, and then also reads an override file.
const DEFAULT_FILES: [&str; 4] = ["compose.yaml", "compose.yml", "docker-compose.yml", "docker-compose.yaml"];
const OVERRIDE_FILES: [&str; 4] = [
    "compose.override.yml",
    "compose.override.yaml",
    "docker-compose.override.yml",
    "docker-compose.override.yaml",
];

/// A project after all merging and interpolation.
pub struct Project {
    /// Compose puts it before the names of volumes.
    pub name: String,
    /// The files that were merged, in order.
    pub files: Vec<PathBuf>,
    /// The files that `docker compose` would also read without `-f`.
    pub unread: Vec<PathBuf>,
    /// The top-level keys.
    pub model: Table,
    /// The project's variables.
    pub variables: Variables,
}

/// Reads a text file. As in Compose, values keep their line endings.
pub fn read(path: &Path) -> Result<String, String> {
    let failed = |error: std::io::Error| format!("{}: {error}", path.display());
    if !std::fs::metadata(path).map_err(failed)?.is_file() && path != Path::new("/dev/null") {
        return Err(format!("{}: not a regular file", path.display()));
    }
    let mut bytes = Vec::new();
    std::fs::File::open(path)
        .and_then(|file| file.take(MAX_FILE_BYTES + 1).read_to_end(&mut bytes))
        .map_err(failed)?;
    if bytes.len() as u64 > MAX_FILE_BYTES {
        return Err(format!("{}: larger than 4 MiB", path.display()));
    }
    muster_text::decode_value(&bytes).map_err(|wrong| format!("{}: {}", path.display(), wrong.with_line()))
}

/// Loads the project of the file `path`, whose content is `content`.
pub fn project(path: &Path, content: &str, mut variables: Variables) -> Result<Project, String> {
    let directory = path.parent().unwrap_or(Path::new("/"));
    add_env_file(&directory.join(".env"), &mut variables)?;
    let files = files_of(path, directory, &mut variables)?;
    let parse_file = |file: &PathBuf| if file == path { parse(content) } else { parse_at(file) };
    let documents = files.iter().map(parse_file).collect::<Result<_, _>>()?;
    merged_project(files, documents, directory, variables)
}

/// Loads the project of these files and no others, as `docker compose -f` does.
/// `env_files` replace `.env`.
pub fn project_of(
    paths: &[PathBuf],
    env_files: &[PathBuf],
    mut variables: Variables,
) -> Result<Project, String> {
    let directory = paths.first().and_then(|path| path.parent()).unwrap_or(Path::new("/"));
    if env_files.is_empty() {
        add_env_file(&directory.join(".env"), &mut variables)?;
    }
    for file in env_files.iter().rev() {
        if !file.is_file() {
            return Err(format!("--env-file {}: no such file", file.display()));
        }
        add_env_file(file, &mut variables)?;
    }

    let mut unread = if let [only] = paths {
        files_of(only, directory, &mut variables).unwrap_or_default()
    } else {
        Vec::new()
    };
    unread.retain(|file| !paths.contains(file));
    let documents = paths.iter().map(|file| parse_at(file)).collect::<Result<_, _>>()?;
    Ok(Project { unread, ..merged_project(paths.to_vec(), documents, directory, variables)? })
}

fn merged_project(
    files: Vec<PathBuf>,
    documents: Vec<Value>,
    directory: &Path,
    mut variables: Variables,
) -> Result<Project, String> {
    let declared = documents.iter().rev().find_map(|document| text(document.get("name")?));
    let name = match variables.get("COMPOSE_PROJECT_NAME").filter(|name| !name.is_empty()) {
        Some(name) => name,
        None => variables.expand(&declared.unwrap_or_default())?,
    };
    let name = if name.is_empty() {
        directory.file_name().unwrap_or_default().to_string_lossy().into()
    } else {
        name
    };
    let name: String =
        name.to_lowercase().chars().filter(|c| c.is_ascii_alphanumeric() || matches!(c, '_' | '-')).collect();
    let name = name.trim_start_matches(['_', '-']).to_owned();
    variables.file.insert("COMPOSE_PROJECT_NAME".to_owned(), name.clone());
    let mut loader = Loader { variables, files_read: files.len() };
    let base = files.first().and_then(|first| first.parent()).unwrap_or(directory);
    let model = Table::of(&loader.merged(documents, base, 0)?).unwrap_or_default();
    Ok(Project { name, files, unread: Vec::new(), model, variables: loader.variables })
}

fn add_env_file(path: &Path, variables: &mut Variables) -> Result<(), String> {
    if path.is_file() {
        let parsed =
            dotenv::parse(&read(path)?, variables).map_err(|error| format!("{}: {error}", path.display()))?;
        for (name, value) in parsed {
            variables.file.entry(name).or_insert(value);
        }
    }
    Ok(())
}

/// The files that `docker compose` reads in this directory, if `path` is one of them. Otherwise, `path` alone, as with `-f`.
fn files_of(path: &Path, directory: &Path, variables: &mut Variables) -> Result<Vec<PathBuf>, String> {
    if let Some(list) = variables.get("COMPOSE_FILE").filter(|list| !list.is_empty()) {
        let separator = variables.get("COMPOSE_PATH_SEPARATOR").unwrap_or_else(|| ":".to_owned());
        let files: Vec<_> = list.split(&separator).map(|file| normalize::absolute(file, directory)).collect();
        if files.len() > MAX_FILES_READ {
            return Err(format!("COMPOSE_FILE names more than {MAX_FILES_READ} files"));
        }
        return Ok(if files.iter().any(|file| file == path) { files } else { vec![path.to_owned()] });
    }
    let is_default = DEFAULT_FILES.iter().any(|name| path.ends_with(name));
    let found =
        OVERRIDE_FILES.iter().map(|name| directory.join(name)).find(|file| is_default && file.exists());
    Ok(std::iter::once(path.to_owned()).chain(found).collect())
}

/// The parser often notices a wrong kind of space only in a later line, and does not name it.
fn describe_syntax_error(content: &str, error: &serde_yaml_ng::Error) -> String {
    let last_line = error.location().map_or(usize::MAX, |location| location.line());
    let mut lines = (1..=last_line).zip(content.lines());
    match lines.find_map(|(number, line)| Some((number, muster_text::found_space(line)?))) {
        Some((number, problem)) => format!("{error}; line {number}: {problem}"),
        None => error.to_string(),
    }
}

fn parse(content: &str) -> Result<Value, String> {
    let mut document: Value =
        serde_yaml_ng::from_str(content).map_err(|error| describe_syntax_error(content, &error))?;
    if document.is_null() {
        return Ok(Mapping::new().into());
    }
    normalize::resolve_merge_keys(&mut document);
    if matches!(document, Value::Mapping(_)) {
        Ok(document)
    } else {
        Err("not a Compose file: the top level is not a mapping".to_owned())
    }
}

/// Whether a file is YAML with the top-level key `services` or `include`.
pub fn is_project(path: &Path) -> bool {
    let has_key =
        |text: &str, key: &str| text.lines().any(|line| line.replace(['"', '\''], "").starts_with(key));
    read(path).is_ok_and(|text| {
        (has_key(&text, "services:") || has_key(&text, "include:")) && !has_key(&text, "service:")
    })
}

fn parse_at(path: &Path) -> Result<Value, String> {
    parse(&read(path)?).map_err(|error| format!("{}: {error}", path.display()))
}

struct Loader {
    variables: Variables,
    files_read: usize,
}

impl Loader {
    fn open(&mut self, path: &Path) -> Result<Value, String> {
        self.files_read += 1;
        if self.files_read > MAX_FILES_READ {
            return Err(format!("the project reads more than {MAX_FILES_READ} files"));
        }
        parse_at(path)
    }

    /// Merges the files of one project. All their relative paths start at `directory`.
    fn merged(&mut self, documents: Vec<Value>, directory: &Path, depth: usize) -> Result<Value, String> {
        let mut model = Value::from(Mapping::new());
        for mut document in documents {
            self.variables.replace(&mut document)?;
            normalize::file(&mut document, directory);
            let includes = document.as_mapping_mut().and_then(|top| top.shift_remove("include"));
            for include in includes.as_ref().and_then(Value::as_sequence).into_iter().flatten() {
                merge(&mut model, self.included(include, directory, depth)?, "");
            }
            let services = document.get("services").cloned().unwrap_or_default();
            for (name, service) in
                document.get_mut("services").and_then(Value::as_mapping_mut).into_iter().flatten()
            {
                let name = text(name).unwrap_or_default();
                *service = self
                    .extended(&services, &name, 0)
                    .map_err(|error| format!("services.{name}: {error}"))?;
            }
            merge(&mut model, document, "");
        }
        remove_tags(&mut model);
        self.resolve_environments(&mut model)?;
        Ok(model)
    }

    fn extended(&mut self, services: &Value, name: &str, depth: usize) -> Result<Value, String> {
        let all = services.as_mapping().into_iter().flatten();
        let found =
            all.filter(|(key, _)| text(key).as_deref() == Some(name)).map(|(_, service)| service).next();
        let mut service = found.cloned().ok_or_else(|| format!("extends the unknown service '{name}'"))?;
        let Some(extends) = service.as_mapping_mut().and_then(|keys| keys.shift_remove("extends")) else {
            return Ok(service);
        };
        if depth == MAX_CHAIN {
            return Err(format!("extends forms a cycle, or a chain of more than {MAX_CHAIN} services"));
        }
        let base_name = extends.get("service").and_then(text).ok_or("extends names no service")?;
        let mut base = match extends.get("file").and_then(text).map(PathBuf::from) {
            None => self.extended(services, &base_name, depth + 1)?,
            Some(path) => {
                let mut other = self.open(&path)?;
                self.variables.replace(&mut other)?;
                normalize::file(&mut other, path.parent().unwrap_or(Path::new("/")));
                self.extended(&other["services"], &base_name, depth + 1)?
            }
        };
        merge(&mut base, service, "");
        Ok(base)
    }

    /// An included project has its own directory and `.env`, whose variables the including project overrides.
    fn included(&mut self, include: &Value, directory: &Path, depth: usize) -> Result<Value, String> {
        if depth == MAX_CHAIN {
            return Err(format!("include forms a cycle, or a chain of more than {MAX_CHAIN} files"));
        }
        let paths = |value: &Value| -> Vec<PathBuf> {
            items(value).into_iter().flatten().map(|path| normalize::absolute(&path, directory)).collect()
        };
        let files = paths(include.get("path").unwrap_or(include));
        let own = include.get("project_directory").map(paths).and_then(|mut all| all.pop());
        let own = own.or_else(|| Some(files.first()?.parent()?.to_owned())).ok_or("include names no file")?;
        let outer = self.variables.file.clone();
        for file in include.get("env_file").map_or_else(|| vec![own.join(".env")], paths).iter().rev() {
            add_env_file(file, &mut self.variables)?;
        }
        let documents = files.iter().map(|file| self.open(file)).collect::<Result<_, _>>()?;
        let model = self.merged(documents, &own, depth + 1);
        self.variables.file = outer;
        model
    }

    /// Moves the variables of `env_file` into `environment`, and gives values to the variables that are only named.
    fn resolve_environments(&mut self, model: &mut Value) -> Result<(), String> {
        let services = model
            .get_mut("services")
            .and_then(Value::as_mapping_mut)
            .into_iter()
            .flat_map(Mapping::values_mut);
        for service in services.filter_map(Value::as_mapping_mut) {
            let mut environment = Mapping::new();
            for file in
                service.shift_remove("env_file").as_ref().and_then(Value::as_sequence).into_iter().flatten()
            {
                environment.extend(
                    self.env_file(file)?.into_iter().map(|(name, value)| (name.into(), value.into())),
                );
            }
            for (name, value) in service.get("environment").and_then(Table::of).unwrap_or_default().0 {
                let value = if value.is_null() {
                    self.variables.get(&name).map_or(value, Value::from)
                } else {
                    value
                };
                environment.insert(name.into(), value);
            }
            if service.get("environment").is_none_or(|declared| declared.is_mapping() || declared.is_null()) {
                service.insert("environment".into(), environment.into());
            }
        }
        Ok(())
    }

    fn env_file(&mut self, file: &Value) -> Result<Vec<(String, String)>, String> {
        let path = PathBuf::from(file.get("path").and_then(text).ok_or("env_file names no file")?);
        if file.get("required").and_then(flag) == Some(false) && !path.exists() {
            return Ok(Vec::new());
        }
        let content = read(&path).map_err(|error| format!("env_file {error}"))?;
        if file.get("format").and_then(Value::as_str) == Some("raw") {
            let lines = content.lines().map(str::trim_start).filter(|line| !line.starts_with('#'));
            return Ok(lines
                .filter_map(|line| line.split_once('='))
                .map(|(k, v)| (k.to_owned(), v.to_owned()))
                .collect());
        }
        let parsed = dotenv::parse(&content, &mut self.variables);
        Ok(parsed.map_err(|error| format!("{}: {error}", path.display()))?.into_iter().collect())
    }
}
