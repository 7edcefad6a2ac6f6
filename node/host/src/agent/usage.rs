//! Measures the load of this node and its instances.

mod cpu;
mod machine;
mod memory;
pub(crate) mod processes;

use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use hyper::Method;
use muster_core::spec::ServiceSpec;
use muster_core::spec::driver::Driver;
use muster_core::spec::driver::container::ContainerSpec;
use muster_guard::mount_table::{self, Mount};
use muster_runners::engine::{Engine, EngineRequest};
use tokio::sync::{OnceCell, Semaphore};
use tokio::time::timeout;

use self::processes::Processes;
use super::LocalInstance;
use crate::connections::{Namespace, Sockets, Table};

const PROC: &str = "/proc";
/// How long the measurement of one instance may take.
const TIMEOUT: Duration = Duration::from_secs(3);
const NOT_RUNNING: &str = "none of its tasks is running";
/// Limits the threads that read kernel files, including those whose caller has given up.
static READERS: Semaphore = Semaphore::const_new(4);
/// The same for the space of a file system. It is separate, because that call can hang.
static DISK_READER: Semaphore = Semaphore::const_new(1);
/// Limits the requests to container engines. It is separate, so that a hung engine affects only containers.
static ENGINE_REQUESTS: Semaphore = Semaphore::const_new(8);

/// A measure of an instance's load.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Metric {
    /// The CPU time of all its processes since they started, in microseconds.
    Cpu,
    /// The open connections to its named ports.
    Connections,
}

/// The host's table of connections, which all measurements of one request share. It is read on first use.
#[derive(Debug, Default)]
pub struct HostTable(OnceCell<Result<Table, String>>);

/// The CPU time and the memory of an instance or a host. An error is the reason why a value is unknown.
#[derive(Debug)]
pub struct Resources {
    /// The CPU time since the processes started or the host booted, in microseconds.
    pub cpu_us: Result<u64, String>,
    /// The memory in use, without reclaimable file cache.
    pub memory_bytes: Result<u64, String>,
}

impl Resources {
    /// Both values are unknown for the same reason.
    pub fn unknown(reason: String) -> Self {
        Self { cpu_us: Err(reason.clone()), memory_bytes: Err(reason) }
    }

    fn new(cpu_us: io::Result<u64>, memory_bytes: io::Result<u64>) -> Self {
        let text = |error: io::Error| error.to_string();
        Self { cpu_us: cpu_us.map_err(text), memory_bytes: memory_bytes.map_err(text) }
    }

    /// Measures the whole host, including processes that Muster did not start.
    pub async fn of_host(limit: Duration) -> Self {
        let proc = Path::new(PROC);
        let reading = read(move || Ok(Self::new(machine::cpu_us(proc), machine::memory_bytes(proc))));
        within(limit, reading).await.unwrap_or_else(Self::unknown)
    }

    /// Measures an instance that runs `spec`.
    pub async fn of_instance(instance: &LocalInstance, spec: &ServiceSpec, limit: Duration) -> Self {
        let measuring = async {
            let all = find_processes(instance, spec).await?;
            read(move || Ok(Self::new(total(&all, cpu::time_us), total(&all, memory::bytes)))).await
        };
        within(limit, measuring).await.unwrap_or_else(Self::unknown)
    }
}

/// The memory of the host and the space of one of its file systems, in bytes.
#[derive(Clone, Copy, Debug)]
pub struct HostSpace {
    /// The memory that is not available to new processes.
    pub memory_used: u64,
    pub memory_total: u64,
    /// The space that is available to users other than root.
    pub disk_free: u64,
    pub disk_total: u64,
}

impl HostSpace {
    /// Measures the host, and the file system that holds `directory`.
    pub async fn measure(directory: PathBuf, limit: Duration) -> Option<Self> {
        let reading = async {
            let turn = DISK_READER.acquire().await;
            let measure = move || {
                let _turn = turn;
                Self::read(&directory).ok()
            };
            muster_base::blocking::run(measure).await.ok()?
        };
        timeout(limit, reading).await.ok()?
    }

    fn read(directory: &Path) -> io::Result<Self> {
        let proc = Path::new(PROC);
        let disk = rustix::fs::statvfs(directory)?;
        Ok(Self {
            memory_used: machine::memory_bytes(proc)?,
            memory_total: machine::total_memory_bytes(proc)?,
            disk_free: disk.f_bavail.saturating_mul(disk.f_frsize),
            disk_total: disk.f_blocks.saturating_mul(disk.f_frsize),
        })
    }
}

