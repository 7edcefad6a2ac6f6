//! Tests the prerequisites of a start, in the helper process that checks paths. A test without a clear result passes.

use std::io::ErrorKind;
use std::os::unix::fs::PermissionsExt;
use std::path::Path;

use muster_core::spec::prerequisite::{Prerequisite, is_system_program};
use muster_unit_ocf::unit::{RunPlan, load, values};
use nix::errno::Errno;

use crate::account::{HostUser, find_group};
use crate::init::program;
use crate::probe_paths::PROGRAM_DIRECTORIES;

pub(crate) fn is_met(prerequisite: &Prerequisite) -> bool {
    match prerequisite {
        Prerequisite::User(name) => has_user(name),
        Prerequisite::Group(name) => has_group(name),
        Prerequisite::Path(path) => !is_absent(Path::new(path)),
        Prerequisite::Program { name, .. } if !name.contains('/') => {
            PROGRAM_DIRECTORIES.iter().any(|directory| can_execute(&Path::new(directory).join(name), true))
        }
        Prerequisite::Program { name, has_default_path } => can_execute(Path::new(name), *has_default_path),
        Prerequisite::Executable(path) => is_absent(Path::new(path)) || can_execute(Path::new(path), false),
        Prerequisite::Unit { name, is_self_contained } => {
            let plan =
                load::find(name).ok().and_then(|unit| RunPlan::read(&unit, values::of_this_host()).ok());
            plan.is_none_or(|plan| can_start(&plan, *is_self_contained))
        }
    }
}

fn has_user(name: &str) -> bool {
    !matches!(HostUser::find(name), Err(Errno::ENOENT))
}

fn has_group(name: &str) -> bool {
    !matches!(find_group(name), Err(Errno::ENOENT))
}

/// A dangling link may point into a file system that is mounted only with the instance.
fn is_absent(path: &Path) -> bool {
    path.metadata().is_err_and(|error| matches!(error.kind(), ErrorKind::NotFound | ErrorKind::NotADirectory))
        && !path.ancestors().any(|part| part.is_symlink() && !part.exists())
}

fn is_executable(path: &Path) -> bool {
    match path.metadata() {
        Ok(metadata) => metadata.is_file() && metadata.permissions().mode() & 0o111 != 0,
        Err(_) => !is_absent(path),
    }
}

fn can_execute(path: &Path, has_default_path: bool) -> bool {
    is_executable(path)
        && program::interpreter_of(path).filter(|it| it.is_absolute()).is_none_or(|it| is_executable(&it))
        && (!has_default_path || program::fault_before(path, &PROGRAM_DIRECTORIES.join(":")).is_none())
}

fn can_start(plan: &RunPlan, is_self_contained: bool) -> bool {
    let has_binds = !plan.sandbox.bind_paths.is_empty() || !plan.sandbox.bind_read_only_paths.is_empty();
    let is_self_contained = is_self_contained && plan.before.is_empty() && plan.required_mounts.is_empty();
    let is_tested =
        |name: &str| !has_binds && name.starts_with('/') && (is_self_contained || is_system_program(name));
    let first = plan.start.first().filter(|line| !line.may_fail && is_tested(&line.program));
    plan.user.as_deref().is_none_or(has_user)
        && plan.group.as_deref().is_none_or(has_group)
        && first.is_none_or(|line| can_execute(Path::new(&line.program), false))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::fixture::write_program;

    #[test]
    fn a_program_needs_its_execute_permission_and_its_interpreter() {
        let directory = tempfile::tempdir().unwrap();
        let path = directory.path().join("run");
        let name = path.display().to_string();
        let program = Prerequisite::Program { name: name.clone(), has_default_path: true };
        assert!(!is_met(&program) && is_met(&Prerequisite::Executable(name)));
        for (text, mode, expected) in [
            ("#!/bin/sh\n", 0o755, true),
            ("#!/bin/sh\n", 0o644, false),
            ("#!/no/shell\n", 0o755, false),
            ("#!/usr/bin/env no-such-shell\n", 0o755, false),
        ] {
            write_program(&path, text, mode);
            assert_eq!(is_met(&program), expected, "{text} {mode:o}");
        }
    }

    #[test]
    fn a_path_behind_a_dangling_link_is_not_judged() {
        let directory = tempfile::tempdir().unwrap();
        let path = Prerequisite::Path(directory.path().join("link/file").display().to_string());
        assert!(!is_met(&path));
        std::os::unix::fs::symlink("/not/mounted", directory.path().join("link")).unwrap();
        assert!(is_met(&path));
    }

    #[test]
    fn a_unit_needs_its_program_and_its_user() {
        let directory = tempfile::tempdir().unwrap();
        let path = directory.path().join("a.service");
        let unit = Prerequisite::Unit { name: path.display().to_string(), is_self_contained: true };
        for (settings, expected) in [
            ("ExecStart=/bin/sleep 1", true),
            ("ExecStart=/no/program", false),
            ("ExecStart=/bin/sleep 1\nUser=no-such-user", false),
        ] {
            std::fs::write(&path, format!("[Service]\n{settings}\n")).unwrap();
            assert_eq!(is_met(&unit), expected, "{settings}");
        }
    }
}
