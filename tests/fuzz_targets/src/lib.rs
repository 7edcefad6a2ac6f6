//! Fuzz targets: malicious or corrupt input must be rejected, and must have no other effect.
//!
//! Each [`Target`] accepts arbitrary bytes and passes them to Muster as a peer, an operator or a disk would. It panics if Muster
//! panics or if a result violates a guarantee. Two drivers run the same targets: libFuzzer (`tests/fuzz`, `just fuzz`) searches
//! for uncovered code paths, and every `cargo test` replays `tests/fuzz/corpus` (the seeds and all past findings) and mutates it
//! deterministically from a seed.
//!
//! ```text
//!   corpus ─▶ mutate ─▶ bytes ─▶ input (steps, fields) ─▶ product ─▶ judged here
//! ```

mod apply;
pub mod corpus;
mod crontab;
mod dns_query;
mod guard_frames;
mod guard_lease;
mod http_response;
mod input;
mod log_files;
mod mount_table;
mod mutate;
mod requests;
mod scene;
mod service_file;
mod settings;
mod snapshot;
mod voter;
mod words;

use std::panic::{AssertUnwindSafe, catch_unwind};
use std::path::{Path, PathBuf};

pub use apply::extremes::extreme_entries;
pub use mutate::mutated;

/// A fuzz target for one kind of input.
#[derive(Clone, Copy, Debug)]
pub struct Target {
    /// The name of its libFuzzer program and of its directory in the corpus.
    pub name: &'static str,
    /// Accepts arbitrary bytes, and panics on a defect.
    pub body: fn(&[u8]),
    /// Inputs generated from valid values, which reach deep into the code.
    pub seeds: fn() -> Vec<(String, Vec<u8>)>,
    /// The number of mutated inputs in an ordinary test run: about a quarter of a second's worth.
    pub rounds: u32,
}

pub const TARGETS: &[Target] = &[
    Target { name: "apply", body: apply::body, seeds: apply::seeds, rounds: 3_000 },
    Target { name: "crontab", body: crontab::body, seeds: crontab::seeds, rounds: 500 },
    Target { name: "dns_query", body: dns_query::body, seeds: dns_query::seeds, rounds: 4_000 },
    Target { name: "guard_frames", body: guard_frames::body, seeds: guard_frames::seeds, rounds: 8_000 },
    Target { name: "guard_lease", body: guard_lease::body, seeds: guard_lease::seeds, rounds: 8_000 },
    Target { name: "http_response", body: http_response::body, seeds: http_response::seeds, rounds: 2_000 },
    Target { name: "log_files", body: log_files::body, seeds: log_files::seeds, rounds: 60 },
    Target { name: "mount_table", body: mount_table::body, seeds: mount_table::seeds, rounds: 2_000 },
    Target { name: "requests", body: requests::body, seeds: requests::seeds, rounds: 4_000 },
    Target { name: "service_file", body: service_file::body, seeds: service_file::seeds, rounds: 4_000 },
    Target { name: "settings", body: settings::body, seeds: settings::seeds, rounds: 4_000 },
    Target { name: "snapshot", body: snapshot::body, seeds: snapshot::seeds, rounds: 2_000 },
    Target { name: "voter", body: voter::body, seeds: voter::seeds, rounds: 8_000 },
    Target { name: "words", body: words::body, seeds: words::seeds, rounds: 20_000 },
];

/// An input that made a target panic.
#[derive(Debug)]
pub struct Found {
    pub target: &'static str,
    pub input: Vec<u8>,
    /// The panic message.
    pub message: String,
}

impl Target {
    #[must_use]
    pub fn named(name: &str) -> Option<Self> {
        TARGETS.iter().find(|target| target.name == name).copied()
    }

    /// The target's corpus directory.
    #[must_use]
    pub fn directory(&self) -> PathBuf {
        Path::new(env!("CARGO_MANIFEST_DIR")).join("../fuzz/corpus").join(self.name)
    }

    /// Runs the target on one input.
    ///
    /// # Errors
    /// The input and the panic message, if the target panics.
    pub fn survives(&self, input: &[u8]) -> Result<(), Found> {
        let tried = catch_unwind(AssertUnwindSafe(|| (self.body)(input)));
        tried.map_err(|panic| {
            let text = panic.downcast_ref::<String>().cloned();
            let text = text.or_else(|| panic.downcast_ref::<&str>().map(|text| (*text).to_owned()));
            Found { target: self.name, input: input.to_vec(), message: text.unwrap_or_default() }
        })
    }
}
