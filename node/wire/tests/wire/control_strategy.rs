//! Arbitrary commands and state tables of feature level 9: voters, pauses, backups, recovery, drills and fencing.

use std::collections::BTreeSet;
use std::sync::Arc;

use muster_core::command::{AddNode, Command};
use muster_core::id::{Epoch, NodeName, Revision};
use muster_core::lease::{LeaseTiming, PauseWindow, Terms};
use muster_core::spec::Fence;
use muster_core::state::State;
use muster_core::state::backup::{
    BackupCommand, BackupDestination, BackupSchedule, Backups, FailedBackup, SavedBackup,
};
use muster_core::state::failover::{DrillCommand, FailoverCause, FailoverRecord, FailoverTotals, Failovers};
use muster_core::state::fence::{
    DeviceConfig, DeviceKind, FenceAttempt, FenceCommand, FenceDevice, FenceHold, FencePurpose, FenceRecord,
    FenceResult, Fencing, Watchdog,
};
use muster_core::state::pause::{LeaseCommand, Pause};
use muster_core::state::restore::{OldHost, OldHostStatus, Restore, RestoreCommand};
use muster_core::state::voting::{Pin, VoterCount, Voting, VotingCommand};
use proptest::array::uniform;
use proptest::collection::{btree_map, btree_set, vec};
use proptest::option;
use proptest::prelude::*;
use proptest::sample::select;

use crate::command_strategy::{description, node_id, node_name, role, session_id, slot_id, stamp, timing};
use crate::spec_strategy::{number, secret_name, text, text_map, texts, time};

fn revision() -> impl Strategy<Value = Revision> {
    number().prop_map(Revision)
}

/// Lengths within and beyond the limits that `apply` accepts.
fn length_ms() -> impl Strategy<Value = u32> {
    prop_oneof![0..100_000u32, any::<u32>()]
}

/// Zero is the encoding of `auto`, and `VoterCount::parse` never returns it as a number.
fn voter_count() -> impl Strategy<Value = VoterCount> {
    prop_oneof![Just(VoterCount::Auto), (1..9u32).prop_map(VoterCount::Fixed)]
}

fn pin() -> impl Strategy<Value = Pin> {
    select(vec![Pin::Voter, Pin::NonVoter])
}

fn voting_command() -> impl Strategy<Value = VotingCommand> {
    prop_oneof![
        voter_count().prop_map(VotingCommand::SetCount),
        (node_id(), option::of(pin())).prop_map(|(node, pin)| VotingCommand::Pin { node, pin }),
    ]
}

fn window() -> impl Strategy<Value = PauseWindow> {
    (stamp(), length_ms()).prop_map(|(until, length_ms)| PauseWindow { until, length_ms })
}

pub fn terms() -> impl Strategy<Value = Terms> {
    (number(), timing(), option::of(window()), length_ms()).prop_map(|(epoch, timing, pause, bound_ms)| {
        Terms { epoch: Epoch(epoch), timing: LeaseTiming::from(timing), pause, bound_ms }
    })
}

fn lease_command() -> impl Strategy<Value = LeaseCommand> {
    prop_oneof![
        (length_ms(), text()).prop_map(|(length_ms, reason)| LeaseCommand::Pause { length_ms, reason }),
        option::of(stamp()).prop_map(|expired| LeaseCommand::Resume { expired }),
        vec(session_id(), 0..3).prop_map(LeaseCommand::Retime),
        any::<bool>().prop_map(LeaseCommand::AwaitHosts),
        session_id().prop_map(LeaseCommand::CancelDeferral),
        (session_id(), option::of(stamp()))
            .prop_map(|(session, last_heartbeat)| LeaseCommand::DeferClose { session, last_heartbeat }),
        vec((session_id(), number().prop_map(Epoch)), 0..3).prop_map(LeaseCommand::Settle),
        (vec(session_id(), 0..3), vec(session_id(), 0..3))
            .prop_map(|(overdue, heard)| LeaseCommand::NoteContact { overdue, heard }),
        (node_id(), session_id(), any::<bool>()).prop_map(|(node, session, guard_exited)| {
            LeaseCommand::NoteRestart { node, session, guard_exited }
        }),
        (node_id(), session_id(), number()).prop_map(|(node, session, duration_ms)| {
            LeaseCommand::NoteSuspension { node, session, duration_ms }
        }),
    ]
}

fn schedule() -> impl Strategy<Value = Arc<BackupSchedule>> {
    let destination = prop_oneof![
        text().prop_map(BackupDestination::Directory),
        texts().prop_map(BackupDestination::Command)
    ];
    (texts(), time(), length_ms(), destination).prop_map(|(recipients, every, keep, destination)| {
        Arc::new(BackupSchedule { recipients, every, keep, destination })
    })
}

fn saved_backup() -> impl Strategy<Value = Arc<SavedBackup>> {
    (stamp(), revision(), node_name(), text(), number(), text(), any::<bool>()).prop_map(
        |(time, revision, node, location, bytes, checksum, scheduled)| {
            Arc::new(SavedBackup { time, revision, node, location, bytes, checksum, scheduled })
        },
    )
}

