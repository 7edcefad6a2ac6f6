//! The harness for real processes, fault campaigns, client histories, fuzz targets and benchmarks.

#[cfg(feature = "tools")]
pub mod bench;
pub mod campaign;
pub mod harness;
pub mod history;
pub mod hostile;
pub mod soak;
