//! Resolves the names of system calls. Groups such as `@system-service` are read from the host's systemd, so they have the same
//! members as for its own units.

use std::collections::{BTreeMap, BTreeSet};
use std::process::{Command, Stdio};

use muster_base::subprocess::run_unlimited;
use syscalls::Sysno;

const PROGRAM: &str = "systemd-analyze";

/// The number of a system call, if this architecture has it.
pub(super) fn number(name: &str) -> Option<i64> {
    // The kernel's tables use either name, depending on the architecture.
    let call = name.parse::<Sysno>().ok().or_else(|| name.strip_prefix("new")?.parse().ok());
    call.map(|call| call.id().into())
}

/// The members of each group: system calls and other groups.
#[derive(Debug, Default)]
pub(super) struct Groups(BTreeMap<String, Vec<String>>);

impl Groups {
    /// Asks the host's systemd, which need not be running.
    #[expect(
        clippy::disallowed_methods,
        reason = "it is part of the task, and exits before the program starts"
    )]
    pub fn of_host() -> Result<Self, String> {
        let mut command = Command::new(PROGRAM);
        command.args(["--no-pager", "syscall-filter"]).stdin(Stdio::null());
        // This is the guard's search path, not the task's.
        command.env_clear().envs(std::env::var_os("PATH").map(|path| ("PATH", path)));
        let why = match run_unlimited(&mut command) {
            Err(error) => error.to_string(),
            Ok(output) if !output.status.success() => {
                format!("{}: {}", output.status, String::from_utf8_lossy(&output.stderr).trim())
            }
            Ok(output) => match Self::parse(&String::from_utf8_lossy(&output.stdout)) {
                groups if groups.0.contains_key("@default") => return Ok(groups),
                _ => "it lists no group @default".to_owned(),
            },
        };
        Err(format!(
            "cannot read the groups of system calls with '{PROGRAM} syscall-filter': {why}; install the package systemd \
             on this host, or use a filter that only denies system calls by name"
        ))
    }

    /// A group's name starts a line, and its members are indented. Comments start with `#`.
    fn parse(text: &str) -> Self {
        let mut groups: Vec<(String, Vec<String>)> = Vec::new();
        for line in text.lines().filter(|line| !line.trim_start().starts_with('#')) {
            if line.starts_with('@') {
                groups.push((line.trim_end().to_owned(), Vec::new()));
            } else if line.starts_with([' ', '\t'])
                && let Some((_, members)) = groups.last_mut()
            {
                members.extend(line.split_whitespace().map(str::to_owned));
            }
        }
        Self(groups.into_iter().collect())
    }

    /// The numbers of a system call or `@group`; `None` if this host has no such name.
    pub fn numbers(&self, name: &str) -> Option<BTreeSet<i64>> {
        if !name.starts_with('@') {
            return number(name).map(|call| [call].into());
        }
        let mut seen = BTreeSet::new();
        let mut pending = Vec::from_iter(self.0.get(name)?);
        while let Some(member) = pending.pop() {
            if seen.insert(member) {
                pending.extend(self.0.get(member).into_iter().flatten());
            }
        }
        Some(seen.into_iter().filter_map(|member| number(member)).collect())
    }

    /// The system calls that the host's systemd knows. Versions before 247 do not list them.
    pub fn known(&self) -> BTreeSet<i64> {
        self.numbers("@known").unwrap_or_else(|| Sysno::iter().map(|call| call.id().into()).collect())
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    #[test]
    fn groups_include_other_groups_and_skip_comments_and_unknown_calls() {
        let groups = Groups::parse(
            "@a\n    # write\n    read\n    @b\n\n@b\n    @a\n    close\n    none\n#   mount\n",
        );
        let expected = [Sysno::read, Sysno::close].map(|call| i64::from(call.id()));
        assert_eq!(groups.numbers("@a"), Some(expected.into()));
        assert_eq!((groups.numbers("@c"), groups.numbers("none")), (None, None));
    }

    proptest! {
        #[test]
        fn any_listing_resolves_only_to_calls_that_it_names(text in "((@[ab]|  @[ab]|  read|  # write|\\PC{0,3})\n){0,12}") {
            let calls = Groups::parse(&text).numbers("@a").unwrap_or_default();
            prop_assert!(!calls.contains(&Sysno::write.id().into()));
        }
    }
}
