//! Arbitrary specs, commands and records of volumes.

use std::net::IpAddr;
use std::sync::Arc;

use muster_core::command::Command;
use muster_core::id::{Revision, VolumeName};
use muster_core::spec::file::Named;
use muster_core::spec::mount::Device;
use muster_core::spec::volume::{FileSystem, VolumeId};
use muster_core::spec::{VolumeSpec, WhenAlone};
use muster_core::volume::report::{
    CopyReport, DataHistory, Disk, Link, Observation, Pool, Progress, SnapshotReport, Usage, VolumeReport,
};
use muster_core::volume::{
    Conversion, CopyId, Endpoint, HostCommand, Import, Kept, Move, OperatorCommand, Restore, Snapshot,
    Verified, Volume, VolumeCommand, VolumeCopy, VolumeSet, Volumes,
};
use proptest::collection::vec;
use proptest::option;
use proptest::prelude::*;
use proptest::sample::select;

use crate::command_strategy::{generation, node_id, session_id, stamp};
use crate::spec_strategy::{number, service_name, text, texts};

fn name() -> impl Strategy<Value = VolumeName> {
    select(vec!["data", "logs"]).prop_map(|name| VolumeName::new(name).expect("a legal name"))
}

fn id() -> impl Strategy<Value = VolumeId> {
    (service_name(), name()).prop_map(|(service, volume)| VolumeId { service, volume })
}

fn revision() -> impl Strategy<Value = Revision> {
    number().prop_map(Revision)
}

fn copy_id() -> impl Strategy<Value = CopyId> {
    (node_id(), revision()).prop_map(|(node, number)| CopyId { node, number })
}

fn import() -> impl Strategy<Value = Import> {
    (node_id(), text()).prop_map(|(node, source)| Import { node, source })
}

pub fn specs() -> BoxedStrategy<Vec<VolumeSpec>> {
    let volume =
        (name(), number(), select(FileSystem::VALUES), select(WhenAlone::VALUES), option::of(text()))
            .prop_map(|(name, size, file_system, when_alone, source)| VolumeSpec {
                name,
                size,
                file_system,
                when_alone,
                source,
            });
    vec(volume, 0..2).boxed()
}

pub fn device() -> BoxedStrategy<Device> {
    prop_oneof![
        text().prop_map(Device::new),
        name().prop_map(Device::Volume),
        id().prop_map(Device::Snapshot)
    ]
    .boxed()
}

fn pool() -> BoxedStrategy<Arc<Pool>> {
    let endpoint = any::<(IpAddr, [u8; 32])>().prop_map(|(address, key)| Endpoint { address, key });
    let history = (text(), any::<(bool, u64)>(), vec(number(), 0..3)).prop_map(
        |(name, (is_consistent, current), earlier)| DataHistory { name, is_consistent, current, earlier },
    );
    let checks = (option::of(text()), any::<u32>(), vec(history, 0..2));
    (text(), option::of(endpoint), number(), any::<bool>(), option::of(text()), texts(), checks)
        .prop_map(|(location, endpoint, free_bytes, has_xfs, error, unknown, checks)| {
            let (undeleted, sector_bytes, histories) = checks;
            Arc::new(Pool {
                location,
                endpoint,
                free_bytes,
                has_xfs,
                error,
                unknown,
                undeleted,
                sector_bytes,
                histories,
                lacks_drbd: !has_xfs,
            })
        })
        .boxed()
}

fn observation() -> BoxedStrategy<Observation> {
    use Disk::{Consistent, Diskless, Inconsistent, Outdated, Unknown, UpToDate};
    let disk = || select(vec![Diskless, Inconsistent, Outdated, Unknown, Consistent, UpToDate]);
    let link = select(vec![Link::Unconfigured, Link::StandAlone, Link::Connecting, Link::Connected]);
    (link, option::of(revision()), disk(), disk(), option::of(generation()), any::<[bool; 5]>())
        .prop_map(|(link, peer_number, disk, peer_disk, holder, flags)| {
            let [is_primary, peer_is_primary, is_suspended, was_abandoned, is_rolled_back] = flags;
            Observation {
                link,
                peer_number,
                is_primary,
                peer_is_primary,
                disk,
                peer_disk,
                is_suspended,
                holder,
                was_abandoned,
                is_rolled_back,
            }
        })
        .boxed()
}

fn volume_report() -> BoxedStrategy<VolumeReport> {
    let usage = (number(), number()).prop_map(|(used_bytes, free_bytes)| Usage { used_bytes, free_bytes });
    let snapshot = || {
        (revision(), prop::result::maybe_ok(text(), text()))
            .prop_map(|(request, result)| SnapshotReport { request, result })
    };
    (name(), number(), number(), option::of(usage), option::of(snapshot()), option::of(snapshot()))
        .prop_map(|(name, allocated_bytes, device_bytes, usage, snapshot, kept)| VolumeReport {
            name,
            allocated_bytes,
            device_bytes,
            usage,
            snapshot,
            kept,
            content_bytes: usage.map(|it| it.used_bytes / 2),
        })
        .boxed()
}

