//! Converts service specs to the tables of a service file, omitting defaults.

use super::read::{DEFAULT_HEALTH_FAILURES, default_health_times};
use super::{
    Choice, CommandEntry, HealthEntry, ModeName, Paths, PlacementEntry, PreferEntry, ResourcesEntry,
    RestartEntry, ServiceEntry, ServiceFile, Size, TaskEntry, UpdateEntry,
};
use crate::spec::duration::{Time, TimeRange};
use crate::spec::replication::{DEFAULT_MAX_LAG, Only, WhenAlone};
use crate::spec::shorthand::engine::EngineSettings;
use crate::spec::shorthand::variables;
use crate::spec::{
    Check, Driver, HealthSpec, HostPath, Mode, OnTaskFailure, PlacementSpec, Restart, RestartPolicy,
    ServiceSpec, TaskSpec, UpdatePolicy,
};

impl<'a> FromIterator<&'a ServiceSpec> for ServiceFile {
    fn from_iter<I: IntoIterator<Item = &'a ServiceSpec>>(specs: I) -> Self {
        Self { service: specs.into_iter().map(ServiceEntry::from).collect() }
    }
}

pub(in crate::spec) fn unless<T: PartialEq>(value: T, default: &T) -> Option<T> {
    (value != *default).then_some(value)
}

impl From<&ServiceSpec> for ServiceEntry {
    fn from(spec: &ServiceSpec) -> Self {
        let base = ServiceSpec::with_defaults(spec.name.clone(), spec.mode, Vec::new())
            .with_volumes(spec.volumes.clone());
        let (mode, count) = match spec.mode {
            Mode::Exclusive => (ModeName::Exclusive, None),
            Mode::Replicated { count } => (ModeName::Replicated, Some(count)),
            Mode::Job => (ModeName::Job, None),
            Mode::Everywhere => (ModeName::Everywhere, None),
            Mode::Promotable(replication) => (ModeName::Promotable, Some(replication.count)),
        };
        let replication =
            if let Mode::Promotable(replication) = spec.mode { Some(replication) } else { None };
        let enforcement =
            if spec.mode.needs_lease() { unless(spec.enforcement, &base.enforcement) } else { None };
        // Only the short form, which has neither key, gets a derived count.
        let grows = replication.is_some_and(|replication| replication.grows);
        let mut entry = Self {
            name: Some(spec.name.clone()),
            labels: spec.labels.clone(),
            mode: (!grows).then_some(Choice(mode)),
            count: if grows { None } else { count },
            pinned: spec.pinned,
            min_ready: spec.min_ready,
            confirmed_by: replication
                .filter(|_| !spec.has_ambiguous_zero())
                .and_then(|replication| replication.confirmations.number()),
            when_alone: replication.and_then(|r| unless(r.when_alone, &WhenAlone::default())).map(Choice),
            max_lag: replication.and_then(|r| unless(r.max_lag, &DEFAULT_MAX_LAG)).map(Size),
            priority: unless(spec.priority, &base.priority),
            stop_timeout: unless(spec.stop_timeout, &base.stop_timeout).map(Time),
            on_quorum_loss: unless(spec.on_quorum_loss, &base.on_quorum_loss).map(Choice),
            suspend_for: spec.suspend_for.map(Time),
            enforcement: enforcement.map(Choice),
            fenced_by_operator: spec.fenced_by_operator && spec.mode.is_exclusive(),
            fence: if spec.mode.is_exclusive() { spec.fence.map(Choice) } else { None },
            replace_after: unless(spec.replace_after, &base.replace_after).map(Time),
            failback: unless(spec.failback, &base.failback).map(Choice),
            rto: spec.rto.map(Time),
            rpo: spec.rpo.map(Time),
            backup: spec.backup.print(),
            placement: placement(&spec.placement),
            resources: ResourcesEntry {
                cpu_millis: spec.resources.cpu_millis,
                memory_mib: spec.resources.memory_mib,
                ports: &spec.ports - &spec.named_ports.iter().map(|named| named.port).collect(),
            },
            restart: restart(&spec.restart),
            update: update(&spec.update),
            scale: spec.scale.as_ref().map(Into::into),
            read_only_standby: crate::spec::read_only::print(spec),
            port: spec.named_ports.iter().map(Into::into).collect(),
            volume: spec.volumes.iter().map(Into::into).collect(),
            task: spec.tasks.iter().map(task).collect(),
            ..Self::default()
        };
        if let Some(job) = &spec.job {
            job.print(&mut entry);
        }
        entry
    }
}

