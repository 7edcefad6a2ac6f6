//! Tests of directory pools on real file systems and loop devices. The cases in `tests/vm` add DRBD, the device mapper and LVM.

use std::fs::{self, File};
use std::net::Ipv4Addr;
use std::os::unix::fs::{FileExt, MetadataExt};
use std::path::Path;

use muster_core::id::{Revision, ServiceName, VolumeName};
use muster_core::spec::volume::FileSystem;
use muster_core::time::Timestamp;
use muster_core::volume::Endpoint;
use muster_core::volume::host::Directive;
use muster_core::volume::report::DataHistory;

use super::*;
use crate::volume::protocol::{PendingVolume, Resource, Volume};

const MIB: u64 = 1 << 20;

/// A file system on a loop device, which stands for the host's disk.
struct Host {
    directory: tempfile::TempDir,
    disk: PathBuf,
}

impl Host {
    fn new(kind: &str, sector_size: &str) -> Option<Self> {
        let mkfs = format!("mkfs.{kind}");
        let has_tools =
            ["losetup", "drbdmeta", "fincore", &mkfs].iter().all(|program| tool::find(program).is_some());
        if !(nix::unistd::geteuid().is_root() && has_tools && tool::run("losetup", ["--find"]).is_ok()) {
            muster_test_support::skip_or_panic(&format!(
                "needs root, loop devices, drbdmeta, fincore and {mkfs}"
            ));
            return None;
        }
        let directory = tempfile::tempdir().unwrap();
        let [image, mount] = ["image", "mount"].map(|name| directory.path().join(name).display().to_string());
        File::create(&image).unwrap().set_len(400 * MIB).unwrap();
        fs::create_dir(&mount).unwrap();
        let disk = tool::run("losetup", ["--find", "--show", "--sector-size", sector_size, &image]).unwrap();
        let host = Self { directory, disk: disk.trim().into() };
        tool::run(&mkfs, ["-q", disk.trim()]).unwrap();
        tool::run("mount", [disk.trim(), &mount]).unwrap();
        Some(host)
    }

    fn pool(&self) -> PathBuf {
        self.directory.path().join("mount/pool")
    }

    fn file(&self, number: u64, kind: Kind) -> PathBuf {
        self.pool().join(Part::new(&name(number), 1000, kind).to_string())
    }

    /// Returns a request for the copy with this number.
    fn request(&self, number: u64, mib: u64) -> Provision {
        let pool = self.pool().display().to_string();
        let volume = Volume {
            name: VolumeName::new("data").unwrap(),
            minor: 1000,
            file_system: FileSystem::Ext4,
            wanted_bytes: mib * MIB,
            agreed_bytes: mib * MIB,
            is_formatted: false,
            import: None,
            snapshot: None,
            is_restoring: false,
        };
        let resource = Resource {
            pool: pool.clone(),
            name: name(number),
            volumes: vec![volume],
            pending: Vec::new(),
            port: 7500,
            endpoint: Endpoint { address: Ipv4Addr::LOCALHOST.into(), key: [0; 32] },
            directive: Directive::default(),
            mark: 0,
            kept: None,
            is_local: false,
            is_measured: false,
        };
        Provision {
            pool,
            copies: vec![resource],
            retired: Vec::new(),
            discarded: Vec::new(),
            discarded_staging: Vec::new(),
        }
    }

    /// Returns the numbers of sectors written to the disk and of flushes that it has completed.
    fn counters(&self) -> (u64, u64) {
        let stat =
            fs::read_to_string(Path::new("/sys/block").join(self.disk.file_name().unwrap()).join("stat"));
        let fields: Vec<u64> = stat.unwrap().split_whitespace().map(|field| field.parse().unwrap()).collect();
        (fields[6], fields[15])
    }
}

impl Drop for Host {
    fn drop(&mut self) {
        for file in fs::read_dir(self.pool()).into_iter().flatten().flatten() {
            loop_device::detach(&file.path()).ok();
        }
        tool::run("umount", [Path::new("--lazy"), &self.directory.path().join("mount")]).ok();
        tool::run("losetup", [Path::new("--detach"), &self.disk]).ok();
    }
}

fn name(number: u64) -> CopyName {
    CopyName {
        cluster: "0123abcd".to_owned(),
        service: ServiceName::new("git").unwrap(),
        number: Revision(number),
    }
}

fn run(request: &Provision) -> Provisioned {
    reconcile(request, &*store::at(&request.pool), Ok(()))
}

/// Returns the sizes of the first copy's volumes in MiB, or its error.
fn sizes(request: &Provision) -> Result<Vec<u64>, String> {
    let copy = run(request).copies.remove(0);
    copy.error
        .map_or_else(|| Ok(copy.volumes.iter().map(|volume| volume.allocated_bytes / MIB).collect()), Err)
}

