//! Sends the [`ClientList`] of each virtual IP of this host to the hosts that may take the address over.

use std::net::IpAddr;
use std::time::Duration;

use futures::future::{join, join_all, pending};
use muster_api::handles::Handles;
use muster_base::blocking;
use muster_cluster::peers::sender;
use muster_core::id::{NodeId, ServiceName};
use muster_core::state::State;
use muster_proto::v1;
use muster_runners::vip::client_list::{ClientList, REFRESH_INTERVAL};
use tokio::sync::watch;
use tokio::time::{sleep, timeout};

/// The pause between two listings. A connection that is younger at a crash may be unknown.
const PAUSE: Duration = Duration::from_millis(250);
/// The further pause for each connection, which limits the traffic to each host to 200 kB a second.
const PAUSE_PER_CONNECTION: Duration = Duration::from_micros(100);

/// A virtual IP of this host.
#[derive(Debug, PartialEq, Eq)]
struct Held {
    service: ServiceName,
    address: IpAddr,
    successors: Vec<NodeId>,
}

pub(super) async fn run(handles: Handles) {
    if !handles.agent.has_processes() {
        return;
    }

    let mut states = handles.published.structural_changes.clone();
    loop {
        let current = held_by(&states.borrow_and_update(), handles.me);
        let sharing = join(join_all(current.iter().map(|held| share(&handles, held))), pending::<()>());
        tokio::pin!(sharing);
        loop {
            tokio::select! {
                _ = &mut sharing => {}
                changed = states.changed() => if changed.is_err() { return },
            }
            // Many changes in succession are examined together.
            let _is_endless = timeout(PAUSE, &mut sharing).await;
            let state = states.borrow_and_update().clone();
            if held_by(&state, handles.me) != current {
                break;
            }
        }
    }
}

fn held_by(state: &State, me: NodeId) -> Vec<Held> {
    let mut all = Vec::new();

    for (name, _) in state.services.iter().filter(|(_, service)| service.spec.vips().next().is_some()) {
        for address in state.vips_held_by(me, name) {
            all.push(Held { service: name.clone(), address, successors: state.vip_successors(me, name) });
        }
    }
    all.retain(|held| !held.successors.is_empty());
    all
}

/// Each host has a loop of its own, so one that hangs delays no other.
async fn share(handles: &Handles, held: &Held) {
    let lists = watch::Sender::new(None);
    let senders = held.successors.iter().map(|node| send_changes(handles, held, *node, lists.subscribe()));
    join(list_repeatedly(held.address, &lists), join_all(senders)).await;
}

async fn list_repeatedly(address: IpAddr, lists: &watch::Sender<Option<ClientList>>) {
    loop {
        let mut pause = PAUSE;
        match blocking::run(move || ClientList::of(address)).await {
            Ok(Ok(list)) => {
                pause += PAUSE_PER_CONNECTION * u32::try_from(list.count()).unwrap_or(u32::MAX);
                // Until a client has connected here, the others keep the list of the previous holder, in case this start fails.
                if list.count() > 0 || lists.borrow().is_some() {
                    lists.send_if_modified(|old| old.replace(list.clone()) != Some(list));
                }
            }
            Ok(Err(error)) => {
                tracing::warn!(%address, "cannot list the connections, so a crash would not end them: {error}");
                return;
            }
            Err(_) => return,
        }
        sleep(pause).await;
    }
}

async fn send_changes(
    handles: &Handles,
    held: &Held,
    node: NodeId,
    mut lists: watch::Receiver<Option<ClientList>>,
) {
    loop {
        let list = lists.borrow_and_update().clone();
        let pause = match list {
            Some(list) if !send(handles, held, node, &list).await => PAUSE,
            _ => REFRESH_INTERVAL,
        };
        let _is_unchanged = timeout(pause, lists.changed()).await;
    }
}

/// Returns whether the node has accepted the list.
async fn send(handles: &Handles, held: &Held, node: NodeId, list: &ClientList) -> bool {
    let Ok(mut link) = handles.peers.link(node) else { return false };
    let request = v1::StoreClientListRequest {
        sender: Some(sender(&handles.published.state.borrow(), handles.me)),
        service: held.service.to_string(),
        address: held.address.to_string(),
        connections: list.as_bytes().to_vec().into(),
    };
    let reply = timeout(handles.peers.call_timeout(), link.store_client_list(request)).await;
    if !matches!(&reply, Ok(Ok(_))) {
        tracing::debug!(%node, address = %held.address, "a node has not stored the client list: {reply:?}");
    }
    if matches!(&reply, Ok(Err(status)) if status.code() == tonic::Code::Unavailable) {
        handles.peers.failed(node);
    }
    matches!(reply, Ok(Ok(_)))
}
