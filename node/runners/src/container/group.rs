//! The engine objects that the containers of an instance use together: its networks, or the holder of its shared network.
//!
//! The first container that starts creates them. Each runner keeps a shared lock while it runs, so they can be removed as soon as
//! no runner has that lock: by the agent when the instance is gone, or else by the next container that starts (decision 41).

mod holder;
mod locks;
mod networks;

use std::collections::BTreeSet;
use std::time::Duration;

use hyper::Method;
use muster_core::spec::driver::container::Engine as Wanted;
use serde_json::{Value, json};

use super::order::{GROUP_LABEL, Group, Order};
use super::{HoldError, RETRY_PAUSE, ask, failed, leftovers};
use crate::engine::{Engine, EngineError, Kind, escaped};
use crate::task_clock;
use locks::{Setup, User};
use networks::Endpoint;

/// How long a refused removal is retried. The engine may be removing a container already.
const REMOVAL_PATIENCE: Duration = Duration::from_secs(3);

/// A container's use of its instance's networks. They exist at least until this is dropped.
#[derive(Default)]
pub(super) struct Membership {
    _user: Option<User>,
    /// The networks to connect to between the creation and the start: Podman and older versions of Docker accept only one at
    /// the creation.
    further: Vec<Endpoint>,
    /// The ID of the container whose network namespace it uses.
    pub holder: Option<String>,
}

impl Membership {
    /// Connects a new container to all its networks but the first.
    pub async fn connect(&self, engine: &Engine, id: &str) -> Result<(), EngineError> {
        for Endpoint { network, settings } in &self.further {
            let path = format!("/networks/{network}/connect");
            let body = json!({ "Container": id, "EndpointConfig": settings });
            // Podman's response is not JSON.
            leftovers::command(engine, "connecting the container to a network", &path, Some(&body)).await?;
        }
        Ok(())
    }
}

/// Creates the missing networks of the container's instance, and adds them to its description.
pub(super) async fn join(engine: &Engine, order: &mut Order) -> Result<Membership, HoldError> {
    locks::wait_for_removals().await;
    let Some(Group { instance, holder, networks }) = order.group.take() else {
        // An abandoned holder may have a port that this container needs.
        remove_abandoned(engine, locks::known(engine.kind)).await;
        return Ok(Membership::default());
    };
    let setup =
        Setup::acquire(engine.kind, &instance).await.map_err(failed("lock the networks of its instance"))?;
    if setup.is_unused().map_err(failed("lock the networks of its instance"))? {
        // They may stem from another version of the service, or from before a reboot.
        let mut existing = instances(engine).await?;
        if existing.remove(&instance)
            && let Err(error) = remove(engine, &instance).await
        {
            eprintln!("muster: an earlier network can't be removed and is used again: {error}");
        }
        remove_abandoned(engine, existing).await;
    }
    let user = setup.enter().map_err(failed("lock the networks of its instance"))?;
    let container = &mut order.container;
    container["Labels"][GROUP_LABEL] = json!(instance);
    let holder = match holder {
        Some(holder) => Some(holder::provide(engine, &instance, holder).await?),
        None => None,
    };
    if let Some(id) = &holder {
        container["HostConfig"]["NetworkMode"] = json!(format!("container:{id}"));
    }
    let mut further = networks::provide(engine, &instance, &networks, container).await?;
    if engine.accepts_several_networks() {
        // Docker 28 replaces the MAC address of a network that is connected later with a random one.
        for Endpoint { network, settings } in further.drain(..) {
            container["NetworkingConfig"]["EndpointsConfig"][&network] = settings;
        }
    }
    Ok(Membership { _user: Some(user), further, holder })
}

/// The instances that have had networks on this host since the boot, unless those were removed.
#[must_use]
pub fn known_instances() -> BTreeSet<String> {
    [Kind::Podman, Kind::Docker].into_iter().flat_map(locks::known).collect()
}

