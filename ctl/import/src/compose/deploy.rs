//! Converts a project for production, as `service apply` does: with routes, replicated databases and volumes, and secrets.
//!
//! | Part of the project | Becomes |
//! |---|---|
//! | a managed database | the promotable service `PROJECT-NAME` |
//! | a container with replicas, or with a route and no volume | the replicated service `PROJECT-NAME` |
//! | all other containers | the exclusive service `PROJECT` |

mod builds;
mod databases;
#[cfg(test)]
mod edit_tests;
mod layout;
mod ports;
mod secrets;
mod services;
mod start_order;
#[cfg(test)]
mod tests;
mod volumes;

use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;

pub use builds::Build;
use muster_core::data::PROJECT_LABEL;
use muster_core::id::{SecretName, ServiceName};
use muster_core::spec::driver::container::{Engine, Pull};
use muster_core::spec::file::{Choice, ContainerEntry, ServiceFile};

use super::super::Part;
use super::known::Existing;
use super::load::Project;
use super::member::Member;
use super::networks::Networks;
use super::notes::{NOT_CONVERTED, Notes};
use super::replicate::Origin;
use super::storage::Storage;
use databases::Database;
use secrets::Secrets;

/// A project as services, with everything that must precede their `apply`.
pub struct Deployment {
    pub project: String,
    pub services: Vec<Part>,
    /// The secrets and their values. Those of databases come first.
    pub secrets: Vec<(SecretName, String)>,
    pub builds: Vec<Build>,
    /// The names of the project's containers.
    pub containers: BTreeSet<String>,
    /// The service of each managed database, by the name of its container.
    pub databases: BTreeMap<String, ServiceName>,
    /// The differences from Compose.
    pub warnings: Vec<String>,
    /// For each service that the cluster lacks and that has data: how to move existing data into it.
    pub data_moves: Vec<String>,
}

impl Deployment {
    /// The service file.
    ///
    /// # Errors
    /// If it cannot be serialised as TOML.
    pub fn text(&self) -> Result<String, toml::ser::Error> {
        toml::to_string(&ServiceFile {
            service: self.services.iter().map(|part| part.entry.clone()).collect(),
        })
    }

    /// The containers of all services.
    pub fn containers_mut(&mut self) -> impl Iterator<Item = &mut ContainerEntry> {
        self.services.iter_mut().flat_map(|part| &mut part.entry.task).flat_map(|task| &mut task.container)
    }

    /// Replaces the name of a built image by the one under which the hosts have it.
    pub fn set_image(&mut self, built: &str, pushed: &str) {
        for container in self.containers_mut().filter(|it| it.image.as_deref() == Some(built)) {
            container.image = Some(pushed.to_owned());
            container.pull = Some(Choice(Pull::Never));
        }
    }
}

/// The names of the data in `existing` are kept, and the ports of its services are kept or avoided.
pub fn convert(mut project: Project, folder: &Path, existing: &Existing) -> Result<Deployment, String> {
    let name = project.name.clone();
    if name.is_empty() {
        return Err("the project has no name; add a top-level name, or set COMPOSE_PROJECT_NAME".to_owned());
    }

    let mut notes = Notes::default();
    let builds = builds::take(&mut project)?;
    let sizes = volumes::sizes(&project.model)?;
    let mut secrets = Secrets::of_project(&mut project)?;
    let storage = Storage::read(&mut project, &mut notes);
    let networks = Networks::read(&mut project.model, &mut notes);
    let mut all = super::members(&mut project, &storage, &networks, &mut notes)?;
    super::services::order_starts(&mut all);
    let containers = all.iter().map(Member::task_name).collect();
    let builds =
        builds.into_iter().filter(|it| all.iter().any(|member| it.is_image_of(member))).collect::<Vec<_>>();

    let mut warnings: Vec<String> = project.unread.iter().map(|file| unread_warning(file)).collect();
    let (managed, mut members): (Vec<_>, Vec<_>) = all.into_iter().partition(|it| it.extension.is_managed);
    let surroundings = volumes::surroundings(folder);
    let origin =
        Origin { storage: &storage, project: &name, folder, surroundings, known: existing.volumes_of(&name) };
    let databases = databases::read_all(managed, &origin, existing, &builds, &mut secrets, &mut warnings)?;
    let volumes = volumes::replicate(&mut members, &sizes, &origin, &mut warnings)?;
    if members.iter().any(Member::joins_external_network) {
        members.iter_mut().for_each(|member| member.container_mut().engine = Some(Choice(Engine::Docker)));
    }
    // The layout looks for host names in the variables, so their values are hidden afterwards.
    let layout = layout::choose(&name, &mut members, &databases, &mut warnings)?;
    secrets.extract(&mut members, &mut warnings)?;

    let specs = existing.all_specs();
    let is_new = |service: &str| specs.iter().all(|spec| spec.name.as_str() != service);
    let new_databases = databases.iter().filter(|database| is_new(database.service().as_str()));
    let mut data_moves: Vec<String> = new_databases.map(Database::data_move).collect();
    for member in &members {
        warnings.extend(losses(&member.notes).map(|note| format!("{}: {note}", member.name)));
    }

    let managed = databases.iter().map(|it| (it.member.task_name(), it.service().clone())).collect();
    let mut services = services::build(&name, members, databases, &layout, &specs, &mut warnings)?;
    for part in &mut services {
        volumes.declare(part, &storage, "", &mut Notes::default());
        if !existing.lacks_sources {
            volumes.add_sources(part);
        }
        let service =
            part.entry.name.as_ref().filter(|it| !part.entry.volume.is_empty() && is_new(it.as_str()));
        data_moves.extend(service.map(|service| volumes::data_move(service, &volumes)));
        part.entry.labels.insert(PROJECT_LABEL.to_owned(), name.clone());
        part.notes.clear();
    }

    if !project.variables.missing.is_empty() {
        let names = Vec::from_iter(project.variables.missing.iter().cloned());
        warnings.push(format!("unset variables, replaced with empty strings: {}", names.join(", ")));
    }
    super::describe(project, &mut notes);
    warnings.extend(losses(&notes).cloned());
    Ok(Deployment {
        project: name,
        services,
        secrets: secrets.into_values(),
        builds,
        containers,
        databases: managed,
        warnings,
        data_moves,
    })
}

fn unread_warning(file: &Path) -> String {
    format!("{} is not read; to merge it, name it with another -f", file.display())
}

fn losses(notes: &Notes) -> impl Iterator<Item = &String> {
    notes.0.iter().filter(|note| note.starts_with(NOT_CONVERTED))
}
