//! Measures the load of this node's instances.

mod cpu;

use std::io;
use std::sync::Arc;
use std::time::Duration;

use hyper::Method;
use muster_core::spec::ServiceSpec;
use muster_core::spec::driver::Driver;
use muster_core::spec::driver::container::ContainerSpec;
use muster_runners::engine::{Engine, EngineRequest};
use tokio::sync::Semaphore;
use tokio::time::timeout;

use self::cpu::Processes;
use super::LocalInstance;
use crate::connections;

/// How long the measurement of one instance may take.
const TIMEOUT: Duration = Duration::from_secs(3);
/// Limits the threads that read kernel files, including those whose caller has given up.
static READERS: Semaphore = Semaphore::const_new(4);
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

/// Measures an instance that runs `spec`.
///
/// # Errors
/// The reason why there is no value.
pub async fn measure(
    instance: &LocalInstance,
    spec: &Arc<ServiceSpec>,
    metric: Metric,
) -> Result<u64, String> {
    if instance.pids.is_empty() {
        return Err("none of its tasks is running".to_owned());
    }
    let measuring = async {
        match metric {
            Metric::Cpu => cpu_time(instance, spec).await,
            Metric::Connections => {
                let ports = spec.named_ports.iter().map(|port| port.port).collect();
                let (instance, spec) = (instance.clone(), Arc::clone(spec));
                read(move || connections::count(&instance, &spec, &ports)).await
            }
        }
    };
    let late = |_| {
        format!("it took longer than {} s; check the host's load and its container engine", TIMEOUT.as_secs())
    };
    timeout(TIMEOUT, measuring).await.map_err(late)?
}

async fn cpu_time(instance: &LocalInstance, spec: &ServiceSpec) -> Result<u64, String> {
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
    read(move || cpu::total_us(&all)).await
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

async fn read(work: impl FnOnce() -> io::Result<u64> + Send + 'static) -> Result<u64, String> {
    let turn = READERS.acquire().await;
    let result = muster_base::blocking::run(move || {
        let _turn = turn;
        work()
    });
    result.await.map_err(|panic| panic.to_string())?.map_err(|error| error.to_string())
}
