//! Major upgrades of PostgreSQL, as far as they concern the service spec and the events.

use std::sync::Arc;

use crate::event::{Event, EventKind};
use crate::id::{ServiceName, SlotId};
use crate::plan::Target;
use crate::promotion::upgrade::{Installation, Stage, Upgrade, UpgradeRequest};
use crate::promotion::{Change, Context, MemberId, ReplicaSet};
use crate::refusal::Refusal;
use crate::spec::{Driver, ServiceSpec};
use crate::state::State;
use crate::state::service::Progress;

fn installation_of(spec: &ServiceSpec) -> Option<Installation> {
    spec.replicated_task()?.driver.as_postgres().map(Installation::of)
}

fn with_installation(spec: &ServiceSpec, installation: &Installation) -> ServiceSpec {
    let mut spec = spec.clone();
    for task in &mut spec.tasks {
        if let Driver::Postgres(postgres) = &mut task.driver {
            **postgres = installation.applied_to(postgres);
        }
    }
    spec
}

impl State {
    /// Checks a request against the service spec, and passes it to the set.
    pub(super) fn request_upgrade(
        &self,
        name: &ServiceName,
        set: &mut ReplicaSet,
        context: &Context,
        request: &UpgradeRequest,
    ) -> Result<Option<Change>, String> {
        let not_postgres =
            "only a service with the postgres driver can be upgraded; change its file and apply it";
        let spec = &self.services.get(name).ok_or(not_postgres)?.spec;
        let current = installation_of(spec).ok_or(not_postgres)?;

        if let UpgradeRequest::Start { to, .. } = request {
            self.check_no_restore(name)?;
            crate::spec::validate::check(&with_installation(spec, to)).map_err(|error| error.to_string())?;
        }

        set.request_upgrade(context, &current, request)
    }

    /// Refuses a spec that would interfere with an upgrade, or that names the data directory which an upgrade has left.
    pub(super) fn check_upgrade_change(&self, spec: &ServiceSpec) -> Result<(), Refusal> {
        let Some(upgrade) = self.replica_sets.get(&spec.name).and_then(|set| set.upgrade.as_ref()) else {
            return Ok(());
        };
        let is_in_progress = upgrade.stage.is_offline() || upgrade.stage == Stage::Checking;
        let has_switched = upgrade.stage.uses_new_version() || upgrade.stage == Stage::RolledBack;

        let (used, unused) = upgrade.installations();
        let data_of = |spec: &ServiceSpec| installation_of(spec).map(|installation| installation.data);
        let old_data = self.services.get(&spec.name).and_then(|service| data_of(&service.spec));
        let new_data = data_of(spec);
        let returns_to_unused_data = new_data != old_data && new_data.as_ref() == Some(&unused.data);

        let why = if is_in_progress && !self.has_spec(spec) {
            "a major upgrade is in progress; wait until it has finished".to_owned()
        } else if has_switched && returns_to_unused_data {
            format!(
                "data: 'musterctl service upgrade' has moved the database to {} with {}; update the service file, for example \
                 from 'musterctl service export'",
                used.data,
                used.name()
            )
        } else {
            return Ok(());
        };
        Err(Refusal::InvalidService { service: spec.name.clone(), why })
    }

    /// Gives the service the programs and the data directory that its set now uses.
    pub(super) fn declare_installation(&mut self, name: &ServiceName, set: &ReplicaSet) {
        let Some(service) = self.services.get(name) else { return };
        let Some(upgrade) = &set.upgrade else { return };

        let (used, _) = upgrade.installations();
        self.declare(with_installation(&service.spec, used), None);

        if let Some(service) = self.services.get_mut(name).map(Arc::make_mut) {
            // All instances are restarted at once, and only `service upgrade` can revert the change.
            service.progress = Progress::default();
            for former in &mut service.former {
                former.left = true;
            }
        }
    }

    /// Restarts a member whose placement runs the other directories.
    pub(super) fn restart_member(
        &mut self,
        name: &ServiceName,
        set: &ReplicaSet,
        context: &Context,
        index: MemberId,
        events: &mut Vec<Event>,
    ) {
        let Some((generation, session)) = context.hosts.get(&index).and_then(|host| host.placement) else {
            return;
        };
        let Some(node) = set.members.get(&index).and_then(|member| member.node) else { return };

        let slot = SlotId { service: name.clone(), index };
        let target = Target { node, session: Some(session) };
        let revoked = self.revoke(&slot, generation, Some(target), "its major version has changed", events);
        debug_assert!(revoked.is_ok(), "the context has the placement");
    }

    pub(super) fn upgrade_event(&self, name: &ServiceName, upgrade: &Upgrade, stage: Stage) -> Event {
        let from = upgrade.from.name();
        let to = upgrade.to.name();
        // One entry can pass through several stages, and the recorded failure belongs to the last one.
        let failure = if upgrade.stage == stage { upgrade.failure.as_deref() } else { None };

        let text = match (stage, failure) {
            (Stage::Checking, _) => format!("is being checked for an upgrade to {to}"),
            (Stage::Checked, _) => format!("has passed the checks for an upgrade to {to}"),
            (Stage::Converting, _) => format!("is stopped while its data is converted for {to}"),
            (Stage::Switching, _) => format!("has converted its data for {to}"),
            (Stage::Upgraded, None) => format!("now uses {to}, with its data in {}", upgrade.to.data),
            (Stage::Upgraded, Some(failure)) => format!("was not rolled back: {failure}"),
            (Stage::Verifying, _) => "is stopped to verify that a rollback loses no write".to_owned(),
            (Stage::Reverting, _) => format!("is being rolled back to {from}"),
            (Stage::RolledBack, _) => format!("uses {from} again, with its data in {}", upgrade.from.data),
            (Stage::Finished, _) => format!("deletes its old data in {}", upgrade.from.data),
            (Stage::Failed, _) => format!("was not upgraded to {to}: {}", failure.unwrap_or_default()),
        };

        let event =
            self.service_event(EventKind::DatabaseUpgradeChanged, name, format!("service {name} {text}"));
        event.with("stage", stage.as_str())
    }
}
