//! Describes a command in the operator's terms. Omits everything sensitive: keys, hashes, the values of secrets and
//! annotations, and task environments.

use super::Actor;
use crate::command::{
    CertificateHolder, Command, NewCertificate, NodeChange, PutSecret, RolloutDecision, SecretWrite,
};
use crate::id::{NodeId, Revision, ServiceName};
use crate::spec::ServiceSpec;
use crate::state::State;
use crate::state::rules::Rules;

/// An operation and its target.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Act {
    /// The name of the `musterctl` subcommand.
    pub verb: &'static str,
    /// Names and arguments.
    pub target: String,
}

impl Act {
    pub(super) fn new(verb: &'static str, target: impl Into<String>) -> Self {
        Self { verb, target: target.into() }
    }

    /// Describes a command, given the state before it is applied. Returns `None` for the cluster's routine internal commands,
    /// which are covered by events.
    #[must_use]
    #[expect(clippy::too_many_lines, reason = "one arm for each command")]
    pub fn of(state: &State, actor: &Actor, command: &Command) -> Option<Self> {
        let name = |node: &NodeId| state.name_of(*node);
        Some(match command {
            Command::PutSecret(put) if put.how == SecretWrite::KEEP => Self::new("secret set", put.name.to_string()),
            Command::VoterUp { .. }
            | Command::OpenSession(_)
            | Command::CloseSession(_)
            | Command::Fenced { .. }
            | Command::Reopen { .. }
            | Command::NoteAgent { .. }
            | Command::RaiseFeatures { .. } | Command::ForceRaise { .. }
            | Command::NotePaths { .. }
            | Command::ReportHost { .. } | Command::ClaimRepaired(_)
            | Command::CorrectClock { .. }
            | Command::Stopped(_)
            | Command::Observe(_)
            | Command::ApplyPlan(_)
            | Command::HoldSecretKey { .. }
            | Command::PutSecret(PutSecret { how: SecretWrite::Reseal { .. }, .. })
            // These calls are already audit records.
            | Command::RecordCalls(_) => return None,
            Command::KeepServices { services } if ends_recoveries(state, services) => return None,
            Command::Bootstrap(bootstrap) => Self::new("cluster init", bootstrap.name.clone()),
            Command::AddNode(add) => Self::new("join", format!("{} role={}", add.name, add.role.as_str())),
            Command::RemoveNode { node, host_is_off } => of_removal(state, *node, *host_is_off),
            Command::DescribeNode { node, description } => {
                Self::new("node describe", format!("{} {}", name(node), description.addresses.join(" ")))
            }
            Command::ChangeNode { node, change } => of_node(name(node), change),
            Command::PutServices { services, if_revision } => Self::new("service apply", put(services, *if_revision)),
            Command::KeepServices { services } => Self::new("service apply", joined(services)),
            Command::RemoveService { service } => Self::new("service remove", service.as_str()),
            Command::SetServiceWanted { service, wanted: true } => Self::new("service start", service.as_str()),
            Command::SetServiceWanted { service, wanted: false } => Self::new("service stop", service.as_str()),
            Command::RestartService { service } => Self::new("service restart", service.as_str()),
            Command::ScaleService { service, count } => Self::new("service scale", format!("{service} {count}")),
            Command::RollbackService { service } => Self::new("service rollback", service.as_str()),
            Command::DecideRollout { service, decision } => Self::new(of_rollout(*decision), service.as_str()),
            Command::RollbackTo { service, made } => Self::new("service rollback", format!("{service} to={made}")),
            Command::AnnotateService { service, key, value } => of_annotation(service, key, value.is_some()),
            Command::MoveInstance { slot, to: Some(to) } => Self::new("move", format!("{slot} to={}", name(to))),
            Command::MoveInstance { slot, to: None } => Self::new("move", slot.to_string()),
            Command::ClearFailures { service } => Self::new("service clear-failures", service.as_str()),
            Command::CreateToken(grant) => {
                Self::new("token create", format!("{} role={} uses={}", grant.id, grant.role.as_str(), grant.uses))
            }
            Command::RevokeToken { id } => Self::new("token revoke", id.clone()),
            Command::SetTiming(timing) => Self::new("cluster set", format!("lease_ttl_ms={}", timing.lease_ttl_ms)),
            Command::AddAuthority(_) => Self::new("cert rotate-ca", ""),
            Command::RetireAuthority { forced } => {
                Self::new("cert rotate-ca", if *forced { "finish force" } else { "finish" })
            }
            Command::IssueCertificate(new) => of_certificate(state, actor, new),
            Command::RevokeCertificates(CertificateHolder::Node(node)) => {
                Self::new("cert revoke", format!("node {}", name(node)))
            }
            Command::RevokeCertificates(CertificateHolder::User(user)) => {
                Self::new("cert revoke", format!("user {user}"))
            }
            Command::OfferSecretKey { key } => Self::new("secret rotate-key", key.to_string()),
            Command::PutSecret(put) => match put.how {
                SecretWrite::Create => Self::new("secret create", put.name.to_string()),
                SecretWrite::Set | SecretWrite::Reseal { .. } => Self::new("secret set", put.name.to_string()),
            },
            Command::RemoveSecret { name, forced } => {
                Self::new("secret remove", if *forced { format!("{name} force") } else { name.to_string() })
            }
            Command::Voting(_) | Command::Lease(_) | Command::Backup(_) | Command::Repository(_) | Command::Restore(_) | Command::Drill(_) | Command::Fence(_) | Command::Promotion { .. } | Command::Bearer(_) | Command::Image { .. } | Command::Hook(_) | Command::Scaling { .. } | Command::FilesChanged { .. } | Command::Job { .. } | Command::Volume(_) | Command::Data(_) | Command::Ingress(_) | Command::PutIngressSecret(_) => {
                return super::control::describe(state, command);
            }
            Command::IfUnchanged { command, .. } => return Self::of(state, actor, command),
            Command::PutUser { name, role } => Self::new("user set", format!("{name} role={}", role.as_str())),
            Command::RemoveUser { name } => Self::new("user remove", name.to_string()),
        })
    }
}

