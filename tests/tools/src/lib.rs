//! Benchmarks and soak runs.

#[cfg(feature = "tools")]
pub mod bench;
pub mod soak;