#[test]
fn an_added_volume_is_created_only_while_it_is_pending_and_never_takes_over_older_files() {
    let Some(host) = Host::new("ext4", "512") else { return };
    let mut request = host.request(7, 32);
    assert_eq!(sizes(&request), Ok(vec![32]));
    request.copies[0].directive.is_allocated = true;
    let volume = Volume {
        name: VolumeName::new("logs").unwrap(),
        minor: 1001,
        ..request.copies[0].volumes[0].clone()
    };

    let mut joined = request.clone();
    joined.copies[0].volumes.push(volume.clone());
    assert!(sizes(&joined).unwrap_err().contains("does not exist"));

    request.copies[0].pending.push(PendingVolume { volume, since: Timestamp(5) });
    assert_eq!(sizes(&request), Ok(vec![32, 32]));
    assert_eq!(sizes(&joined), Ok(vec![32, 32]));

    request.copies[0].pending[0].since = Timestamp(6);
    let refused = run(&request).copies.remove(0);
    assert!(refused.error.unwrap().contains("from before a recovery"));
    assert_eq!(refused.volumes.len(), 1);
}

#[test]
fn a_copy_is_preallocated_and_grows_with_zeros() {
    let Some(host) = Host::new("ext4", "512") else { return };
    assert_eq!(sizes(&host.request(7, 32)), Ok(vec![32]));
    assert_eq!(fs::metadata(host.pool()).unwrap().mode() & 0o777, 0o700);
    let (data, meta) = (host.file(7, Kind::Data), host.file(7, Kind::Meta));
    let device = loop_device::attach(&data).unwrap();
    fs::write(&device, b"kept").unwrap();
    let superblock = fs::read(&meta).unwrap();

    assert_eq!(sizes(&host.request(7, 48)), Ok(vec![48]));
    assert_eq!(sizes(&host.request(7, 32)), Ok(vec![48]));
    assert_eq!(loop_device::attach(&data).unwrap(), device);
    let mut expected = vec![0; 48 << 20];
    expected[..4].copy_from_slice(b"kept");
    assert!(fs::read(&device).unwrap() == expected);
    assert!(fs::metadata(&data).unwrap().blocks() * 512 >= 48 * MIB);
    assert!(fs::read(&meta).unwrap() == superblock);

    let disks = Disks { data, meta };
    let covered = disks.attach_size(u64::MAX).unwrap();
    assert_eq!([covered, covered + 1].map(metadata::bytes_for), [4 * MIB, 8 * MIB]);
    assert_eq!(disks.attach_size(32 * MIB), Ok(32 * MIB));
    let target = ["--force", "-", "v08", &disks.meta.to_string_lossy(), "flex-external"].map(str::to_owned);
    let dump = tool::run("drbdmeta", target.iter().map(String::as_str).chain(["dump-md"])).unwrap();
    let edited = host.directory.path().join("dump");
    fs::write(&edited, dump.replace("la-size-sect 0;", "la-size-sect 98304;")).unwrap();
    tool::run("drbdmeta", target.iter().map(String::as_str).chain(["restore-md", edited.to_str().unwrap()]))
        .unwrap();
    assert_eq!(disks.attach_size(32 * MIB), Ok(48 * MIB));
}

#[test]
fn nothing_is_created_on_an_unfit_host_or_without_space() {
    let Some(host) = Host::new("ext4", "512") else { return };
    let request = host.request(7, 32);
    let unfit = reconcile(&request, &*store::at(&request.pool), Err(VolumeError("no module".to_owned())));
    assert_eq!([unfit.pool.error.as_deref(), unfit.copies[0].error.as_deref()], [Some("no module"); 2]);
    assert!(sizes(&host.request(7, 340)).unwrap_err().contains("needs 344 MiB more"));
    let in_memory = Provision { pool: "/dev/shm/muster-test-pool".to_owned(), ..request.clone() };
    assert!(sizes(&in_memory).unwrap_err().contains("is on tmpfs"));
    assert!(!host.pool().exists() && !Path::new(&in_memory.pool).exists());

    let free = run(&Provision { copies: Vec::new(), ..request }).pool.free_bytes / MIB / 4 * 4;
    assert_eq!(sizes(&host.request(7, free)), Ok(vec![free]));
}

#[test]
fn an_interrupted_copy_is_completed_and_a_lost_one_is_not_created_again() {
    let Some(host) = Host::new("ext4", "512") else { return };
    let mut request = host.request(7, 32);
    let store = store::at(&request.pool);
    for kind in [Kind::Meta, Kind::Data] {
        store.allocate(&Part::new(&name(7), 1000, kind).temporary(), 4096, clock::monotonic()).unwrap();
    }
    assert_eq!(sizes(&request), Ok(vec![32]));
    assert_eq!(store.list().unwrap().len(), 2);

    request.copies[0].directive.is_allocated = true;
    fs::remove_file(host.file(7, Kind::Data)).unwrap();
    assert!(sizes(&request).unwrap_err().contains("musterctl volume move git"));
    assert!(open(&request.pool, &name(7), 1000).is_err());
    assert_eq!(store.list().unwrap().len(), 1);
}

