//! Decides which commands another agent may forward to the leader.
//!
//! An agent may send commands about its own node: its session, reports and description. It may forward the commands of its
//! callers only if it may be a member of Raft, because members hold the CA key and are trusted anyway. The leader's own
//! commands are never accepted from another agent.

use muster_core::audit::Actor;
use muster_core::command::{Command, NewCertificate};
use muster_core::data::DataCommand;
use muster_core::id::NodeId;
use muster_core::repository::RepositoryCommand;
use muster_core::state::State;
use muster_core::state::fence::FenceCommand;
use muster_core::state::hook::HookCommand;
use muster_core::state::ingress::IngressCommand;
use muster_core::state::job::JobCommand;
use muster_core::state::pause::LeaseCommand;
use muster_core::state::replica_sets::PromotionCommand;
use muster_core::state::scaling::ScalingCommand;
use muster_core::volume::VolumeCommand;

use crate::ops::{CallContext, Operations};
use muster_auth::admission::may_be_member;
use muster_auth::api_error::ApiError;

/// The party on whose behalf a command is sent.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Origin {
    /// This node itself.
    Node(NodeId),
    /// A user, or a joining host.
    Caller,
    /// The leader.
    Leader,
}

#[expect(clippy::too_many_lines, reason = "one arm for each command")]
fn origin(command: &Command) -> Origin {
    match command {
        Command::DescribeNode { node, .. } => Origin::Node(*node),
        Command::VoterUp { voter, .. } => Origin::Node(*voter),
        Command::OpenSession(open) => Origin::Node(open.node),
        Command::NotePaths { node, .. } | Command::ReportHost { node, .. } => Origin::Node(*node),
        Command::Stopped(stopped) => Origin::Node(stopped.node),
        Command::ClaimRepaired(repair) => Origin::Node(repair.node),
        Command::Observe(seen) => Origin::Node(seen.node),
        Command::HoldSecretKey { node, .. } | Command::FilesChanged { node, .. } => Origin::Node(*node),
        Command::RecordCalls(calls) => Origin::Node(calls.node),
        Command::Fence(FenceCommand::ReportWatchdog { node, .. })
        | Command::Lease(
            LeaseCommand::NoteRestart { node, .. } | LeaseCommand::NoteSuspension { node, .. },
        ) => Origin::Node(*node),
        Command::Hook(HookCommand::Progress { .. })
        | Command::Scaling { command: ScalingCommand::Set { .. }, .. }
        | Command::Job { command: JobCommand::Fire(_), .. } => Origin::Leader,
        Command::Scaling { .. } | Command::Job { .. } => Origin::Caller,
        // The wrapper must not let a node propose a command that it could not propose alone.
        Command::IfUnchanged { command, .. } if origin(command) == Origin::Leader => Origin::Leader,
        Command::IfUnchanged { .. } | Command::Bearer(_) | Command::Hook(_) => Origin::Caller,
        Command::Promotion { command, .. } => origin_of_promotion(command),
        Command::Ingress(
            IngressCommand::Configure(_) | IngressCommand::Renew(_) | IngressCommand::Request(_),
        ) => Origin::Caller,
        // A former leader forwards the result of its order. As a member, it could also replace a secret or the ACME directory.
        Command::Ingress(IngressCommand::FailOrder { .. } | IngressCommand::FinishRequest { .. })
        | Command::PutIngressSecret(_) => Origin::Caller,
        Command::Ingress(_) => Origin::Leader,
        Command::Repository(command) => origin_of_repository(command),
        Command::Volume(command) => origin_of_volume(command),
        Command::Data(DataCommand::NoteDeclaredPaths { node, .. } | DataCommand::Deleted { node, .. }) => {
            Origin::Node(*node)
        }
        Command::Data(DataCommand::Delete(_)) => Origin::Caller,
        // A Raft member also requests certificates on behalf of other nodes.
        Command::IssueCertificate(NewCertificate::Node { .. } | NewCertificate::User { .. })
        | Command::AddNode(_)
        | Command::RemoveNode { .. }
        | Command::ChangeNode { .. }
        | Command::PutServices { .. }
        | Command::KeepServices { .. }
        | Command::RemoveService { .. }
        | Command::SetServiceWanted { .. }
        | Command::RestartService { .. }
        | Command::ScaleService { .. }
        | Command::RollbackService { .. }
        | Command::DecideRollout { .. }
        | Command::RollbackTo { .. }
        | Command::Image { .. }
        | Command::AnnotateService { .. }
        | Command::MoveInstance { .. }
        | Command::ClearFailures { .. }
        | Command::CreateToken(_)
        | Command::RevokeToken { .. }
        | Command::SetTiming(_)
        | Command::AddAuthority(_)
        | Command::RetireAuthority { .. }
        | Command::RevokeCertificates(_)
        | Command::PutUser { .. }
        | Command::RemoveUser { .. }
        | Command::OfferSecretKey { .. }
        | Command::PutSecret(_)
        | Command::RemoveSecret { .. }
        | Command::Voting(_)
        | Command::Lease(
            LeaseCommand::Pause { .. } | LeaseCommand::Resume { .. } | LeaseCommand::CancelDeferral(_),
        )
        | Command::Backup(_)
        | Command::Restore(_)
        | Command::Drill(_)
        | Command::Fence(
            FenceCommand::PutDevice(_) | FenceCommand::RemoveDevice(_) | FenceCommand::Begin { .. },
        ) => Origin::Caller,
        Command::Bootstrap(_)
        | Command::CloseSession(_)
        | Command::Fenced { .. }
        | Command::Reopen { .. }
        | Command::NoteAgent { .. }
        | Command::CorrectClock { .. }
        | Command::RaiseFeatures { .. }
        | Command::ForceRaise { .. }
        | Command::Lease(
            LeaseCommand::Retime(_)
            | LeaseCommand::Settle(_)
            | LeaseCommand::AwaitHosts(_)
            | LeaseCommand::DeferClose { .. }
            | LeaseCommand::NoteContact { .. },
        )
        | Command::Fence(FenceCommand::Finish { .. } | FenceCommand::WatchdogExpired(_))
        | Command::ApplyPlan(_) => Origin::Leader,
    }
}

