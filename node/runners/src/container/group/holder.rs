//! An idle container that owns the shared network of an instance and its published ports, so that any other container can exit.
//!
//! It does no work of the service, and is therefore not bound to the lease.

use hyper::Method;
use serde_json::{Value, json};

use super::REMOVAL_PATIENCE;
use crate::container::order::{GROUP_LABEL, Holder, NETWORK_LABEL};
use crate::container::{RETRY_PAUSE, ask, forget_udp_flows, idle, leftovers};
use crate::engine::{Engine, EngineError};
use crate::task_clock;

const IMAGE: &str = "localhost/muster-network:1";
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
    idle::provide_image(engine, IMAGE).await?;
    let description = description(instance, holder.network);
    let id = leftovers::create(engine, &holder.name, &description).await?;
    ask(engine, "starting the network's container", Method::POST, &format!("/containers/{id}/start"), None)
        .await?;
    forget_udp_flows(&description);
    Ok(id)
}

/// Completes a description that has only the network settings.
fn description(instance: &str, mut all: Value) -> Value {
    idle::put_into(&mut all, IMAGE);
    all["User"] = json!(USER);
    all["Labels"] = json!({ GROUP_LABEL: instance, NETWORK_LABEL: instance });
    all
}
