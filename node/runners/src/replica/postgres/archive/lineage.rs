//! The lineage in the cluster's repository to which an instance archives, and its credentials (B3, B4).

use muster_core::promotion::Directive;
use muster_core::repository::Access;
use tokio::sync::watch;

use super::super::{Layout, Postgres};
use super::{reading, repository, stanza};
use crate::backup::memory_file::MemoryFile;
use crate::backup::pgbackrest::{PROGRAM, STANZA, config_text};
use crate::replica::backend::Error;
use crate::replica::probes::{Test, TestResult};

/// pgBackRest gives up on a silent store after this many seconds. Its default of 60 delays the return from an outage.
const IO_TIMEOUT_SECONDS: u32 = 20;

#[derive(Default)]
pub(in super::super) struct State {
    /// The replica set whose data this run has opened.
    set: Option<String>,
    pub path: Option<String>,
    /// The credentials for that path. They remain while the agent cannot fetch them.
    pub(super) access: watch::Sender<Option<Access>>,
    /// They exist from the first lineage on.
    files: Option<Files>,
}

impl State {
    pub fn has_begun(&self) -> bool {
        self.files.is_some()
    }
}

/// The files of the commands that the server runs. Their paths never change, so a new key needs no reload.
struct Files {
    /// It is empty without credentials.
    config: MemoryFile,
    ca: MemoryFile,
}

impl Files {
    fn write(&mut self, layout: &Layout, access: Option<&Access>) -> Result<(), Error> {
        let Some(access) = access else { return self.config.replace(b"") };
        self.ca.replace(access.location.ca.as_deref().unwrap_or_default().as_bytes())?;
        let text = format!(
            "{}io-timeout={IO_TIMEOUT_SECONDS}\nlock-path={}\n[{STANZA}]\npg1-path={}\n",
            config_text(access, Some(self.ca.path()))?,
            layout.state.display(),
            layout.data.display()
        );
        self.config.replace(text.as_bytes())
    }

    /// `archive_command` and `restore_command`.
    fn commands(&self) -> (String, String) {
        let config = self.config.path().display();
        // The task's variables would override the file. The details of an HTTP error follow `***`, and can quote the key.
        let run = |arguments| {
            format!(
                "test -s {config} || exit 1; \
                 e=$(env -i PATH=\"$PATH\" {PROGRAM} --config={config} --stanza={STANZA} {arguments} 2>&1) && exit; \
                 test -z \"$e\" || echo \"${{e%%%%[*][*][*]*}}\" >&2; exit 1"
            )
        };

        // No restore reads a partial segment, and two promotions can produce different ones with the same name.
        (format!("case %f in *.partial) exit;; esac; {}", run("archive-push %p")), run("archive-get %f %p"))
    }
}

/// Tests that this host can read the lineage, which may still be empty.
pub(super) async fn test(access: Option<Access>) -> TestResult {
    let missing = "the keys of the backup repository have not arrived; see the agent's log";
    let access = access.ok_or_else(|| missing.to_owned())?;
    stanza::reach(&access, reading::PROBE_TIME).await.map_err(|error| Some(stanza::describe(&access, &error)))
}

impl Postgres {
    /// Takes the lineage and its credentials from a directive. A failure leaves the database running.
    pub(in super::super) fn follow_lineage(&mut self, directive: &Directive) {
        let has_own_commands = self.layout.spec.archive.is_some() && self.lineage.path.is_none();
        if has_own_commands {
            return;
        }

        // After a restore or a major upgrade, a directive can concern other data.
        let opened_set = self.lineage.set.get_or_insert_with(|| directive.set.clone());
        if *opened_set != directive.set {
            return;
        }

        match self.change_lineage(directive) {
            Ok(()) => self.outcomes.forget(Test::Credentials),
            Err(error) => {
                self.outcomes.record(Test::Credentials, Some(format!("cannot configure pgBackRest: {error}")))
            }
        }
    }

    fn change_lineage(&mut self, directive: &Directive) -> Result<(), Error> {
        let State { path, access, files, .. } = &mut self.lineage;
        let files = match files {
            Some(files) => files,
            None if directive.lineage.is_none() => return Ok(()),
            None => files.insert(Files { config: MemoryFile::new(b"")?, ca: MemoryFile::new(b"")? }),
        };

        if *path != directive.lineage {
            // The credentials name the previous path, so nothing is archived until the new ones arrive.
            files.write(&self.layout, None)?;
            access.send_replace(None);
            path.clone_from(&directive.lineage);
            self.layout.spec.archive = path.is_some().then(|| files.commands());

            self.archive.repository = repository::State::default();
            self.archive.report = None;
            self.archiver.keeps_all_wal = false;
            for test in [Test::BaseBackup, Test::RecoveryPoint, Test::RepositoryArchiver] {
                self.outcomes.forget(test);
            }
        }

        let Some(offered) = &directive.repository else { return Ok(()) };
        let is_for_this_path = path.as_ref() == Some(&offered.path);
        if is_for_this_path && access.borrow().as_ref() != Some(offered) {
            files.write(&self.layout, Some(offered))?;
            access.send_replace(Some(offered.clone()));
        }
        Ok(())
    }

    /// The value of `archive_command`. With an empty one, the files wait.
    pub(in super::super) fn archive_command(&self) -> &str {
        match &self.layout.spec.archive {
            Some(_) if self.lineage.path.is_some() && !self.archive.repository.has_stanza => "",
            Some((command, _)) => command,
            // The lineage has ended, and `archive_mode` stays on until a restart.
            None if self.lineage.has_begun() => "true",
            None => "",
        }
    }

    /// Whether a standby must not wait for the repository. It is copied from the primary instead.
    pub(in super::super) fn is_repository_down(&self) -> bool {
        self.lineage.path.is_some() && self.outcomes.has_failed(Test::ArchiveRead)
    }
}
