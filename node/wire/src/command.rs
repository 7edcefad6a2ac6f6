//! Converts commands in both directions, with one match arm per command.

use std::collections::BTreeSet;

use muster_core::command::{Bootstrap, Command, NodeDescription, RolloutDecision};
use muster_core::id::{BootId, NodeId, Reopens, Revision, ServiceName, SessionId};
use muster_core::plan::Plan;
use muster_core::spec::HostPath;
use muster_core::state::features;
use muster_core::time::Timestamp;
use muster_proto::v1;
use v1::proposal::Command as Wire;

use crate::audit::{calls_from_proto, calls_to_proto};
use crate::error::{DecodeError, required, service_name};
use crate::node::{
    add_node_from_proto, add_node_to_proto, bootstrap_from_proto, bootstrap_to_proto, description_from_proto,
    description_to_proto, node_change_from_proto, node_change_to_proto, timing_from_proto, timing_to_proto,
    token_from_proto, token_to_proto,
};
use crate::plan::{plan_from_proto, plan_to_proto};
use crate::session::{close_from_proto, close_to_proto, open_from_proto, open_to_proto};
use crate::slot::{
    observation_from_proto, observation_to_proto, slot_from_proto, slot_to_proto, stopped_from_proto,
    stopped_to_proto,
};
use crate::spec::task::Paths;
use crate::spec::{spec_from_proto, spec_to_proto};
use crate::trust::{
    holder_from_proto, holder_to_proto, new_authority_from_proto, new_authority_to_proto,
    new_certificate_from_proto, new_certificate_to_proto, user_of,
};
use crate::{
    backup, bearer, failover, fence, hook, host_report, job, lease, promotion, restore, scaling, secret,
    task_file, voting,
};

/// Logs have the commands that activate a lower feature level in other fields.
const FIRST_LEVEL_IN_NEW_FIELDS: u32 = 5;

fn founding_to_proto(bootstrap: &Bootstrap) -> Wire {
    let wire =
        if bootstrap.node.features.1 >= FIRST_LEVEL_IN_NEW_FIELDS { Wire::Found } else { Wire::Bootstrap };
    wire(bootstrap_to_proto(bootstrap))
}

fn raise_to_proto(to: u32) -> Wire {
    let wire = if to >= FIRST_LEVEL_IN_NEW_FIELDS { Wire::RaiseRules } else { Wire::RaiseFeatures };
    wire(v1::RaiseFeatures { to })
}

