//! The locations of a task's files on its host.
//!
//! ```text
//!   RUN_DIR/files/SERVICE/INDEX/TASK/      MUSTER_FILES of a task on the host
//!   RUN_DIR/files/SERVICE/INDEX/.TASK/     no name begins with a dot
//!       files/, root/                      a container's files with relative and absolute paths
//!       new/files/, new/root/              the candidates during a validation
//! ```

use std::path::{Path, PathBuf};

use muster_base::task::TaskId;
use serde::{Deserialize, Serialize};

/// `MUSTER_FILES` in a container.
const IN_CONTAINER: &str = "/run/muster-files";

/// The locations of one task's files.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct Layout {
    pub(super) run_dir: PathBuf,
    pub(super) instance: PathBuf,
    task: String,
    /// Whether the files are mounted in a container.
    pub is_container: bool,
}

/// The directories of one set of files.
#[derive(Clone, Debug)]
pub struct Tree {
    /// Contains the files with relative paths.
    pub relative: PathBuf,
    /// Contains the files with absolute paths.
    pub absolute: PathBuf,
}

impl Tree {
    fn below(directory: &Path) -> Self {
        Self { relative: directory.join("files"), absolute: directory.join("root") }
    }

    /// The location of the file that is declared with this path.
    #[must_use]
    pub fn locate(&self, declared: &str) -> PathBuf {
        declared
            .strip_prefix('/')
            .map_or_else(|| self.relative.join(declared), |path| self.absolute.join(path))
    }
}

impl Layout {
    /// The layout of a task on the host with this run directory.
    #[must_use]
    pub fn new(run_dir: &Path, id: &TaskId, is_container: bool) -> Self {
        let instance = run_dir.join("files").join(id.slot.to_string());
        Self { run_dir: run_dir.to_owned(), instance, task: id.task.to_string(), is_container }
    }

    /// The files as the host sees them.
    #[must_use]
    pub fn installed(&self) -> Tree {
        if self.is_container { Tree::below(&self.private()) } else { self.visible() }
    }

    /// The files as the task sees them.
    #[must_use]
    pub fn visible(&self) -> Tree {
        let relative = if self.is_container { IN_CONTAINER.into() } else { self.public() };
        Tree { relative, absolute: "/".into() }
    }

    /// The files that are being validated, as the host sees them.
    #[must_use]
    pub fn candidates(&self) -> Tree {
        Tree::below(&self.staging())
    }

    /// Whether this file is outside the run directory.
    #[must_use]
    pub fn is_on_host(&self, declared: &str) -> bool {
        !self.is_container && declared.starts_with('/')
    }

    pub(super) fn public(&self) -> PathBuf {
        self.instance.join(&self.task)
    }

    pub(super) fn private(&self) -> PathBuf {
        self.instance.join(format!(".{}", self.task))
    }

    pub(super) fn staging(&self) -> PathBuf {
        self.private().join("new")
    }
}
