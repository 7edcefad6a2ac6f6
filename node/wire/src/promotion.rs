//! Converts the commands and the stored state of promotable services.

use std::time::Duration;

use muster_core::command::Command;
use muster_core::id::{BootId, Generation, NodeId, ServiceName, SessionId};
use muster_core::promotion::FormerRole;
use muster_core::promotion::{
    Activity, Data, DiskMark, DrainExemption, Election, ElectionCause, Fork, Member, Phase, Position,
    Primary, Quorum, ReplicaSet, Report,
};
use muster_core::state::replica_sets::PromotionCommand;
use muster_core::time::Timestamp;
use muster_proto::v1;
use v1::promotion_command::Change;
use v1::stored_replica_set::Phase as WirePhase;

use crate::error::{DecodeError, known, required, service_name, to_ms};

/// Defines both conversions between two enums whose variants have the same names.
macro_rules! same_variants {
    ($to:ident, $from:ident, $core:ident, $wire:ident, $($variant:ident)*) => {
        fn $to(value: $core) -> i32 {
            match value { $($core::$variant => v1::$wire::$variant.into()),* }
        }

        fn $from(value: i32) -> Result<$core, DecodeError> {
            Ok(match known::<v1::$wire>(value, stringify!($wire))? { $(v1::$wire::$variant => $core::$variant),* })
        }
    };
}

pub(crate) use same_variants;

mod failback;
mod slots;
mod upgrade;

same_variants!(data_to_proto, data_from_proto, Data, ReplicaData, Unknown Empty Partial Present Foreign);
same_variants!(activity_to_proto, activity_from_proto, Activity, ReplicaActivity, Starting Detached Copying Connecting Streaming Promoting Primary);
same_variants!(cause_to_proto, cause_from_proto, ElectionCause, ElectionCause, Bootstrap Failover Switchover Restart);

pub(crate) fn command_to_proto(service: &ServiceName, command: &PromotionCommand) -> v1::PromotionCommand {
    let change = match *command {
        PromotionCommand::Report { node, member, generation, ref report } => {
            Change::Report(v1::ReportReplica {
                node: node.0,
                member,
                generation: generation.0,
                report: Some(report_to_proto(report)),
            })
        }
        PromotionCommand::PrimaryExited { node, timeline, guard_boot } => {
            Change::PrimaryExited(v1::PrimaryExited { node: node.0, timeline, guard_boot: guard_boot.0 })
        }
        PromotionCommand::Advance => Change::Advance(true),
        PromotionCommand::Switchover { to } => Change::SwitchoverTo(to.map_or(0, |node| node.0)),
        PromotionCommand::Promote { node, accept_loss } => {
            Change::Promote(v1::PromoteReplica { node: node.0, accept_loss })
        }
        PromotionCommand::Reinit { node } => Change::Reinit(node.0),
        PromotionCommand::PauseFailover(is_paused) => Change::PauseFailover(is_paused),
        PromotionCommand::Upgrade(ref request) => {
            Change::Upgrade(Box::new(upgrade::request_to_proto(request)))
        }
    };
    v1::PromotionCommand { service: service.to_string(), change: Some(change) }
}

pub(crate) fn command_from_proto(wire: v1::PromotionCommand) -> Result<Command, DecodeError> {
    let command = match wire.change.ok_or(DecodeError::UnknownCommand)? {
        Change::Report(sent) => PromotionCommand::Report {
            node: NodeId(sent.node),
            member: sent.member,
            generation: Generation(sent.generation),
            report: Box::new(report_from_proto(required(sent.report, "promotion.report")?)?),
        },
        Change::PrimaryExited(exit) => PromotionCommand::PrimaryExited {
            node: NodeId(exit.node),
            timeline: exit.timeline,
            guard_boot: BootId(exit.guard_boot),
        },
        Change::Advance(_) => PromotionCommand::Advance,
        Change::SwitchoverTo(node) => {
            PromotionCommand::Switchover { to: (node != 0).then_some(NodeId(node)) }
        }
        Change::Promote(promote) => {
            PromotionCommand::Promote { node: NodeId(promote.node), accept_loss: promote.accept_loss }
        }
        Change::Reinit(node) => PromotionCommand::Reinit { node: NodeId(node) },
        Change::PauseFailover(is_paused) => PromotionCommand::PauseFailover(is_paused),
        Change::Upgrade(request) => PromotionCommand::Upgrade(upgrade::request_from_proto(*request)?),
    };
    Ok(Command::Promotion { service: service_name(&wire.service, "promotion.service")?, command })
}

