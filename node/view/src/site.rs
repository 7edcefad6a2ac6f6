//! The summary of a service with routes.

use muster_proto::v1 as pb;
use schemars::JsonSchema;
use serde::Serialize;

use crate::route::RouteTraffic;
use crate::state::{BackupCondition, HasState, SiteState};
use crate::{some, time};

/// A service with routes.
#[derive(Debug, Serialize, JsonSchema)]
pub struct Site {
    /// Service name.
    pub service: String,
    /// The URL of its first route that is not a redirect.
    pub url: String,
    /// serving, degraded (a database is unavailable, most requests fail, or another of its routes is down), down, starting,
    /// stopped or unknown.
    pub state: SiteState,
    /// The reason why it is not serving.
    pub reason: Option<String>,
    /// The requests of the last 30 s for all its routes; null if no ingress node has reported them.
    pub traffic: Option<RouteTraffic>,
    /// The name and the tag of its image, or else its working directory or its program.
    pub version: Option<String>,
    /// When and by whom that version was applied.
    pub deployed: Authorship,
    /// The backups of the service and of those that it starts after, if they have data.
    pub data: Vec<SiteData>,
}

/// The time and the author of a change. They are known for the cluster's last 1,024 changes.
#[derive(Clone, Debug, Default, Serialize, JsonSchema)]
pub struct Authorship {
    /// The time of the change.
    pub time: Option<String>,
    /// The caller, as in the audit trail.
    pub author: Option<String>,
    /// `time` in milliseconds since the Unix epoch.
    #[serde(skip)]
    pub time_ms: u64,
}

/// The backups of a service on which a site depends.
#[derive(Debug, Serialize, JsonSchema)]
pub struct SiteData {
    /// Service name.
    pub service: String,
    /// The condition of its backups, as in `backup status`.
    pub condition: BackupCondition,
    /// The end of the latest restore test that has passed.
    pub tested: Option<String>,
    /// `tested` in milliseconds since the Unix epoch.
    #[serde(skip)]
    pub tested_ms: u64,
}

impl From<pb::SiteStatus> for Site {
    fn from(wire: pb::SiteStatus) -> Self {
        let data = |wire: pb::SiteData| SiteData {
            service: wire.service,
            condition: wire.condition.as_str().into(),
            tested: time(wire.tested_ms),
            tested_ms: wire.tested_ms,
        };
        Self {
            state: wire.state(),
            service: wire.service,
            url: wire.url,
            reason: some(&wire.reason),
            traffic: wire.traffic.map(RouteTraffic::from),
            version: some(&wire.version),
            deployed: wire.deployed.into(),
            data: wire.data.into_iter().map(data).collect(),
        }
    }
}

impl From<Option<pb::Authorship>> for Authorship {
    fn from(wire: Option<pb::Authorship>) -> Self {
        let wire = wire.unwrap_or_default();
        Self { time: time(wire.time_ms), author: some(&wire.author), time_ms: wire.time_ms }
    }
}

impl Authorship {
    /// For example `5 min ago by user alice`; empty if both are unknown. `relative` formats a time in milliseconds.
    pub fn describe(&self, relative: impl Fn(u64) -> String) -> String {
        let time = self.time.as_ref().map(|_| relative(self.time_ms));
        let author = self.author.as_ref().map(|author| format!("by {author}"));
        time.into_iter().chain(author).collect::<Vec<_>>().join(" ")
    }
}

impl SiteData {
    /// Whether backups are configured, but cannot be relied on.
    pub fn is_at_fault(&self) -> bool {
        use BackupCondition::{Failing, Gap, Stale, Untested};
        [Failing, Gap, Stale, Untested].contains(&self.condition)
    }

    /// Sorts the backup that deserves the most attention first.
    fn rank(&self) -> (u8, u64) {
        let class = match self.condition {
            BackupCondition::Failing
            | BackupCondition::Gap
            | BackupCondition::Stale
            | BackupCondition::Untested => 0,
            BackupCondition::Uncovered | BackupCondition::Unknown(_) => 1,
            BackupCondition::Pending => 2,
            BackupCondition::Ok => 3,
            BackupCondition::External => 4,
            BackupCondition::Disabled | BackupCondition::Closed => 5,
        };
        (class, self.tested_ms)
    }
}

impl Site {
    /// The worst of its backups, or the one whose test is the oldest.
    pub fn weakest_backup(&self) -> Option<&SiteData> {
        self.data.iter().min_by_key(|data| data.rank())
    }

    /// Describes [`Self::weakest_backup`]. `relative` formats a time in milliseconds.
    pub fn backup_text(&self, relative: impl Fn(u64) -> String) -> String {
        let Some(weakest) = self.weakest_backup() else { return "no data".to_owned() };
        let is_uncovered = |data: &SiteData| data.condition == BackupCondition::Uncovered;
        if weakest.condition == BackupCondition::Ok {
            format!("tested {}", relative(weakest.tested_ms))
        } else if self.data.iter().all(is_uncovered) {
            "none".to_owned()
        } else if is_uncovered(weakest) {
            format!("{}: none", weakest.service)
        } else {
            format!("{}: {}", weakest.service, weakest.condition)
        }
    }
}
