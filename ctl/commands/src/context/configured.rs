//! Lists the contexts of the user's configuration, adds one, and changes its key `current`.

use std::io::ErrorKind;
use std::path::Path;

use muster_backup::IfExists;
use serde::Serialize;

use super::{ContextError, Environment, UserConfig, of_config, user_config};
use crate::failure::Failure;
use crate::local;

/// A context of the user's configuration.
#[derive(Debug, Serialize)]
pub struct ConfiguredContext {
    /// Context name.
    pub name: String,
    /// Whether it is the default.
    pub current: bool,
    /// The addresses of the agents.
    pub endpoints: Vec<String>,
    /// The reason why the context is unusable; null if it is usable.
    pub error: Option<String>,
}

/// Returns all contexts, including unusable ones.
///
/// # Errors
/// If the configuration exists and cannot be read.
pub fn list(environment: &Environment) -> Result<Vec<ConfiguredContext>, ContextError> {
    let path = environment.config_path();
    let config = user_config(&path)?;
    let describe = |name: &String| {
        let target = of_config(&config, name, &path);
        ConfiguredContext {
            name: name.clone(),
            current: config.current.as_ref() == Some(name),
            endpoints: target.iter().flat_map(|it| &it.endpoints).map(ToString::to_string).collect(),
            error: target.err().map(|error| error.to_string()),
        }
    };
    Ok(config.contexts.keys().map(describe).collect())
}

/// Makes a usable context the default. The other lines of the file are kept.
///
/// # Errors
/// If the context is unknown or unusable, or the file cannot be rewritten.
pub fn select(name: &str, environment: &Environment) -> Result<(), Failure> {
    let path = environment.config_path();
    of_config(&user_config(&path)?, name, &path)?;
    let failed = |source| Failure::Io { doing: "updating ~/.config/muster/config.toml", source };
    // The file may be a symbolic link, which must stay one.
    let path = local::canonicalize(&path).map_err(failed)?;
    let text = String::from_utf8(local::read(&path).map_err(failed)?).ok();
    let text = text.and_then(|text| with_current(&text, name)).ok_or_else(|| {
        Failure::Usage(format!("cannot edit {}; set its key 'current' in an editor", path.display()))
    })?;
    local::store(&path, text.as_bytes(), IfExists::Replace).map_err(failed)
}

/// Creates or replaces a context of `ssh://` endpoints. It becomes the default if there is none. `name` must be usable as a
/// file name.
///
/// # Errors
/// If the configuration defines the name in another way, or a file cannot be written.
pub fn store(name: &str, endpoints: &[String], environment: &Environment) -> Result<(), Failure> {
    let path = environment.config_path();
    let config = user_config(&path)?;
    let file = ssh_file(name);
    let by_hand = || {
        let path = path.display();
        Failure::Usage(format!("cannot edit {path}; set endpoints = {endpoints:?} in its context '{name}'"))
    };
    let existing = config.contexts.get(name);
    if existing.is_some_and(|context| context.file.as_deref() != Some(Path::new(&file))) {
        return Err(by_hand());
    }
    let failed = |source| Failure::Io { doing: "writing the context to ~/.config/muster", source };
    let directory = path.parent().unwrap_or(&path);
    local::create_private_dir(directory).map_err(failed)?;
    let text = format!("endpoints = {endpoints:?}\n");
    local::store(&directory.join(&file), text.as_bytes(), IfExists::Replace).map_err(failed)?;
    if existing.is_some() {
        return Ok(());
    }
    let mut text = match local::read(&path) {
        Err(error) if error.kind() == ErrorKind::NotFound => String::new(),
        read => String::from_utf8(read.map_err(failed)?).map_err(|_| by_hand())?,
    };
    if config.current.is_none() {
        text.insert_str(0, &format!("current = {name:?}\n"));
    }
    text.push_str(&format!("\n[contexts.{name:?}]\nfile = {file:?}\n"));
    toml::from_str::<toml::Table>(&text).map_err(|_| by_hand())?;
    // The file may be a symbolic link, which must stay one.
    let target = local::canonicalize(&path).unwrap_or_else(|_| path.clone());
    local::store(&target, text.as_bytes(), IfExists::Replace).map_err(failed)
}

