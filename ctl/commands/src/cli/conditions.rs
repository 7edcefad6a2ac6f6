//! The flags `--dry-run` and `--if-revision` of the operations on services and nodes.

use clap::Args;

use super::Verb;
use super::node::NodeVerb;
use super::service::{RolloutVerb, ServiceVerb};

/// The conditions of an operation.
#[derive(Clone, Copy, Debug, Default, Args)]
pub struct ConditionArgs {
    /// Show the affected instances without changing anything
    #[arg(long)]
    pub dry_run: bool,
    /// Refuse if the object or the placement of its instances has changed after this revision
    #[arg(long, value_name = "REVISION")]
    pub if_revision: Option<u64>,
}

/// Arguments of an operation, with its conditions.
#[derive(Debug, Args)]
#[group(skip)]
pub struct Conditional<A: Args> {
    /// The operands.
    #[command(flatten)]
    pub args: A,
    /// The conditions.
    #[command(flatten)]
    pub conditions: ConditionArgs,
}

impl Verb {
    /// Returns the conditions that apply to the writes of this subcommand.
    #[must_use]
    pub fn conditions(&self) -> ConditionArgs {
        match self {
            Self::Service { verb } => of_service(verb),
            Self::Move(it) => it.conditions,
            Self::Failover(it) => it.conditions,
            Self::Switchover(it) => it.conditions,
            Self::Undrain(it)
            | Self::Cordon(it)
            | Self::Uncordon(it)
            | Self::Node { verb: NodeVerb::Cordon(it) | NodeVerb::Uncordon(it) } => it.conditions,
            Self::Node { verb: NodeVerb::Maintenance { conditions, .. } } => *conditions,
            // A dry run of a drain is part of its own request.
            Self::Drain(it) => ConditionArgs { dry_run: false, if_revision: it.if_revision },
            _ => ConditionArgs::default(),
        }
    }
}

fn of_service(verb: &ServiceVerb) -> ConditionArgs {
    match verb {
        ServiceVerb::Start(it)
        | ServiceVerb::Stop(it)
        | ServiceVerb::Restart(it)
        | ServiceVerb::Rollback { which: it, .. }
        | ServiceVerb::Rollout { verb: RolloutVerb::Resume(it) | RolloutVerb::Revert(it) } => it.conditions,
        ServiceVerb::Scale { conditions, .. } => *conditions,
        ServiceVerb::SetImage(it) => it.conditions,
        ServiceVerb::Remove(it) => it.conditions,
        ServiceVerb::Switchover(it) => it.conditions,
        ServiceVerb::Promote(it) => it.conditions,
        ServiceVerb::Reinit(it) => it.conditions,
        ServiceVerb::Upgrade(it) => it.conditions,
        ServiceVerb::PauseFailover(it) | ServiceVerb::ResumeFailover(it) => it.conditions,
        _ => ConditionArgs::default(),
    }
}
