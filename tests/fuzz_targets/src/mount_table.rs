//! The kernel's table of mounts, whose paths any user with a FUSE mount can choose.

use muster_guard::mount_table::parse;

pub(super) fn body(bytes: &[u8]) {
    let by_line: Vec<_> = bytes.split(|byte| *byte == b'\n').flat_map(parse).collect();
    assert_eq!(parse(bytes), by_line, "no line affects another");
}

pub(super) fn seeds() -> Vec<(String, Vec<u8>)> {
    let table = b"22 28 0:20 / /proc rw,nosuid shared:12 - proc proc rw\n31 28 8:3 /data /srv/my\\040data rw - ext4 /dev/sda3 rw\n";
    vec![("table".to_owned(), table.to_vec())]
}