fn ssh_file(name: &str) -> String {
    format!("{name}.ssh.toml")
}

/// Records the cluster's ID in a context that [`store`] has written. Other contexts stay as they are.
///
/// # Errors
/// If a file cannot be read or written.
pub fn set_cluster(name: &str, id: &str, environment: &Environment) -> Result<(), Failure> {
    let config_path = environment.config_path();
    let file = ssh_file(name);
    let config = user_config(&config_path)?;
    if config.contexts.get(name).is_none_or(|context| context.file.as_deref() != Some(Path::new(&file))) {
        return Ok(());
    }

    let path = config_path.with_file_name(file);
    let failed = |source| Failure::Io { doing: "writing the context to ~/.config/muster", source };
    let before = muster_text::decode(&local::read(&path).map_err(failed)?);
    let before = before.map_err(|wrong| failed(std::io::Error::other(wrong.with_line())))?;
    let is_replaced = |line: &str| line.split('=').next().is_some_and(|key| key.trim() == "cluster");
    let kept: Vec<&str> = before.lines().filter(|line| !is_replaced(line)).collect();
    let after = format!("{}\ncluster = {}\n", kept.join("\n"), toml::Value::from(id));
    if after == before {
        return Ok(());
    }
    local::store(&path, after.as_bytes(), IfExists::Replace).map_err(failed)
}

/// Replaces or adds the line that sets `current`. Returns `None` if the result would not select the context.
fn with_current(text: &str, name: &str) -> Option<String> {
    let line = format!("current = {}\n", toml::Value::from(name));
    let mut lines: Vec<&str> = text.split_inclusive('\n').collect();
    let mut top_level = lines.iter().take_while(|line| !line.trim_start().starts_with('['));
    match top_level.position(|line| line.split('=').next().is_some_and(|key| key.trim() == "current")) {
        Some(at) => lines[at] = &line,
        None => lines.insert(0, &line),
    }
    let text = lines.concat();
    let config: UserConfig = muster_text::parse_toml(&text).and_then(|document| document.read()).ok()?;
    (config.current.as_deref() == Some(name)).then_some(text)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_stored_context_becomes_the_default_only_if_there_is_none() {
        let home = tempfile::tempdir().unwrap();
        let environment = Environment { context: None, home: Some(home.path().to_owned()) };
        for (name, endpoint) in [("prod", "ssh://h1"), ("lab.a", "ssh://root@h2:22"), ("prod", "ssh://h3")] {
            store(name, &[endpoint.to_owned()], &environment).unwrap();
        }
        let describe =
            |it: &ConfiguredContext| format!("{} {} {}", it.name, it.current, it.endpoints.concat());
        let stored: Vec<String> = list(&environment).unwrap().iter().map(describe).collect();
        assert_eq!(stored, ["lab.a false ssh://root@h2:22", "prod true ssh://h3"]);
    }

    #[test]
    fn the_endpoints_of_a_stored_context_expect_its_latest_cluster() {
        let home = tempfile::tempdir().unwrap();
        let environment = Environment { context: None, home: Some(home.path().to_owned()) };
        store("prod", &["ssh://h1".to_owned()], &environment).unwrap();
        for id in ["01", "02"] {
            set_cluster("prod", id, &environment).unwrap();
            let target = super::super::target(&[], None, &environment).unwrap();
            assert_eq!(target.endpoints[0].ssh_destination().unwrap().cluster(), Some(id));
        }
    }

    #[test]
    fn only_the_line_with_current_changes() {
        let rest = "[contexts.lab]\nfile = \"lab.toml\" # the lab\n";
        let changed = with_current(&format!("# clusters\ncurrent='prod'\n{rest}"), "lab");
        assert_eq!(changed, Some(format!("# clusters\ncurrent = \"lab\"\n{rest}")));
        assert_eq!(with_current(rest, "lab"), Some(format!("current = \"lab\"\n{rest}")));
        assert_eq!(with_current(&format!("'current' = 'prod'\n{rest}"), "lab"), None);
    }
}
