//! Summarizes requests for the audit trail, which records them if they are rejected before they become commands.

use muster_proto::v1;

use muster_auth::note::CallSummary;

/// A request for a change.
pub(super) trait Summarize {
    /// Describes the requested change; `None` for a dry run.
    fn summary(&self) -> Option<CallSummary>;
}

/// Implements the trait for requests that always have the same operation.
macro_rules! summaries {
    ($($message:ident($it:ident) => $verb:expr, $target:expr;)*) => { $(
        impl Summarize for v1::$message {
            fn summary(&self) -> Option<CallSummary> {
                let $it = self;
                Some(CallSummary::new($verb, $target))
            }
        }
    )* };
}

summaries! {
    AnnotateRequest(it) => "service annotate", format!("{} {}", it.service, it.key);
    SignalRequest(it) => "service signal", format!("{} {}", instance(&it.service, it.index, &it.task), it.signal);
    ReloadRequest(it) => "service reload", instance(&it.service, it.index, &it.task);
    // The program alone: arguments may hold a password.
    ExecOrder(it) => "service exec", exec_target(it);
    CreateTokenRequest(it) => "token create", format!("role={} uses={}", it.role().as_str_name(), it.uses.max(1));
    RevokeTokenRequest(it) => "token revoke", it.id.clone();
    HandOverRequest(it) => "raft transfer-leader", it.to.clone();
    SetTimingRequest(_it) => "cluster set", "timing";
    SetVotersRequest(it) => "cluster set", format!("voters={}", it.count);
    ConfigureIngressRequest(it) => "cluster set", it.settings.iter().map(|it| it.key.as_str()).collect::<Vec<_>>().join(" ");
    RenewRouteRequest(it) => "route renew", it.host.clone();
    ActOnAcmeRequest(it) => if it.revoke.is_some() { "route revoke" } else { "route rotate-account-key" }, it.revoke.clone().unwrap_or_default();
    PinVoteRequest(it) => pin_verb(it.pin()), it.node.clone();
    PauseRequest(it) => "cluster pause", format!("for={}ms", it.length_ms);
    ResumeRequest(_it) => "cluster resume", "";
    IssueUserRequest(it) => "user create", format!("{} role={}", it.name, it.role().as_str_name());
    RenewCertificateRequest(_it) => "cert renew", "";
    PutSecretRequest(it) => if it.create { "secret create" } else { "secret set" }, it.name.clone();
    RemoveSecretRequest(it) => "secret remove", it.name.clone();
    RotateSecretKeyRequest(_it) => "secret rotate-key", "";
    GetSecretsRequest(it) => "secret read", if it.certificates.is_empty() { slot_and_task(it) } else { "certificates of routes".to_owned() };
    GetSecretKeyRequest(_it) => "secret read-key", "";
    PutUserRequest(it) => "user set", format!("{} role={}", it.name, it.role().as_str_name());
    RemoveUserRequest(it) => "user remove", it.name.clone();
    RevokeCertificatesRequest(it) => "cert revoke", holder(it);
    RotateAuthorityRequest(it) => "cert rotate-ca", rotation(it);
    JoinRequest(it) => "join", it.name.clone();
    MoveRequest(it) => if it.failover { "failover" } else { "move" }, movement(it);
}

fn pin_verb(pin: v1::VotePin) -> &'static str {
    match pin {
        v1::VotePin::Voter => "node promote",
        v1::VotePin::NonVoter => "node demote",
        v1::VotePin::None => "node unpin",
    }
}

impl Summarize for v1::ApplyRequest {
    fn summary(&self) -> Option<CallSummary> {
        let names: Vec<&str> = self.services.iter().map(|spec| spec.name.as_str()).collect();
        let condition =
            self.if_revision.map(|revision| format!(" if-revision={revision}")).unwrap_or_default();
        (!self.dry_run).then(|| CallSummary::new("service apply", format!("{}{condition}", names.join(" "))))
    }
}

