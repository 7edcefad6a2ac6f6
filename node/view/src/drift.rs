//! Drift: the ways in which operations other than `apply` have made a service differ from its file.

use muster_proto::v1 as pb;
use schemars::JsonSchema;
use serde::Serialize;

use crate::change::Change;
use crate::rollout;
use crate::state::{HasState, RolloutState, ServiceState};

/// A difference between a service and its file that an operation other than `apply` has caused.
#[derive(Debug, Serialize, JsonSchema)]
pub struct Drift {
    /// Service name.
    pub service: String,
    /// stopped, scaled, rolled-back, rollout-paused, autoscaling-paused or failover-paused.
    pub kind: String,
    /// Whether applying the file would undo it.
    pub undone_by_apply: bool,
    /// The difference, and the command that undoes it if `apply` does not.
    pub message: String,
}

/// Returns the drift of a service whose file has these `changes`. If there are any, `view` must list the kept versions.
pub fn of(view: &pb::ServiceView, changes: &[Change]) -> Vec<Drift> {
    let Some(status) = &view.status else { return Vec::new() };
    let name = &status.name;
    let change_of = |key: &str| changes.iter().find(|change| change.key == key);
    let undone_by = |command: String| format!("'musterctl service {command}' does");
    let mut found = Vec::new();
    let mut add = |kind: &str, remedy: Option<String>, text: &str| {
        let message = match &remedy {
            Some(remedy) => format!("{text}; apply does not undo this, {remedy}"),
            None => format!("{text}; apply undoes this"),
        };
        found.push(Drift {
            service: name.clone(),
            kind: kind.to_owned(),
            undone_by_apply: remedy.is_none(),
            message,
        });
    };
    if status.state() == ServiceState::Stopped {
        add("stopped", Some(undone_by(format!("start {name}"))), "the service was stopped");
    }
    // A rollback restores the revision of an older version. Scaling changes the current version in place.
    if view.made > 0 && status.revision > view.made && !changes.is_empty() {
        if view.kept.iter().any(|kept| kept.made > view.made) {
            add("rolled-back", None, &format!("the service was rolled back to revision {}", view.made));
        } else if let Some(count) = change_of("count").and_then(|change| change.before.as_ref())
            && status.autoscaling.is_none()
        {
            add("scaled", None, &format!("the service was scaled to {count}"));
        }
    }
    let is_paused = status.rollout_status.as_ref().is_some_and(|it| it.state() == RolloutState::Paused);
    if is_paused && changes.is_empty() {
        add("rollout-paused", Some(format!("so {}", rollout::remedy(name))), "the rollout is paused");
    }
    if status.autoscaling.as_ref().is_some_and(|it| it.paused) {
        // `scale.max` is required, so only a file without autoscaling lacks it.
        let ends_autoscaling = change_of("scale.max").is_some_and(|change| change.after.is_none());
        let remedy = (!ends_autoscaling).then(|| undone_by(format!("scale {name} --auto")));
        add("autoscaling-paused", remedy, "autoscaling was paused by a manual scale");
    }
    if status.replication.as_ref().is_some_and(|it| it.failover_paused) {
        add(
            "failover-paused",
            Some(undone_by(format!("resume-failover {name}"))),
            "automatic failover is paused",
        );
    }
    found
}

#[cfg(test)]
mod tests {
    use super::*;

    fn kinds(status: pb::ServiceStatus, kept: u64, changed: &[&str]) -> Vec<String> {
        let kept = vec![pb::KeptDeclaration { made: kept, ..Default::default() }];
        let view = pb::ServiceView { status: Some(status), made: 10, kept, ..Default::default() };
        let change = |key: &&str| Change { key: (*key).to_owned(), before: Some(5.into()), after: None };
        let changes: Vec<Change> = changed.iter().map(change).collect();
        of(&view, &changes).iter().map(|it| format!("{} {}", it.kind, it.undone_by_apply)).collect()
    }

    #[test]
    fn drift_distinguishes_file_changes_from_scaling_and_rollbacks() {
        let at = |revision| pb::ServiceStatus { revision, ..Default::default() };
        assert!(kinds(at(10), 4, &["count"]).is_empty());
        assert_eq!(kinds(at(20), 4, &["count"]), ["scaled true"]);
        assert!(kinds(at(20), 4, &["priority"]).is_empty());
        assert_eq!(kinds(at(20), 15, &["count"]), ["rolled-back true"]);
        assert!(kinds(at(20), 15, &[]).is_empty());
    }

    #[test]
    fn apply_ends_no_pause_unless_it_ends_autoscaling() {
        let status = pb::ServiceStatus {
            autoscaling: Some(pb::AutoscalingStatus { paused: true, ..Default::default() }),
            replication: Some(pb::ReplicationStatus { failover_paused: true, ..Default::default() }),
            rollout_status: Some(pb::RolloutStatus { state: "paused".into(), ..Default::default() }),
            ..Default::default()
        };
        let all = ["rollout-paused false", "autoscaling-paused false", "failover-paused false"];
        assert_eq!(kinds(status.clone(), 4, &[]), all);
        assert_eq!(kinds(status, 4, &["scale.max"]), ["autoscaling-paused true", "failover-paused false"]);
    }
}
