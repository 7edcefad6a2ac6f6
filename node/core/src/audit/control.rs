//! Audit descriptions of the commands about voters, pauses, backups, disaster recovery, drills, fencing, promotion, tokens, hooks and jobs.

use super::Act;
use crate::calendar::UtcTime;
use crate::command::Command;
use crate::id::{NodeName, ServiceName};
use crate::promotion::upgrade::UpgradeRequest;
use crate::repository::{RepositoryCommand, RestoreRequest};
use crate::state::State;
use crate::state::backup::BackupCommand;
use crate::state::bearer::{BearerCommand, BearerKind, bearer_id};
use crate::state::failover::DrillCommand;
use crate::state::fence::{FenceCommand, FencePurpose};
use crate::state::hook::HookCommand;
use crate::state::image::ImageCommand;
use crate::state::ingress::{CaAction, IngressCommand};
use crate::state::job::JobCommand;
use crate::state::pause::LeaseCommand;
use crate::state::replica_sets::PromotionCommand;
use crate::state::restore::RestoreCommand;
use crate::state::scaling::ScalingCommand;
use crate::state::voting::{Pin, VotingCommand};
use crate::volume::{OperatorCommand, VolumeCommand};

/// Returns `None` for steps that the cluster takes by itself. Parameters of devices and commands may be secret, and are omitted.
#[expect(
    clippy::wildcard_enum_match_arm,
    reason = "`Act::of` matches every command, and passes only these on"
)]
pub(super) fn describe(state: &State, command: &Command) -> Option<Act> {
    let (verb, target) = match command {
        Command::Voting(VotingCommand::SetCount(count)) => ("cluster set", format!("voters={count}")),
        Command::Voting(VotingCommand::Pin { node, pin }) => {
            let verb = match pin {
                Some(Pin::Voter) => "node promote",
                Some(Pin::NonVoter) => "node demote",
                None => "node unpin",
            };
            (verb, state.name_of(*node))
        }
        Command::Lease(LeaseCommand::Pause { length_ms, .. }) => {
            ("cluster pause", format!("for={length_ms}ms"))
        }
        Command::Lease(LeaseCommand::Resume { expired: None }) => ("cluster resume", String::new()),
        Command::Backup(BackupCommand::SetSchedule(Some(schedule))) => {
            ("snapshot schedule", format!("every={}s keep={}", schedule.every.as_secs(), schedule.keep))
        }
        Command::Backup(BackupCommand::SetSchedule(None)) => ("snapshot schedule", "off".to_owned()),
        Command::Restore(RestoreCommand::Follow { add, .. }) => ("recover follow", add.name.to_string()),
        Command::Restore(RestoreCommand::ConfirmOff(names)) => {
            ("recover confirm-off", names.iter().map(NodeName::as_str).collect::<Vec<_>>().join(" "))
        }
        Command::Restore(RestoreCommand::Finish { waited }) => {
            ("recover finish", if *waited { "waited" } else { "" }.to_owned())
        }
        Command::Drill(DrillCommand::Node(session)) => {
            let node = state.sessions.get(session).map(|session| state.name_of(session.node));
            ("drill", node.unwrap_or_else(|| format!("session {session}")))
        }
        Command::Drill(DrillCommand::Instance { slot, .. }) => ("drill", slot.to_string()),
        Command::Fence(FenceCommand::PutDevice(device)) => {
            ("fence add", format!("{} agent={}", device.name, device.agent))
        }
        Command::Fence(FenceCommand::RemoveDevice(name)) => ("fence remove", name.clone()),
        // A new leader repeats an attempt with the same purpose, which is not a new operation.
        Command::Fence(FenceCommand::Begin { node, purpose, replaces, .. })
            if *purpose != FencePurpose::Automatic
                && (replaces.is_none()
                    || state.fencing.attempts.get(node).is_some_and(|known| known.purpose != *purpose)) =>
        {
            ("node fence", format!("{} {}", state.name_of(*node), purpose.as_str()))
        }
        Command::Promotion { service, command } => describe_promotion(state, service, command)?,
        Command::Repository(command) => describe_repository(command)?,
        Command::Data(crate::data::DataCommand::Delete(service)) => {
            ("service delete-data", service.to_string())
        }
        Command::Bearer(command) => describe_bearer(state, command),
        Command::Image { service, command } => describe_image(service, command),
        Command::Hook(HookCommand::Put(hook)) => ("hook add", hook.name.clone()),
        Command::Hook(HookCommand::Remove(name)) => ("hook remove", name.clone()),
        Command::Scaling { service, command: ScalingCommand::Resume } => {
            ("service scale", format!("{service} auto"))
        }
        Command::Job { service, command } => describe_job(service, *command)?,
        Command::Volume(VolumeCommand::Operator { service, command }) => {
            describe_volume(state, service, command)
        }
        Command::Ingress(IngressCommand::Configure(pairs)) => {
            ("cluster set", pairs.iter().map(|(key, _)| key.as_str()).collect::<Vec<_>>().join(" "))
        }
        Command::Ingress(IngressCommand::Renew(host)) => ("route renew", host.to_string()),
        Command::Ingress(IngressCommand::Request(CaAction::Revoke { host, .. })) => {
            ("route revoke", host.to_string())
        }
        Command::Ingress(IngressCommand::Request(CaAction::RotateKey)) => {
            ("route rotate-account-key", String::new())
        }
        _ => return None,
    };
    Some(Act::new(verb, target))
}

