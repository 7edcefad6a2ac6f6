//! Giving memory back: a shim or an init lives long and does little. And keeping what is in memory there.

use nix::errno::Errno;
use nix::sys::resource::{Resource, getrlimit, setrlimit};

use crate::launch::Isolation;

/// Number of the capability, from `linux/capability.h`.
const CAP_SYS_PTRACE: u32 = 19;

/// How large a core dump may be before [`keep_out_of_core_dumps`].
pub(crate) fn core_bytes() -> Option<u64> {
    getrlimit(Resource::RLIMIT_CORE).ok().map(|(soft, _)| soft)
}

/// No core dump of the guard, its shims and inits: keys and tasks' environments are in their memory. An exec ends it.
pub(crate) fn keep_out_of_core_dumps(isolation: Isolation) {
    let done = match isolation {
        Isolation::Namespaces if !family_would_hide() => nix::sys::prctl::set_dumpable(false),
        // A process that can't be dumped does not own its files in /proc, and without privileges could not write the
        // map of its user namespace. The limit does not hold where the kernel hands dumps to a program.
        Isolation::Namespaces | Isolation::UserNamespace | Isolation::Nothing => {
            getrlimit(Resource::RLIMIT_CORE).and_then(|(_, hard)| setrlimit(Resource::RLIMIT_CORE, 0, hard))
        }
    };
    if let Err(errno) = done {
        crate::report::report!("cannot disable core dumps: {errno}");
    }
}

/// Whether this process would not see its own shims and inits any more: with `hidepid` /proc shows what can't be dumped
/// only to those who may trace it. They are noted for a successor by their start times, which it compares.
fn family_would_hide() -> bool {
    let read = |path| std::fs::read_to_string(path).unwrap_or_default();
    hides(&read("/proc/self/mountinfo"), &read("/proc/self/status"))
}

fn hides(mounts: &str, status: &str) -> bool {
    let proc = mounts.lines().rfind(|line| line.split(' ').nth(4) == Some("/proc"));
    let capabilities = status.lines().find_map(|line| line.strip_prefix("CapEff:"));
    let capabilities =
        capabilities.and_then(|digits| u64::from_str_radix(digits.trim(), 16).ok()).unwrap_or(0);
    proc.is_some_and(|line| line.contains("hidepid=")) && capabilities & (1 << CAP_SYS_PTRACE) == 0
}

/// Lets go of the program's own pages that can be read from its file again: what the start needed is rarely
/// needed later. Pages that the loader or the program changed are kept.
pub(crate) fn give_back_program() {
    let unchanged = unchanged_program(&std::fs::read_to_string("/proc/self/smaps").unwrap_or_default());
    // In a loop of its own, so that little comes back at once.
    for (start, end) in unchanged {
        give_back(start, end);
    }
}

fn unchanged_program(maps: &str) -> Vec<(usize, usize)> {
    let (mut candidate, mut unchanged) = (None, Vec::new());
    for line in maps.lines() {
        if let Some(range) = read_only_file(line) {
            candidate = range;
        } else if let Some(changed) = line.strip_prefix("Anonymous:") {
            candidate = candidate.filter(|_| changed.trim() == "0 kB");
        } else if let Some(changed) = line.strip_prefix("Swap:") {
            // The last of the figures that count: changed pages may have been written to swap.
            unchanged.extend(candidate.take().filter(|_| changed.trim() == "0 kB"));
        }
    }
    unchanged
}

/// The first line of a mapping: its range, if it maps a file that can't be written through it.
/// The outer `None` means that the line is not a first line.
fn read_only_file(line: &str) -> Option<Option<(usize, usize)>> {
    let mut fields = line.split_ascii_whitespace();
    let (start, end) = fields.next()?.split_once('-')?;
    let start = usize::from_str_radix(start, 16).ok()?;
    let end = usize::from_str_radix(end, 16).ok()?;
    let permissions = fields.next()?;
    let is_file = fields.nth(3).is_some_and(|path| path.starts_with('/'));
    Some((is_file && !permissions.contains('w')).then_some((start, end)))
}

fn give_back(start: usize, end: usize) {
    // SAFETY: the range maps a file, is not writable and holds no changed page: reading it again gives the same.
    let result = unsafe { libc::madvise(start as *mut libc::c_void, end - start, libc::MADV_DONTNEED) };
    // Locked pages are refused; they simply stay.
    let _kept = Errno::result(result);
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::fixture::{apart, as_init, as_root, kilobytes};

    #[test]
    fn only_pages_that_the_file_still_has_are_given_back() {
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
    fn a_family_hides_where_proc_does_and_nobody_may_trace() {
        let mounts = |options: &str| {
            format!("20 1 0:19 / /sys rw - sysfs sysfs rw\n22 1 0:21 / /proc rw - proc proc rw{options}\n")
        };
        let (may, may_not) = ("CapEff:\t0000000000080000\n", "Name:\tguard\nCapEff:\t0000000000000400\n");
        for (options, status, expected) in
            [(",hidepid=2", may_not, true), (",hidepid=invisible", may, false), ("", may_not, false)]
        {
            assert_eq!(hides(&mounts(options), status), expected, "{options} {status}");
        }
    }

    #[test]
    fn a_family_that_would_hide_is_kept_out_of_core_dumps_by_the_limit() {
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
    fn pages_of_the_program_that_were_read_once_are_given_back() {
        static ONCE: [u8; 16 << 20] = [1; _];
        apart(|| {
            let resident = || kilobytes(&std::fs::read_to_string("/proc/self/smaps_rollup").unwrap(), "Rss:");
            assert!(std::hint::black_box(&ONCE).iter().step_by(4096).all(|byte| *byte == 1));
            let before = resident();
            give_back_program();
            assert!(resident() + 8000 < before, "{before} kB, then {}", resident());
        });
    }
}
