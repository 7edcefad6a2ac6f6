//! Runs a health check command in a task's container. This process starts alongside the task, has the engine run the
//! command inside the container, and exits with the command's result.

use std::time::Duration;

use hyper::Method;
use muster_core::spec::driver::container::PidNamespace;
use serde_json::{Value, json};

use super::namespace::reveal_host;
use super::order::Order;
use super::{HoldError, ask, failed, in_runtime, launcher, leftovers, processes, session};
use crate::engine::{Engine, EngineError, EngineRequest};
use crate::task_clock;

/// The exit status that timeout(1) uses.
const TIMED_OUT: i32 = 124;

/// The command to run.
pub struct Inside {
    /// The command and its arguments.
    pub command: Vec<String>,
    /// The command is killed after this time.
    pub limit: Duration,
}

/// Runs the command to completion, and returns its exit status. Must be called before this process starts any thread.
///
/// # Errors
/// [`HoldError`], which does not indicate the health of the container.
pub fn run(inside: &Inside) -> Result<i32, HoldError> {
    let order = Order::of_environment().map_err(failed("read the container's identity"))?;
    reveal_host().map_err(failed("find the task's namespace"))?;
    in_runtime(execute(inside, &order))
}

async fn execute(Inside { command, limit }: &Inside, order: &Order) -> Result<i32, HoldError> {
    let engine = Engine::find(order.engine.into()).await?;
    let request =
        json!({ "Cmd": launcher::command(order, command), "AttachStdout": true, "AttachStderr": true });
    let id = create(&engine, &order.name, &request).await?;
    let start = format!("/exec/{id}/start");
    let how = json!({ "Detach": false, "Tty": false });
    let question = EngineRequest {
        step: "running a command in the container",
        method: Method::POST,
        path: &start,
        body: Some(&how),
        limit: *limit,
    };
    let running = async { session::output::print(engine.open(question).await?).await };
    let ended = task_clock::timeout(*limit, running).await;
    let known = inspect(&engine, &id).await?;
    match ended {
        Ok(outcome) => outcome?,
        Err(_) => {
            kill(&engine, order, &known, None).await?;
            return Ok(TIMED_OUT);
        }
    }
    Ok(known["ExitCode"].as_i64().and_then(|status| i32::try_from(status).ok()).unwrap_or(TIMED_OUT))
}

/// Creates a command in the container with this name, without starting it. Returns its ID.
pub(super) async fn create(engine: &Engine, name: &str, description: &Value) -> Result<String, EngineError> {
    let create_in = async |container: &str| {
        let path = format!("/containers/{container}/exec");
        ask(engine, "running a command in the container", Method::POST, &path, Some(description)).await
    };
    let made = match create_in(name).await {
        Err(refusal @ EngineError::Refused { .. }) => {
            create_in(&leftovers::renamed(engine, name).await?.ok_or(refusal)?).await?
        }
        made => made?,
    };
    Ok(made["Id"].as_str().unwrap_or_default().to_owned())
}

/// Kills the processes of a command. `known` is the result of [`inspect`]; `marker` is as for [`processes::kill`].
pub(super) async fn kill(
    engine: &Engine,
    order: &Order,
    known: &Value,
    marker: Option<&str>,
) -> Result<(), HoldError> {
    let leader = processes::leader_of(known);
    if order.pid_namespace != PidNamespace::Engine {
        return processes::kill(leader, marker).await.map_err(failed("kill the command"));
    }
    // No signal from the task's PID namespace reaches this container, so the image's shell has to send it.
    let Some(group) = leader.and_then(processes::id_outside_task).filter(|id| *id > 1) else { return Ok(()) };
    let description = json!({ "Cmd": ["sh", "-c", format!("kill -KILL -{group}")] });
    let path = format!("/exec/{}/start", create(engine, &order.name, &description).await?);
    Ok(leftovers::command(engine, "killing a command", &path, Some(&json!({ "Detach": true }))).await?)
}

/// The engine's description of a command: its state, process ID and exit status.
pub(super) async fn inspect(engine: &Engine, id: &str) -> Result<Value, EngineError> {
    ask(engine, "reading a command's exit status", Method::GET, &format!("/exec/{id}/json"), None).await
}