/// The leader proposes an empty `KeepServices` to end the records of stable failovers, and waits that have expired.
fn ends_recoveries(state: &State, services: &[ServiceName]) -> bool {
    services.is_empty() && state.has_rules(Rules::V0_3)
}

fn joined(services: &[ServiceName]) -> String {
    services.iter().map(ServiceName::as_str).collect::<Vec<_>>().join(" ")
}

fn of_annotation(service: &ServiceName, key: &str, is_set: bool) -> Act {
    Act::new("service annotate", format!("{service} {key}{}", if is_set { '=' } else { '-' }))
}

fn of_rollout(decision: RolloutDecision) -> &'static str {
    match decision {
        RolloutDecision::Resume => "service rollout resume",
        RolloutDecision::Revert => "service rollout revert",
    }
}

fn of_removal(state: &State, node: NodeId, host_is_off: bool) -> Act {
    // The audit trail is part of the state.
    let is_recorded = host_is_off && state.has_rules(Rules::V0_1B);
    let off = if is_recorded { " host-is-off" } else { "" };
    Act::new("node remove", format!("{}{off}", state.name_of(node)))
}

fn of_node(node: String, change: &NodeChange) -> Act {
    match change {
        NodeChange::Cordon(true) => Act::new("node cordon", node),
        NodeChange::Cordon(false) => Act::new("node uncordon", node),
        NodeChange::Maintenance(on) => {
            Act::new("node maintenance", format!("{node} {}", if *on { "on" } else { "off" }))
        }
        NodeChange::Drain(options) | NodeChange::DrainForReboot(options) => {
            let deadline =
                options.deadline.map(|d| format!(" deadline={}s", d.as_secs())).unwrap_or_default();
            let most = if options.max_parallel > 0 {
                format!(" max-parallel={}", options.max_parallel)
            } else {
                String::new()
            };
            let force = if options.force { " force" } else { "" };
            let reboot = if matches!(change, NodeChange::DrainForReboot(_)) { " reboot" } else { "" };
            Act::new("drain", format!("{node}{deadline}{most}{force}{reboot}"))
        }
        NodeChange::Undrain => Act::new("undrain", node),
        NodeChange::Label { key, value: Some(value) } => {
            Act::new("node label", format!("{node} {key}={value}"))
        }
        NodeChange::Label { key, value: None } => Act::new("node label", format!("{node} {key}-")),
    }
}

fn of_certificate(state: &State, actor: &Actor, new: &NewCertificate) -> Act {
    match new {
        NewCertificate::Node { node, token_hash: None } => {
            Act::new("cert renew", format!("node {}", state.name_of(*node)))
        }
        NewCertificate::Node { node, token_hash: Some(_) } => {
            Act::new("join", format!("{} again", state.name_of(*node)))
        }
        NewCertificate::User { name, .. } if actor.name == format!("user {name}") => {
            Act::new("cert renew", format!("user {name}"))
        }
        NewCertificate::User { name, role, life } => {
            let days = life.as_secs() / 86_400;
            Act::new("user create", format!("{name} role={} life={days}d", role.as_str()))
        }
    }
}

fn put(services: &[ServiceSpec], if_revision: Option<Revision>) -> String {
    let names: Vec<&str> = services.iter().map(|spec| spec.name.as_str()).collect();
    match if_revision {
        Some(revision) => format!("{} if-revision={revision}", names.join(" ")),
        None => names.join(" "),
    }
}
