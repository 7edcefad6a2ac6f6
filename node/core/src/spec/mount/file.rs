//! `mounts` of a task in a service file.

use super::{Device, Mount, TMPFS};
use crate::id::VolumeName;
use crate::spec::file::read::missing;
use crate::spec::file::table::table;
use crate::spec::validate::{SpecError, wrong};
use crate::spec::volume::VolumeIdError;

table!(
    /// A file system that is mounted for a task.
    MountEntry, "mount" {
        /// A block device, a directory for `bind`, or a source such as `nas:/orders`. `tmpfs` needs none.
        device: Option<String>,
        /// In place of `device`: a replicated volume of the service.
        volume: Option<VolumeName>,
        /// In place of `device`, in a job: a new read-only snapshot of `SERVICE/VOLUME`.
        snapshot: Option<String>,
        /// The mount point, as the tasks see it. Required.
        path: Option<String>,
        /// The file system type, such as `ext4`, `nfs4`, `bind` or `tmpfs`. It is needed except with `volume` or `snapshot`.
        r#type: Option<String>,
        /// Mount options, as in `/etc/fstab`.
        options: Option<String>,
        /// Whether the device is accessible only from this host, so that each host has its own.
        local: bool,
    }
);

impl MountEntry {
    /// Converts the entry to a mount. `at` is its key path, for errors.
    pub(in crate::spec) fn read(self, at: &str) -> Result<Mount, SpecError> {
        let missing = |key: &str, remedy| missing(format!("{at}.{key}"), remedy);
        let managed = match (self.volume, self.snapshot, &self.device) {
            (None, None, _) => None,
            (Some(volume), None, None) => Some(Device::Volume(volume)),
            (None, Some(id), None) => {
                Some(Device::Snapshot(id.parse().map_err(|error: VolumeIdError| {
                    wrong(format!("{at}.snapshot"), error.to_string(), "write it as \"git/data\"")
                })?))
            }
            _ => {
                return Err(wrong(at, "has more than one source", "keep one of device, volume and snapshot"));
            }
        };
        let kind = self.r#type.or_else(|| managed.as_ref().map(|_| String::new()));
        let kind = kind.ok_or_else(|| missing("type", "add type = \"ext4\""))?;
        let device = self.device.or_else(|| (kind == TMPFS).then(|| TMPFS.to_owned()));
        Ok(Mount {
            device: managed
                .or(device.map(Device::new))
                .ok_or_else(|| missing("device", "add device = \"/dev/...\""))?,
            path: self.path.ok_or_else(|| missing("path", "add the directory to mount it at"))?,
            kind,
            options: self.options.unwrap_or_default(),
            is_local: self.local,
        })
    }
}

impl From<&Mount> for MountEntry {
    fn from(mount: &Mount) -> Self {
        Self {
            device: (!mount.device.is_managed()).then(|| mount.device.as_str().to_owned()),
            volume: if let Device::Volume(name) = &mount.device { Some(name.clone()) } else { None },
            snapshot: if let Device::Snapshot(id) = &mount.device { Some(id.to_string()) } else { None },
            path: Some(mount.path.clone()),
            r#type: (!mount.device.is_managed()).then(|| mount.kind.clone()),
            options: Some(mount.options.clone()).filter(|options| !options.is_empty()),
            local: mount.is_local,
        }
    }
}
