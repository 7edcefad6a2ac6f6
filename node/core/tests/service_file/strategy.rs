//! Generates arbitrary valid specs for round-trip tests.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use muster_core::id::{ServiceName, TaskName};
use muster_core::spec::selector::{Requirement, Test};
use muster_core::spec::{
    Check, CleanUp, Driver, Enforcement, ExecSpec, Failback, Fence, HealthSpec, HostPath, KillMode, Limits,
    Mode, OnQuorumLoss, OnTaskFailure, OnUpdateFailure, PlacementSpec, Preference, Reload, Resources,
    Restart, RestartPolicy, ServiceSpec, TaskSpec, UpdatePolicy,
};
use proptest::option;
use proptest::prelude::*;
use proptest::sample::select;

use super::secret;

fn text() -> impl Strategy<Value = String> {
    "[a-z0-9 \"'\\\\é#=-]{1,6}"
}

/// Up to seven days, as `validate` allows.
fn time() -> impl Strategy<Value = Duration> {
    (1..=604_800_000u64).prop_map(Duration::from_millis)
}

fn requirement() -> impl Strategy<Value = Requirement> {
    let values = || prop::collection::vec(text(), 1..3);
    let test = prop_oneof![
        values().prop_map(Test::In),
        values().prop_map(Test::NotIn),
        Just(Test::Has),
        Just(Test::HasNot),
    ];
    (text(), test).prop_map(|(label, test)| Requirement { label, test })
}

fn placement() -> impl Strategy<Value = PlacementSpec> {
    let preference = (requirement(), -100..=100i32).prop_map(|(label, weight)| Preference { label, weight });
    let names = |pattern: &'static str| {
        prop::collection::vec(pattern.prop_map(|name| ServiceName::new(&name).expect("legal")), 0..3)
    };
    (
        prop::collection::vec(requirement(), 0..3),
        prop::collection::vec(preference, 0..3),
        option::of(text()),
        names("b[a-z]"),
        names("c[a-z]"),
        names("d[a-z]"),
    )
        .prop_map(|(require, prefer, spread, with, apart, after)| PlacementSpec {
            require,
            prefer,
            spread,
            max_per_node: None,
            portable_data: Vec::new(),
            only_primary: false,
            with,
            apart,
            after,
        })
}

fn exec() -> impl Strategy<Value = ExecSpec> {
    let maybe = || option::of(text());
    let limit = || option::of(0..=i64::MAX.unsigned_abs());
    let env = prop::collection::btree_map("[A-Z]{1,3}", text(), 0..3);
    let env_files = prop::collection::vec("-?/[a-z]{1,3}", 0..3);
    let secrets = prop::collection::btree_map("_[A-Z]{1,3}", "[a-z]{1,3}".prop_map(|n| secret(&n)), 0..3);
    let of_all = (option::of(1 << 20..=u64::MAX), option::of(1..=u32::MAX));
    let limits = (limit(), limit(), limit(), limit(), limit(), of_all);
    let signal = option::of(prop::sample::select(vec!["TERM".to_owned(), "SIGUSR1".to_owned()]));
    let clean_up = (prop::collection::vec(text(), 0..3), 1..600_000u64).prop_map(|(arguments, ms)| CleanUp {
        command: std::iter::once("/bin/b".to_owned()).chain(arguments).collect(),
        timeout: Duration::from_millis(ms),
    });
    let reload = prop_oneof![
        Just(Reload::Signal("HUP".to_owned())),
        "[a-z]{1,3}".prop_map(|program| Reload::Command(vec![program])),
    ];
    (
        prop::collection::vec(text(), 0..3),
        maybe(),
        maybe(),
        (option::of("/[a-z]{0,3}"), option::of("[a-z]{1,3}"), option::of("[a-z]/[a-z]")),
        (env, env_files, secrets),
        limits,
        (option::of(0..=0o777u32), any::<bool>()),
        (signal, select(vec![KillMode::All, KillMode::Main]), option::of(clean_up), option::of(reload)),
    )
        .prop_map(
            |(
                arguments,
                user,
                group,
                (directory, runtime_directory, state_directory),
                (env, env_files, secrets),
                limits,
                (umask, low_ports),
                (stop_signal, kill_mode, clean_up, reload),
            )| ExecSpec {
                command: std::iter::once("/bin/a".to_owned()).chain(arguments).collect(),
                user,
                group,
                directory,
                runtime_directory,
                state_directory,
                env: BTreeMap::from_iter(env),
                env_files,
                secrets,
                limits: Limits {
                    open_files: limits.0,
                    processes: limits.1,
                    core_bytes: limits.2,
                    address_space_bytes: limits.3,
                    locked_memory_bytes: limits.4,
                    memory_max_bytes: limits.5.0,
                    cpu_max_percent: limits.5.1,
                },
                umask,
                low_ports,
                stop_signal,
                kill_mode,
                clean_up,
                reload,
                sandbox: None,
            },
        )
}

