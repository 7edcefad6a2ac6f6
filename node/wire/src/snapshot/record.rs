//! Converts one record of each table, in both directions.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use muster_core::id::{BootId, Generation, NodeId, Reopens, Revision, SessionId, SlotId};
use muster_core::state::client::ClientRecord;
use muster_core::state::crash_loop::Crashes;
use muster_core::state::node::{Drain, Lost, LostCause, Node};
use muster_core::state::pinning::Pinning;
use muster_core::state::reboot::{Reboot, RebootStage};
use muster_core::state::release::ReleaseWait;
use muster_core::state::service::{Former, Halt, Progress, Service};
use muster_core::state::session::{Contact, DeferredClose, Session, Suspension};
use muster_core::state::slot::{Failure, Observed, Phase, Placement, Slot};
use muster_core::state::trial::{Evidence, FailedInstance};
use muster_core::time::Timestamp;
use muster_proto::v1;

use super::SessionKeys;
use crate::error::{DecodeError, known, node_name, required, service_name, to_ms};
use crate::node::{
    description_from_proto, description_to_proto, drain_options_from_proto, drain_options_to_proto,
    role_from_proto, role_to_proto, timing_from_proto, timing_to_proto,
};
use crate::plan::{target_from_proto, target_to_proto};
use crate::promotion::same_variants;
use crate::reply::{stored_from_proto, stored_to_proto};
use crate::session::{enforcement_from_proto, enforcement_to_proto, key_from_bytes, key_to_bytes};
use crate::slot::{instance_state_from_proto, instance_state_to_proto, slot_from_proto, slot_to_proto};
use crate::spec::task::Paths;
use crate::spec::{spec_from_proto, spec_to_proto};
use crate::trust::{certificates_from_proto, certificates_to_proto};

pub(super) fn node_to_proto(node: &Node, modified: Option<&Revision>) -> v1::StoredNode {
    v1::StoredNode {
        id: node.id.0,
        name: node.name.as_str().to_owned(),
        role: role_to_proto(node.role).into(),
        description: Some(description_to_proto(&node.description)),
        labels: node.labels.iter().map(|(k, v)| (k.clone(), v.clone())).collect(),
        cordoned: node.cordoned,
        maintenance: node.maintenance,
        drain: node.drain.map(|drain| v1::StoredDrain {
            since_ms: drain.since.0,
            wish: Some(drain_options_to_proto(drain.options)),
        }),
        reboot: node.reboot.map(reboot_to_proto),
        session: node.session.map(|id| id.0),
        lost: node.lost.map(lost_to_proto),
        boot: node.boot.map(|boot| boot.0),
        joined_ms: node.joined.0,
        report: crate::host_report::to_proto(&node.report),
        certificates: Some(certificates_to_proto(node.certificates)),
        touched: modified.map_or(0, |at| at.0),
    }
}

pub(super) fn node_from_proto(node: v1::StoredNode) -> Result<Node, DecodeError> {
    let drain = |drain: v1::StoredDrain| {
        let options = drain_options_from_proto(required(drain.wish, "node.drain.wish")?);
        Ok(Drain { since: Timestamp(drain.since_ms), options })
    };
    Ok(Node {
        id: NodeId(node.id),
        name: node_name(&node.name, "node.name")?,
        role: role_from_proto(node.role)?,
        description: description_from_proto(required(node.description, "node.description")?),
        labels: node.labels.into_iter().collect(),
        cordoned: node.cordoned,
        maintenance: node.maintenance,
        drain: node.drain.map(drain).transpose()?,
        reboot: node.reboot.map(reboot_from_proto).transpose()?,
        session: node.session.map(SessionId),
        lost: node.lost.map(lost_from_proto).transpose()?,
        boot: node.boot.map(BootId),
        joined: Timestamp(node.joined_ms),
        report: crate::host_report::from_proto(node.report)?,
        certificates: certificates_from_proto(node.certificates),
    })
}

