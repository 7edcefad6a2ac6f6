//! A promotable service `db` on the workers n2, n3 and n4, whose reports the test writes. n5 is a spare node.

use muster_core::command::{Command, Role};
use muster_core::id::{NodeId, ServiceName, SessionId, SlotId};
use muster_core::plan::Plan;
use muster_core::promotion::{Activity, Data, MemberId, Order, Position, Report};
use muster_core::scheduler;
use muster_core::spec::ServiceSpec;
use muster_core::spec::file::ServiceEntry;
use muster_core::state::replica_sets::PromotionCommand;
use muster_proto::v1;
use muster_proto::v1::act_on_service_request::Act;
use serde_json::{Value, json};

use crate::solo::Solo;

/// The offset of every instance, which is the LSN 1/3000148.
pub const OFFSET: u64 = 0x1_0300_0148;
/// More rounds of reports than an election and a change of the quorum need.
const ROUNDS: usize = 8;

pub struct Database {
    pub solo: Solo,
}

pub fn name() -> ServiceName {
    ServiceName::new("db").unwrap()
}

/// Converts a service in the JSON form of service files.
pub fn spec(entry: Value) -> v1::ServiceSpec {
    let entry: ServiceEntry = serde_json::from_value(entry).unwrap();
    muster_wire::spec_to_proto(&ServiceSpec::try_from(entry).unwrap())
}

impl Database {
    /// Starts `count` instances. The primary is db/0 on n2.
    pub async fn serving(count: u64) -> Self {
        let database = Self::placed(count).await;
        database.follow_directives().await;
        assert_eq!(database.replication().await.primary, "n2");
        database
    }

    /// Places `count` instances, which have not reported yet.
    pub async fn placed(count: u64) -> Self {
        let solo = Solo::start().await;
        solo.open_session().await;
        let mut sessions = Vec::new();
        for number in 2..=5 {
            let (node, _) =
                solo.node_at(&format!("n{number}"), Role::Worker, &format!("127.0.0.{number}:1")).await;
            sessions.push(solo.open_session_of(node).await);
        }
        let cordon = Some(v1::act_on_node_request::Act::Cordon(true));
        let mut api = solo.cluster();
        api.act_on_node(v1::ActOnNodeRequest { node: "n1".into(), act: cordon, ..Default::default() })
            .await
            .unwrap();
        let secret =
            v1::PutSecretRequest { request: None, name: "password".into(), value: "x".into(), create: true };
        api.put_secret(secret).await.unwrap();
        let database = Self { solo };
        let postgres =
            json!({"version": 15, "data": "/srv/db", "port": 5433, "password": {"secret": "password"}});
        let tasks = json!([
            {"name": "server", "postgres": postgres},
            {"name": "address", "only": "primary", "vip": {"address": "192.0.2.50"}},
        ]);
        database
            .apply(
                json!({"name": "db", "mode": "promotable", "count": count, "backup": false, "task": tasks}),
            )
            .await;
        for (index, session) in (0..count).zip(sessions) {
            database.solo.place_instance("db", index, session).await;
        }
        database
    }

    /// Applies a service, and has every host report that it meets the service's requirements.
    pub async fn apply(&self, entry: Value) {
        let request = v1::ApplyRequest { services: vec![spec(entry)], ..Default::default() };
        self.solo.cluster().apply(request).await.unwrap();
        let state = self.solo.state();
        for session in state.sessions.values() {
            let (node, session, looked) = (session.node, session.id, state.revision);
            self.solo.write(Command::NotePaths { node, session, missing: [].into(), looked }).await;
        }
    }

    pub fn node(&self, name: &str) -> NodeId {
        self.solo.state().node_named(name).unwrap().id
    }

    pub fn session(&self, node: &str) -> SessionId {
        self.solo.state().session_of(self.node(node)).unwrap().id
    }

