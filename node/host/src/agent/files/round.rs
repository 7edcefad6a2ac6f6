//! The inputs and the results of one examination of a task's files.

use muster_core::spec::{FileSpec, OnFileChange, Reload};
use muster_runners::files::Failure;
use muster_template::Inputs;

use super::FileState;
use super::secrets::{Revisions, Secrets};
use crate::driver::StartOrder;
use crate::driver::files::{Change, FileError, Rendered};

/// Everything that decides the state of the files. They are examined again only if this changes or a timer expires.
#[derive(PartialEq)]
pub(super) struct Wanted {
    pub files: Vec<FileSpec>,
    pub inputs: Inputs,
    pub secrets: Revisions,
    pub pid: i32,
    pub is_starting: bool,
    /// The instance is leaving, or a rolling update will replace it.
    pub is_ending: bool,
    pub may_restart: bool,
}

/// One examination of the files.
pub(super) struct Round<'a> {
    pub wanted: &'a Wanted,
    pub order: &'a StartOrder,
    /// The new content of each file that differs from the one that the task uses.
    pub changed: Vec<Option<Rendered>>,
    pub states: Vec<FileState>,
}

impl Round<'_> {
    pub fn digests(&self, indexes: &[usize]) -> Vec<String> {
        indexes.iter().filter_map(|index| Some(self.changed[*index].as_ref()?.digest.clone())).collect()
    }

    /// Identifies an attempt: the new content, and the commands that validate and load it.
    pub fn key(&self, indexes: &[usize]) -> Vec<String> {
        let settings = self.wanted.files.iter().flat_map(|file| file.validate.iter().chain(&file.signal));
        self.digests(indexes).into_iter().chain(settings.cloned()).collect()
    }

    pub fn change<'a>(&'a self, secrets: &'a Secrets, is_included: impl Fn(usize) -> bool) -> Change<'a> {
        let mut files = Vec::new();
        for (index, (file, changed)) in self.wanted.files.iter().zip(&self.changed).enumerate() {
            let included = if changed.is_some() && is_included(index) { changed.as_ref() } else { None };
            files.push((file, included));
        }

        Change { order: self.order, secrets: &secrets.values, files }
    }

    /// The distinct reloads that these files need: a signal, or `None` for the task's own reload.
    pub fn reloads(&self, indexes: &[usize]) -> Vec<Option<String>> {
        let own = match self.order.spec.driver.as_exec().and_then(|exec| exec.reload.as_ref()) {
            Some(Reload::Signal(name)) => Some(name),
            Some(Reload::Command(_)) | None => None,
        };
        let files = indexes.iter().map(|index| &self.wanted.files[*index]);
        let signals = files
            .filter(|file| file.on_change == OnFileChange::Reload)
            .map(|file| file.signal.as_ref().or(own));
        let mut signals: Vec<_> =
            signals.map(|name| name.map(|name| name.trim_start_matches("SIG").to_owned())).collect();
        signals.sort();
        signals.dedup();
        signals
    }

    pub fn set_pending(&mut self, indexes: &[usize], reason: &str) {
        for index in indexes {
            self.states[*index] = FileState::Pending(reason.to_owned());
        }
    }

    pub fn set_failed(&mut self, indexes: &[usize], error: &FileError) {
        for index in indexes {
            self.states[*index] = FileState::Failed(match error {
                FileError::Failed(Failure { path: Some(path), reason, .. })
                    if *path == self.wanted.files[*index].path =>
                {
                    reason.clone()
                }
                error => error.to_string(),
            });
        }
    }
}
