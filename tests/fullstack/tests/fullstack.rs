//! The full-stack simulation: runs many seeds, each in its own process, and prints a summary table.
//!
//! ```text
//! cargo test -p muster-fullstack                                       the short form, and a sample of the mutants
//! MUSTER_FULLSTACK_SEEDS=20000 cargo test -p muster-fullstack          the long form
//! cargo test -p muster-fullstack --test fullstack -- --seed 17         one seed, with its story
//! cargo test -p muster-fullstack --test fullstack -- --mutants 40      in how many seeds each mutant is caught
//! cargo test -p muster-fullstack --test fullstack -- --pairs 5         every pair of operations, with five delays each
//! cargo test -p muster-fullstack --test fullstack -- --pair grow+restart+2000   one pair, with its story
//! ```

use std::process::ExitCode;

fn main() -> ExitCode {
    let arguments: Vec<String> = std::env::args().skip(1).collect();
    muster_fullstack::runner::main(&arguments)
}
