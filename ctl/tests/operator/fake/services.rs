//! The fake agent's handlers for services and plans.

use muster_proto::v1 as pb;
use tonic::{Request, Response};

use super::{Reply, Service, changed, service};

impl Service {
    pub(super) fn get_status(&self, request: Request<pb::GetStatusRequest>) -> Reply<pb::ClusterStatus> {
        let stale = request.into_inner().stale;
        let mut scene = if stale { self.0.lock().unwrap() } else { self.scene()? };
        scene.looks += 1;
        if let Some(mut step) = scene.step.take() {
            step(&mut scene.status);
            scene.step = Some(step);
        }
        Ok(Response::new(pb::ClusterStatus { stale, ..scene.status.clone() }))
    }

    pub(super) fn list_services(
        &self,
        request: Request<pb::ListServicesRequest>,
    ) -> Reply<pb::ListServicesReply> {
        let names = request.into_inner().names;
        let scene = self.scene()?;
        let view = |spec: &pb::ServiceSpec| pb::ServiceView {
            spec: Some(spec.clone()),
            status: scene.status.services.iter().find(|s| s.name == spec.name).cloned(),
            created_ms: 1_767_225_600_000,
            kept: scene.kept.clone(),
            made: 100,
            ..Default::default()
        };
        let is_asked_for = |spec: &&pb::ServiceSpec| names.is_empty() || names.contains(&spec.name);
        let services = scene.specs.iter().filter(is_asked_for).map(view).collect();
        Ok(Response::new(pb::ListServicesReply {
            services,
            revision: scene.status.revision,
            ..Default::default()
        }))
    }

    pub(super) fn apply(&self, request: Request<pb::ApplyRequest>) -> Reply<pb::ApplyReply> {
        let request = request.into_inner();
        let mut scene = self.write("apply", request.request)?;
        scene.if_revision = request.if_revision;
        let mut services = Vec::new();
        for spec in &request.services {
            let known = scene.specs.iter().find(|known| known.name == spec.name);
            let what = match known {
                None => pb::declared_service::What::Created,
                Some(known) if known == spec => pb::declared_service::What::Unchanged,
                Some(_) => pb::declared_service::What::Changed,
            };
            services.push(pb::DeclaredService { service: spec.name.clone(), what: what.into() });
        }
        let changes = services.iter().any(|s| s.what() != pb::declared_service::What::Unchanged);
        let plan = request.dry_run.then(|| pb::PlanReply { changes, ..scene.plan.clone() });
        if !request.dry_run {
            scene.status.revision += 1;
            let revision = scene.status.revision;
            for spec in request.services {
                let name = spec.name.clone();
                scene.specs.retain(|known| known.name != name);
                scene.specs.push(spec);
                if !scene.status.services.iter().any(|s| s.name == name) {
                    let added = service(&name, "exclusive", &[("n1", "running", revision)]);
                    scene.status.services.push(added);
                }
            }
        }
        Ok(Response::new(pb::ApplyReply {
            revision: scene.status.revision,
            services,
            plan,
            warnings: Vec::new(),
            replaced_data: Vec::new(),
        }))
    }

    pub(super) fn act_on_service(&self, request: Request<pb::ActOnServiceRequest>) -> Reply<pb::ActReply> {
        let request = request.into_inner();
        let mut scene = self.write("act_on_service", request.request)?;
        if let Some(pb::act_on_service_request::Act::Rollout(decision)) = request.act {
            scene.decisions.push(decision.try_into().unwrap());
        }
        scene.status.revision += 1;
        if request.act == Some(pb::act_on_service_request::Act::Remove(true)) {
            scene.status.services.retain(|service| service.name != request.service);
            scene.specs.retain(|spec| spec.name != request.service);
        }
        scene.acts.extend(request.act.map(|act| (request.service, act)));
        changed(scene.status.revision)
    }

    pub(super) fn annotate(&self, request: Request<pb::AnnotateRequest>) -> Reply<pb::ActReply> {
        let scene = self.write("annotate", request.into_inner().request)?;
        changed(scene.status.revision + 1)
    }

    pub(super) fn r#move(&self, request: Request<pb::MoveRequest>) -> Reply<pb::ActReply> {
        let scene = self.write("move", request.into_inner().request)?;
        changed(scene.status.revision + 1)
    }

    pub(super) fn explain(&self, _: Request<pb::ExplainRequest>) -> Reply<pb::PlanReply> {
        Ok(Response::new(self.scene()?.plan.clone()))
    }

    pub(super) fn simulate(&self, _: Request<pb::SimulateRequest>) -> Reply<pb::PlanReply> {
        Ok(Response::new(self.scene()?.plan.clone()))
    }

    pub(super) fn rebalance(&self, request: Request<pb::RebalanceRequest>) -> Reply<pb::PlanReply> {
        let scene = self.write("rebalance", request.into_inner().request)?;
        Ok(Response::new(scene.plan.clone()))
    }
}
