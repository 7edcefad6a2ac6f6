//! Converts the tables of a service file to service specs.

use std::collections::BTreeSet;
use std::time::Duration;

use super::{
    HealthEntry, ModeName, PlacementEntry, PortEntry, PreferEntry, RestartEntry, ScaleEntry, ServiceEntry,
    ServiceFile, TaskEntry, UpdateEntry, VolumeEntry,
};
use crate::spec::job::{JobSpec, not_restarted};
use crate::spec::replication::{Confirmations, DEFAULT_COUNT, Replication};
use crate::spec::shorthand::engine::EngineSettings;
use crate::spec::shorthand::{Shorthand, defaults, variables};
use crate::spec::validate::{SpecError, check, wrong};
use crate::spec::{
    Check, Driver, HealthSpec, HostPath, Mode, OnTaskFailure, PlacementSpec, Preference, Resources, Restart,
    RestartPolicy, ServiceSpec, TaskSpec, UpdatePolicy,
};

/// The time between two health checks, where none is declared.
pub const DEFAULT_HEALTH_INTERVAL: Duration = Duration::from_secs(1);
/// The longest time of a health check, where none is declared.
pub const DEFAULT_HEALTH_TIMEOUT: Duration = Duration::from_secs(1);
/// How many failures in a row make a task unhealthy, where nothing is declared.
pub const DEFAULT_HEALTH_FAILURES: u32 = 3;

pub(in crate::spec) fn missing(path: impl Into<String>, remedy: &'static str) -> SpecError {
    wrong(path, "is missing", remedy)
}

impl TryFrom<ServiceFile> for Vec<ServiceSpec> {
    type Error = SpecError;

    /// The declarations of a file, each checked; the path of an error begins with the service's name or place.
    fn try_from(file: ServiceFile) -> Result<Self, SpecError> {
        let entries = file.service.into_iter().enumerate();
        let read = entries.map(|(at, entry)| {
            let which = entry.name.as_ref().map_or_else(|| format!("#{}", at + 1), ToString::to_string);
            ServiceSpec::try_from(entry)
                .map_err(|e| SpecError { path: format!("service.{which}.{}", e.path), ..e })
        });
        read.collect()
    }
}

impl TryFrom<ServiceEntry> for ServiceSpec {
    type Error = SpecError;

    fn try_from(mut entry: ServiceEntry) -> Result<Self, SpecError> {
        let filled = defaults::fill(&mut entry)?;
        let mode = mode(&entry)?;
        let job = JobSpec::read(&entry, mode)?;
        let name = entry.name.ok_or_else(|| missing("name", "add name = \"...\""))?;
        let tasks =
            entry.task.into_iter().enumerate().map(|(at, t)| task(at, t, mode)).collect::<Result<_, _>>()?;
        let volumes = entry.volume.into_iter().map(VolumeEntry::read).collect::<Result<_, _>>()?;
        let base = Self::with_defaults(name, mode, tasks).with_volumes(volumes);
        let named_ports: Vec<_> = entry.port.into_iter().map(PortEntry::read).collect::<Result<_, _>>()?;
        let mut spec = Self {
            labels: entry.labels,
            pinned: entry.pinned,
            min_ready: entry.min_ready,
            priority: entry.priority.unwrap_or(base.priority),
            stop_timeout: entry.stop_timeout.map_or(base.stop_timeout, |t| t.0),
            on_quorum_loss: entry.on_quorum_loss.map_or(base.on_quorum_loss, |c| c.0),
            suspend_for: entry.suspend_for.map(|t| t.0),
            enforcement: entry.enforcement.map_or(base.enforcement, |c| c.0),
            fenced_by_operator: entry.fenced_by_operator,
            fence: entry.fence.map(|c| c.0),
            replace_after: entry.replace_after.map_or(base.replace_after, |t| t.0),
            failback: entry.failback.map_or(base.failback, |c| c.0),
            rto: entry.rto.map(|t| t.0),
            rpo: entry.rpo.map(|t| t.0),
            backup: crate::spec::backup::BackupPolicy::read(entry.backup),
            placement: placement(entry.placement)?,
            resources: Resources {
                cpu_millis: entry.resources.cpu_millis,
                memory_mib: entry.resources.memory_mib,
            },
            ports: entry
                .resources
                .ports
                .into_iter()
                .chain(named_ports.iter().filter_map(crate::spec::PortSpec::fixed))
                .collect(),
            named_ports,
            read_only_standbys: crate::spec::read_only::read(entry.read_only_standby)?,
            scale: entry.scale.map(ScaleEntry::read).transpose()?,
            job,
            restart: restart(&entry.restart),
            update: update(&entry.update),
            ..base
        };
        if let Some(database) = spec.tasks.iter_mut().find(|task| task.is_replicated()) {
            database.shorthand.generated.extend(filled.generated);
            database.shorthand.omitted = filled.omitted;
        }
        let grows = spec.omits(defaults::Omitted::Count);
        if let Mode::Promotable(replication) = &mut spec.mode {
            replication.grows = grows;
        }
        for target in spec.tasks.iter().flat_map(|task| task.shorthand.urls.values()) {
            if target.service != spec.name && !spec.placement.after.contains(&target.service) {
                spec.placement.after.push(target.service.clone());
            }
        }
        check(&spec)?;
        Ok(spec)
    }
}

