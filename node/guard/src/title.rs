//! What `ps` shows of the guard's family. A process that was forked from the guard has its arguments too: words about
//! itself take their place, so that an operator finds the processes of a service.

use std::ptr;

/// Fields 48 and 51 of proc(5), counted from the first one behind the name, which is number 3.
const ARGUMENTS_BEGIN: usize = 48 - 3;
const ENVIRONMENT_END: usize = 51 - 3;

/// Shows `muster: WORDS` as this process's command line. Nobody may look at its arguments or its environment later: long
/// words go on in there.
pub(crate) fn show(words: &str) {
    let Some([begin, arguments_end, _, end]) = places() else { return };
    let words = format!("muster: {}", words.replace('\0', " "));
    let length = words.len().min(end - begin - 1);
    // What is left of the arguments is wiped; where the words go on behind them, they end with a NUL byte.
    let wiped = (arguments_end - begin).saturating_sub(length).max(1);
    let begin = ptr::with_exposed_provenance_mut::<u8>(begin);
    // SAFETY: the kernel has put arguments and environment there one behind the other, on this process's own stack, to
    // which it may write. `length + wiped` bytes are no more than both have. Nothing borrows them: the standard library
    // makes copies, and libc's own look at the environment ends at a NUL byte.
    unsafe {
        ptr::copy_nonoverlapping(words.as_ptr(), begin, length);
        ptr::write_bytes(begin.add(length), 0, wiped);
    }
}

/// Where the arguments begin and end, and the environment; `None` where that is not told, or is not as usual.
fn places() -> Option<[usize; 4]> {
    let stat = std::fs::read_to_string("/proc/self/stat").ok()?;
    let fields = stat.rsplit_once(") ")?.1.split(' ').collect::<Vec<_>>();
    let places = fields.get(ARGUMENTS_BEGIN..=ENVIRONMENT_END)?.iter().map(|field| field.parse().ok());
    let places: [usize; 4] = places.collect::<Option<Vec<_>>>()?.try_into().ok()?;
    are_usual(places).then_some(places)
}

fn are_usual([begin, arguments_end, environment_begin, end]: [usize; 4]) -> bool {
    begin != 0 && begin < arguments_end && arguments_end == environment_begin && environment_begin <= end
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::fixture::apart;

    /// Fails unless `seen` says yes to the command line of a process that shows these words.
    fn is_seen_as(words: &str, seen: impl FnOnce(&str) -> bool) {
        apart(|| {
            show(words);
            let line = std::fs::read("/proc/self/cmdline").unwrap();
            let line = String::from_utf8_lossy(&line);
            assert!(seen(line.trim_end_matches('\0')), "{line}");
        });
    }

    #[test]
    fn the_words_take_the_place_of_the_arguments() {
        is_seen_as("init web/0 main", |line| line == "muster: init web/0 main");
        let own = std::fs::read("/proc/self/cmdline").expect("it can be read");
        assert!(!own.starts_with(b"muster: "), "those of the parent stay");
    }

    #[test]
    fn long_words_go_on_in_the_environment_and_no_further() {
        let [begin, arguments_end, _, end] = places().expect("they are as usual");
        let behind_arguments = "x".repeat(arguments_end - begin);
        is_seen_as(&behind_arguments, |line| line == format!("muster: {behind_arguments}"));
        let too_long = "x".repeat(end - begin);
        is_seen_as(&too_long, |line| line.starts_with("muster: xxx") && line.len() < end - begin);
    }

    #[test]
    fn nothing_is_written_unless_arguments_and_environment_are_one_piece() {
        assert!(are_usual([1, 2, 2, 2]));
        assert_eq!([[0, 2, 2, 3], [2, 2, 2, 3], [1, 2, 3, 4], [1, 3, 3, 2]].map(are_usual), [false; 4]);
    }
}
