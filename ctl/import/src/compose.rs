//! Imports a Compose project. [`load`] produces the same model as `docker compose config`. The other modules take each setting out
//! of that model as they convert it, and the remaining settings are reported.

mod address;
mod container;
mod deploy;
mod dotenv;
mod extension;
mod files;
mod interpolate;
mod known;
mod load;
mod member;
mod merge;
mod networks;
mod normalize;
mod notes;
mod pin;
mod replicate;
mod services;
mod storage;
#[cfg(test)]
mod tests;
mod values;

use std::collections::BTreeSet;
use std::path::{Path, PathBuf};

use muster_commands::cli::compose::ComposeOptions;

use muster_core::spec::driver::container::Engine;
use muster_core::spec::file::Choice;

use super::{ImportError, Imported, Part, shell_quoted};
pub use deploy::{Build, Deployment};
use interpolate::Variables;
pub use known::Existing;
use load::Project;
pub use load::is_project;
use member::Member;
use networks::Networks;
use notes::{NOT_CONVERTED, Notes};
use replicate::{Origin, Plan};
use storage::Storage;
use values::{Table, items};

/// The maximum number of services in a project.
const MAX_CONTAINERS: usize = 256;

/// Converts the project of these files for production. Later files override earlier ones, and `env_files` replace `.env`.
///
/// # Errors
/// If the project is invalid, or has a setting that cannot work.
pub fn deployment(
    sources: &[String],
    env_files: &[PathBuf],
    existing: &Existing,
) -> Result<Deployment, ImportError> {
    let (project, folder) = named_files(sources, env_files)?;
    let source_name = sources.first().cloned().unwrap_or_default();
    deploy::convert(project, &folder, existing)
        .map_err(|problem| ImportError::Invalid { source_name, problem })
}

/// The name of the project of these files.
///
/// # Errors
/// If they cannot be read.
pub fn project_name(sources: &[String], env_files: &[PathBuf]) -> Result<String, ImportError> {
    named_files(sources, env_files).map(|(project, _)| project.name)
}

/// Loads the project of exactly these files, and returns it with its directory.
fn named_files(sources: &[String], env_files: &[PathBuf]) -> Result<(Project, PathBuf), ImportError> {
    let source = sources.first().map_or("", String::as_str);
    let invalid = |problem| ImportError::Invalid { source_name: source.to_owned(), problem };
    let unread = |error| ImportError::Read { source_name: source.to_owned(), source: error };
    let directory = std::env::current_dir().map_err(unread)?;
    let paths: Vec<PathBuf> = sources.iter().map(|source| normalize::absolute(source, &directory)).collect();
    let project = load::project_of(&paths, env_files, Variables::of_shell()).map_err(invalid)?;
    let folder = paths.first().and_then(|path| path.parent()).unwrap_or(&directory);
    Ok((project, folder.to_owned()))
}

/// The result of `service import` for a project with `x-muster`: the services that `apply` would create.
fn import_deployment(source: &str, deployment: Deployment, disable: String) -> Imported {
    let mut notes = vec![format!(
        "'musterctl service apply -f {}' also performs the following steps",
        shell_quoted(source)
    )];
    let build = |it: &Build| {
        format!(
            "run before 'apply': docker build --tag {0} {1} && musterctl image push {0}",
            it.image,
            shell_quoted(&it.context)
        )
    };
    notes.extend(deployment.builds.iter().map(build));
    notes.extend(
        deployment
            .secrets
            .iter()
            .map(|(name, _)| format!("run before 'apply': musterctl secret create {name}")),
    );
    notes.extend(deployment.data_moves.iter().flat_map(|advice| advice.lines().map(str::to_owned)));
    notes.extend(deployment.warnings);
    Imported { source: source.to_owned(), disable, notes, services: deployment.services }
}

