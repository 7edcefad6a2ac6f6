//! Measures the figures of docs/reference/benchmarks.md on real processes: `bench [FIGURE…] [--runs 20] [--json FILE] [--markdown]`.

use std::process::ExitCode;

use muster_harness::freezer::Freezer;
use muster_harness::{HarnessError, binaries};
use muster_tools::bench::{Figure, Interrupt, Report, print_progress};

const USAGE: &str = "usage: bench [FIGURE]… [--runs 20] [--json FILE] [--markdown]\n\
                     figures: failover fastest moves restarts writes idle scale heartbeats busy dashboard drivers all\n\
                     one of the drivers: exec unit ocf vip podman docker\n\
                     it needs root for network namespaces, and the binaries: cargo build --profile dist -p muster -p musterctl";
/// The default number of repetitions of each event.
const RUNS: usize = 20;

/// The agent's allocator, because the code that `scale` measures runs in the agent.
#[global_allocator]
static ALLOCATOR: mimalloc::MiMalloc = mimalloc::MiMalloc;

/// The command-line options.
struct Options {
    figures: Vec<Figure>,
    runs: usize,
    json: Option<String>,
    markdown: bool,
}

fn main() -> ExitCode {
    let options = match parse(std::env::args().skip(1)) {
        Ok(options) => options,
        Err(error) => {
            print_progress(&format!("{error}\n{USAGE}"));
            return ExitCode::from(2);
        }
    };
    let needs_hosts = options.figures.iter().any(|figure| *figure != Figure::Scale);
    if let Some(skip_reason) = binaries::skip_reason().or_else(Freezer::skip_reason).filter(|_| needs_hosts) {
        print_progress(&format!("cannot measure here: {skip_reason}\n{USAGE}"));
        return ExitCode::from(if muster_test_support::all_required() { 1 } else { 77 });
    }
    match play(&options) {
        Ok(()) => ExitCode::SUCCESS,
        Err(error) => {
            print_progress(&format!("error: {error}"));
            ExitCode::FAILURE
        }
    }
}

/// Runs the benchmarks, and prints the results even after a failure.
fn play(options: &Options) -> Result<(), HarnessError> {
    let stop = Interrupt::watch()?;
    let mut report = Report { setting: setting(), ..Report::default() };
    let mut outcome = Ok(());
    for figure in &options.figures {
        print_progress(&format!("{} ...", figure.name()));
        outcome = figure.measure(options.runs, &stop, &mut report);
        if outcome.is_err() {
            break;
        }
    }
    print!("{}", if options.markdown { report.markdown() } else { report.table() });
    if let Some(path) = &options.json {
        let text = serde_json::to_string_pretty(&report).map_err(|e| HarnessError::broken(e.to_string()))?;
        std::fs::write(path, text + "\n").map_err(HarnessError::io(path.clone()))?;
    }
    outcome
}

fn setting() -> String {
    let processors = std::thread::available_parallelism().map_or(0, std::num::NonZero::get);
    let kernel = nix::sys::utsname::uname().map(|name| name.release().to_string_lossy().into_owned());
    let build = if cfg!(debug_assertions) { "debug" } else { "release" };
    let kernel = kernel.unwrap_or_default();
    format!(
        "one machine with {processors} processors, Linux {kernel}, three hosts in network namespaces, {build} build"
    )
}

fn parse(mut words: impl Iterator<Item = String>) -> Result<Options, String> {
    let mut options = Options { figures: Vec::new(), runs: RUNS, json: None, markdown: false };
    while let Some(word) = words.next() {
        match word.as_str() {
            "all" => options.figures.extend(Figure::ALL),
            "drivers" => {
                options.figures.extend(Figure::ALL.iter().filter(|f| matches!(f, Figure::Driver(_))))
            }
            "--markdown" => options.markdown = true,
            "--json" => options.json = Some(words.next().ok_or("--json needs a file")?),
            "--runs" => {
                let runs = words.next().and_then(|n| n.parse().ok()).filter(|n| *n > 0);
                options.runs = runs.ok_or("--runs needs a number above 0")?;
            }
            name => {
                let figure = Figure::ALL.into_iter().find(|f| f.name() == name);
                options.figures.push(figure.ok_or_else(|| format!("there is no figure '{name}'"))?);
            }
        }
    }
    if options.figures.is_empty() {
        options.figures.extend(Figure::ALL);
    }
    Ok(options)
}
