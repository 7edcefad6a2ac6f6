//! `muster find-replaced-files`: finds the processes that execute a library or program which has been replaced on disk.
//!
//! The agent may not read the memory maps of other users' processes, so it has the guard run this program in the host's PID
//! namespace. The guard itself reads nothing. Reading a map locks the process's memory as briefly as `ps` does.

use std::collections::BTreeSet;
use std::fs::{self, File, Metadata};
use std::io::{self, BufRead, BufReader, Read, Write};
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};

use serde::{Deserialize, Serialize};

/// The subcommand of `muster` that calls [`run`].
pub const SUBCOMMAND: &str = "find-replaced-files";
/// The targets of a request share this number of processes.
const MAX_PROCESSES: usize = 4096;
/// The least and the most processes of one target. Parents come first, and their workers have the same libraries.
const PROCESSES_PER_TARGET: (usize, usize) = (8, 64);
/// The most threads of one process whose children are listed.
const MAX_THREADS: usize = 32;
/// Holds about 30,000 mappings, several times those of a large Java program.
const MAX_MAP_BYTES: u64 = 4 << 20;
/// The most paths in [`Response::watched`], each of which costs the agent a `stat` every few seconds.
const MAX_WATCHED: usize = 512;
/// The kernel's suffix for the path of a file that has been unlinked.
const DELETED: &str = " (deleted)";

/// A process to be inspected. A request is a list of them.
#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
pub struct Target {
    /// Its ID on the host.
    pub pid: i32,
    /// The processes and files that count.
    pub scope: Scope,
}

/// The processes and files of a [`Target`].
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Scope {
    /// The libraries of this process.
    Process,
    /// The libraries of all processes of its task, except those that run `muster`.
    TaskLibraries,
    /// The libraries and executables of the same processes.
    Task,
}

/// The replaced files that a target executes.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Replaced {
    /// Their paths.
    pub files: BTreeSet<String>,
    /// When the newest of their replacements was installed, in nanoseconds since 1970. It identifies the update.
    pub installed_ns: i64,
}

/// The result of a request.
#[derive(Debug, Default, Serialize, Deserialize)]
pub struct Response {
    /// One entry for each target.
    pub targets: Vec<Replaced>,
    /// The paths whose replacement or removal can change the result.
    pub watched: BTreeSet<String>,
}

/// Answers one request of the agent that listens on `socket`.
///
/// # Errors
/// If the exchange fails.
pub fn run(socket: &Path) -> io::Result<()> {
    let (mut agent, request) = crate::exchange::receive(socket)?;
    let targets: Vec<Target> = serde_json::from_slice(&request)?;
    let limit = (MAX_PROCESSES / targets.len().max(1)).clamp(PROCESSES_PER_TARGET.0, PROCESSES_PER_TARGET.1);
    let mut watched = BTreeSet::new();
    let targets = targets.iter().map(|target| inspect(*target, limit, &mut watched)).collect();
    agent.write_all(&serde_json::to_vec(&Response { targets, watched })?)
}

/// A process that has exited or cannot be read has no replaced files.
fn inspect(Target { pid, scope }: Target, limit: usize, watched: &mut BTreeSet<String>) -> Replaced {
    let own = executable("self");
    let mut watch = |path: String| watched.extend((watched.len() < MAX_WATCHED).then_some(path));
    let processes = if scope == Scope::Process { vec![pid.to_string()] } else { task_of(pid, limit) };
    let mut replaced = Replaced::default();
    for pid in processes {
        let program = executable(&pid);
        if scope != Scope::Process && program.file_name() == own.file_name() {
            continue;
        }
        let Ok(map) = File::open(format!("/proc/{pid}/maps")) else { continue };
        let lines = BufReader::new(map.take(MAX_MAP_BYTES)).split(b'\n').map_while(Result::ok);
        for mapping in lines.filter_map(|line| Mapping::parse(str::from_utf8(&line).ok()?)) {
            if scope != Scope::Task && Path::new(&mapping.path) == program {
                continue;
            }
            if !mapping.is_deleted {
                watch(mapping.path);
            } else if let Some((path, file)) = mapping.replacement() {
                if replaced.files.is_empty() {
                    watch(format!("/proc/{pid}"));
                }
                watch(path);
                let installed_ns =
                    file.ctime().saturating_mul(1_000_000_000).saturating_add(file.ctime_nsec());
                replaced.installed_ns = replaced.installed_ns.max(installed_ns);
                replaced.files.insert(mapping.path);
            }
        }
    }
    replaced
}