fn position_to_proto(Position { timeline, offset }: Position) -> v1::ReplicaPosition {
    v1::ReplicaPosition { timeline, offset }
}

fn position_from_proto(v1::ReplicaPosition { timeline, offset }: v1::ReplicaPosition) -> Position {
    Position { timeline, offset }
}

fn report_to_proto(report: &Report) -> v1::ReplicaReport {
    v1::ReplicaReport {
        run: report.run,
        copy: report.copy,
        data: data_to_proto(report.data),
        activity: activity_to_proto(report.activity),
        timeline: report.timeline,
        position: report.position.map(position_to_proto),
        barrier: report.barrier.map_or(0, |(number, _)| number),
        barrier_position: report.barrier.map(|(_, position)| position_to_proto(position)),
        is_source: report.is_source,
        declared_roles: report
            .declared_roles
            .as_ref()
            .map(|names| v1::ReplicaRoles { names: names.iter().cloned().collect() }),
        former_role: report
            .former_role
            .map(|role| v1::ReplicaFormerRole { timeline: role.timeline, was_primary: role.was_primary }),
        lists_standbys: report.standbys.is_some(),
        standby_lags: report.standbys.clone().unwrap_or_default(),
        standby_lag_seconds: report.time_lags.clone(),
        last_commit_ms: report.last_commit.map(|at| at.0),
        archive: report.archive.as_ref().map(crate::repository::archive_to_proto).map(Box::new),
        log_bound_election: report.log_bound.map_or(0, |(election, _)| election),
        log_bound: report.log_bound.map(|(_, position)| position_to_proto(position)),
        reinit: report.reinit,
        unverified: report.is_unverified,
        next_member: report.next_member,
        disk_mark_copy: report.disk_mark.map_or(0, |mark| mark.copy),
        disk_mark_count: report.disk_mark.map_or(0, |mark| mark.count),
        delayed_since_ms: report.delayed_since.map(|since| since.0),
        pending_restart: report.pending_restart.clone(),
        message: report.message.clone(),
        problem: report.problem.clone(),
        slots: report.slots.as_ref().map(|it| Box::new(slots::report_to_proto(it))),
        upgrade: report.upgrade.as_deref().map(|report| Box::new(upgrade::report_to_proto(report))),
    }
}

fn report_from_proto(report: v1::ReplicaReport) -> Result<Report, DecodeError> {
    Ok(Report {
        declared_roles: report.declared_roles.map(|roles| roles.names.into_iter().collect()),
        former_role: report
            .former_role
            .map(|role| FormerRole { timeline: role.timeline, was_primary: role.was_primary }),
        run: report.run,
        copy: report.copy,
        data: data_from_proto(report.data)?,
        activity: activity_from_proto(report.activity)?,
        timeline: report.timeline,
        position: report.position.map(position_from_proto),
        barrier: report.barrier_position.map(|position| (report.barrier, position_from_proto(position))),
        is_source: report.is_source,
        standbys: report.lists_standbys.then_some(report.standby_lags),
        time_lags: report.standby_lag_seconds,
        last_commit: report.last_commit_ms.map(Timestamp),
        archive: report.archive.map(|archive| crate::repository::archive_from_proto(*archive)),
        log_bound: report
            .log_bound
            .map(|position| (report.log_bound_election, position_from_proto(position))),
        reinit: report.reinit,
        is_unverified: report.unverified,
        next_member: report.next_member,
        disk_mark: Some(DiskMark { copy: report.disk_mark_copy, count: report.disk_mark_count })
            .filter(|mark| mark.count > 0),
        delayed_since: report.delayed_since_ms.map(Timestamp),
        pending_restart: report.pending_restart,
        message: report.message,
        problem: report.problem,
        slots: report.slots.map(|it| slots::report_from_proto(*it)),
        upgrade: report
            .upgrade
            .map(|report| upgrade::report_from_proto(*report).map(Box::new))
            .transpose()?,
    })
}

