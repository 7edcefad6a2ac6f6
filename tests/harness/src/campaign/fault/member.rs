//! A host leaves the cluster gracefully and rejoins as a new node, sometimes as a worker.

use std::time::Duration;

use super::{Cost, Fault, InjectedFault, span_ms};
use crate::campaign::Scene;
use crate::{Cluster, HarnessError};
use muster_sim::rng::Rng;

/// The lifetime of the join token.
const TOKEN_TTL: Duration = Duration::from_secs(120);
/// The timeout of a graceful leave, in seconds.
const LEAVE_TIMEOUT_S: &str = "20";

pub struct LeftAndJoined;

impl Fault for LeftAndJoined {
    fn name(&self) -> &'static str {
        "host left and joined anew"
    }

    fn is_alone(&self) -> bool {
        true
    }

    fn inject(&self, scene: &mut Scene, rng: &mut Rng) -> Result<InjectedFault, HarnessError> {
        let host = scene.victim(rng)?;
        let description = format!("{} leaves", scene.describe(&host));
        let status = scene.cluster.api().status()?;
        // Three of the other hosts must be able to vote, so at most one host may be a worker.
        let has_worker = status.nodes.iter().any(|node| node.name != host && node.wanted_role == "worker");
        let role = if !has_worker && rng.percent(40) { "worker" } else { "auto" };
        scene.cluster.host(&host)?.muster("leave", &["--timeout", LEAVE_TIMEOUT_S])?.success()?;
        let cost = Cost::moved_from(&host).with_recovery(Duration::from_secs(3));
        let heal = Box::new(move |cluster: &mut Cluster| rejoin(cluster, &host, role));
        Ok(InjectedFault {
            description: format!("{description}, and will be {role}"),
            lasts: span_ms(rng, 500, 3_000),
            cost,
            heal,
        })
    }
}

fn rejoin(cluster: &mut Cluster, host: &str, role: &str) -> Result<(), HarnessError> {
    cluster.host(host)?.crash()?;
    let token = cluster.api().create_token(TOKEN_TTL, 1)?;
    let others = cluster.others(&[host]);
    let through = cluster.host(&others[0])?.endpoint();
    let host = cluster.host(host)?;
    host.forget()?;
    host.configure(role)?;
    host.join(&token, &through)?;
    host.start()
}