/// The mode; keys that would have no effect in it are refused.
fn mode(entry: &ServiceEntry) -> Result<Mode, SpecError> {
    let mode = match (entry.mode.map_or_else(ModeName::default, |c| c.0), entry.count) {
        (ModeName::Exclusive, None | Some(1)) => Mode::Exclusive,
        (ModeName::Replicated, count) => {
            Mode::Replicated { count: count.or_else(|| entry.scale.as_ref()?.min).unwrap_or(1) }
        }
        (ModeName::Everywhere, None) => Mode::Everywhere,
        (ModeName::Promotable, count) => {
            let base = Replication::new(count.unwrap_or(DEFAULT_COUNT));
            let confirmations = match entry.confirmed_by {
                // One instance allows no other value, and 0.5.0 has written this one into its exports.
                Some(0) if base.count == 1 => Confirmations::Unset,
                Some(number) => Confirmations::Stated(number),
                None => Confirmations::Unset,
            };
            Mode::Promotable(Replication {
                confirmations,
                when_alone: entry.when_alone.map_or(base.when_alone, |choice| choice.0),
                max_lag: entry.max_lag.map_or(base.max_lag, |size| size.0),
                ..base
            })
        }
        (ModeName::Job, None | Some(1)) => Mode::Job,
        (ModeName::Job, Some(_)) => {
            return Err(wrong(
                "count",
                "a job never runs twice at once",
                "remove it, and declare one job for each part of the work",
            ));
        }
        (ModeName::Exclusive | ModeName::Everywhere, Some(_)) => {
            return Err(wrong(
                "count",
                "only a replicated service has a count",
                "remove it, or use mode = \"replicated\"",
            ));
        }
    };
    let only_promotable = [
        ("confirmed_by", entry.confirmed_by.is_some()),
        ("when_alone", entry.when_alone.is_some()),
        ("max_lag", entry.max_lag.is_some()),
    ];
    if let Some((key, _)) = only_promotable.iter().find(|(_, is_there)| *is_there && !mode.is_promotable()) {
        return Err(wrong(
            *key,
            "applies only to promotable services",
            "remove it, or use mode = \"promotable\"",
        ));
    }
    let only_exclusive = [
        ("enforcement", entry.enforcement.is_some() && !mode.is_promotable()),
        ("fenced_by_operator", entry.fenced_by_operator),
        ("fence", entry.fence.is_some()),
    ];
    if let Some((key, _)) = only_exclusive.iter().find(|(_, is_there)| *is_there && !mode.is_exclusive()) {
        return Err(wrong(
            *key,
            "applies only to exclusive services",
            "remove it, or use mode = \"exclusive\"",
        ));
    }
    Ok(mode)
}

fn placement(entry: PlacementEntry) -> Result<PlacementSpec, SpecError> {
    let preference = |p: PreferEntry| {
        let label = p.label.ok_or_else(|| missing("placement.prefer.label", "add label = \"zone == a\""))?;
        let weight = p.weight.ok_or_else(|| missing("placement.prefer.weight", "add weight = 50"))?;
        Ok(Preference { label, weight })
    };
    Ok(PlacementSpec {
        require: entry.require,
        prefer: entry.prefer.into_iter().map(preference).collect::<Result<_, SpecError>>()?,
        spread: entry.spread,
        max_per_node: entry.max_per_node,
        portable_data: entry.portable_data,
        with: entry.with,
        only_primary: entry.only.is_some(),
        apart: entry.apart,
        after: entry.after,
    })
}

fn restart(entry: &RestartEntry) -> RestartPolicy {
    let base = RestartPolicy::default();
    RestartPolicy {
        attempts: entry.attempts.unwrap_or(base.attempts),
        window: entry.window.map_or(base.window, |t| t.0),
        backoff_min: entry.backoff.map_or(base.backoff_min, |b| b.min.0),
        backoff_max: entry.backoff.map_or(base.backoff_max, |b| b.max.0),
    }
}