fn reboot_to_proto(reboot: Reboot) -> v1::StoredReboot {
    use v1::stored_reboot::Stage;
    let stage = match reboot.stage {
        RebootStage::Waiting => Stage::Waiting,
        RebootStage::Rebooting => Stage::Rebooting,
        RebootStage::Returned => Stage::Returned,
    };
    let guard_boot = reboot.guard_boot.map(|boot| boot.0);
    v1::StoredReboot { stage: stage.into(), since_ms: reboot.since.0, guard_boot }
}

fn reboot_from_proto(reboot: v1::StoredReboot) -> Result<Reboot, DecodeError> {
    use v1::stored_reboot::Stage;
    let stage = match known::<Stage>(reboot.stage, "node.reboot.stage")? {
        Stage::Waiting => RebootStage::Waiting,
        Stage::Rebooting => RebootStage::Rebooting,
        Stage::Returned => RebootStage::Returned,
    };
    Ok(Reboot { stage, since: Timestamp(reboot.since_ms), guard_boot: reboot.guard_boot.map(BootId) })
}

fn lost_to_proto(lost: Lost) -> v1::StoredLost {
    use v1::stored_lost::Cause;
    let cause = match lost.cause {
        LostCause::Joining => Cause::Joining,
        LostCause::Silent => Cause::Silent,
        LostCause::Fenced => Cause::Fenced,
        LostCause::PoweredOff => Cause::PoweredOff,
    };
    v1::StoredLost { since_ms: lost.since.0, cause: cause.into() }
}

fn lost_from_proto(lost: v1::StoredLost) -> Result<Lost, DecodeError> {
    use v1::stored_lost::Cause;
    let cause = match known::<Cause>(lost.cause, "node.lost.cause")? {
        Cause::Joining => LostCause::Joining,
        Cause::Silent => LostCause::Silent,
        Cause::Fenced => LostCause::Fenced,
        Cause::PoweredOff => LostCause::PoweredOff,
    };
    Ok(Lost { since: Timestamp(lost.since_ms), cause })
}

pub(super) fn session_to_proto(session: &Session, keys: SessionKeys) -> v1::StoredSession {
    let missing = Paths::from(&session.missing);
    v1::StoredSession {
        id: session.id.0,
        node: session.node.0,
        guard_boot: session.guard_boot.0,
        key: match keys {
            SessionKeys::Include => key_to_bytes(session.key),
            SessionKeys::Redact => Bytes::new(),
        },
        timing: Some(timing_to_proto(&session.timing)),
        terms: session.terms.map(crate::lease::terms_to_proto),
        watchdog: session.watchdog.as_ref().map(crate::fence::watchdog_to_proto),
        enforcement: enforcement_to_proto(session.enforcement).into(),
        reopens: session.reopens.0,
        opened_ms: session.opened.0,
        overdue: session.contact != Contact::Heard,
        restarted: session.contact == Contact::Restarted,
        agent_gone_since_ms: session.agent_gone.map(|since| since.0),
        missing_paths: missing.exist,
        missing_mounts: missing.mounted,
        missing_units: missing.units,
        systemd_units: missing.free_units,
        looked: session.looked.0,
        agent_deaf: session.agent_not_replicating,
        missing_images: missing.images,
        unusable_vips: missing.vips,
        timed_out_paths: missing.timed_out,
        deferred_close: session
            .deferred_close
            .map(|it| v1::StoredDeferredClose { since_ms: it.since.0, cancelled: it.is_cancelled }),
        last_suspension: session
            .last_suspension
            .map(|last| v1::StoredSuspension { ended_ms: last.ended.0, duration_ms: last.duration_ms }),
    }
}

