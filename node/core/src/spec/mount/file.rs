//! `mounts` of a task in a service file.

use super::{Device, Mount, TMPFS};
use crate::spec::file::read::missing;
use crate::spec::file::table::table;
use crate::spec::validate::SpecError;

table!(
    /// One of `mounts`.
    MountEntry, "mount" {
        /// A block device, a directory for `bind`, or what the type understands; `tmpfs` needs none.
        device: Option<String>,
        /// Must be there.
        path: Option<String>,
        /// Must be there.
        r#type: Option<String>,
        /// Default: the type's.
        options: Option<String>,
        /// Whether no other host can reach the device.
        local: bool,
    }
);

impl MountEntry {
    /// What it declares; `at`: where it stands.
    pub(in crate::spec) fn read(self, at: &str) -> Result<Mount, SpecError> {
        let missing = |key: &str, remedy| missing(format!("{at}.{key}"), remedy);
        let kind = self.r#type.ok_or_else(|| missing("type", "add type = \"ext4\""))?;
        let device = self.device.or_else(|| (kind == TMPFS).then(|| TMPFS.to_owned()));
        Ok(Mount {
            device: Device::new(device.ok_or_else(|| missing("device", "add device = \"/dev/...\""))?),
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
            device: Some(mount.device.as_str().to_owned()),
            path: Some(mount.path.clone()),
            r#type: Some(mount.kind.clone()),
            options: Some(mount.options.clone()).filter(|options| !options.is_empty()),
            local: mount.is_local,
        }
    }
}
