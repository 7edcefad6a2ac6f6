//! Operations on the primary and the standbys of a promotable service.

mod upgrade;

use std::sync::Arc;

use muster_auth::api_error::ApiError;
use muster_core::command::Command;
use muster_core::id::{NodeId, Revision, ServiceName, SlotId};
use muster_core::promotion::{Need, Phase, Position};
use muster_core::refusal::Refusal;
use muster_core::spec::HostPath;
use muster_core::state::State;
use muster_core::state::replica_sets::PromotionCommand;
use muster_core::time::Timestamp;
use muster_proto::v1;

use super::view::{lsn, promotion_loss, switchover_warnings};
use super::{CallContext, OpResult, Operations, convert, planner};

/// An operator's request.
pub(super) enum PromotionRequest {
    /// Hands the primary role to a standby.
    Switchover(v1::SwitchoverAct),
    /// Promotes an instance while there is no primary.
    Promote(v1::PromoteAct),
    /// Copies the data of a standby again.
    Reinit(v1::ReinitAct),
    /// Pauses or resumes automatic failover.
    PauseFailover(bool),
    /// Begins, rolls back or finishes a major upgrade.
    Upgrade(Box<v1::UpgradeAct>),
}

/// A command with the texts of its response.
struct Prepared {
    command: PromotionCommand,
    done: String,
    unchanged: String,
    /// Shown only if the command changes something.
    warnings: Vec<String>,
}

impl Operations {
    /// Submits a request that concerns a promotable service.
    pub(super) async fn act_on_replicas(
        &self,
        context: &CallContext,
        id: Option<v1::RequestId>,
        service: &ServiceName,
        request: PromotionRequest,
    ) -> OpResult<v1::ActReply> {
        // A warning about lost writes must not be derived from an old state.
        let newest = Revision(self.newest_revision(context).await?);
        let state = self.state_at_or_lagging(context, newest).await?;
        Ok(self.act_on_replicas_in(context, &state, id, service, request).await?)
    }

    /// The same, given the newest state.
    pub(super) async fn act_on_replicas_in(
        &self,
        context: &CallContext,
        state: &State,
        id: Option<v1::RequestId>,
        service: &ServiceName,
        request: PromotionRequest,
    ) -> Result<v1::ActReply, ApiError> {
        let now = self.handles.proposer.now(state);
        let Prepared { command, done, unchanged, warnings } = prepare(state, service, request, now)?;
        let command = Command::Promotion { service: service.clone(), command };
        let reply = self.act(context, id, command, done, unchanged).await?;
        Ok(v1::ActReply { warnings: if reply.changed { warnings } else { Vec::new() }, ..reply })
    }

    /// Moves a standby: a new instance is copied on the target node, and the old one is removed.
    pub(super) async fn replace_replica(
        &self,
        context: &CallContext,
        state: &State,
        slot: SlotId,
        request: v1::MoveRequest,
    ) -> Result<v1::ActReply, ApiError> {
        let to = convert::optional_node(state, &request.to)?.map(|node| node.id);
        let member = state.replica_sets.get(&slot.service).and_then(|set| set.members.get(&slot.index));
        let is_retiring = member.is_some_and(|member| member.is_retiring);
        let is_there = to.is_some() && member.is_some_and(|member| member.node == to);
        // In these cases the command is refused or changes nothing, whichever node it names.
        let is_read_only = member.is_some_and(|member| member.read_only.is_some());
        let to = if is_retiring || is_there || is_read_only || state.is_primary(&slot) {
            to
        } else {
            planner::destination(state, &slot, to, self.handles.proposer.now(state))?
        };
        let target = to.map(|node| state.name_of(node)).unwrap_or_default();
        let done = format!("instance {slot} is being replaced by a new instance on {target}");
        let unchanged = if is_retiring {
            format!("instance {slot} is already being replaced")
        } else {
            format!("instance {slot} is already on {target}")
        };
        self.act(context, request.request, Command::MoveInstance { slot, to }, done, unchanged).await
    }
}

fn prepare(
    state: &State,
    service: &ServiceName,
    request: PromotionRequest,
    now: Timestamp,
) -> Result<Prepared, ApiError> {
    Ok(match request {
        PromotionRequest::Switchover(act) => prepare_switchover(state, service, act)?,
        PromotionRequest::Promote(v1::PromoteAct { node: name, accept_loss }) => {
            let node = convert::node(state, &name)?.id;
            check_virtual_ips(state, service, node)?;
            Prepared {
                command: PromotionCommand::Promote { node, accept_loss },
                done: format!("the instance of service {service} on {name} is being promoted"),
                unchanged: format!("the primary of service {service} is already on {name}"),
                warnings: loss_warnings(state, service, node, now).unwrap_or_default(),
            }
        }
        PromotionRequest::Reinit(v1::ReinitAct { node: name }) => {
            let node = convert::node(state, &name)?.id;
            Prepared {
                command: PromotionCommand::Reinit { node },
                done: format!("the standby of service {service} on {name} is being copied from the primary"),
                unchanged: format!("the standby of service {service} on {name} is already being copied"),
                warnings: reinit_warning(state, service, node)
                    .into_iter()
                    .chain(deletion_warning(state, service))
                    .collect(),
            }
        }
        PromotionRequest::Upgrade(act) => upgrade::prepare(state, service, *act)?,
        PromotionRequest::PauseFailover(is_paused) => {
            let verb = if is_paused { "paused" } else { "resumed" };
            let warning = format!(
                "if the primary fails, service {service} is down until it returns or you run 'musterctl service \
                 resume-failover {service}'"
            );
            Prepared {
                command: PromotionCommand::PauseFailover(is_paused),
                done: format!("automatic failover of service {service} is {verb}"),
                unchanged: format!(
                    "automatic failover of service {service} is {}",
                    if is_paused { "already paused" } else { "not paused" }
                ),
                warnings: Vec::from_iter(is_paused.then_some(warning)),
            }
        }
    })
}

