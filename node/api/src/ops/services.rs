//! Operations that change services, and the one that sets the cluster timing.

use std::collections::BTreeSet;
use std::net::SocketAddr;

use muster_core::command::{Command, NodeDescription, Proposal, RolloutDecision};
use muster_core::id::{RequestId, Revision, ServiceName, SlotId, TaskName};
use muster_core::problem::public_ports::port_warnings;
use muster_core::refusal::Refusal;
use muster_core::spec::selector::NODE_LABEL;
use muster_core::spec::validate::{self, SpecError};
use muster_core::spec::{Driver, ServiceSpec, delegate, lint};
use muster_core::state::image::ImageCommand;
use muster_core::state::scaling::ScalingCommand;
use muster_core::state::{State, features};
use muster_proto::v1;
use muster_proto::v1::act_on_service_request::Act;

use super::forward::CallKind;
use super::promotion::PromotionRequest;
use super::retry::FromRecord;
use super::submit::act_reply;
use super::{CallContext, OpResult, Operations, completion, convert, planner, plans, routes};
use muster_auth::api_error::ApiError;

impl Operations {
    /// Creates or updates services, or returns the plan for a dry run.
    pub(crate) async fn apply(
        &self,
        context: &CallContext,
        mut request: v1::ApplyRequest,
    ) -> OpResult<v1::ApplyReply> {
        context.summarize(&request);
        let generated = Box::pin(self.complete_specs(context, &mut request.services)).await?;
        if request.dry_run {
            // The dry run reports every other error.
            let specs =
                request.services.iter().filter_map(|spec| muster_wire::spec_from_proto(spec.clone()).ok());
            Box::pin(self.check_certificates(context, &specs.collect::<Vec<_>>())).await?;
            return self
                .dry_run(context, false, move |state, now, budget| {
                    plans::apply(&completion::with_secrets(state, generated), now, request, budget)
                })
                .await;
        }

        let specs = specs(&self.state(), request.services)?;
        Box::pin(self.check_certificates(context, &specs)).await?;
        if !request.replace_data
            && let Err(error) = Box::pin(self.check_keeps_data(context, &specs)).await
        {
            // Do not ask for a confirmation after which the file would be refused.
            let state = completion::with_secrets(&self.state(), generated);
            state.check_declarations(&specs, None).map_err(ApiError::from)?;
            return Err(error);
        }
        let mut warnings = warnings(&self.state(), &specs);
        warnings.extend(port_warnings(&self.state(), &specs, &self.handles.balancer_addresses));

        if !generated.is_empty() {
            // A refused file must leave no secrets behind.
            let state = completion::with_secrets(&self.state(), generated.clone());
            state.check_declarations(&specs, request.if_revision.map(Revision)).map_err(ApiError::from)?;
            Box::pin(self.generate_secrets(context, &generated)).await?;
        }

        let id = convert::request_id(request.request);
        let if_revision = request.if_revision.map(Revision);
        let command = Command::PutServices { services: specs, if_revision };
        let command = self.shorten_if_unchanged(context, &command).await.unwrap_or(command);
        let reply = self.submit(context, id, command).await?;
        Ok(v1::ApplyReply { warnings, ..FromRecord::from_record(&reply) })
    }

    /// Returns a small command to submit instead of specs that the cluster already has; specs can be large.
    ///
    /// Even then the request must pass through the log. Otherwise its id is not recorded, and a delayed copy of the request
    /// would overwrite a newer apply.
    async fn shorten_if_unchanged(&self, context: &CallContext, command: &Command) -> Option<Command> {
        let Command::PutServices { services, .. } = command else { return None };
        let is_known = |state: &State| services.iter().all(|spec| state.has_spec(spec));
        // Contact the leader only if the specs appear unchanged in the local state.
        if !is_known(&self.state()) {
            return None;
        }
        let newest = Revision(self.newest_revision(context).await.ok()?);
        let state = self.state_at_or_lagging(context, newest).await.ok()?;
        let now = self.handles.proposer.now(&state);
        let request = RequestId::default();
        let actor = context.actor.clone();
        let command = command.clone();
        // Validate the command by applying it to a copy of the state.
        let outcome = State::clone(&state)
            .apply(Revision(state.revision.0 + 1), &Proposal { stamp: now, request, actor, command });
        let keep =
            || Command::KeepServices { services: services.iter().map(|spec| spec.name.clone()).collect() };
        outcome.reply.is_ok_and(|reply| !reply.changed).then(keep)
    }