#[expect(clippy::too_many_lines, reason = "one arm for each command")]
pub(crate) fn command_to_proto(command: &Command) -> Wire {
    match command {
        Command::Bootstrap(bootstrap) => founding_to_proto(bootstrap),
        Command::AddNode(add) => Wire::AddNode(add_node_to_proto(add)),
        Command::RemoveNode { node, host_is_off } => {
            Wire::RemoveNode(v1::RemoveNode { node: node.0, host_is_off: *host_is_off })
        }
        Command::DescribeNode { node, description } => describe_to_proto(*node, description),
        Command::ChangeNode { node, change } => {
            Wire::ChangeNode(v1::ChangeNode { node: node.0, change: Some(node_change_to_proto(change)) })
        }
        Command::VoterUp { voter, boot, replaces } => {
            Wire::VoterUp(v1::VoterUp { voter: voter.0, boot: boot.0, replaces: replaces.map(|boot| boot.0) })
        }
        Command::OpenSession(open) => Wire::OpenSession(open_to_proto(open)),
        Command::CloseSession(close) => Wire::CloseSession(close_to_proto(close)),
        Command::Fenced { session, plan, last_heartbeat } => fenced_to_proto(*session, plan, *last_heartbeat),
        Command::Reopen { session, to } => Wire::Reopen(v1::Reopen { session: session.0, to: to.0 }),
        Command::NoteAgent { session, gone, not_replicating } => {
            Wire::NoteAgent(v1::NoteAgent { session: session.0, gone: *gone, deaf: *not_replicating })
        }
        Command::NotePaths { node, session, missing, looked } => {
            note_to_proto(*node, *session, missing, *looked)
        }
        Command::ReportHost { node, report } => report_to_proto(*node, report),
        Command::CorrectClock { to } => Wire::CorrectClock(v1::CorrectClock { to_ms: to.0 }),
        Command::RaiseFeatures { to } => raise_to_proto(*to),
        Command::ForceRaise { to } => Wire::ForceRaise(v1::RaiseFeatures { to: *to }),
        Command::ApplyPlan(plan) => Wire::ApplyPlan(plan_to_proto(plan)),
        Command::Stopped(stopped) => Wire::Stopped(stopped_to_proto(stopped)),
        Command::Observe(seen) => Wire::Observe(observation_to_proto(seen)),
        Command::MoveInstance { slot, to } => move_to_proto(slot, *to),
        Command::CreateToken(grant) => Wire::CreateToken(token_to_proto(grant)),
        Command::RevokeToken { id } => Wire::RevokeToken(v1::RevokeToken { id: id.clone() }),
        Command::SetTiming(timing) => Wire::SetTiming(timing_to_proto(timing)),
        Command::AddAuthority(new) => Wire::AddAuthority(new_authority_to_proto(new)),
        Command::RetireAuthority { forced } => Wire::RetireAuthority(v1::RetireAuthority { forced: *forced }),
        Command::IssueCertificate(new) => Wire::IssueCertificate(new_certificate_to_proto(new)),
        Command::RevokeCertificates(holder) => Wire::RevokeCertificates(holder_to_proto(holder)),
        Command::PutUser { name, role } => Wire::PutUser(crate::trust::put_user_to_proto(name, *role)),
        Command::RemoveUser { name } => Wire::RemoveUser(v1::UserRef { name: name.to_string() }),
        Command::OfferSecretKey { key } => Wire::OfferSecretKey(secret::offer_to_proto(*key)),
        Command::HoldSecretKey { node, key } => Wire::HoldSecretKey(secret::hold_to_proto(*node, *key)),
        Command::PutSecret(put) => Wire::PutSecret(secret::put_to_proto(put)),
        Command::RemoveSecret { name, forced } => Wire::RemoveSecret(secret::remove_to_proto(name, *forced)),
        Command::RecordCalls(batch) => Wire::RecordCalls(calls_to_proto(batch)),
        Command::PutServices { services, if_revision } => put_to_proto(services, *if_revision),
        Command::KeepServices { services } => keep_to_proto(services),
        Command::RemoveService { service } => Wire::RemoveService(only_name(service)),
        Command::SetServiceWanted { service, wanted } => wanted_to_proto(service, *wanted),
        Command::RestartService { service } => Wire::RestartService(only_name(service)),
        Command::ScaleService { service, count } => scale_to_proto(service, *count),
        Command::RollbackService { service } => Wire::RollbackService(only_name(service)),
        Command::DecideRollout { service, decision } => decide_to_proto(service, *decision),
        Command::RollbackTo { service, made } => rollback_to_proto(service, *made),
        Command::Image { service, command } => Wire::Image(crate::image::command_to_proto(service, command)),
        Command::AnnotateService { service, key, value } => annotate_to_proto(service, key, value.as_deref()),
        Command::ClearFailures { service } => Wire::ClearFailures(only_name(service)),
        Command::Voting(command) => Wire::Voting(voting::command_to_proto(*command)),
        Command::Lease(command) => Wire::Lease(lease::command_to_proto(command)),
        Command::Data(command) => Wire::Data(crate::data::command_to_proto(command)),
        Command::Repository(command) => Wire::Repository(crate::repository::command_to_proto(command)),
        Command::Backup(command) => Wire::Backup(backup::command_to_proto(command)),
        Command::Restore(command) => Wire::Restore(restore::command_to_proto(command)),
        Command::Drill(command) => Wire::Drill(failover::command_to_proto(command)),
        Command::Fence(command) => Wire::Fence(fence::command_to_proto(command)),
        Command::Promotion { service: s, command: c } => Wire::Promotion(promotion::command_to_proto(s, c)),
        Command::Bearer(command) => Wire::Bearer(bearer::command_to_proto(command)),
        Command::Hook(command) => Wire::Hook(hook::command_to_proto(command)),
        Command::Scaling { service, command } => Wire::Scaling(scaling::command_to_proto(service, command)),
        Command::FilesChanged { node, slot, generation } => files_to_proto(*node, slot, *generation),
        Command::ClaimRepaired(repair) => Wire::ClaimRepaired(crate::spec::claim::repair_to_proto(repair)),
        Command::Job { service, command } => Wire::JobCommand(job::command_to_proto(service, *command)),
        Command::Ingress(command) => Wire::Ingress(crate::ingress::command_to_proto(command)),
        Command::PutIngressSecret(put) => Wire::PutIngressSecret(crate::ingress::put_to_proto(put)),
        Command::Volume(command) => Wire::Volume(crate::volume::command_to_proto(command)),
        Command::IfUnchanged { since, command } => condition_to_proto(*since, command),
    }
}