fn describe_volume(
    state: &State,
    service: &ServiceName,
    command: &OperatorCommand,
) -> (&'static str, String) {
    match command {
        OperatorCommand::Move { from, to } => {
            let to = to.map(|to| format!(" to={}", state.name_of(to))).unwrap_or_default();
            ("volume move", format!("{service} from={}{to}", state.name_of(*from)))
        }
        OperatorCommand::AcceptLoss(node) => {
            ("volume promote", format!("{service} node={} accept-loss", state.name_of(*node)))
        }
        OperatorCommand::Snapshot(volume) => ("volume snapshot", format!("{service}/{volume}")),
        OperatorCommand::RemoveSnapshot(volume) => ("volume snapshot", format!("{service}/{volume} remove")),
        OperatorCommand::Restore(volume, _) => ("volume restore", format!("{service}/{volume}")),
        OperatorCommand::Verify => ("volume verify", service.to_string()),
        OperatorCommand::ForgetDifferences => ("volume verify", format!("{service} forget")),
        OperatorCommand::Import(volume, import) => (
            "volume import",
            format!("{service}/{volume} node={} from={}", state.name_of(import.node), import.source),
        ),
        OperatorCommand::Remove => ("volume remove", service.to_string()),
    }
}

fn describe_repository(command: &RepositoryCommand) -> Option<(&'static str, String)> {
    Some(match command {
        // An invalid URL may contain a key.
        RepositoryCommand::Enable { location, .. } => {
            ("backup enable", location.store().map(|_| location.url.clone()).unwrap_or_default())
        }
        RepositoryCommand::Disable => ("backup disable", String::new()),
        RepositoryCommand::DismissGap(service) => ("backup dismiss-gap", service.to_string()),
        RepositoryCommand::Restore { service, request } => {
            let detail = match request {
                RestoreRequest::Start { source, to, accept_loss, .. } => {
                    let to = to.map(|to| format!(" to={}", UtcTime(to.0))).unwrap_or_default();
                    format!("from={}{to}{}", source.path, if *accept_loss { " accept-loss" } else { "" })
                }
                RestoreRequest::RollBack => "rollback".to_owned(),
                RestoreRequest::Finish => "finish".to_owned(),
                RestoreRequest::FinishAcceptingLoss => "finish accept-loss".to_owned(),
            };
            ("service restore", format!("{service} {detail}"))
        }
        RepositoryCommand::StateSaved(_)
        | RepositoryCommand::Failed(_)
        | RepositoryCommand::Deleted { .. }
        | RepositoryCommand::Advance
        | RepositoryCommand::Report { .. } => return None,
    })
}