fn update(entry: &UpdateEntry) -> UpdatePolicy {
    let base = UpdatePolicy::default();
    UpdatePolicy {
        max_parallel: entry.max_parallel.unwrap_or(base.max_parallel),
        min_healthy: entry.min_healthy.map_or(base.min_healthy, |t| t.0),
        on_failure: entry.on_failure.map_or(base.on_failure, |c| c.0),
        canary: entry.canary.unwrap_or(base.canary),
        release_timeout: entry.release_timeout.map(|t| t.0),
    }
}

fn task(at: usize, mut entry: TaskEntry, mode: Mode) -> Result<TaskSpec, SpecError> {
    let name = entry
        .name
        .take()
        .ok_or_else(|| missing(format!("task.#{}.name", at + 1), "add name = \"...\" to each task"))?;
    let mut shorthand = Shorthand::default();
    variables::read(&mut entry, &mut shorthand, &format!("task.{name}"))?;
    let engine = EngineSettings::read(&mut entry, &format!("task.{name}"))?;
    shorthand.engine = engine.as_ref().map(|settings| settings.engine);
    let (driver, own_role) = match engine.map(|settings| settings.expand()) {
        Some((driver, role)) => (driver, Some(role)),
        None => (Driver::read(&format!("task.{name}"), &mut entry)?, None),
    };
    let health = entry.health.map(|h| health(&format!("task.{name}.health"), h, &driver)).transpose()?;
    let restart = match (entry.once, entry.restart) {
        (_, Some(_)) if mode == Mode::Job => return Err(not_restarted(format!("task.{name}.restart"))),
        (false, None) if mode == Mode::Job => Restart::Once,
        (false, restart) => restart.map_or(Restart::Always, |choice| choice.0),
        (true, None) => Restart::Once,
        (true, Some(_)) => {
            let remedy = "remove restart: the task is retried until it succeeds";
            return Err(wrong(format!("task.{name}.restart"), "has no effect with once = true", remedy));
        }
    };
    let exist = entry.requires_path.0.into_iter().map(HostPath::Exists);
    let mounted = entry.requires_mount.0.into_iter().map(HostPath::Mounted);
    let needs: BTreeSet<_> = exist.chain(mounted).collect();
    let at = format!("task.{name}.mounts");
    let mounts = entry.mounts.into_iter().map(|mount| mount.read(&at)).collect::<Result<_, _>>()?;
    let on_failure = entry.on_failure.map_or_else(OnTaskFailure::default, |choice| choice.0);
    let role = entry.role.map(|role| role.read(&format!("task.{name}.role")).map(Box::new)).transpose()?;
    let only_primary = entry.only.is_some();
    let at = format!("task.{name}.files");
    let files = entry.files.into_iter().map(|file| file.read(&at)).collect::<Result<_, _>>()?;
    let after = entry.after;
    Ok(TaskSpec {
        name,
        driver,
        health,
        needs,
        mounts,
        restart,
        on_failure,
        only_primary,
        role: role.or(own_role),
        files,
        after,
        release: entry.release.map(|command| command.0),
        shorthand,
    })
}

fn health(path: &str, entry: HealthEntry, driver: &Driver) -> Result<HealthSpec, SpecError> {
    let declared = [
        entry.path.map(Check::Path),
        entry.tcp.map(Check::Tcp),
        entry.http.map(Check::Http),
        entry.exec.map(|command| Check::Exec(command.0)),
        entry.notify.then_some(Check::Notify),
    ];
    let mut declared = declared.into_iter().flatten();
    let check = declared
        .next()
        .ok_or_else(|| wrong(path, "has no check", "add one of path, tcp, http, exec and notify"))?;
    if declared.next().is_some() {
        return Err(wrong(path, "has more than one check", "keep one of path, tcp, http, exec and notify"));
    }
    let (interval, timeout) = default_health_times(&check, driver);
    Ok(HealthSpec {
        check,
        interval: entry.interval.map_or(interval, |t| t.0),
        timeout: entry.timeout.map_or(timeout, |t| t.0),
        failures: entry.failures.unwrap_or(DEFAULT_HEALTH_FAILURES),
        start_timeout: entry.start_timeout.map(|t| t.0),
        restart_after: entry.restart_after.map(|t| t.0),
    })
}

/// The default interval and timeout of a check. Only a new file changes the check or the driver, so they never go out of date.
pub(super) fn default_health_times(check: &Check, driver: &Driver) -> (Duration, Duration) {
    match check {
        Check::Exec(_) => (driver.command_check_time(), driver.command_check_time()),
        Check::Tcp(_) | Check::Http(_) | Check::Path(_) | Check::Notify => {
            (DEFAULT_HEALTH_INTERVAL, DEFAULT_HEALTH_TIMEOUT)
        }
    }
}
