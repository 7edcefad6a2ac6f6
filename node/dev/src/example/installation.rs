//! Finds PostgreSQL's programs and the user that runs them.

use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};

use muster_core::spec::driver::postgres::{DEFAULT_USER, OLDEST_VERSION};
use nix::unistd::{User, geteuid};

use crate::DevError;

/// The programs that the driver runs.
const PROGRAMS: [&str; 4] = ["postgres", "initdb", "pg_basebackup", "pg_rewind"];
/// Packages install into `PARENT/PREFIX<version>/bin`: first those of Debian and Ubuntu, then the PostgreSQL project's RPMs.
const PACKAGES: [(&str, &str); 2] = [("/usr/lib/postgresql", ""), ("/usr", "pgsql-")];

/// A PostgreSQL installation on this machine.
pub(crate) struct Installation {
    /// The directory of the programs.
    pub bin: PathBuf,
    /// The user that runs the servers.
    pub user: User,
}

impl Installation {
    /// Uses the programs in `PATH`, or else the newest packaged version.
    pub fn find() -> Result<Self, DevError> {
        let path = std::env::var_os("PATH").unwrap_or_default();
        let packaged = PACKAGES.into_iter().flat_map(|(parent, prefix)| versions(Path::new(parent), prefix));
        let mut candidates = std::env::split_paths(&path).filter(|bin| bin.is_absolute()).chain(packaged);
        let bin = candidates.find(|bin| PROGRAMS.iter().all(|program| bin.join(program).is_file()));
        let bin = bin.ok_or_else(|| {
            DevError::Example(format!(
                "PostgreSQL {OLDEST_VERSION} or later was not found: install it with 'apt install postgresql' or \
                 'dnf install postgresql-server', or add the directory of 'postgres' and 'initdb' to PATH"
            ))
        })?;
        Ok(Self { bin, user: user()? })
    }

    /// The first directory above `path` that the servers' user cannot enter, judging by owner, primary group and mode.
    pub fn closed_parent<'a>(&self, path: &'a Path) -> Option<&'a Path> {
        if !geteuid().is_root() {
            return None;
        }

        let is_closed = |metadata: std::fs::Metadata| {
            let permission =
                match (metadata.uid() == self.user.uid.as_raw(), metadata.gid() == self.user.gid.as_raw()) {
                    (true, _) => 0o100,
                    (false, true) => 0o010,
                    (false, false) => 0o001,
                };
            metadata.mode() & permission == 0
        };
        path.ancestors().find(|parent| parent.metadata().is_ok_and(is_closed))
    }
}

/// The program directories of the supported versions below `parent`, newest first.
fn versions(parent: &Path, prefix: &str) -> Vec<PathBuf> {
    let entries = std::fs::read_dir(parent).into_iter().flatten().flatten();
    let mut found: Vec<(u32, PathBuf)> = entries
        .filter_map(|entry| {
            let version = entry.file_name().to_str()?.strip_prefix(prefix)?.parse().ok()?;
            (version >= OLDEST_VERSION).then(|| (version, entry.path().join("bin")))
        })
        .collect();
    found.sort();
    found.into_iter().rev().map(|(_, bin)| bin).collect()
}

/// PostgreSQL refuses to run as root.
fn user() -> Result<User, DevError> {
    let uid = geteuid();
    let (user, problem) = if uid.is_root() {
        let problem = "PostgreSQL cannot run as root, and the user postgres does not exist: create it, or run this \
                       command as an ordinary user";
        (User::from_name(DEFAULT_USER), problem.to_owned())
    } else {
        (
            User::from_uid(uid),
            format!("PostgreSQL needs a user name, but user {uid} has none: add it to /etc/passwd"),
        )
    };
    user.ok().flatten().ok_or(DevError::Example(problem))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn supported_versions_are_listed_newest_first() {
        let parent = tempfile::tempdir().unwrap();
        for name in ["pgsql-9.6", "pgsql-12", "pgsql-13", "pgsql-18", "share"] {
            std::fs::create_dir(parent.path().join(name)).unwrap();
        }
        let expected = ["pgsql-18/bin", "pgsql-13/bin"].map(|name| parent.path().join(name));
        assert_eq!(versions(parent.path(), "pgsql-"), expected);
    }
}