pub(super) fn session_from_proto(session: v1::StoredSession) -> Result<Session, DecodeError> {
    Ok(Session {
        id: SessionId(session.id),
        node: NodeId(session.node),
        guard_boot: BootId(session.guard_boot),
        key: key_from_bytes(&session.key, "session.key")?,
        timing: timing_from_proto(&required(session.timing, "session.timing")?),
        terms: session.terms.map(crate::lease::terms_from_proto),
        watchdog: session.watchdog.map(crate::fence::watchdog_from_proto),
        enforcement: enforcement_from_proto(session.enforcement)?,
        reopens: Reopens(session.reopens),
        opened: Timestamp(session.opened_ms),
        contact: match (session.overdue, session.restarted) {
            (false, _) => Contact::Heard,
            (true, false) => Contact::Overdue,
            (true, true) => Contact::Restarted,
        },
        agent_gone: session.agent_gone_since_ms.map(Timestamp),
        missing: Paths {
            exist: session.missing_paths,
            mounted: session.missing_mounts,
            units: session.missing_units,
            free_units: session.systemd_units,
            images: session.missing_images,
            vips: session.unusable_vips,
            timed_out: session.timed_out_paths,
        }
        .into(),
        looked: Revision(session.looked),
        agent_not_replicating: session.agent_deaf,
        deferred_close: session
            .deferred_close
            .map(|it| DeferredClose { since: Timestamp(it.since_ms), is_cancelled: it.cancelled }),
        last_suspension: session
            .last_suspension
            .map(|last| Suspension { ended: Timestamp(last.ended_ms), duration_ms: last.duration_ms }),
    })
}

pub(super) fn service_to_proto(service: &Service, modified: Option<&Revision>) -> v1::StoredService {
    v1::StoredService {
        spec: Some(spec_to_proto(&service.spec)),
        pins: service.pins.clone().into_iter().collect(),
        resolved: service.resolved.map(|revision| revision.0),
        declared: service.declared.0,
        rollout: service.rollout.0,
        wanted: service.wanted,
        removing: service.removing,
        scaling_paused: service.is_scaling_paused,
        job: service.job.as_deref().map(crate::job::job_to_proto),
        pinned_nodes: service
            .pinning
            .nodes
            .iter()
            .map(|(index, node)| (*index, node.map_or(0, |node| node.0)))
            .collect(),
        pinned_formed: service.pinning.is_formed,
        made: service.made.0,
        former: service.former.iter().map(|former| spec_to_proto(&former.spec)).collect(),
        former_marks: marks_to_proto(&service.former),
        annotations: service.annotations.iter().map(|(k, v)| (k.clone(), v.as_ref().to_owned())).collect(),
        created_ms: service.created.0,
        rollout_state: progress_to_proto(&service.progress),
        touched: modified.map_or(0, |at| at.0),
    }
}

same_variants!(evidence_to_proto, evidence_from_proto, Evidence, RolloutEvidence, Absent Awaited Settled);

fn progress_to_proto(progress: &Progress) -> Option<v1::StoredRollout> {
    use v1::stored_rollout::Halt as Wire;
    (*progress != Progress::default()).then(|| v1::StoredRollout {
        leaves: progress.leaves.map(|revision| revision.0),
        halt: progress.halt.as_ref().map(|halt| match halt {
            Halt::Paused(why) => Wire::Paused(why.as_ref().to_owned()),
            Halt::Reverted(why) => Wire::Reverted(why.as_ref().to_owned()),
        }),
        approved: progress.approved,
        awaits_images: progress.awaits_images,
        release: progress.release.as_ref().map(|wait| v1::StoredReleaseWait {
            since: wait.since.0,
            services: wait.services.iter().map(ToString::to_string).collect(),
            updates: wait.updates.iter().map(ToString::to_string).collect(),
            run: wait.run.map(|run| run.0),
        }),
        fallback: progress.fallback.map(|revision| revision.0),
        evidence: evidence_to_proto(progress.evidence),
        began_ms: progress.began.map(|at| at.0),
        failed: progress.failed.map(|failed| v1::StoredFailedInstance {
            index: failed.index,
            node: failed.node.0,
            placed_ms: failed.placed.0,
        }),
    })
}

fn release_wait_from_proto(wait: &v1::StoredReleaseWait) -> Result<ReleaseWait, DecodeError> {
    let services = wait.services.iter().map(|name| service_name(name, "rollout.release.services"));
    let updates = wait.updates.iter().map(|name| service_name(name, "rollout.release.updates"));
    Ok(ReleaseWait {
        updates: updates.collect::<Result<_, _>>()?,
        since: Revision(wait.since),
        services: services.collect::<Result<_, _>>()?,
        run: wait.run.map(Revision),
    })
}

