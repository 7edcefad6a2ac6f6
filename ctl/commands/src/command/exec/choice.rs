//! Chooses the instance for a `service exec` that names none.

use muster_proto::v1 as pb;

use crate::command::Run;
use crate::failure::Failure;
use crate::wait::service::Instance;

/// The code with which an agent refuses a call that names none of several instances.
pub(super) const WHICH_INSTANCE: &str = "MU2006";

/// Returns the index of a healthy instance, and names it on stderr. Otherwise it returns `refusal`, with the cause.
pub(super) async fn choose(run: &mut Run, name: &str, mut refusal: Failure) -> Result<u64, Failure> {
    let status = run.status().await?;
    let Some(service) = status.services.iter().find(|service| service.name == name) else {
        return Err(refusal);
    };
    // A standby is no substitute for the primary.
    let is_promotable = service.replication.is_some();
    if !is_promotable
        && let Some(instance) = best(service, &status.nodes)
        && let Some(index) = Instance::parse(&instance.id)?.index
    {
        let version = if instance.outdated { ", which runs a previous version" } else { "" };
        run.out.note(&format!("using {} on {}{version}", instance.id, instance.node));
        return Ok(index);
    }
    if let Failure::Remote { message, .. } = &mut refusal {
        let missing = if is_promotable { "primary" } else { "healthy instance" };
        *message = format!("service {name} has no {missing}: specify one of its instances");
    }
    Err(refusal)
}

/// Prefers a responsive node, then the current version, and then an instance that has been healthy for a while.
fn best<'a>(service: &'a pb::ServiceStatus, nodes: &[pb::NodeStatus]) -> Option<&'a pb::InstanceStatus> {
    let is_responsive = |name: &str| {
        nodes.iter().any(|node| node.name == name && node.state == "alive" && node.agent != "down")
    };
    // An index denotes the newest placement of its slot.
    let healthy = service.instances.iter().filter(|it| it.state == "running" && !it.superseded);
    healthy.min_by_key(|it| {
        (!is_responsive(&it.node), it.unwanted, it.outdated, it.settling || it.below_min_healthy)
    })
}
