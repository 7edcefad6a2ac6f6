//! Resolves the names of system calls and their groups.

use syscalls::Sysno;

const GROUPS: &str = include_str!("groups.txt");

/// The numbers of a system call or `@group`. A name that this architecture does not have yields none.
pub(super) fn numbers(name: &str) -> Vec<i64> {
    if name == "@known" {
        return Sysno::iter().map(|call| call.id().into()).collect();
    }
    if !name.starts_with('@') {
        // The kernel's tables use either name, depending on the architecture.
        let call = name.parse::<Sysno>().ok().or_else(|| name.strip_prefix("new")?.parse().ok());
        return call.map(|call| call.id().into()).into_iter().collect();
    }
    let members = GROUPS.lines().find_map(|line| line.strip_prefix(name)?.strip_prefix(' '));
    members.into_iter().flat_map(str::split_whitespace).flat_map(numbers).collect()
}

#[cfg(test)]
mod tests {
    use muster_core::spec::driver::sandbox::SYSTEM_CALL_GROUPS;

    use super::*;

    #[test]
    fn every_group_of_the_service_file_is_defined() {
        let defined =
            GROUPS.lines().filter_map(|line| line.split(' ').next().filter(|name| name.starts_with('@')));
        let mut defined: Vec<&str> = defined.chain(["@known"]).collect();
        defined.sort_unstable();
        assert_eq!(defined.join(" "), SYSTEM_CALL_GROUPS);
        assert!(numbers("@system-service").contains(&Sysno::execve.id().into()));
        assert!(!numbers("@system-service").contains(&Sysno::mount.id().into()));
    }
}
