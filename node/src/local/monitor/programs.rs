//! Finds processes whose executable was replaced after they started, for example by a package upgrade.

use std::fs;
use std::path::{Path, PathBuf};
use std::time::{Duration, UNIX_EPOCH};

use muster_guard::process_stat::ProcessStat;

/// The maximum number of processes that are inspected for one task.
const MAX_PROCESSES: usize = 64;
/// The unit of the start time in `/proc/PID/stat`. `USER_HZ` is 100 on all supported architectures.
const TICK: Duration = Duration::from_millis(10);
/// The boot time in `/proc/stat` is rounded to seconds.
const ROUNDING: Duration = Duration::from_secs(2);
/// Where a program is looked for if its command line has no path.
const DIRECTORIES: [&str; 4] = ["/usr/local/sbin", "/usr/local/bin", "/usr/sbin", "/usr/bin"];
/// The link to a replaced executable that was a mount point in a sandbox (`ExecPaths`). It has lost its path.
const DETACHED: &str = "/ (deleted)";

/// Returns a replaced executable of this process or of a descendant. Muster's own is excluded: it wraps some tasks, and
/// its upgrade needs no restart.
pub(super) fn replaced(pid: i32) -> Option<PathBuf> {
    let own = std::env::current_exe().ok().map(|path| without_deleted(&path).unwrap_or(path));
    let is_own = |path: &PathBuf| own.as_ref().is_some_and(|own| own.file_name() == path.file_name());

    let mut processes = vec![pid.to_string()];
    let mut next = 0;
    while next < MAX_PROCESSES
        && let Some(pid) = processes.get(next).cloned()
    {
        let process = Path::new("/proc").join(&pid);
        if let Some(program) = replaced_program(&process).filter(|program| !is_own(program)) {
            return Some(program);
        }

        let children =
            fs::read_to_string(process.join("task").join(&pid).join("children")).unwrap_or_default();
        processes.extend(children.split_whitespace().take(MAX_PROCESSES).map(str::to_owned));
        next += 1;
    }
    None
}

fn replaced_program(process: &Path) -> Option<PathBuf> {
    match fs::read_link(process.join("exe")) {
        Ok(link) if link != Path::new(DETACHED) => without_deleted(&link).filter(|path| path.exists()),
        // Reading the link needs a capability that the packaged agent does not have.
        Ok(_) | Err(_) => newer_than_process(process),
    }
}

fn without_deleted(link: &Path) -> Option<PathBuf> {
    link.to_str()?.strip_suffix(" (deleted)").map(PathBuf::from)
}

/// Returns the executable of a process, found by its name, if that file was created after the process started.
fn newer_than_process(process: &Path) -> Option<PathBuf> {
    let stat = fs::read_to_string(process.join("stat")).ok()?;
    let stat = ProcessStat::parse(&stat)?;
    let name = stat.name;
    let ticks = stat.started_ticks()?;
    let system = fs::read_to_string("/proc/stat").ok()?;
    let boot = system.lines().find_map(|line| line.strip_prefix("btime "))?.parse().ok()?;
    let since_boot = Duration::from_millis(ticks.checked_mul(u64::from(TICK.subsec_millis()))?);
    let started = UNIX_EPOCH + Duration::from_secs(boot) + since_boot;
    // Servers rewrite their command line, as in "nginx: master process /usr/sbin/nginx". The kernel truncates the name.
    let command_line = fs::read(process.join("cmdline")).ok()?;
    let command_line = String::from_utf8_lossy(&command_line);
    let has_name = |word: &&str| {
        word.starts_with('/') && word.rsplit('/').next().is_some_and(|file| file.starts_with(name))
    };
    let named = command_line.split(['\0', ' ']).take(4).filter(has_name).map(PathBuf::from);
    let usual = DIRECTORIES.iter().map(|directory| Path::new(directory).join(name));
    let program = named.chain(usual).find(|path| path.is_file())?;
    (program.metadata().ok()?.created().ok()? > started + ROUNDING).then_some(program)
}
