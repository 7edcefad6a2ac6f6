//! Changes DRBD resources. The caller holds [`record::lock`]. The commands go to `drbdsetup` directly, so that neither the
//! administrator's defaults nor a missing peer section can change them.

use std::path::{Path, PathBuf};

use muster_core::id::ServiceName;
use muster_core::volume::report::{Disk, Link};

use super::protocol::Resource;
use super::record::{self, Connection, Record};
use super::{VolumeError, handler, kernel, pool, tool};

/// V2: I/O is suspended when the connection is lost. A resynchronisation gets at least 20 MiB/s under load; DRBD's default is
/// 250 KiB/s.
const DISK_OPTIONS: [&str; 6] = [
    "--fencing=resource-and-stonith",
    "--on-io-error=detach",
    "--resync-rate=100M",
    "--c-fill-target=1M",
    "--c-min-rate=20M",
    "--c-max-rate=1G",
];
/// V7: the policies after a split brain keep their default, `disconnect`. The timeouts, in tenths of a second, matter only when
/// the replication link fails alone; the loss of a host is detected by its lease.
const NET_OPTIONS: [&str; 9] = [
    "--protocol=C",
    "--cram-hmac-alg=sha256",
    "--verify-alg=crc32c",
    "--max-buffers=8000",
    "--timeout=40",
    "--ping-timeout=30",
    "--ping-int=5",
    "--connect-int=2",
    "--ko-count=3",
];

pub(super) fn resource_name(service: &ServiceName) -> String {
    format!("muster-{service}")
}

pub(super) fn device(minor: u32) -> PathBuf {
    PathBuf::from(format!("/dev/drbd{minor}"))
}

fn setup(arguments: &[&str]) -> Result<(), VolumeError> {
    tool::run("drbdsetup-84", arguments).map(drop)
}

/// Like [`setup`], for a command that reads or writes the whole bitmap. The agent limits its time.
fn setup_to_end(arguments: &[&str]) -> Result<(), VolumeError> {
    tool::run_to_end("drbdsetup-84", arguments).map(drop)
}

/// Runs a command for each device whose state is selected.
fn for_minors(
    record: &Record,
    command: &[&str],
    selects: impl Fn(kernel::Minor) -> bool,
) -> Result<(), VolumeError> {
    let kernel = record::kernel()?;
    for minor in &record.minors {
        if selects(kernel.minor(*minor)) {
            setup(&[command, &[&minor.to_string()]].concat())?;
        }
    }
    Ok(())
}

fn size_option(bytes: u64) -> String {
    format!("--size={}K", bytes / 1024)
}

/// Creates a resource and attaches its disks. `agent` is the socket that the handler and the holders will use.
pub(super) fn attach(resource: &Resource, agent: &Path) -> Result<(), VolumeError> {
    let service = &resource.name.service;
    let name = resource_name(service);
    let open = |minor| pool::open(&resource.pool, &resource.name, minor);
    let disks = resource.volumes.iter().map(|volume| open(volume.minor)).collect::<Result<Vec<_>, _>>()?;
    // V11: a mark below the recorded one shows that the pool was restored from an earlier image.
    let is_rolled_back = pool::mark::is_below(resource)?;

    // An interrupted attempt may have left a resource without disks.
    let _absent = setup(&["down", &name]);
    handler::install(resource, &disks)?;
    setup(&["new-resource", &name])?;
    for (index, volume) in resource.volumes.iter().enumerate() {
        setup(&["new-minor", &name, &volume.minor.to_string(), &index.to_string()])?;
    }

    // Only now is it certain that the minors do not belong to another resource.
    let was_abandoned = record::remove(&abandoned_marker(&resource.name))?;
    let record = Record { was_abandoned, is_rolled_back, ..Record::new(resource, agent) };
    record.write()?;

    for (volume, disks) in resource.volumes.iter().zip(&disks) {
        let size = size_option(disks.attach_size(volume.agreed_bytes)?);
        let minor = volume.minor.to_string();
        let data = disks.data.display().to_string();
        let meta = disks.meta.display().to_string();
        tool::run("drbdmeta", [minor.as_str(), "v08", &meta, "flex-external", "apply-al"])?;
        setup_to_end(&[&["attach", &minor, &data, &meta, "flexible", &size][..], &DISK_OPTIONS].concat())?;
    }
    Ok(())
}

/// Removes a secondary resource from the kernel, and releases its disks.
pub(super) fn down(record: &Record) -> Result<(), VolumeError> {
    let service = &record.name.service;
    disconnect(record)?;
    setup(&["down", &resource_name(service)])?;

    record::remove(&record::path(service, "res"))?;
    record::remove(&record::path(service, "json"))?;
    record.minors.iter().try_for_each(|minor| pool::close(&record.pool, &record.name, *minor))
}