    /// Starts, stops, restarts, scales, rolls back or removes a service, decides its rollout, or clears its failures.
    pub(crate) async fn act_on_service(
        &self,
        context: &CallContext,
        request: v1::ActOnServiceRequest,
    ) -> OpResult<v1::ActReply> {
        context.summarize(&request);
        let context = &self.with_conditions(context, request.conditions).await?;
        let name = convert::service_name(&request.service)?;
        let service = name.clone();
        let id = request.request;
        let promotion = |act| Box::pin(self.act_on_replicas(context, id, &name, act));
        let (command, done, nothing) = match convert::required(request.act, "act")? {
            Act::Switchover(act) => return promotion(PromotionRequest::Switchover(act)).await,
            Act::Promote(act) => return promotion(PromotionRequest::Promote(act)).await,
            Act::Reinit(act) => return promotion(PromotionRequest::Reinit(act)).await,
            Act::Upgrade(act) => return promotion(PromotionRequest::Upgrade(act)).await,
            Act::PauseFailover(pause) => return promotion(PromotionRequest::PauseFailover(pause)).await,
            Act::Wanted(wanted) => {
                let word = if wanted { "started" } else { "stopped" };
                let command = Command::SetServiceWanted { service, wanted };
                (command, format!("will be {word}"), format!("was already {word}"))
            }
            Act::Remove(_) => (
                Command::RemoveService { service },
                "is being removed".into(),
                "is already being removed".into(),
            ),
            Act::Restart(_) => {
                (Command::RestartService { service }, "is being restarted".into(), String::new())
            }
            Act::Scale(count) => return Box::pin(self.scale(context, id, service, count)).await,
            Act::Autoscale(_) => {
                let command = Command::Scaling { service, command: ScalingCommand::Resume };
                (command, "is scaled automatically again".into(), "is already scaled automatically".into())
            }
            Act::SetImage(act) => set_image(context, service, act)?,
            Act::Rollback(_) => (
                rollback(context, service, None),
                "was rolled back to its previous service spec".into(),
                String::new(),
            ),
            Act::Rollout(decision) => {
                let (decision, done) = rollout_decision(decision);
                let nothing = "has no rollout waiting for a decision";
                (Command::DecideRollout { service, decision }, done.into(), nothing.into())
            }
            Act::RollbackTo(made) => {
                let command = rollback(context, service, Some(Revision(made)));
                let done = format!("was rolled back to the service spec of revision {made}");
                (command, done, format!("already has the service spec of revision {made}"))
            }
            Act::ClearFailures(_) => (
                Command::ClearFailures { service },
                "may run on all nodes again".into(),
                "has no failures".into(),
            ),
        };
        let is_rollback = matches!(command, Command::RollbackService { .. } | Command::RollbackTo { .. });
        if is_rollback && !request.replace_data {
            Box::pin(self.check_rollback_keeps_data(context, &name, &command)).await?;
        }

        let done = format!("service {name} {done}");
        let warnings = warnings_for(&self.state(), &name, &command);
        let mut reply = self.act(context, id, command, done, format!("service {name} {nothing}")).await?;
        reply.warnings.extend(warnings);
        Ok(reply)
    }

    /// Sets the count of a service, and warns if that pauses its autoscaling.
    async fn scale(
        &self,
        context: &CallContext,
        id: Option<v1::RequestId>,
        name: ServiceName,
        count: u32,
    ) -> OpResult<v1::ActReply> {
        let command = Command::ScaleService { service: name.clone(), count };
        let done = format!("service {name} is being scaled to {count} instances");
        let nothing = format!("service {name} already has {count} instances");
        let mut reply = self.act(context, id, command, done, nothing).await?;
        let state = self.state_at_or_lagging(context, Revision(reply.revision)).await;
        let state = state.unwrap_or_else(|_| self.state());
        if state.services.get(&name).is_some_and(|service| service.spec.scale.is_some()) {
            let verb = if context.conditions.dry_run { "would be" } else { "is now" };
            reply.warnings.push(format!(
                "autoscaling of service {name} {verb} paused; resume it with 'musterctl service scale {name} --auto'"
            ));
        }
        Ok(reply)
    }