fn origin_of_repository(command: &RepositoryCommand) -> Origin {
    match command {
        RepositoryCommand::Report { node, .. } => Origin::Node(*node),
        RepositoryCommand::StateSaved(_)
        | RepositoryCommand::Failed(_)
        | RepositoryCommand::Deleted { .. }
        | RepositoryCommand::Advance => Origin::Leader,
        RepositoryCommand::Enable { .. }
        | RepositoryCommand::Disable
        | RepositoryCommand::DismissGap(_)
        | RepositoryCommand::Restore { .. } => Origin::Caller,
    }
}

fn origin_of_volume(command: &VolumeCommand) -> Origin {
    match command {
        VolumeCommand::ReportPool { node, .. } => Origin::Node(*node),
        VolumeCommand::Host { copy, .. } => Origin::Node(copy.node),
        VolumeCommand::Operator { .. } => Origin::Caller,
    }
}

fn origin_of_promotion(command: &PromotionCommand) -> Origin {
    match command {
        PromotionCommand::Report { node, .. } | PromotionCommand::PrimaryExited { node, .. } => {
            Origin::Node(*node)
        }
        PromotionCommand::Advance => Origin::Leader,
        PromotionCommand::Switchover { .. }
        | PromotionCommand::Promote { .. }
        | PromotionCommand::Reinit { .. }
        | PromotionCommand::Upgrade(_)
        | PromotionCommand::PauseFailover(_) => Origin::Caller,
    }
}

impl Operations {
    /// Checks that a node may forward this command. For the node's own commands, returns the actor to record.
    pub(super) fn check_proposal(
        &self,
        context: &CallContext,
        command: &Command,
    ) -> Result<Option<Actor>, ApiError> {
        let state = self.state();
        let sender = context.node()?;
        let about = |subject: String| ApiError::SpeaksForAnother { caller: state.name_of(sender), subject };
        if matches!(command.unconditional(), Command::Data(_)) {
            state.require_upgraded()?;
        }
        match origin(command) {
            Origin::Node(node) if node == sender => Ok(Some(Actor::agent(&state.name_of(sender)))),
            Origin::Node(node) => Err(about(format!("node {}", state.name_of(node)))),
            Origin::Caller if may_be_member(&state, sender) => Ok(None),
            Origin::Caller => Err(about("its callers".to_owned())),
            Origin::Leader => Err(about("the leader".to_owned())),
        }
    }
}

