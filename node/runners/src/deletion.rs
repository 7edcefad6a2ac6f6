//! `muster delete-data`: deletes this host's part of a removed service's data (`docs/internals/DATA.md`, D4). It can be repeated.

use std::io::{self, Write};
use std::path::Path;
use std::time::Duration;

use hyper::Method;
use muster_core::data::DeletionOrder;
use muster_core::spec::driver::container;

use crate::engine::{Engine, EngineError, EngineRequest, escaped};
use crate::exchange;
use crate::replica::data_dir;

/// The time that an engine has to delete one volume.
const ENGINE_TIME: Duration = Duration::from_secs(600);

/// Reads a [`DeletionOrder`] from the agent's socket, and responds with `Result<(), String>`.
///
/// # Errors
/// If the agent cannot be reached.
pub fn run(socket: &Path) -> io::Result<()> {
    let (mut agent, request) = exchange::receive(socket)?;
    let order: DeletionOrder = serde_json::from_slice(&request)?;
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
    agent.write_all(&serde_json::to_vec(&runtime.block_on(delete(&order)))?)
}

async fn delete(order: &DeletionOrder) -> Result<(), String> {
    if let Some(database) = &order.database {
        data_dir::delete_all(database).await.map_err(|error| error.to_string())?;
    }
    for directory in &order.directories {
        data_dir::remove(Path::new(directory)).await.map_err(|error| error.to_string())?;
    }
    for name in &order.engine_volumes {
        for engine in [container::Engine::Podman, container::Engine::Docker] {
            match delete_engine_volume(engine, name).await {
                Err(EngineError::Absent) | Ok(()) => {}
                Err(error) if error.is_not_found() => {}
                Err(error) => return Err(format!("cannot delete the volume {name}: {error}")),
            }
        }
    }
    Ok(())
}

async fn delete_engine_volume(wanted: container::Engine, name: &str) -> Result<(), EngineError> {
    let engine = Engine::find(wanted).await?;
    let path = format!("/volumes/{}", escaped(name));
    let request = |step, method| EngineRequest { step, method, path: &path, body: None, limit: ENGINE_TIME };

    // Podman also accepts the prefix of a name.
    if engine.ask(request("inspecting a volume", Method::GET)).await?["Name"] == name {
        engine.ask(request("deleting a volume", Method::DELETE)).await?;
    }
    Ok(())
}
