//! Tests of the guard as real processes: this test binary starts itself as the guard.

#![expect(clippy::disallowed_methods, reason = "these tests start real processes and wait in real time")]

mod calls;
mod checks;
mod clean_up;
mod crash_recovery;
mod crowd;
mod disk;
mod ending;
mod epochs;
mod exec_session;
mod harness;
mod holding;
mod lan;
mod lease;
mod logs;
mod one_cpu;
mod probe_paths;
mod readiness;
mod reaping;
mod runaway;
mod silence;
mod standstill;
mod starting;
mod stopping;
mod suspended_holder;
mod suspension;
mod systemd;
mod unanswering;
mod upgrading;
mod voter;
mod watchdog;

use std::process::ExitCode;

use libtest_mimic::{Arguments, Trial};

/// The maximum number of concurrent tests, among those that mainly wait.
const AT_ONCE: usize = 4;

fn main() -> ExitCode {
    let arguments: Vec<String> = std::env::args().skip(1).collect();
    if arguments.first().is_some_and(|first| first == "guard") {
        // Before any thread is started, as in the real binary.
        return muster_guard::run(&arguments[1..]);
    }
    if let Some(code) = harness::task_role(&arguments) {
        return code;
    }
    let mut arguments = Arguments::from_args();
    arguments.test_threads.get_or_insert(AT_ONCE);
    let all = [
        starting::trials(),
        stopping::trials(),
        ending::trials(),
        epochs::trials(),
        exec_session::trials(),
        calls::trials(),
        checks::trials(),
        disk::trials(),
        clean_up::trials(),
        crowd::trials(),
        holding::trials(),
        lan::trials(),
        lease::trials(),
        logs::trials(),
        one_cpu::trials(),
        probe_paths::trials(),
        readiness::trials(),
        reaping::trials(),
        runaway::trials(),
        silence::trials(),
        standstill::trials(),
        crash_recovery::trials(),
        suspended_holder::trials(),
        suspension::trials(),
        systemd::trials(),
        unanswering::trials(),
        upgrading::trials(),
        watchdog::trials(),
    ];
    let mut trials: Vec<Trial> = all.into_iter().flatten().collect();
    trials.sort_by_key(|trial| trial.kind() == harness::ALONE);
    libtest_mimic::run(&arguments, trials).exit_code()
}
