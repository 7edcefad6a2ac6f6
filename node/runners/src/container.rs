//! The runner of the `container` driver: has this host's engine start the container in the task's PID namespace. There
//! the kernel kills it when the lease expires, whatever happens to the engine, the guard or this process (decision 32).

pub mod bind_mount;
mod inside;
mod leftovers;
mod limits;
mod main_process;
mod namespace;
pub mod order;
mod output;
pub mod runtime;
mod secret_files;
mod signals;
mod udp_flows;
mod volumes;

use std::io;
use std::time::Duration;

use hyper::Method;
use muster_core::spec::driver::container::{
    DOCKER_SILENT, NO_ENGINE, NO_IMAGE, NO_RUNTIME, NOT_PREPARED, PODMAN_SILENT, REFUSED,
};
use serde_json::{Value, json};
use tokio::task::JoinHandle;

use crate::engine::{Engine, EngineError, EngineRequest, Kind};
use bind_mount::{Lent, Taken, TemporaryBindMount};
pub use inside::{Inside, run as run_inside};
use leftovers::remove;
use main_process::{Found, MainProcess};
use muster_base::notify;
use namespace::Namespace;
use order::Order;
use output::Output;
use secret_files::SecretFiles;
use signals::Signals;

/// How long each step may take: an engine that has much to do needs seconds.
const STEP_TIME: Duration = Duration::from_secs(60);
/// Between attempts to reach an engine that is being restarted.
const RETRY_PAUSE: Duration = Duration::from_millis(100);
/// How long after the end the engine may take to say how it was, and to hand over the last output.
const STATUS_TIME: Duration = Duration::from_secs(5);
/// No container runs for longer.
const FOR_EVER: Duration = Duration::from_secs(1 << 32);
/// The status of a task whose own is not known.
const UNKNOWN: i32 = 1;
/// As shells say it: the signal's number is added.
const KILLED: i32 = 128;
/// Shorter values of secrets occur in any text, and hiding them there would reveal them.
const HIDDEN_BYTES_MIN: usize = 4;

/// Why a container can't be held.
#[derive(Debug, thiserror::Error)]
pub enum HoldError {
    /// The engine.
    #[error(transparent)]
    Engine(#[from] EngineError),
    /// The engine does not have the image.
    #[error(transparent)]
    NoImage(EngineError),
    /// A step failed in the system.
    #[error("cannot {step}: {source}")]
    System {
        /// The step, as a verb phrase.
        step: &'static str,
        /// What the system said.
        source: io::Error,
    },
    /// The engine started it elsewhere, where nothing would end it in time.
    #[error("{} did not start the container in the namespace of its task, so the container was removed", .0.name())]
    Astray(Kind),
    /// A volume of the image would cover a part of the service's mounts with local storage.
    #[error(
        "the image's VOLUME {0} would be stored on this host, not on the mount above it, and would not fail over; create \
         that directory on the mount and list it in 'volumes'"
    )]
    VolumeOverMount(String),
}

impl HoldError {
    /// The exit status by which the agent knows what was in the way.
    #[must_use]
    pub fn exit_status(&self) -> i32 {
        match self {
            Self::Engine(EngineError::Absent) => NO_ENGINE,
            Self::Engine(EngineError::Silent { engine: Kind::Podman, .. }) => PODMAN_SILENT,
            Self::Engine(EngineError::Silent { engine: Kind::Docker, .. }) => DOCKER_SILENT,
            Self::Engine(EngineError::Refused { message, .. })
                if message.contains("unknown or invalid runtime") =>
            {
                NO_RUNTIME
            }
            Self::NoImage(_) => NO_IMAGE,
            // A network that it names may be missing as well.
            Self::Engine(EngineError::Refused { status: 404, message, .. })
                if message.to_lowercase().contains("no such image") =>
            {
                NO_IMAGE
            }
            Self::Engine(EngineError::Refused { .. } | EngineError::Broken { .. }) | Self::Astray(_) => {
                REFUSED
            }
            Self::System { .. } | Self::VolumeOverMount(_) => NOT_PREPARED,
        }
    }

    /// The engine's words are shown to everybody who may read the cluster's status.
    fn without(mut self, secrets: &[String]) -> Self {
        if let Self::Engine(EngineError::Refused { message, .. }) = &mut self {
            for value in
                secrets.iter().map(|value| value.trim()).filter(|value| value.len() >= HIDDEN_BYTES_MIN)
            {
                *message = message.replace(value, "***");
            }
        }
        self
    }
}

fn failed<E: Into<io::Error>>(step: &'static str) -> impl Fn(E) -> HoldError {
    move |source| HoldError::System { step, source: source.into() }
}