    /// Sets or removes an annotation of a service.
    pub(crate) async fn annotate(
        &self,
        context: &CallContext,
        request: v1::AnnotateRequest,
    ) -> OpResult<v1::ActReply> {
        context.summarize(&request);
        let service = convert::service_name(&request.service)?;
        let key = request.key;
        let done = format!("service {service}: annotation {key} changed");
        let command = Command::AnnotateService { service, key, value: request.value };
        Ok(self.act(context, request.request, command, done, "nothing to change").await?)
    }

    /// Moves an instance to another node, or fails it over.
    pub(crate) async fn move_instance(
        &self,
        context: &CallContext,
        request: v1::MoveRequest,
    ) -> OpResult<v1::ActReply> {
        context.summarize(&request);
        let context = &self.with_conditions(context, request.conditions).await?;
        self.on_leader(context, CallKind::Write, request, |state, request| async move {
            self.move_instance_on_leader(context, &state, request).await
        })
        .await
    }

    /// A move or failover, on the leader's newest state. The scheduler checks it first, so that an impossible request is refused
    /// with its reason. Neither affects a session: the instances of a lost host are released only under LEASES.md R7.
    async fn move_instance_on_leader(
        &self,
        context: &CallContext,
        state: &State,
        request: v1::MoveRequest,
    ) -> Result<v1::ActReply, ApiError> {
        let name = convert::service_name(&request.service)?;
        state.check_is_no_job(&name, if request.failover { "failed over" } else { "moved" })?;
        let set = state.replica_sets.get(&name);
        if request.failover && set.is_some_and(|set| request.index.is_none_or(|index| set.is_primary(index)))
        {
            let switchover = PromotionRequest::Switchover(v1::SwitchoverAct { to: request.to, force: false });
            return self.act_on_replicas_in(context, state, request.request, &name, switchover).await;
        }
        let slot = convert::slot(state, &request.service, request.index)?;
        if set.is_some() {
            return self.replace_replica(context, state, slot, request).await;
        }
        if state.is_pinned(&name) {
            return self.move_pinned(context, state, slot, request).await;
        }
        if let Some(home) = state.home_of(&slot) {
            return self.move_bound(context, state, slot, home, request).await;
        }

        let to = convert::optional_node(state, &request.to)?;
        let current = state.slots.get(&slot).and_then(|s| s.current()).filter(|p| p.session.is_some());
        let from = current.map(|p| p.node);
        if from.is_some() && from == to.map(|node| node.id) {
            // This changes nothing, but records the request id: a delayed copy must not undo a later move.
            let done = format!("instance {slot} is moving to {}", request.to);
            let nothing = format!("instance {slot} is already on {}", request.to);
            let command = Command::MoveInstance { slot, to: from };
            return self.act(context, request.request, command, done, nothing).await;
        }
        let source_is_there = from.is_some_and(|node| state.session_of(node).is_some());
        if !source_is_there && !request.failover {
            return Err(ApiError::NothingToMove(slot.to_string()));
        }
        let now = self.handles.proposer.now(state);
        let destination = planner::destination(state, &slot, to.map(|node| node.id), now)?;
        let whither = to.map_or_else(|| "to another node".to_owned(), |node| format!("to {}", node.name));
        let command = Command::MoveInstance { slot: slot.clone(), to: destination };
        let done = format!("instance {slot} is moving {whither}");
        self.act(context, request.request, command, done, "nothing to move").await
    }

    /// Moves a pinned instance, whether or not its host is up. Its data stays behind.
    async fn move_pinned(
        &self,
        context: &CallContext,
        state: &State,
        slot: SlotId,
        request: v1::MoveRequest,
    ) -> Result<v1::ActReply, ApiError> {
        let named = convert::optional_node(state, &request.to)?.map(|node| node.id);
        let stays = named.is_some() && named == state.node_with_data(&slot);
        if !stays && !request.leave_data {
            let why = format!(
                "instance {slot} is pinned and would start without its data; confirm that with a current musterctl, or set \
                 leave_data in the request"
            );
            return Err(Refusal::InvalidSetting { object: "move", why }.into());
        }
        let now = self.handles.proposer.now(state);
        let to = if stays { named } else { planner::destination(state, &slot, named, now)? };
        let target = to.map(|node| state.name_of(node)).unwrap_or_default();
        let (done, nothing) = if stays {
            (format!("instance {slot} stays on {target}"), format!("instance {slot} is already on {target}"))
        } else {
            (
                format!("instance {slot} is moving to {target}"),
                format!("instance {slot} is already moving to {target}"),
            )
        };
        self.act(context, request.request, Command::MoveInstance { slot, to }, done, nothing).await
    }

