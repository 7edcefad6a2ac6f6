//! The runbooks to which problems and errors refer.

use std::fmt;

/// The directory in which the packages install the manual.
pub const MANUAL_ROOT: &str = "/usr/share/doc/muster";

macro_rules! runbooks {
    ($($(#[$doc:meta])* $name:ident = $file:literal,)*) => {
        /// A runbook. It is displayed as its path on an installed host.
        #[derive(Clone, Copy, Debug, PartialEq, Eq)]
        pub enum Runbook { $($(#[$doc])* $name),* }

        impl Runbook {
            /// All runbooks.
            pub const ALL: &'static [Self] = &[$(Self::$name),*];

            /// The path below [`MANUAL_ROOT`], and in the repository.
            #[must_use]
            pub fn path(self) -> &'static str {
                match self { $(Self::$name => concat!("docs/runbooks/", $file)),* }
            }
        }
    };
}

runbooks! {
    /// A claimed address does not move.
    Claim = "claim.md",
    /// A host is dead.
    DeadHost = "dead-host.md",
    /// A fence has failed.
    FenceFailed = "fence-failed.md",
    /// A host fails while the cluster is paused.
    HostFailsInPause = "host-fails-in-pause.md",
    /// A route or its certificate fails.
    Ingress = "ingress.md",
    /// The quorum is lost.
    LostQuorum = "lost-quorum.md",
    /// A host was restored from an older copy of its disk.
    RestoredHost = "restored-host.md",
    /// Only a stale database copy is left.
    StaleCopy = "stale-database-copy.md",
    /// A replicated volume fails.
    Volumes = "volumes.md",
}

impl fmt::Display for Runbook {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{MANUAL_ROOT}/{}", self.path())
    }
}
