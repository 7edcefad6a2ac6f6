//! Checks every replica during the run, and the recovered cluster at the end.

use std::collections::BTreeSet;
use std::time::Duration;

use muster_core::spec::Mode;
use muster_core::state::State;
use muster_core::state::slot::InstanceState;
use muster_proto::v1;
use muster_proto::v1::follow_item::Item;
use muster_proto::v1::node_link_client::NodeLinkClient;
use muster_sim::rng::Rng;
use muster_wire::StateReader;
use prost::Message;

use super::{Agents, Agreement, Setting, now_ns, within};

/// The interval between two checks.
const LOOK_EVERY: Duration = Duration::from_millis(500);
/// The shorter interval after the faults, when a time limit has to be met.
const LOOK_OFTEN: Duration = Duration::from_millis(100);

/// Checks replicas until the run is over.
pub(super) async fn run(setting: Setting, agents: Agents, mut rng: Rng) {
    loop {
        let peace = Agreement::is(&setting.agreement.peace);
        let all: Vec<usize> = (0..agents.0.len()).collect();
        let chosen = if peace { all } else { rng.pick(&all).into_iter().collect() };
        let mut revisions = BTreeSet::new();
        let mut states = Vec::new();
        for index in &chosen {
            let Some((state, sum)) = read_state(&setting.cluster, &agents, *index).await else { continue };
            setting.checker.replica(now_ns(), &setting.names[*index], &state, sum);
            revisions.insert(state.revision);
            states.push(state);
        }
        if peace && states.len() == agents.0.len() {
            if let Some(what) = states.iter().find_map(missing_service) {
                tracing::debug!(what, "not yet");
            } else {
                Agreement::set(&setting.agreement.placed);
            }
            if Agreement::is(&setting.agreement.end) && revisions.len() == 1 {
                Agreement::set(&setting.agreement.equal);
            }
        }
        tokio::time::sleep(if peace { LOOK_OFTEN } else { LOOK_EVERY }).await;
    }
}

/// The state of one node as it streams it to followers, and a checksum of its records.
pub(crate) async fn read_state(cluster: &[u8], agents: &Agents, index: usize) -> Option<(State, u64)> {
    let sender = v1::Sender { cluster_id: cluster.to_vec().into(), incarnation: 1, node: 1 };
    let mut link = NodeLinkClient::new(agents.channel(index)).max_decoding_message_size(8 << 20);
    let following = async {
        let request = v1::FollowRequest { sender: Some(sender), after_revision: 0 };
        let mut items = link.follow(request).await?.into_inner();
        let mut reader = StateReader::new();
        let mut sum = 0xCBF2_9CE4_8422_2325_u64;
        while let Some(item) = items.message().await? {
            match item.item {
                Some(Item::Record(record)) => {
                    for byte in record.encode_to_vec() {
                        sum = (sum ^ u64::from(byte)).wrapping_mul(0x0000_0100_0000_01B3);
                    }
                    reader.push(record).map_err(|e| tonic::Status::internal(e.to_string()))?;
                }
                Some(Item::SnapshotEnd(_)) => {
                    let state = reader.finish().map_err(|e| tonic::Status::internal(e.to_string()))?;
                    return Ok((state, sum));
                }
                Some(Item::Entry(_) | Item::Alive(_)) | None => {}
            }
        }
        Err(tonic::Status::unavailable("the stream ended"))
    };
    within(following).await.ok()
}

/// Invariant 7: describes the first missing session, or the first service that is not fully running.
fn missing_service(state: &State) -> Option<String> {
    if state.sessions.len() != state.nodes.len() {
        return Some(format!("{} of {} nodes have a session", state.sessions.len(), state.nodes.len()));
    }
    for (name, service) in &state.services {
        let wanted = match service.spec.mode {
            Mode::Exclusive => 1,
            Mode::Job => usize::from(service.wants_run()),
            Mode::Replicated { count } => usize::try_from(count).unwrap_or(usize::MAX),
            Mode::Everywhere => state.nodes.len(),
            Mode::Promotable(_) => state.replica_sets.get(name).map_or(0, |set| set.members.len()),
        };
        let slots = state.slots.iter().filter(|(id, _)| id.service == *name);
        let running = slots
            .filter(|(_, slot)| slot.current().is_some_and(|p| p.observed.state == InstanceState::Running))
            .count();
        if running != wanted {
            return Some(format!("{name}: {running} of {wanted} run"));
        }
    }
    None
}