    /// Sets the timing of new sessions.
    pub(crate) async fn set_timing(
        &self,
        context: &CallContext,
        request: v1::SetTimingRequest,
    ) -> OpResult<v1::ActReply> {
        context.summarize(&request);
        let timing = muster_wire::timing_from_proto(&convert::required(request.timing, "timing")?);
        let timing = timing.feasible().map_err(Refusal::from)?;
        let command = Command::SetTiming(timing);
        let reply = self.submit(context, convert::request_id(request.request), command).await?;
        let mut answer = act_reply(&reply, format!("the timing is {timing}"));

        answer.warnings.extend(super::heartbeat_load::warning(&self.state(), &timing));
        Ok(answer)
    }
}

/// Returns the command for a new image, and the messages for a change and for none.
fn set_image(
    context: &CallContext,
    service: ServiceName,
    act: v1::SetImageAct,
) -> Result<(Command, String, String), ApiError> {
    let task = (!act.task.is_empty()).then(|| TaskName::new(&act.task)).transpose();
    let task = task.map_err(|error| ApiError::Invalid(error.to_string()))?;
    let done = format!("is being updated to the image {}", act.image);
    let nothing = format!("already has the image {}", act.image);
    let command =
        ImageCommand::Set { image: act.image, task, is_scoped: context.principal.scope().is_some() };
    Ok((Command::Image { service, command }, done, nothing))
}

/// An earlier spec may have more privileges, so a scoped token restores only images.
fn rollback(context: &CallContext, service: ServiceName, to: Option<Revision>) -> Command {
    match (context.principal.scope(), to) {
        (Some(_), to) => Command::Image { service, command: ImageCommand::RollBack { to } },
        (None, Some(made)) => Command::RollbackTo { service, made },
        (None, None) => Command::RollbackService { service },
    }
}

/// Converts a decision, and describes its effect.
fn rollout_decision(wire: i32) -> (RolloutDecision, &'static str) {
    if wire == i32::from(v1::RolloutDecision::Revert) {
        (RolloutDecision::Revert, "is being reverted to its previous service spec")
    } else {
        (RolloutDecision::Resume, "is resuming its rollout")
    }
}

/// The service specs of a request, validated as `apply` will validate them, so that an invalid one costs no log entry.
pub(super) fn specs(state: &State, messages: Vec<v1::ServiceSpec>) -> Result<Vec<ServiceSpec>, ApiError> {
    if messages.is_empty() {
        return Err(ApiError::BadDeclaration("no service is declared".to_owned()));
    }
    let mut names = BTreeSet::new();
    let mut specs = Vec::with_capacity(messages.len());
    for message in messages {
        let spec =
            muster_wire::spec_from_proto(message).map_err(|error| ApiError::of_invalid_spec(&error))?;
        let invalid = |error: SpecError| {
            let service = spec.name.clone();
            let why = error.to_string();
            Refusal::InvalidService { service, why }
        };
        validate::check(&spec).map_err(invalid)?;
        // A spec that an older version accepted stays valid.
        let is_new = !state.has_spec(&spec);
        if is_new {
            delegate::check(&spec).map_err(invalid)?;
            lint::errors(&spec).map_err(invalid)?;
            muster_cron::check(&spec).map_err(invalid)?;
        }
        check_features(state, &spec)?;
        check_addresses(state, &spec)?;
        if !names.insert(spec.name.clone()) {
            return Err(Refusal::DuplicateService(spec.name).into());
        }
        specs.push(spec);
    }
    Ok(specs)
}