    /// Closes the session of a node.
    pub async fn lose(&self, node: &str) {
        let plan = Plan { base: self.solo.state().topology, actions: Vec::new() };
        self.solo.write(Command::Fenced { session: self.session(node), plan, last_heartbeat: None }).await;
    }

    /// Applies the scheduler's plan, and has the instances carry it out.
    pub async fn schedule(&self) {
        let state = self.solo.state();
        self.solo.write(Command::ApplyPlan(scheduler::plan(&state, state.now))).await;
        self.follow_directives().await;
    }

    /// Writes the reports of instances that carry out their directives.
    pub async fn follow_directives(&self) {
        for _ in 0..ROUNDS {
            for command in scheduler::reports(&self.solo.state()) {
                self.solo.write(command).await;
            }
            for member in self.solo.state().replica_sets[&name()].members.keys() {
                self.report(*member, |_| {}).await;
            }
        }
    }

    /// Writes the report that a member's directive leads to, after `change`. A member without a session reports nothing.
    pub async fn report(&self, member: MemberId, change: impl FnOnce(&mut Report)) {
        let (state, slot) = (self.solo.state(), SlotId { service: name(), index: member });
        let placement =
            state.slots.get(&slot).and_then(|slot| slot.current()).filter(|p| p.session.is_some());
        let (Some(placement), Some(directive)) = (placement, state.directive(&slot)) else { return };
        let (set, timeline) = (&state.replica_sets[&name()], directive.timeline);
        let (old, at) = (&set.members[&member].report, Position { timeline, offset: OFFSET });
        let base = Report {
            run: placement.generation.0,
            copy: 1,
            data: Data::Present,
            timeline,
            ..Report::default()
        };
        let mut report = match directive.order {
            Order::Wait => Report { data: Data::Empty, ..base },
            Order::Seed { .. } | Order::Respond => {
                Report { activity: Activity::Detached, position: old.position.or(Some(at)), ..base }
            }
            Order::Follow { .. } => {
                Report { activity: Activity::Streaming, position: Some(at), reinit: directive.reinit, ..base }
            }
            Order::Lead { barrier, .. } => Report {
                activity: Activity::Primary,
                position: Some(at),
                barrier: Some((barrier, at)),
                standbys: Some(set.members.keys().filter(|id| **id != member).map(|id| (*id, 0)).collect()),
                ..base
            },
        };
        change(&mut report);
        if report != *old {
            let (node, generation, report) = (placement.node, placement.generation, Box::new(report));
            let command = PromotionCommand::Report { node, member, generation, report };
            self.solo.write(Command::Promotion { service: name(), command }).await;
        }
    }

    pub async fn act(&self, act: Act) -> Result<v1::ActReply, tonic::Status> {
        let request = v1::ActOnServiceRequest {
            request: None,
            service: "db".into(),
            act: Some(act),
            conditions: None,
            replace_data: false,
        };
        self.solo.cluster().act_on_service(request).await.map(tonic::Response::into_inner)
    }

    async fn status(&self) -> v1::ClusterStatus {
        self.solo.cluster().get_status(v1::GetStatusRequest::default()).await.unwrap().into_inner()
    }

    pub async fn service(&self) -> v1::ServiceStatus {
        self.status().await.services.into_iter().find(|service| service.name == "db").unwrap()
    }

    pub async fn replication(&self) -> v1::ReplicationStatus {
        self.service().await.replication.unwrap()
    }

    /// The kinds of the service's problems; advisory ones are in parentheses.
    pub async fn problems(&self) -> Vec<String> {
        let own = self.status().await.problems.into_iter().filter(|problem| problem.service == "db");
        own.map(|problem| if problem.advisory { format!("({})", problem.kind) } else { problem.kind })
            .collect()
    }

    /// The value of a series of `/metrics`.
    pub async fn metric(&self, series: &str) -> Option<String> {
        let (_, text) = self.solo.get("/metrics").await;
        text.lines().find_map(|line| Some(line.strip_prefix(series)?.trim().to_owned()))
    }
}
