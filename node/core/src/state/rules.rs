//! The rules under which each release has applied its log.
//!
//! A log entry must have the same effect on every replica and in every version. A new rule therefore applies only from the entry
//! that raises the [feature level](super::features). A cluster without a snapshot replays its log from the first entry, so the
//! old rules are part of the stored format, and are never deleted. Code outside this crate cannot ask for them.

use super::State;
use super::bearer::BearerCommand;
use super::replica_sets::PromotionCommand;
use crate::command::{Command, NodeChange};
use crate::refusal::Refusal;
use crate::repository::{RepositoryCommand, RestoreRequest};
use crate::state::pause::LeaseCommand;
use crate::volume::{OperatorCommand, VolumeCommand};

/// The rules that a release has added, with its feature level. The first release has level 0.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Rules {
    /// The second release of 0.1.0 (02e1ea7).
    V0_1B = 7,
    /// The part of 0.2.0 that its `muster recover` has activated in an older state.
    Recovered = 9,
    V0_2 = 13,
    V0_3 = 14,
    V0_4 = 15,
    V0_5 = 18,
    V0_6 = 19,
    /// This release.
    V0_7 = 20,
}

impl Rules {
    pub(crate) const fn level(self) -> u32 {
        self as u32
    }
}

impl State {
    /// Whether these rules apply to the next entry.
    pub(crate) fn has_rules(&self, rules: Rules) -> bool {
        self.features >= rules.level()
    }

    /// Refuses an entry that precedes these rules.
    pub(crate) fn require_rules(&self, rules: Rules) -> Result<(), Refusal> {
        self.require_level(rules.level())
    }
}

impl Command {
    /// The rules before which `apply` refuses this command. A log also has the commands that were refused.
    #[expect(
        clippy::wildcard_enum_match_arm,
        reason = "the other commands have never been refused for their age"
    )]
    pub(crate) fn first_rules(&self) -> Option<Rules> {
        match self {
            Self::Voting(_) => Some(Rules::Recovered),
            Self::Lease(LeaseCommand::NoteContact { .. } | LeaseCommand::NoteRestart { .. }) => {
                Some(Rules::V0_3)
            }
            Self::Lease(LeaseCommand::AwaitHosts(_)) => Some(Rules::V0_3),
            Self::Lease(LeaseCommand::NoteSuspension { .. }) => Some(Rules::V0_4),
            Self::Lease(LeaseCommand::DeferClose { .. } | LeaseCommand::CancelDeferral(_)) => {
                Some(Rules::V0_5)
            }
            Self::Lease(_) => Some(Rules::Recovered),
            Self::Backup(_) | Self::Restore(_) => Some(Rules::Recovered),
            Self::Repository(command) => match **command {
                RepositoryCommand::Restore { request: RestoreRequest::FinishAcceptingLoss, .. } => {
                    Some(Rules::V0_6)
                }
                _ => Some(Rules::V0_5),
            },
            Self::ChangeNode { change: NodeChange::DrainForReboot(_), .. } => Some(Rules::V0_5),
            Self::Drill(_) => Some(Rules::Recovered),
            Self::Fence(_) => Some(Rules::Recovered),
            Self::Promotion { command: PromotionCommand::Upgrade(_), .. } => Some(Rules::V0_3),
            Self::Promotion { .. } => Some(Rules::V0_2),
            Self::Bearer(BearerCommand::Create { grant, .. }) if grant.scope.is_some() => Some(Rules::V0_3),
            Self::Image { .. } => Some(Rules::V0_3),
            Self::Bearer(_) => Some(Rules::V0_2),
            Self::Hook(_) => Some(Rules::V0_2),
            Self::IfUnchanged { command, .. }
                if matches!(**command, Self::Image { .. } | Self::ChangeNode { .. }) =>
            {
                command.first_rules().or(Some(Rules::V0_2))
            }
            Self::IfUnchanged { .. } => Some(Rules::V0_2),
            Self::Scaling { .. } => Some(Rules::V0_2),
            Self::FilesChanged { .. } => Some(Rules::V0_2),
            Self::Job { .. } => Some(Rules::V0_2),
            Self::ClaimRepaired(_) => Some(Rules::V0_3),
            Self::PutUser { .. } => Some(Rules::V0_3),
            Self::Volume(VolumeCommand::Operator {
                command: OperatorCommand::Restore(..) | OperatorCommand::ForgetDifferences,
                ..
            }) => Some(Rules::V0_4),
            Self::Data(_) => Some(Rules::V0_7),
            Self::Volume(_) => Some(Rules::V0_3),
            Self::Ingress(command) if command.needs_level_15() => Some(Rules::V0_4),
            Self::Ingress(_) | Self::PutIngressSecret(_) => Some(Rules::V0_3),
            _ => None,
        }
    }
}