fn report_to_proto(node: NodeId, report: &muster_core::problem::HostReport) -> Wire {
    Wire::ReportHost(host_report::command_to_proto(node, report))
}

fn files_to_proto(
    node: NodeId,
    slot: &muster_core::id::SlotId,
    generation: muster_core::id::Generation,
) -> Wire {
    Wire::FilesChanged(task_file::changed_to_proto(node, slot, generation))
}

fn move_to_proto(slot: &muster_core::id::SlotId, to: Option<NodeId>) -> Wire {
    Wire::MoveInstance(v1::MoveInstance { slot: Some(slot_to_proto(slot)), to: to.map(|node| node.0) })
}

fn move_from_proto(request: v1::MoveInstance) -> Result<Command, DecodeError> {
    let slot = slot_from_proto(request.slot, "move_instance.slot")?;
    Ok(Command::MoveInstance { slot, to: request.to.map(NodeId) })
}

fn condition_to_proto(since: Revision, command: &Command) -> Wire {
    let inner = v1::Proposal { command: Some(command_to_proto(command)), ..Default::default() };
    Wire::IfUnchanged(Box::new(v1::IfUnchanged { since: since.0, inner: Some(Box::new(inner)) }))
}

fn condition_from_proto(condition: v1::IfUnchanged) -> Result<Command, DecodeError> {
    let inner = condition.inner.and_then(|inner| inner.command);
    let inner = inner.filter(|inner| !matches!(inner, Wire::IfUnchanged(_)));
    let command = Box::new(command_from_proto(inner.ok_or(DecodeError::UnknownCommand)?)?);
    Ok(Command::IfUnchanged { since: Revision(condition.since), command })
}

fn fenced_to_proto(session: SessionId, plan: &Plan, last_heartbeat: Option<Timestamp>) -> Wire {
    let last_heartbeat_ms = last_heartbeat.map(|at| at.0);
    Wire::Fenced(v1::Fenced { session: session.0, plan: Some(plan_to_proto(plan)), last_heartbeat_ms })
}

fn wanted_to_proto(service: &ServiceName, wanted: bool) -> Wire {
    Wire::SetServiceWanted(v1::SetServiceWanted { service: text(service), wanted })
}

fn wanted_from_proto(set: &v1::SetServiceWanted) -> Result<Command, DecodeError> {
    let service = service_name(&set.service, "set_service_wanted.service")?;
    Ok(Command::SetServiceWanted { service, wanted: set.wanted })
}

fn scale_to_proto(service: &ServiceName, count: u32) -> Wire {
    Wire::ScaleService(v1::ScaleService { service: text(service), count })
}

fn voter_up_from_proto(up: &v1::VoterUp) -> Command {
    Command::VoterUp { voter: NodeId(up.voter), boot: BootId(up.boot), replaces: up.replaces.map(BootId) }
}

