//! The file names of scheduled backups: `muster-CLUSTER-ID-20260102T030405Z-REVISION.age`.

use muster_core::calendar::UtcTime;
use muster_core::id::Revision;
use muster_core::state::Cluster;
use muster_core::time::Timestamp;

const SUFFIX: &str = ".age";
/// The form of the time in a name; `0` stands for a digit.
const TIME_PATTERN: &str = "00000000T000000Z";
/// The maximum number of characters that the cluster's name contributes.
const NAME_CHARACTERS: usize = 40;

/// Makes and recognizes the names of one cluster's backups.
pub(super) struct BackupNames {
    prefix: String,
}

impl BackupNames {
    pub fn of(cluster: &Cluster) -> Self {
        Self::new(&cluster.name, cluster.id.0)
    }

    pub fn new(cluster: &str, id: u128) -> Self {
        let safe = |c: char| if c.is_ascii_alphanumeric() || c == '-' { c } else { '_' };
        let cluster: String = cluster.chars().take(NAME_CHARACTERS).map(safe).collect();
        Self { prefix: format!("muster-{cluster}-{id:032x}-") }
    }

    /// The beginning of all names.
    pub fn prefix(&self) -> &str {
        &self.prefix
    }

    pub fn name(&self, time: Timestamp, revision: Revision) -> String {
        let iso = UtcTime(time.0).to_string();
        let time: String =
            iso.chars().take_while(|c| *c != '.').filter(|c| !['-', ':'].contains(c)).collect();
        format!("{}{time}Z-{}{SUFFIX}", self.prefix, revision.0)
    }

    /// The revision in a name that [`Self::name`] could have made.
    pub fn revision_of(&self, name: &str) -> Option<Revision> {
        let (time, revision) = name.strip_prefix(&self.prefix)?.strip_suffix(SUFFIX)?.split_once('-')?;
        let shape = time.chars().map(|c| if c.is_ascii_digit() { '0' } else { c });
        let is_own = shape.eq(TIME_PATTERN.chars()) && revision.bytes().all(|digit| digit.is_ascii_digit());
        if !is_own {
            return None;
        }
        revision.parse().ok().map(Revision)
    }
}
