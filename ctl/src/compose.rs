//! `service apply`, `plan` and `validate` for a Compose project. The conversion happens here, so the agents see only services.

mod existing;

use std::collections::BTreeMap;

use muster_commands::cli::service::{FileArgs, ScopeArgs, ServiceVerb};
use muster_commands::command::converted::{self, ApplyOptions};
use muster_commands::context::Endpoint;
use muster_commands::exit::Exit;
use muster_commands::failure::Failure;
use muster_commands::file::{self, Declared, FileError};
use muster_commands::output::Printer;
use muster_commands::run::{Run, TIMEOUT};
use muster_core::id::SecretName;
use muster_core::spec::ServiceSpec;
use muster_core::spec::file::{ContainerEntry, EnvEntry};
use muster_core::state::image::PUSHED_PREFIX;
use muster_import::{Deployment, Existing, ImportError};
use muster_proto::v1 as pb;

use crate::image;

/// The container label with the newest revision of its secrets, so that a new password restarts it.
const SECRETS_LABEL: &str = "compose.secrets";
const HINT: &str =
    "docs/reference/compose.md describes the conversion; 'musterctl service import' prints its result";

/// The files of a subcommand, if they are a Compose project.
///
/// # Errors
/// If other files are given with `--env-file`.
pub fn project_files(verb: &ServiceVerb) -> Result<Option<&FileArgs>, Failure> {
    let (ServiceVerb::Apply { files, .. } | ServiceVerb::Plan { files, .. } | ServiceVerb::Validate(files)) =
        verb
    else {
        return Ok(None);
    };
    if files.files.iter().all(|file| muster_import::is_compose_file(file)) {
        Ok(Some(files))
    } else if files.env_file.is_empty() {
        Ok(None)
    } else {
        Err(Failure::Usage("--env-file applies only to Compose files".to_owned()))
    }
}

fn not_converted(error: &ImportError) -> Failure {
    Failure::Import { message: error.to_string(), hint: HINT }
}

/// Reads the services of the cluster, and the data that it has of this project.
async fn existing(run: &mut Run, files: &FileArgs) -> Result<Existing, Failure> {
    let name =
        muster_import::project_name(&files.files, &files.env_file).map_err(|error| not_converted(&error))?;
    let services = converted::existing(run).await?;
    let (known, records_data) = converted::known(run, &name).await?;

    let mut unused_volumes = BTreeMap::new();
    for set in run.client.get_status(false).await?.volume_sets.into_iter().filter(|set| !set.in_use) {
        unused_volumes.insert(set.service, set.volumes.into_iter().map(|volume| volume.name).collect());
    }
    Ok(Existing { services, known, lacks_sources: !records_data, unused_volumes })
}

/// A converted project.
struct Project {
    deployment: Deployment,
    file: String,
}

impl Project {
    fn read(files: &FileArgs, existing: &Existing, out: Printer) -> Result<Self, Failure> {
        let deployment = muster_import::deployment(&files.files, &files.env_file, existing)
            .map_err(|error| not_converted(&error))?;
        deployment.warnings.iter().for_each(|warning| out.warn(warning));
        Ok(Self { deployment, file: files.files.first().cloned().unwrap_or_default() })
    }

    /// The services. Line numbers would refer to the converted text, so errors have none.
    fn services(&self) -> Result<Vec<Declared>, Failure> {
        let refused = |error| match error {
            FileError::Spec { service, error, .. } => Failure::Import {
                message: format!("{}: service {service}: {}: {}", self.file, error.path, error.problem),
                hint: error.remedy,
            },
            other => other.into(),
        };
        let text = self.deployment.text().map_err(|error| Failure::Unreadable(error.to_string()))?;
        let mut services = file::parse("compose.toml", &text).map_err(refused)?;
        if let Some(objection) = services.iter().find_map(Declared::objection) {
            return Err(refused(objection));
        }
        services.iter_mut().for_each(|declared| declared.file.clone_from(&self.file));
        Ok(services)
    }

    /// The services for a dry run, which must accept the secrets that `apply` would create.
    fn tentative_services(&self) -> Result<Vec<Declared>, Failure> {
        let mut services = self.services()?;
        for task in services.iter_mut().flat_map(|declared| &mut declared.spec.tasks) {
            let is_own = |name: &&SecretName| self.deployment.secrets.iter().any(|(own, _)| own == *name);
            let used: Vec<SecretName> = task.secrets().into_iter().filter(is_own).cloned().collect();
            task.shorthand.generated.extend(used);
        }
        Ok(services)
    }

    /// Gives each built image the name that its containers have in the cluster, because a dry run builds nothing.
    fn assume_present_images(&mut self, existing: &[ServiceSpec]) {
        let mut images = BTreeMap::new();
        for part in &self.deployment.services {
            let Some(spec) = existing.iter().find(|spec| Some(&spec.name) == part.entry.name.as_ref()) else {
                continue;
            };
            for task in &part.entry.task {
                let present = spec.tasks.iter().find(|it| Some(&it.name) == task.name.as_ref());
                let present = present
                    .and_then(|it| it.driver.as_container())
                    .filter(|it| it.image.starts_with(PUSHED_PREFIX));
                images.extend(
                    task.container
                        .as_ref()
                        .and_then(|it| it.image.clone())
                        .zip(present.map(|it| it.image.clone())),
                );
            }
        }
        for build in self.deployment.builds.clone() {
            images
                .get(&build.image)
                .into_iter()
                .for_each(|image| self.deployment.set_image(&build.image, image));
        }
    }