/// An older replica would ignore a key that it does not know, and its state would diverge.
fn check_features(state: &State, spec: &ServiceSpec) -> Result<(), ApiError> {
    if spec.feature_level() < features::HIGHEST {
        return Ok(());
    }
    match state.require_upgraded() {
        Err(Refusal::LevelNotActive(_)) => Err(ApiError::NotInForce(spec.name.to_string())),
        checked => Ok(checked?),
    }
}

/// A node's own address would go to another host with the first failover, and a load balancer could take an agent's port.
fn check_addresses(state: &State, spec: &ServiceSpec) -> Result<(), ApiError> {
    for port in spec.published_ports() {
        let suffix = format!(":{port}");
        let uses_it = |addresses: &[String]| addresses.iter().any(|address| address.ends_with(&suffix));
        if let Some(node) = state.nodes.values().find(|node| uses_it(&node.description.addresses)) {
            let why = format!(
                "port {port} cannot be published: the agent of {} listens on it; use another port",
                node.name
            );
            return Err(Refusal::InvalidService { service: spec.name.clone(), why }.into());
        }
    }
    for task in &spec.tasks {
        let Driver::Vip(vip) = &task.driver else { continue };
        let is_it = |text: &String| {
            text.parse::<SocketAddr>().is_ok_and(|known| known.ip().to_canonical() == vip.address)
        };
        let has_it = |host: &NodeDescription| {
            host.addresses.iter().any(is_it) || host.service_addresses.contains(&vip.address)
        };
        if let Some(node) = state.nodes.values().find(|node| has_it(&node.description)) {
            let why = format!(
                "task.{}.vip.address: {} is the address of node {}; use a free address on the hosts' network",
                task.name, vip.address, node.name
            );
            return Err(Refusal::InvalidService { service: spec.name.clone(), why }.into());
        }
    }
    Ok(())
}

/// Warnings about valid settings that look like mistakes: labels that no node has, and references to undeclared services.
pub(super) fn warnings(state: &State, specs: &[ServiceSpec]) -> Vec<String> {
    let mut known: BTreeSet<String> = BTreeSet::from([NODE_LABEL.to_owned()]);
    for node in state.nodes.values() {
        known.extend(node.all_labels().into_keys());
    }
    let declared =
        |name: &ServiceName| state.services.contains_key(name) || specs.iter().any(|spec| spec.name == *name);
    let mut warnings = Vec::new();
    for spec in specs {
        warnings.extend(lint::warnings(spec));
        if spec.labels.is_empty()
            && state.services.get(&spec.name).is_some_and(|old| !old.spec.labels.is_empty())
        {
            warnings.push(format!(
                "service {} loses its labels, because the new spec has none; check that it does not belong to another owner",
                spec.name
            ));
        }
        warnings.extend(pinning_warnings(state, specs, spec));
        let placement = &spec.placement;
        let required = placement.require.iter().map(|r| ("require", &r.label));
        let preferred = placement.prefer.iter().map(|p| ("prefer", &p.label.label));
        let spread = placement.spread.iter().map(|label| ("spread", label));
        let near = spec.named_ports.iter().filter_map(|port| Some(("near", port.near.as_ref()?)));
        for (key, label) in required.chain(preferred).chain(spread).chain(near) {
            if !known.contains(label) {
                warnings
                    .push(format!("service {}: no node has the label '{label}' used in {key}", spec.name));
            }
        }
        for (key, names) in
            [("with", &placement.with), ("apart", &placement.apart), ("after", &placement.after)]
        {
            for name in names.iter().filter(|name| !declared(name)) {
                warnings.push(format!("service {}: there is no service {name} ({key})", spec.name));
            }
        }
    }
    warnings.extend(state.access_warnings(specs));
    warnings.extend(routes::checks::warnings(state, specs));
    warnings
}

/// A service that stops being pinned, and lists of members that would never be complete.
fn pinning_warnings(state: &State, specs: &[ServiceSpec], spec: &ServiceSpec) -> Vec<String> {
    let is_pinned = |name: &ServiceName| {
        specs
            .iter()
            .find(|other| other.name == *name)
            .map_or_else(|| state.is_pinned(name), |other| other.pinned)
    };
    let name = &spec.name;
    let listed: BTreeSet<&ServiceName> = spec.files().flat_map(|file| &file.members).collect();
    let waits = listed.into_iter().filter(|other| !is_pinned(other)).map(|other| {
        format!("service {name}: there is no pinned service {other} (members), so the task that lists it cannot start")
    });
    let unpinned = (state.is_pinned(name) && !spec.pinned).then(|| {
        format!("service {name} is no longer pinned, so its instances can be moved away from their data")
    });
    waits.chain(unpinned).collect()
}

