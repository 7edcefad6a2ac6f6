//! Reduces the resident memory of long-lived, mostly idle processes such as shims and inits, and keeps their memory out of core dumps.

use nix::errno::Errno;
use nix::sys::resource::{Resource, getrlimit, setrlimit};

use crate::launch::Isolation;
use crate::mount_table::{self, Mount};

/// The capability number, from `linux/capability.h`.
const CAP_SYS_PTRACE: u32 = 19;

/// Returns the soft core dump limit. Call it before [`keep_out_of_core_dumps`], which may lower it.
pub(crate) fn core_bytes() -> Option<u64> {
    getrlimit(Resource::RLIMIT_CORE).ok().map(|(soft, _)| soft)
}

/// Disables core dumps of the guard, its shims and its inits, whose memory contains keys and task environments. An exec resets the
/// dumpable flag.
pub(crate) fn keep_out_of_core_dumps(isolation: Isolation) {
    let done = match isolation {
        Isolation::Namespaces if !helpers_would_be_hidden() => nix::sys::prctl::set_dumpable(false),
        // A non-dumpable process does not own its `/proc` files, so without privileges it could not write its user namespace's ID
        // maps. Use the limit instead, although it does not apply when the kernel pipes dumps to a program.
        Isolation::Namespaces | Isolation::UserNamespace | Isolation::Nothing => {
            getrlimit(Resource::RLIMIT_CORE).and_then(|(_, hard)| setrlimit(Resource::RLIMIT_CORE, 0, hard))
        }
    };
    if let Err(errno) = done {
        crate::report::report!("cannot disable core dumps: {errno}");
    }
}

/// Whether non-dumpable shims and inits would be invisible to this process: with `hidepid`, `/proc` shows them only to processes
/// that may trace them. The guard must read their start times, which it records for a successor to compare in crash recovery.
fn helpers_would_be_hidden() -> bool {
    let status = std::fs::read_to_string("/proc/self/status").unwrap_or_default();
    hides(&mount_table::read().unwrap_or_default(), &status)
}

fn hides(mounts: &[Mount], status: &str) -> bool {
    let proc = mounts.iter().rfind(|mount| mount.point.as_os_str() == "/proc");
    let capabilities = status.lines().find_map(|line| line.strip_prefix("CapEff:"));
    let capabilities =
        capabilities.and_then(|digits| u64::from_str_radix(digits.trim(), 16).ok()).unwrap_or(0);
    proc.is_some_and(|mount| mount.super_options.contains("hidepid="))
        && capabilities & (1 << CAP_SYS_PTRACE) == 0
}

/// Releases the read-only, file-backed pages of this process, because code used at start-up is rarely needed again. Mappings that
/// the loader or the program modified are kept.
pub(crate) fn release_program_pages() {
    let unchanged = unchanged_program(&std::fs::read_to_string("/proc/self/smaps").unwrap_or_default());
    // Release after parsing, so that few pages are faulted back in immediately.
    for (start, end) in unchanged {
        release_pages(start, end);
    }
}

fn unchanged_program(maps: &str) -> Vec<(usize, usize)> {
    let mut candidate = None;
    let mut unchanged = Vec::new();
    for line in maps.lines() {
        if let Some(range) = read_only_file(line) {
            candidate = range;
        } else if let Some(changed) = line.strip_prefix("Anonymous:") {
            if changed.trim() != "0 kB" {
                candidate = None;
            }
        } else if let Some(changed) = line.strip_prefix("Swap:") {
            // `Swap` is the last relevant line of a mapping. Modified pages may have been swapped out.
            if let Some(range) = candidate.take()
                && changed.trim() == "0 kB"
            {
                unchanged.push(range);
            }
        }
    }
    unchanged
}

/// Parses the header line of a mapping in `smaps`. Returns `None` for any other line, and `Some(None)` unless the mapping is
/// file-backed and read-only.
fn read_only_file(line: &str) -> Option<Option<(usize, usize)>> {
    let mut fields = line.split_ascii_whitespace();
    let (start, end) = fields.next()?.split_once('-')?;
    let start = usize::from_str_radix(start, 16).ok()?;
    let end = usize::from_str_radix(end, 16).ok()?;
    let permissions = fields.next()?;
    let is_file = fields.nth(3).is_some_and(|path| path.starts_with('/'));
    Some((is_file && !permissions.contains('w')).then_some((start, end)))
}

