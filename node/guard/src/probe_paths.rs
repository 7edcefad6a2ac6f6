//! The helper process that the guard starts to check which required paths exist on this host.

use std::fs;
use std::path::Path;

use muster_core::spec::HostPath;
use muster_unit_ocf::unit::{claim, load};

use crate::lan::GatewayProbe;
use crate::mount_table::{self, Mount};
use crate::protocol::LOOK_PATHS_MAX;

/// The default `PATH` of tasks.
pub(crate) const PROGRAM_DIRECTORIES: [&str; 6] =
    ["/usr/local/sbin", "/usr/local/bin", "/usr/sbin", "/usr/bin", "/sbin", "/bin"];

/// Returns a bit mask in which bit N is set if path N is missing.
pub(crate) fn missing(paths: &[HostPath]) -> u8 {
    // Read the mount table once instead of accessing each mount, which may hang.
    let mounts = mount_table::read().unwrap_or_default();
    let bit = |(at, path): (usize, &HostPath)| u8::from(!is_there(path, &mounts)) << at;
    paths.iter().take(LOOK_PATHS_MAX).enumerate().map(bit).fold(0, |bits, bit| bits | bit)
}

fn is_there(path: &HostPath, mounts: &[Mount]) -> bool {
    match path {
        HostPath::Empty(path) => fs::read_dir(path).map_or(true, |mut entries| entries.next().is_none()),
        HostPath::Exists(program) if !program.contains('/') => {
            PROGRAM_DIRECTORIES.iter().any(|directory| Path::new(directory).join(program).is_file())
        }
        HostPath::Exists(path) => Path::new(path).exists(),
        HostPath::Unit(name) => load::find(name).is_ok(),
        HostPath::FreeUnit(name) => !claim::is_claimed(name),
        HostPath::Prerequisites(all) => all.iter().all(crate::prerequisites::is_met),
        // Agents never ask the guard about these.
        HostPath::Image(_) | HostPath::TimedOut(_) => false,
        HostPath::Vip(probe) => !GatewayProbe::finds_silence(probe),
        HostPath::Mounted(path) => {
            let Ok(path) = fs::canonicalize(path) else { return false };
            mounts.iter().any(|mount| mount.point == path)
        }
    }
}

#[cfg(test)]
mod tests {
    use muster_core::id::{ServiceName, TaskName};
    use muster_core::spec::{Driver, Mode, ServiceSpec, TaskSpec, UnitSpec};

    use super::*;

    #[test]
    fn a_name_without_a_slash_is_a_program() {
        assert_eq!(missing(&["sh", "no-such-program"].map(|name| HostPath::Exists(name.to_owned()))), 0b10);
    }

    #[test]
    fn a_directory_is_no_mount_point() {
        let directory = tempfile::tempdir().unwrap();
        let path = directory.path().display().to_string();
        let missing = |paths: &[HostPath]| super::missing(paths);
        assert_eq!(missing(&[HostPath::Exists(path.clone()), HostPath::Mounted(path.clone())]), 0b10);
        assert_eq!(
            missing(&[HostPath::Exists(format!("{path}/a")), HostPath::Mounted("/proc".to_owned())]),
            0b01
        );
        assert_eq!(missing(&[HostPath::Mounted("/proc/".to_owned())]), 0);
        std::fs::write(directory.path().join("a.service"), "[Service]\nExecStart=/bin/a\n").unwrap();
        let unit = |name: &str| HostPath::Unit(format!("{path}/{name}"));
        assert_eq!(missing(&[unit("a.service"), unit("b.service")]), 0b10);
        assert_eq!(missing(&[HostPath::FreeUnit(format!("{path}/a.service"))]), 0);
    }

    #[test]
    fn unit_that_systemd_would_start_fails_the_path_probe() {
        crate::fixture::as_root(|| {
            crate::fixture::as_init(|| {
                nix::mount::mount(
                    Some("test"),
                    "/run",
                    Some("tmpfs"),
                    nix::mount::MsFlags::empty(),
                    None::<&str>,
                )
                .unwrap();
                fs::create_dir_all("/run/systemd/system/timers.target.wants").unwrap();
                fs::write("/run/systemd/system/job.service", "[Service]\n").unwrap();
                let task = TaskSpec::new(
                    TaskName::new("main").unwrap(),
                    Driver::Unit(UnitSpec::new("job.service".into())),
                );
                let job =
                    ServiceSpec::with_defaults(ServiceName::new("job").unwrap(), Mode::Exclusive, vec![task]);
                let needs: Vec<_> = job.needs().map(|need| need.into_owned()).collect();
                assert_eq!(missing(&needs), 0);
                fs::write("/run/systemd/system/timers.target.wants/job.timer", "").unwrap();
                assert_eq!(missing(&needs), 0b10);
            })
        });
    }
}
