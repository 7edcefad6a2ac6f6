//! Tests of how leadership is confirmed for a read.

use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use muster_core::time::Timing;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::tcp::{OwnedReadHalf, OwnedWriteHalf};
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::RwLock;

use crate::toy::{Node, Setup, form_cluster, read_barrier, until};
use crate::{command, directories};

/// Traffic is blocked while this is locked for writing.
type Valve = Arc<RwLock<()>>;

/// Returns an address that forwards to `to`, through a valve in each direction.
async fn relay(to: SocketAddr, there: Valve, back: Valve) -> String {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let address = listener.local_addr().unwrap().to_string();
    tokio::spawn(async move {
        while let (Ok((near, _)), Ok(far)) = (listener.accept().await, TcpStream::connect(to).await) {
            let [near, far] = [near, far].map(|stream| {
                stream.set_nodelay(true).unwrap();
                stream.into_split()
            });
            tokio::spawn(pass(near.0, far.1, Arc::clone(&there)));
            tokio::spawn(pass(far.0, near.1, Arc::clone(&back)));
        }
    });
    address
}

async fn pass(mut from: OwnedReadHalf, mut to: OwnedWriteHalf, valve: Valve) -> std::io::Result<()> {
    let mut bytes = vec![0; 1 << 16];
    while let count @ 1.. = from.read(&mut bytes).await? {
        let _open = valve.read().await;
        to.write_all(&bytes[..count]).await?;
    }
    Ok(())
}

/// The followers may have elected another leader since they responded.
#[tokio::test]
async fn responses_to_earlier_appends_do_not_confirm_a_read() {
    // On a slow machine this time covers less, but that does not fail the test.
    const MOMENT: Duration = Duration::from_millis(10);
    // The read fails when the leader gives up on its followers, so the timeouts are long but can be reached.
    let setup = || Setup { timing: Timing::WAN, ..Setup::default() };
    let directories = directories();
    let (there, backs) = (Valve::default(), [Valve::default(), Valve::default()]);
    let (mut nodes, mut relays) = (Vec::new(), Vec::new());
    for (id, back) in (2..).zip(&backs) {
        let node = Node::start_with(id, directories[id as usize - 1].path(), setup()).await.unwrap();
        relays.push(relay(node.address, Arc::clone(&there), Arc::clone(back)).await);
        nodes.push(node);
    }
    let locate = Arc::new(move |id: u64| vec![relays[id as usize % 2].clone()]);
    nodes.insert(0, Node::start_with(1, directories[0].path(), Setup { locate, ..setup() }).await.unwrap());
    form_cluster(&nodes).await;
    let raft = &nodes[0].raft;
    until("all have caught up", || {
        nodes.iter().all(|node| node.raft.status().applied == raft.status().applied)
    })
    .await;
    read_barrier(&nodes[0]).await;

    let held_answers = [backs[0].write().await, backs[1].write().await];
    tokio::time::timeout(MOMENT, raft.propose(command(1))).await.unwrap_err();
    let _cut_off = there.write().await;
    let arriving = async {
        for answer in held_answers {
            tokio::time::sleep(MOMENT).await;
            drop(answer);
        }
    };
    let (read, ()) = tokio::join!(raft.read_barrier(), arriving);
    assert!(read.is_err(), "nobody has heard of the leader since the read began");
}