fn placement(spec: &PlacementSpec) -> PlacementEntry {
    PlacementEntry {
        require: spec.require.clone(),
        prefer: spec
            .prefer
            .iter()
            .map(|p| PreferEntry { label: Some(p.label.clone()), weight: Some(p.weight) })
            .collect(),
        spread: spec.spread.clone(),
        max_per_node: spec.max_per_node,
        portable_data: spec.portable_data.clone(),
        with: spec.with.clone(),
        only: spec.only_primary.then_some(Choice(Only::Primary)),
        apart: spec.apart.clone(),
        after: spec.after.clone(),
    }
}

fn restart(policy: &RestartPolicy) -> RestartEntry {
    let base = RestartPolicy::default();
    let range = |p: &RestartPolicy| TimeRange { min: Time(p.backoff_min), max: Time(p.backoff_max) };
    RestartEntry {
        attempts: unless(policy.attempts, &base.attempts),
        window: unless(policy.window, &base.window).map(Time),
        backoff: unless(range(policy), &range(&base)),
    }
}

fn update(policy: &UpdatePolicy) -> UpdateEntry {
    let base = UpdatePolicy::default();
    UpdateEntry {
        max_parallel: unless(policy.max_parallel, &base.max_parallel),
        min_healthy: unless(policy.min_healthy, &base.min_healthy).map(Time),
        on_failure: unless(policy.on_failure, &base.on_failure).map(Choice),
        canary: unless(policy.canary, &base.canary),
        release_timeout: policy.release_timeout.map(Time),
    }
}

fn task(spec: &TaskSpec) -> TaskEntry {
    let paths = |is_mount: bool| {
        let is_of_kind = |need: &&HostPath| matches!(need, HostPath::Mounted(_)) == is_mount;
        Paths(spec.needs.iter().filter(is_of_kind).map(|need| need.path().to_owned()).collect())
    };
    let mut entry = TaskEntry {
        name: Some(spec.name.clone()),
        once: spec.restart == Restart::Once,
        restart: Some(spec.restart).filter(|r| ![Restart::Always, Restart::Once].contains(r)).map(Choice),
        requires_path: paths(false),
        requires_mount: paths(true),
        mounts: spec.mounts.iter().map(Into::into).collect(),
        on_failure: unless(spec.on_failure, &OnTaskFailure::default()).map(Choice),
        only: spec.only_primary.then_some(Choice(Only::Primary)),
        role: spec.role.as_deref().map(Into::into),
        health: spec.health.as_ref().map(|check| health(check, &spec.driver)),
        files: spec.files.iter().map(Into::into).collect(),
        after: spec.after.clone(),
        release: spec.release.clone().map(CommandEntry),
        ..TaskEntry::default()
    };
    spec.driver.print(&mut entry);
    if let Some(settings) = EngineSettings::of(spec) {
        settings.print(&mut entry);
    }
    variables::print(&mut entry, &spec.shorthand);
    entry
}

fn health(spec: &HealthSpec, driver: &Driver) -> HealthEntry {
    let (interval, timeout) = default_health_times(&spec.check, driver);
    let entry = HealthEntry {
        interval: unless(spec.interval, &interval).map(Time),
        timeout: unless(spec.timeout, &timeout).map(Time),
        failures: unless(spec.failures, &DEFAULT_HEALTH_FAILURES),
        start_timeout: spec.start_timeout.map(Time),
        restart_after: spec.restart_after.map(Time),
        ..HealthEntry::default()
    };
    match &spec.check {
        Check::Tcp(address) => HealthEntry { tcp: Some(address.clone()), ..entry },
        Check::Http(url) => HealthEntry { http: Some(url.clone()), ..entry },
        Check::Path(path) => HealthEntry { path: Some(path.clone()), ..entry },
        Check::Exec(command) => HealthEntry { exec: Some(CommandEntry(command.clone())), ..entry },
        Check::Notify => HealthEntry { notify: true, ..entry },
    }
}
