//! Parses `/proc/PID/stat`. It allocates nothing, because the guard uses it to find the processes that it must kill.

use std::str::FromStr;

// The numbers of the fields in proc(5).
const STATE: usize = 3;
const PARENT: usize = 4;
const CPU_TIMES: [usize; 4] = [14, 15, 16, 17];
const START_TIME: usize = 22;
const ARGUMENTS_BEGIN: usize = 48;
const ARGUMENTS_END: usize = 49;
const ENVIRONMENT_BEGIN: usize = 50;
const ENVIRONMENT_END: usize = 51;

/// The text of the file. A method returns `None` if its field is missing or malformed.
#[derive(Clone, Copy, Debug)]
pub struct ProcessStat<'a> {
    /// The name of the program, which the kernel truncates.
    pub name: &'a str,
    /// The fields from the state on.
    fields: &'a str,
}

impl<'a> ProcessStat<'a> {
    /// Returns `None` if the text has no name.
    #[must_use]
    pub fn parse(text: &'a str) -> Option<Self> {
        // The name may contain anything, but the last parenthesis ends it.
        let (name, fields) = text.split_once('(')?.1.rsplit_once(')')?;
        Some(Self { name, fields })
    }

    /// Whether the process has exited but has not been reaped.
    #[must_use]
    pub fn is_zombie(&self) -> Option<bool> {
        self.field(STATE).map(|state: char| matches!(state, 'Z' | 'X'))
    }

    /// The parent's PID.
    #[must_use]
    pub fn parent(&self) -> Option<i32> {
        self.field(PARENT)
    }

    /// User and system time in clock ticks, including that of reaped children.
    #[must_use]
    pub fn cpu_ticks(&self) -> Option<u64> {
        CPU_TIMES.into_iter().try_fold(0_u64, |sum, number| sum.checked_add(self.field(number)?))
    }

    /// The start time, in clock ticks since boot.
    #[must_use]
    pub fn started_ticks(&self) -> Option<u64> {
        self.field(START_TIME)
    }

    /// The start and end addresses of the arguments, then those of the environment.
    pub(crate) fn argument_and_environment_addresses(&self) -> Option<[usize; 4]> {
        Some([
            self.field(ARGUMENTS_BEGIN)?,
            self.field(ARGUMENTS_END)?,
            self.field(ENVIRONMENT_BEGIN)?,
            self.field(ENVIRONMENT_END)?,
        ])
    }

    fn field<T: FromStr>(&self, number: usize) -> Option<T> {
        self.fields.split_ascii_whitespace().nth(number - STATE)?.parse().ok()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn fields_are_found_when_the_name_resembles_them() {
        let fields: Vec<_> = (4..=51).map(|number| number.to_string()).collect();
        let text = format!("7 (a) S 1 (b) Z {}\n", fields.join(" "));
        let stat = ProcessStat::parse(&text).unwrap();

        assert_eq!((stat.name, stat.is_zombie(), stat.parent()), ("a) S 1 (b", Some(true), Some(4)));
        assert_eq!((stat.cpu_ticks(), stat.started_ticks()), (Some(14 + 15 + 16 + 17), Some(22)));
        assert_eq!(stat.argument_and_environment_addresses(), Some([48, 49, 50, 51]));
    }

    #[test]
    fn a_missing_or_malformed_field_has_no_value() {
        assert!(ProcessStat::parse("").is_none());

        let stat = ProcessStat::parse("7 () S x").unwrap();
        assert_eq!((stat.is_zombie(), stat.parent(), stat.started_ticks()), (Some(false), None, None));
    }
}
