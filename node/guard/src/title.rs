//! Sets the process title that `ps` shows. The guard's forked processes would otherwise all show its arguments; with their own
//! titles, an operator can find the processes of a service.

use std::ptr;

use crate::process_stat::ProcessStat;

/// Sets this process's command line to `muster: WORDS`. The process must not read its arguments or environment afterwards, because
/// a long title overwrites both.
pub(crate) fn show(words: &str) {
    let Some([begin, arguments_end, _, end]) = places() else { return };
    let words = format!("muster: {}", words.replace('\0', " "));
    let length = words.len().min(end - begin - 1);
    // Zero the rest of the arguments. A title that extends beyond them gets one terminating NUL byte.
    let wiped = (arguments_end - begin).saturating_sub(length).max(1);
    let begin = ptr::with_exposed_provenance_mut::<u8>(begin);
    // SAFETY: the kernel placed the arguments and the environment contiguously on this process's writable stack, and
    // `length + wiped` does not exceed their combined size. Nothing borrows them: the standard library makes copies, and libc stops
    // reading an environment string at a NUL byte.
    unsafe {
        ptr::copy_nonoverlapping(words.as_ptr(), begin, length);
        ptr::write_bytes(begin.add(length), 0, wiped);
    }
}

/// Returns the start and end addresses of the arguments and of the environment, or `None` if they are unavailable or not contiguous.
fn places() -> Option<[usize; 4]> {
    let stat = std::fs::read_to_string("/proc/self/stat").ok()?;
    let places = ProcessStat::parse(&stat)?.argument_and_environment_addresses()?;
    are_usual(places).then_some(places)
}

fn are_usual([begin, arguments_end, environment_begin, end]: [usize; 4]) -> bool {
    begin != 0 && begin < arguments_end && arguments_end == environment_begin && environment_begin <= end
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::fixture::apart;

    /// Sets the title in a child process, and asserts that `seen` accepts its command line.
    fn is_seen_as(words: &str, seen: impl FnOnce(&str) -> bool) {
        apart(|| {
            show(words);
            let line = std::fs::read("/proc/self/cmdline").unwrap();
            let line = String::from_utf8_lossy(&line);
            assert!(seen(line.trim_end_matches('\0')), "{line}");
        });
    }

    #[test]
    fn title_replaces_the_arguments() {
        is_seen_as("init web/0 main", |line| line == "muster: init web/0 main");
        let own = std::fs::read("/proc/self/cmdline").expect("it can be read");
        assert!(!own.starts_with(b"muster: "), "those of the parent stay");
    }

    #[test]
    fn long_title_extends_into_the_environment_and_no_further() {
        let [begin, arguments_end, _, end] = places().expect("they are as usual");
        let behind_arguments = "x".repeat(arguments_end - begin);
        is_seen_as(&behind_arguments, |line| line == format!("muster: {behind_arguments}"));
        let too_long = "x".repeat(end - begin);
        is_seen_as(&too_long, |line| line.starts_with("muster: xxx") && line.len() < end - begin);
    }

    #[test]
    fn title_needs_contiguous_arguments_and_environment() {
        assert!(are_usual([1, 2, 2, 2]));
        assert_eq!([[0, 2, 2, 3], [2, 2, 2, 3], [1, 2, 3, 4], [1, 3, 3, 2]].map(are_usual), [false; 4]);
    }
}