fn progress_from_proto(rollout: v1::StoredRollout) -> Result<Progress, DecodeError> {
    use v1::stored_rollout::Halt as Wire;
    Ok(Progress {
        leaves: rollout.leaves.map(Revision),
        halt: rollout.halt.map(|halt| match halt {
            Wire::Paused(why) => Halt::Paused(why.into()),
            Wire::Reverted(why) => Halt::Reverted(why.into()),
        }),
        approved: rollout.approved,
        awaits_images: rollout.awaits_images,
        fallback: rollout.fallback.map(Revision),
        release: rollout.release.as_ref().map(release_wait_from_proto).transpose()?,
        evidence: evidence_from_proto(rollout.evidence)?,
        began: rollout.began_ms.map(Timestamp),
        failed: rollout.failed.map(|failed| FailedInstance {
            index: failed.index,
            node: NodeId(failed.node),
            placed: Timestamp(failed.placed_ms),
        }),
    })
}

/// Empty if no version is marked, so that the snapshot equals that of agents that do not know marks.
fn marks_to_proto(former: &[Former]) -> Vec<v1::FormerMark> {
    let mark = |former: &Former| v1::FormerMark {
        made: former.made.0,
        left: former.left,
        pins: former.pins.clone().into_iter().collect(),
    };
    let is_marked = former.iter().any(|former| former.made.0 > 0 || former.left || !former.pins.is_empty());
    if is_marked { former.iter().map(mark).collect() } else { Vec::new() }
}

pub(super) fn service_from_proto(service: v1::StoredService) -> Result<Service, DecodeError> {
    let mut marks = service.former_marks.into_iter();
    let mut former = |spec| {
        let mark = marks.next().unwrap_or_default();
        let spec = spec_from_proto(spec).map(Arc::new)?;
        Ok(Former { spec, pins: mark.pins.into_iter().collect(), made: Revision(mark.made), left: mark.left })
    };
    Ok(Service {
        spec: Arc::new(spec_from_proto(required(service.spec, "service.spec")?)?),
        pins: service.pins.into_iter().collect(),
        resolved: service.resolved.map(Revision),
        declared: Revision(service.declared),
        rollout: Revision(service.rollout),
        progress: service.rollout_state.map(progress_from_proto).transpose()?.unwrap_or_default(),
        wanted: service.wanted,
        removing: service.removing,
        is_scaling_paused: service.scaling_paused,
        job: service.job.map(crate::job::job_from_proto).transpose()?,
        pinning: Pinning {
            nodes: service
                .pinned_nodes
                .into_iter()
                .map(|(index, node)| (index, (node > 0).then_some(NodeId(node))))
                .collect(),
            is_formed: service.pinned_formed,
        },
        made: Revision(service.made),
        former: service.former.into_iter().map(&mut former).collect::<Result<_, DecodeError>>()?,
        annotations: service.annotations.into_iter().map(|(k, v)| (k, Arc::from(v))).collect(),
        created: Timestamp(service.created_ms),
    })
}

pub(super) fn slot_record_to_proto(id: &SlotId, slot: &Slot) -> v1::StoredSlot {
    let failure = |f: &Failure| v1::StoredFailure {
        node: f.node.0,
        at_ms: f.at.0,
        message: f.message.clone(),
        resolved: f.is_resolved,
        restarts: f.restarts,
    };
    let crashes = |crashes: &Crashes| v1::StoredCrashes {
        count: crashes.count,
        is_loop: crashes.is_loop,
        node: crashes.node.0,
        message: crashes.message.clone(),
        longest_run_ms: to_ms(crashes.longest_run),
        up_since_ms: crashes.up_since.map(|stamp| stamp.0),
    };
    v1::StoredSlot {
        slot: Some(slot_to_proto(id)),
        placements: slot.placements.iter().map(placement_to_proto).collect(),
        failures: slot.failures.iter().map(failure).collect(),
        wish: slot.requested_node.map(|node| node.0),
        vacant_since_ms: slot.vacant_since.map(|stamp| stamp.0),
        crashes: slot.crashes.as_deref().map(crashes),
    }
}

