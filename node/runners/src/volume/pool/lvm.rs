//! A pool of logical volumes.

use std::cell::{OnceCell, RefCell};
use std::fs::OpenOptions;
use std::path::PathBuf;

use base64::Engine;
use base64::prelude::BASE64_URL_SAFE_NO_PAD;
use muster_base::clock;
use rustix::fs::FallocateFlags;
use tokio::time::Instant;

use super::Disks;
use super::name::{Kind, PREFIX, Part};
use super::store::{self, CHUNK_BYTES, Entries, Extent, SnapshotState, Store};
use crate::volume::{VolumeError, tool};

/// This tag has the offset from which a logical volume has yet to be zeroed. It is set before the space is added.
const DIRTY_TAG: &str = "muster.dirty_from=";
/// This tag has a part's note, in Base64.
const NOTE_TAG: &str = "muster.note=";
/// The amount that is zeroed between two checks of the clock.
const ZEROING_STEP: u64 = 64 << 20;
/// LVM must not scan DRBD devices: reading one blocks while its I/O is suspended.
const REJECT_DRBD: &str = r#""r|^/dev/drbd|","r|^/dev/block/147:|""#;

/// One line of `lvs`.
#[derive(Clone, Debug, PartialEq, Eq)]
struct LogicalVolume {
    name: String,
    bytes: u64,
    /// `lv_attr`; see lvs(8).
    attributes: String,
    tags: Vec<String>,
}

impl LogicalVolume {
    fn parse(line: &str) -> Option<Self> {
        let mut fields = line.split_whitespace();
        let name = fields.next()?;
        let bytes = fields.next()?.parse().ok()?;
        let attributes = fields.next()?;
        let tags = fields.flat_map(|tags| tags.split(',')).map(str::to_owned).collect();
        Some(Self { name: name.to_owned(), bytes, attributes: attributes.to_owned(), tags })
    }

    fn tag(&self, key: &str) -> Option<&str> {
        self.tags.iter().find_map(|tag| tag.strip_prefix(key))
    }

    fn extent(&self) -> Extent {
        let dirty_from = self.tag(DIRTY_TAG).and_then(|offset| offset.parse().ok());
        Extent { reserved: self.bytes, usable: dirty_from.unwrap_or(self.bytes).min(self.bytes) }
    }
}

pub(super) struct VolumeGroup {
    name: String,
    /// The value of `--config`.
    settings: OnceCell<String>,
    /// The result of `lvs` since the last change.
    listed: RefCell<Option<Vec<LogicalVolume>>>,
}

impl VolumeGroup {
    pub(super) fn new(name: &str) -> Self {
        Self { name: name.to_owned(), settings: OnceCell::new(), listed: RefCell::new(None) }
    }

    fn run(&self, command: &str, arguments: &[&str]) -> Result<String, VolumeError> {
        let settings = self.settings.get_or_init(|| {
            // The command fails if the host has no filter of its own.
            let own = tool::run("lvm", ["lvmconfig", "devices/global_filter"]).unwrap_or_default();
            let own = own.split_once('=').map_or("", |(_, list)| list).trim();
            let own = own.strip_prefix('[').and_then(|list| list.strip_suffix(']')).unwrap_or(own);
            let comma = if own.is_empty() { "" } else { "," };
            // LVM would start dmeventd in this task's PID namespace.
            format!("devices {{ global_filter=[{REJECT_DRBD}{comma}{own}] }} activation {{ monitoring=0 }}")
        });
        let line = [command, "--config", settings.as_str()].into_iter().chain(arguments.iter().copied());
        // An interrupted change can leave a logical volume suspended.
        if matches!(command, "lvs" | "vgs") { tool::run("lvm", line) } else { tool::run_to_end("lvm", line) }
    }

    fn change(&self, command: &str, arguments: &[&str]) -> Result<(), VolumeError> {
        self.listed.take();
        self.run(command, arguments).map(drop)
    }

    fn report(&self, command: &str, fields: &str) -> Result<String, VolumeError> {
        let arguments = ["--noheadings", "--units", "b", "--nosuffix", "--options", fields, &self.name];
        self.run(command, &arguments).map_err(|error| {
            let name = &self.name;
            VolumeError(format!("cannot read the volume group {name}; create it with vgcreate, or correct volumes.pool ({error})"))
        })
    }

