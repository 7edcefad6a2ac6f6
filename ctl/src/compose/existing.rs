//! Compares a project with the services that the cluster already has.

use muster_commands::cli::service::ScopeArgs;
use muster_commands::failure::Failure;
use muster_commands::output::Printer;
use muster_core::data::PROJECT_LABEL;
use muster_core::spec::ServiceSpec;

use super::Project;

impl Project {
    fn has_service(&self, spec: &ServiceSpec) -> bool {
        self.deployment.services.iter().any(|part| part.entry.name.as_ref() == Some(&spec.name))
    }

    /// Whether an earlier `service import` of this project may have produced a service.
    fn was_imported_as(&self, spec: &ServiceSpec) -> bool {
        let containers = &self.deployment.containers;
        let mut tasks = spec.tasks.iter().filter(|task| task.driver.as_container().is_some()).peekable();
        !spec.labels.contains_key(PROJECT_LABEL)
            && (self.has_service(spec) || containers.contains(spec.name.as_str()))
            && tasks.peek().is_some()
            && tasks.all(|task| containers.contains(task.name.as_str()))
    }

    /// Limits the command to the project's services. Returns the questions about data that it would leave behind.
    pub(super) fn confine(
        &self,
        scope: &mut ScopeArgs,
        existing: &[ServiceSpec],
        out: Printer,
    ) -> Result<Vec<String>, Failure> {
        let name = &self.deployment.project;
        if scope.selector.is_some() {
            return Err(Failure::Usage(
                "a Compose project selects its own services; remove --selector".to_owned(),
            ));
        }
        let (own, others): (Vec<_>, Vec<_>) =
            existing.iter().partition(|it| it.labels.get(PROJECT_LABEL) == Some(name));
        if let Some(spec) = others.iter().find(|spec| self.has_service(spec) && !self.was_imported_as(spec)) {
            let owner =
                spec.labels.get(PROJECT_LABEL).map_or("no project".to_owned(), |it| format!("project {it}"));
            return Err(Failure::Import {
                message: format!(
                    "project {name} would replace service {}, which belongs to {owner}",
                    spec.name
                ),
                hint: "give the project another name with COMPOSE_PROJECT_NAME, or rename the container",
            });
        }
        self.check_moved_addresses(&own)?;
        for spec in own.iter().filter(|spec| !scope.prune && !self.has_service(spec)) {
            out.warn(&format!(
                "service {} is not part of the project any more; --prune removes it",
                spec.name
            ));
        }

        let imported = others
            .iter()
            .find(|spec| self.was_imported_as(spec) && (own.is_empty() || self.has_service(spec)));
        if others.iter().any(|spec| self.has_service(spec)) {
            scope.prune = false;
        } else {
            let selector = format!("{PROJECT_LABEL}={name}").parse();
            scope.selector = Some(selector.map_err(|error| Failure::Usage(format!("{error}")))?);
        }
        let about_import = imported.map(|spec| {
            let effect = if self.has_service(spec) {
                "replaces it, and keeps only its replicated volumes"
            } else {
                "starts beside it, without its data"
            };
            format!(
                "service {} looks like an earlier import of this project; project {name} {effect}",
                spec.name
            )
        });
        self.newly_managed(&own).iter().for_each(|advice| out.warn(advice));
        Ok(Vec::from_iter(about_import))
    }

    /// Refuses to move a route or a port away from a service that leaves the project, because pruning follows the apply.
    fn check_moved_addresses(&self, own: &[&ServiceSpec]) -> Result<(), Failure> {
        let services = self.services()?;
        let shares_address = |old: &ServiceSpec, new: &ServiceSpec| {
            old.routes().any(|route| new.routes().any(|it| it.host == route.host && it.path == route.path))
                || old.published_ports().any(|port| new.published_ports().any(|it| it == port))
        };
        for old in own.iter().filter(|spec| !self.has_service(spec)) {
            if let Some(new) = services.iter().find(|new| shares_address(old, &new.spec)) {
                return Err(Failure::Import {
                    message: format!(
                        "a route or a port moves from service {0} to {1}; run 'musterctl service remove {0}' first",
                        old.name, new.spec.name
                    ),
                    hint: "its clients are not served between that command and the next apply",
                });
            }
        }
        Ok(())
    }

    /// Says how to keep the data of each container of the cluster that a managed database replaces.
    fn newly_managed(&self, own: &[&ServiceSpec]) -> Vec<String> {
        let mut advice = Vec::new();
        for (container, database) in &self.deployment.databases {
            let is_new = own.iter().all(|spec| spec.name != *database);
            let has_container = |spec: &&&ServiceSpec| {
                !spec.mode.is_promotable() && spec.tasks.iter().any(|task| task.name.as_str() == container)
            };
            if is_new && let Some(spec) = own.iter().find(has_container) {
                advice.push(format!(
                    "the managed database {database} starts EMPTY, without the data of container {container}; dump that \
                     first, with 'musterctl service exec {} --task {container} --' in place of 'docker compose exec -T \
                     {container}'",
                    spec.name
                ));
            }
        }
        advice
    }
}
