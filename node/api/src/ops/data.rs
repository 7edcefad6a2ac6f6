//! Keeps services with their data (`docs/internals/DATA.md`): the check of changes, moves of bound instances, and deletions.

use muster_auth::api_error::ApiError;
use muster_core::command::{Command, Proposal};
use muster_core::data::{DataCommand, Home, PROJECT_LABEL};
use muster_core::id::{RequestId, Revision, ServiceName, SlotId};
use muster_core::refusal::Refusal;
use muster_core::spec::ServiceSpec;
use muster_core::state::State;
use muster_proto::v1;

use super::{CallContext, OpResult, Operations, convert, planner};

/// The most replacements that a refusal or a plan lists.
const MAX_LISTED: usize = 10;

/// Describes the data that tasks would no longer have with these specs.
pub(super) fn replacements(state: &State, specs: &[ServiceSpec]) -> Vec<String> {
    if state.is_upgrading() {
        return Vec::new();
    }
    let all = state.data_replacements(specs);
    let mut listed: Vec<String> = all.iter().take(MAX_LISTED).map(ToString::to_string).collect();
    if all.len() > MAX_LISTED {
        listed.push(format!("{} more such changes", all.len() - MAX_LISTED));
    }
    listed
}

fn refuse_replacements(state: &State, specs: &[ServiceSpec]) -> Result<(), ApiError> {
    let found = replacements(state, specs);
    if found.is_empty() { Ok(()) } else { Err(Refusal::ReplacesData(found.join("; ")).into()) }
}

/// The services of a Compose project that exist, or whose data is kept.
pub(super) fn known_services(state: &State, project: &str) -> Vec<v1::KnownService> {
    let mut found = Vec::new();
    for name in state.services.keys().chain(state.removed_services()) {
        let Some(known) = state.known_service(name) else { continue };
        if known.spec.labels.get(PROJECT_LABEL).is_none_or(|own| own != project) {
            continue;
        }
        let volumes =
            known.volumes.into_iter().map(|(name, source)| (name.to_string(), source.unwrap_or_default()));
        found.push(v1::KnownService {
            spec: Some(muster_wire::spec_to_proto(&known.spec)),
            removed: known.is_removed,
            volume_sources: volumes.collect(),
        });
    }
    found
}

impl Operations {
    /// The state with all data that exists now; `None` if neither the cluster nor these specs have any.
    async fn state_for_data_check(
        &self,
        context: &CallContext,
        specs: &[ServiceSpec],
    ) -> OpResult<Option<std::sync::Arc<State>>> {
        let state = self.state();
        let has_storage = |spec: &ServiceSpec| {
            spec.pinned
                || spec.mode.is_promotable()
                || !spec.volumes.is_empty()
                || spec.local_data().next().is_some()
        };
        let has_data = !(state.data.services.is_empty()
            && state.volumes.sets.is_empty()
            && state.replica_sets.is_empty());
        if !has_data && !specs.iter().any(has_storage) {
            return Ok(None);
        }
        let newest = Revision(self.newest_revision(context).await?);
        Ok(Some(self.state_at_or_lagging(context, newest).await?))
    }

    /// D3: refuses specs that would separate a task from its data.
    pub(super) async fn check_keeps_data(
        &self,
        context: &CallContext,
        specs: &[ServiceSpec],
    ) -> OpResult<()> {
        let Some(state) = self.state_for_data_check(context, specs).await? else { return Ok(()) };
        Ok(refuse_replacements(&state, specs)?)
    }

    /// D3 for the spec to which a rollback returns. A command that is refused anyway passes.
    pub(super) async fn check_rollback_keeps_data(
        &self,
        context: &CallContext,
        service: &ServiceName,
        command: &Command,
    ) -> OpResult<()> {
        let Some(state) = self.state_for_data_check(context, &[]).await? else { return Ok(()) };
        let proposal = Proposal {
            stamp: self.handles.proposer.now(&state),
            request: RequestId::default(),
            actor: context.actor.clone(),
            command: command.clone(),
        };
        let mut trial = State::clone(&state);
        let outcome = trial.apply(Revision(state.revision.0 + 1), &proposal);
        let Some(restored) = trial.services.get(service).filter(|_| outcome.reply.is_ok()) else {
            return Ok(());
        };

        // The other services of its project stay, so their data is not given up.
        let project = restored.spec.labels.get(PROJECT_LABEL);
        let is_included = |spec: &ServiceSpec| {
            spec.name == *service || (project.is_some() && spec.labels.get(PROJECT_LABEL) == project)
        };
        let specs =
            trial.services.values().map(|service| service.spec.as_ref()).filter(|spec| is_included(spec));
        Ok(refuse_replacements(&state, &specs.cloned().collect::<Vec<_>>())?)
    }

    /// Moves an instance that its local data binds to `home`, whether or not that host is up. The data stays behind.
    pub(super) async fn move_bound(
        &self,
        context: &CallContext,
        state: &State,
        slot: SlotId,
        home: Home,
        request: v1::MoveRequest,
    ) -> Result<v1::ActReply, ApiError> {
        let named = convert::optional_node(state, &request.to)?.map(|node| node.id);
        let stays = named.is_some() && named == home.node();
        let now = self.handles.proposer.now(state);
        let to = if stays { named } else { planner::destination(state, &slot, named, now)? };
        let target = to.map_or_else(|| "another node".to_owned(), |node| state.name_of(node));

        if !stays && !request.leave_data {
            let spec =
                &state.services.get(&slot.service).ok_or_else(|| Refusal::NoSuchInstance(slot.clone()))?.spec;
            let place = home
                .node()
                .map(|node| format!(", which stays on {}", state.name_of(node)))
                .unwrap_or_default();
            let data = state.describe_local_data(spec);
            return Err(Refusal::ReplacesData(format!(
                "{slot} would start on {target} without its data in {data}{place}"
            ))
            .into());
        }
        let done = format!("instance {slot} is moving to {target}");
        let nothing = format!("instance {slot} is already on {target}");
        self.act(context, request.request, Command::MoveInstance { slot, to }, done, nothing).await
    }

    /// D4: deletes all data of a removed service.
    pub(super) async fn delete_data(
        &self,
        context: &CallContext,
        state: &State,
        request: &v1::AdministerVolumeRequest,
    ) -> Result<v1::ActReply, ApiError> {
        state.require_upgraded()?;
        let service = convert::service_name(&request.service)?;
        let done = format!("the data of {service} is being deleted");
        let nothing = format!("the cluster keeps no data of a service {service}");
        let provided = Vec::from_iter(state.provided_paths(&service)).join(", ");

        let command = Command::Data(DataCommand::Delete(service));
        let mut reply = self.act(context, request.request, command, done, nothing).await?;
        if reply.changed && !provided.is_empty() {
            reply.warnings.push(format!(
                "Muster deletes no directory that it has not created; delete these yourself: {provided}"
            ));
        }
        Ok(reply)
    }
}