    fn volumes(&self) -> Result<Vec<LogicalVolume>, VolumeError> {
        if let Some(listed) = self.listed.borrow().clone() {
            return Ok(listed);
        }
        let list = || -> Result<Vec<LogicalVolume>, VolumeError> {
            let lines = self.report("lvs", "lv_name,lv_size,lv_attr,lv_tags")?;
            Ok(lines
                .lines()
                .filter_map(LogicalVolume::parse)
                .filter(|it| it.name.starts_with(PREFIX))
                .collect())
        };
        let mut volumes = list()?;
        // `lvs` waits for other LVM commands, so the one that suspended such a volume has been killed.
        let is_suspended = |volume: &&LogicalVolume| volume.attributes.get(4..5) == Some("s");
        if let Some(volume) = volumes.iter().find(is_suspended) {
            self.run("lvchange", &["--refresh", &format!("{}/{}", self.name, volume.name)])?;
            volumes = list()?;
        }
        self.listed.replace(Some(volumes.clone()));
        Ok(volumes)
    }

    fn find(&self, part: &Part) -> Result<Option<LogicalVolume>, VolumeError> {
        let name = part.to_string();
        Ok(self.volumes()?.into_iter().find(|volume| volume.name == name))
    }

    fn get(&self, part: &Part) -> Result<LogicalVolume, VolumeError> {
        self.find(part)?
            .ok_or_else(|| VolumeError(format!("the logical volume {} does not exist", self.id(part))))
    }

    fn id(&self, part: &Part) -> String {
        format!("{}/{part}", self.name)
    }

    /// Replaces or removes a tag in one update of LVM's metadata.
    fn set_tag(&self, part: &Part, key: &str, value: Option<&str>) -> Result<(), VolumeError> {
        let volume = self.get(part)?;
        if volume.tag(key) == value {
            return Ok(());
        }
        let old = volume.tag(key).map(|old| format!("--deltag={key}{old}"));
        let new = value.map(|new| format!("--addtag={key}{new}"));
        let id = self.id(part);
        self.change("lvchange", &old.iter().chain(&new).chain([&id]).map(String::as_str).collect::<Vec<_>>())
    }

    /// Zeroes the rest of a logical volume, or at least one step of it, and records the progress.
    fn zero(&self, part: &Part, deadline: Instant) -> Result<bool, VolumeError> {
        let Extent { reserved: end, usable: mut offset } = self.get(part)?.extent();
        let path = self.activate(part)?;
        let zeroed = OpenOptions::new().write(true).open(&path).and_then(|device| {
            while offset < end {
                let length = ZEROING_STEP.min(end - offset);
                rustix::fs::fallocate(
                    &device,
                    FallocateFlags::ZERO_RANGE | FallocateFlags::KEEP_SIZE,
                    offset,
                    length,
                )?;
                offset += length;
                if clock::monotonic() >= deadline {
                    break;
                }
            }
            device.sync_all()
        });
        zeroed.map_err(VolumeError::io(format_args!("cannot zero {}", path.display())))?;
        self.set_tag(part, DIRTY_TAG, (offset < end).then(|| offset.to_string()).as_deref())?;
        Ok(offset == end)
    }
}

impl Store for VolumeGroup {
    fn check(&self) -> Result<(), VolumeError> {
        self.volumes().map(drop)
    }

    fn list(&self) -> Result<Entries, VolumeError> {
        Ok(self.volumes()?.into_iter().map(|volume| (volume.name.clone(), volume.extent())).collect())
    }

    fn free_bytes(&self) -> Result<u64, VolumeError> {
        let free = self.report("vgs", "vg_free")?;
        free.trim()
            .parse()
            .map_err(|_| VolumeError(format!("vgs reports the invalid size '{}'", free.trim())))
    }

    fn sector_bytes(&self) -> Option<u32> {
        let of_disk = |line: &str| {
            let mut numbers = line.split_whitespace().map(str::parse);
            store::sector_bytes_of(numbers.next()?.ok()?, numbers.next()?.ok()?)
        };
        self.report("vgs", "pv_major,pv_minor").ok()?.lines().filter_map(of_disk).max()
    }

    fn path(&self, part: &Part) -> PathBuf {
        format!("/dev/{}", self.id(part)).into()
    }

    fn activate(&self, part: &Part) -> Result<PathBuf, VolumeError> {
        let path = self.path(part);
        if !path.exists() {
            self.change("lvchange", &["--yes", "--activate", "y", &self.id(part)])?;
        }
        Ok(path)
    }