fn describe_to_proto(node: NodeId, description: &NodeDescription) -> Wire {
    let description = Some(description_to_proto(description));
    Wire::DescribeNode(v1::DescribeNode { node: node.0, description })
}

fn note_to_proto(node: NodeId, session: SessionId, missing: &BTreeSet<HostPath>, looked: Revision) -> Wire {
    let missing = Paths::from(missing);
    Wire::NotePaths(v1::NotePaths {
        node: node.0,
        session: session.0,
        missing_paths: missing.exist,
        missing_mounts: missing.mounted,
        looked: looked.0,
        missing_units: missing.units,
        systemd_units: missing.free_units,
        missing_images: missing.images,
        unusable_vips: missing.vips,
        timed_out_paths: missing.timed_out,
    })
}

fn put_to_proto(services: &[muster_core::spec::ServiceSpec], if_revision: Option<Revision>) -> Wire {
    let services = services.iter().map(spec_to_proto).collect();
    Wire::PutServices(v1::PutServices { services, if_revision: if_revision.map(|revision| revision.0) })
}

fn annotate_to_proto(service: &ServiceName, key: &str, value: Option<&str>) -> Wire {
    let key = key.to_owned();
    let value = value.map(str::to_owned);
    Wire::AnnotateService(v1::AnnotateService { service: text(service), key, value })
}

fn keep_to_proto(services: &[ServiceName]) -> Wire {
    Wire::KeepServices(v1::KeepServices { services: services.iter().map(text).collect() })
}

fn keep_from_proto(keep: &v1::KeepServices) -> Result<Command, DecodeError> {
    let names = keep.services.iter().map(|name| service_name(name, "keep_services.services"));
    Ok(Command::KeepServices { services: names.collect::<Result<_, _>>()? })
}

fn text(service: &ServiceName) -> String {
    service.as_str().to_owned()
}

fn only_name(service: &ServiceName) -> v1::ServiceName {
    v1::ServiceName { service: text(service) }
}

fn remove_node_from_proto(remove: &v1::RemoveNode) -> Command {
    Command::RemoveNode { node: NodeId(remove.node), host_is_off: remove.host_is_off }
}

fn reopen_from_proto(reopen: &v1::Reopen) -> Command {
    Command::Reopen { session: SessionId(reopen.session), to: Reopens(reopen.to) }
}

fn note_agent_from_proto(note: &v1::NoteAgent) -> Command {
    Command::NoteAgent { session: SessionId(note.session), gone: note.gone, not_replicating: note.deaf }
}

