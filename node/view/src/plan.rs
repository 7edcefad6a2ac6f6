//! Plans: the result of plan, simulate, explain, drain, rebalance and check.

use muster_proto::v1 as pb;
use schemars::JsonSchema;
use serde::Serialize;

use crate::change::Change;
use crate::drift::Drift;
use crate::some;
use crate::state::PlanAction;

/// `service plan`, `simulate`, `drain`, `rebalance`.
#[derive(Debug, Default, Serialize, JsonSchema)]
pub struct Plan {
    /// One entry for each affected instance.
    pub items: Vec<Item>,
    /// A one-sentence summary.
    pub summary: String,
    /// The revision from which the plan was computed.
    pub revision: u64,
    /// Whether anything would change or needs attention.
    pub changes: bool,
    /// Settings that would be accepted but are probably mistakes.
    pub warnings: Vec<String>,
    /// The part of the result that was omitted because of a time or size limit; null if the result is complete.
    pub incomplete: Option<String>,
    /// The effects of operations other than `apply` on the planned services; only from `service plan`.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub drift: Vec<Drift>,
}

/// The planned action for one instance.
#[derive(Debug, Default, Serialize, JsonSchema)]
pub struct Item {
    /// Service name.
    pub service: Option<String>,
    /// SERVICE/INDEX.
    pub instance: Option<String>,
    /// The current node.
    pub node: Option<String>,
    /// The target node.
    pub to: Option<String>,
    /// keep, start, stop, move, restart, replace, unplaced, create, change, remove, switchover, failover; attention (check).
    pub action: PlanAction,
    /// The reason for the action.
    pub reason: Option<String>,
    /// The scheduler's verdict for each node.
    pub refusals: Vec<Refusal>,
    /// The differences in the files of a changed service; only from `service plan`.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub file_changes: Vec<Change>,
    /// The differences in all other keys of a changed service; only from `service plan`.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub key_changes: Vec<Change>,
    /// Both kinds of differences as the lines of a diff, shortened if they are long; only from `service plan`.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub diff: Vec<String>,
}

/// The scheduler's verdict on one node for one instance.
#[derive(Debug, Serialize, JsonSchema)]
pub struct Refusal {
    /// Node name.
    pub node: String,
    /// The reasons why the instance cannot run on the node; empty if it can.
    pub reasons: Vec<String>,
    /// Placement score; higher is better.
    pub score: i64,
    /// The components of the score.
    pub scores: Vec<String>,
    /// The same components as fields.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub factors: Vec<ScoreFactor>,
}

/// One component of a placement score.
#[derive(Debug, Serialize, JsonSchema)]
pub struct ScoreFactor {
    /// The points that it adds to the score; negative for a disadvantage.
    pub points: i64,
    /// The reason, such as `3 instances on the node`.
    pub reason: String,
}

impl From<pb::PlanReply> for Plan {
    fn from(wire: pb::PlanReply) -> Self {
        Self {
            items: wire.items.into_iter().map(Item::from).collect(),
            summary: wire.summary,
            revision: wire.revision,
            changes: wire.changes,
            warnings: Vec::new(),
            incomplete: some(&wire.incomplete),
            drift: Vec::new(),
        }
    }
}

impl From<pb::PlanItem> for Item {
    fn from(wire: pb::PlanItem) -> Self {
        let refusal = |r: pb::NodeRefusal| Refusal {
            node: r.node,
            reasons: r.reasons,
            score: r.score,
            scores: r.scores,
            factors: r
                .factors
                .into_iter()
                .map(|it| ScoreFactor { points: it.points, reason: it.reason })
                .collect(),
        };
        Self {
            service: some(&wire.service),
            instance: some(&wire.instance),
            node: some(&wire.node),
            to: some(&wire.to),
            action: wire.action.as_str().into(),
            reason: some(&wire.reason),
            refusals: wire.refusals.into_iter().map(refusal).collect(),
            ..Self::default()
        }
    }
}

impl Plan {
    /// Merges another plan into this one.
    pub fn add(&mut self, other: Self) {
        self.items.extend(other.items);
        let between = if self.summary.is_empty() || other.summary.is_empty() { "" } else { "; " };
        self.summary = format!("{}{between}{}", self.summary, other.summary);
        self.revision = self.revision.max(other.revision);
        self.changes |= other.changes;
        self.warnings.extend(other.warnings);
        self.drift.extend(other.drift);
        self.incomplete = self.incomplete.take().or(other.incomplete);
    }
}

impl Item {
    /// The removal of a service that is in none of the files.
    pub fn pruned(service: &str) -> Self {
        let reason = Some("not defined in any of the files".to_owned());
        Self { service: Some(service.to_owned()), action: PlanAction::Remove, reason, ..Self::default() }
    }
}
