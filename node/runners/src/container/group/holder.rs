//! An idle container that owns the shared network of an instance and its published ports, so that any other container can exit.
//!
//! It runs the host's `sleep` from an empty image, so no image has to be pulled. It does no work of the service, and is therefore
//! not bound to the lease.

use std::path::Path;

use hyper::Method;
use serde_json::{Value, json};

use super::REMOVAL_PATIENCE;
use crate::container::order::{GROUP_LABEL, Holder, NETWORK_LABEL};
use crate::container::{RETRY_PAUSE, ask, forget_udp_flows, leftovers};
use crate::engine::{Engine, EngineError};
use crate::task_clock;

const IMAGE: &str = "localhost/muster-network:1";
/// The host directories that `sleep` needs.
const DIRECTORIES: [&str; 4] = ["/usr", "/bin", "/lib", "/lib64"];
/// The user and the group `nobody`.
const USER: &str = "65534:65534";

/// Starts the holder unless it runs, and returns its ID.
pub(super) async fn provide(engine: &Engine, instance: &str, holder: Holder) -> Result<String, EngineError> {
    let running =
        leftovers::list(engine, &json!({ "label": [format!("{NETWORK_LABEL}={instance}")] }), false).await?;
    // Only the holder has this label, or else the containers that an earlier release started. Their oldest owns the network.
    if let Some(id) =
        running.iter().min_by_key(|one| one["Created"].as_i64()).and_then(|one| one["Id"].as_str())
    {
        return Ok(id.to_owned());
    }
    let begin = task_clock::now();
    // Podman keeps a stopped holder until the containers that used it are removed.
    while leftovers::remove(engine, &holder.name).await.is_err() && begin.elapsed() < REMOVAL_PATIENCE {
        task_clock::sleep(RETRY_PAUSE).await;
    }
    provide_image(engine).await?;
    let description = description(instance, holder.network);
    let id = leftovers::create(engine, &holder.name, &description).await?;
    ask(engine, "starting the network's container", Method::POST, &format!("/containers/{id}/start"), None)
        .await?;
    forget_udp_flows(&description);
    Ok(id)
}

async fn provide_image(engine: &Engine) -> Result<(), EngineError> {
    match ask(engine, "inspecting an image", Method::GET, &format!("/images/{IMAGE}/json"), None).await {
        Err(error) if error.is_not_found() => {
            let path = format!("/images/create?fromSrc=-&repo={IMAGE}");
            leftovers::command(engine, "creating an empty image", &path, None).await
        }
        known => known.map(drop),
    }
}

/// Completes a description that has only the network settings.
fn description(instance: &str, mut all: Value) -> Value {
    all["Image"] = json!(IMAGE);
    all["Entrypoint"] = json!(["/bin/sleep", i32::MAX.to_string()]);
    all["User"] = json!(USER);
    all["Labels"] = json!({ GROUP_LABEL: instance, NETWORK_LABEL: instance });
    all["StopSignal"] = json!("SIGKILL");
    let host = &mut all["HostConfig"];
    let directories = DIRECTORIES.iter().filter(|directory| Path::new(directory).is_dir());
    host["Binds"] = directories.map(|directory| format!("{directory}:{directory}:ro")).collect();
    host["CapDrop"] = json!(["ALL"]);
    host["SecurityOpt"] = json!(["no-new-privileges"]);
    host["ReadonlyRootfs"] = json!(true);
    host["LogConfig"] = json!({ "Type": "none" });
    all
}
