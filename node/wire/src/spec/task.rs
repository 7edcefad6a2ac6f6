//! Tasks and their health checks.

use std::collections::BTreeSet;
use std::time::Duration;

use muster_core::spec::mount::Device;
use muster_core::spec::shorthand::engine::EngineSettings;
use muster_core::spec::{Check, Driver, HealthSpec, HostPath, Mount, OnTaskFailure, Restart, TaskSpec};
use muster_proto::v1;

use super::claim::{claim_from_proto, claim_to_proto};
use super::container::{container_from_proto, container_to_proto};
use super::exec::{exec_from_proto, exec_to_proto};
use super::ocf::{ocf_from_proto, ocf_to_proto};
use super::replication::{postgres_from_proto, postgres_to_proto, role_from_proto, role_to_proto};
use super::shorthand::{engine_from_proto, engine_to_proto, shorthand_from_proto, shorthand_to_proto};
use super::unit::{unit_from_proto, unit_to_proto};
use super::vip::{vip_from_proto, vip_to_proto};
use crate::error::{DecodeError, known, required, task_name, to_ms};
use crate::task_file::{file_from_proto, file_to_proto};

pub(super) fn task_to_proto(task: &TaskSpec) -> v1::TaskSpec {
    let driver = match &task.driver {
        Driver::Exec(exec) => Some(v1::task_spec::Driver::Exec(exec_to_proto(exec))),
        Driver::Ocf(ocf) => Some(v1::task_spec::Driver::Ocf(ocf_to_proto(ocf))),
        Driver::Unit(unit) => Some(v1::task_spec::Driver::Unit(unit_to_proto(unit))),
        Driver::Container(container) => Some(v1::task_spec::Driver::Container(container_to_proto(container))),
        Driver::Vip(vip) => Some(v1::task_spec::Driver::Vip(vip_to_proto(vip))),
        Driver::Postgres(postgres) => Some(v1::task_spec::Driver::Postgres(postgres_to_proto(postgres))),
        Driver::Claim(claim) => Some(v1::task_spec::Driver::Claim(claim_to_proto(claim))),
        // Each agent derives this driver from `mounts`.
        Driver::Mount(_) => None,
    };
    let (driver, role) = match EngineSettings::of(task) {
        Some(settings) => (Some(v1::task_spec::Driver::Engine(engine_to_proto(settings))), None),
        None => (driver, task.role.as_deref().map(role_to_proto)),
    };
    // The requirements of a driver are derived from the driver itself.
    let Paths { exist: requires_path, mounted: requires_mount, .. } = Paths::from(&task.needs);
    v1::TaskSpec {
        name: task.name.as_str().to_owned(),
        driver,
        health: task.health.as_ref().map(health_to_proto),
        requires_path,
        requires_mount,
        restart: restart_to_proto(task.restart).into(),
        mounts: task.mounts.iter().map(mount_to_proto).collect(),
        on_failure: on_failure_to_proto(task.on_failure).into(),
        only_primary: task.only_primary,
        role,
        files: task.files.iter().map(file_to_proto).collect(),
        release: task.release.clone().map(|command| v1::ExecCheck { command }),
        shorthand: shorthand_to_proto(&task.shorthand),
        after: task
            .after
            .as_ref()
            .map(|names| v1::TaskNames { names: names.iter().map(ToString::to_string).collect() }),
    }
}

fn mount_to_proto(mount: &Mount) -> v1::Mount {
    let (device, volume, snapshot_of) = match &mount.device {
        Device::Volume(name) => ("", name.as_str(), ""),
        Device::Snapshot(id) => ("", id.volume.as_str(), id.service.as_str()),
        other @ (Device::OfHost(_) | Device::Other(_)) => (other.as_str(), "", ""),
    };
    v1::Mount {
        device: device.to_owned(),
        volume: volume.to_owned(),
        snapshot_of: snapshot_of.to_owned(),
        path: mount.path.clone(),
        r#type: mount.kind.clone(),
        options: mount.options.clone(),
        local: mount.is_local,
    }
}

