//! Tests the prerequisites of a start, in the helper process that checks paths. A test without a clear result passes.

use std::fs::File;
use std::io::{ErrorKind, Read};
use std::os::unix::fs::{MetadataExt, PermissionsExt};
use std::path::Path;

use muster_core::spec::prerequisite::{Prerequisite, has_own_files, is_system_program};
use muster_unit_ocf::agent::ROOT;
use muster_unit_ocf::unit::{RunPlan, load, values};
use nix::errno::Errno;
use nix::sys::statvfs::{FsFlags, statvfs};

use crate::account::{HostUser, find_group};
use crate::init::program;
use crate::lan::TUN_DEVICE;
use crate::probe_paths::PROGRAM_DIRECTORIES;

/// A resource agent loads its library within this many bytes.
const AGENT_HEAD_BYTES: u64 = 16 * 1024;

pub(crate) fn is_met(prerequisite: &Prerequisite) -> bool {
    match prerequisite {
        Prerequisite::User(name) => has_user(name),
        Prerequisite::Group(name) => has_group(name),
        Prerequisite::Path(path) => !is_absent(Path::new(path)),
        Prerequisite::Directory(path) => can_create(Path::new(path)),
        Prerequisite::Program { name, user, .. } if !name.contains('/') => {
            let mut paths = PROGRAM_DIRECTORIES.iter().map(|directory| Path::new(directory).join(name));
            paths.any(|path| can_execute(&path, true) && !is_forbidden(&path, user.as_deref()))
        }
        Prerequisite::Program { name, has_default_path, user } => {
            can_execute(Path::new(name), *has_default_path) && !is_forbidden(Path::new(name), user.as_deref())
        }
        Prerequisite::Executable(path) => is_absent(Path::new(path)) || can_execute(Path::new(path), false),
        Prerequisite::OcfLibrary(agent) => has_library(Path::new(agent), Path::new(ROOT)),
        Prerequisite::Unit { name, is_self_contained, is_sandboxed } => {
            let Ok(unit) = load::find(name) else { return true };
            match RunPlan::read_with(&unit, values::of_this_host(), *is_sandboxed) {
                Ok(plan) => can_start(&plan, *is_self_contained),
                // The service may write a drop-in that removes the unsupported setting.
                Err(_) => !*is_self_contained,
            }
        }
        Prerequisite::Tun => has_driver(Path::new(TUN_DEVICE)),
    }
}

fn has_library(agent: &Path, ocf_root: &Path) -> bool {
    let uses_library = || {
        let mut head = Vec::new();
        File::open(agent).and_then(|file| file.take(AGENT_HEAD_BYTES).read_to_end(&mut head)).is_ok()
            && String::from_utf8_lossy(&head)
                .lines()
                .any(|line| line.starts_with(". ") && line.contains("ocf-shellfuncs"))
    };
    let places = ["lib/heartbeat/ocf-shellfuncs", "resource.d/heartbeat/.ocf-shellfuncs"];
    places.iter().any(|place| ocf_root.join(place).exists()) || !uses_library()
}

