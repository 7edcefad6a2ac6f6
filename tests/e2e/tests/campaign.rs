//! The fault campaign as a test: eight faults on real processes, or twenty in the long form; see `muster_harness::campaign`.
//!
//! `MUSTER_CAMPAIGN_SEED` selects another schedule, and `MUSTER_CAMPAIGN_ROUNDS` another length. With `MUSTER_REQUIRE_ALL=1`, the
//! test fails if the campaign or one of its faults cannot run here.

use std::process::ExitCode;

use libtest_mimic::{Arguments, Completion, Failed, Trial};
use muster_harness::campaign::{self, Options, fault};
use muster_harness::{Cluster, HarnessError, binaries, processes, tool, wait};
use muster_test_support::{PATIENCE, length, repeat_after_stall, safety_violation};
use muster_tools::soak::{Report, campaign::section};

/// The default seed.
const SEED: u64 = 5;
/// The number of rounds, of about five seconds each, in the short and in the long form.
const FEW_ROUNDS: u64 = 8;
const ROUNDS: u64 = 20;

/// Makes this program act as the test that is going to be killed.
const VICTIM: &str = "MUSTER_TEST_VICTIM";
/// The victim prints this, followed by the names of its namespaces, once its cluster is running.
const READY: &str = "ready:";

fn main() -> ExitCode {
    if std::env::var_os(VICTIM).is_some() {
        return be_killed();
    }
    let mut arguments = Arguments::from_args();
    arguments.test_threads = Some(1);
    let mut trials = vec![
        Trial::ignorable_test("harness::a_killed_test_leaves_no_process", killed),
        Trial::ignorable_test("campaign::of_faults", || faults("campaign::of_faults", &options())),
        Trial::ignorable_test("campaign::with_one_cpu_per_host", || {
            // The short form has the faults in which processes die.
            let only = (!length::is_long()).then(|| "killed".to_owned());
            let options = Options { has_one_cpu_per_host: true, only, ..options() };
            faults("campaign::with_one_cpu_per_host", &options)
        }),
    ];
    trials.extend(fault::all().into_iter().filter_map(|kind| {
        let skip_reason = kind.skip_reason()?;
        Some(Trial::ignorable_test(format!("campaign::can_inflict '{}'", kind.name()), || {
            skipped(skip_reason)
        }))
    }));
    binaries::end(&arguments, &libtest_mimic::run(&arguments, trials))
}

fn skipped(skip_reason: String) -> Result<Completion, Failed> {
    muster_test_support::skip(&skip_reason)?;
    Ok(Completion::ignored_with(skip_reason))
}

/// A test that starts a cluster and never finishes.
fn be_killed() -> ExitCode {
    let cluster = Cluster::start(1).expect("a cluster of one host");
    println!("{READY} {}", cluster.network().namespaces().join(" "));
    loop {
        wait::pass(PATIENCE);
    }
}

fn killed() -> Result<Completion, Failed> {
    if let Some(skip_reason) = binaries::skip_reason() {
        return skipped(skip_reason);
    }
    let dir = tempfile::tempdir()?;
    let log = dir.path().join("log");
    let own = std::env::current_exe()?.display().to_string();
    let mut victim = tool::spawn("env".as_ref(), &[&format!("{VICTIM}=1"), &own], &log)?;
    let ready = wait::until(PATIENCE, "the victim's cluster", || {
        let text = std::fs::read_to_string(&log).unwrap_or_default();
        let line = text.lines().find_map(|line| line.strip_prefix(READY)).map(str::to_owned);
        line.ok_or(text)
    });
    let before = ready.and_then(|names| left(&names).map(|left| (names, left)));
    tool::end(&mut victim)?;
    let (names, before) = before?;
    if before == 0 {
        return Err("the victim's cluster had no processes".into());
    }
    wait::until(PATIENCE, "the victim's processes to end with it", || {
        let left = left(&names).map_err(|e| e.to_string())?;
        if left == 0 { Ok(()) } else { Err(format!("{left} of {before} are left")) }
    })?;
    muster_harness::sweep::sweep();
    Ok(Completion::Completed)
}

fn left(namespaces: &str) -> Result<usize, HarnessError> {
    namespaces.split_whitespace().try_fold(0, |sum, name| {
        let alive = processes::inside(name)?.into_iter().filter(|pid| processes::is_alive(*pid));
        Ok(sum + alive.count())
    })
}

fn faults(name: &str, options: &Options) -> Result<Completion, Failed> {
    if let Some(skip_reason) = binaries::skip_reason() {
        return skipped(skip_reason);
    }
    repeat_after_stall(name, || play(options))?;
    Ok(Completion::Completed)
}

fn options() -> Options {
    Options {
        seed: length::number_from("MUSTER_CAMPAIGN_SEED").unwrap_or(SEED),
        rounds: length::number("MUSTER_CAMPAIGN_ROUNDS", FEW_ROUNDS, ROUNDS),
        only: None,
        verbose: true,
        pairs_percent: campaign::options::PAIRS_PERCENT,
        has_one_cpu_per_host: false,
    }
}

fn play(options: &Options) -> Result<(), String> {
    let tally = campaign::play(options, || false).map_err(|error| error.to_string())?;
    let section = section("campaign on real processes", &tally);
    let mut report = Report::new(&muster_tools::soak::Options { seed: options.seed, ..Default::default() });
    report.sections = vec![section];
    println!("{report}");
    if tally.rounds >= options.rounds.max(1) && report.violations() == 0 {
        return Ok(());
    }
    let mut failure =
        format!("{} rounds of {}, {} violations", tally.rounds, options.rounds, report.violations());
    for violation in tally.violations.iter().map(|found| &found.violation) {
        failure.push('\n');
        failure += &if violation.is_about_availability() {
            violation.to_string()
        } else {
            safety_violation(violation)
        };
    }
    Err(failure)
}
