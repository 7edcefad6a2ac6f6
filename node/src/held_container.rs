//! What a task of the driver `container` runs: has this host's engine start the container, in the PID namespace of the task. There
//! the kernel ends it with the lease, whatever becomes of the engine, the guard or this process (decision 32).

mod inside;
pub mod loan;
mod main_process;
mod namespace;
pub mod order;
mod output;
pub mod runtime;
mod secret_files;
mod signals;

use std::io;
use std::time::Duration;

use hyper::Method;
use muster_core::spec::driver::container::{
    DOCKER_SILENT, NO_ENGINE, NO_IMAGE, NO_RUNTIME, PODMAN_SILENT, REFUSED,
};
use serde_json::{Value, json};
use tokio::task::JoinHandle;

use crate::engine::{Engine, EngineError, Kind, Question, escaped};
use crate::{clock, notify};
pub use inside::{Inside, run as run_inside};
use loan::{Lent, Loan, Taken};
use main_process::{Found, MainProcess};
use namespace::Namespace;
use order::Order;
use output::Output;
use secret_files::SecretFiles;
use signals::Signals;

/// How long each step may take: an engine that has much to do needs seconds.
const STEP_TIME: Duration = Duration::from_secs(60);
/// How long what is left of a former life may take to go.
const REMOVAL_TIME: Duration = Duration::from_secs(60);
const REMOVAL_PAUSE: Duration = Duration::from_millis(100);
/// How long after the end the engine may take to say how it was, and to hand over the last output.
const STATUS_TIME: Duration = Duration::from_secs(5);
/// No container runs for longer.
const FOR_EVER: Duration = Duration::from_secs(1 << 32);
/// The status of a task whose own is not known.
const UNKNOWN: i32 = 1;
/// As shells say it: the signal's number is added.
const KILLED: i32 = 128;

/// Why a container can't be held.
#[derive(Debug, thiserror::Error)]
pub enum HoldError {
    /// The engine.
    #[error(transparent)]
    Engine(#[from] EngineError),
    /// A step failed in the system.
    #[error("cannot {step}: {source}")]
    System {
        /// The step, as a verb phrase.
        step: &'static str,
        /// What the system said.
        source: io::Error,
    },
    /// The engine started it elsewhere, where nothing would end it in time.
    #[error("{} did not start it in the namespace of its task, so it was removed", .0.name())]
    Astray(Kind),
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
            // A network that it names may be missing as well.
            Self::Engine(EngineError::Refused { status: 404, message, .. })
                if message.to_lowercase().contains("no such image") =>
            {
                NO_IMAGE
            }
            Self::Engine(EngineError::Refused { .. } | EngineError::Broken { .. }) | Self::Astray(_) => {
                REFUSED
            }
            Self::System { .. } => UNKNOWN,
        }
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
    let order = Order::of_environment().map_err(failed("read what to run"))?;
    // First: the name of the namespace covers a directory.
    let taken =
        order.loan.clone().map(Loan::take).transpose().map_err(failed("use a directory of its mounts"))?;
    let namespace = Namespace::find().map_err(failed("find the task's namespace"))?;
    let lent = taken.map(Taken::lend).transpose().map_err(failed("show its mounts to the engine"))?;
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
    let mut signals = Signals::listen().map_err(failed("hear signals"))?;
    let (wanted, name) = (order.engine.into(), order.name.clone());
    let begun = tokio::select! {
        begun = begin(order, namespace) => begun?,
        signal = signals.next_that_ends() => {
            remove(&Engine::find(wanted).await?, &name).await?;
            return Ok(KILLED + signal as i32);
        }
    };
    drop(lent);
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
    remove_leftovers(&engine, &order).await?;
    let files = SecretFiles::write(&order.name, &order.secrets).map_err(failed("write its secrets"))?;
    namespace.put_into(&mut order.container, engine.kind);
    files.put_into(&mut order.container);
    let path = format!("/containers/create?name={}", order.name);
    let made = ask(&engine, "making the container", Method::POST, &path, Some(&order.container)).await?;
    let id = made["Id"].as_str().unwrap_or(&order.name).to_owned();
    let output = Output::attach(engine, &id).await?;
    let status = tokio::spawn(status(engine, id.clone()));
    ask(&engine, "starting the container", Method::POST, &format!("/containers/{id}/start"), None).await?;
    // The container has them. Nobody else needs to.
    drop(files);
    Ok(Begun { engine, id, told: order.container, output, status })
}

impl Begun {
    async fn until_its_end(self, signals: &mut Signals) -> Result<i32, HoldError> {
        let Self { engine, id, told, output, status } = self;
        let path = format!("/containers/{id}/json");
        let known = match ask(&engine, "looking at the container", Method::GET, &path, None).await {
            // It has ended already, and is removed.
            Err(error) if error.is_not_found() => Value::Null,
            known => known?,
        };
        if known["State"]["Running"] == json!(true) {
            for key in dropped_limits(&told, &known) {
                eprintln!(
                    "muster: {key} is not enforced: {} has no controller for it on this host",
                    engine.kind.name()
                );
            }
            let number = known["State"]["Pid"].as_i64().unwrap_or_default();
            match MainProcess::find(number).map_err(failed("watch the container"))? {
                Found::Here(process) => {
                    notify::ready();
                    let stop = signals::of_image(&known["Config"]["StopSignal"]);
                    process.until_its_end(signals, stop).await.map_err(failed("watch the container"))?;
                }
                Found::Gone => {}
                Found::Elsewhere => {
                    remove(&engine, &id).await?;
                    return Err(HoldError::Astray(engine.kind));
                }
            }
        }
        output.finish(STATUS_TIME).await;
        match tokio::time::timeout(STATUS_TIME, status).await {
            Ok(Ok(Some(status))) => Ok(status),
            // It ended all the same.
            _ => Ok(UNKNOWN),
        }
    }
}

