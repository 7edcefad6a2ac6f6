//! The runner of the `container` driver: makes this host's engine start the container in the task's PID namespace. There the
//! kernel kills it when the lease expires, whatever happens to the engine, the guard or this process (decision 32).

pub mod bind_mount;
mod bridges;
mod group;
mod idle;
mod init_system;
mod inside;
pub mod launcher;
mod leftovers;
mod limits;
mod links;
mod main_process;
mod namespace;
pub mod order;
mod output;
mod populate;
mod prepare;
pub mod probe;
mod processes;
pub mod release;
mod resolver;
mod running;
pub mod runtime;
mod secret_files;
pub mod session;
mod signals;
mod udp_flows;
mod volumes;

pub use self::volumes::volume_paths;

use std::io;
use std::sync::Arc;
use std::time::Duration;

use hyper::Method;
use muster_core::spec::driver::container::{
    DOCKER_SILENT, NO_ENGINE, NO_IMAGE, NO_RUNTIME, NOT_PREPARED, PODMAN_SILENT, PidNamespace, REFUSED,
};
use serde_json::{Value, json};

use crate::engine::{Engine, EngineError, EngineRequest, Kind};
use bind_mount::{Lent, Taken, TemporaryBindMount};
use group::Membership;
pub use group::{known_instances as instances_with_networks, release as release_networks};
pub use inside::{Inside, run as run_inside};
use launcher::Launcher;
use leftovers::remove;
pub use leftovers::remove_exited;
use namespace::Namespace;
use order::Order;
use output::Output;
use populate::Volumes;
use prepare::Preparation;
use release::PidFile;
use running::{Place, StartedContainer};
use secret_files::SecretFiles;
use signals::Signals;

/// The name by which a container reaches its node's service address, and there the published ports of all services.
pub const HOST_NAME: &str = muster_core::spec::shorthand::variables::CONTAINER_HOST;
/// The timeout of each step. A busy engine needs seconds.
const STEP_TIME: Duration = Duration::from_secs(60);
/// Between attempts to reach an engine that is being restarted.
const RETRY_PAUSE: Duration = Duration::from_millis(100);
/// The base of the exit status after a signal, to which the signal's number is added, as in a shell.
const KILLED: i32 = 128;
/// Shorter values of secrets occur in any text, and hiding them there would reveal them.
const HIDDEN_BYTES_MIN: usize = 4;

/// Why a container cannot be run.
#[derive(Debug, thiserror::Error)]
pub enum HoldError {
    /// An error from the engine.
    #[error(transparent)]
    Engine(#[from] EngineError),
    /// The engine does not have the image.
    #[error(transparent)]
    NoImage(EngineError),
    /// A system operation failed.
    #[error("cannot {step}: {source}")]
    System {
        /// The step, as a verb phrase.
        step: &'static str,
        source: io::Error,
    },
    /// The engine started the container in another PID namespace, where it would not be killed in time.
    #[error("{} did not start the container in the namespace of its task, so the container was removed", .0.name())]
    Astray(Kind),
    /// A volume of the image would cover a part of the service's mounts with local storage.
    #[error(
        "the image's VOLUME {0} would be stored on this host, not on the mount above it, and would not fail over; create \
         that directory on the mount and list it in 'volumes'"
    )]
    VolumeOverMount(String),
    /// The container exited because it is not PID 1.
    #[error("the image must run as PID 1; set pid_namespace = \"nested\" for this container")]
    NotPid1,
    /// The container must be PID 1, and the kernel cannot kill such a container with its task.
    #[error(
        "running as PID 1 needs Linux 6.11 or later; on this host, set pid_namespace = \"engine\" for the container and, for an \
         exclusive service, enforcement = \"user\""
    )]
    NoNestedNamespace,
    /// The holder of the shared network stopped.
    #[error(
        "the container was stopped, because the container that holds the network of its instance had stopped"
    )]
    NetworkLost,
}

