//! The mount holder of a volume or a snapshot. It prepares the device, and then continues as any other [mount holder](mount).

use std::path::{Path, PathBuf};
use std::time::Duration;

use muster_base::clock;
use muster_core::backoff::Backoff;
use muster_core::id::{Generation, ServiceName, VolumeName};
use muster_core::spec::volume::VolumeId;
use muster_core::volume::host::{Promotion, may_mount, promotion};
use muster_core::volume::report::Disk;
use muster_core::volume::rules::Sound;
use nix::sys::signal::SigSet;

use super::protocol::{Answer, Question, Resource, Volume};
use super::record::{self, Record};
use super::{VolumeError, agent, drbd, file_system, local, presence, restore, snapshot, write_probe};
use crate::mount;

/// The time limit for the promotion and for each answer of the cluster. The restart policy applies after it.
const WAIT_TIME: Duration = Duration::from_secs(30);
/// The delay before a second attempt. It doubles up to [`MONITOR_INTERVAL`].
const FIRST_PAUSE: Duration = Duration::from_millis(20);
/// The interval at which the use and the size of a mounted volume are checked.
const MONITOR_INTERVAL: Duration = Duration::from_secs(1);
/// The number of those intervals after which a failed growth of the file system is repeated.
const GROWTH_RETRY_ROUNDS: u32 = 60;
/// The time for which a holder waits until the cluster has recorded that its disk has failed, and the interval of its checks.
const REPORT_TIME: Duration = Duration::from_secs(5);
const REPORT_PAUSE: Duration = Duration::from_millis(100);

/// The type of the mount of a local volume.
const BIND: &str = "bind";

/// The mount of a volume or a snapshot.
#[derive(Clone, Debug, clap::Args)]
pub struct Order {
    /// SERVICE/VOLUME
    volume: VolumeId,
    /// Mount point
    path: String,
    /// Generation of the placement
    #[arg(long)]
    generation: u64,
    /// Mount a new snapshot for this job instead of the volume
    #[arg(long, value_parser = super::command::service_name)]
    snapshot_for: Option<ServiceName>,
    /// Comma-separated mount options
    #[arg(long, default_value = "")]
    options: String,
    /// Owner of a new file system, as USER or USER:GROUP
    #[arg(long)]
    owner: Option<String>,
    /// Path at which to create a link to the host's mount namespace, for containers
    #[arg(long)]
    way_to_host: Option<PathBuf>,
}

/// The result of one attempt: a value, or the reason to try again.
type Attempt<T> = Result<Result<T, String>, VolumeError>;

/// Repeats an attempt for up to [`WAIT_TIME`], and logs each new reason for the wait.
fn repeat<T>(log: fn(&str), mut attempt: impl FnMut() -> Attempt<T>) -> Result<T, VolumeError> {
    let begin = clock::monotonic();
    let mut pause = FIRST_PAUSE;
    let mut logged = String::new();

    loop {
        let why = match attempt()? {
            Ok(value) => return Ok(value),
            Err(why) => why,
        };
        if begin.elapsed() > WAIT_TIME {
            return Err(VolumeError(why));
        }
        if why != logged {
            log(&format!("waiting: {why}"));
            logged = why;
        }

        std::thread::sleep(pause);
        pause = Backoff::new(FIRST_PAUSE, MONITOR_INTERVAL).after(pause);
    }
}

/// This host's copy, as the kernel and the agent know it.
fn find_copy(service: &ServiceName) -> Attempt<(Record, Resource)> {
    let not_attached = || Ok(Err(format!("the copy is not attached; see 'musterctl volume show {service}'")));
    let Some(record) = Record::read(service)? else { return not_attached() };
    match agent::ask(&record, &Question::Resource(service.clone()), || true) {
        Answer::Resource(resource) if record.matches(&resource) => Ok(Ok((record, *resource))),
        Answer::Resource(_) | Answer::Done => not_attached(),
        Answer::Wait(why) => Ok(Err(why)),
        Answer::Refused(why) => Err(VolumeError(why)),
    }
}

/// Succeeds once the cluster has recorded a forced promotion (V5).
fn check_promotion_recorded(service: &ServiceName) -> Attempt<()> {
    Ok(match find_copy(service)? {
        Ok((_, resource)) if may_mount(&resource.directive) => Ok(()),
        Ok(_) => Err("the cluster has not recorded the promotion yet".to_owned()),
        Err(why) => Err(why),
    })
}

impl Order {
    pub(super) fn run(&self, log: fn(&str)) -> Result<(), VolumeError> {
        match &self.snapshot_for {
            Some(job) => self.hold_snapshot(job, log),
            None => self.hold_volume(log),
        }
    }

