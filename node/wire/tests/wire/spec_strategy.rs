//! Arbitrary service specs. They are valid for the types, but need not pass `validate`.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use muster_core::id::{NodeName, SecretName, ServiceName, TaskName};
use muster_core::spec::driver::container::{
    ContainerOptions, Engine, HostAddress, Protocol, PublishedPort, Pull, Ulimit,
};
use muster_core::spec::selector::{Requirement, Test};
use muster_core::spec::{
    Check, ClaimSpec, CleanUp, ContainerSpec, Driver, Enforcement, ExecSpec, Failback, HealthSpec, HostPath,
    KillMode, Limits, Mode, Mount, OcfSpec, OnQuorumLoss, OnTaskFailure, OnUpdateFailure, PlacementSpec,
    Preference, Reload, Resources, Restart, RestartPolicy, SandboxSpec, ServiceSpec, TaskSpec, UnitSpec,
    UpdatePolicy, VipSpec,
};
use proptest::option;
use proptest::prelude::*;
use proptest::sample::select;

/// Strings that may be empty, or contain spaces and non-ASCII letters.
pub fn text() -> impl Strategy<Value = String> + Clone {
    "[a-zé \"=/]{0,6}"
}

pub fn texts() -> impl Strategy<Value = Vec<String>> {
    prop::collection::vec(text(), 0..3)
}

pub fn text_map() -> impl Strategy<Value = BTreeMap<String, String>> {
    prop::collection::btree_map(text(), text(), 0..3)
}

/// Small and large numbers.
pub fn number() -> impl Strategy<Value = u64> + Clone {
    prop_oneof![0..40u64, any::<u64>()]
}

pub fn time() -> impl Strategy<Value = Duration> {
    number().prop_map(Duration::from_millis)
}

/// From a small set, so that names collide.
pub fn service_name() -> impl Strategy<Value = ServiceName> + Clone {
    "[ab]{1,2}".prop_map(|name| ServiceName::new(&name).expect("legal by construction"))
}

fn service_names() -> impl Strategy<Value = Vec<ServiceName>> {
    prop::collection::vec(service_name(), 0..3)
}

pub fn resources() -> impl Strategy<Value = Resources> {
    (any::<u32>(), any::<u32>()).prop_map(|(cpu_millis, memory_mib)| Resources { cpu_millis, memory_mib })
}

pub fn enforcement() -> impl Strategy<Value = Enforcement> {
    select(vec![Enforcement::User, Enforcement::Kernel])
}

fn requirement() -> impl Strategy<Value = Requirement> {
    let test = prop_oneof![
        texts().prop_map(Test::In),
        texts().prop_map(Test::NotIn),
        Just(Test::Has),
        Just(Test::HasNot),
    ];
    (text(), test).prop_map(|(label, test)| Requirement { label, test })
}

fn placement() -> impl Strategy<Value = PlacementSpec> {
    let preference = (requirement(), any::<i32>()).prop_map(|(label, weight)| Preference { label, weight });
    (
        prop::collection::vec(requirement(), 0..3),
        prop::collection::vec(preference, 0..3),
        option::of(text()),
        option::of(any::<u32>()),
        service_names(),
        service_names(),
        service_names(),
        prop::collection::vec(text(), 0..2),
    )
        .prop_map(|(require, prefer, spread, max_per_node, with, apart, after, portable_data)| {
            PlacementSpec {
                only_primary: with.len() == 1,
                portable_data,
                require,
                prefer,
                spread,
                max_per_node,
                with,
                apart,
                after,
            }
        })
}

fn limits() -> impl Strategy<Value = Limits> {
    let limit = || option::of(number());
    let of_all = (limit(), option::of(any::<u32>()));
    (limit(), limit(), limit(), limit(), limit(), of_all).prop_map(
        |(open_files, processes, core_bytes, address_space_bytes, locked_memory_bytes, of_all)| Limits {
            open_files,
            processes,
            core_bytes,
            address_space_bytes,
            locked_memory_bytes,
            memory_max_bytes: of_all.0,
            cpu_max_percent: of_all.1,
        },
    )
}

pub fn secret_name() -> impl Strategy<Value = SecretName> {
    "[a-c]{1,2}".prop_map(|name| SecretName::new(&name).expect("legal by construction"))
}