fn quorum_to_proto(quorum: &Quorum) -> v1::StoredQuorum {
    v1::StoredQuorum { members: quorum.members.iter().copied().collect(), confirmed_by: quorum.confirmed_by }
}

fn quorum_from_proto(quorum: v1::StoredQuorum) -> Quorum {
    Quorum { members: quorum.members.into_iter().collect(), confirmed_by: quorum.confirmed_by }
}

fn member_to_proto(member: &Member) -> v1::StoredReplica {
    v1::StoredReplica {
        node: member.node.map(|node| node.0),
        retiring: member.is_retiring,
        report: Some(report_to_proto(&member.report)),
        generation: member.generation.0,
        reported_ms: member.reported.0,
        synced_copy: member.synced.map(|(copy, _)| copy),
        synced_run: member.synced.map_or(0, |(_, run)| run),
        down_since_ms: member.down_since.map(|since| since.0),
        read_only_delay_ms: member.read_only.map(to_ms),
        reinit: member.reinit,
        needed_since_ms: match member.drain_exemption {
            DrainExemption::Pending(since) => Some(since.0),
            DrainExemption::None | DrainExemption::Granted => None,
        },
        exempt_from_drain: member.drain_exemption == DrainExemption::Granted,
    }
}

fn member_from_proto(member: v1::StoredReplica) -> Result<Member, DecodeError> {
    Ok(Member {
        node: member.node.map(NodeId),
        is_retiring: member.retiring,
        report: report_from_proto(required(member.report, "replica.report")?)?,
        generation: Generation(member.generation),
        reported: Timestamp(member.reported_ms),
        synced: member.synced_copy.map(|copy| (copy, member.synced_run)),
        down_since: member.down_since_ms.map(Timestamp),
        read_only: member.read_only_delay_ms.map(Duration::from_millis),
        reinit: member.reinit,
        drain_exemption: match member.needed_since_ms {
            _ if member.exempt_from_drain => DrainExemption::Granted,
            Some(since) => DrainExemption::Pending(Timestamp(since)),
            None => DrainExemption::None,
        },
    })
}

fn phase_to_proto(phase: &Phase) -> WirePhase {
    match phase {
        Phase::Electing(election) => WirePhase::Electing(v1::StoredElection {
            cause: cause_to_proto(election.cause),
            since_ms: election.since.0,
            requested: election.requested,
            decidable_since_ms: election.decidable_since.map(|since| since.0),
            last_position: election.last_position.map(position_to_proto),
            unfit: election.unfit.iter().copied().collect(),
        }),
        Phase::Serving(primary) => WirePhase::Serving(v1::StoredPrimary {
            member: primary.member,
            run: primary.run,
            generation: primary.generation.0,
            token: primary.token.map(|token| token.0),
            session: primary.session.0,
            since_ms: primary.since.0,
            open: primary.is_open,
            fork_confirmed: primary.is_fork_confirmed,
            stopping: primary.is_stopping,
            barrier: primary.barrier,
            switchover_to: primary.switchover.map(|(to, _)| to),
            switchover_since_ms: primary.switchover.map_or(0, |(_, since)| since.0),
        }),
    }
}