    async fn store_secrets(&self, run: &mut Run) -> Result<(), Failure> {
        let present = run.client.list_secrets(pb::ListSecretsRequest::default()).await?.secrets;
        for (name, value) in &self.deployment.secrets {
            let create = present.iter().all(|secret| secret.name != name.as_str());
            let value = value.clone().into_bytes().into();
            let request =
                pb::PutSecretRequest { name: name.to_string(), value, create, ..Default::default() };
            let reply = run.client.put_secret(request).await?;
            run.has_progressed();

            let mut databases = self
                .deployment
                .services
                .iter()
                .filter(|part| part.entry.task.iter().any(|it| it.mariadb.is_some()));
            let is_user =
                |name: &&muster_core::id::ServiceName| reply.used_by.iter().any(|user| user == name.as_str());
            if let Some(database) = databases.find_map(|part| part.entry.name.as_ref().filter(is_user)) {
                run.out.warn(&format!(
                    "the new password takes effect after 'musterctl service restart {database}'"
                ));
            }
        }
        Ok(())
    }

    async fn label_with_secrets(&mut self, run: &mut Run) -> Result<(), Failure> {
        let present = run.client.list_secrets(pb::ListSecretsRequest::default()).await?.secrets;
        let revision =
            |name: &SecretName| present.iter().find(|it| it.name == name.as_str()).map(|it| it.revision);
        for container in self.deployment.containers_mut() {
            if let Some(newest) = secrets_of(container).filter_map(revision).max() {
                container.labels.insert(SECRETS_LABEL.to_owned(), newest.to_string());
            }
        }
        Ok(())
    }
}

fn secrets_of(container: &ContainerEntry) -> impl Iterator<Item = &SecretName> {
    let of_variables = container.env.values().filter_map(|value| match value {
        EnvEntry::Secret(entry) => entry.secret.as_ref(),
        EnvEntry::Text(_) | EnvEntry::Derived(_) => None,
    });
    of_variables.chain(container.secrets.values())
}

/// `service validate`.
pub fn validate(files: &FileArgs, out: Printer) -> Result<Exit, Failure> {
    converted::validate(Project::read(files, &Existing::default(), out)?.services()?, out)
}

/// `service apply` and `service plan`. Images go to the hosts of `endpoints`.
pub async fn deploy(run: &mut Run, verb: ServiceVerb, endpoints: &[Endpoint]) -> Result<Exit, Failure> {
    match verb {
        ServiceVerb::Apply { files, scope, dry_run: true, .. } => {
            plan(run, &files, scope, false).await.map(|_| Exit::Done)
        }
        ServiceVerb::Apply { files, if_revision, scope, detach, .. } => {
            apply(
                run,
                &files,
                ApplyOptions { if_revision, scope, detach, replaced_data: Vec::new() },
                endpoints,
            )
            .await
        }
        ServiceVerb::Plan { files, scope, fail_on_drift } => plan(run, &files, scope, fail_on_drift).await,
        other => {
            muster_commands::command::with_cluster(run, muster_commands::cli::Verb::Service { verb: other })
                .await
        }
    }
}

async fn plan(
    run: &mut Run,
    files: &FileArgs,
    mut scope: ScopeArgs,
    fail_on_drift: bool,
) -> Result<Exit, Failure> {
    let existing = existing(run, files).await?;
    let mut project = Project::read(files, &existing, run.out)?;
    let existing = existing.services;
    project.confine(&mut scope, &existing, run.out)?.iter().for_each(|question| run.out.warn(question));
    project.deployment.data_moves.iter().for_each(|advice| run.out.note(advice));
    if !project.deployment.builds.is_empty() || !project.deployment.secrets.is_empty() {
        run.out.note("a plan builds no image and compares no password; apply also deploys changes to those");
    }

    project.assume_present_images(&existing);
    project.label_with_secrets(run).await?;
    converted::plan(run, project.tentative_services()?, scope, fail_on_drift).await
}

async fn apply(
    run: &mut Run,
    files: &FileArgs,
    mut options: ApplyOptions,
    endpoints: &[Endpoint],
) -> Result<Exit, Failure> {
    let existing = existing(run, files).await?;
    let mut project = Project::read(files, &existing, run.out)?;
    let existing = existing.services;
    let questions = project.confine(&mut options.scope, &existing, run.out)?;
    // A project that the cluster refuses must change no password, and leave no image behind.
    project.deployment.data_moves.iter().for_each(|advice| run.out.note(advice));
    let pruned = converted::check(run, project.tentative_services()?, &mut options).await?;
    questions.into_iter().try_for_each(|question| run.confirm(question))?;

    let builds = project.deployment.builds.clone();
    for (build, pushed) in builds.iter().zip(image::build_and_push(&builds, endpoints, run.out).await?) {
        project.deployment.set_image(&build.image, &pushed);
    }

    // Neither a build nor a question counts towards the timeout.
    run.wait_at_most(TIMEOUT);
    project.store_secrets(run).await?;
    project.label_with_secrets(run).await?;
    converted::apply(run, project.services()?, options, pruned).await
}