/// Runs the container that the environment describes to its end; its exit status. Must be called before this process starts any
/// thread.
///
/// # Errors
/// [`HoldError`].
pub fn run() -> Result<i32, HoldError> {
    let order = Order::of_environment().map_err(failed("read the container's specification"))?;
    // First: the name of the namespace covers a directory.
    let taken = order
        .loan
        .clone()
        .map(TemporaryBindMount::take)
        .transpose()
        .map_err(failed("use a directory of its mounts"))?;
    let namespace = Namespace::find().map_err(failed("find the task's namespace"))?;
    let lent = taken.map(Taken::lend).transpose().map_err(failed("expose its mounts to the engine"))?;
    in_runtime(hold(order, &namespace, lent))
}

/// Runs it without waiting for what it leaves behind.
fn in_runtime(work: impl Future<Output = Result<i32, HoldError>>) -> Result<i32, HoldError> {
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build();
    let runtime = runtime.map_err(failed("start the runtime"))?;
    let outcome = runtime.block_on(work);
    runtime.shutdown_background();
    outcome
}

async fn hold(order: Order, namespace: &Namespace, lent: Option<Lent>) -> Result<i32, HoldError> {
    // Heard from here on, so that one that comes while secrets lie on the host does not leave them there.
    let mut signals = Signals::listen().map_err(failed("install signal handlers"))?;
    let (wanted, name) = (order.engine.into(), order.name.clone());
    let secrets: Vec<String> = order.secrets.values().cloned().collect();
    let begun = tokio::select! {
        begun = begin(order, namespace) => begun.map_err(|error| error.without(&secrets))?,
        signal = signals.next_that_ends() => {
            remove(&Engine::find(wanted).await?, &name).await?;
            return Ok(KILLED + signal as i32);
        }
    };
    drop((lent, secrets));
    begun.until_its_end(&mut signals).await
}

/// A container that was started.
struct Begun {
    engine: Engine,
    id: String,
    /// What the engine was told of it.
    told: Value,
    output: Output,
    /// The status with which it ends, if the engine can say so.
    status: JoinHandle<Option<i32>>,
}

async fn begin(mut order: Order, namespace: &Namespace) -> Result<Begun, HoldError> {
    let engine = Engine::find(order.engine.into()).await?;
    leftovers::remove_earlier(&engine, &order).await?;
    volumes::provide(&engine, &mut order).await?;
    let files = SecretFiles::write(&order.name, &order.secrets).map_err(failed("write its secrets"))?;
    let Order { name, mut container, .. } = order;
    namespace.put_into(&mut container, engine.kind);
    files.put_into(&mut container);
    let host = &mut container["HostConfig"];
    if engine.kind == Kind::Docker {
        // A Docker that is restarted with live-restore kills the containers that it is to remove.
        host["AutoRemove"] = json!(false);
    }
    if let Some(shared) = host["NetworkMode"].as_str().and_then(|mode| mode.strip_prefix("container:"))
        && let Some(id) = leftovers::renamed(&engine, shared).await?
    {
        host["NetworkMode"] = json!(format!("container:{id}"));
    }
    let begun = loop {
        match start(engine, &name, &container).await {
            Err(EngineError::Refused { engine, status, message }) => {
                let Some(note) = limits::relax(&mut container, &message) else {
                    return Err(EngineError::Refused { engine, status, message }.into());
                };
                eprintln!("muster: {note}");
            }
            begun => break begun?,
        }
    };
    // The container has them. Nobody else needs to.
    drop(files);
    Ok(begun)
}

async fn start(engine: Engine, name: &str, container: &Value) -> Result<Begun, EngineError> {
    let id = leftovers::create(&engine, name, container).await?;
    let output = Output::attach(engine, &id).await?;
    let status = tokio::spawn(status(engine, id.clone()));
    let path = format!("/containers/{id}/start");
    let started = ask(&engine, "starting the container", Method::POST, &path, None).await;
    if let Err(EngineError::Refused { .. }) = started {
        remove_ended(&engine, &id).await;
    }
    started?;
    Ok(Begun { engine, id, told: container.clone(), output, status })
}

/// The end of a task does not depend on the engine. If this fails, the next start removes the container.
async fn remove_ended(engine: &Engine, id: &str) {
    let _left = tokio::time::timeout(STATUS_TIME, remove(engine, id)).await;
}

