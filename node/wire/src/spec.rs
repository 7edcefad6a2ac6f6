//! Converts service specs.

pub(crate) mod claim;
mod container;
mod exec;
mod ocf;
pub(crate) mod port;
mod replication;
mod sandbox;
mod shorthand;
pub(crate) mod task;
mod unit;
mod vip;

use std::time::Duration;

use muster_core::spec::backup::BackupPolicy;
use muster_core::spec::selector::{Requirement, Test};
use muster_core::spec::{
    Confirmations, Failback, Mode, OnQuorumLoss, OnUpdateFailure, PlacementSpec, Preference, Replication,
    RestartPolicy, ServiceSpec, UpdatePolicy, WhenAlone,
};
use muster_proto::v1;

use crate::error::{DecodeError, known, node_name, required, service_name, service_names, to_ms};
use crate::job::{job_spec_from_proto, job_spec_to_proto};
use crate::node::{resources_from_proto, resources_to_proto};
use crate::scaling::{scale_from_proto, scale_to_proto};
use crate::session::{enforcement_from_proto, enforcement_to_proto};
use port::{named_port_from_proto, named_port_to_proto};
use task::{task_from_proto, task_to_proto};

/// Encodes a service spec. Times have millisecond resolution.
#[must_use]
pub fn spec_to_proto(spec: &ServiceSpec) -> v1::ServiceSpec {
    v1::ServiceSpec {
        name: spec.name.as_str().to_owned(),
        labels: spec.labels.clone(),
        mode: Some(mode_to_proto(spec.mode)),
        pinned: spec.pinned,
        min_ready: spec.min_ready,
        priority: spec.priority,
        stop_timeout_ms: to_ms(spec.stop_timeout),
        continue_on_quorum_loss: spec.on_quorum_loss == OnQuorumLoss::Continue,
        enforcement: enforcement_to_proto(spec.enforcement).into(),
        replace_after_ms: to_ms(spec.replace_after),
        failback_auto: spec.failback == Failback::Auto,
        rto_ms: spec.rto.map(to_ms),
        rpo_ms: spec.rpo.map(to_ms),
        backup: (spec.backup != BackupPolicy::default()).then(|| v1::BackupPolicySpec {
            disabled: spec.backup.is_disabled,
            schedule: spec.backup.schedule.clone(),
            keep_ms: spec.backup.keep.map(to_ms),
        }),
        suspend_for_ms: spec.suspend_for.map(to_ms),
        placement: Some(placement_to_proto(&spec.placement)),
        resources: Some(resources_to_proto(spec.resources)),
        restart: Some(restart_to_proto(&spec.restart)),
        tasks: spec.tasks.iter().map(task_to_proto).collect(),
        fenced_by_operator: spec.fenced_by_operator,
        fence: spec.fence.map(|fence| crate::fence::kind_to_proto(fence).into()),
        update: (spec.update != UpdatePolicy::default()).then(|| update_to_proto(spec.update)),
        ports: spec.ports.iter().map(|port| u32::from(*port)).collect(),
        named_ports: spec.named_ports.iter().map(named_port_to_proto).collect(),
        scale: spec.scale.as_ref().map(scale_to_proto),
        job: spec.job.as_ref().map(job_spec_to_proto),
        read_only_standbys: spec
            .read_only_standbys
            .iter()
            .map(|(node, delay)| (node.to_string(), to_ms(*delay)))
            .collect(),
        volumes: spec.volumes.iter().map(crate::volume::spec_to_proto).collect(),
    }
}

