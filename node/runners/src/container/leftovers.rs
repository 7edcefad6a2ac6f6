//! Removes containers that have exited, and works around those that the engine cannot remove.
//!
//! An interrupted removal can leave a container that the engine neither runs nor removes, and that keeps its name. The
//! next container then gets a suffix on its name, and a label by which it is found.

use std::time::Duration;

use hyper::Method;
use serde_json::{Value, json};

use super::order::{Order, TASK_LABEL};
use super::{STEP_TIME, ask};
use crate::engine::{Engine, EngineError, EngineRequest, escaped};
use crate::task_clock;
use muster_base::clock;

/// How long a removal is retried while the engine reports the container as running: it may still have its ports.
const RUNNING_PATIENCE: Duration = Duration::from_secs(60);
/// The same for a container that has stopped. The engine may be removing it already.
const STOPPED_PATIENCE: Duration = Duration::from_secs(2);
const RETRY_PAUSE: Duration = Duration::from_millis(100);
/// The label with the regular name of a container that could not have it.
const NAME_LABEL: &str = "muster.name";

/// Removes the earlier containers of this task, and of the later tasks that share its network. Their processes are gone: the guard
/// starts nothing before that.
pub(super) async fn remove_earlier(engine: &Engine, order: &Order) -> Result<(), EngineError> {
    let begin = task_clock::now();
    loop {
        let listed = match list(engine, &json!({ "label": order.leftovers }), true).await {
            // podman refuses the whole list if one container is half removed, but still removes that one by name.
            Err(EngineError::Refused { .. }) => None,
            listed => Some(listed?),
        };
        let mut targets: Vec<&str> = match &listed {
            Some(listed) => listed.iter().filter_map(|one| one["Id"].as_str()).collect(),
            None => order.guests.iter().map(String::as_str).collect(),
        };
        // After a power cut, podman may know only its name.
        targets.push(&order.name);
        let mut refusal = None;
        for target in targets {
            match remove(engine, target).await {
                // A container whose network others use can be removed in the next round.
                Err(error @ EngineError::Refused { .. }) => refusal = Some(error),
                other => other?,
            }
        }
        let Some(refusal) = refusal else { return Ok(()) };
        let is_running = listed.iter().flatten().any(|one| one["State"] == "running");
        if is_running && begin.elapsed() >= RUNNING_PATIENCE {
            return Err(refusal);
        }
        if !is_running && begin.elapsed() >= STOPPED_PATIENCE {
            eprintln!("muster: an earlier container can't be removed and is ignored: {refusal}");
            return Ok(());
        }
        task_clock::sleep(RETRY_PAUSE).await;
    }
}

/// Removes the containers of any task that was killed before it could remove its own.
///
/// # Errors
/// If the engine does not list its containers.
pub async fn remove_exited(engine: Engine) -> Result<(), EngineError> {
    let exited = list(&engine, &json!({ "label": [TASK_LABEL], "status": ["exited"] }), true).await?;
    for id in exited.iter().filter_map(|one| one["Id"].as_str()) {
        // It blocks nothing, and the next start retries.
        let _stuck = remove(&engine, id).await;
    }
    Ok(())
}

/// Removes a container, but never its volumes. Docker 29 lists containers that it does not know: those count as removed.
pub(super) async fn remove(engine: &Engine, id: &str) -> Result<(), EngineError> {
    let path = format!("/containers/{id}?force=1");
    match ask(engine, "removing a container", Method::DELETE, &path, None).await {
        Err(error) if !error.is_not_found() => Err(error),
        _ => Ok(()),
    }
}

/// Creates the container, under another name if its own is taken. Returns its ID.
pub(super) async fn create(engine: &Engine, name: &str, container: &Value) -> Result<String, EngineError> {
    match create_as(engine, name, container).await {
        Err(EngineError::Refused { message, .. }) if message.contains("already in use") => {
            let other = format!("{name}.{:x}", clock::wall_now().0);
            let mut container = container.clone();
            container["Labels"][NAME_LABEL] = json!(name);
            eprintln!("muster: an earlier container still has the name {name}; this one is named {other}");
            create_as(engine, &other, &container).await
        }
        created => created,
    }
}

async fn create_as(engine: &Engine, name: &str, container: &Value) -> Result<String, EngineError> {
    let path = format!("/containers/create?name={name}");
    let made = ask(engine, "creating the container", Method::POST, &path, Some(container)).await?;
    Ok(made["Id"].as_str().unwrap_or(name).to_owned())
}

/// The ID of the running container that [`create`] could not give this name, if there is one.
pub(super) async fn renamed(engine: &Engine, name: &str) -> Result<Option<String>, EngineError> {
    let running = list(engine, &json!({ "label": [format!("{NAME_LABEL}={name}")] }), false).await?;
    Ok(running.first().and_then(|one| one["Id"].as_str()).map(str::to_owned))
}

/// Sends a POST request, and discards the response.
pub(super) async fn command(
    engine: &Engine,
    step: &'static str,
    path: &str,
    body: Option<&Value>,
) -> Result<(), EngineError> {
    let sending = async {
        let mut response =
            engine.open(EngineRequest { step, method: Method::POST, path, body, limit: STEP_TIME }).await?;
        while response.next().await?.is_some() {}
        Ok(())
    };
    let silent = |_| EngineError::Silent { engine: engine.kind, step, limit: STEP_TIME };
    task_clock::timeout(STEP_TIME, sending).await.map_err(silent)?
}

pub(super) async fn list(
    engine: &Engine,
    filters: &Value,
    with_stopped: bool,
) -> Result<Vec<Value>, EngineError> {
    let path = format!("/containers/json?all={with_stopped}&filters={}", escaped(&filters.to_string()));
    match ask(engine, "listing containers", Method::GET, &path, None).await? {
        Value::Array(listed) => Ok(listed),
        _ => Ok(Vec::new()),
    }
}

#[cfg(test)]
mod tests {
    use hyper::{StatusCode, Uri};

    use super::*;
    use crate::engine::stand_in;

    /// Docker 29.0 to 29.3 after a stop of the engine (404), and a container whose files can't be deleted (500).
    #[tokio::test]
    async fn a_container_that_can_not_be_removed_does_not_block_the_start() {
        for removal in [StatusCode::NOT_FOUND, StatusCode::INTERNAL_SERVER_ERROR] {
            let (engine, _folder) = stand_in(axum::Router::new().fallback(
                move |method: Method, uri: Uri, body: String| async move {
                    let (status, answer) = match (method, uri.query().unwrap_or_default()) {
                        (Method::GET, query) if query.contains(NAME_LABEL) => {
                            (StatusCode::OK, json!([{ "Id": "new" }]))
                        }
                        (Method::GET, _) => (StatusCode::OK, json!([{ "Id": "old", "State": "dead" }])),
                        (Method::DELETE, _) => (removal, json!({ "message": "no" })),
                        (_, "name=db") => {
                            (StatusCode::CONFLICT, json!({ "message": "The name \"/db\" is already in use" }))
                        }
                        _ if body.contains(r#""muster.name":"db""#) => {
                            (StatusCode::CREATED, json!({ "Id": "new" }))
                        }
                        _ => (StatusCode::BAD_REQUEST, Value::Null),
                    };
                    (status, answer.to_string())
                },
            ))
            .await;
            remove_earlier(&engine, &Order { name: "db".to_owned(), ..Order::default() }).await.unwrap();
            assert_eq!(create(&engine, "db", &json!({})).await.unwrap(), "new");
            assert_eq!(renamed(&engine, "db").await.unwrap().as_deref(), Some("new"));
        }
    }
}