impl Begun {
    async fn until_its_end(self, signals: &mut Signals) -> Result<i32, HoldError> {
        let Self { engine, id, told, output, status } = self;
        let path = format!("/containers/{id}/json");
        let known = match ask(&engine, "inspecting the container", Method::GET, &path, None).await {
            // It has ended already, and is removed.
            Err(error) if error.is_not_found() => Value::Null,
            known => known?,
        };
        if known["State"]["Running"] == json!(true) {
            for note in limits::dropped(&told, &known) {
                eprintln!("muster: {note}");
            }
            let number = known["State"]["Pid"].as_i64().unwrap_or_default();
            match MainProcess::find(number).map_err(failed("watch the container"))? {
                Found::Here(process) => {
                    notify::ready();
                    tidy_up(engine, &told);
                    let stop = signals::of_image(&known["Config"]["StopSignal"]);
                    process.until_its_end(signals, stop).await.map_err(failed("watch the container"))?;
                }
                Found::Gone => {}
                Found::Elsewhere => {
                    // podman's removal alone would give it all of its stop timeout.
                    let path = format!("/containers/{id}/kill");
                    let _ended = ask(&engine, "killing the container", Method::POST, &path, None).await;
                    remove(&engine, &id).await?;
                    return Err(HoldError::Astray(engine.kind));
                }
            }
        }
        output.finish(STATUS_TIME).await;
        // It ended all the same.
        let Ok(Ok(Some(status))) = tokio::time::timeout(STATUS_TIME, status).await else {
            return Ok(UNKNOWN);
        };
        if told["HostConfig"]["AutoRemove"] == json!(false) {
            remove_ended(&engine, &id).await;
        }
        if (NO_ENGINE..=NOT_PREPARED).contains(&status) {
            // The agent would take it for a failure to start, and the container's output for the reason.
            eprintln!("muster: the container exited with status {status}, which is reported as {UNKNOWN}");
            return Ok(UNKNOWN);
        }
        Ok(status)
    }
}

/// Deals with what earlier containers left on the host, in the background.
fn tidy_up(engine: Engine, told: &Value) {
    let ports = udp_flows::published(told);
    if !ports.is_empty() {
        tokio::task::spawn_blocking(move || {
            if let Err(error) = udp_flows::forget(&ports) {
                eprintln!(
                    "muster: cannot reset the tracked UDP flows: {error}; a client that kept its socket \
                     may get no responses until it opens a new one"
                );
            }
        });
    }
    if engine.kind == Kind::Docker {
        tokio::spawn(leftovers::remove_exited(engine));
    }
}

async fn ask(
    engine: &Engine,
    step: &'static str,
    method: Method,
    path: &str,
    body: Option<&Value>,
) -> Result<Value, EngineError> {
    engine.ask(EngineRequest { step, method, path, body, limit: STEP_TIME }).await
}

/// Waits for the end of the container; how it was, if the engine can say so.
async fn status(engine: Engine, id: String) -> Option<i32> {
    // It is asked before the start.
    let mut condition = "next-exit";
    loop {
        let path = format!("/containers/{id}/wait?condition={condition}");
        let question = EngineRequest {
            step: "waiting for the container to exit",
            method: Method::POST,
            path: &path,
            body: None,
            limit: FOR_EVER,
        };
        match engine.ask(question).await {
            Ok(answer) => {
                return answer["StatusCode"].as_i64().and_then(|status| i32::try_from(status).ok());
            }
            Err(error) if error.is_not_found() => return None,
            // The engine itself is restarted.
            Err(_) => tokio::time::sleep(RETRY_PAUSE).await,
        }
        condition = "not-running";
    }
}

#[cfg(test)]
mod tests {
    use std::io::{BufRead, BufReader};
    use std::process::Stdio;

    use super::*;

    /// The engine names a process of another PID namespace.
    #[tokio::test]
    #[expect(clippy::disallowed_methods, reason = "it takes such a process")]
    async fn a_container_outside_of_its_task_is_removed() {
        let mut unshare = std::process::Command::new("unshare");
        unshare.args(["-Urpf", "sh", "-c", "read pid rest < /proc/self/stat; echo $pid; read end"]);
        let mut other = unshare.stdin(Stdio::piped()).stdout(Stdio::piped()).spawn().unwrap();
        let pid = BufReader::new(other.stdout.take().unwrap()).lines().next();
        let Some(pid) = pid.map(|pid| pid.unwrap().parse::<i64>().unwrap()) else {
            other.wait().unwrap();
            return muster_test_support::skip_or_panic("user namespaces are not available");
        };
        let (asked, last) = tokio::sync::watch::channel(String::new());
        let routes = axum::Router::new().fallback(move |method: Method, uri: hyper::Uri| async move {
            if method == Method::DELETE {
                asked.send_replace(uri.to_string());
            }
            json!({ "State": { "Running": true, "Pid": pid } }).to_string()
        });
        let (engine, _folder) = crate::engine::stand_in(routes).await;
        let (output, status) = (Output::attach(engine, "a").await.unwrap(), tokio::spawn(async { None }));
        let begun = Begun { engine, id: "a".into(), told: Value::Null, output, status };
        let ended = begun.until_its_end(&mut Signals::default()).await;
        other.wait().unwrap();
        assert!(matches!(ended, Err(HoldError::Astray(_))), "{ended:?}");
        assert_eq!(*last.borrow(), "/containers/a?force=1");
    }
}
