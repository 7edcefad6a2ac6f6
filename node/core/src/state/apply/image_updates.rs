//! Changes the tags and digests of a service's images, and nothing else of its spec.
//!
//! The rules for scoped tokens are checked here, so that no other write can come between the check and the change.

mod confinement;

use super::{Applied, Effect};
use crate::event::Event;
use crate::id::{Revision, ServiceName, TaskName};
use crate::refusal::Refusal;
use crate::spec::{Driver, Mode, ServiceSpec, TaskSpec};
use crate::state::State;
use crate::state::image::{ImageCommand, repository_of};
use crate::state::rules::Rules;
use crate::state::service::Service;

impl State {
    pub(super) fn change_image(
        &mut self,
        name: &ServiceName,
        command: &ImageCommand,
        events: &mut Vec<Event>,
    ) -> Applied {
        match command {
            ImageCommand::Set { image, task, is_scoped } => {
                let service = self.existing_service(name)?;
                let has_list = self.has_rules(Rules::V0_4);
                let host_access = |task: &TaskSpec| match (*is_scoped, has_list) {
                    (false, _) => None,
                    (true, false) => confinement::known_host_access(task.driver.as_container()?),
                    (true, true) => confinement::host_access(task),
                };
                let spec = with_image(&service.spec, image, task.as_ref(), host_access)?;
                if spec == *service.spec {
                    return Ok(Effect::NONE);
                }
                if *is_scoped {
                    self.check_no_other_update(service)?;
                }
                self.put_services(&[spec], None, events).map(|_| Effect::TOPOLOGY)
            }
            ImageCommand::RollBack { to } => self.roll_back_images(name, *to, events),
        }
    }

    fn roll_back_images(
        &mut self,
        name: &ServiceName,
        to: Option<Revision>,
        events: &mut Vec<Event>,
    ) -> Applied {
        let service = self.existing_service(name)?;
        if to == Some(service.made()) {
            return Ok(Effect::NONE);
        }
        let place =
            service.former.iter().rposition(|former| to.map_or(!former.left, |made| former.made == made));
        let place = place.ok_or_else(|| Refusal::NothingToRollBack(name.clone()))?;
        let current = without_versions(&service.spec);
        if service.former.get(place).is_none_or(|former| without_versions(&former.spec) != current) {
            return Err(Refusal::OutOfScope(format!(
                "a rollback of service {name} that changes more than the tags and digests of its images"
            )));
        }
        self.check_no_other_update(service)?;
        self.bring_back(name, place, events)
    }

    /// A failed rollout reverts to a spec that still runs. An image that fails must not bring back a spec that an operator
    /// is replacing.
    fn check_no_other_update(&self, service: &Service) -> Result<(), Refusal> {
        let name = &service.spec.name;
        let current = without_versions(&service.spec);
        let mut outdated =
            self.slots_of(name).filter_map(|(_, slot)| slot.current()).filter(|p| service.runs_former(p));
        if outdated
            .any(|placement| without_versions(service.declaration_of(placement)).needs_rollout(&current))
        {
            return Err(Refusal::OutOfScope(format!(
                "a change of service {name} while an update of other settings is unfinished"
            )));
        }
        Ok(())
    }
}

/// Returns the spec with `image` in the containers that use its repository. `host_access` names a setting that forbids this.
fn with_image(
    spec: &ServiceSpec,
    image: &str,
    only: Option<&TaskName>,
    host_access: impl Fn(&TaskSpec) -> Option<&'static str>,
) -> Result<ServiceSpec, Refusal> {
    let invalid = |why| Refusal::InvalidSetting { object: "image", why };
    let repository = repository_of(image).filter(|repository| *repository != image).ok_or_else(|| {
        invalid("write REPOSITORY:TAG, REPOSITORY@sha256:DIGEST or REPOSITORY:TAG@sha256:DIGEST".to_owned())
    })?;
    let mut new = spec.clone();
    let mut is_used = false;
    for task in new.tasks.iter_mut().filter(|task| only.is_none_or(|only| task.name == *only)) {
        let access = host_access(task);
        let Driver::Container(container) = &mut task.driver else { continue };
        if repository_of(&container.image) != Some(repository) {
            continue;
        }
        if let Some(access) = access {
            return Err(Refusal::OutOfScope(format!(
                "a new image for task {} of service {}, which could control its host through {access}",
                task.name, spec.name
            )));
        }
        image.clone_into(&mut container.image);
        is_used = true;
    }
    if !is_used {
        let named = only.map(|task| format!(" {task}")).unwrap_or_default();
        return Err(invalid(format!(
            "service {} has no container task{named} with the repository {repository}; spell the repository as in the \
             spec, or change it with 'musterctl service apply'",
            spec.name
        )));
    }
    Ok(new)
}

/// Returns the spec without the tags and digests of its images, its count and its labels.
fn without_versions(spec: &ServiceSpec) -> ServiceSpec {
    let mut spec = spec.clone();
    spec.labels.clear();
    if let Mode::Replicated { count } = &mut spec.mode {
        *count = 0;
    }
    for task in &mut spec.tasks {
        if let Driver::Container(container) = &mut task.driver
            && let Some(length) = repository_of(&container.image).map(str::len)
        {
            container.image.truncate(length);
        }
    }
    spec
}