#[test]
fn only_discarded_copies_that_are_not_in_use_are_deleted() {
    let Some(host) = Host::new("ext4", "512") else { return };
    for number in [7, 8, 9] {
        assert_eq!(sizes(&host.request(number, 32)), Ok(vec![32]));
    }
    fs::write(host.pool().join("notes.txt"), "").unwrap();
    let request = Provision {
        copies: Vec::new(),
        retired: vec![name(8)],
        discarded: vec![name(7)],
        ..host.request(7, 32)
    };
    let in_use =
        muster_guard::disk::open_unused(&loop_device::attach(&host.file(7, Kind::Data)).unwrap()).unwrap();
    let refused = run(&request);
    assert!(refused.deleted.is_empty() && refused.pool.undeleted.unwrap().contains("still in use"));
    assert_eq!(refused.pool.error, None, "the pool can still take copies");

    drop(in_use);
    let done = run(&request);
    assert_eq!((done.deleted, done.pool.undeleted), (vec![name(7)], None));
    assert_eq!(done.pool.unknown, ["muster_0123abcd_9_1000_data.git", "muster_0123abcd_9_1000_meta.git"]);
    assert_eq!(fs::read_dir(host.pool()).unwrap().count(), 5);
}

#[test]
fn the_failure_of_a_snapshot_is_kept_until_the_next_request() {
    let Some(host) = Host::new("ext4", "512") else { return };
    let mut request = host.request(7, 32);
    run(&request);
    let mut reason = |revision| {
        request.copies[0].volumes[0].snapshot = Some(Revision(revision));
        run(&request).copies[0].volumes[0].snapshot.clone().unwrap().result.unwrap_err()
    };
    assert!(reason(20).contains("not attached"));
    let (store, meta) = (store::at(&host.pool().to_string_lossy()), Part::new(&name(7), 1000, Kind::Meta));
    assert!(store.note(&meta).unwrap().unwrap().starts_with("20 the copy"));
    store.set_note(&meta, "20 an earlier reason").unwrap();
    assert_eq!(reason(20), "an earlier reason");
    assert!(reason(21).contains("not attached"));
}

#[test]
fn writes_bypass_the_page_cache_and_every_flush_reaches_the_disk() {
    for (kind, sector_size) in [("ext4", "512"), ("ext4", "4096"), ("xfs", "512")] {
        let Some(host) = Host::new(kind, sector_size) else { return };
        assert_eq!(sizes(&host.request(7, 32)), Ok(vec![32]));
        assert_eq!(run(&host.request(7, 32)).pool.sector_bytes.to_string(), sector_size);
        let device = loop_device::attach(&host.file(7, Kind::Data)).unwrap();
        let device = File::options().write(true).open(device).unwrap();
        // The first writes also convert an unwritten extent. The later ones change no metadata that would force a flush.
        for round in 0..20 {
            let (sectors, flushes) = host.counters();
            device.write_all_at(&[round; 4096], u64::from(round % 10) * MIB).unwrap();
            device.sync_data().unwrap();
            let after = host.counters();
            assert!(after.0 >= sectors + 8 && after.1 > flushes, "{kind}, round {round}: {after:?}");
        }
        let cached = tool::run("fincore", [Path::new("-bnoRES"), &host.file(7, Kind::Data)]);
        assert_eq!(cached.unwrap().trim(), "0", "{kind}");
    }
}

#[test]
fn the_generations_of_unknown_data_are_those_that_drbdmeta_has_stored() {
    let Some(host) = Host::new("ext4", "512") else { return };
    run(&host.request(7, 32));
    let histories = || run(&Provision { copies: Vec::new(), ..host.request(7, 32) }).pool.histories;
    assert!(!histories()[0].is_consistent);
    let meta = host.file(7, Kind::Meta).display().to_string();
    tool::run("drbdmeta", ["--force", "-", "v08", &meta, "flex-external", "set-gi", "B1:A0:91:0:1:1"])
        .unwrap();
    let name = "muster_0123abcd_7_1000_data.git".to_owned();
    let expected = DataHistory { name, is_consistent: true, current: 0xb0, earlier: vec![0xa0, 0x90] };
    assert_eq!(histories(), [expected]);
}

#[test]
fn a_mark_only_grows_and_a_missing_one_is_below_every_recorded_one() {
    let Some(host) = Host::new("ext4", "512") else { return };
    let request = host.request(7, 32);
    let (store, part) = (store::at(&request.pool), Part::new(&name(7), 1000, Kind::Mark));
    let is_below = |mark| mark::is_below(&Resource { mark, ..request.copies[0].clone() }).unwrap();
    assert!(mark::raise_in(&*store, &part, 9).is_err(), "a deleted copy gets no mark");
    run(&request);
    assert_eq!([0, 1].map(is_below), [false, true]);
    for value in [9, 5] {
        mark::raise_in(&*store, &part, value).unwrap();
    }
    assert_eq!([9, 10].map(is_below), [false, true]);
    assert_eq!(run(&request).pool.unknown, [""; 0]);
}
