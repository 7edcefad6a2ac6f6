//! Stores a backup in a directory and removes the oldest ones.

use std::fs;
use std::io::{self, ErrorKind};
use std::path::PathBuf;
use std::time::Duration;

use muster_api::backup::volatility;
use muster_api::subprocess::Threads;
use muster_backup::{IfExists, final_name_of_partial};

use super::name::BackupNames;

/// How long writing and retention may take together.
const TIME_LIMIT: Duration = Duration::from_secs(120);

/// One backup and its destination.
pub(super) struct Job {
    pub directory: PathBuf,
    pub names: BackupNames,
    pub name: String,
    pub keep: u32,
    pub file: Vec<u8>,
}

/// Stores the backup, and only then applies the retention. Returns the failure of the retention, if any.
pub(super) async fn store(threads: &mut Threads, job: Job) -> Result<Option<String>, String> {
    let destination = job.directory.display().to_string();
    threads.run(&destination, TIME_LIMIT, move || job.run()).await?
}

/// Returns the reason if the backups in `directory` do not last.
pub(super) async fn examine(threads: &mut Threads, directory: &str) -> Option<String> {
    let path = PathBuf::from(directory);
    threads.run(directory, TIME_LIMIT, move || volatility(&path)).await.ok().flatten()
}

impl Job {
    fn run(&self) -> Result<Option<String>, String> {
        if let Some(why) = volatility(&self.directory) {
            return Err(why);
        }

        let directory = self.directory.display();
        // The directory is not created: if its file system is not mounted, backups would go to the wrong disk unnoticed.
        let stored = muster_backup::store(&self.directory.join(&self.name), &self.file, IfExists::Fail);
        stored.map_err(|error| format!("cannot write to {directory}: {error}; {}", remedy(&error)))?;

        let Err(error) = self.remove_old() else { return Ok(None) };
        Ok(Some(format!(
            "the backup was saved, but older ones cannot be removed from {directory}: {error}; {}",
            remedy(&error)
        )))
    }

    /// Keeps the new backup and the highest revisions among the others. Revisions rise even when clocks are wrong.
    fn remove_old(&self) -> io::Result<()> {
        let mut backups = Vec::new();
        let mut partial = Vec::new();
        for entry in fs::read_dir(&self.directory)? {
            let entry = entry?;
            let Ok(name) = entry.file_name().into_string() else { continue };
            if name == self.name || !entry.file_type().is_ok_and(|kind| kind.is_file()) {
                continue;
            }
            if let Some(revision) = self.names.revision_of(&name) {
                backups.push((revision, name));
            } else if final_name_of_partial(&name).is_some_and(|name| self.names.revision_of(name).is_some())
            {
                partial.push(name);
            }
        }

        backups.sort_unstable();
        let others_kept = usize::try_from(self.keep.saturating_sub(1)).unwrap_or(usize::MAX);
        backups.truncate(backups.len().saturating_sub(others_kept));

        // A file that cannot be removed does not end the removal of the others.
        let mut result = Ok(());
        for name in backups.into_iter().map(|(_, name)| name).chain(partial) {
            match fs::remove_file(self.directory.join(name)) {
                Err(error) if error.kind() != ErrorKind::NotFound => result = Err(error),
                Ok(()) | Err(_) => {}
            }
        }
        result
    }
}

fn remedy(error: &io::Error) -> &'static str {
    match error.kind() {
        ErrorKind::NotFound | ErrorKind::NotADirectory => "create or mount the directory on every voter",
        ErrorKind::PermissionDenied | ErrorKind::ReadOnlyFilesystem => {
            "make the agent's user its owner; under systemd it must be outside /home, /root, /usr and /etc"
        }
        ErrorKind::StorageFull | ErrorKind::QuotaExceeded => "free some space or lower --keep",
        _ => "check its disk or mount",
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use muster_core::id::Revision;
    use muster_core::time::Timestamp;

    use super::*;

    #[test]
    fn retention_goes_by_revision_and_removes_only_own_backups() {
        // The system's temporary directory may be in memory, where backups are refused.
        let directory = tempfile::tempdir_in(std::env::current_exe().unwrap().parent().unwrap()).unwrap();
        let names = BackupNames::new("a/b", 1);
        let own = |time, revision| names.name(Timestamp(time), Revision(revision));
        assert_eq!(own(1000, 7), format!("muster-a_b-{:032x}-19700101T000001Z-7.age", 1));
        let removed = [own(9_000_000, 9), own(0, 2), format!(".{}.77.partial", own(0, 3))];
        let kept = [
            own(0, 100),
            own(0, 10),
            own(0, 1) + ".keep",
            own(0, 1).replace("1970", "copy"),
            BackupNames::new("a/b", 2).name(Timestamp(0), Revision(1)),
            ".notes.77.partial".to_owned(),
        ];
        for name in removed.iter().chain(&kept) {
            fs::write(directory.path().join(name), "old").unwrap();
        }
        let name = own(5000, 5);
        let expected: BTreeSet<String> = kept.into_iter().chain([name.clone()]).collect();
        let job = Job { directory: directory.path().to_owned(), names, name, keep: 3, file: b"new".to_vec() };
        assert_eq!(job.run(), Ok(None));
        let listed = || -> BTreeSet<String> {
            let entries = fs::read_dir(directory.path()).unwrap();
            entries.map(|entry| entry.unwrap().file_name().into_string().unwrap()).collect()
        };
        assert_eq!(listed(), expected);
        assert!(Job { keep: 1, ..job }.run().is_err(), "the name exists");
        assert_eq!(listed(), expected, "a failed backup removes nothing");
    }

    #[test]
    fn no_backup_is_written_to_memory() {
        let directory = tempfile::tempdir_in("/dev/shm").unwrap();
        let (names, name) = (BackupNames::new("a", 1), "backup.age".to_owned());
        let job = Job { directory: directory.path().to_owned(), names, name, keep: 1, file: Vec::new() };
        assert!(job.run().unwrap_err().contains("in memory"));
        assert_eq!(fs::read_dir(directory.path()).unwrap().count(), 0);
    }
}
