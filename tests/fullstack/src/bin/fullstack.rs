//! The full-stack test as a program, which the soak test runs seed by seed.

use std::process::ExitCode;

fn main() -> ExitCode {
    let arguments: Vec<String> = std::env::args().skip(1).collect();
    muster_fullstack::runner::main(&arguments)
}
