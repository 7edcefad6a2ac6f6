//! Code shared by all libFuzzer programs.

use muster_fuzz_targets::Target;

/// Passes an input to the named target. libFuzzer catches any panic and saves the input.
pub fn play(name: &str, bytes: &[u8]) {
    (Target::named(name).expect("a target").body)(bytes);
}