fn failed_backup() -> impl Strategy<Value = Arc<FailedBackup>> {
    (stamp(), node_name(), text())
        .prop_map(|(time, node, message)| Arc::new(FailedBackup { time, node, message }))
}

fn backup_command() -> impl Strategy<Value = BackupCommand> {
    prop_oneof![
        option::of(schedule()).prop_map(BackupCommand::SetSchedule),
        saved_backup().prop_map(BackupCommand::Saved),
        failed_backup().prop_map(BackupCommand::Failed),
    ]
}

fn backups() -> BoxedStrategy<Backups> {
    (
        option::of((schedule(), stamp())),
        option::of(saved_backup()),
        option::of(stamp()),
        option::of(failed_backup()),
    )
        .prop_map(|(schedule, last_good, last_scheduled, last_failure)| Backups {
            schedule,
            last_good,
            last_scheduled,
            last_failure,
        })
        .boxed()
}

fn voter_sets() -> impl Strategy<Value = Vec<BTreeSet<NodeName>>> {
    vec(btree_set(node_name(), 0..3), 0..3)
}

fn restore_command() -> impl Strategy<Value = RestoreCommand> {
    let add = (node_name(), description(), role(), any::<[u8; 32]>())
        .prop_map(|(name, description, role, token_hash)| AddNode { name, description, role, token_hash });
    prop_oneof![
        (add, btree_map(node_name(), texts(), 0..3), voter_sets())
            .prop_map(|(add, hosts, voters)| RestoreCommand::Follow { add, hosts, voters }),
        vec(node_name(), 0..3).prop_map(RestoreCommand::ConfirmOff),
        any::<bool>().prop_map(|waited| RestoreCommand::Finish { waited }),
    ]
}

fn restore() -> BoxedStrategy<Arc<Restore>> {
    let status = select(vec![OldHostStatus::Unknown, OldHostStatus::Followed, OldHostStatus::ConfirmedOff]);
    let host = (texts(), status).prop_map(|(addresses, status)| OldHost { addresses, status });
    let origin = (revision(), stamp(), text(), revision(), stamp(), any::<bool>());
    (
        origin,
        btree_map(node_name(), host, 0..3),
        voter_sets(),
        length_ms(),
        vec(any::<u8>(), 0..9),
        option::of(stamp()),
    )
        .prop_map(|(origin, hosts, old_voters, longest_lease_ms, notice, finished)| {
            let (base, since, source, source_revision, source_time, is_copy) = origin;
            Arc::new(Restore {
                base,
                since,
                source,
                source_revision,
                source_time,
                is_copy,
                hosts,
                old_voters,
                longest_lease_ms,
                notice: notice.into(),
                finished,
            })
        })
        .boxed()
}

fn drill_command() -> impl Strategy<Value = DrillCommand> {
    prop_oneof![
        session_id().prop_map(DrillCommand::Node),
        (slot_id(), node_id()).prop_map(|(slot, to)| DrillCommand::Instance { slot, to }),
    ]
}

fn failover() -> BoxedStrategy<Arc<FailoverRecord>> {
    let maybe = || option::of(stamp());
    let times = (maybe(), stamp(), maybe(), maybe(), maybe());
    let cause = (select(FailoverCause::ALL.to_vec()), option::of(revision()));
    (revision(), slot_id(), cause, node_name(), option::of(node_name()), option::of(time()), times)
        .prop_map(|(revision, slot, (cause, drill), from, to, rto, times)| {
            let (last_heartbeat, detected, placed, started, healthy) = times;
            Arc::new(FailoverRecord {
                revision,
                slot,
                cause,
                drill,
                from,
                to,
                rto,
                last_heartbeat,
                detected,
                placed,
                started,
                healthy,
            })
        })
        .boxed()
}

fn failovers() -> BoxedStrategy<Failovers> {
    let totals = (uniform(any::<u64>()), number(), number(), number(), uniform(any::<u64>())).prop_map(
        |(recovered, missed, abandoned, sum_ms, buckets)| FailoverTotals {
            recovered,
            missed,
            abandoned,
            sum_ms,
            buckets,
        },
    );
    (vec(failover(), 0..3), vec(failover(), 0..3), option::of(totals), option::of((session_id(), revision())))
        .prop_map(|(open, finished, totals, drilled)| Failovers {
            open: open.into_iter().map(|record| (record.slot.clone(), record)).collect(),
            finished: finished.into_iter().collect(),
            totals: totals.unwrap_or_default(),
            drilled,
        })
        .boxed()
}

pub fn fence() -> impl Strategy<Value = Fence> {
    select(vec![Fence::Power, Fence::Storage, Fence::Watchdog])
}

pub fn watchdog() -> impl Strategy<Value = Watchdog> {
    (length_ms(), text()).prop_map(|(timeout_ms, identity)| Watchdog { timeout_ms, identity })
}

