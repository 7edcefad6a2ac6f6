//! An operator that drains nodes, moves, restarts and scales services, and transfers leadership.

use std::time::Duration;

use muster_proto::v1;
use muster_proto::v1::act_on_node_request::Act as NodeAct;
use muster_proto::v1::act_on_service_request::Act;
use muster_sim::rng::Rng;

use super::{Agents, Agreement, Setting, timed, within};

const ALONE: [&str; 3] = ["alone-0", "alone-1", "alone-2"];

/// Acts until the faults are over, then returns every node to service.
pub(super) async fn run(setting: Setting, agents: Agents, mut rng: Rng) {
    while !Agreement::is(&setting.agreement.peace) {
        act(&setting, &agents, &mut rng).await;
        tokio::time::sleep(Duration::from_millis(rng.between(200, 3_000))).await;
    }
    for name in &setting.names {
        for act in [NodeAct::Undrain(true), NodeAct::Cordon(false), NodeAct::Maintenance(false)] {
            while !on_node(&agents, &mut rng, name, act.clone()).await {
                tokio::time::sleep(Duration::from_millis(50)).await;
            }
        }
    }
}

async fn act(setting: &Setting, agents: &Agents, rng: &mut Rng) {
    let node = setting.names[usize::try_from(rng.below(setting.names.len() as u64)).unwrap_or(0)].clone();
    let service = rng.pick(&ALONE).unwrap_or("alone-0").to_owned();
    match rng.below(9) {
        0 | 1 => {
            let request =
                v1::MoveRequest { service, to: node, failover: rng.percent(30), ..Default::default() };
            log_outcome("move", within(agents.any(rng).r#move(timed(request))).await);
        }
        // A drained voter hands its vote to another node, if one is available.
        2 | 3 => {
            let drained = node.clone();
            let request = v1::DrainRequest { node, max_parallel: 1, ..Default::default() };
            if log_outcome("drain", within(agents.any(rng).drain(timed(request))).await) {
                tokio::time::sleep(Duration::from_millis(rng.between(500, 4_000))).await;
                on_node(agents, rng, &drained, NodeAct::Undrain(true)).await;
            }
        }
        4 => {
            on_node(agents, rng, &node, NodeAct::Undrain(true)).await;
        }
        5 => {
            let cordon = rng.percent(40);
            on_node(agents, rng, &node, NodeAct::Cordon(cordon)).await;
        }
        6 => {
            let act = Some(Act::Restart(true));
            let request = v1::ActOnServiceRequest { service, act, ..Default::default() };
            log_outcome("restart", within(agents.any(rng).act_on_service(timed(request))).await);
        }
        7 => {
            let act = Some(Act::Scale(u32::try_from(rng.between(2, 4)).unwrap_or(3)));
            let request = v1::ActOnServiceRequest { service: "many".to_owned(), act, ..Default::default() };
            log_outcome("scale", within(agents.any(rng).act_on_service(timed(request))).await);
        }
        _ => {
            let request = v1::HandOverRequest { to: if rng.percent(50) { node } else { String::new() } };
            log_outcome("transfer-leader", within(agents.any(rng).transfer_leader(timed(request))).await);
        }
    }
}

async fn on_node(agents: &Agents, rng: &mut Rng, node: &str, act: NodeAct) -> bool {
    let operation = format!("{act:?} {node}");
    let request = v1::ActOnNodeRequest { node: node.to_owned(), act: Some(act), ..Default::default() };
    log_outcome(&operation, within(agents.any(rng).act_on_node(timed(request))).await)
}

fn log_outcome<T>(operation: &str, outcome: Result<T, tonic::Status>) -> bool {
    match outcome {
        Ok(_) => tracing::info!("an operator: {operation}"),
        Err(ref status) => tracing::info!(status = status.message(), "an operator: {operation}: not done"),
    }
    outcome.is_ok()
}