    fn hold_snapshot(&self, job: &ServiceName, log: fn(&str)) -> Result<(), VolumeError> {
        let resource = repeat(log, || self.find_intact_copy())?;
        let volume = self.volume_in(&resource)?;
        if resource.is_local {
            log("the volume has no snapshots, so the job reads the files that its service uses");
            return self.mount(&local::volume_directory(&resource, volume), BIND, "ro", log, || Ok(()));
        }

        let taken = snapshot::take_for_job(&resource, volume, job)?;
        let options = format!("{},{}", self.options, taken.options);
        self.mount(
            &taken.device,
            volume.file_system.as_str(),
            options.trim_start_matches(','),
            log,
            || Ok(()),
        )
    }

    /// This host's copy, once the volume has a complete file system.
    fn find_intact_copy(&self) -> Attempt<Resource> {
        let resource = match find_copy(&self.volume.service)? {
            Ok((_, resource)) => resource,
            Err(why) => return Ok(Err(why)),
        };
        if self.volume_in(&resource).is_ok_and(|volume| volume.is_restoring || !volume.is_formatted) {
            return Ok(Err("the volume is being restored".to_owned()));
        }
        Ok(Ok(resource))
    }

    fn hold_volume(&self, log: fn(&str)) -> Result<(), VolumeError> {
        // The handler asks for an exclusion only on behalf of a holder (V3), and a primary without one is demoted.
        let service = &self.volume.service;
        presence::announce(service, Generation(self.generation))?;
        let (record, resource) = repeat(log, || self.promote(log))?;

        // V5: an accepted loss must not cover the writes that follow it.
        if !may_mount(&resource.directive) {
            repeat(log, || check_promotion_recorded(service))?;
        }

        let volume = self.volume_in(&resource)?;
        record::forget_write_probe(volume.minor);
        // V18: a conversion can be undone only if no task has started before the last import.
        for new in resource.volumes.iter().filter(|it| !it.is_formatted) {
            if new.name == volume.name || new.import.is_some() {
                self.format(&record, &resource, new, log)?;
            }
        }

        let (source, kind) = if resource.is_local {
            (local::volume_directory(&resource, volume), BIND)
        } else {
            (self.prepare_device(&record, &resource, volume, log)?, volume.file_system.as_str())
        };

        let monitor = Monitor { record, volume: volume.clone(), path: PathBuf::from(&self.path), log };
        let start_threads = || {
            write_probe::start(monitor.record.clone(), volume.minor, &monitor.path)?;
            std::thread::Builder::new().name("monitor".to_owned()).spawn(|| monitor.run()).map(drop)
        };
        self.mount(&source, kind, &self.options, log, start_threads)
    }

    /// Restores and checks the file system of a volume if it needs that, and returns its device.
    fn prepare_device(
        &self,
        record: &Record,
        resource: &Resource,
        volume: &Volume,
        log: fn(&str),
    ) -> Result<PathBuf, VolumeError> {
        let device = drbd::device(volume.minor);
        if volume.is_restoring {
            let source = snapshot::source(resource, volume)?;
            self.restore(record, &source, &device, log)?;
        }
        file_system::repair_on_request(&device, volume.file_system, &self.options, &log)?;
        file_system::check(&device, volume.file_system, &log)?;
        Ok(device)
    }