fn device_config() -> BoxedStrategy<DeviceConfig> {
    let kind = select(vec![DeviceKind::Power, DeviceKind::Storage]);
    let (secrets, plugs) = (btree_map(text(), secret_name(), 0..2), btree_map(node_name(), text(), 0..3));
    (text(), text(), kind, text_map(), secrets, plugs, time())
        .prop_map(|(name, agent, kind, parameters, secrets, plugs, timeout)| DeviceConfig {
            name,
            agent,
            kind,
            parameters,
            secrets,
            plugs,
            timeout,
        })
        .boxed()
}

fn attempt() -> impl Strategy<Value = FenceAttempt> {
    (revision(), option::of(session_id()), select(FencePurpose::ALL.to_vec()), option::of(text()), stamp())
        .prop_map(|(id, session, purpose, device, since)| FenceAttempt {
            id,
            session,
            purpose,
            device,
            since,
        })
}

fn fence_command() -> impl Strategy<Value = FenceCommand> {
    let begin = (node_id(), attempt(), option::of(revision())).prop_map(|(node, attempt, replaces)| {
        let FenceAttempt { session, purpose, device, .. } = attempt;
        FenceCommand::Begin { node, session, purpose, device, replaces }
    });
    prop_oneof![
        device_config().prop_map(|config| FenceCommand::PutDevice(Arc::new(config))),
        text().prop_map(FenceCommand::RemoveDevice),
        begin,
        (node_id(), revision(), select(FenceResult::ALL.to_vec()), text(), option::of(any::<u64>()))
            .prop_map(|(node, attempt, result, message, at)| FenceCommand::Finish {
                node,
                attempt,
                result,
                message,
                last_heartbeat: at.map(muster_core::time::Timestamp)
            }),
        (node_id(), session_id(), watchdog())
            .prop_map(|(node, session, watchdog)| FenceCommand::ReportWatchdog { node, session, watchdog }),
        session_id().prop_map(FenceCommand::WatchdogExpired),
    ]
}

fn fencing() -> BoxedStrategy<Fencing> {
    let nodes = || btree_set(node_id(), 0..3);
    let device =
        (device_config(), revision(), nodes(), nodes()).prop_map(|(config, revision, tested, refuted)| {
            (config.name.clone(), Arc::new(FenceDevice { config, revision, tested, refuted }))
        });
    let hold = (node_id(), session_id(), fence(), stamp(), option::of(length_ms())).prop_map(
        |(node, session, fence, since, watchdog_ms)| FenceHold { node, session, fence, since, watchdog_ms },
    );
    let result = select(FenceResult::ALL.to_vec());
    let record = (node_name(), attempt(), stamp(), result, text(), any::<(bool, u32)>()).prop_map(
        |(node, attempt, finished, result, message, (closed_session, released))| {
            Arc::new(FenceRecord { node, attempt, finished, result, message, closed_session, released })
        },
    );
    (vec(device, 0..3), vec((node_id(), attempt()), 0..3), vec((slot_id(), hold), 0..3), vec(record, 0..3))
        .prop_map(|(devices, attempts, holds, history)| Fencing {
            devices: devices.into_iter().collect(),
            attempts: attempts.into_iter().collect(),
            holds: holds.into_iter().collect(),
            history: history.into_iter().collect(),
        })
        .boxed()
}

pub fn control_command() -> BoxedStrategy<Command> {
    prop_oneof![
        voting_command().prop_map(Command::Voting).boxed(),
        lease_command().prop_map(Command::Lease).boxed(),
        backup_command().prop_map(Command::Backup).boxed(),
        restore_command().prop_map(Command::Restore).boxed(),
        drill_command().prop_map(Command::Drill).boxed(),
        fence_command().prop_map(Command::Fence).boxed(),
        crate::promotion_strategy::promotion_command(),
        crate::access_strategy::access_command(),
        crate::endpoint_strategy::command(),
        crate::job_strategy::command(),
        crate::volume_strategy::command(),
        crate::ingress_strategy::command(),
        prop::sample::select(crate::golden::repository::commands()).boxed(),
        prop::sample::select(crate::golden::data::commands()).boxed(),
    ]
    .boxed()
}

/// A state that has only the tables of this level.
pub fn control_tables() -> BoxedStrategy<State> {
    let voting = (option::of(voter_count()), vec((node_id(), pin()), 0..3))
        .prop_map(|(count, pins)| Voting { count, pins: pins.into_iter().collect() });
    let pause =
        (stamp(), window(), text()).prop_map(|(since, window, reason)| Pause { since, window, reason });
    let sets = vec(
        (crate::spec_strategy::service_name(), crate::promotion_strategy::replica_set().prop_map(Arc::new)),
        0..2,
    );
    (
        voting,
        option::of(pause),
        backups(),
        option::of(restore()),
        failovers(),
        fencing(),
        sets,
        crate::access_strategy::access_tables(),
        (crate::volume_strategy::tables(), crate::ingress_strategy::tables()),
    )
        .prop_map(
            |(voting, pause, backups, restore, failovers, fencing, sets, access, (volumes, ingress))| State {
                ingress,
                volumes,
                awaited_hosts: voting.pins.keys().copied().collect(),
                replica_sets: sets.into_iter().collect(),
                voting,
                pause,
                backups,
                restore,
                failovers,
                fencing,
                ..access
            },
        )
        .boxed()
}