/// Engines leave out a limit that the kernel can't keep, and go on.
fn dropped_limits<'a>(told: &'a Value, known: &'a Value) -> impl Iterator<Item = &'static str> + 'a {
    let has = |container: &Value, name: &str| container["HostConfig"][name].as_u64() > Some(0);
    let limits = [("memory_max", "Memory"), ("cpu_max", "NanoCpus")].into_iter();
    limits.filter(move |(_, name)| has(told, name) && !has(known, name)).map(|(key, _)| key)
}

async fn ask(
    engine: &Engine,
    step: &'static str,
    method: Method,
    path: &str,
    body: Option<&Value>,
) -> Result<Value, EngineError> {
    engine.ask(Question { step, method, path, body, limit: STEP_TIME }).await
}

/// Waits for the end of the container; how it was, if the engine can say so.
async fn status(engine: Engine, id: String) -> Option<i32> {
    // It is asked before the start.
    let mut condition = "next-exit";
    loop {
        let path = format!("/containers/{id}/wait?condition={condition}");
        let question =
            Question { step: "its end", method: Method::POST, path: &path, body: None, limit: FOR_EVER };
        match engine.ask(question).await {
            Ok(answer) => {
                return answer["StatusCode"].as_i64().and_then(|status| i32::try_from(status).ok());
            }
            Err(error) if error.is_not_found() => return None,
            // The engine itself is restarted.
            Err(_) => tokio::time::sleep(REMOVAL_PAUSE).await,
        }
        condition = "not-running";
    }
}

/// Removes what a power cut or a kill has left of this task, and of those after it, which need its network. Their own processes are
/// gone: the guard starts nothing before that.
async fn remove_leftovers(engine: &Engine, order: &Order) -> Result<(), EngineError> {
    let filters = json!({ "label": order.leftovers }).to_string();
    let path = format!("/containers/json?all=1&filters={}", escaped(&filters));
    let begin = clock::monotonic();
    loop {
        let found = ask(engine, "a list of containers", Method::GET, &path, None).await?;
        let ids: Vec<&str> =
            found.as_array().into_iter().flatten().filter_map(|one| one["Id"].as_str()).collect();
        if ids.is_empty() {
            // After a power cut podman may know no more of it than its name.
            return remove(engine, &order.name).await;
        }
        let mut refused = None;
        for id in ids {
            // One that another one hangs on goes after that.
            refused = remove(engine, id).await.err().or(refused);
        }
        match refused {
            Some(error) if begin.elapsed() >= REMOVAL_TIME => return Err(error),
            _ => tokio::time::sleep(REMOVAL_PAUSE).await,
        }
    }
}

async fn remove(engine: &Engine, id: &str) -> Result<(), EngineError> {
    let path = format!("/containers/{id}?force=1&v=1");
    match ask(engine, "removing a container", Method::DELETE, &path, None).await {
        Err(error) if !error.is_not_found() => Err(error),
        _ => Ok(()),
    }
}

#[cfg(test)]
mod tests {
    use std::io::{BufRead, BufReader};
    use std::process::Stdio;

    use super::*;

    #[test]
    fn a_limit_that_an_engine_left_out_is_noticed() {
        let told = json!({ "HostConfig": { "Memory": 64, "NanoCpus": 5 } });
        let known = json!({ "HostConfig": { "Memory": 0, "NanoCpus": 5 } });
        assert_eq!(dropped_limits(&told, &known).collect::<Vec<_>>(), ["memory_max"]);
        assert_eq!(dropped_limits(&json!({}), &known).count(), 0);
    }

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
        let (folder, (asked, last)) =
            (tempfile::tempdir().unwrap(), tokio::sync::watch::channel(String::new()));
        let socket = &*folder.path().join("socket").display().to_string().leak();
        let routes = axum::Router::new().fallback(move |method: Method, uri: hyper::Uri| async move {
            if method == Method::DELETE {
                asked.send_replace(uri.to_string());
            }
            json!({ "State": { "Running": true, "Pid": pid } }).to_string()
        });
        tokio::spawn(axum::serve(tokio::net::UnixListener::bind(socket).unwrap(), routes).into_future());
        let sockets = crate::engine::Sockets { podman: socket, docker: socket };
        let engine = Engine::find_at(sockets, Default::default()).await.unwrap();
        let (output, status) = (Output::attach(engine, "a").await.unwrap(), tokio::spawn(async { None }));
        let begun = Begun { engine, id: "a".into(), told: Value::Null, output, status };
        let ended = begun.until_its_end(&mut Signals::default()).await;
        other.wait().unwrap();
        assert!(matches!(ended, Err(HoldError::Astray(_))), "{ended:?}");
        assert_eq!(*last.borrow(), "/containers/a?force=1&v=1");
    }
}
