//! The `musterctl` program.

fn main() -> std::process::ExitCode {
    musterctl::main()
}