pub(super) fn connect(
    record: &Record,
    connection: Connection,
    secret: &str,
    discard: bool,
) -> Result<(), VolumeError> {
    // V9: `Record::all` relies on a connection being recorded before it is made.
    Record { connection: Some(connection), ..record.clone() }.write()?;

    let name = resource_name(&record.name.service);
    let [local, remote] = connection.addresses();
    let secret = format!("--shared-secret={secret}");
    let discard: &[&str] = if discard { &["--discard-my-data"] } else { &[] };
    setup(&[&["connect", &name, &local, &remote, &secret][..], &NET_OPTIONS, discard].concat())
}

pub(super) fn disconnect(record: &Record) -> Result<(), VolumeError> {
    let is_configured = record.observe_now()?.link > Link::StandAlone;
    if !is_configured {
        return Ok(());
    }
    let Some(connection) = record.connection else { return Ok(()) };

    // Without `--force`, DRBD would mark a secondary as `Outdated`.
    let [local, remote] = connection.addresses();
    setup(&["disconnect", &local, &remote, "--force"])
}

/// Declares new copies identical. DRBD does so only for metadata that has never been used.
pub(super) fn initialize(record: &Record) -> Result<(), VolumeError> {
    for_minors(record, &["new-current-uuid", "--clear-bitmap"], |minor| minor.disk == Disk::Inconsistent)
}

/// V16. The forced promotion records in the metadata that the peer is outdated, so no later one needs the handler.
pub(super) fn initialize_alone(record: &Record) -> Result<(), VolumeError> {
    for_minors(record, &["primary", "--force"], |minor| minor.disk == Disk::Inconsistent)
}

/// Without the peer, this returns only after the handler has.
pub(super) fn promote(record: &Record, force: bool) -> Result<(), VolumeError> {
    let command: &[&str] = if force { &["primary", "--force"] } else { &["primary"] };
    for_minors(record, command, |minor| !minor.is_primary)
}

/// Fails while a file system is mounted.
pub(super) fn demote(record: &Record) -> Result<(), VolumeError> {
    for minor in &record.minors {
        record::forget_write_probe(*minor);
    }
    for_minors(record, &["secondary"], |minor| minor.is_primary)
}

/// Has the effect of a disk failure. Without `--force`, DRBD aborts no request, and refuses unless the peer's disk is `UpToDate`.
pub(super) fn detach(record: &Record) -> Result<(), VolumeError> {
    for_minors(record, &["detach"], |minor| minor.disk != Disk::Diskless)
}

/// V6. A write that has already reached the local disk completes successfully, so the tasks must have been killed.
pub(super) fn abandon(record: &Record) -> Result<(), VolumeError> {
    disconnect(record)?;
    let seen = record.observe_now()?;
    if !seen.is_suspended {
        // The exclusion was committed meanwhile.
        return Ok(());
    }

    // V5: the marker lets this disk count as complete when it is attached again as `Consistent`.
    if seen.disk == Disk::UpToDate {
        record::write(&abandoned_marker(&record.name), &[])?;
    }

    // I/O may resume only when no device has a disk to write to.
    for_minors(record, &["detach", "--force"], |minor| minor.disk != Disk::Diskless)?;
    let kernel = record::kernel()?;
    if record.minors.iter().any(|minor| kernel.minor(*minor).disk != Disk::Diskless) {
        return Err(VolumeError(format!("cannot detach the volumes of {}", record.name.service)));
    }

    // This resumes all devices of the resource.
    let Some(minor) = record.minors.first() else { return Ok(()) };
    setup(&["resume-io", &minor.to_string()])
}

/// Exists from [`abandon`] until the next [`attach`].
fn abandoned_marker(name: &super::protocol::CopyName) -> PathBuf {
    record::path(&format_args!("{}.{}", name.service, name.number), "abandoned")
}

/// Grows the devices to their agreed sizes. Both hosts have filled the new space with zeros.
pub(super) fn resize(resource: &Resource) -> Result<(), VolumeError> {
    // Without a peer, DRBD would keep the size that the peer last had. A later second copy is filled in full.
    let assumption = if resource.directive.is_single { "--assume-peer-has-space" } else { "--assume-clean" };

    for volume in &resource.volumes {
        if kernel::device_bytes(volume.minor) < volume.agreed_bytes {
            pool::open(&resource.pool, &resource.name, volume.minor)?;
            let size = size_option(volume.agreed_bytes);
            setup_to_end(&["resize", &volume.minor.to_string(), &size, assumption])?;
        }
    }
    Ok(())
}

pub(super) fn verify(record: &Record) -> Result<(), VolumeError> {
    for_minors(record, &["verify", "--start=0"], |minor| minor.progress.is_none())
}