fn phase_from_proto(phase: WirePhase) -> Result<Phase, DecodeError> {
    Ok(match phase {
        WirePhase::Electing(election) => Phase::Electing(Election {
            cause: cause_from_proto(election.cause)?,
            since: Timestamp(election.since_ms),
            requested: election.requested,
            decidable_since: election.decidable_since_ms.map(Timestamp),
            last_position: election.last_position.map(position_from_proto),
            unfit: election.unfit.into_iter().collect(),
        }),
        WirePhase::Serving(primary) => Phase::Serving(Primary {
            member: primary.member,
            run: primary.run,
            generation: Generation(primary.generation),
            token: primary.token.map(Generation),
            session: SessionId(primary.session),
            since: Timestamp(primary.since_ms),
            is_open: primary.open,
            is_fork_confirmed: primary.fork_confirmed,
            is_stopping: primary.stopping,
            barrier: primary.barrier,
            switchover: primary.switchover_to.map(|to| (to, Timestamp(primary.switchover_since_ms))),
        }),
    })
}

pub(crate) fn set_to_proto(service: &ServiceName, set: &ReplicaSet) -> v1::StoredReplicaSet {
    let fork = |fork: &Fork| v1::StoredFork {
        timeline: fork.timeline,
        parent: Some(position_to_proto(fork.parent)),
    };
    v1::StoredReplicaSet {
        service: service.to_string(),
        id: set.id.clone(),
        members: set.members.iter().map(|(id, member)| (*id, member_to_proto(member))).collect(),
        next_member: set.next_member,
        quorum: Some(quorum_to_proto(&set.quorum)),
        next_quorum: set.next_quorum.as_ref().map(quorum_to_proto),
        timeline: set.timeline,
        forks: set.forks.iter().map(fork).collect(),
        seed: set.seed,
        last_primary: set.last_primary,
        phase: Some(phase_to_proto(&set.phase)),
        paused: set.is_paused,
        stale_nodes: set.stale_nodes.iter().map(|node| node.0).collect(),
        slots: slots::record_to_proto(&set.slots),
        failback: failback::to_proto(&set.failback),
        space_switchover_ms: set.space_switchover.map(|at| at.0),
        accepted_loss: set.accepted_loss,
        upgrade: set.upgrade.as_deref().map(|stored| Box::new(upgrade::to_proto(service, stored))),
    }
}

pub(crate) fn set_from_proto(set: v1::StoredReplicaSet) -> Result<(ServiceName, ReplicaSet), DecodeError> {
    let fork = |fork: v1::StoredFork| Fork {
        timeline: fork.timeline,
        parent: position_from_proto(fork.parent.unwrap_or_default()),
    };
    let members = set.members.into_iter().map(|(id, member)| Ok((id, member_from_proto(member)?)));
    let read = ReplicaSet {
        id: set.id,
        members: members.collect::<Result<_, DecodeError>>()?,
        next_member: set.next_member,
        quorum: quorum_from_proto(required(set.quorum, "replica_set.quorum")?),
        next_quorum: set.next_quorum.map(quorum_from_proto),
        timeline: set.timeline,
        forks: set.forks.into_iter().map(fork).collect(),
        seed: set.seed,
        last_primary: set.last_primary,
        phase: phase_from_proto(required(set.phase, "replica_set.phase")?)?,
        is_paused: set.paused,
        stale_nodes: set.stale_nodes.into_iter().map(NodeId).collect(),
        slots: set.slots.map(slots::record_from_proto).unwrap_or_default(),
        failback: set.failback.map(failback::from_proto).unwrap_or_default(),
        space_switchover: set.space_switchover_ms.map(Timestamp),
        accepted_loss: set.accepted_loss,
        upgrade: set.upgrade.map(|stored| upgrade::from_proto(*stored).map(Box::new)).transpose()?,
    };
    Ok((service_name(&set.service, "replica_set.service")?, read))
}
