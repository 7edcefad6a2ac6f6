//! Replicated volumes: their status and the operator's requests. The test writes the reports of the workers n2, n3 and n4.

use std::sync::Arc;

use muster_core::command::{Command, Role};
use muster_core::id::{NodeId, ServiceName};
use muster_core::plan::Plan;
use muster_core::spec::ServiceSpec;
use muster_core::spec::file::ServiceEntry;
use muster_core::volume::report::{
    CopyReport, Disk, Link, Observation, Pool, Progress, SnapshotReport, VolumeReport,
};
use muster_core::volume::{Endpoint, HostCommand, VolumeCommand};
use muster_proto::v1;
use muster_proto::v1::act_on_volume_request::Act;
use muster_proto::v1::administer_volume_request::Act as AdminAct;
use serde_json::json;

use crate::solo::{Solo, meta};

type Reply = Result<v1::ActReply, tonic::Status>;

struct Git(Solo);

fn name() -> ServiceName {
    ServiceName::new("git").unwrap()
}

fn apply_request(dry_run: bool) -> v1::ApplyRequest {
    let entry: ServiceEntry = serde_json::from_value(json!({
        "name": "git",
        "volume": [{"name": "data", "size": "64MiB"}, {"name": "logs", "size": "32MiB"}],
        "task": [{
            "name": "main",
            "exec": {"command": ["/bin/true"]},
            "mounts": [{"volume": "data", "path": "/srv/data"}, {"volume": "logs", "path": "/srv/logs"}],
        }],
    }))
    .unwrap();
    let services = vec![muster_wire::spec_to_proto(&ServiceSpec::try_from(entry).unwrap())];
    v1::ApplyRequest { services, dry_run, ..Default::default() }
}

impl Git {
    async fn hosts() -> Self {
        let solo = Solo::start().await;
        for number in 2..=4 {
            let (node, _) = solo.node(&format!("n{number}"), Role::Worker).await;
            solo.open_session_of(node).await;
        }
        Self(solo)
    }

    /// Declares the service, whose copies are then assigned to n2 and n3.
    async fn declare(&self) {
        self.0.cluster().apply(apply_request(false)).await.unwrap();
        let state = self.0.state();
        for session in state.sessions.values() {
            let endpoint = Some(Endpoint { address: [192, 0, 2, 1].into(), key: [1; 32] });
            let pool = Pool { location: "vg0".into(), endpoint, free_bytes: 1 << 30, ..Pool::default() };
            let (node, session, looked) = (session.node, session.id, state.revision);
            self.0.write(Command::Volume(VolumeCommand::ReportPool { node, pool: Arc::new(pool) })).await;
            self.0.write(Command::NotePaths { node, session, missing: [].into(), looked }).await;
        }
    }

    /// The service is placed on n2, and in sync with n3.
    async fn running() -> Self {
        let git = Self::hosts().await;
        git.declare().await;
        git.report("n2", |_| ()).await;
        git.report("n3", |_| ()).await;
        git.0.place("git", git.0.state().session_of(git.node("n2")).unwrap().id).await;
        git.report("n2", |report| report.seen.is_primary = true).await;
        git
    }

    fn node(&self, name: &str) -> NodeId {
        self.0.state().node_named(name).unwrap().id
    }

    async fn host_command(&self, node: &str, command: HostCommand) {
        let copy = self.0.state().volumes.sets[&name()].copy_on(self.node(node)).unwrap().id;
        self.0.write(Command::Volume(VolumeCommand::Host { copy, service: name(), command })).await;
    }

    /// Reports a copy as connected and in sync, unless `edit` changes that.
    async fn report(&self, node: &str, edit: impl FnOnce(&mut CopyReport)) {
        let (state, id) = (self.0.state(), self.node(node));
        let set = &state.volumes.sets[&name()];
        let volumes = set.volumes.iter().map(|volume| VolumeReport {
            name: volume.name.clone(),
            allocated_bytes: volume.wanted_bytes,
            device_bytes: volume.wanted_bytes,
            usage: None,
            snapshot: None,
            kept: None,
            content_bytes: None,
        });
        let seen = Observation {
            link: Link::Connected,
            peer_number: set.peer_of(id).map(|peer| peer.id.number),
            disk: Disk::UpToDate,
            peer_disk: Disk::UpToDate,
            ..Observation::default()
        };
        let (session, epoch) = (state.session_of(id).unwrap().id, set.epoch);
        let mut report =
            CopyReport { session, epoch, seen, volumes: volumes.collect(), ..CopyReport::default() };
        edit(&mut report);
        self.host_command(node, HostCommand::Report(Box::new(report))).await;
    }

    async fn exclude_secondary(&self) {
        let generation = self.0.state().volume_placement(&name()).unwrap().generation;
        self.host_command("n2", HostCommand::Exclude(generation)).await;
    }

    async fn lose(&self, node: &str) {
        let state = self.0.state();
        let plan = Plan { base: state.topology, actions: Vec::new() };
        let session = state.session_of(self.node(node)).unwrap().id;
        self.0.write(Command::Fenced { session, plan, last_heartbeat: None }).await;
    }

    async fn sets(&self) -> Vec<v1::VolumeSetStatus> {
        self.0.cluster().get_status(v1::GetStatusRequest::default()).await.unwrap().into_inner().volume_sets
    }

    async fn set(&self) -> v1::VolumeSetStatus {
        self.sets().await.remove(0)
    }

    async fn summary(&self) -> String {
        let set = self.set().await;
        let copies = set.copies.iter().map(|copy| format!("{} {} {}", copy.node, copy.role, copy.state));
        format!("{}: {}", set.state, copies.collect::<Vec<_>>().join(", "))
    }

