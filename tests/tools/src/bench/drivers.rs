//! Measures each driver during crashes, drains and lease expiries.
//!
//! The service has two tasks: a plain process that stamps, followed by the driver's task. The first is started before the second
//! and stopped after it. Its gap is therefore Muster's share, and the rest of the second task's gap is the driver's own stop and
//! start.

use std::net::{IpAddr, Ipv4Addr};

use muster_dev::demo_service::Run;
use nix::sys::signal::Signal;

use super::report::{Report, Timing};
use super::scene::{HOSTS, LOG_LINES, RUN_TIMEOUT, SERVICE};
use super::statistics::Samples;
use super::{Interrupt, Scene, failover, print_progress};
use muster_harness::address::{self, AddressProber};
use muster_harness::engines::{self, Brand, Installed};
use muster_harness::wait::{self, Moment, millis};
use muster_harness::{Cluster, HarnessError, Stamps, leases, processes, stamping, stamps};

const ADDRESS: IpAddr = IpAddr::V4(Ipv4Addr::new(10, 77, 0, 50));
/// The targets for the median and the maximum, in milliseconds.
const CRASH_MS: (f64, f64) = (failover::MEDIAN_MS, failover::MAX_MS);
const PLANNED_MS: (f64, f64) = (50.0, 50.0);

/// The driver that runs the task.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Driver {
    /// A process.
    Exec,
    /// A systemd unit.
    Unit,
    /// An OCF resource agent.
    Ocf,
    /// A virtual IP.
    Vip,
    Container(Brand),
}

impl Driver {
    /// The name on the command line.
    #[must_use]
    pub fn name(self) -> &'static str {
        match self {
            Self::Exec => "exec",
            Self::Unit => "unit",
            Self::Ocf => "ocf",
            Self::Vip => "vip",
            Self::Container(brand) => brand.name(),
        }
    }
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Event {
    Drain,
    Crash,
    Cut,
    GuardFrozen,
    EngineFrozen,
}

const EVENTS: [(Event, &str); 5] = [
    (Event::Drain, "drain"),
    (Event::Crash, "host crash"),
    (Event::Cut, "cable pulled"),
    (Event::GuardFrozen, "guard frozen"),
    (Event::EngineFrozen, "guard and engine frozen"),
];