impl HoldError {
    /// The exit status from which the agent determines the cause.
    #[must_use]
    pub fn exit_status(&self) -> i32 {
        match self {
            Self::Engine(EngineError::Absent) => NO_ENGINE,
            Self::Engine(EngineError::Silent { engine: Kind::Podman, .. }) => PODMAN_SILENT,
            Self::Engine(EngineError::Silent { engine: Kind::Docker, .. }) => DOCKER_SILENT,
            Self::Engine(EngineError::Refused { message, .. }) if runtime::is_missing(message) => NO_RUNTIME,
            Self::NoImage(_) => NO_IMAGE,
            // A 404 may also refer to a missing network.
            Self::Engine(EngineError::Refused { status: 404, message, .. })
                if message.to_lowercase().contains("no such image") =>
            {
                NO_IMAGE
            }
            Self::Engine(EngineError::Refused { .. } | EngineError::Broken { .. }) | Self::Astray(_) => {
                REFUSED
            }
            Self::System { .. }
            | Self::VolumeOverMount(_)
            | Self::NotPid1
            | Self::NoNestedNamespace
            | Self::NetworkLost => NOT_PREPARED,
        }
    }

    /// Redacts secrets, because the engine's message is visible to every user who may read the cluster's status.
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

/// Runs the container that the environment describes until it exits, and returns its exit status. Must be called before this
/// process starts any thread.
///
/// # Errors
/// [`HoldError`].
pub fn run() -> Result<i32, HoldError> {
    let order = Order::of_environment().map_err(failed("read the container's specification"))?;
    // This comes first, because exposing the namespace mounts over a directory.
    let taken = order
        .loan
        .clone()
        .map(TemporaryBindMount::take)
        .transpose()
        .map_err(failed("use a directory of its mounts"))?;
    let volumes = order.loan.as_ref().map(TemporaryBindMount::open_volumes).transpose();
    let volumes = Arc::new(volumes.map_err(failed("open its volumes"))?.unwrap_or_default());
    let namespace = Namespace::find().map_err(failed("find the task's namespace"))?;
    let lent = taken.map(Taken::lend).transpose().map_err(failed("expose its mounts to the engine"))?;
    in_runtime(hold(order, &namespace, lent, volumes))
}

/// Runs `work` without waiting for the background tasks that it leaves behind.
fn in_runtime(work: impl Future<Output = Result<i32, HoldError>>) -> Result<i32, HoldError> {
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build();
    let runtime = runtime.map_err(failed("start the runtime"))?;
    let outcome = runtime.block_on(work);
    runtime.shutdown_background();
    outcome
}

async fn hold(
    order: Order,
    namespace: &Namespace,
    lent: Option<Lent>,
    volumes: Arc<Volumes>,
) -> Result<i32, HoldError> {
    // Handle signals from here on, so that one that arrives while secrets are on the host does not leave them there.
    let mut signals = Signals::listen().map_err(failed("install signal handlers"))?;
    let wanted = order.engine.into();
    let name = order.name.clone();
    let secrets: Vec<String> = order.secrets.values().chain(order.secret_env.values()).cloned().collect();
    let (begun, membership) = tokio::select! {
        begun = begin(order, namespace, volumes) => begun.map_err(|error| error.without(&secrets))?,
        signal = signals.next_that_ends() => {
            remove(&Engine::find(wanted).await?, &name).await?;
            return Ok(KILLED + signal as i32);
        }
    };
    drop((lent, secrets));
    begun.until_its_end(&mut signals, membership.holder.as_deref()).await
}

async fn begin(
    mut order: Order,
    namespace: &Namespace,
    volumes: Arc<Volumes>,
) -> Result<(StartedContainer, Membership), HoldError> {
    let engine = Engine::find(order.engine.into()).await?;
    leftovers::remove_earlier(&engine, &order).await?;
    let path = format!("/images/{}/json", order.container["Image"].as_str().unwrap_or_default());
    let image = match ask(&engine, "inspecting the image", Method::GET, &path, None).await {
        Err(error) if error.is_not_found() => return Err(HoldError::NoImage(error)),
        known => known?,
    };

    volumes::provide(&engine, &mut order, &image).await?;
    let membership = group::join(&engine, &mut order).await?;
    let launcher =
        Launcher::prepare(&mut order, &image).await.map_err(failed("prepare its secret variables"))?;
    let files = SecretFiles::write(&order.name, &order.secrets).map_err(failed("write its secrets"))?;
    files.put_into(&mut order.container);

    let host = &mut order.container["HostConfig"];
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
        let mut container = order.container.clone();
        let (place, path) = place(&order, &image, namespace)?;
        if let Some(launcher) = &launcher {
            launcher.put_into(&mut container);
        }
        let preparation = path.map(|path| {
            namespace::put_into(&path, &mut container, engine.kind);
            let dns = if resolver::is_name_server(&image) { None } else { order.dns.clone() };
            Preparation {
                namespace: path,
                is_nested: matches!(place, Place::Nested),
                dns,
                links: order.links.clone(),
                volumes: Arc::clone(&volumes),
            }
        });
        match start(engine, &order.name, container, place, preparation, &membership).await {
            Err(EngineError::Refused { engine, status, message }) => {
                let Some(note) = limits::relax(&mut order.container, &message) else {
                    return Err(EngineError::Refused { engine, status, message }.into());
                };
                eprintln!("muster: {note}");
            }
            begun => break begun?,
        }
    };

