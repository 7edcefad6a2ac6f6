//! systemd's service units.
//!
//! ```text
//! name ─load─▶ files ─settings─▶ keys and values ─run_plan─▶ commands, their settings, and the ignored keys
//! ```

pub mod claim;
pub mod command;
pub mod load;
pub mod mount_units;
mod reader;
pub mod run_plan;
pub mod sandbox;
pub mod settings;
pub mod syntax;
pub mod values;

pub use run_plan::{RunPlan, Unsupported};