fn sandbox() -> impl Strategy<Value = Box<SandboxSpec>> {
    use prop::collection::vec;
    let parts =
        (vec(any::<bool>(), 15), vec(option::of(texts()), 2), vec(texts(), 9), vec(option::of(text()), 6));
    let all = parts.prop_map(|(flags, sets, lists, values)| {
        Box::new(SandboxSpec {
            no_new_privileges: flags[0],
            capability_bounding_set: sets[0].clone(),
            ambient_capabilities: lists[0].clone(),
            protect_system: values[0].clone(),
            protect_home: values[1].clone(),
            protect_proc: values[2].clone(),
            proc_subset: values[5].clone(),
            private_users: flags[14],
            private_tmp: flags[1],
            private_devices: flags[2],
            protect_kernel_tunables: flags[3],
            protect_kernel_modules: flags[4],
            protect_kernel_logs: flags[5],
            protect_control_groups: flags[6],
            protect_clock: flags[7],
            protect_hostname: flags[8],
            read_write_paths: lists[1].clone(),
            read_only_paths: lists[2].clone(),
            inaccessible_paths: lists[3].clone(),
            exec_paths: lists[4].clone(),
            no_exec_paths: lists[5].clone(),
            bind_paths: lists[6].clone(),
            bind_read_only_paths: lists[7].clone(),
            restrict_address_families: sets[1].clone(),
            restrict_namespaces: flags[9],
            restrict_realtime: flags[10],
            restrict_suid_sgid: flags[11],
            lock_personality: flags[12],
            memory_deny_write_execute: flags[13],
            system_call_filter: lists[8].clone(),
            system_call_error_number: values[3].clone(),
            system_call_architectures: values[4].clone(),
        })
    });
    all.prop_filter("an empty sandbox is stored as none", |sandbox| !sandbox.is_empty()).boxed()
}

fn exec() -> impl Strategy<Value = ExecSpec> {
    let maybe = || option::of(text());
    let secrets = prop::collection::btree_map(text(), secret_name(), 0..3);
    let clean_up = option::of((texts(), time()).prop_map(|(command, timeout)| CleanUp { command, timeout }));
    let reload = option::of(prop_oneof![text().prop_map(Reload::Signal), texts().prop_map(Reload::Command),]);
    let stop = (maybe(), prop::sample::select(vec![KillMode::All, KillMode::Main]), reload);
    let directories = (maybe(), maybe(), maybe());
    let env = (text_map(), texts(), option::of(any::<u32>()), any::<bool>());
    let all = (texts(), maybe(), maybe(), directories, env, secrets, limits(), stop, clean_up).prop_map(
        |(
            command,
            user,
            group,
            (directory, runtime_directory, state_directory),
            (env, env_files, umask, low_ports),
            secrets,
            limits,
            (stop_signal, kill_mode, reload),
            clean_up,
        )| {
            ExecSpec {
                env_files,
                umask,
                low_ports,
                command,
                user,
                group,
                directory,
                runtime_directory,
                state_directory,
                env,
                secrets,
                limits,
                stop_signal,
                kill_mode,
                clean_up,
                reload,
                sandbox: None,
            }
        },
    );
    // Unboxed, it would overflow the stack of a test.
    (all.boxed(), option::of(sandbox())).prop_map(|(exec, sandbox)| ExecSpec { sandbox, ..exec }).boxed()
}