/// Decodes a service spec without validating it: `apply` and [`muster_core::spec::validate::check`] do that. A missing placement
/// or resources field means no requirements.
///
/// # Errors
/// [`DecodeError`] names the field; a mode, driver or check that this version does not know is a missing field.
pub fn spec_from_proto(spec: v1::ServiceSpec) -> Result<ServiceSpec, DecodeError> {
    Ok(ServiceSpec {
        name: service_name(&spec.name, "service.name")?,
        labels: spec.labels,
        mode: mode_from_proto(required(spec.mode, "service.mode")?),
        pinned: spec.pinned,
        min_ready: spec.min_ready,
        priority: spec.priority,
        stop_timeout: Duration::from_millis(spec.stop_timeout_ms),
        on_quorum_loss: if spec.continue_on_quorum_loss {
            OnQuorumLoss::Continue
        } else {
            OnQuorumLoss::Stop
        },
        enforcement: enforcement_from_proto(spec.enforcement)?,
        fenced_by_operator: spec.fenced_by_operator,
        fence: spec.fence.map(crate::fence::kind_from_proto).transpose()?,
        replace_after: Duration::from_millis(spec.replace_after_ms),
        failback: if spec.failback_auto { Failback::Auto } else { Failback::Manual },
        rto: spec.rto_ms.map(Duration::from_millis),
        rpo: spec.rpo_ms.map(Duration::from_millis),
        backup: spec.backup.map_or_else(BackupPolicy::default, |it| BackupPolicy {
            is_disabled: it.disabled,
            schedule: it.schedule,
            keep: it.keep_ms.map(Duration::from_millis),
        }),
        suspend_for: spec.suspend_for_ms.map(Duration::from_millis),
        placement: placement_from_proto(spec.placement.unwrap_or_default())?,
        resources: spec.resources.as_ref().map(resources_from_proto).unwrap_or_default(),
        restart: restart_from_proto(&required(spec.restart, "service.restart")?),
        update: spec.update.map(update_from_proto).unwrap_or_default(),
        ports: spec.ports.into_iter().map(port).collect::<Result<_, _>>()?,
        named_ports: spec.named_ports.into_iter().map(named_port_from_proto).collect::<Result<_, _>>()?,
        scale: spec.scale.map(scale_from_proto).transpose()?,
        job: spec.job.map(job_spec_from_proto).transpose()?,
        read_only_standbys: spec
            .read_only_standbys
            .iter()
            .map(|(node, ms)| Ok((node_name(node, "service.read_only_standby")?, Duration::from_millis(*ms))))
            .collect::<Result<_, DecodeError>>()?,
        volumes: spec.volumes.iter().map(crate::volume::spec_from_proto).collect::<Result<_, _>>()?,
        tasks: spec.tasks.into_iter().map(task_from_proto).collect::<Result<_, _>>()?,
    })
}

fn mode_to_proto(mode: Mode) -> v1::service_spec::Mode {
    use v1::service_spec::Mode as Wire;
    match mode {
        Mode::Exclusive => Wire::Exclusive(v1::ExclusiveMode {}),
        Mode::Replicated { count } => Wire::Replicated(v1::ReplicatedMode { count }),
        Mode::Job => Wire::JobMode(v1::JobMode {}),
        Mode::Everywhere => Wire::Everywhere(v1::EverywhereMode {}),
        Mode::Promotable(replication) => Wire::Promotable(replication_to_proto(replication)),
    }
}

/// Older agents and clients read the effective `confirmed_by`, and a spec without that key keeps its earlier encoding.
fn replication_to_proto(replication: Replication) -> v1::PromotableMode {
    let confirmed_by = replication.confirmed_by();
    v1::PromotableMode {
        count: replication.count,
        grows: replication.grows,
        confirmed_by,
        confirmed_by_stated: replication.with_bare_number(confirmed_by) != replication,
        go_on_when_alone: replication.when_alone == WhenAlone::GoOn,
        max_lag: replication.max_lag,
    }
}

fn replication_from_proto(mode: v1::PromotableMode) -> Replication {
    let stated = Replication {
        count: mode.count,
        grows: mode.grows,
        confirmations: Confirmations::Stated(mode.confirmed_by),
        when_alone: if mode.go_on_when_alone { WhenAlone::GoOn } else { WhenAlone::Wait },
        max_lag: mode.max_lag,
    };
    if mode.confirmed_by_stated { stated } else { stated.with_bare_number(mode.confirmed_by) }
}

fn mode_from_proto(mode: v1::service_spec::Mode) -> Mode {
    use v1::service_spec::Mode as Wire;
    match mode {
        Wire::Exclusive(v1::ExclusiveMode {}) => Mode::Exclusive,
        Wire::Replicated(v1::ReplicatedMode { count }) => Mode::Replicated { count },
        Wire::JobMode(v1::JobMode {}) => Mode::Job,
        Wire::Everywhere(v1::EverywhereMode {}) => Mode::Everywhere,
        Wire::Promotable(mode) => Mode::Promotable(replication_from_proto(mode)),
    }
}