    // The container has mounted the files, so they can be removed from the host.
    drop(files);
    Ok((begun, membership))
}

/// Prepares the PID namespace for one attempt to start the container. Returns its path, unless the engine creates it.
fn place(order: &Order, image: &Value, namespace: &Namespace) -> Result<(Place, Option<String>), HoldError> {
    let of_task =
        |place| Ok((place, Some(namespace.of_task().map_err(failed("find the task's namespace"))?)));
    match order.pid_namespace {
        PidNamespace::Engine => {
            let file = PidFile::of(&order.name);
            file.create().map_err(failed("write the container's PID file"))?;
            Ok((Place::Engine(file), None))
        }
        PidNamespace::Task => of_task(Place::Task),
        PidNamespace::Auto if !init_system::is_started_by(&order.container, image) => of_task(Place::Task),
        PidNamespace::Auto => match namespace.nested() {
            Ok(Some(path)) => Ok((Place::Nested, Some(path))),
            // Some init programs also work when they are not PID 1.
            Ok(None) => of_task(Place::TaskOnOldKernel),
            Err(error) => {
                eprintln!("muster: cannot create a PID namespace, so the container is not PID 1: {error}");
                of_task(Place::Task)
            }
        },
        PidNamespace::Nested => {
            let path = namespace.nested().map_err(failed("create a PID namespace"))?;
            Ok((Place::Nested, Some(path.ok_or(HoldError::NoNestedNamespace)?)))
        }
    }
}

async fn start(
    engine: Engine,
    name: &str,
    description: Value,
    place: Place,
    preparation: Option<Preparation>,
    membership: &Membership,
) -> Result<StartedContainer, EngineError> {
    let id = leftovers::create(&engine, name, &description).await?;
    let output = Output::attach(engine, &id).await?;
    let status = tokio::spawn(running::status(engine, id.clone()));
    let started = async {
        membership.connect(&engine, &id).await?;
        if let Some(preparation) = preparation {
            preparation.arrange(&engine, &id).await?;
        }
        ask(&engine, "starting the container", Method::POST, &format!("/containers/{id}/start"), None).await
    };
    let started = started.await;
    if let Err(EngineError::Refused { .. }) = started {
        running::remove_ended(&engine, &id).await;
    }
    started?;
    if engine.kind == Kind::Podman {
        bridges::keep_addresses();
    }
    Ok(StartedContainer { engine, id, description, output, status, place })
}

/// Redirects the UDP flows of earlier containers to the ports of this description, in the background.
fn forget_udp_flows(description: &Value) {
    let ports = udp_flows::published(description);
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