fn health() -> impl Strategy<Value = HealthSpec> {
    let check = prop_oneof![
        text().prop_map(Check::Tcp),
        text().prop_map(Check::Http),
        text().prop_map(Check::Path),
        texts().prop_map(Check::Exec),
        Just(Check::Notify),
    ];
    (check, time(), time(), any::<u32>(), option::of(time()), option::of(time())).prop_map(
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

fn host_path() -> impl Strategy<Value = HostPath> {
    prop_oneof![text().prop_map(HostPath::Exists), text().prop_map(HostPath::Mounted)]
}

/// Host requirements that sessions may lack.
pub fn host_paths() -> impl Strategy<Value = BTreeSet<HostPath>> {
    let unit = prop_oneof![text().prop_map(HostPath::Unit), text().prop_map(HostPath::FreeUnit)];
    prop::collection::btree_set(prop_oneof![host_path(), unit], 0..3)
}

fn container_options() -> BoxedStrategy<ContainerOptions> {
    let (set, map) =
        (|| prop::collection::btree_set(text(), 0..2), || prop::collection::btree_map(text(), text(), 0..2));
    let ulimit = any::<[Option<u64>; 2]>().prop_map(|[soft, hard]| Ulimit { soft, hard });
    let ulimits = prop::collection::btree_map(text(), ulimit, 0..2);
    (
        [set(), set(), set()],
        [texts(), texts()],
        [map(), map()],
        ulimits,
        any::<(bool, bool, Option<u64>, Option<u32>)>(),
    )
        .prop_map(|([cap_add, cap_drop, aliases], [tmpfs, devices], [sysctls, labels], ulimits, scalars)| {
            let (no_new_privileges, read_only, shm_size_bytes, pids_max) = scalars;
            ContainerOptions {
                cap_add,
                cap_drop,
                no_new_privileges,
                read_only,
                tmpfs,
                devices,
                shm_size_bytes,
                pids_max,
                aliases,
                sysctls,
                ulimits,
                labels,
                ..ContainerOptions::default()
            }
        })
        .prop_flat_map(with_namespaces)
        .boxed()
}

fn with_namespaces(options: ContainerOptions) -> BoxedStrategy<ContainerOptions> {
    use muster_core::spec::driver::container::{Attachment, PidNamespace, Subnet};

    let attachment = any::<(Option<u32>, Option<(u32, u32)>, bool, bool)>().prop_map(
        |(address, subnet, internal, external)| {
            let subnet = subnet.map(|(base, prefix)| Subnet { base: base.into(), prefix });
            Attachment { address: address.map(Into::into), subnet, internal, external }
        },
    );
    let pid_namespace =
        select(vec![PidNamespace::Auto, PidNamespace::Task, PidNamespace::Nested, PidNamespace::Engine]);
    (
        prop::collection::btree_map(text(), attachment, 0..2),
        option::of(text()),
        [texts(), texts()],
        pid_namespace,
    )
        .prop_map(move |(networks, hostname, [extra_hosts, dns], pid_namespace)| ContainerOptions {
            networks,
            hostname,
            links: Vec::from_iter(extra_hosts.iter().map(|host: &String| {
                muster_core::spec::driver::container::Link {
                    host: host.clone(),
                    port: 5432,
                    to: 15432,
                    redis_password: muster_core::id::SecretName::new(host).ok(),
                }
            })),
            extra_hosts,
            dns,
            pid_namespace,
            ..options.clone()
        })
        .boxed()
}

fn container() -> impl Strategy<Value = ContainerSpec> {
    let texts = || prop::collection::vec(text(), 0..3);
    let secrets = prop::collection::btree_map(text(), "[a-z]{1,3}", 0..2);
    let protocol = select(vec![Protocol::Tcp, Protocol::Udp]);
    let address =
        option::of(any::<std::net::IpAddr>()).prop_map(|ip| ip.map_or(HostAddress::Service, HostAddress::Ip));
    let port =
        (option::of(address), 1_u16.., 1_u16.., protocol).prop_map(|(address, outside, inside, protocol)| {
            PublishedPort { address, outside, inside, protocol }
        });
    let place = (prop::collection::vec(port, 0..2), texts(), option::of(text()), option::of(text()));
    let limits = (option::of(text()), option::of(any::<u64>()), option::of(any::<u32>()));
    let engine = select(vec![Engine::Auto, Engine::Podman, Engine::Docker]);
    let pull = select(vec![Pull::Missing, Pull::Always, Pull::Never]);
    let program = (text(), texts(), texts(), prop::collection::btree_map(text(), text(), 0..2), secrets);
    (program, place, limits, option::of(text()), engine, pull, container_options()).prop_map(
        |(program, place, limits, directory, engine, pull, options)| {
            let (image, command, entrypoint, env, secrets) = program;
            let (ports, volumes, network, user) = place;
            let (stop_signal, memory_max_bytes, cpu_max_percent) = limits;
            let secret = |(file, name): (String, String)| (file, SecretName::new(&name).expect("legal"));
            let secrets: std::collections::BTreeMap<_, _> = secrets.into_iter().map(secret).collect();
            ContainerSpec {
                secret_env: secrets.iter().map(|(file, name)| (format!("{file}_"), name.clone())).collect(),
                registry_login: secrets.values().next().cloned(),
                image,
                command,
                entrypoint,
                env,
                secrets,
                ports,
                volumes,
                network,
                user,
                directory,
                stop_signal,
                memory_max_bytes,
                cpu_max_percent,
                engine,
                pull,
                options,
            }
        },
    )
}

fn claim() -> BoxedStrategy<Driver> {
    let secret = "[a-z]{1,3}".prop_map(|name| SecretName::new(&name).expect("legal"));
    let node = "[a-z]{1,3}".prop_map(|name| NodeName::new(&name).expect("legal"));
    let secrets = prop::collection::btree_map(text(), secret, 0..2);
    let hosts = prop::collection::btree_map(node, text(), 0..2);
    (text(), text_map(), secrets, hosts, time(), time())
        .prop_map(|(provider, env, secrets, hosts, call, start)| {
            Driver::Claim(Box::new(ClaimSpec::new(provider, env).with(secrets, hosts, [call, start])))
        })
        .boxed()
}

fn task() -> impl Strategy<Value = TaskSpec> {
    let restart = select(vec![Restart::Always, Restart::OnFailure, Restart::Never, Restart::Once]);
    let ip = any::<std::net::IpAddr>;
    let vip = (ip(), option::of(text()), any::<Option<u32>>(), option::of(ip()), any::<[bool; 2]>())
        .prop_map(|(address, interface, prefix_length, gateway, [conflict_check, announce])| {
            Driver::Vip(VipSpec { address, interface, prefix_length, gateway, conflict_check, announce })
        });
    let unit = (text(), any::<bool>())
        .prop_map(|(name, sandbox)| Driver::Unit(UnitSpec::new(name).with_sandbox(sandbox)));
    let ocf = (text(), text_map(), option::of(time()), option::of(time())).prop_map(
        |(agent, parameters, interval, timeout)| {
            Driver::Ocf(OcfSpec::new(agent, parameters, interval).with_monitor_timeout(timeout))
        },
    );
    let container = container().prop_map(|container| Driver::Container(Box::new(container)));
    let postgres = crate::promotion_strategy::postgres().prop_map(|spec| Driver::Postgres(Box::new(spec)));
    let driver =
        prop_oneof![4 => exec().prop_map(Driver::Exec), 1 => postgres, 1 => container, 1 => vip, 1 => unit, 1 => ocf, 1 => claim()]
            .boxed();
    let needs = prop::collection::btree_set(host_path(), 0..3);
    let mount = (crate::volume_strategy::device(), text(), text(), text(), any::<bool>())
        .prop_map(|(device, path, kind, options, is_local)| Mount { device, path, kind, options, is_local });
    let mounts = prop::collection::vec(mount, 0..2).boxed();
    let on_failure = select(vec![OnTaskFailure::Restart, OnTaskFailure::RestartAll, OnTaskFailure::Move]);
    let means = (
        restart,
        on_failure,
        any::<bool>(),
        option::of(crate::promotion_strategy::role().prop_map(Box::new)),
        crate::endpoint_strategy::files(),
        option::of(prop::collection::btree_set(
            "[a-z]{1,3}".prop_map(|name| TaskName::new(&name).expect("legal by construction")),
            0..2,
        )),
    )
        .boxed();
    ("[a-z]{1,3}", driver, option::of(health()).boxed(), needs, mounts, means).prop_map(
        |(name, driver, health, needs, mounts, (restart, on_failure, only_primary, role, files, after))| {
            TaskSpec {
                name: TaskName::new(&name).expect("legal by construction"),
                driver,
                health,
                needs,
                mounts,
                restart,
                on_failure,
                only_primary,
                role,
                files,
                after,
                shorthand: if only_primary { shorthand(&name) } else { Default::default() },
                release: only_primary.then(|| vec![name]),
            }
        },
    )
}

fn mode() -> impl Strategy<Value = Mode> {
    prop_oneof![
        Just(Mode::Exclusive),
        any::<u32>().prop_map(|count| Mode::Replicated { count }),
        Just(Mode::Everywhere),
        Just(Mode::Job),
        crate::promotion_strategy::replication().prop_map(Mode::Promotable),
    ]
}

fn restart() -> impl Strategy<Value = RestartPolicy> {
    (any::<u32>(), time(), time(), time()).prop_map(|(attempts, window, backoff_min, backoff_max)| {
        RestartPolicy { attempts, window, backoff_min, backoff_max }
    })
}

fn update() -> impl Strategy<Value = UpdatePolicy> {
    let on_failure = select(vec![OnUpdateFailure::Pause, OnUpdateFailure::Revert]);
    (any::<u32>(), time(), on_failure, any::<u32>()).prop_map(
        |(max_parallel, min_healthy, on_failure, canary)| UpdatePolicy {
            release_timeout: (canary % 2 == 1).then_some(min_healthy),
            max_parallel,
            min_healthy,
            on_failure,
            canary,
        },
    )
}

/// Boxed, because a copy on the stack for each strategy that contains it would be too large.
pub fn spec() -> BoxedStrategy<ServiceSpec> {
    let policy = (
        any::<u32>(),
        time(),
        select(vec![OnQuorumLoss::Stop, OnQuorumLoss::Continue]),
        enforcement(),
        time(),
        select(vec![Failback::Manual, Failback::Auto]),
        option::of(time()),
        any::<bool>(),
    );
    // On the heap: unoptimised, all of it together is too large for a test's stack.
    let tasks = prop::collection::vec(task().boxed(), 0..3).boxed();
    let ports = prop::collection::btree_set(any::<u16>(), 0..3);
    let ports = (
        ports,
        crate::endpoint_strategy::named_ports(),
        crate::endpoint_strategy::scale(),
        crate::job_strategy::settings(),
        crate::volume_strategy::specs(),
        prop::collection::btree_map(crate::command_strategy::node_name(), time(), 0..3),
    )
        .boxed();
    let needs = (resources(), ports, option::of(crate::control_strategy::fence()));
    (service_name(), mode(), policy, placement(), needs, restart(), update(), tasks)
        .prop_map(|(name, mode, policy, placement, (resources, ports, fence), restart, update, tasks)| {
            let (priority, stop_timeout, on_quorum_loss, enforcement, replace_after, failback, rto, fenced) =
                policy;
            let (ports, named_ports, scale, job, volumes, read_only_standbys) = ports;
            ServiceSpec {
                name,
                mode,
                pinned: priority % 2 == 1,
                min_ready: fenced.then_some(priority),
                priority,
                stop_timeout,
                on_quorum_loss,
                enforcement,
                fenced_by_operator: fenced,
                fence,
                replace_after,
                failback,
                rto,
                suspend_for: rto.map(|_| stop_timeout),
                rpo: rto.map(|_| replace_after),
                backup: muster_core::spec::backup::BackupPolicy {
                    is_disabled: replace_after.as_millis() % 2 == 1,
                    schedule: rto.map(|_| "@daily".to_owned()),
                    keep: rto,
                },
                placement,
                resources,
                ports,
                named_ports,
                scale,
                job,
                restart,
                update,
                labels: fenced.then(|| ("owner".to_owned(), "shop".to_owned())).into_iter().collect(),
                read_only_standbys,
                volumes,
                tasks,
            }
        })
        .boxed()
}

fn shorthand(name: &str) -> muster_core::spec::shorthand::Shorthand {
    use muster_core::spec::shorthand::variables::{Format, UrlTarget};

    let service = muster_core::id::ServiceName::new(name).expect("legal by construction");
    let mut shorthand = muster_core::spec::shorthand::Shorthand::default();
    shorthand.formats.insert("A".to_owned(), Format { before: name.to_owned(), after: "@host".to_owned() });
    shorthand.urls.insert("B".to_owned(), UrlTarget { service, path: Some(name.to_owned()) });
    shorthand.omitted.insert(muster_core::spec::shorthand::defaults::Omitted::Version);
    shorthand.generated.extend(muster_core::id::SecretName::new(name));
    shorthand
}