fn release_pages(start: usize, end: usize) {
    // SAFETY: the range is a read-only file mapping with no modified pages, so faulting it in again yields the same contents.
    let result = unsafe { libc::madvise(start as *mut libc::c_void, end - start, libc::MADV_DONTNEED) };
    // The call fails for locked pages, which stay resident.
    let _kept = Errno::result(result);
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::fixture::{apart, as_init, as_root, kilobytes};

    #[test]
    fn only_unmodified_file_backed_pages_are_released() {
        let mapping = |range: &str, permissions: &str, path: &str, anonymous: u8, swap: u8| {
            format!(
                "{range} {permissions} 00000000 fd:00 42 {path}\nRss: 4 kB\nAnonymous: {anonymous} kB\nSwap: {swap} kB\n"
            )
        };
        let maps = [
            mapping("1000-2000", "r-xp", "/usr/bin/muster", 0, 0),
            mapping("2000-3000", "r--p", "/usr/bin/muster", 4, 0),
            mapping("3000-4000", "r--p", "/usr/bin/muster", 0, 4),
            mapping("4000-5000", "rw-p", "/usr/bin/muster", 0, 0),
            mapping("5000-6000", "r--p", "[vvar]", 0, 0),
            mapping("6000-8000", "r--p", "/lib/libc.so.6", 0, 0),
        ];
        assert_eq!(unchanged_program(&maps.concat()), [(0x1000, 0x2000), (0x6000, 0x8000)]);
        assert!(unchanged_program("").is_empty());
    }

    #[test]
    fn helpers_are_hidden_under_hidepid_without_cap_sys_ptrace() {
        let mounts = |options: &str| {
            format!("20 1 0:19 / /sys rw - sysfs sysfs rw\n22 1 0:21 / /proc rw - proc proc rw{options}\n")
        };
        let (may, may_not) = ("CapEff:\t0000000000080000\n", "Name:\tguard\nCapEff:\t0000000000000400\n");
        for (options, status, expected) in
            [(",hidepid=2", may_not, true), (",hidepid=invisible", may, false), ("", may_not, false)]
        {
            assert_eq!(
                hides(&mount_table::parse(mounts(options).as_bytes()), status),
                expected,
                "{options} {status}"
            );
        }
    }

    #[test]
    fn core_dumps_are_disabled_by_rlimit_under_hidepid() {
        as_root(|| {
            as_init(|| {
                assert_eq!(crate::init::namespace::own_proc(Isolation::Namespaces), None);
                nix::mount::mount(
                    Some("proc"),
                    "/proc",
                    Some("proc"),
                    nix::mount::MsFlags::MS_REMOUNT,
                    Some("hidepid=2"),
                )
                .unwrap();
                let bytes = getrlimit(Resource::RLIMIT_CORE).unwrap().1.min(4096);
                setrlimit(Resource::RLIMIT_CORE, bytes, bytes).unwrap();
                assert_eq!(core_bytes(), Some(bytes));
                crate::kernel::keep_low_ports_only().unwrap();
                keep_out_of_core_dumps(Isolation::Namespaces);
                assert_eq!((nix::sys::prctl::get_dumpable(), core_bytes()), (Ok(true), Some(0)));
            })
        });
    }

    #[test]
    fn program_pages_that_were_read_once_are_released() {
        static ONCE: [u8; 16 << 20] = [1; 16 << 20];
        apart(|| {
            let resident = || kilobytes(&std::fs::read_to_string("/proc/self/smaps_rollup").unwrap(), "Rss:");
            assert!(std::hint::black_box(&ONCE).iter().step_by(4096).all(|byte| *byte == 1));
            let before = resident();
            release_program_pages();
            assert!(resident() + 8000 < before, "{before} kB, then {}", resident());
        });
    }
}
