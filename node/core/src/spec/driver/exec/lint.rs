//! Lints for `exec` tasks: a command that names no program, or variables that nothing expands.

use super::ExecSpec;
use crate::spec::delegate::{SHELLS, base_name};
use crate::spec::lint::check_program;
use crate::spec::validate::{SpecError, wrong};

/// The variables that every task has by default.
const DEFAULT_VARIABLES: &[&str] = &["PATH", "LANG", "HOME", "USER", "LOGNAME", "SHELL"];
/// The prefix of Muster's own variables.
const OWN: &str = "MUSTER_";
/// The agent expands this reference.
const FILES: &str = "${MUSTER_FILES}";
/// Programs other than shells that expand variables themselves.
const REPLACING: &[&str] = &["envsubst"];

pub(super) fn errors(exec: &ExecSpec, at: &str) -> Result<(), SpecError> {
    check_program(&exec.command, format!("{at}.command"))?;
    if let Some((word, name)) = unreplaced(exec).filter(|(word, name)| is_only(word, name)) {
        return Err(wrong(
            format!("{at}.command"),
            format!("the program receives '{word}' literally, not the value of {name}"),
            "use a shell to expand it: [\"/bin/sh\", \"-c\", \"exec /path/program \\\"$NAME\\\"\"]",
        ));
    }
    if let Some(user) = exec.user.as_ref().filter(|user| user.contains(':')) {
        return Err(wrong(
            format!("{at}.user"),
            format!("'{user}' is not a user name; only containers take USER:GROUP"),
            "set the group separately: user = \"NAME\" and group = \"GROUP\"",
        ));
    }
    let mut names = exec.env.keys().chain(exec.secrets.keys());
    if let Some(name) = names.find(|name| name.contains(|c: char| c.is_whitespace() || c.is_control())) {
        return Err(wrong(
            format!("{at}.env"),
            format!("the name '{name}' contains a space"),
            "remove the space",
        ));
    }
    match &exec.clean_up {
        Some(clean_up) => check_program(&clean_up.command, format!("{at}.clean_up.command")),
        None => Ok(()),
    }
}

/// Warns about an argument with a variable that only a shell would expand.
pub(super) fn warning(exec: &ExecSpec, at: &str) -> Option<String> {
    let (word, name) = unreplaced(exec)?;
    Some(format!(
        "{at}.command: ${name} in '{word}' is not expanded unless the program expands it; to expand it, use a shell: \
         [\"/bin/sh\", \"-c\", \"exec …\"]"
    ))
}

/// The first argument that references a variable of the task, if neither a shell nor the program expands it.
fn unreplaced(exec: &ExecSpec) -> Option<(&str, &str)> {
    let replaces = |word: &String| SHELLS.contains(&base_name(word)) || REPLACING.contains(&base_name(word));
    if exec.command.iter().any(replaces) {
        return None;
    }
    let is_set = |name: &&str| {
        exec.env.contains_key(*name)
            || exec.secrets.contains_key(*name)
            || DEFAULT_VARIABLES.contains(name)
            || name.starts_with(OWN)
    };
    exec.command.iter().find_map(|word| {
        let name = word.split(FILES).flat_map(variables).find(is_set)?;
        Some((word.as_str(), name))
    })
}

/// The name after each `$`, with or without braces.
fn variables(word: &str) -> impl Iterator<Item = &str> {
    word.split('$').skip(1).filter_map(|rest| {
        let name = rest.strip_prefix('{').unwrap_or(rest);
        let end = name.find(|c: char| !c.is_ascii_alphanumeric() && c != '_').unwrap_or(name.len());
        name.get(..end).filter(|name| !name.is_empty())
    })
}

fn is_only(word: &str, name: &str) -> bool {
    let rest = word.strip_prefix('$').unwrap_or_default();
    rest == name || rest.strip_prefix('{').and_then(|rest| rest.strip_suffix('}')) == Some(name)
}
