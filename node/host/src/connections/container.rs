//! Finds the container that a host port is mapped to.

use std::io;
use std::time::Duration;

use hyper::Method;
use muster_core::id::{SlotId, TaskName};
use muster_core::spec::ServiceSpec;
use muster_core::spec::driver::container::{self, Protocol};
use muster_runners::container::order::TASK_LABEL;
use muster_runners::engine::{Engine, EngineRequest, escaped};
use serde_json::{Value, json};

use crate::driver::TaskId;

/// The time limit of each request to the engine.
const REQUEST_TIME: Duration = Duration::from_secs(5);

/// A TCP port that a container publishes.
pub(super) struct Mapping<'a> {
    task: &'a TaskName,
    engine: container::Engine,
    /// The port in the container.
    pub inside: u16,
}

/// Returns the mapping of a host port, or `None` if the port is opened in the host's network namespace.
pub(super) fn mapping(spec: &ServiceSpec, port: u16) -> Option<Mapping<'_>> {
    spec.tasks.iter().find_map(|task| {
        // Engines ignore the mappings of a container in the host's network.
        let container = task.driver.as_container().filter(|spec| spec.network.as_deref() != Some("host"))?;
        let mapped = container.ports.iter().find(|p| p.outside == port && p.protocol == Protocol::Tcp)?;
        Some(Mapping { task: &task.name, engine: container.engine, inside: mapped.inside })
    })
}

impl Mapping<'_> {
    /// The main process of the container.
    pub async fn pid(&self, slot: &SlotId) -> io::Result<u32> {
        main_process(self.engine, &TaskId { slot: slot.clone(), task: self.task.clone() }).await
    }
}

/// Asks the engine for the main process of a task's container, which is not a descendant of the task.
pub(super) async fn main_process(engine: container::Engine, task: &TaskId) -> io::Result<u32> {
    let not_running = || io::Error::other(format!("the container of {task} is not running"));
    let engine = Engine::find(engine).await.map_err(io::Error::other)?;
    let filters = json!({ "label": [format!("{TASK_LABEL}={task}")] }).to_string();
    let running = get(engine, &format!("/containers/json?filters={}", escaped(&filters))).await?;
    let id = running[0]["Id"].as_str().ok_or_else(not_running)?;
    let container = get(engine, &format!("/containers/{id}/json")).await?;
    let pid = container["State"]["Pid"].as_u64().and_then(|pid| u32::try_from(pid).ok());
    pid.filter(|pid| *pid != 0).ok_or_else(not_running)
}

async fn get(engine: Engine, path: &str) -> io::Result<Value> {
    let step = "finding a container";
    let request = EngineRequest { step, method: Method::GET, path, body: None, limit: REQUEST_TIME };
    engine.ask(request).await.map_err(io::Error::other)
}

#[cfg(test)]
mod tests {
    use muster_core::spec::driver::container::PublishedPort;
    use muster_core::spec::{ContainerSpec, Driver};

    use super::*;

    #[test]
    fn only_published_tcp_ports_outside_the_host_network_are_mapped() {
        let inside = |network: Option<&str>, port| {
            let published =
                |outside, protocol| PublishedPort { address: None, outside, inside: 80, protocol };
            let ports = vec![published(8080, Protocol::Tcp), published(8081, Protocol::Udp)];
            let container =
                ContainerSpec { ports, network: network.map(str::to_owned), ..Default::default() };
            let mut spec = muster_fixtures::service("web");
            spec.tasks[0].driver = Driver::Container(container.into());
            mapping(&spec, port).map(|mapping| mapping.inside)
        };
        assert_eq!([8080, 8081, 80].map(|port| inside(None, port)), [Some(80), None, None]);
        assert_eq!([Some("backend"), Some("host")].map(|network| inside(network, 8080)), [Some(80), None]);
    }
}
