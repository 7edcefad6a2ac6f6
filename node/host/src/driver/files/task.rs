//! Connects a task to its files: their version, `MUSTER_FILES`, the mounts of a container, and validation commands.

use muster_core::id::{Generation, TaskName};
use muster_core::spec::{ContainerSpec, Driver, FileSpec, TaskSpec};
use muster_core::state::State;
use muster_guard::protocol as guard;
use muster_runners::files::{Account, Failure, Layout, Tree, Validation};

use super::{Change, TaskFiles};
use crate::driver::under_guard::UnderGuard;
use crate::driver::{Cause, SecretValues, StartOrder, TaskId};

/// The variable that names the directory of the files with relative paths.
const VARIABLE: &str = "MUSTER_FILES";
/// The reference to it in commands and variables.
const REFERENCE: &str = "${MUSTER_FILES}";
/// The reference to the candidate in a validation command.
const CANDIDATE: &str = "{file}";

/// The declaration of a placement's task, with the files that it is to have.
#[must_use]
pub fn current_task<'a>(state: &'a State, id: &TaskId, generation: Generation) -> Option<&'a TaskSpec> {
    let service = state.services.get(&id.slot.service)?;
    let placement = state.slots.get(&id.slot)?.placement(generation)?;
    let spec = service.declaration_of(placement);
    spec.tasks.iter().find(|task| task.name == id.task)
}

fn expand(text: &str, tree: &Tree) -> String {
    text.replace(REFERENCE, &tree.relative.to_string_lossy())
}

/// Expands `${MUSTER_FILES}` in a health check or reload command, if the task has files.
pub(crate) fn expand_command(files: Option<&TaskFiles>, id: &TaskId, argv: Vec<String>) -> Vec<String> {
    if !argv.iter().any(|word| word.contains(REFERENCE)) {
        return argv;
    }

    match files.and_then(|files| Some(files.layout(id, files.record(id)?.is_container).visible())) {
        Some(tree) => argv.iter().map(|word| expand(word, &tree)).collect(),
        None => argv,
    }
}

/// The guard's description of a task with files.
pub(super) fn task_spec(
    driver: &UnderGuard,
    order: &StartOrder,
    secrets: &SecretValues,
    layout: &Layout,
) -> Result<guard::TaskSpec, Cause> {
    describe(driver, order.clone(), secrets, layout, &layout.installed())
}

/// Describes a task that uses the files in `tree`.
fn describe(
    driver: &UnderGuard,
    mut order: StartOrder,
    secrets: &SecretValues,
    layout: &Layout,
    tree: &Tree,
) -> Result<guard::TaskSpec, Cause> {
    if let Driver::Container(container) = &mut order.spec.driver {
        mount_files(container, &order.spec.files, tree, &layout.visible())?;
        return driver.task_spec(&order, secrets);
    }
    let mut spec = driver.task_spec(&order, secrets)?;
    let is_secret =
        |name: &str| order.spec.driver.as_exec().is_some_and(|exec| exec.secrets.contains_key(name));
    for (_, value) in spec.env.iter_mut().filter(|(name, _)| !is_secret(name)) {
        *value = expand(value.as_str(), tree).into();
    }
    spec.argv.iter_mut().for_each(|word| *word = expand(word, tree));
    spec.env.insert(VARIABLE.to_owned(), tree.relative.display().to_string().into());
    Ok(spec)
}

fn mount_files(
    container: &mut ContainerSpec,
    files: &[FileSpec],
    tree: &Tree,
    visible: &Tree,
) -> Result<(), Cause> {
    let directory = visible.relative.display().to_string();
    container.volumes.push(format!("{}:{directory}:ro,z", tree.relative.display()));
    for FileSpec { path, .. } in files.iter().filter(|file| file.path.starts_with('/')) {
        if path.contains(':') {
            return Err(Cause::File(format!(
                "file {path}: a container cannot mount a path with ':'; rename it"
            )));
        }
        container.volumes.push(format!("{}:{path}:ro,z", tree.locate(path).display()));
    }
    let texts =
        container.command.iter_mut().chain(&mut container.entrypoint).chain(container.env.values_mut());
    texts.for_each(|text| *text = expand(text, visible));
    container.env.insert(VARIABLE.to_owned(), directory);
    Ok(())
}

/// The validation commands of a change. Each runs in the task's environment; that of a container runs in a temporary
/// container of the same image.
pub(super) fn validations(
    driver: &UnderGuard,
    change: &Change<'_>,
    layout: &Layout,
) -> Result<Vec<Validation>, Failure> {
    let candidates = layout.candidates();
    let seen = if layout.is_container { layout.visible() } else { candidates.clone() };
    let validation = |file: &FileSpec| {
        let candidate = seen.locate(&file.path).display().to_string();
        let argv = file.validate.iter().map(|word| expand(word, &seen).replace(CANDIDATE, &candidate));
        let argv = argv.collect::<Vec<_>>();
        let mut order = change.order.clone();
        make_temporary(&mut order, &argv);
        let mut command = describe(driver, order, change.secrets, layout, &candidates)
            .map_err(|cause| Failure::new(Some(&file.path), cause.to_string()))?;
        if !layout.is_container {
            command.argv = argv;
        }
        Ok(Validation { path: file.path.clone(), command })
    };
    change
        .files
        .iter()
        .map(|(file, _)| *file)
        .filter(|file| !file.validate.is_empty())
        .map(validation)
        .collect()
}

/// Turns a container into one that runs `argv` alongside the task's own, without its ports and the instance's mounts.
fn make_temporary(order: &mut StartOrder, argv: &[String]) {
    let Driver::Container(container) = &mut order.spec.driver else { return };
    container.entrypoint = argv.to_vec();
    container.command = Vec::new();
    container.ports = Vec::new();
    let mounts = std::mem::take(&mut order.spec.mounts);
    let is_mounted =
        |volume: &str| mounts.iter().any(|mount| mount.covers(volume.split(':').next().unwrap_or(volume)));
    container.volumes.retain(|volume| !is_mounted(volume));
    order.id.task = TaskName::new(&format!("{:.54}.validate", order.id.task.as_str())).expect("a valid name");
}

/// The default owner of a task's files. The names of a container's users are unknown on the host.
pub(super) fn account(task: &TaskSpec) -> Account {
    match &task.driver {
        Driver::Exec(exec) => Account { user: exec.user.clone(), group: exec.group.clone(), unit: None },
        Driver::Unit(unit) => Account { unit: Some(unit.name().to_owned()), ..Account::default() },
        Driver::Container(container) => {
            let ids = container.user.iter().flat_map(|user| user.split(':'));
            let mut ids = ids.map_while(|id| id.parse::<u32>().ok()).map(|id| id.to_string());
            Account { user: ids.next(), group: ids.next(), unit: None }
        }
        Driver::Claim(_) | Driver::Mount(_) | Driver::Ocf(_) | Driver::Postgres(_) | Driver::Vip(_) => {
            Account::default()
        }
    }
}

/// The permissions of a file. A container's files are in a private directory, and its user may be unknown.
pub(super) fn mode(file: &FileSpec, task: &TaskSpec) -> u32 {
    let is_owner_unknown =
        task.driver.as_container().is_some() && file.owner.is_none() && account(task).user.is_none();
    if is_owner_unknown { file.mode.unwrap_or(0o644) } else { file.permissions() }
}
