//! Real agents, guards and servers on hosts made of network namespaces; see `muster_harness`.
//!
//! Cases with their own hosts run concurrently, and those on the two shared clusters run one at a time; see `stage`. With
//! `MUSTER_REQUIRE_ALL=1`, the test fails if they cannot run here, or if a filter matches none.

mod addresses;
mod away;
mod backup;
mod calls;
mod crash;
mod dev;
mod drills;
mod drivers;
mod expect;
mod fence;
mod health;
mod logs;
mod members;
mod mistakes;
mod partition;
mod pause;
mod planned;
mod postgres;
mod postgres_features;
mod processes;
mod quorum;
mod recover;
mod replicated;
mod roles;
mod scene;
mod secrets;
mod servers;
mod stage;
mod suspension;
mod trust;
mod voter_process;
mod voters;
mod watchdog;
mod without_cgroups;

use std::process::ExitCode;

use libtest_mimic::Arguments;
use muster_harness::binaries;
use stage::Stage;

/// The maximum number of concurrent cases, unless `--test-threads` is given.
const AT_ONCE: usize = 3;

fn main() -> ExitCode {
    let mut arguments = Arguments::from_args();
    arguments.test_threads.get_or_insert(AT_ONCE);
    let skip_reason = if arguments.list { None } else { binaries::skip_reason() };
    let stage = Stage::new(skip_reason);
    let trials = [
        // The longest one first.
        away::trials,
        health::trials,
        crash::trials,
        partition::trials,
        processes::trials,
        drivers::trials,
        without_cgroups::trials,
        planned::trials,
        quorum::trials,
        replicated::trials,
        servers::trials,
        members::trials,
        addresses::trials,
        dev::trials,
        drills::trials,
        fence::trials,
        pause::trials,
        recover::trials,
        suspension::trials,
        voter_process::trials,
        voters::trials,
        watchdog::trials,
    ];
    let untimed = [
        postgres::trials,
        postgres_features::trials,
        roles::trials,
        backup::trials,
        secrets::trials,
        trust::trials,
        mistakes::trials,
        logs::trials,
        calls::trials,
    ];
    let untimed = untimed.iter().flat_map(|of| of(&stage.untimed()));
    // The long untimed cases of `drivers` take turns on one cluster. If they came last, nothing would run beside them.
    let trials = stage.order(trials.iter().flat_map(|of| of(&stage)).chain(untimed).collect());
    let conclusion = libtest_mimic::run(&arguments, trials);
    stage.close();
    binaries::end(&arguments, &conclusion)
}
