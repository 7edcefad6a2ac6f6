//! The static files, which are embedded in the binary. They contain no cluster data and need no login.

/// The page at `/`.
pub const SHELL: &str = include_str!("../assets/index.html");

const CSS: &str = "text/css; charset=utf-8";
const SCRIPT: &str = "text/javascript; charset=utf-8";

/// A file under `/assets/`.
#[derive(Clone, Copy, Debug)]
pub struct Asset {
    /// The file name.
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

/// All files under `/assets/`.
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