fn health() -> impl Strategy<Value = HealthSpec> {
    let check = prop_oneof![
        Just(Check::Tcp("127.0.0.1:1".to_owned())),
        Just(Check::Http("http://127.0.0.1/".to_owned())),
        prop::collection::vec(text(), 1..3).prop_map(Check::Exec),
        Just(Check::Notify),
    ];
    (check, time(), time(), 1..=u32::MAX, option::of(time()), option::of(time())).prop_map(
        |(check, interval, timeout, failures, start_timeout, restart_after)| HealthSpec {
            check,
            interval,
            timeout,
            failures,
            start_timeout,
            restart_after,
        },
    )
}

fn needs() -> impl Strategy<Value = BTreeSet<HostPath>> {
    let path = || "/[a-z]{0,3}";
    let need = prop_oneof![path().prop_map(HostPath::Exists), path().prop_map(HostPath::Mounted)];
    prop::collection::btree_set(need, 0..4)
}

fn update() -> impl Strategy<Value = UpdatePolicy> {
    let on_failure = select(vec![OnUpdateFailure::Pause, OnUpdateFailure::Revert]);
    (1..=u32::MAX, time(), on_failure, any::<u32>()).prop_map(
        |(max_parallel, min_healthy, on_failure, canary)| UpdatePolicy {
            release_timeout: None,
            max_parallel,
            min_healthy,
            on_failure,
            canary,
        },
    )
}

/// A task's `restart` and `on_failure` settings.
fn end() -> impl Strategy<Value = (Restart, OnTaskFailure)> {
    prop_oneof![
        select(vec![Restart::Always, Restart::OnFailure, Restart::Never])
            .prop_map(|end| (end, OnTaskFailure::Restart)),
        select(vec![OnTaskFailure::RestartAll, OnTaskFailure::Move]).prop_map(|then| (Restart::Always, then)),
    ]
}

fn restart_policy() -> impl Strategy<Value = RestartPolicy> {
    (any::<u32>(), time(), time(), time()).prop_map(|(attempts, window, a, b)| RestartPolicy {
        attempts,
        window,
        backoff_min: a.min(b),
        backoff_max: a.max(b),
    })
}

pub fn spec() -> impl Strategy<Value = ServiceSpec> {
    let mode = prop_oneof![
        Just(Mode::Exclusive),
        (1..=1000u32).prop_map(|count| Mode::Replicated { count }),
        Just(Mode::Everywhere)
    ];
    let policy = (0..=100u32, time(), any::<bool>(), any::<bool>(), time(), option::of(time()));
    let restart = restart_policy();
    let resources = (any::<u32>(), any::<u32>())
        .prop_map(|(cpu_millis, memory_mib)| Resources { cpu_millis, memory_mib });
    let tasks =
        prop::collection::btree_map("[a-z]{1,3}", (exec(), option::of(health()), needs(), end()), 1..3);
    let failback = select(vec![Failback::Manual, Failback::Auto]);
    let ports = prop::collection::btree_set(1..=u16::MAX, 0..3);
    let sharing = (ports, option::of(1..=u32::MAX));
    (mode, policy, placement(), (resources, sharing), (restart, update()), tasks, failback).prop_map(
        |(
            mode,
            (priority, stop_timeout, user, runs_on, replace_after, rto),
            placement,
            (resources, (ports, max_per_node)),
            (restart, update),
            tasks,
            failback,
        )| {
            let task = |(name, (exec, health, needs, (restart, on_failure))): (String, (_, _, _, (_, _)))| {
                let plain = TaskSpec::new(TaskName::new(&name).expect("legal"), Driver::Exec(exec));
                TaskSpec { health, needs, restart, on_failure, ..plain }
            };
            let exclusive = mode.is_exclusive();
            let shares = matches!(mode, Mode::Replicated { .. });
            let canary = if exclusive { 0 } else { update.canary };
            ServiceSpec {
                name: ServiceName::new("a").expect("legal"),
                mode,
                pinned: false,
                min_ready: None,
                priority,
                stop_timeout,
                on_quorum_loss: if runs_on && !exclusive {
                    OnQuorumLoss::Continue
                } else {
                    OnQuorumLoss::Stop
                },
                enforcement: if user && exclusive { Enforcement::User } else { Enforcement::Kernel },
                fenced_by_operator: user && exclusive,
                fence: [None, Some(Fence::Power), Some(Fence::Storage), Some(Fence::Watchdog)]
                    [usize::from(user) + 2 * usize::from(runs_on)]
                .filter(|_| exclusive),
                replace_after,
                failback,
                rto,
                rpo: None,
                backup: Default::default(),
                suspend_for: (exclusive && runs_on).then_some(Duration::ZERO),
                placement: PlacementSpec { max_per_node: max_per_node.filter(|_| shares), ..placement },
                resources,
                ports,
                named_ports: Vec::new(),
                scale: None,
                job: None,
                labels: user.then(|| ("owner".to_owned(), "shop".to_owned())).into_iter().collect(),
                read_only_standbys: std::collections::BTreeMap::new(),
                volumes: Vec::new(),
                restart,
                update: UpdatePolicy { canary, ..update },
                tasks: tasks.into_iter().map(task).collect(),
            }
        },
    )
}