/// Removes the networks of an instance unless one of its containers uses them. An instance without networks costs no call to an
/// engine.
///
/// # Errors
/// If the engine does not respond, or refuses the removal.
pub async fn release(instance: &str) -> Result<(), HoldError> {
    for (kind, wanted) in [(Kind::Podman, Wanted::Podman), (Kind::Docker, Wanted::Docker)] {
        if !locks::is_known(kind, instance) {
            continue;
        }
        let engine = match Engine::find(wanted).await {
            // Podman may listen only on Docker's socket.
            Err(EngineError::Absent) => Engine::find(Wanted::Docker).await?,
            found => found?,
        };
        if engine.kind != kind {
            return Err(EngineError::Absent.into());
        }
        let _announced = locks::announce_removal();
        let setup = Setup::acquire(kind, instance).await.map_err(failed("lock its networks"))?;
        remove_if_unused(&engine, instance, &setup).await?;
    }
    Ok(())
}

async fn remove_if_unused(engine: &Engine, instance: &str, setup: &Setup) -> Result<(), HoldError> {
    if setup.is_unused().map_err(failed("lock the networks of its instance"))? {
        remove(engine, instance).await?;
        setup.forget().map_err(failed("remove the lock of its networks"))?;
    }
    Ok(())
}

async fn remove_abandoned(engine: &Engine, instances: BTreeSet<String>) {
    for instance in instances {
        if let Ok(Some(setup)) = Setup::try_acquire(engine.kind, &instance)
            && let Err(error) = remove_if_unused(engine, &instance, &setup).await
        {
            eprintln!("muster: cannot remove the unused networks of {instance}: {error}");
            // Later starts that have no networks must not wait for it again.
            let _kept = setup.forget();
        }
    }
}

/// The instances that have a network or a holder in this engine.
async fn instances(engine: &Engine) -> Result<BTreeSet<String>, EngineError> {
    let containers = match containers(engine, GROUP_LABEL).await {
        Err(EngineError::Refused { .. }) => Vec::new(),
        listed => listed?,
    };
    let networks = networks(engine, GROUP_LABEL).await?;
    let instance = |object: &Value| object["Labels"][GROUP_LABEL].as_str().map(str::to_owned);
    Ok(containers.iter().chain(&networks).filter_map(instance).collect())
}

/// The containers that match a label filter. Podman refuses the whole list while one container is half removed.
async fn containers(engine: &Engine, label: &str) -> Result<Vec<Value>, EngineError> {
    leftovers::list(engine, &json!({ "label": [label] }), true).await
}

/// The networks that match a label filter.
async fn networks(engine: &Engine, label: &str) -> Result<Vec<Value>, EngineError> {
    let path = format!("/networks?filters={}", escaped(&json!({ "label": [label] }).to_string()));
    let networks = ask(engine, "listing networks", Method::GET, &path, None).await?;
    Ok(networks.as_array().cloned().unwrap_or_default())
}

/// Removes the containers, the holder and the networks of an instance that has no running task.
async fn remove(engine: &Engine, instance: &str) -> Result<(), EngineError> {
    let begin = task_clock::now();
    let label = format!("{GROUP_LABEL}={instance}");
    loop {
        let mut refusal = None;
        let mut note = |outcome| match outcome {
            Err(error @ EngineError::Refused { .. }) => {
                refusal = Some(error);
                Ok(())
            }
            other => other,
        };
        let mut listed = Vec::new();
        note(containers(engine, &label).await.map(|all| listed = all))?;
        for id in listed.iter().filter_map(|container| container["Id"].as_str()) {
            note(leftovers::remove(engine, id).await)?;
        }
        for name in networks(engine, &label).await?.iter().filter_map(|network| network["Name"].as_str()) {
            note(networks::remove(engine, name).await)?;
        }
        match refusal {
            None => return Ok(()),
            Some(refusal) if begin.elapsed() >= REMOVAL_PATIENCE => return Err(refusal),
            Some(_) => task_clock::sleep(RETRY_PAUSE).await,
        }
    }
}