    fn allocate(&self, part: &Part, bytes: u64, deadline: Instant) -> Result<bool, VolumeError> {
        // Zeroing a range that is in use would destroy data, so its offset never comes from an earlier listing.
        self.listed.take();
        let size = format!("--size={bytes}b");
        match self.find(part)?.map(|volume| volume.extent()) {
            None => {
                let tag = format!("--addtag={DIRTY_TAG}0");
                let name = format!("--name={part}");
                self.change("lvcreate", &["--yes", &size, &tag, &name, &self.name])?;
            }
            Some(extent) if extent.reserved < bytes => {
                if self.get(part)?.attributes.starts_with('o') {
                    return Err(VolumeError(format!(
                        "LVM cannot grow {} while it has a snapshot; wait for the job that uses it, or run 'musterctl \
                         volume snapshot SERVICE/VOLUME --remove'",
                        self.id(part)
                    )));
                }
                self.set_tag(part, DIRTY_TAG, Some(&extent.usable.to_string()))?;
                self.change("lvextend", &[&size, &self.id(part)])?;
            }
            Some(_) => {}
        }
        self.zero(part, deadline)
    }

    fn publish(&self, part: &Part) -> Result<(), VolumeError> {
        self.change("lvrename", &[&self.name, &part.temporary().to_string(), &part.to_string()])
    }

    fn delete(&self, part: &Part) -> Result<(), VolumeError> {
        self.change("lvremove", &["--yes", &self.id(part)])
    }

    fn note(&self, part: &Part) -> Result<Option<String>, VolumeError> {
        let note = self.get(part)?.tag(NOTE_TAG).and_then(|note| BASE64_URL_SAFE_NO_PAD.decode(note).ok());
        Ok(note.and_then(|note| String::from_utf8(note).ok()))
    }

    fn set_note(&self, part: &Part, note: &str) -> Result<(), VolumeError> {
        self.set_tag(part, NOTE_TAG, Some(&BASE64_URL_SAFE_NO_PAD.encode(note)))
    }

    fn open(&self, data: &Part) -> Result<Disks, VolumeError> {
        Ok(Disks { data: self.activate(data)?, meta: self.activate(&data.sibling(Kind::Meta))? })
    }

    /// `lvextend` has done this.
    fn refresh(&self, _data: &Part) -> Result<(), VolumeError> {
        Ok(())
    }

    /// Logical volumes stay active, as they are after a boot.
    fn close(&self, _data: &Part) -> Result<(), VolumeError> {
        Ok(())
    }

    fn take_snapshot(&self, snapshot: &Part, bytes: u64) -> Result<PathBuf, VolumeError> {
        let size = format!("--size={bytes}b");
        let chunk = format!("--chunksize={}k", CHUNK_BYTES >> 10);
        let name = format!("--name={snapshot}");
        let origin = self.id(&snapshot.sibling(Kind::Data));
        self.change("lvcreate", &["--yes", "--snapshot", &size, &chunk, &name, &origin])?;
        Ok(self.path(snapshot))
    }

    fn snapshot_state(&self, snapshot: &Part) -> Result<SnapshotState, VolumeError> {
        if self.get(snapshot)?.attributes.get(4..5) == Some("-") {
            self.activate(&snapshot.sibling(Kind::Data))?;
        }
        let volume = self.get(snapshot)?;
        // An interrupted `lvcreate` leaves an ordinary logical volume.
        let is_valid =
            volume.attributes.starts_with('s') && !matches!(volume.attributes.get(4..5), Some("I" | "S"));
        let is_open = volume.attributes.get(5..6) == Some("o");
        Ok(SnapshotState { device: is_valid.then(|| self.path(snapshot)), is_open })
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;
    use proptest::test_runner::RngSeed;

    use super::*;

    proptest! {
        #![proptest_config(ProptestConfig { rng_seed: RngSeed::Fixed(1), failure_persistence: None, ..ProptestConfig::default() })]

        #[test]
        fn only_the_tagged_end_of_a_volume_is_unusable(bytes: u64, dirty_from: Option<u64>, other in "([a-z=.]{1,9},)?") {
            let tags = dirty_from.map_or_else(|| other.clone(), |offset| format!("{other}{DIRTY_TAG}{offset}"));
            let volume = LogicalVolume::parse(&format!("  muster_a {bytes} -wi-ao---- {tags}  ")).unwrap();
            prop_assert_eq!(volume.extent(), Extent { reserved: bytes, usable: dirty_from.unwrap_or(bytes).min(bytes) });
        }
    }
}