fn restart_to_proto(restart: &RestartPolicy) -> v1::RestartPolicy {
    v1::RestartPolicy {
        attempts: restart.attempts,
        window_ms: to_ms(restart.window),
        backoff_min_ms: to_ms(restart.backoff_min),
        backoff_max_ms: to_ms(restart.backoff_max),
    }
}

fn restart_from_proto(restart: &v1::RestartPolicy) -> RestartPolicy {
    RestartPolicy {
        attempts: restart.attempts,
        window: Duration::from_millis(restart.window_ms),
        backoff_min: Duration::from_millis(restart.backoff_min_ms),
        backoff_max: Duration::from_millis(restart.backoff_max_ms),
    }
}

fn update_to_proto(update: UpdatePolicy) -> v1::UpdatePolicy {
    v1::UpdatePolicy {
        max_parallel: update.max_parallel,
        min_healthy_ms: to_ms(update.min_healthy),
        revert_on_failure: update.on_failure == OnUpdateFailure::Revert,
        canary: update.canary,
        release_timeout_ms: update.release_timeout.map(to_ms),
    }
}

fn update_from_proto(update: v1::UpdatePolicy) -> UpdatePolicy {
    UpdatePolicy {
        max_parallel: update.max_parallel,
        min_healthy: Duration::from_millis(update.min_healthy_ms),
        on_failure: if update.revert_on_failure { OnUpdateFailure::Revert } else { OnUpdateFailure::Pause },
        canary: update.canary,
        release_timeout: update.release_timeout_ms.map(Duration::from_millis),
    }
}

fn port(port: u32) -> Result<u16, DecodeError> {
    u16::try_from(port)
        .map_err(|_| DecodeError::UnknownValue { field: "service.ports", value: i64::from(port) })
}

fn placement_to_proto(placement: &PlacementSpec) -> v1::PlacementSpec {
    let names =
        |names: &[muster_core::id::ServiceName]| names.iter().map(|n| n.as_str().to_owned()).collect();
    v1::PlacementSpec {
        require: placement.require.iter().map(requirement_to_proto).collect(),
        prefer: placement
            .prefer
            .iter()
            .map(|p| v1::Preference { label: Some(requirement_to_proto(&p.label)), weight: p.weight })
            .collect(),
        spread: placement.spread.clone(),
        max_per_node: placement.max_per_node,
        only_primary: placement.only_primary,
        portable_data: placement.portable_data.clone(),
        with: names(&placement.with),
        apart: names(&placement.apart),
        after: names(&placement.after),
    }
}

fn placement_from_proto(placement: v1::PlacementSpec) -> Result<PlacementSpec, DecodeError> {
    let preference = |p: v1::Preference| {
        let label = requirement_from_proto(required(p.label, "placement.prefer.label")?)?;
        Ok(Preference { label, weight: p.weight })
    };
    Ok(PlacementSpec {
        require: placement.require.into_iter().map(requirement_from_proto).collect::<Result<_, _>>()?,
        prefer: placement.prefer.into_iter().map(preference).collect::<Result<_, DecodeError>>()?,
        spread: placement.spread,
        max_per_node: placement.max_per_node,
        only_primary: placement.only_primary,
        portable_data: placement.portable_data,
        with: service_names(&placement.with, "placement.with")?,
        apart: service_names(&placement.apart, "placement.apart")?,
        after: service_names(&placement.after, "placement.after")?,
    })
}

fn requirement_to_proto(requirement: &Requirement) -> v1::Requirement {
    use v1::requirement::Test as Wire;
    let (test, values) = match &requirement.test {
        Test::In(values) => (Wire::In, values.clone()),
        Test::NotIn(values) => (Wire::NotIn, values.clone()),
        Test::Has => (Wire::Has, Vec::new()),
        Test::HasNot => (Wire::HasNot, Vec::new()),
    };
    v1::Requirement { label: requirement.label.clone(), test: test.into(), values }
}

fn requirement_from_proto(requirement: v1::Requirement) -> Result<Requirement, DecodeError> {
    use v1::requirement::Test as Wire;
    let test = match known::<Wire>(requirement.test, "requirement.test")? {
        Wire::In => Test::In(requirement.values),
        Wire::NotIn => Test::NotIn(requirement.values),
        Wire::Has => Test::Has,
        Wire::HasNot => Test::HasNot,
    };
    Ok(Requirement { label: requirement.label, test })
}
