//! Nodes and the control plane.

use muster_proto::v1 as pb;
use tonic::{Code, Request, Response};

use super::{Reply, Service, changed, refusal};

impl Service {
    pub(super) fn get_raft(&self, _: Request<pb::GetRaftRequest>) -> Reply<pb::RaftView> {
        let scene = self.scene()?;
        let member = |name: &str, id, matched_index| pb::RaftMemberView {
            name: name.into(),
            id,
            voter: true,
            addresses: vec![format!("10.0.0.{id}:7420")],
            matched_index: Some(matched_index),
        };
        Ok(Response::new(pb::RaftView {
            node: "n2".into(),
            leader: "n2".into(),
            state: "leader".into(),
            term: 4,
            last_log_index: 130,
            last_log_term: 4,
            committed_index: 130,
            applied_index: 130,
            snapshot_index: 100,
            members: vec![member("n1", 1, 129), member("n2", 2, 130), member("n3", 3, 130)],
            membership_id: 9,
            joint: false,
            feature_level: scene.feature_level.unwrap_or(muster_core::state::features::HIGHEST),
            clock_ms: 0,
            cluster_id: "0c".into(),
        }))
    }

    pub(super) fn act_on_node(&self, request: Request<pb::ActOnNodeRequest>) -> Reply<pb::ActReply> {
        let request = request.into_inner();
        let scene = self.write("act_on_node", request.request)?;
        if !scene.status.nodes.iter().any(|node| node.name == request.node) {
            let text = format!("there is no node {}", request.node);
            return Err(refusal(Code::NotFound, &text, "MU1003", "105"));
        }
        changed(scene.status.revision + 1)
    }

    pub(super) fn drain(&self, request: Request<pb::DrainRequest>) -> Reply<pb::PlanReply> {
        let request = request.into_inner();
        let mut scene = self.write("drain", request.request)?;
        if !request.dry_run {
            let node = scene.status.nodes.iter_mut().find(|node| node.name == request.node).unwrap();
            node.drain = Some(pb::DrainStatus { remaining: node.instances, ..Default::default() });
        }
        scene.drained = Some(request);
        Ok(Response::new(scene.plan.clone()))
    }

    pub(super) fn transfer_leader(&self, _: Request<pb::HandOverRequest>) -> Reply<pb::ActReply> {
        let _scene = self.write("transfer_leader", None)?;
        changed(1)
    }

    pub(super) fn set_timing(&self, request: Request<pb::SetTimingRequest>) -> Reply<pb::ActReply> {
        let request = request.into_inner();
        let mut scene = self.write("set_timing", request.request)?;
        scene.timing = request.timing;
        changed(1)
    }
}