fn describe_job(service: &ServiceName, command: JobCommand) -> Option<(&'static str, String)> {
    Some(match command {
        JobCommand::Fire(_) => return None,
        JobCommand::Run => ("job run", service.to_string()),
        JobCommand::Cancel(None) => ("job cancel", service.to_string()),
        JobCommand::Cancel(Some(run)) => ("job cancel", format!("{service} run={run}")),
        JobCommand::Rewind(to) => ("job rewind", format!("{service} to={}", UtcTime(to.0))),
    })
}

fn describe_image(service: &ServiceName, command: &ImageCommand) -> (&'static str, String) {
    match command {
        ImageCommand::Set { image, task, .. } => {
            let task = task.as_ref().map(|task| format!(" task={task}")).unwrap_or_default();
            ("service set-image", format!("{service} {image}{task}"))
        }
        ImageCommand::RollBack { to: None } => ("service rollback", service.to_string()),
        ImageCommand::RollBack { to: Some(made) } => ("service rollback", format!("{service} to={made}")),
    }
}

fn describe_bearer(state: &State, command: &BearerCommand) -> (&'static str, String) {
    let owned = |id: &str, known: &str| match state.bearers.get(known) {
        Some(token) => format!("{} id={id}", token.grant.owner.name()),
        None => format!("id={id}"),
    };
    match command {
        BearerCommand::Create { grant, .. } => (
            if grant.kind == BearerKind::Api { "user token create" } else { "ui link" },
            format!(
                "{} role={} id={}{}",
                grant.owner.name(),
                grant.role.as_str(),
                bearer_id(&grant.hash),
                grant.scope.as_ref().map(|scope| format!(" {scope}")).unwrap_or_default()
            ),
        ),
        BearerCommand::Redeem { code, login } => ("ui login", owned(&bearer_id(login), &bearer_id(code))),
        BearerCommand::Revoke(id) => ("user token revoke", owned(id, id)),
    }
}

fn describe_promotion(
    state: &State,
    service: &ServiceName,
    command: &PromotionCommand,
) -> Option<(&'static str, String)> {
    let on = |node| format!("{service} node={}", state.name_of(node));
    Some(match *command {
        PromotionCommand::Report { .. }
        | PromotionCommand::PrimaryExited { .. }
        | PromotionCommand::Advance => return None,
        PromotionCommand::Switchover { to } => {
            ("service switchover", to.map_or_else(|| service.to_string(), on))
        }
        PromotionCommand::Promote { node, accept_loss: false } => ("service promote", on(node)),
        PromotionCommand::Promote { node, accept_loss: true } => {
            ("service promote", format!("{} accept-loss", on(node)))
        }
        PromotionCommand::Reinit { node } => ("service reinit", on(node)),
        PromotionCommand::PauseFailover(true) => ("service pause-failover", service.to_string()),
        PromotionCommand::PauseFailover(false) => ("service resume-failover", service.to_string()),
        PromotionCommand::Upgrade(ref request) => {
            let detail = match request {
                UpgradeRequest::Start { to, is_check_only } => {
                    let check = if *is_check_only { " check" } else { "" };
                    format!("bin={} data={}{check}", to.programs.directory(), to.data)
                }
                UpgradeRequest::RollBack { accept_loss: false } => "rollback".to_owned(),
                UpgradeRequest::RollBack { accept_loss: true } => "rollback accept-loss".to_owned(),
                UpgradeRequest::Finish => "finish".to_owned(),
            };
            ("service upgrade", format!("{service} {detail}"))
        }
    })
}