/// Converts the project of the file `source`, which is in `folder` and has the content `file`. `node` has its data.
pub fn import(
    source: &str,
    file: &str,
    folder: &Path,
    node: &str,
    options: &ComposeOptions,
) -> Result<Imported, ImportError> {
    let invalid = |problem| ImportError::Invalid { source_name: source.to_owned(), problem };
    let unsuited = |problem| ImportError::Options { source_name: source.to_owned(), problem };
    let path = folder.join(Path::new(source).file_name().unwrap_or_default());
    let mut project = load::project(&path, file, Variables::of_shell()).map_err(invalid)?;
    let disable = match project.files.as_slice() {
        [_] => format!("docker compose -f {} down", shell_quoted(source)),
        _ => format!("cd {} && docker compose down", shell_quoted(&folder.display().to_string())),
    };
    if extension::is_used(&project.model) && !options.is_given() {
        if project.files.len() > 1 {
            // The result must be that of `apply`, which reads only the named file.
            project = load::project_of(&[path], &[], Variables::of_shell()).map_err(invalid)?;
        }
        let deployment = deploy::convert(project, folder, &Existing::default()).map_err(invalid)?;
        return Ok(import_deployment(source, deployment, disable));
    }

    let mut notes = Notes::default();
    notes.add("Podman or Docker must be installed on every host that may run these services");
    notes.add("each start creates a new container: data outside of volumes is lost at every restart");
    let storage = Storage::read(&mut project, &mut notes);
    let networks = Networks::read(&mut project.model, &mut notes);
    let mut members = members(&mut project, &storage, &networks, &mut notes).map_err(invalid)?;
    let origin = Origin {
        storage: &storage,
        project: &project.name,
        folder,
        surroundings: folder,
        known: known::KnownVolumes::default(),
    };
    if !options.replicate.is_empty() {
        members
            .iter_mut()
            .for_each(|member| replicate::embed_writable_files(member, &options.replicate, &origin));
    }
    let plan = (!options.replicate.is_empty()).then(|| Plan::new(&members, &options.replicate, &origin));
    let plan = plan.transpose().map_err(unsuited)?;
    if let Some(plan) = &plan {
        members.iter_mut().try_for_each(|member| plan.mount(member)).map_err(unsuited)?;
        notes.add("a VOLUME of an image that the project does not list stays on the host; add it to the Compose file if it has data");
    }
    let needs_docker = storage.has_named_volumes() && plan.is_none();
    if needs_docker {
        notes.add("the existing named volumes belong to Docker, so engine = \"docker\"");
    }
    if needs_docker || members.iter().any(Member::joins_external_network) {
        // Containers on the same network need the same engine.
        let containers = members.iter_mut().flat_map(|member| &mut member.task.container);
        containers.for_each(|container| container.engine = Some(Choice(Engine::Docker)));
    }
    let mut services = services::group(members, &project.name).map_err(invalid)?;
    if options.is_given() {
        address::provide(&mut services, options.vip).map_err(unsuited)?;
    }
    for part in &mut services {
        plan.iter().for_each(|plan| plan.declare(part, &storage, node, &mut notes));
        *part = Part::checked(std::mem::take(part));
        if plan.is_none() {
            pin::to_data(part, node);
        }
    }
    describe(project, &mut notes);
    let all = notes.0.iter().chain(services.iter().flat_map(|part| &part.notes));
    match all.filter(|note| note.contains(NOT_CONVERTED)).count() {
        0 => notes.add("all settings were converted"),
        count => {
            notes.add(format!("settings that are lost: {count}; search this file for \"{NOT_CONVERTED}\""))
        }
    }
    Ok(Imported { source: source.to_owned(), disable, notes: notes.0, services })
}

/// Converts the services that `docker compose up` would start.
fn members(
    project: &mut Project,
    storage: &Storage,
    networks: &Networks,
    notes: &mut Notes,
) -> Result<Vec<Member>, String> {
    let services =
        project.model.convert("services", Table::of).ok_or("not a Compose file: 'services' is missing")?;
    if services.0.len() > MAX_CONTAINERS {
        return Err(format!("the project has more than {MAX_CONTAINERS} services; split it"));
    }
    let active = project.variables.get("COMPOSE_PROFILES").unwrap_or_default();
    let mut members = Vec::new();
    for (name, service) in services.0 {
        let mut table = Table::of(&service).ok_or_else(|| format!("services.{name} is not a mapping"))?;
        let profiles = table.convert("profiles", items).unwrap_or_default();
        let is_active =
            |profile: &String| active.split(',').any(|active| [profile, "*"].contains(&active.trim()));
        if !profiles.is_empty() && !profiles.iter().any(is_active) {
            notes
                .add(format!("{name} is omitted; to import it, set COMPOSE_PROFILES={}", profiles.join(",")));
            continue;
        }
        match Member::read(name, table, &project.name, storage, networks)? {
            Member { count: Some(0), name, .. } => {
                notes.add(format!("{name} is omitted, because it has 0 replicas"))
            }
            member => members.push(member),
        }
    }
    if members.is_empty() {
        return Err("the project starts no service; check its profiles and replicas".to_owned());
    }
    Ok(members)
}

/// Reports the inputs besides the file, and the remaining top-level settings.
fn describe(project: Project, notes: &mut Notes) {
    let Project { files, mut model, variables, .. } = project;
    if files.len() > 1 {
        let names: Vec<_> = files.iter().map(|file| file.display().to_string()).collect();
        notes.add(format!("merged files: {}", names.join(", ")));
    }
    let mut list = |title: &str, names: BTreeSet<String>| {
        if !names.is_empty() {
            notes.add(format!("{title}: {}", Vec::from_iter(names).join(", ")));
        }
    };
    list("unset variables, replaced with empty strings", variables.missing);
    list("variables taken from the environment of musterctl", variables.from_shell);
    // Compose ignores the version.
    model.0.retain(|(key, _)| key != "version" && key != "name");
    notes.lose_rest("", model);
}