/// The name of a measurement, its targets, and the result in milliseconds.
type Measured = (&'static str, Option<(f64, f64)>, f64);

struct Play {
    client: Option<AddressProber>,
    scene: Scene,
    /// The stamps of the first task.
    marks: Stamps,
    brand: Option<Brand>,
}

/// Measures one driver.
///
/// # Errors
/// If a run fails, two instances ran at the same time, or one outlived its lease.
pub fn measure(
    driver: Driver,
    runs: usize,
    stop: &Interrupt,
    report: &mut Report,
) -> Result<(), HarnessError> {
    let brand = if let Driver::Container(brand) = driver { Some(brand) } else { None };
    if let Some(skip_reason) = brand.and_then(Brand::skip_reason) {
        print_progress(&format!("  {skip_reason}; not measured"));
        return Ok(());
    }
    let (cluster, mut agent) = (Cluster::start(HOSTS)?, None);
    let (table, keys) = match driver {
        Driver::Exec => ("exec", stamping::exec(&cluster)),
        Driver::Unit => ("unit", stamping::unit(&cluster, "")?),
        Driver::Ocf => ("ocf", agent.insert(stamping::Agent).install(&cluster)?),
        Driver::Vip => ("vip", format!("address = \"{ADDRESS}\"\n")),
        Driver::Container(brand) => ("container", stamping::container(brand, &cluster)),
    };
    let marks = Stamps::new(cluster.dir().join("marks"));
    std::fs::create_dir(marks.directory()).map_err(HarnessError::io("a directory for stamps"))?;
    let first = stamps::service(&cluster.binaries().muster, marks.directory(), SERVICE, "");
    let watch = || (AddressProber::start(&cluster, ADDRESS), address::stamp(&cluster, SERVICE, ADDRESS));
    let (client, watchers) = (driver == Driver::Vip).then(watch).unzip();
    let mut play = Play { client, scene: Scene { cluster }, marks, brand };
    play.scene.cluster.others(&[]).iter().try_for_each(|node| play.equip(node))?;
    let file = format!("{first}[[service.task]]\nname = \"main\"\n[service.task.{table}]\n{keys}");
    play.scene.cluster.api().apply(&file)?;
    for (event, name) in
        EVENTS.into_iter().filter(|(event, _)| *event != Event::EngineFrozen || brand.is_some())
    {
        let mut all = Vec::new();
        for run in 1..=runs {
            stop.check()?;
            let measured =
                play.once(event).inspect_err(|_| print_progress(&play.scene.cluster.logs(LOG_LINES)))?;
            print_progress(&format!("  {name} {run}/{runs}: {:.1} ms", measured[0].2));
            all.push(measured);
        }
        play.scene.cluster.stamps().check_no_overlap(SERVICE)?;
        for (at, (label, targets, _)) in all[0].iter().enumerate() {
            let samples: Samples = all.iter().map(|measured| measured[at].2).collect();
            let (target_median_ms, target_max_ms) = targets.unzip();
            let row = Timing::untargeted(driver.name(), &format!("{name}, {label}")).with(&samples);
            report.timings.push(Timing { target_median_ms, target_max_ms, ..row });
        }
    }
    drop((watchers, play));
    engines::remove_groups();
    Ok(())
}

impl Play {
    /// Starts the container engine on a booted host. The engine stops with the host.
    fn equip(&mut self, node: &str) -> Result<(), HarnessError> {
        let Some(brand) = self.brand else { return Ok(()) };
        let muster = self.scene.cluster.binaries().muster.clone();
        Installed::on(self.scene.cluster.host(node)?, brand, &muster, true).map(drop)
    }

    fn once(&mut self, event: Event) -> Result<Vec<Measured>, HarnessError> {
        let leases = self.scene.cluster.watch_leases()?;
        self.scene.rest()?;
        let (old, mark) = (self.scene.running()?, self.marks.running(SERVICE, RUN_TIMEOUT)?);
        wait::until(RUN_TIMEOUT, "a lease", || leases.under(&old).map_err(|error| error.to_string()))?;
        self.inject(event, &old)?;
        let stamps = self.scene.cluster.stamps();
        let targets = match event {
            Event::Drain => PLANNED_MS,
            Event::Crash => CRASH_MS,
            Event::Cut | Event::GuardFrozen | Event::EngineFrozen => {
                let ended = stamps.runs(SERVICE)?.into_iter().find(|run| run.path == old.path).unwrap_or(old);
                let (ttl_ms, left_ms) = (millis(leases::TTL), millis(leases.died_in_time(&ended)?));
                return Ok(vec![(
                    "age of the lease at the last sign",
                    Some((ttl_ms, ttl_ms)),
                    ttl_ms - left_ms,
                )]);
            }
        };
        let (new, gap) = stamps.next_run(SERVICE, &old, RUN_TIMEOUT)?;
        let (_, beyond) = self.marks.next_run(SERVICE, &mark, RUN_TIMEOUT)?;
        let mut measured =
            vec![("beyond its stop and start", Some(targets), millis(beyond)), ("in all", None, millis(gap))];
        if let Some(client) = &self.client {
            let (last, first) = client.around(address::amid(&new, gap))?;
            measured.push(("a client follows", Some(PLANNED_MS), millis(first.since(Moment(new.first_ns)))));
            measured.push(("a client has no answer", None, millis(first.since(last))));
        }
        Ok(measured)
    }

    /// Applies the event to the host of a run, and undoes it once the service runs elsewhere.
    fn inject(&mut self, event: Event, old: &Run) -> Result<(), HarnessError> {
        let (cluster, node) = (&mut self.scene.cluster, &old.node);
        let mut frozen =
            if event == Event::EngineFrozen { engines::processes(cluster.host(node)?)? } else { Vec::new() };
        match event {
            Event::Drain => drop(cluster.api().drain(node)?),
            Event::Crash => cluster.host(node)?.crash()?,
            Event::Cut => cluster.network().cut(node)?,
            Event::GuardFrozen | Event::EngineFrozen => frozen.extend(cluster.host(node)?.guard_pid()),
        }
        frozen.iter().for_each(|pid| processes::signal(*pid, Signal::SIGSTOP));
        let next = cluster.stamps().next_run(SERVICE, old, RUN_TIMEOUT);
        frozen.iter().for_each(|pid| processes::signal(*pid, Signal::SIGCONT));
        next?;
        match event {
            Event::Drain => cluster.api().undrain(node),
            Event::Crash => self.equip(node).and_then(|()| self.scene.cluster.host(node)?.start()),
            Event::Cut => cluster.network().heal(node),
            Event::GuardFrozen | Event::EngineFrozen => Ok(()),
        }
    }
}