#[expect(clippy::too_many_lines, reason = "one arm for each command")]
pub(crate) fn command_from_proto(command: Wire) -> Result<Command, DecodeError> {
    Ok(match command {
        Wire::Bootstrap(found) | Wire::Found(found) => founding_from_proto(found)?,
        Wire::AddNode(add) => Command::AddNode(add_node_from_proto(add)?),
        Wire::RemoveNode(remove) => remove_node_from_proto(&remove),
        Wire::DescribeNode(describe) => describe_from_proto(describe)?,
        Wire::ChangeNode(change) => Command::ChangeNode {
            node: NodeId(change.node),
            change: node_change_from_proto(required(change.change, "change_node.change")?),
        },
        Wire::VoterUp(up) => voter_up_from_proto(&up),
        Wire::OpenSession(open) => Command::OpenSession(open_from_proto(open)?),
        Wire::CloseSession(close) => Command::CloseSession(close_from_proto(close)?),
        Wire::Fenced(fenced) => fenced_from_proto(fenced)?,
        Wire::Reopen(reopen) => reopen_from_proto(&reopen),
        Wire::NoteAgent(note) => note_agent_from_proto(&note),
        Wire::NotePaths(note) => note_from_proto(note),
        Wire::ReportHost(report) => host_report::command_from_proto(report)?,
        Wire::CorrectClock(correct) => Command::CorrectClock { to: Timestamp(correct.to_ms) },
        Wire::RaiseFeatures(raise) | Wire::RaiseRules(raise) => {
            Command::RaiseFeatures { to: known_level(raise.to)? }
        }
        Wire::ForceRaise(raise) => Command::ForceRaise { to: known_level(raise.to)? },
        Wire::ApplyPlan(plan) => Command::ApplyPlan(plan_from_proto(plan)?),
        Wire::Stopped(stopped) => Command::Stopped(stopped_from_proto(stopped)?),
        Wire::Observe(seen) => Command::Observe(observation_from_proto(seen)?),
        Wire::MoveInstance(request) => move_from_proto(request)?,
        Wire::CreateToken(grant) => Command::CreateToken(token_from_proto(grant)?),
        Wire::RevokeToken(revoke) => Command::RevokeToken { id: revoke.id },
        Wire::SetTiming(timing) => Command::SetTiming(timing_from_proto(&timing)),
        Wire::AddAuthority(new) => Command::AddAuthority(new_authority_from_proto(&new)),
        Wire::RetireAuthority(retire) => Command::RetireAuthority { forced: retire.forced },
        Wire::IssueCertificate(new) => Command::IssueCertificate(new_certificate_from_proto(new)?),
        Wire::RevokeCertificates(holder) => Command::RevokeCertificates(holder_from_proto(holder)?),
        Wire::PutUser(put) => crate::trust::put_user_from_proto(&put)?,
        Wire::RemoveUser(user) => Command::RemoveUser { name: user_of(&user, "remove_user.name")? },
        Wire::OfferSecretKey(offer) => secret::offer_from_proto(&offer)?,
        Wire::HoldSecretKey(hold) => secret::hold_from_proto(&hold)?,
        Wire::PutSecret(put) => Command::PutSecret(secret::put_from_proto(&put)?),
        Wire::RemoveSecret(remove) => secret::remove_from_proto(&remove)?,
        Wire::RecordCalls(batch) => Command::RecordCalls(calls_from_proto(batch)?),
        Wire::PutServices(put) => put_from_proto(put)?,
        Wire::KeepServices(keep) => keep_from_proto(&keep)?,
        Wire::RemoveService(it) => Command::RemoveService { service: name(&it, "remove_service.service")? },
        Wire::SetServiceWanted(set) => wanted_from_proto(&set)?,
        Wire::RestartService(it) => {
            Command::RestartService { service: name(&it, "restart_service.service")? }
        }
        Wire::ScaleService(scale) => scale_from_proto(&scale)?,
        Wire::RollbackService(it) => {
            Command::RollbackService { service: name(&it, "rollback_service.service")? }
        }
        Wire::DecideRollout(decide) => decide_from_proto(&decide)?,
        Wire::RollbackTo(back) => rollback_from_proto(&back)?,
        Wire::Image(command) => crate::image::command_from_proto(command)?,
        Wire::AnnotateService(note) => annotate_from_proto(note)?,
        Wire::ClearFailures(it) => Command::ClearFailures { service: name(&it, "clear_failures.service")? },
        Wire::Voting(command) => Command::Voting(voting::command_from_proto(command)?),
        Wire::Lease(command) => Command::Lease(lease::command_from_proto(command)?),
        Wire::Data(command) => Command::Data(crate::data::command_from_proto(command)?),
        Wire::Repository(command) => Command::Repository(crate::repository::command_from_proto(command)?),
        Wire::Backup(command) => Command::Backup(backup::command_from_proto(command)?),
        Wire::Restore(command) => Command::Restore(restore::command_from_proto(command)?),
        Wire::Drill(command) => Command::Drill(failover::command_from_proto(command)?),
        Wire::Fence(command) => Command::Fence(fence::command_from_proto(command)?),
        Wire::Promotion(command) => promotion::command_from_proto(command)?,
        Wire::Bearer(command) => Command::Bearer(bearer::command_from_proto(command)?),
        Wire::Hook(command) => Command::Hook(hook::command_from_proto(command)?),
        Wire::Scaling(command) => scaling::command_from_proto(command)?,
        Wire::FilesChanged(changed) => task_file::changed_from_proto(changed)?,
        Wire::ClaimRepaired(repair) => crate::spec::claim::repair_from_proto(repair)?,
        Wire::JobCommand(command) => job::command_from_proto(&command)?,
        Wire::Ingress(command) => Command::Ingress(crate::ingress::command_from_proto(command)?),
        Wire::PutIngressSecret(put) => Command::PutIngressSecret(crate::ingress::put_from_proto(put)?),
        Wire::Volume(command) => Command::Volume(crate::volume::command_from_proto(command)?),
        Wire::IfUnchanged(condition) => condition_from_proto(*condition)?,
    })
}