    fn volume_in<'a>(&self, resource: &'a Resource) -> Result<&'a Volume, VolumeError> {
        let volume = resource.volumes.iter().find(|volume| volume.name == self.volume.volume);
        volume.ok_or_else(|| VolumeError(format!("the volume {} does not exist", self.volume)))
    }

    /// V1, V5.
    fn promote(&self, log: fn(&str)) -> Attempt<(Record, Resource)> {
        let service = &self.volume.service;
        let resource = match find_copy(service)? {
            Ok((_, resource)) => resource,
            Err(why) => return Ok(Err(why)),
        };

        // The record is read again, because the copy may have been detached before the lock was taken.
        let _lock = record::lock(service)?;
        let Some(record) = Record::read(service)?.filter(|record| record.matches(&resource)) else {
            return Ok(Err("the copy is not attached".to_owned()));
        };

        // Each decision observes DRBD again, so the second one sees the result of the disconnection.
        let decide = || {
            let seen = record.observe_now()?;
            Ok(promotion::<Sound>(&resource.directive, &seen, Generation(self.generation)))
        };
        if decide()? == Promotion::Disconnect {
            log("disconnecting from the previous primary");
            drbd::disconnect(&record)?;
        }

        Ok(match decide()? {
            Promotion::Wait(why) => Err(why.to_owned()),
            Promotion::Disconnect => Err("the other copy is still primary".to_owned()),
            Promotion::Promote { .. } if record.is_local => Ok((record, resource)),
            Promotion::Promote { force } => match drbd::promote(&record, force) {
                Ok(()) => Ok((record, resource)),
                Err(error) => Err(format!("the copy cannot be promoted: {error}")),
            },
        })
    }

    /// V8. The volume counts as formatted, and tasks start, only after the file system is complete on the disks.
    fn format(
        &self,
        record: &Record,
        resource: &Resource,
        volume: &Volume,
        log: fn(&str),
    ) -> Result<(), VolumeError> {
        self.commit(record, &volume.name, Question::BeginFormat, log)?;

        // The thread gives the temporary mount a namespace of its own.
        let format = || {
            if resource.is_local {
                return local::format(resource, volume, self.owner.as_deref(), &log);
            }
            mount::enter_new_namespace().map_err(|errno| VolumeError::io("cannot mount")(errno.into()))?;
            file_system::format(&drbd::device(volume.minor), volume, self.owner.as_deref(), &log)
        };
        std::thread::scope(|scope| scope.spawn(format).join())
            .map_err(|_| VolumeError("formatting was interrupted".to_owned()))??;

        self.commit(record, &volume.name, Question::FinishFormat, log)
    }

    /// V12. The grant follows the exclusive open, so that no other holder has mounted the volume since an earlier restore.
    fn restore(
        &self,
        record: &Record,
        source: &Path,
        device: &Path,
        log: fn(&str),
    ) -> Result<(), VolumeError> {
        let devices = restore::Devices::open(source, device)?;
        self.commit(record, &self.volume.volume, Question::BeginRestore, log)?;

        log(&format!("restoring volume {} from its snapshot", self.volume));
        let written = devices.copy(&log).map_err(VolumeError::io("cannot restore the volume"))?;
        log(&format!("the volume is restored; {} KiB differed from the snapshot", written >> 10));

        self.commit(record, &self.volume.volume, Question::FinishRestore, log)
    }

    /// Has the agent commit a command about a volume of this service.
    fn commit(
        &self,
        record: &Record,
        volume: &VolumeName,
        question: fn(ServiceName, Generation, VolumeName) -> Question,
        log: fn(&str),
    ) -> Result<(), VolumeError> {
        let question = question(self.volume.service.clone(), Generation(self.generation), volume.clone());
        repeat(log, || match agent::ask(record, &question, || true) {
            Answer::Done => Ok(Ok(())),
            Answer::Wait(why) => Ok(Err(why)),
            Answer::Refused(why) => Err(VolumeError(why)),
            Answer::Resource(_) => Err(VolumeError("the agent gave an unexpected answer".to_owned())),
        })
    }

    fn mount(
        &self,
        device: &Path,
        kind: &str,
        options: &str,
        log: fn(&str),
        when_mounted: impl FnOnce() -> std::io::Result<()>,
    ) -> Result<(), VolumeError> {
        std::fs::create_dir_all(&self.path)
            .map_err(VolumeError::io(format!("cannot create {}", self.path)))?;

        let order = mount::Order {
            device: device.display().to_string(),
            path: self.path.clone(),
            kind: kind.to_owned(),
            options: options.to_owned(),
            shared: false,
            fenced: false,
            way_to_host: self.way_to_host.clone(),
        };
        mount::hold(&order, log, when_mounted).map_err(|error| VolumeError(error.to_string()))
    }
}

/// Reports the use of a mounted volume, grows its file system, and ends the holder when its disk has failed.
struct Monitor {
    record: Record,
    volume: Volume,
    path: PathBuf,
    log: fn(&str),
}

impl Monitor {
    /// The record learns of a failed disk only while its holder is alive, and the service then moves without further attempts
    /// here. Meanwhile, DRBD uses the peer's disk.
    fn await_report(&self) {
        let begin = clock::monotonic();
        let question = Question::Resource(self.record.name.service.clone());
        let may_wait = || begin.elapsed() < REPORT_TIME;
        let is_stale =
            |answer| matches!(answer, Answer::Resource(resource) if !resource.directive.is_current);

        while may_wait() && !is_stale(agent::ask(&self.record, &question, may_wait)) {
            std::thread::sleep(REPORT_PAUSE);
        }
    }

    fn run(self) {
        // The holder's other threads wait for the signals.
        let _inherited = SigSet::all().thread_block();

        let device = drbd::device(self.volume.minor);
        let kind = self.volume.file_system;
        let mut reported = None;
        let mut rounds_to_growth = 0_u32;

        loop {
            if self.record.observe_now().is_ok_and(|seen| seen.disk == Disk::Diskless) {
                self.await_report();
                (self.log)("error: the disk of this copy has failed or refuses writes; see the kernel's log");
                std::process::exit(1);
            }

            rounds_to_growth = rounds_to_growth.saturating_sub(1);
            if rounds_to_growth == 0
                && !self.record.is_local
                && !file_system::fills_device(&device, &self.path, kind)
            {
                match file_system::grow(&device, &self.path, kind) {
                    Ok(()) => (self.log)("the file system has grown"),
                    Err(error) => {
                        (self.log)(&format!("cannot grow the file system: {error}"));
                        rounds_to_growth = GROWTH_RETRY_ROUNDS;
                    }
                }
            }

            let usage = file_system::usage(&self.path).ok();
            if usage != reported {
                let file = record::path(&self.volume.minor, "usage");
                if record::write_json(&file, &usage).is_ok() {
                    reported = usage;
                }
            }

            std::thread::sleep(MONITOR_INTERVAL);
        }
    }
}