/// Opening a device loads its kernel module, as a start would.
fn has_driver(device: &Path) -> bool {
    let error = File::open(device).err().and_then(|error| error.raw_os_error());
    !matches!(error, Some(libc::ENOENT | libc::ENODEV | libc::ENXIO))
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

fn is_mounted_with(path: &Path, flag: FsFlags) -> bool {
    statvfs(path).is_ok_and(|file_system| file_system.flags().contains(flag))
}

fn can_create(directory: &Path) -> bool {
    let parent = || directory.ancestors().find(|part| part.exists());
    !is_absent(directory) || parent().is_none_or(|parent| !is_mounted_with(parent, FsFlags::ST_RDONLY))
}

/// Whether only another user may execute a file, or search a directory above it. Any permission of the group counts as
/// sufficient, because those bits are also the mask of an access control list.
fn is_forbidden(path: &Path, user: Option<&str>) -> bool {
    let Some(uid) = user.and_then(|name| HostUser::find(name).ok()).map(|user| user.uid) else {
        return false;
    };
    let mut parts = path.ancestors().filter_map(|part| part.metadata().ok());
    !uid.is_root() && parts.any(|part| part.uid() != uid.as_raw() && part.mode() & 0o011 == 0)
}

fn is_executable(path: &Path) -> bool {
    match path.metadata() {
        Ok(metadata) => {
            metadata.is_file()
                && metadata.permissions().mode() & 0o111 != 0
                && !is_mounted_with(path, FsFlags::ST_NOEXEC)
        }
        Err(_) => !is_absent(path),
    }
}

fn can_execute(path: &Path, has_default_path: bool) -> bool {
    is_executable(path)
        && program::interpreter_of(path).filter(|it| it.is_absolute()).is_none_or(|it| is_executable(&it))
        && (!has_default_path || program::fault_before(path, &PROGRAM_DIRECTORIES.join(":")).is_none())
}

fn can_start(plan: &RunPlan, is_self_contained: bool) -> bool {
    let is_self_contained = is_self_contained && plan.before.is_empty() && plan.required_mounts.is_empty();
    plan.user.as_deref().is_none_or(has_user)
        && plan.group.as_deref().is_none_or(has_group)
        && (has_own_files(&plan.sandbox) || has_paths(plan, is_self_contained))
}

/// Tests the paths that the first `ExecStart` command needs.
fn has_paths(plan: &RunPlan, is_self_contained: bool) -> bool {
    let Some(line) = plan.start.first().filter(|line| !line.may_fail) else { return true };
    let program = Path::new(&line.program);
    if !is_self_contained {
        return !program.is_absolute() || !is_system_program(&line.program) || can_execute(program, false);
    }

    let own: Vec<_> =
        plan.directories.iter().map(|directory| Path::new(directory.base).join(&directory.name)).collect();
    // An optional path begins with `-`, so it is not absolute.
    let is_of_host = |path: &Path| {
        path.is_absolute()
            && !own.iter().any(|directory| path.starts_with(directory) || directory.starts_with(path))
    };
    let files = plan.env_files.iter().filter(|path| !path.contains(['*', '?']));
    let is_privileged = line.as_root || !plan.sandbox.ambient_capabilities.is_empty();
    let user = if is_privileged { None } else { plan.user.as_deref() };

    own.iter().all(|directory| can_create(directory))
        && files.chain(&plan.directory).map(Path::new).all(|path| !is_of_host(path) || !is_absent(path))
        && (!is_of_host(program) || (can_execute(program, false) && !is_forbidden(program, user)))
}

#[cfg(test)]
mod tests {
    use nix::mount::{MsFlags, mount};

    use super::*;
    use crate::fixture::{STRANGER, as_init, as_root, write_program};

    #[test]
    fn a_program_needs_its_execute_permission_and_its_interpreter() {
        let directory = tempfile::tempdir().unwrap();
        let path = directory.path().join("run");
        let name = path.display().to_string();
        let program = Prerequisite::Program { name: name.clone(), has_default_path: true, user: None };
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
    fn a_program_is_forbidden_only_if_no_group_could_execute_it() {
        let (directory, stranger) = (tempfile::tempdir().unwrap(), STRANGER.to_string());
        let path = directory.path().join("run");
        let owner = directory.path().metadata().unwrap().uid().to_string();
        write_program(&path, "#!/bin/sh\n", 0o744);
        assert!(is_forbidden(&path, Some(stranger.as_str())));
        assert!([None, Some("0"), Some(owner.as_str())].into_iter().all(|user| !is_forbidden(&path, user)));
        assert!(!is_forbidden(Path::new("/bin/sh"), Some(stranger.as_str())));
    }

    #[test]
    fn the_options_of_a_mount_are_tested() {
        let directory = tempfile::tempdir().unwrap();
        let (point, path) = (directory.path(), directory.path().join("run"));
        as_root(|| {
            as_init(|| {
                let mount_with =
                    |flags: MsFlags| mount(Some("test"), point, Some("tmpfs"), flags, None::<&str>).unwrap();
                mount_with(MsFlags::MS_NOEXEC);
                std::fs::write(&path, "#!/bin/sh\n").unwrap();
                std::fs::set_permissions(&path, std::fs::Permissions::from_mode(0o755)).unwrap();
                assert!(!can_execute(&path, false) && can_create(&point.join("a/b")));
                mount_with(MsFlags::MS_RDONLY);
                assert!(can_create(point) && !can_create(&point.join("a/b")));
            });
        });
    }

    #[test]
    fn only_an_agent_that_loads_the_library_needs_it() {
        let directory = tempfile::tempdir().unwrap();
        let (root, agent) = (directory.path(), directory.path().join("agent"));
        std::fs::write(&agent, "#!/bin/sh\n# needs no ocf-shellfuncs\n").unwrap();
        assert!(has_library(&agent, root));
        std::fs::write(&agent, "#!/bin/sh\n. ${OCF_FUNCTIONS_DIR}/ocf-shellfuncs\n").unwrap();
        assert!(!has_library(&agent, root));
        std::fs::create_dir_all(root.join("lib/heartbeat")).unwrap();
        std::fs::write(root.join("lib/heartbeat/ocf-shellfuncs"), "").unwrap();
        assert!(has_library(&agent, root));
    }

    #[test]
    fn a_missing_device_has_no_driver() {
        let directory = tempfile::tempdir().unwrap();
        assert!(has_driver(Path::new("/dev/null")) && !has_driver(&directory.path().join("tun")));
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
    fn a_unit_needs_its_program_user_paths_and_supported_settings() {
        let directory = tempfile::tempdir().unwrap();
        let path = directory.path().join("a.service");
        let unit = Prerequisite::Unit {
            name: path.display().to_string(),
            is_self_contained: true,
            is_sandboxed: true,
        };
        for (settings, expected) in [
            ("ExecStart=/bin/sleep 1", true),
            ("ExecStart=/no/program", false),
            ("ExecStart=/bin/sleep 1\nUser=no-such-user", false),
            ("ExecStart=/bin/sleep 1\nDynamicUser=yes", false),
            ("ExecStart=/bin/sleep 1\nWorkingDirectory=/no/directory", false),
            ("ExecStart=/bin/sleep 1\nEnvironmentFile=/no/file", false),
            ("ExecStart=/bin/sleep 1\nWorkingDirectory=-/no/directory\nEnvironmentFile=-/no/file", true),
            ("ExecStart=/bin/sleep 1\nWorkingDirectory=/no/directory\nExecStartPre=/bin/sleep 1", true),
        ] {
            std::fs::write(&path, format!("[Service]\n{settings}\n")).unwrap();
            assert_eq!(is_met(&unit), expected, "{settings}");
        }
    }
}
