//! Feature levels. Each release has one, and the state has the *active level* ([`State::features`]).
//!
//! The leader raises the active level once every node's agent supports the new one. After that, older agents cannot join. Only
//! `apply` knows the rules of older levels (`rules.rs`). All other code assumes at least [`PREVIOUS`], and tests
//! [`State::is_upgrading`] before it proposes what the previous release does not know.

use std::collections::BTreeSet;

use super::State;
use super::rules::Rules;
use crate::command::Command;
use crate::id::NodeId;
use crate::refusal::Refusal;

/// The lowest level whose log this version can apply.
pub const LOWEST: u32 = 1;
/// The level of the previous release, with which this one can share a cluster.
pub const PREVIOUS: u32 = Rules::V0_6.level();
/// The version of the previous release.
pub const PREVIOUS_RELEASE: &str = "0.6.0";
/// The level of this release. `deploy/packages/build-deb` reads this line.
pub const HIGHEST: u32 = 20;

const _: () = assert!(HIGHEST == Rules::V0_7.level());

impl State {
    /// Whether agents of the previous release may still be in the cluster.
    #[must_use]
    pub fn is_upgrading(&self) -> bool {
        self.features < HIGHEST
    }

    /// Whether a release before the previous one has left this state. Until its level is raised, an agent only replicates, votes
    /// and registers.
    #[must_use]
    pub fn awaits_raise(&self) -> bool {
        self.cluster.is_some() && self.features < PREVIOUS
    }

    /// Checks that the level of this release is active.
    ///
    /// # Errors
    /// [`Refusal::AgentTooOld`] names an agent to upgrade; [`Refusal::LevelNotActive`] if the leader is about to raise it.
    pub fn require_upgraded(&self) -> Result<(), Refusal> {
        self.require_level(HIGHEST)
    }

    pub(super) fn require_level(&self, level: u32) -> Result<(), Refusal> {
        if self.features >= level {
            return Ok(());
        }
        self.check_supported(level)?;
        Err(Refusal::LevelNotActive(level))
    }

    /// The command that activates the level of this release, if it is due. `responding` has the nodes that the leader reaches,
    /// once it has had time to find them.
    ///
    /// A lost node delays an upgrade from the previous release, because the cluster works meanwhile. It must not delay the start
    /// from an older state, with which nothing runs.
    #[must_use]
    pub fn due_raise(&self, responding: Option<&BTreeSet<NodeId>>) -> Option<Command> {
        if self.cluster.is_none() || !self.is_upgrading() {
            return None;
        }
        if self.check_supported(HIGHEST).is_ok() {
            return Some(Command::RaiseFeatures { to: HIGHEST });
        }

        let is_upgraded =
            |id: &NodeId| self.nodes.get(id).is_some_and(|node| node.description.features.1 >= HIGHEST);
        let has_majority =
            |voters: &BTreeSet<NodeId>| 2 * voters.iter().filter(|id| is_upgraded(id)).count() > voters.len();
        let is_due = self.awaits_raise()
            && responding?.iter().all(is_upgraded)
            && self.membership.configs.iter().all(has_majority);
        is_due.then_some(Command::ForceRaise { to: HIGHEST })
    }
}