fn report() -> BoxedStrategy<CopyReport> {
    let progress = any::<(bool, u32, u64)>().prop_map(|(is_verification, percent, seconds_left)| Progress {
        is_verification,
        percent,
        seconds_left,
    });
    let details = (option::of(progress), option::of((revision(), number())), option::of(text()));
    (session_id(), number(), observation(), details, vec(volume_report(), 0..3), any::<(u64, bool, bool)>())
        .prop_map(|(session, epoch, seen, (progress, verified, error), volumes, checks)| {
            let (mark, has_mounted_snapshot, has_differences) = checks;
            CopyReport {
                session,
                epoch,
                seen,
                progress,
                verified,
                error,
                volumes,
                mark,
                has_mounted_snapshot,
                has_differences,
            }
        })
        .boxed()
}

pub fn command() -> BoxedStrategy<Command> {
    let host = prop_oneof![
        report().prop_map(|report| HostCommand::Report(Box::new(report))),
        generation().prop_map(HostCommand::Exclude),
        (generation(), name()).prop_map(|(generation, name)| HostCommand::BeginFormat(generation, name)),
        (generation(), name()).prop_map(|(generation, name)| HostCommand::FinishFormat(generation, name)),
        (generation(), name()).prop_map(|(generation, name)| HostCommand::BeginRestore(generation, name)),
        (generation(), name()).prop_map(|(generation, name)| HostCommand::FinishRestore(generation, name)),
        select(vec![HostCommand::ReplacePeer, HostCommand::Deleted]),
    ];
    let operator = prop_oneof![
        (node_id(), option::of(node_id())).prop_map(|(from, to)| OperatorCommand::Move { from, to }),
        node_id().prop_map(OperatorCommand::AcceptLoss),
        name().prop_map(OperatorCommand::Snapshot),
        name().prop_map(OperatorCommand::RemoveSnapshot),
        (name(), revision()).prop_map(|(name, snapshot)| OperatorCommand::Restore(name, snapshot)),
        (name(), import()).prop_map(|(name, import)| OperatorCommand::Import(name, import)),
        select(vec![OperatorCommand::Verify, OperatorCommand::ForgetDifferences, OperatorCommand::Remove]),
    ];
    let command =
        prop_oneof![
            (node_id(), pool()).prop_map(|(node, pool)| VolumeCommand::ReportPool { node, pool }),
            (copy_id(), service_name(), host.boxed())
                .prop_map(|(copy, service, command)| VolumeCommand::Host { copy, service, command }),
            (service_name(), operator.boxed())
                .prop_map(|(service, command)| VolumeCommand::Operator { service, command }),
        ];
    command.prop_map(Command::Volume).boxed()
}

fn volume() -> BoxedStrategy<Volume> {
    let snapshot = (
        revision(),
        node_id(),
        stamp(),
        option::of(select(vec![Restore::Requested, Restore::Begun, Restore::Unknown])),
    )
        .prop_map(|(request, node, time, restore)| Snapshot { request, node, time, restore });
    (name(), select(FileSystem::VALUES), number(), number(), any::<bool>(), option::of(snapshot))
        .prop_map(|(name, file_system, wanted_bytes, agreed_bytes, is_formatted, snapshot)| Volume {
            name,
            file_system,
            wanted_bytes,
            agreed_bytes,
            is_formatted,
            pending_since: snapshot.map(|it| it.time),
            snapshot,
            source: is_formatted.then(|| "shop_data".to_owned()),
        })
        .boxed()
}

fn set() -> BoxedStrategy<Arc<VolumeSet>> {
    let copy = (copy_id(), option::of(stamp()), any::<(bool, u64, bool)>(), option::of(report())).prop_map(
        |(id, stale_since, (is_allocated, mark, is_rolled_back), report)| VolumeCopy {
            id,
            stale_since,
            is_allocated,
            report,
            mark,
            is_rolled_back,
        },
    );
    let moving = (node_id(), node_id()).prop_map(|(from, to)| Move { from, to });
    let verified = (stamp(), number()).prop_map(|(time, differing_bytes)| Verified { time, differing_bytes });
    let kept = (revision(), stamp(), any::<bool>()).prop_map(|(request, time, is_decided)| Kept {
        request,
        time,
        is_decided,
    });
    let requests = (
        option::of(node_id()),
        option::of(moving),
        option::of(revision()),
        option::of(verified),
        option::of(kept),
        option::of(revision()),
        option::of(select(vec![
            Conversion::Stopping,
            Conversion::Importing,
            Conversion::Failed("full".to_owned()),
        ])),
    );
    (any::<(u8, u64, bool)>(), vec(volume(), 0..3), vec(copy, 0..3), vec(copy_id(), 0..3), requests)
        .prop_map(|((index, epoch, is_initialized), volumes, copies, retired, requests)| {
            let (forced, moving, verifying, verified, kept, history, conversion) = requests;
            Arc::new(VolumeSet {
                index,
                volumes,
                copies,
                epoch,
                is_initialized,
                forced,
                moving,
                retired,
                verifying,
                verified,
                kept,
                history,
                conversion,
                is_local: index % 2 == 0,
            })
        })
        .boxed()
}

pub fn tables() -> BoxedStrategy<Volumes> {
    (
        vec((service_name(), set()), 0..2),
        vec((service_name(), set()), 0..2),
        vec((node_id(), pool()), 0..2),
        vec((id(), import()), 0..2),
        vec((service_name(), copy_id()), 0..2),
    )
        .prop_map(|(sets, parked, pools, imports, discarded)| Volumes {
            sets: sets.into_iter().collect(),
            parked: parked.into_iter().collect(),
            pools: pools.into_iter().collect(),
            imports: imports.into_iter().collect(),
            discarded: discarded.into_iter().collect(),
        })
        .boxed()
}