/// The consequences of a restart or a removal that the operator may not expect.
fn warnings_for(state: &State, name: &ServiceName, command: &Command) -> Vec<String> {
    let mut warnings = Vec::new();
    if matches!(command, Command::RestartService { .. }) {
        warnings.extend(super::view::switchover_warnings(state, name, None));
    }
    if matches!(command, Command::RemoveService { .. }) {
        warnings.extend(state.describe_kept_data(name));
        warnings.extend(super::volumes::kept_warning(state, name));
    }
    warnings
}

#[cfg(test)]
mod tests {
    use muster_core::spec::{Mode, TaskSpec, VipSpec};
    use muster_core::time::Timestamp;

    use super::*;

    #[test]
    fn reference_to_an_unknown_service_causes_a_warning() {
        let name = |name: &str| ServiceName::new(name).unwrap();
        let mut state = muster_fixtures::founded(Timestamp(0), NodeDescription::default());
        let known =
            Command::PutServices { services: vec![muster_fixtures::service("known")], if_revision: None };
        muster_fixtures::write(&mut state, Timestamp(0), known);
        let mut front = muster_fixtures::service("front");
        front.placement.with = ["known", "beside", "unknown"].map(name).into();
        let doubts = warnings(&state, &[front, muster_fixtures::service("beside")]);
        assert_eq!(doubts, ["service front: there is no service unknown (with)"]);
    }

    #[test]
    fn unchanged_spec_accepted_by_an_older_version_stays_valid() {
        for command in [&["/bin/server --port 1"][..], &["systemctl", "start", "db"]] {
            let mut odd = muster_fixtures::service("odd");
            odd.tasks[0].driver.as_exec_mut().unwrap().command =
                command.iter().map(ToString::to_string).collect();
            let mut state = muster_fixtures::founded(Timestamp(0), NodeDescription::default());
            let declared = |state: &State| specs(state, vec![muster_wire::spec_to_proto(&odd)]);
            assert!(declared(&state).is_err());
            let accepted = Command::PutServices { services: vec![odd.clone()], if_revision: None };
            muster_fixtures::write(&mut state, Timestamp(0), accepted);
            assert_eq!(declared(&state).unwrap(), [odd.clone()]);
        }
    }

    #[test]
    fn spec_key_is_refused_until_its_feature_level_is_active() {
        let mut db = muster_fixtures::service("db");
        let state = State { features: features::PREVIOUS, ..muster_fixtures::newest() };
        assert_eq!(check_features(&state, &db), Ok(()));
        db.placement.portable_data = ["/var/lib/db".to_owned()].into();
        assert_eq!(check_features(&state, &db), Err(ApiError::NotInForce("db".into())));
    }

    #[test]
    fn address_of_a_node_is_refused_as_a_vip() {
        let addresses = vec!["10.0.0.1:7420".to_owned(), "n1:7420".to_owned(), "[fd00::1]:7420".to_owned()];
        let service_addresses = vec!["10.1.0.1".parse().unwrap()];
        let state = muster_fixtures::founded(
            Timestamp(0),
            NodeDescription { addresses, service_addresses, ..NodeDescription::default() },
        );
        let check = |address: &str| {
            let vip = VipSpec::new(address.parse().unwrap());
            let task = TaskSpec::new(muster_core::id::TaskName::new("address").unwrap(), Driver::Vip(vip));
            let name = ServiceName::new("front").unwrap();
            check_addresses(&state, &ServiceSpec::with_defaults(name, Mode::Exclusive, vec![task]))
        };
        assert_eq!(check("10.0.0.50"), Ok(()));
        for address in ["10.0.0.1", "fd00::1", "10.1.0.1"] {
            let refused = check(address).unwrap_err().to_string();
            let why =
                format!("task.address.vip.address: {address} is the address of node n1; use a free address");
            assert!(refused.contains(&why), "{refused}");
        }
    }
}