pub(super) fn slot_record_from_proto(slot: v1::StoredSlot) -> Result<(SlotId, Slot), DecodeError> {
    let id = slot_from_proto(slot.slot, "slot.slot")?;
    let failure = |f: v1::StoredFailure| Failure {
        node: NodeId(f.node),
        at: Timestamp(f.at_ms),
        message: f.message,
        is_resolved: f.resolved,
        restarts: f.restarts,
    };
    let crashes = |crashes: v1::StoredCrashes| Crashes {
        count: crashes.count,
        is_loop: crashes.is_loop,
        node: NodeId(crashes.node),
        message: crashes.message,
        longest_run: Duration::from_millis(crashes.longest_run_ms),
        up_since: crashes.up_since_ms.map(Timestamp),
    };
    let slot = Slot {
        placements: slot.placements.into_iter().map(placement_from_proto).collect::<Result<_, _>>()?,
        failures: slot.failures.into_iter().map(failure).collect(),
        requested_node: slot.wish.map(NodeId),
        vacant_since: slot.vacant_since_ms.map(Timestamp),
        crashes: slot.crashes.map(crashes).map(Box::new),
    };
    Ok((id, slot))
}

fn placement_to_proto(placement: &Placement) -> v1::StoredPlacement {
    use v1::stored_placement::Phase as Wire;
    let phase = match placement.phase {
        Phase::Active => Wire::Active(v1::Active {}),
        Phase::Revoking { target, since } => {
            Wire::Revoking(v1::Revoking { target: target.map(target_to_proto), since_ms: since.0 })
        }
        Phase::Orphaned { since } => Wire::AdriftSinceMs(since.0),
    };
    v1::StoredPlacement {
        node: placement.node.0,
        session: placement.session.map(|id| id.0),
        generation: placement.generation.0,
        phase: Some(phase),
        state: instance_state_to_proto(placement.observed.state).into(),
        state_since_ms: placement.observed.since.0,
        restarts: placement.observed.restarts,
        message: placement.observed.message.clone(),
        reason: placement.reason.clone(),
        since_ms: placement.since.0,
        on_trial: placement.on_trial,
        made: placement.made.0,
        ports: placement.ports.iter().map(|(name, number)| (name.clone(), u32::from(*number))).collect(),
        extra: placement.is_extra,
        update: placement.update.as_deref().map(crate::slot::task_update_to_proto),
    }
}

fn placement_from_proto(placement: v1::StoredPlacement) -> Result<Placement, DecodeError> {
    use v1::stored_placement::Phase as Wire;
    let phase = match required(placement.phase, "placement.phase")? {
        Wire::Active(v1::Active {}) => Phase::Active,
        Wire::Revoking(revoking) => Phase::Revoking {
            target: revoking.target.map(target_from_proto),
            since: Timestamp(revoking.since_ms),
        },
        Wire::AdriftSinceMs(since) => Phase::Orphaned { since: Timestamp(since) },
    };
    Ok(Placement {
        node: NodeId(placement.node),
        session: placement.session.map(SessionId),
        generation: Generation(placement.generation),
        phase,
        observed: Observed {
            state: instance_state_from_proto(placement.state)?,
            since: Timestamp(placement.state_since_ms),
            restarts: placement.restarts,
            message: placement.message,
        },
        reason: placement.reason,
        since: Timestamp(placement.since_ms),
        on_trial: placement.on_trial,
        made: Revision(placement.made),
        ports: crate::spec::port::assigned_ports_from_proto(placement.ports)?,
        is_extra: placement.extra,
        update: placement.update.as_ref().map(crate::slot::task_update_from_proto).transpose()?,
    })
}

pub(super) fn client_to_proto(client: u64, record: &ClientRecord) -> v1::StoredClient {
    let reply = Some(stored_to_proto(&record.reply));
    v1::StoredClient { client, seq: record.seq, at: record.at.0, reply }
}

pub(super) fn client_from_proto(client: v1::StoredClient) -> Result<(u64, ClientRecord), DecodeError> {
    let reply = stored_from_proto(required(client.reply, "client.reply")?)?;
    Ok((client.client, ClientRecord { seq: client.seq, at: Revision(client.at), reply }))
}
