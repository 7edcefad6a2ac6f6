//! Measures the dashboard in Chromium: the delay until it shows a failover, its load time, and its effect on the failover time.
//! Each is measured with three nodes, and then with the largest supported cluster.

mod browser;

use std::time::Duration;

use muster_harness::crowd::{Crowd, SIMULATED};
use muster_harness::{HarnessError, wait};

use self::browser::Browser;
use super::crowd::{MOST, all_alive};
use super::report::{Report, Timing};
use super::scene::SERVICE;
use super::statistics::Samples;
use super::{Interrupt, Scene, print_progress};

/// Together with the service that fails over, the maximum number of services in a cluster.
const FURTHER_SERVICES: usize = 4_999;
/// The number of services in one `apply`.
const BATCH: usize = 500;
const PLACEMENT_TIMEOUT: Duration = Duration::from_secs(120);
/// The number of dashboards whose effect on a failover is measured.
const DASHBOARDS: usize = 20;
/// The maximum number of runs of each measurement.
const MAX_RUNS: usize = 6;
/// The pause before a crash, in which the dashboards display the previous one.
const REST: Duration = Duration::from_millis(500);

/// Targets.
const DISPLAY_MS: f64 = 1_000.0;
const LOAD_MS: f64 = 2_000.0;
const RATIO_PERCENT: f64 = 110.0;

/// Runs the benchmark, or skips it if the Python environment of the black-box tests is missing.
///
/// # Errors
/// If a run fails.
pub fn measure(runs: usize, stop: &Interrupt, report: &mut Report) -> Result<(), HarnessError> {
    let python = browser::python();
    if !python.exists() {
        print_progress(&format!(
            "  skipped: {} does not exist; run 'tests/blackbox/run', or set MUSTER_PYTHON",
            python.display()
        ));
        return Ok(());
    }
    let scene = Scene::start("")?;
    let browser = Browser::start(&python, &scene.cluster)?;
    let mut bench = Bench { scene, browser, workers: 0, runs: runs.min(MAX_RUNS), stop };
    bench.measure("3 nodes", DASHBOARDS, report)?;
    // The simulated workers share the CPU with the browser, and would lose a lease of one second.
    bench.scene.cluster.ctl(&["cluster", "set", "timing.profile=cloud"]).succeeds()?;
    print_progress(&format!("  {MOST} workers join"));
    let _crowd = Crowd::join(&bench.scene.cluster, MOST)?;
    bench.workers = MOST;
    bench.add_services()?;
    // Twenty servers that each decode this status would measure the two cores of the machine, not the cluster.
    bench.measure("1000 nodes, 5000 services", 1, report)
}

struct Bench<'a> {
    /// Declared first, so that it stops before the cluster does.
    browser: Browser,
    scene: Scene,
    workers: u16,
    runs: usize,
    stop: &'a Interrupt,
}

impl Bench<'_> {
    /// Adds the rows for one cluster size. The twenty dashboards are spread over `servers` processes of `musterctl ui`.
    fn measure(&mut self, size: &str, servers: usize, report: &mut Report) -> Result<(), HarnessError> {
        let row = |case: &str| Timing::untargeted("dashboard", &format!("{size}: {case}"));
        let with_target = |case: &str, target_ms| Timing { target_median_ms: Some(target_ms), ..row(case) };
        let mut loads = Samples::default();
        for _ in 0..self.runs {
            self.stop.check()?;
            loads.add(self.browser.ask("load")?);
        }
        report.timings.push(with_target("overview usable", LOAD_MS).with(&loads));

        self.browser.ask("open 1 1")?;
        let mut delays = Samples::default();
        self.fail_over(self.runs, &mut Samples::default(), Some(&mut delays))?;
        report.timings.push(with_target("commit to display", DISPLAY_MS).with(&delays));

        // The runs without dashboards surround the others, so that a drift of the machine's speed affects both alike.
        let (mut without, mut with) = (Samples::default(), Samples::default());
        self.browser.ask("close")?;
        self.fail_over(self.runs / 2, &mut without, None)?;
        self.browser.ask(&format!("open {DASHBOARDS} {servers}"))?;
        self.fail_over(self.runs, &mut with, None)?;
        self.browser.ask("close")?;
        self.fail_over(self.runs.div_ceil(2), &mut without, None)?;
        let overlap_ms = self.scene.overlap_ms()?;
        for (count, samples) in [(0, &without), (DASHBOARDS, &with)] {
            let row = row(&format!("failover, {count} dashboards")).with(samples);
            report.timings.push(Timing { overlap_ms, ..row });
        }
        let label = format!("{size}: failover with {DASHBOARDS} dashboards, relative to none");
        report.amount(label, with.median() / without.median() * 100.0, "%", Some(RATIO_PERCENT));
        Ok(())
    }

    /// Crashes the host of the service, which is the leader in every second run, and records the gaps and display delays.
    fn fail_over(
        &mut self,
        runs: usize,
        gaps: &mut Samples,
        mut delays: Option<&mut Samples>,
    ) -> Result<(), HarnessError> {
        for _ in 0..runs {
            self.stop.check()?;
            let old = self.scene.running()?;
            self.scene.place_leader(&old.node, gaps.count() % 2 == 1)?;
            all_alive(&self.scene, self.workers)?;
            wait::pass(REST);
            self.scene.cluster.host(&old.node)?.crash()?;
            let (_, gap_ms) = self.scene.next_elsewhere(&old)?;
            gaps.add(gap_ms);
            print_progress(&format!("  failover: {gap_ms:.1} ms"));
            if let Some(delays) = &mut delays {
                delays.add(self.browser.ask(&format!("shown {SERVICE}"))?);
            }
            self.scene.cluster.host(&old.node)?.start()?;
            all_alive(&self.scene, self.workers)?;
        }
        Ok(())
    }

    /// Adds services for the simulated workers, and waits until each has an instance on one.
    fn add_services(&self) -> Result<(), HarnessError> {
        print_progress(&format!("  {FURTHER_SERVICES} services are placed"));
        let api = self.scene.cluster.api();
        for first in (0..FURTHER_SERVICES).step_by(BATCH) {
            self.stop.check()?;
            api.apply(&(first..FURTHER_SERVICES.min(first + BATCH)).map(service).collect::<String>())?;
        }
        api.until(PLACEMENT_TIMEOUT, "all services to be placed", |status| {
            let instances = status.services.iter().flat_map(|service| &service.instances);
            let placed = instances.filter(|instance| !instance.node.is_empty()).count();
            if placed > FURTHER_SERVICES { Ok(()) } else { Err(format!("{placed} are")) }
        })
    }
}

fn service(number: usize) -> String {
    format!(
        "[[service]]\nname = \"service-{number:04}\"\nmode = \"replicated\"\n\
         [service.placement]\nrequire = [\"{SIMULATED} == true\"]\n\
         [[service.task]]\nname = \"sleep\"\n[service.task.exec]\ncommand = [\"/bin/sleep\", \"infinity\"]\n"
    )
}