impl Summarize for v1::DrainRequest {
    fn summary(&self) -> Option<CallSummary> {
        (!self.dry_run).then(|| CallSummary::new("drain", self.node.clone()))
    }
}

impl Summarize for v1::RebalanceRequest {
    fn summary(&self) -> Option<CallSummary> {
        (!self.dry_run).then(|| CallSummary::new("rebalance", ""))
    }
}

impl Summarize for v1::ActOnServiceRequest {
    fn summary(&self) -> Option<CallSummary> {
        use v1::act_on_service_request::Act;
        let name = self.service.clone();
        Some(match self.act.as_ref() {
            Some(Act::Wanted(true)) => CallSummary::new("service start", name),
            Some(Act::Wanted(false)) => CallSummary::new("service stop", name),
            Some(Act::Remove(_)) => CallSummary::new("service remove", name),
            Some(Act::Restart(_)) => CallSummary::new("service restart", name),
            Some(Act::Scale(count)) => CallSummary::new("service scale", format!("{name} {count}")),
            Some(Act::Rollback(_)) => CallSummary::new("service rollback", name),
            Some(Act::Rollout(decision)) if *decision == i32::from(v1::RolloutDecision::Revert) => {
                CallSummary::new("service rollout revert", name)
            }
            Some(Act::Rollout(_)) => CallSummary::new("service rollout resume", name),
            Some(Act::RollbackTo(made)) => CallSummary::new("service rollback", format!("{name} to={made}")),
            Some(Act::SetImage(act)) => {
                CallSummary::new("service set-image", format!("{name} {}", act.image))
            }
            Some(Act::Autoscale(_)) => CallSummary::new("service scale", format!("{name} auto")),
            Some(Act::ClearFailures(_)) => CallSummary::new("service clear-failures", name),
            Some(Act::Switchover(act)) if act.to.is_empty() => CallSummary::new("service switchover", name),
            Some(Act::Switchover(act)) => {
                CallSummary::new("service switchover", format!("{name} node={}", act.to))
            }
            Some(Act::Promote(act)) => {
                let loss = if act.accept_loss { " accept-loss" } else { "" };
                CallSummary::new("service promote", format!("{name} node={}{loss}", act.node))
            }
            Some(Act::Reinit(act)) => CallSummary::new("service reinit", format!("{name} node={}", act.node)),
            Some(Act::Upgrade(act)) => {
                let detail = match &act.request {
                    Some(v1::upgrade_act::Request::Start(start)) if start.check_only => " check",
                    Some(v1::upgrade_act::Request::RollBack(false)) => " rollback",
                    Some(v1::upgrade_act::Request::RollBack(true)) => " rollback accept-loss",
                    Some(v1::upgrade_act::Request::Finish(_)) => " finish",
                    Some(v1::upgrade_act::Request::Start(_)) | None => "",
                };
                CallSummary::new("service upgrade", format!("{name}{detail}"))
            }
            Some(Act::PauseFailover(true)) => CallSummary::new("service pause-failover", name),
            Some(Act::PauseFailover(false)) => CallSummary::new("service resume-failover", name),
            None => CallSummary::new("service", name),
        })
    }
}

impl Summarize for v1::ActOnNodeRequest {
    fn summary(&self) -> Option<CallSummary> {
        use v1::act_on_node_request::Act;
        let name = self.node.clone();
        let switch = |on: bool| if on { "on" } else { "off" };
        Some(match self.act.as_ref() {
            Some(Act::Cordon(true)) => CallSummary::new("node cordon", name),
            Some(Act::Cordon(false)) => CallSummary::new("node uncordon", name),
            Some(Act::Maintenance(on)) => {
                CallSummary::new("node maintenance", format!("{name} {}", switch(*on)))
            }
            Some(Act::Label(label)) => CallSummary::new("node label", format!("{name} {}", label.key)),
            Some(Act::Remove(_)) => CallSummary::new("node remove", name),
            Some(Act::Undrain(_)) => CallSummary::new("undrain", name),
            None => CallSummary::new("node", name),
        })
    }
}

