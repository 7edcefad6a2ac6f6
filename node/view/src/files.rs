//! The files that agents write for tasks.

use muster_proto::v1 as pb;
use schemars::JsonSchema;
use serde::Serialize;

use crate::state::FileState;
use crate::{some, time};

/// `service files`.
#[derive(Debug, Serialize, JsonSchema)]
pub struct FileList {
    /// One entry for each file of each instance.
    pub files: Vec<TaskFile>,
    /// The nodes that did not respond, and whose files are therefore missing.
    pub unreachable: Vec<String>,
}

/// A file of one instance's task.
#[derive(Debug, Serialize, JsonSchema)]
pub struct TaskFile {
    /// SERVICE/INDEX.
    pub instance: String,
    /// The node on which the instance is placed.
    pub node: String,
    /// Placement number.
    pub generation: u64,
    /// The task's name.
    pub task: String,
    /// The path in the service spec.
    pub path: String,
    /// The path on the host.
    pub host_path: Option<String>,
    /// current, pending or failed.
    pub state: FileState,
    /// The condition that the file is waiting for, or the cause of its failure.
    pub message: Option<String>,
    /// Time at which the file was last written.
    pub written: Option<String>,
    /// `written` in milliseconds since the Unix epoch.
    #[serde(skip)]
    pub written_ms: u64,
}

impl From<pb::ListFilesReply> for FileList {
    fn from(wire: pb::ListFilesReply) -> Self {
        Self { files: wire.files.into_iter().map(TaskFile::from).collect(), unreachable: wire.unheard }
    }
}

impl From<pb::FileStatus> for TaskFile {
    fn from(wire: pb::FileStatus) -> Self {
        Self {
            instance: wire.instance,
            node: wire.node,
            generation: wire.generation,
            task: wire.task,
            path: wire.path,
            host_path: some(&wire.host_path),
            state: wire.state.as_str().into(),
            message: some(&wire.message),
            written: time(wire.written_ms),
            written_ms: wire.written_ms,
        }
    }
}

impl FileList {
    /// Returns whether a file has failed, or a node did not respond.
    pub fn needs_attention(&self) -> bool {
        !self.unreachable.is_empty() || self.files.iter().any(|file| file.state == FileState::Failed)
    }
}