    async fn act(&self, volume: &str, act: Act) -> Reply {
        let (service, volume) = ("git".into(), volume.into());
        let request = v1::ActOnVolumeRequest { request: None, service, volume, act: Some(act) };
        self.0.cluster().act_on_volume(request).await.map(tonic::Response::into_inner)
    }

    async fn administer(&self, volume: &str, act: AdminAct) -> Reply {
        let (service, volume) = ("git".into(), volume.into());
        let request = v1::AdministerVolumeRequest { request: None, service, volume, act: Some(act) };
        self.0.cluster().administer_volume(request).await.map(tonic::Response::into_inner)
    }
}

#[track_caller]
fn assert_refused(result: Reply, code: &str, cause: &str) {
    let refusal = result.unwrap_err();
    assert!(meta(&refusal, "muster-code") == code && refusal.message().contains(cause), "{refusal:?}");
}

#[tokio::test]
async fn new_volumes_are_planned_imported_and_removed_only_together() {
    let git = Git::hosts().await;
    let plan = git.0.cluster().apply(apply_request(true)).await.unwrap().into_inner().plan.unwrap();
    assert_eq!(plan.summary, "1 service to create, 1 instance to start", "{plan:?}");

    let import = v1::VolumeImportStatus { node: "n4".into(), source: "/srv/git".into() };
    assert!(git.administer("data", AdminAct::ImportData(import.clone())).await.unwrap().changed);
    assert_eq!(git.set().await.volumes[0].pending_import, Some(import));
    git.declare().await;
    assert_eq!(git.summary().await, "creating: n4 unknown creating, n2 unknown creating");

    assert_refused(git.administer("", AdminAct::Remove(true)).await, "MU1085", "still uses them");
    let act = Some(v1::act_on_service_request::Act::Remove(true));
    let request = v1::ActOnServiceRequest { service: "git".into(), act, ..Default::default() };
    let removed = git.0.cluster().act_on_service(request).await.unwrap().into_inner();
    assert!(removed.warnings[0].starts_with("the volumes of git are kept"), "{removed:?}");
    assert!(!git.set().await.in_use);
    assert_refused(git.administer("date", AdminAct::Remove(true)).await, "MU1086", "git/date");
    assert_refused(git.administer("data", AdminAct::Remove(true)).await, "MU1085", "together (data, logs)");
    git.administer("", AdminAct::Remove(true)).await.unwrap();
    assert_eq!(git.sets().await, []);
    git.0.stop().await;
}

#[tokio::test]
async fn a_move_is_shown_step_by_step_and_can_be_repeated() {
    let git = Git::running().await;
    assert_eq!(git.summary().await, "redundant: n2 primary current, n3 secondary current");
    assert_eq!(git.set().await.redundancy, "unknown");
    let request = v1::VolumeMoveStatus { from: "n3".into(), to: "n4".into() };
    let reply = git.act("", Act::MoveCopy(request.clone())).await.unwrap();
    assert!(reply.warnings[0].contains("no redundancy"), "{reply:?}");
    assert_eq!(git.set().await.moving, Some(request.clone()));
    git.exclude_secondary().await;
    assert_eq!(git.summary().await, "degraded: n2 primary current, n4 unknown creating");
    git.report("n4", |report| {
        report.seen.disk = Disk::Inconsistent;
        report.progress = Some(Progress { is_verification: false, percent: 40, seconds_left: 9 });
    })
    .await;
    assert_eq!(git.summary().await, "degraded: n2 primary current, n4 secondary copying");
    assert_eq!(git.set().await.copies[1].progress.unwrap().percent, 40);
    let retired = git.set().await.retired.remove(0);
    assert_eq!((retired.node.as_str(), retired.pool.as_str()), ("n3", "vg0"));
    assert!(!git.act("", Act::MoveCopy(request)).await.unwrap().changed);
    git.0.stop().await;
}

#[tokio::test]
async fn the_results_of_a_comparison_and_a_snapshot_are_shown() {
    let git = Git::running().await;
    let state = git.0.state();
    let (generation, data) =
        (state.volume_placement(&name()).unwrap().generation, &state.volumes.sets[&name()].volumes[0]);
    git.host_command("n2", HostCommand::FinishFormat(generation, data.name.clone())).await;
    let verify = git.act("", Act::Verify(true)).await.unwrap().revision;
    let snapshot = git.act("data", Act::Snapshot(true)).await.unwrap().revision;
    let set = git.set().await;
    assert!(set.verifying && set.volumes[0].snapshot.as_ref().unwrap().state == "pending", "{set:?}");
    git.report("n2", |report| {
        report.verified = Some((muster_core::id::Revision(verify), 4096));
        let request = muster_core::id::Revision(snapshot);
        report.volumes[0].snapshot = Some(SnapshotReport { request, result: Ok("/dev/vg0/snap".into()) });
    })
    .await;
    let set = git.set().await;
    assert_eq!((set.verifying, set.verified.unwrap().differing_bytes), (false, 4096));
    assert_eq!(set.volumes[0].snapshot.as_ref().unwrap().path, "/dev/vg0/snap");
    git.0.stop().await;
}

#[tokio::test]
async fn a_lost_copy_is_unknown_and_a_stale_one_needs_an_accepted_loss() {
    let git = Git::running().await;
    git.exclude_secondary().await;
    git.report("n3", |report| (report.seen.link, report.seen.peer_disk) = (Link::Connecting, Disk::Unknown))
        .await;
    git.lose("n2").await;
    assert_eq!(git.summary().await, "unknown: n2 unknown unknown, n3 secondary stale");
    assert!(git.administer("", AdminAct::AcceptLoss("n3".into())).await.unwrap().changed);
    assert_eq!(git.summary().await, "degraded: n2 unknown stale, n3 secondary current");
    git.0.stop().await;
}