fn mount_from_proto(mount: v1::Mount) -> Result<Mount, DecodeError> {
    let volume = || crate::error::volume_name(&mount.volume, "mount.volume");
    let device = if !mount.snapshot_of.is_empty() {
        let service = crate::error::service_name(&mount.snapshot_of, "mount.snapshot_of")?;
        Device::Snapshot(muster_core::spec::volume::VolumeId { service, volume: volume()? })
    } else if mount.volume.is_empty() {
        Device::new(mount.device)
    } else {
        Device::Volume(volume()?)
    };
    Ok(Mount { device, path: mount.path, kind: mount.r#type, options: mount.options, is_local: mount.local })
}

fn on_failure_to_proto(on_failure: OnTaskFailure) -> v1::TaskOnFailure {
    match on_failure {
        OnTaskFailure::Restart => v1::TaskOnFailure::Restart,
        OnTaskFailure::RestartAll => v1::TaskOnFailure::RestartAll,
        OnTaskFailure::Move => v1::TaskOnFailure::Move,
    }
}

fn on_failure_from_proto(on_failure: i32) -> Result<OnTaskFailure, DecodeError> {
    Ok(match known::<v1::TaskOnFailure>(on_failure, "task.on_failure")? {
        v1::TaskOnFailure::Restart => OnTaskFailure::Restart,
        v1::TaskOnFailure::RestartAll => OnTaskFailure::RestartAll,
        v1::TaskOnFailure::Move => OnTaskFailure::Move,
    })
}

/// The host requirements, grouped by kind.
#[derive(Default)]
pub(crate) struct Paths {
    pub exist: Vec<String>,
    pub mounted: Vec<String>,
    pub units: Vec<String>,
    pub free_units: Vec<String>,
    /// Images, each with the progress of its pull.
    pub images: Vec<String>,
    /// Virtual IPs, each with the reason why it would not work.
    pub vips: Vec<String>,
    pub timed_out: Vec<String>,
}

impl From<&BTreeSet<HostPath>> for Paths {
    fn from(paths: &BTreeSet<HostPath>) -> Self {
        let mut all = Self::default();
        for path in paths {
            let kind = match path {
                HostPath::Image(image) => {
                    all.images.push(image.clone());
                    continue;
                }
                HostPath::Vip(vip) => {
                    all.vips.push(vip.clone());
                    continue;
                }
                HostPath::Empty(_) | HostPath::Prerequisites(_) => continue,
                HostPath::Exists(_) => &mut all.exist,
                HostPath::Mounted(_) => &mut all.mounted,
                HostPath::TimedOut(_) => &mut all.timed_out,
                HostPath::Unit(_) => &mut all.units,
                HostPath::FreeUnit(_) => &mut all.free_units,
            };
            kind.push(path.path().to_owned());
        }
        all
    }
}

impl From<Paths> for BTreeSet<HostPath> {
    fn from(Paths { exist, mounted, units, free_units, images, vips, timed_out }: Paths) -> Self {
        let exist = exist.into_iter().map(HostPath::Exists).chain(mounted.into_iter().map(HostPath::Mounted));
        let units = units.into_iter().map(HostPath::Unit);
        let free_units = free_units.into_iter().map(HostPath::FreeUnit);
        let images = images.into_iter().map(HostPath::Image);
        let vips = vips.into_iter().map(HostPath::Vip);
        let timed_out = timed_out.into_iter().map(HostPath::TimedOut);
        exist.chain(units).chain(free_units).chain(images).chain(vips).chain(timed_out).collect()
    }
}

fn restart_to_proto(restart: Restart) -> v1::TaskRestart {
    match restart {
        Restart::Always => v1::TaskRestart::Always,
        Restart::OnFailure => v1::TaskRestart::OnFailure,
        Restart::Never => v1::TaskRestart::Never,
        Restart::Once => v1::TaskRestart::Once,
    }
}

fn restart_from_proto(restart: i32) -> Result<Restart, DecodeError> {
    Ok(match known::<v1::TaskRestart>(restart, "task.restart")? {
        v1::TaskRestart::Always => Restart::Always,
        v1::TaskRestart::OnFailure => Restart::OnFailure,
        v1::TaskRestart::Never => Restart::Never,
        v1::TaskRestart::Once => Restart::Once,
    })
}

pub(super) fn task_from_proto(task: v1::TaskSpec) -> Result<TaskSpec, DecodeError> {
    let mut role = task.role.map(role_from_proto).transpose()?;
    let mut engine = None;
    let driver = match required(task.driver, "task.driver")? {
        v1::task_spec::Driver::Engine(spec) => {
            let settings = engine_from_proto(spec)?;
            let (driver, commands) = settings.expand();
            engine = Some(settings.engine);
            role = Some(commands);
            driver
        }
        v1::task_spec::Driver::Exec(exec) => Driver::Exec(exec_from_proto(exec)?),
        v1::task_spec::Driver::Ocf(ocf) => Driver::Ocf(ocf_from_proto(ocf)),
        v1::task_spec::Driver::Unit(unit) => Driver::Unit(unit_from_proto(unit)),
        v1::task_spec::Driver::Container(container) => {
            Driver::Container(Box::new(container_from_proto(container)?))
        }
        v1::task_spec::Driver::Claim(claim) => Driver::Claim(Box::new(claim_from_proto(claim)?)),
        v1::task_spec::Driver::Vip(vip) => Driver::Vip(vip_from_proto(vip)?),
        v1::task_spec::Driver::Postgres(postgres) => Driver::Postgres(postgres_from_proto(postgres)?),
    };
    Ok(TaskSpec {
        name: task_name(&task.name, "task.name")?,
        driver,
        health: task.health.map(health_from_proto).transpose()?,
        needs: Paths { exist: task.requires_path, mounted: task.requires_mount, ..Paths::default() }.into(),
        mounts: task.mounts.into_iter().map(mount_from_proto).collect::<Result<_, _>>()?,
        restart: restart_from_proto(task.restart)?,
        on_failure: on_failure_from_proto(task.on_failure)?,
        only_primary: task.only_primary,
        role,
        after: task
            .after
            .map(|after| after.names.iter().map(|name| task_name(name, "task.after")).collect())
            .transpose()?,
        files: task.files.into_iter().map(file_from_proto).collect::<Result<_, _>>()?,
        release: task.release.map(|release| release.command),
        shorthand: shorthand_from_proto(task.shorthand.unwrap_or_default(), engine)?,
    })
}

fn health_to_proto(health: &HealthSpec) -> v1::HealthSpec {
    use v1::health_spec::Check as Wire;
    let check = match &health.check {
        Check::Tcp(address) => Wire::Tcp(address.clone()),
        Check::Http(url) => Wire::Http(url.clone()),
        Check::Exec(command) => Wire::Exec(v1::ExecCheck { command: command.clone() }),
        Check::Notify => Wire::Notify(true),
        Check::Path(path) => Wire::Path(path.clone()),
    };
    v1::HealthSpec {
        check: Some(check),
        interval_ms: to_ms(health.interval),
        timeout_ms: to_ms(health.timeout),
        failures: health.failures,
        start_timeout_ms: health.start_timeout.map(to_ms),
        restart_after_ms: health.restart_after.map(to_ms),
    }
}

fn health_from_proto(health: v1::HealthSpec) -> Result<HealthSpec, DecodeError> {
    use v1::health_spec::Check as Wire;
    let check = match required(health.check, "health.check")? {
        Wire::Tcp(address) => Check::Tcp(address),
        Wire::Http(url) => Check::Http(url),
        Wire::Exec(exec) => Check::Exec(exec.command),
        Wire::Notify(_) => Check::Notify,
        Wire::Path(path) => Check::Path(path),
    };
    Ok(HealthSpec {
        check,
        interval: Duration::from_millis(health.interval_ms),
        timeout: Duration::from_millis(health.timeout_ms),
        failures: health.failures,
        start_timeout: health.start_timeout_ms.map(Duration::from_millis),
        restart_after: health.restart_after_ms.map(Duration::from_millis),
    })
}
