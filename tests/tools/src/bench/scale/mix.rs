//! The workloads of the clusters in the planning benchmark.

use muster_core::id::{ServiceName, TaskName};
use muster_core::spec::{Driver, ExecSpec, Failback, Mode, Preference, Resources, ServiceSpec, TaskSpec};

use super::cluster::ZONES;

/// The maximum number of services in a cluster.
const MOST_SERVICES: u64 = 5_000;

/// The kinds of workloads. Each stresses a different part of the scheduler.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Mix {
    /// One instance per service.
    Exclusive,
    /// One instance per service, with a preferred zone to which it fails back.
    Failback,
    /// Groups of three services, with one affinity and one anti-affinity each.
    Groups,
    /// Ten instances per service.
    Replicated,
    /// A thousand instances per service, spread over the zones.
    Large,
    /// One instance per node.
    Everywhere,
    /// Services that wait for a nonexistent service. One in ten runs.
    Waiting,
    /// Services with a requirement that no node meets. One in ten runs.
    Unsuited,
    /// Services that need more capacity than any node has. One in ten runs.
    TooLarge,
}

impl Mix {
    pub const ALL: [Self; 9] = [
        Self::Exclusive,
        Self::Failback,
        Self::Groups,
        Self::Replicated,
        Self::Large,
        Self::Everywhere,
        Self::Waiting,
        Self::Unsuited,
        Self::TooLarge,
    ];

    pub fn name(self) -> &'static str {
        match self {
            Self::Exclusive => "exclusive",
            Self::Failback => "failback",
            Self::Groups => "groups",
            Self::Replicated => "replicated",
            Self::Large => "large services",
            Self::Everywhere => "everywhere",
            Self::Waiting => "waiting",
            Self::Unsuited => "unsuited",
            Self::TooLarge => "too large",
        }
    }

    /// Service specs with about `instances` instances in total, as far as the limit on services allows.
    pub fn services(self, nodes: u64, instances: u64) -> Vec<ServiceSpec> {
        let single = instances.min(MOST_SERVICES);
        let all = |count: u64, mode, change: fn(u64, &mut ServiceSpec)| {
            let one = |number| {
                let mut spec = service(&format!("service-{number:05}"), mode);
                change(number, &mut spec);
                spec
            };
            (0..count).map(one).collect()
        };
        match self {
            Self::Exclusive => all(single, Mode::Exclusive, |_, _| {}),
            Self::Failback => all(single, Mode::Exclusive, prefer_a_zone),
            Self::Groups => (0..single / 3).flat_map(group).collect(),
            Self::Replicated => all(instances / 10, Mode::Replicated { count: 10 }, |_, _| {}),
            Self::Large => all(instances / 1_000, Mode::Replicated { count: 1_000 }, |_, spec| {
                spec.placement.spread = Some("zone".to_owned());
            }),
            Self::Everywhere => all(instances / nodes, Mode::Everywhere, |_, _| {}),
            Self::Unsuited => all(single, Mode::Exclusive, |number, spec| {
                if number % 10 > 0 {
                    spec.placement.require = impossible(1).placement.require;
                }
            }),
            Self::TooLarge => all(single, Mode::Exclusive, |number, spec| {
                if number % 10 > 0 {
                    spec.resources.memory_mib = 1 << 20;
                }
            }),
            Self::Waiting => all(single, Mode::Exclusive, |number, spec| {
                if number % 10 > 0 {
                    spec.placement.after = vec![name("nobody")];
                }
            }),
        }
    }
}

fn prefer_a_zone(number: u64, spec: &mut ServiceSpec) {
    let label = format!("zone == z{}", number % ZONES).parse().expect("a legal requirement");
    spec.placement.prefer = vec![Preference { label, weight: 50 }];
    spec.failback = Failback::Auto;
}

/// A database, an application on the same host, and a proxy on another host, started in that order.
fn group(number: u64) -> [ServiceSpec; 3] {
    let [db, app, proxy] = ["db", "app", "proxy"].map(|role| format!("{role}-{number:05}"));
    let [mut first, mut second, mut third] = [&db, &app, &proxy].map(|role| service(role, Mode::Exclusive));
    first.placement.require = vec!["disk == ssd".parse().expect("a legal requirement")];
    second.placement.with = vec![name(&db)];
    second.placement.after = vec![name(&db)];
    third.placement.apart = vec![name(&app)];
    third.placement.after = vec![name(&app)];
    [first, second, third]
}

/// A service with `count` instances that no node can run.
pub fn impossible(count: u64) -> ServiceSpec {
    let count = u32::try_from(count).expect("a small number");
    let mut spec = service("impossible", Mode::Replicated { count });
    spec.placement.require = vec!["disk == tape".parse().expect("a legal requirement")];
    spec
}

/// A service with one instance.
pub fn single(name: &str) -> ServiceSpec {
    service(name, Mode::Exclusive)
}

fn name(service: &str) -> ServiceName {
    ServiceName::new(service).expect("a legal name")
}

fn service(of: &str, mode: Mode) -> ServiceSpec {
    let exec = ExecSpec { command: vec!["/usr/bin/server".to_owned()], ..ExecSpec::default() };
    let task = TaskSpec::new(TaskName::new("server").expect("a legal name"), Driver::Exec(exec));
    let mut spec = ServiceSpec::with_defaults(name(of), mode, vec![task]);
    spec.resources = Resources { cpu_millis: 100, memory_mib: 128 };
    spec
}