fn instance(service: &str, index: Option<u64>, task: &str) -> String {
    let index = index.map(|index| format!("/{index}")).unwrap_or_default();
    let task = if task.is_empty() { String::new() } else { format!(" task={task}") };
    format!("{service}{index}{task}")
}

fn exec_target(order: &v1::ExecOrder) -> String {
    let program = order.command.first().map_or("", String::as_str);
    let place = if order.on_host { " --on-host" } else { "" };
    format!("{}{place} {program}", instance(&order.service, order.index, &order.task))
}

fn slot_and_task(request: &v1::GetSecretsRequest) -> String {
    let slot = request.slot.clone().unwrap_or_default();
    format!("{}/{} {}", slot.service, slot.index, request.task)
}

fn holder(request: &v1::RevokeCertificatesRequest) -> String {
    use v1::revoke_certificates_request::Holder;
    match request.holder.as_ref() {
        Some(Holder::Node(name)) => format!("node {name}"),
        Some(Holder::User(name)) => format!("user {name}"),
        None => String::new(),
    }
}

fn rotation(request: &v1::RotateAuthorityRequest) -> &'static str {
    match (request.finish, request.force) {
        (false, _) => "",
        (true, false) => "finish",
        (true, true) => "finish force",
    }
}

fn movement(request: &v1::MoveRequest) -> String {
    let index = request.index.map(|index| format!("/{index}")).unwrap_or_default();
    let to = if request.to.is_empty() { String::new() } else { format!(" to={}", request.to) };
    format!("{}{index}{to}", request.service)
}

#[cfg(test)]
mod tests {
    use super::*;

    macro_rules! summary_of {
    ($message:ident { $($field:ident: $value:expr),* }) => {{
        let mut message = v1::$message::default();
        $(message.$field = $value.into();)*
        message.summary().map(|it| format!("{}: {}", it.verb, it.target)).unwrap_or_default()
    }};
}

    #[test]
    fn summary_has_the_subcommand_and_target_of_the_request() {
        use v1::RolloutDecision::{Resume, Revert};
        use v1::act_on_node_request::Act::Cordon;
        use v1::act_on_service_request::Act::Rollout;
        use v1::revoke_certificates_request::Holder::User;
        let db = v1::ServiceSpec { name: "db".into(), ..Default::default() };
        let slot = v1::SlotId { service: "db".into(), index: 1 };
        for (actual, words) in [
            (summary_of!(ApplyRequest { services: [db], if_revision: 7 }), "service apply: db if-revision=7"),
            (summary_of!(DrainRequest { node: "n1" }), "drain: n1"),
            (summary_of!(RebalanceRequest { dry_run: false }), "rebalance: "),
            (summary_of!(RebalanceRequest { dry_run: true }), ""),
            (summary_of!(ActOnServiceRequest { act: Rollout(Revert.into()) }), "service rollout revert: "),
            (summary_of!(ActOnServiceRequest { act: Rollout(Resume.into()) }), "service rollout resume: "),
            (summary_of!(ActOnNodeRequest { node: "n1", act: Cordon(false) }), "node uncordon: n1"),
            (summary_of!(GetSecretsRequest { slot: slot, task: "main" }), "secret read: db/1 main"),
            (summary_of!(RevokeCertificatesRequest { holder: User("ops".into()) }), "cert revoke: user ops"),
            (
                summary_of!(RotateAuthorityRequest { finish: true, force: true }),
                "cert rotate-ca: finish force",
            ),
            (summary_of!(MoveRequest { service: "db", index: 1, to: "n2" }), "move: db/1 to=n2"),
        ] {
            assert_eq!(actual, words);
        }
    }
}