/// Measures an instance that runs `spec`.
///
/// # Errors
/// The reason why there is no value.
pub async fn measure(
    instance: &LocalInstance,
    spec: &Arc<ServiceSpec>,
    metric: Metric,
    host: &HostTable,
) -> Result<u64, String> {
    if instance.pids.is_empty() {
        return Err(NOT_RUNNING.to_owned());
    }
    let measuring = async {
        match metric {
            Metric::Cpu => {
                let all = find_processes(instance, spec).await?;
                read(move || total(&all, cpu::time_us)).await
            }
            Metric::Connections => connections(instance, spec, host).await,
        }
    };
    within(TIMEOUT, measuring).await
}

async fn within<T>(limit: Duration, measuring: impl Future<Output = Result<T, String>>) -> Result<T, String> {
    let late = |_| {
        format!(
            "it took longer than {} s; check the host's load and its container engine",
            limit.as_secs_f32()
        )
    };
    timeout(limit, measuring).await.map_err(late)?
}

async fn connections(instance: &LocalInstance, spec: &ServiceSpec, host: &HostTable) -> Result<u64, String> {
    let ports = spec.named_ports.iter().map(|port| port.port).collect();
    let has_container = spec.tasks.iter().any(|task| task.driver.as_container().is_some());
    let turn = if has_container { Some(ENGINE_REQUESTS.acquire().await) } else { None };
    let sockets = Sockets::locate(&instance.slot, spec, &ports, instance.loopback_address).await;
    drop(turn);
    let sockets = sockets.map_err(|error| error.to_string())?;
    let mut total = 0;
    for namespace in sockets.namespaces() {
        let reading = read(move || Table::read(namespace));
        let counts = match namespace {
            Namespace::Host => sockets.count(namespace, host.0.get_or_init(|| reading).await.as_ref()?),
            Namespace::Process(_) => sockets.count(namespace, &reading.await?),
        };
        total += counts.values().sum::<u64>();
    }
    Ok(total)
}

/// Adds up one measure of several groups of processes.
fn total(all: &[Processes], measure: fn(&Processes, &Path, &[Mount]) -> io::Result<u64>) -> io::Result<u64> {
    let proc = Path::new(PROC);
    let mounts = mount_table::read().unwrap_or_default();
    all.iter().try_fold(0_u64, |sum, processes| Ok(sum.saturating_add(measure(processes, proc, &mounts)?)))
}

async fn find_processes(instance: &LocalInstance, spec: &ServiceSpec) -> Result<Vec<Processes>, String> {
    let slot = &instance.slot;
    let mut all = Vec::new();
    for (name, pid) in &instance.pids {
        let label = format!("{}-{}-{name}", slot.service, slot.index);
        let task = spec.tasks.iter().find(|task| task.name == *name);
        if let Some(Driver::Container(container)) = task.map(|task| &task.driver) {
            all.push(container_processes(container, &format!("muster-{label}")).await?);
        }
        all.push(Processes::Task { pid: *pid, cgroup_prefix: format!("task-{label}.") });
    }
    if all.is_empty() { Err(NOT_RUNNING.to_owned()) } else { Ok(all) }
}

/// A container's processes are children of the engine and in its cgroups, so only the engine can identify them.
async fn container_processes(container: &ContainerSpec, name: &str) -> Result<Processes, String> {
    let _turn = ENGINE_REQUESTS.acquire().await;
    let engine = Engine::find(container.engine).await.map_err(|error| error.to_string())?;
    let path = format!("/containers/{name}/json");
    let request = EngineRequest {
        step: "inspecting the container",
        method: Method::GET,
        path: &path,
        body: None,
        limit: TIMEOUT,
    };
    let known = engine.ask(request).await.map_err(|error| error.to_string())?;
    let pid = known["State"]["Pid"].as_i64().and_then(|pid| i32::try_from(pid).ok()).filter(|pid| *pid > 0);
    let found = pid.zip(known["Id"].as_str().filter(|id| !id.is_empty()));
    let (pid, id) = found.ok_or_else(|| format!("container {name} is not running"))?;
    Ok(Processes::Container { pid, id: id.to_owned() })
}

async fn read<T: Send + 'static>(work: impl FnOnce() -> io::Result<T> + Send + 'static) -> Result<T, String> {
    let turn = READERS.acquire().await;
    let result = muster_base::blocking::run(move || {
        let _turn = turn;
        work()
    });
    result.await.map_err(|panic| panic.to_string())?.map_err(|error| error.to_string())
}