fn put_from_proto(put: v1::PutServices) -> Result<Command, DecodeError> {
    let services = put.services.into_iter().map(spec_from_proto).collect::<Result<_, _>>()?;
    Ok(Command::PutServices { services, if_revision: put.if_revision.map(Revision) })
}

fn founding_from_proto(found: v1::Bootstrap) -> Result<Command, DecodeError> {
    let bootstrap = bootstrap_from_proto(found)?;
    known_level(bootstrap.node.features.1)?;
    Ok(Command::Bootstrap(bootstrap))
}

fn known_level(level: u32) -> Result<u32, DecodeError> {
    if level > features::HIGHEST { Err(DecodeError::UnknownRules) } else { Ok(level) }
}

fn scale_from_proto(scale: &v1::ScaleService) -> Result<Command, DecodeError> {
    let service = service_name(&scale.service, "scale_service.service")?;
    Ok(Command::ScaleService { service, count: scale.count })
}

fn decide_to_proto(service: &ServiceName, decision: RolloutDecision) -> Wire {
    let revert = decision == RolloutDecision::Revert;
    Wire::DecideRollout(v1::DecideRollout { service: text(service), revert })
}

fn decide_from_proto(decide: &v1::DecideRollout) -> Result<Command, DecodeError> {
    let service = service_name(&decide.service, "decide_rollout.service")?;
    let decision = if decide.revert { RolloutDecision::Revert } else { RolloutDecision::Resume };
    Ok(Command::DecideRollout { service, decision })
}

fn rollback_to_proto(service: &ServiceName, made: Revision) -> Wire {
    Wire::RollbackTo(v1::RollbackTo { service: text(service), made: made.0 })
}

fn rollback_from_proto(back: &v1::RollbackTo) -> Result<Command, DecodeError> {
    let service = service_name(&back.service, "rollback_to.service")?;
    Ok(Command::RollbackTo { service, made: Revision(back.made) })
}

fn describe_from_proto(describe: v1::DescribeNode) -> Result<Command, DecodeError> {
    let description = description_from_proto(required(describe.description, "describe_node.description")?);
    Ok(Command::DescribeNode { node: NodeId(describe.node), description })
}

fn fenced_from_proto(fenced: v1::Fenced) -> Result<Command, DecodeError> {
    let plan = plan_from_proto(required(fenced.plan, "fenced.plan")?)?;
    Ok(Command::Fenced {
        session: SessionId(fenced.session),
        plan,
        last_heartbeat: fenced.last_heartbeat_ms.map(Timestamp),
    })
}

fn note_from_proto(note: v1::NotePaths) -> Command {
    Command::NotePaths {
        node: NodeId(note.node),
        session: SessionId(note.session),
        missing: Paths {
            exist: note.missing_paths,
            mounted: note.missing_mounts,
            units: note.missing_units,
            free_units: note.systemd_units,
            images: note.missing_images,
            vips: note.unusable_vips,
            timed_out: note.timed_out_paths,
        }
        .into(),
        looked: Revision(note.looked),
    }
}

fn annotate_from_proto(note: v1::AnnotateService) -> Result<Command, DecodeError> {
    Ok(Command::AnnotateService {
        service: service_name(&note.service, "annotate_service.service")?,
        key: note.key,
        value: note.value,
    })
}

fn name(message: &v1::ServiceName, field: &'static str) -> Result<ServiceName, DecodeError> {
    service_name(&message.service, field)
}
