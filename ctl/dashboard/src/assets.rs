//! The static files, which are embedded in the binary. They contain no cluster data and need no login.

use muster_core::problem::runbook::Runbook;

/// The page at `/`.
pub const SHELL: &str = include_str!("../assets/index.html");

const CSS: &str = "text/css; charset=utf-8";
const TEXT: &str = "text/plain; charset=utf-8";
const SCRIPT: &str = "text/javascript; charset=utf-8";

/// A file under `/assets/`.
#[derive(Clone, Copy, Debug)]
pub struct Asset {
    /// The path below `/assets/`.
    pub name: &'static str,
    /// The media type.
    pub content_type: &'static str,
    /// The contents.
    pub body: &'static str,
}

macro_rules! asset {
    ($name:literal, $content_type:expr) => {
        Asset { name: $name, content_type: $content_type, body: include_str!(concat!("../assets/", $name)) }
    };
}

/// The files that the shell loads.
pub const ALL: &[Asset] = &[
    asset!("icon.svg", "image/svg+xml"),
    asset!("style.css", CSS),
    asset!("actions.js", SCRIPT),
    asset!("api.js", SCRIPT),
    asset!("connection.js", SCRIPT),
    asset!("dom.js", SCRIPT),
    asset!("goto.js", SCRIPT),
    asset!("logs.js", SCRIPT),
    asset!("main.js", SCRIPT),
    asset!("pages.js", SCRIPT),
    asset!("plan.js", SCRIPT),
    asset!("theme.js", SCRIPT),
];

/// The runbooks to which findings link. They are embedded, because the browser may have no access to the manual.
pub fn runbooks() -> impl Iterator<Item = Asset> {
    Runbook::ALL.iter().map(|runbook| {
        let body = match runbook {
            Runbook::Claim => include_str!("../../../docs/runbooks/claim.md"),
            Runbook::DeadHost => include_str!("../../../docs/runbooks/dead-host.md"),
            Runbook::FenceFailed => include_str!("../../../docs/runbooks/fence-failed.md"),
            Runbook::HostFailsInPause => include_str!("../../../docs/runbooks/host-fails-in-pause.md"),
            Runbook::Ingress => include_str!("../../../docs/runbooks/ingress.md"),
            Runbook::LostQuorum => include_str!("../../../docs/runbooks/lost-quorum.md"),
            Runbook::RestoredHost => include_str!("../../../docs/runbooks/restored-host.md"),
            Runbook::StaleCopy => include_str!("../../../docs/runbooks/stale-database-copy.md"),
            Runbook::Volumes => include_str!("../../../docs/runbooks/volumes.md"),
        };
        Asset { name: runbook.path(), content_type: TEXT, body }
    })
}
