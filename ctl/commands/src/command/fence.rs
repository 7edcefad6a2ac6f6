//! `fence add`, `fence list`, `fence remove` and `fence history`.

mod node;
mod removal;

use std::collections::BTreeMap;

use muster_proto::v1 as pb;
use muster_view::fence::{FenceHistory, FenceList};

pub use self::node::{fence_node, unfence_node};
pub use self::removal::release_for_removal;
use super::{Run, find_node, listed};
use crate::cli::fence::{AddDeviceArgs, FenceVerb};
use crate::exit::Exit;
use crate::failure::Failure;
use crate::time_format;

/// Runs a subcommand of `fence`.
///
/// # Errors
/// As for any call.
pub async fn fence(run: &mut Run, verb: FenceVerb) -> Result<Exit, Failure> {
    let request = pb::GetFencingRequest { stale: run.stale };
    match verb {
        FenceVerb::Add(args) => add(run, args).await?,
        FenceVerb::List => {
            let list = FenceList::from(run.client.get_fencing(request).await?);
            run.out.show(&list)?;
        }
        FenceVerb::Remove { name } => remove(run, name).await?,
        FenceVerb::History { node } => {
            let mut history = FenceHistory::from(run.client.get_fencing(request).await?);
            if let Some(node) = node {
                history.fences.retain(|fence| fence.node == node);
                // A removed node keeps its history, so the name is checked only if there is none.
                if history.fences.is_empty() {
                    find_node(&run.status().await?, &node)?;
                }
            }
            run.out.show(&history)?;
        }
    }
    Ok(Exit::Done)
}

async fn add(run: &mut Run, args: AddDeviceArgs) -> Result<(), Failure> {
    let with_plug = |text: &String| if text.contains('=') { text.clone() } else { format!("{text}=") };
    let config = pb::FenceDeviceConfig {
        name: args.name.clone(),
        agent: args.agent,
        storage: args.storage,
        parameters: pairs("--param", &args.parameters)?,
        secrets: pairs("--secret", &args.secrets)?,
        plugs: pairs("--node", &args.nodes.iter().map(with_plug).collect::<Vec<_>>())?,
        timeout_ms: time_format::as_ms(args.action_timeout),
    };
    let tested = tested_nodes(run, &args.name, Some(&config)).await?;
    if !tested.is_empty() {
        run.confirm(format!("changing fence device {} voids its tests for {}", args.name, listed(&tested)))?;
    }
    let request = pb::PutFenceDeviceRequest { config: Some(config), ..Default::default() };
    let reply = run.client.put_fence_device(request).await?;
    run.acted(reply, &args.name, "")
}

async fn remove(run: &mut Run, name: String) -> Result<(), Failure> {
    let tested = tested_nodes(run, &name, None).await?;
    if !tested.is_empty() {
        run.confirm(format!("fence device {name} will be removed with its tests for {}", listed(&tested)))?;
    }
    let request = pb::RemoveFenceDeviceRequest { name: name.clone(), ..Default::default() };
    let reply = run.client.remove_fence_device(request).await?;
    run.acted(reply, &name, "")
}

/// Returns the nodes for which a device has passed a test, unless `replacement` equals its configuration.
async fn tested_nodes(
    run: &mut Run,
    name: &str,
    replacement: Option<&pb::FenceDeviceConfig>,
) -> Result<Vec<String>, Failure> {
    let fencing = run.client.get_fencing(pb::GetFencingRequest::default()).await?;
    let is_affected = |config: &pb::FenceDeviceConfig| config.name == name && Some(config) != replacement;
    let device = fencing.devices.into_iter().find(|device| device.config.as_ref().is_some_and(is_affected));
    Ok(device.map(|device| device.tested).unwrap_or_default())
}

/// Parses the `KEY=VALUE` arguments of a flag. Errors do not repeat a value, which may be a password.
fn pairs(flag: &str, arguments: &[String]) -> Result<BTreeMap<String, String>, Failure> {
    let mut pairs = BTreeMap::new();
    for argument in arguments {
        let pair = argument.split_once('=').filter(|(key, _)| !key.is_empty());
        let (key, value) = pair.ok_or_else(|| Failure::Usage(format!("{flag} takes the form KEY=VALUE")))?;
        if pairs.insert(key.to_owned(), value.to_owned()).is_some() {
            return Err(Failure::Usage(format!("{flag} {key} is given more than once")));
        }
    }
    Ok(pairs)
}
