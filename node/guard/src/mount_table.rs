//! The mounts of this process's namespace, from proc(5)'s `mountinfo`. Reading the table accesses no mount, so it cannot hang.

use std::ffi::OsString;
use std::io;
use std::os::unix::ffi::OsStringExt;
use std::path::{Path, PathBuf};

/// The file that [`read`] reads.
pub const PATH: &str = "/proc/self/mountinfo";

/// One line of the table.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Mount {
    /// The number that `mnt_id` in `/proc/PID/fdinfo` refers to.
    pub id: u64,
    /// The device number of its files, as `MAJOR:MINOR`.
    pub device: String,
    /// The directory of the file system that is mounted.
    pub root: PathBuf,
    /// The mount point.
    pub point: PathBuf,
    /// The options of the mount, separated by commas.
    pub options: String,
    /// The type of the file system.
    pub kind: String,
    /// The options of the file system, separated by commas.
    pub super_options: String,
}

impl Mount {
    /// Whether the mount itself has an option, such as `ro` or `nosuid`.
    #[must_use]
    pub fn has_option(&self, name: &str) -> bool {
        self.options.split(',').any(|option| option == name)
    }
}

/// Reads the table. Of several mounts at one path, the last is on top.
///
/// # Errors
/// If [`PATH`] cannot be read.
pub fn read() -> io::Result<Vec<Mount>> {
    std::fs::read(PATH).map(|table| parse(&table))
}

/// Reads the table of the process or thread with this directory in `/proc`.
pub(crate) fn read_of(process: &Path) -> io::Result<Vec<Mount>> {
    std::fs::read(process.join("mountinfo")).map(|table| parse(&table))
}

/// Parses a table, and skips malformed lines. Paths need not be UTF-8.
#[must_use]
pub fn parse(table: &[u8]) -> Vec<Mount> {
    table.split(|byte| *byte == b'\n').filter_map(parse_line).collect()
}

fn parse_line(line: &[u8]) -> Option<Mount> {
    let text = |field: &[u8]| String::from_utf8_lossy(field).into_owned();
    let mut fields = line.split(|byte| *byte == b' ');
    let id = text(fields.next()?).parse().ok()?;
    let device = text(fields.nth(1)?);
    let root = unescape(fields.next()?);
    let point = unescape(fields.next()?);
    let options = text(fields.next()?);
    // Optional fields precede the separator. The source, which follows the type, may be empty.
    let mut fields = fields.skip_while(|field| *field != b"-");
    let kind = text(fields.nth(1)?);
    let super_options = text(fields.nth(1)?);
    Some(Mount { id, device, root, point, options, kind, super_options })
}

/// The kernel writes spaces, tabs, line feeds and backslashes as a backslash and three octal digits.
fn unescape(mut field: &[u8]) -> PathBuf {
    let mut path = Vec::with_capacity(field.len());
    loop {
        field = match field {
            [b'\\', high @ b'0'..=b'3', middle @ b'0'..=b'7', low @ b'0'..=b'7', rest @ ..] => {
                path.push((*high - b'0') * 64 + (*middle - b'0') * 8 + (*low - b'0'));
                rest
            }
            [byte, rest @ ..] => {
                path.push(*byte);
                rest
            }
            [] => return OsString::from_vec(path).into(),
        };
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;
    use proptest::test_runner::RngSeed;

    use super::*;

    #[test]
    fn every_field_is_read_and_malformed_lines_are_skipped() {
        let table = b"31 28 8:3 /data /srv/my\\040data rw,nosuid shared:1 master:2 - ext4  rw,discard\n\
            32 28 8:4 / /cut rw\n\nx 28 8:5 / /a rw - xfs /dev/a rw\n";
        let expected = Mount {
            id: 31,
            device: "8:3".to_owned(),
            root: "/data".into(),
            point: "/srv/my data".into(),
            options: "rw,nosuid".to_owned(),
            kind: "ext4".to_owned(),
            super_options: "rw,discard".to_owned(),
        };
        assert!(expected.has_option("nosuid") && !expected.has_option("suid"));
        assert_eq!(parse(table), [expected]);
    }

    #[test]
    fn a_backslash_that_starts_no_escape_is_kept() {
        assert_eq!(unescape(br"/a\134040\400\04"), Path::new(r"/a\040\400\04"));
    }

    #[test]
    fn the_table_of_this_process_has_proc() {
        assert!(read().unwrap().iter().any(|mount| mount.point == Path::new("/proc")));
    }

    fn any_path() -> impl Strategy<Value = Vec<u8>> {
        let byte = prop_oneof![1..=u8::MAX, prop::sample::select(b" \t\n\\-0134\xff".to_vec())];
        prop::collection::vec(byte, 0..24).prop_map(|name| [vec![b'/'], name].concat())
    }

    fn escape(path: &[u8]) -> Vec<u8> {
        let escape = |byte: &u8| match byte {
            b' ' | b'\t' | b'\n' | b'\\' => format!("\\{byte:03o}").into_bytes(),
            _ => vec![*byte],
        };
        path.iter().flat_map(escape).collect()
    }

    proptest! {
        #![proptest_config(ProptestConfig { rng_seed: RngSeed::Fixed(1), failure_persistence: None, ..ProptestConfig::default() })]

        #[test]
        fn paths_are_read_byte_for_byte(root in any_path(), point in any_path(), optional in 0_usize..3) {
            let end = format!(" rw{} - xfs /dev/a rw\n", " shared:1".repeat(optional));
            let line = [b"7 1 8:1 ".to_vec(), escape(&root), vec![b' '], escape(&point), end.into_bytes()].concat();
            let mounts = parse(&line.repeat(2));
            prop_assert_eq!(mounts.len(), 2);
            for mount in mounts {
                prop_assert_eq!(mount.root.as_os_str().as_encoded_bytes(), root.as_slice());
                prop_assert_eq!(mount.point.as_os_str().as_encoded_bytes(), point.as_slice());
                prop_assert_eq!(mount.kind.as_str(), "xfs");
            }
        }
    }
}
