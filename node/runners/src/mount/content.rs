//! Identifies the content of a block device from its first bytes.

use muster_core::spec::driver::mount::Obstacle;

/// The number of bytes that are read.
pub(super) const LOOKED_AT_BYTES: u64 = 0x1_0048;

/// Offsets in the superblock of ext2 to ext4.
const EXT_BLOCK: usize = 1024;
const EXT_MAGIC: (usize, [u8; 2]) = (EXT_BLOCK + 0x38, [0x53, 0xef]);
const EXT_STATE: usize = EXT_BLOCK + 0x3a;
const EXT_INCOMPATIBLE: usize = EXT_BLOCK + 0x60;
/// A bit of the state: the kernel has found errors.
const HAS_ERRORS: u8 = 0x02;
/// A bit of the second byte of features: multi-mount protection, which records whether a host has the file system mounted.
const HAS_MMP: u8 = 0x01;
const XFS_MAGIC: (usize, &[u8]) = (0, b"XFSB");
const BTRFS_MAGIC: (usize, &[u8]) = (0x1_0040, b"_BHRfS_M");

/// Checks that a device with these first bytes can be mounted as this type. `needs_mmp`: nothing else excludes other hosts.
pub(super) fn validate(start: &[u8], kind: &str, needs_mmp: bool) -> Result<(), Obstacle> {
    let has = |(at, magic): (usize, &[u8])| start.get(at..).is_some_and(|rest| rest.starts_with(magic));
    let has_bit = |at: usize, bit: u8| start.get(at).is_some_and(|byte| byte & bit != 0);
    let is_ext = matches!(kind, "ext2" | "ext3" | "ext4");
    let is_it = match kind {
        _ if is_ext => has((EXT_MAGIC.0, &EXT_MAGIC.1)),
        "xfs" => has(XFS_MAGIC),
        "btrfs" => has(BTRFS_MAGIC),
        // The kernel checks other types.
        _ => true,
    };
    if !is_it {
        return Err(Obstacle::OtherType);
    }
    if is_ext && has_bit(EXT_STATE, HAS_ERRORS) {
        return Err(Obstacle::Damaged);
    }
    if needs_mmp && !(is_ext && has_bit(EXT_INCOMPATIBLE + 1, HAS_MMP)) {
        return Err(Obstacle::Unprotected);
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    fn ext4(state: u8, features: u8) -> Vec<u8> {
        let mut start = vec![0; 4096];
        start[EXT_MAGIC.0..][..2].copy_from_slice(&EXT_MAGIC.1);
        (start[EXT_STATE], start[EXT_INCOMPATIBLE + 1]) = (state, features);
        start
    }

    #[test]
    fn validate_rejects_damaged_or_unprotected_file_systems() {
        for (start, kind, needs_mmp, expected) in [
            (ext4(1, 0x03), "ext4", true, Ok(())),
            (ext4(1, 0x02), "ext4", false, Ok(())),
            (ext4(1, 0x02), "ext4", true, Err(Obstacle::Unprotected)),
            (ext4(0x03, 0x03), "ext4", true, Err(Obstacle::Damaged)),
            (ext4(1, 0x03), "xfs", false, Err(Obstacle::OtherType)),
            (b"XFSB".to_vec(), "xfs", false, Ok(())),
            (b"XFSB".to_vec(), "ext4", false, Err(Obstacle::OtherType)),
            (Vec::new(), "btrfs", false, Err(Obstacle::OtherType)),
            (Vec::new(), "f2fs", false, Ok(())),
            (Vec::new(), "f2fs", true, Err(Obstacle::Unprotected)),
        ] {
            assert_eq!(validate(&start, kind, needs_mmp), expected, "{kind} {needs_mmp}");
        }
    }

    #[test]
    fn validate_handles_truncated_or_arbitrary_content() {
        let mut random = 7_u32;
        let mut bytes = ext4(1, 0x03);
        for length in (0..bytes.len()).step_by(37) {
            for kind in ["ext4", "xfs", "btrfs", "f2fs"] {
                let judged = validate(&bytes[..length], kind, true);
                assert!(judged.is_err() || kind == "ext4" && length > EXT_INCOMPATIBLE, "{kind} {length}");
            }
            random = random.wrapping_mul(1_664_525).wrapping_add(1_013_904_223);
            bytes[EXT_INCOMPATIBLE + 2 + length % 2048] = random.to_be_bytes()[0];
        }
    }
}
