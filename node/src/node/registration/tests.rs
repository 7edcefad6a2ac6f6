//! Tests of the agent's registration.

use std::sync::Mutex;

use futures::future::BoxFuture;
use muster_core::state::apply::Reply;
use tokio::time::Instant;

use super::*;

/// Records the time of each submission.
#[derive(Clone)]
struct Clerk {
    asked: Arc<Mutex<Vec<Instant>>>,
    is_there: bool,
}

impl Submit for Clerk {
    fn submit(&self, _: Command) -> BoxFuture<'_, Result<Reply, SubmitError>> {
        self.asked.lock().unwrap().push(Instant::now());
        let answer =
            if self.is_there { Ok(Reply::default()) } else { Err(SubmitError::Unavailable("no".into())) };
        Box::pin(std::future::ready(answer))
    }
}

/// The number of submissions in ten minutes by a node whose state never advances.
async fn said_in_ten_minutes(is_there: bool) -> usize {
    let me = NodeId(1);
    let state = muster_fixtures::founded(Timestamp(0), NodeDescription::default());
    let (_keep, states) = watch::channel(Arc::new(state));
    let clerk = Clerk { asked: Arc::default(), is_there };
    let moved = NodeDescription { addresses: vec!["10.0.0.9:1".into()], ..NodeDescription::default() };
    let wanted = |state: &State| {
        let is_known = state.nodes[&me].description == moved;
        (!is_known).then(|| Command::DescribeNode { node: me, description: moved.clone() })
    };
    let telling = tell(wanted, states, clerk.clone(), CancellationToken::new());
    assert!(tokio::time::timeout(Duration::from_secs(600), telling).await.is_err(), "it never gives up");
    clerk.asked.lock().unwrap().len()
}

#[tokio::test(start_paused = true)]
async fn what_was_answered_is_repeated_ever_more_seldom() {
    let times = said_in_ten_minutes(true).await;
    assert!((10..25).contains(&times), "{times}");
}

#[tokio::test(start_paused = true)]
async fn whom_nobody_answers_is_heard_as_soon_as_somebody_does() {
    let times = said_in_ten_minutes(false).await;
    assert!(times > 5000, "{times}");
}

#[test]
fn service_addresses_are_registered_once_all_agents_store_them() {
    let mut state = muster_fixtures::founded(Timestamp(0), NodeDescription::default());
    let node = NodeId(1);
    let service_addresses = vec!["10.1.0.1".parse().unwrap()];
    let description = NodeDescription { service_addresses, ..state.nodes[&node].description.clone() };
    state.features = features::LEVEL_11_CONDITIONS;
    assert_eq!(news(&state, node, &description), None);
    state.features = features::LEVEL_12_ENDPOINTS;
    assert_eq!(news(&state, node, &description), Some(Command::DescribeNode { node, description }));
}
