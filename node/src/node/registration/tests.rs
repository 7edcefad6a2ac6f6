//! Tests of the agent's registration.

use std::sync::Mutex;

use futures::future::BoxFuture;
use muster_core::state::apply::Reply;
use tokio::time::Instant;

use super::*;

/// Records the time of each submission.
#[derive(Clone)]
struct RecordingSubmitter {
    asked: Arc<Mutex<Vec<Instant>>>,
    is_available: bool,
}

impl Submit for RecordingSubmitter {
    fn submit(&self, _: Command) -> BoxFuture<'_, Result<Reply, SubmitError>> {
        self.asked.lock().unwrap().push(Instant::now());
        let answer =
            if self.is_available { Ok(Reply::default()) } else { Err(SubmitError::Unavailable("no".into())) };
        Box::pin(std::future::ready(answer))
    }
}

/// The number of submissions in ten minutes by a node whose state never advances.
async fn submissions_in_ten_minutes(is_available: bool) -> usize {
    let me = NodeId(1);
    let state = muster_fixtures::founded(Timestamp(0), NodeDescription::default());
    let (_keep, states) = watch::channel(Arc::new(state));
    let submitter = RecordingSubmitter { asked: Arc::default(), is_available };
    let moved = NodeDescription { addresses: vec!["10.0.0.9:1".into()], ..NodeDescription::default() };
    let wanted = |state: &State| {
        let is_known = state.nodes[&me].description == moved;
        (!is_known).then(|| Command::DescribeNode { node: me, description: moved.clone() })
    };
    let submitting = submit_until_applied(wanted, states, submitter.clone(), CancellationToken::new());
    assert!(tokio::time::timeout(Duration::from_secs(600), submitting).await.is_err(), "it never gives up");
    submitter.asked.lock().unwrap().len()
}

#[tokio::test(start_paused = true)]
async fn answered_registration_is_repeated_with_backoff() {
    let times = submissions_in_ten_minutes(true).await;
    assert!((10..25).contains(&times), "{times}");
}

#[tokio::test(start_paused = true)]
async fn unanswered_registration_is_retried_without_backoff() {
    let times = submissions_in_ten_minutes(false).await;
    assert!(times > 5000, "{times}");
}
