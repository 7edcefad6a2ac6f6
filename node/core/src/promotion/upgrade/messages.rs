//! The parts of directives and reports that concern a major upgrade.

use serde::{Deserialize, Serialize};

use crate::spec::PostgresSpec;
use crate::spec::driver::postgres::Programs;

/// The keys of a `postgres` task that a major upgrade changes.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Installation {
    /// The programs.
    pub programs: Programs,
    /// The data directory.
    pub data: String,
    /// `archive_command` and `restore_command`.
    pub archive: Option<(String, String)>,
}

impl Installation {
    /// The keys of this spec.
    #[must_use]
    pub fn of(spec: &PostgresSpec) -> Self {
        Self { programs: spec.programs.clone(), data: spec.data.clone(), archive: spec.archive.clone() }
    }

    /// A spec with these keys.
    #[must_use]
    pub fn applied_to(&self, spec: &PostgresSpec) -> PostgresSpec {
        let Self { programs, data, archive } = self.clone();
        PostgresSpec { programs, data, archive, ..spec.clone() }
    }

    /// Names the programs in messages.
    #[must_use]
    pub fn name(&self) -> String {
        match self.programs.version {
            Some(version) => format!("PostgreSQL {version}"),
            None => self.programs.directory().to_owned(),
        }
    }
}

/// The work of one instance in the current stage.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct UpgradeOrder {
    /// Identifies the stage.
    pub request: u64,
    /// The work.
    pub task: UpgradeTask,
    /// The installation that the instance does not run.
    pub other: Installation,
    /// The ID of the set in the directories of that installation.
    pub other_set: String,
    /// The next transaction ID of the converted data.
    pub baseline: u64,
}

/// The kinds of work. "The other directory" is that of [`UpgradeOrder::other`].
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum UpgradeTask {
    /// Check that this host can run the new version, and change nothing.
    Check,
    /// Primary: stop the server, and convert its data into the other directory.
    Convert,
    /// Report whether the other directory still holds the old data, and whether the new version has been written to.
    Watch,
    /// Primary: stop the server, and then report whether it has been written to.
    Verify,
    /// Rename the other directory, which holds the abandoned data of the new version.
    SetAside,
    /// Delete the other directory once this instance replicates.
    Delete,
    /// Delete the other directory if it holds a conversion that was never used.
    Discard,
}

impl UpgradeTask {
    /// Whether the run serves no clients after it has begun this work.
    #[must_use]
    pub fn stops_server(self) -> bool {
        matches!(self, Self::Convert | Self::Verify)
    }
}

/// The state of the work of an [`UpgradeOrder`].
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct UpgradeReport {
    /// [`UpgradeOrder::request`].
    pub request: u64,
    /// Whether it has ended.
    pub result: UpgradeResult,
    /// The cause of a failure, or warnings, one on each line. While the server is stopped for the work: its current step.
    pub text: String,
    /// After a conversion: the copy number of the result.
    pub copy: u64,
    /// After a conversion: the next transaction ID.
    pub baseline: u64,
    /// Primary: whether a transaction has received an ID since the conversion.
    pub is_written: bool,
}

/// The outcome of an [`UpgradeTask`].
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum UpgradeResult {
    /// It has begun.
    #[default]
    Running,
    /// It has succeeded.
    Done,
    /// It has failed, and is not tried again.
    Failed,
}