/// Whether a command only repeats information that the state already has. A node with a stale state would fill the log with such
/// commands.
pub(super) fn is_redundant(state: &State, command: &Command) -> bool {
    match command {
        Command::DescribeNode { node, description } => {
            state.nodes.get(node).is_some_and(|known| known.description == *description)
        }
        Command::ReportHost { node, report } => {
            state.nodes.get(node).is_some_and(|known| known.report == *report)
        }
        Command::VoterUp { voter, boot, .. } => {
            state.nodes.get(voter).is_some_and(|known| known.boot == Some(*boot))
        }
        Command::NotePaths { session, missing, looked, .. } => {
            state.sessions.get(session).is_some_and(|s| s.missing == *missing && s.looked >= *looked)
        }
        _ => false,
    }
}

#[cfg(test)]
mod tests {
    use muster_core::id::{Reopens, SessionId};
    use muster_core::plan::Plan;

    use super::*;

    #[test]
    fn proposal_is_redundant_if_the_state_already_reflects_it() {
        use muster_core::command::NodeDescription;
        use muster_core::id::BootId;
        use muster_core::time::Timestamp;
        let here = NodeDescription { addresses: vec!["10.0.0.1:1".into()], ..NodeDescription::default() };
        let mut state = muster_fixtures::founded(Timestamp(0), here.clone());
        let (node, boot) = (NodeId(1), BootId(7));
        let describe = |node, description| Command::DescribeNode { node, description };
        assert!(is_redundant(&state, &describe(node, here.clone())));
        assert!(!is_redundant(&state, &describe(NodeId(2), here)), "nobody knows that node");
        assert!(!is_redundant(&state, &describe(node, NodeDescription::default())));
        let up = Command::VoterUp { voter: node, boot, replaces: None };
        assert!(!is_redundant(&state, &up));
        muster_fixtures::write(&mut state, Timestamp(0), up.clone());
        assert!(is_redundant(&state, &up));
    }

    #[test]
    fn repeated_or_stale_report_of_missing_paths_is_redundant() {
        use muster_core::command::{NodeDescription, OpenSession, SessionKey};
        use muster_core::id::{BootId, Revision};
        use muster_core::spec::{Enforcement, HostPath};
        use muster_core::state::features;
        use muster_core::time::Timestamp;
        let here = NodeDescription { features: (1, features::HIGHEST), ..NodeDescription::default() };
        let mut state = muster_fixtures::founded(Timestamp(0), here);
        let node = NodeId(1);
        let (guard_boot, key, enforcement) = (BootId(1), SessionKey([0; 32]), Enforcement::Kernel);
        let open = OpenSession { node, guard_boot, key, inventory: Vec::new(), enforcement };
        let opened = muster_fixtures::write(&mut state, Timestamp(0), Command::OpenSession(open));
        let note = |paths: &[&str], looked| {
            let missing = paths.iter().map(|path| HostPath::Exists((*path).to_owned())).collect();
            Command::NotePaths { node, session: SessionId(opened.0), missing, looked: Revision(looked) }
        };
        assert!(!is_redundant(&state, &note(&["/data"], 5)));
        muster_fixtures::write(&mut state, Timestamp(0), note(&["/data"], 5));
        assert!(is_redundant(&state, &note(&["/data"], 5)));
        assert!(is_redundant(&state, &note(&["/data"], 4)), "from a copy of the state that is old");
        assert!(!is_redundant(&state, &note(&["/data"], 6)));
        assert!(!is_redundant(&state, &note(&[], 5)));
    }

    #[test]
    fn command_origin_is_its_node_the_caller_or_the_leader() {
        let up = Command::VoterUp { voter: NodeId(7), boot: muster_core::id::BootId(1), replaces: None };
        assert_eq!(origin(&up), Origin::Node(NodeId(7)));
        assert_eq!(origin(&Command::RevokeToken { id: String::new() }), Origin::Caller);
        let plan = Plan { base: muster_core::id::Revision(1), actions: Vec::new() };
        for command in [
            Command::ApplyPlan(plan.clone()),
            Command::Fenced { session: SessionId(1), plan, last_heartbeat: None },
            Command::Reopen { session: SessionId(1), to: Reopens(1) },
        ] {
            assert_eq!(origin(&command), Origin::Leader);
        }
    }
}