fn prepare_switchover(
    state: &State,
    service: &ServiceName,
    act: v1::SwitchoverAct,
) -> Result<Prepared, ApiError> {
    let v1::SwitchoverAct { to, force } = act;
    let node = convert::optional_node(state, &to)?.map(|node| node.id);
    let objection = state.replica_set(service, state.now).and_then(|(set, context)| {
        let target = node.map_or(Some(None), |node| set.member_on(node).map(Some))?;
        set.switchover_objection(&context, target)
    });
    if !force && let Some(objection) = &objection {
        let why = format!("{objection}; 'musterctl service switchover {service} --force' overrides this");
        return Err(Refusal::Promotion { service: service.clone(), why }.into());
    }

    Ok(Prepared {
        command: PromotionCommand::Switchover { to: node },
        done: format!(
            "service {service} is switching over to {}",
            if to.is_empty() { "its best standby" } else { &to }
        ),
        unchanged: format!("the primary of service {service} is already on {to}"),
        warnings: objection.into_iter().chain(switchover_warnings(state, service, node)).collect(),
    })
}

/// A read-only standby may be in another network, where the primary's virtual IP would fail and stop the database with it.
fn check_virtual_ips(state: &State, service: &ServiceName, node: NodeId) -> Result<(), Refusal> {
    let set = state.replica_sets.get(service);
    let is_read_only = set.is_some_and(|set| set.member_on(node).is_some_and(|id| set.is_read_only(id)));
    if !is_read_only {
        return Ok(());
    }

    let Some(session) = state.session_of(node) else { return Ok(()) };
    let Some(declared) = state.services.get(service) else { return Ok(()) };
    let fault = session.lacks(&declared.spec).find(|path| matches!(path, HostPath::Vip(_)));
    let Some(fault) = fault else { return Ok(()) };

    let why = format!(
        "{} {fault}; remove or change the vip task in the service file, apply it with --detach, and repeat this command",
        state.name_of(node)
    );
    Err(Refusal::Promotion { service: service.clone(), why })
}

/// Describes the writes that a promotion loses; `None` if it provably loses nothing.
fn loss_warnings(state: &State, service: &ServiceName, node: NodeId, now: Timestamp) -> Option<Vec<String>> {
    let (set, context) = state.replica_set(service, state.now)?;
    let Phase::Electing(election) = &set.phase else { return None };
    let id = set.member_on(node)?;
    set.clone().request_promotion(&context, id, false).err()?;

    let task = state.services.get(service).map(Arc::as_ref)?.spec.replicated_task()?;
    let text = |at: Position| match task.driver.as_postgres() {
        Some(_) => format!("LSN {} on timeline {}", lsn(at.offset), at.timeline),
        None => format!("position {} on timeline {}", at.offset, at.timeline),
    };
    let position = set.members.get(&id)?.report.position?;
    let reported = set.members.values().filter_map(|member| member.report.position);
    let period = promotion_loss(set, id, now);
    let newest = match reported.chain(election.last_position).max().filter(|newest| *newest > position) {
        Some(newest) => format!("another instance had reached at least {}", text(newest)),
        None if period.is_some() => "no instance has reported a later position".to_owned(),
        None => "the extent of the loss is unknown".to_owned(),
    };

    let warnings = [
        format!(
            "every write after {} is given up, even if it was acknowledged; {newest}. Instances that have such writes \
             are rewound or copied when they rejoin{}",
            text(position),
            if kept_directories(state, service) == Some(0) {
                ", and keep none of them, because of keep_old_data = 0"
            } else {
                ""
            }
        ),
        format!(
            "{} commits alone until standbys are in sync; until then, its writes exist on one host only",
            context.name(id)
        ),
    ];
    Some(period.into_iter().chain(warnings).collect())
}

/// The limit of the old data directories on each host, if there is one.
fn kept_directories(state: &State, service: &ServiceName) -> Option<u32> {
    let task = state.services.get(service)?.spec.replicated_task()?;
    task.driver
        .as_postgres()
        .map_or_else(|| task.role.as_ref()?.keep_old_data, |postgres| postgres.keep_old_data)
}

fn deletion_warning(state: &State, service: &ServiceName) -> Option<String> {
    kept_directories(state, service).map(|count| match count {
        0 => "the present data of this instance is deleted after the copy, because of keep_old_data = 0"
            .to_owned(),
        _ => format!(
            "only the newest {count} of its old data directories are kept, including the present data"
        ),
    })
}

fn reinit_warning(state: &State, service: &ServiceName, node: NodeId) -> Option<String> {
    let (set, context) = state.replica_set(service, state.now)?;
    let id = set.member_on(node)?;
    if set.is_delayed(id) {
        return Some(
            "the new copy has the current data, so the standby's delay begins again from zero".to_owned(),
        );
    }
    // `apply` refuses the request if waiting would help.
    let is_needed = set.need_of(&context, id) == Some(Need::Confirmations) && set.is_streaming(&context, id);
    is_needed.then(|| {
        "commits wait until the copy has finished, because too few other standbys replicate".to_owned()
    })
}
