//! The commands that wait for the feature level of this release.

use muster_base::submit::Submit;
use muster_core::command::Command;
use muster_core::id::NodeId;
use muster_core::problem::kind;
use muster_core::state::features;
use muster_core::time::Timing;
use muster_proto::v1;
use muster_test_support::PATIENCE;

use crate::solo::{Solo, exec_service, meta};

/// Registers this release, and activates its level.
async fn raise(solo: &Solo) {
    let node = NodeId(1);
    let mut description = solo.state().nodes[&node].description.clone();
    description.features = (features::LOWEST, features::HIGHEST);
    solo.write(Command::DescribeNode { node, description }).await;
    solo.write_as_older_agent(Command::RaiseFeatures { to: features::HIGHEST }).await;
}

async fn reports_pending_upgrade(solo: &Solo) -> bool {
    let status = solo.cluster().get_status(v1::GetStatusRequest::default()).await.unwrap().into_inner();
    status.problems.iter().any(|problem| problem.kind == kind::UPGRADE_PENDING)
}

/// Applies a service, and returns the code of a refusal.
async fn apply(solo: &Solo, service: v1::ServiceSpec) -> Result<(), String> {
    let request = v1::ApplyRequest { services: vec![service], ..Default::default() };
    solo.cluster().apply(request).await.map(drop).map_err(|status| meta(&status, "muster-code"))
}

#[tokio::test]
async fn only_new_keys_wait_for_the_end_of_an_upgrade() {
    let solo = Solo::start_at(features::PREVIOUS).await;
    assert!(!reports_pending_upgrade(&solo).await);
    let mut spec = muster_fixtures::service("db");
    assert_eq!(apply(&solo, muster_wire::spec_to_proto(&spec)).await, Ok(()));

    spec.tasks[0].driver.as_exec_mut().unwrap().state_directory = Some("db".to_owned());
    spec.placement.portable_data = ["db".to_owned()].into();
    assert_eq!(apply(&solo, muster_wire::spec_to_proto(&spec)).await, Err("MU1035".to_owned()));
    assert_eq!(solo.handles.raft.status().snapshot, None, "neither a creation nor a change is a raise");

    raise(&solo).await;
    assert_eq!(apply(&solo, muster_wire::spec_to_proto(&spec)).await, Ok(()));
    solo.stop().await;
}

#[tokio::test]
async fn an_older_state_takes_only_registrations_until_it_is_raised_and_then_gets_a_snapshot() {
    let solo = Solo::start_at(features::PREVIOUS - 1).await;
    assert_eq!(apply(&solo, exec_service("db", &[])).await, Err("MU1035".to_owned()));

    assert!(reports_pending_upgrade(&solo).await);

    let (early, ()) =
        tokio::join!(biased; solo.handles.proposer.submit(Command::SetTiming(Timing::WAN)), raise(&solo));
    let raised = solo.state().modified_revision.all;
    assert!(early.unwrap().revision > raised, "a command of the agent has preceded the raise");
    assert_eq!(apply(&solo, exec_service("db", &[])).await, Ok(()));

    assert!(!reports_pending_upgrade(&solo).await);

    let snapshot = async {
        while solo.handles.raft.status().snapshot.is_none_or(|snapshot| snapshot.index < raised.0) {
            tokio::time::sleep(std::time::Duration::from_millis(10)).await;
        }
    };
    tokio::time::timeout(PATIENCE, snapshot).await.unwrap();
    solo.stop().await;
}