/// The path is empty if it is unknown.
fn executable(pid: &str) -> PathBuf {
    let link = fs::read_link(format!("/proc/{pid}/exe")).unwrap_or_default();
    link.to_str().and_then(|text| text.strip_suffix(DELETED)).map(PathBuf::from).unwrap_or(link)
}

/// Lists the descendants of the command's parent, which also adopts the task's orphans.
fn task_of(command: i32, limit: usize) -> Vec<String> {
    let status = fs::read(format!("/proc/{command}/status")).unwrap_or_default();
    let status = String::from_utf8_lossy(&status);
    let Some(reaper) = status.lines().find_map(|line| line.strip_prefix("PPid:")) else { return Vec::new() };

    let mut processes = children(reaper.trim());
    let mut next = 0;
    while processes.len() < limit
        && let Some(parent) = processes.get(next)
    {
        processes.extend(children(parent));
        next += 1;
    }
    processes.truncate(limit);
    processes
}

fn children(pid: &str) -> Vec<String> {
    let threads = fs::read_dir(format!("/proc/{pid}/task")).into_iter().flatten().flatten().take(MAX_THREADS);
    let lists: String =
        threads.filter_map(|it| fs::read_to_string(it.path().join("children")).ok()).collect();
    lists.split_whitespace().map(str::to_owned).collect()
}

/// A file from which a process executes code.
struct Mapping {
    path: String,
    inode: u64,
    is_deleted: bool,
}

impl Mapping {
    /// Parses a line of `/proc/PID/maps`. The loader's mappings are private, so shared memory does not count.
    fn parse(line: &str) -> Option<Self> {
        let mut fields = line.splitn(6, ' ');
        fields.nth(1).filter(|permissions| permissions.ends_with("xp"))?;
        let inode = fields.nth(2)?.parse().ok()?;
        let name = Some(fields.next()?.trim_start()).filter(|name| name.starts_with('/'))?;
        let path = name.strip_suffix(DELETED);
        Some(Self { path: path.unwrap_or(name).to_owned(), inode, is_deleted: path.is_some() })
    }

    /// Returns the file that a new process would load instead. A temporary file or a memfd has none. A new version of
    /// `libz.so.1.2.13` has another name, and is found through the link `libz.so.1`.
    fn replacement(&self) -> Option<(String, Metadata)> {
        let is_versioned = |path: &&str| path.rsplit('/').next().is_some_and(|name| name.contains(".so."));
        let shorter = self.path.rmatch_indices('.').filter_map(|(at, _)| self.path.get(..at));
        let mut paths = std::iter::once(self.path.as_str()).chain(shorter.take_while(is_versioned));
        let (path, file) = paths.find_map(|path| Some((path.to_owned(), fs::metadata(path).ok()?)))?;
        // A bind mount of a single file keeps the unlinked one in place, also for new processes.
        (file.is_file() && file.ino() != self.inode).then_some((path, file))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_code_with_a_new_file_on_disk_counts_as_replaced() {
        let directory = tempfile::tempdir().unwrap();
        let at = |name: &str| directory.path().join(name).display().to_string();
        for name in ["lib ssl.so.3", "libz.so.1", "libold.so", "cache"] {
            fs::write(at(name), "").unwrap();
        }
        let replacement = |permissions: &str, inode: u64, path: &str| {
            let line = format!("7f00-7f10 {permissions} 00001000 fe:00 {inode}      {path}{DELETED}");
            Some(Mapping::parse(&line).filter(|it| it.is_deleted)?.replacement()?.0)
        };
        assert_eq!(replacement("r-xp", 0, &at("lib ssl.so.3")), Some(at("lib ssl.so.3")));
        assert_eq!(replacement("r-xp", 0, &at("libz.so.1.2.13")), Some(at("libz.so.1")));
        for path in [&at("libold.so.2"), &at("cache.123"), "/memfd:jit", "/dev/zero", "/SYSV00000000", "/"] {
            assert_eq!(replacement("r-xp", 0, path), None, "{path}");
        }
        for permissions in ["r--p", "rw-s", "r-xs"] {
            assert_eq!(replacement(permissions, 0, &at("cache")), None, "{permissions}");
        }
        assert_eq!(replacement("r-xp", fs::metadata(at("cache")).unwrap().ino(), &at("cache")), None);
        assert!(Mapping::parse("7f00-7f10 r-xp 00000000 00:00 0      [vdso]").is_none());
    }
}
