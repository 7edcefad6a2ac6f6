//! Checks that the host has the kernel modules and the programs for volumes.

use std::path::Path;

use super::store;
use crate::volume::{VolumeError, tool};

/// The programs that every pool needs, with their Debian packages.
const COMMON: [(&str, &str); 4] = [
    ("drbdsetup-84", "drbd-utils"),
    ("drbdmeta", "drbd-utils"),
    ("drbdadm", "drbd-utils"),
    ("mkfs.ext4", "e2fsprogs"),
];
const FOR_DIRECTORY: [(&str, &str); 2] = [("losetup", "mount"), ("dmsetup", "dmsetup")];
const FOR_LVM: [(&str, &str); 1] = [("lvm", "lvm2")];

pub(super) fn check(pool: &str) -> Result<(), VolumeError> {
    let is_directory = store::is_directory(pool);
    let programs = COMMON.iter().chain(if is_directory { &FOR_DIRECTORY[..] } else { &FOR_LVM[..] });
    let (missing, mut packages): (Vec<&str>, Vec<&str>) =
        programs.copied().filter(|(program, _)| tool::find(program).is_none()).unzip();
    packages.dedup();
    if !missing.is_empty() {
        let missing = missing.join(", ");
        let packages = packages.join(" ");
        return Err(VolumeError(format!("programs are missing ({missing}); run 'apt install {packages}'")));
    }
    check_drbd(std::fs::read_to_string("/proc/drbd").ok().as_deref())?;
    if !nix::unistd::geteuid().is_root() {
        return Err(VolumeError("volumes need root; run the guard as root".to_owned()));
    }
    if !is_directory {
        return Ok(());
    }
    // The kernel loads these two modules on demand.
    if !Path::new("/dev/loop-control").exists() {
        return Err(VolumeError("/dev/loop-control does not exist; run 'modprobe loop'".to_owned()));
    }
    if !Path::new("/sys/module/dm_snapshot").exists()
        && let Err(error) = tool::run("dmsetup", ["target-version", "snapshot-origin"])
    {
        return Err(VolumeError(format!(
            "the kernel module dm-snapshot is not loaded; run 'modprobe dm-snapshot' ({error})"
        )));
    }
    Ok(())
}

/// Checks the content of `/proc/drbd`.
fn check_drbd(status: Option<&str>) -> Result<(), VolumeError> {
    let Some(status) = status else {
        let why = "the kernel module drbd is not loaded; run 'modprobe drbd'. If the module is not found, install \
                   linux-image-generic on Ubuntu and reboot, or another kernel that has it";
        return Err(VolumeError(why.to_owned()));
    };
    match status.split_whitespace().nth(1).unwrap_or_default() {
        version if version.starts_with("8.4.") => Ok(()),
        version => Err(VolumeError(format!(
            "the kernel module drbd has version {version}, with which Muster is untested; remove that module's \
             package and load the kernel's own DRBD 8.4"
        ))),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_drbd_8_4_is_accepted() {
        assert_eq!(check_drbd(Some("version: 8.4.11 (api:1/proto:86-101)\n")), Ok(()));
        assert!(check_drbd(Some("version: 9.2.8 (api:2/proto:86-122)\n")).unwrap_err().0.contains("9.2.8"));
        assert!(check_drbd(None).unwrap_err().0.contains("modprobe drbd"));
    }
}
