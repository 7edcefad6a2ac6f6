//! The state machine and the scheduler of a cluster with three hosts, which obey at once.

use std::collections::BTreeSet;
use std::sync::Arc;

use muster_core::command::{
    AddNode, Command, DrainOptions, NodeChange, NodeDescription, Proposal, Role, TokenGrant,
};
use muster_core::data::DataCommand;
use muster_core::id::{NodeId, NodeName, RequestId, Revision, ServiceName, SlotId};
use muster_core::promotion::{Activity, Data, Order, Position, Report};
use muster_core::scheduler;
use muster_core::spec::mount::Device;
use muster_core::spec::{ServiceSpec, TaskSpec};
use muster_core::state::replica_sets::PromotionCommand;
use muster_core::state::secret::Secret;
use muster_core::state::{State, features};
use muster_core::time::Timestamp;
use muster_core::volume::report::{CopyReport, Disk, Link, Observation, Pool, VolumeReport};
use muster_core::volume::{Endpoint, HostCommand, VolumeCommand, VolumeSet};
use tempfile::TempDir;

use crate::compose::Existing;

pub const IMAGE_WITH_VOLUME: &str = "uploads:1";
pub const IMAGE_VOLUME: &str = "/uploads";
/// The images that declare a `VOLUME`.
const DECLARED_PATHS: [(&str, &str); 2] =
    [(IMAGE_WITH_VOLUME, IMAGE_VOLUME), ("postgres:15", "/var/lib/postgresql/data")];
/// A cluster that needs more rounds for one change does not come to rest.
const MAX_ROUNDS: usize = 200;

pub struct Cluster {
    state: State,
    now: Timestamp,
    directory: TempDir,
}

impl Cluster {
    pub fn new() -> Self {
        let mut cluster = Self {
            state: muster_fixtures::newest(),
            now: Timestamp(0),
            directory: tempfile::tempdir().unwrap(),
        };
        let token = TokenGrant {
            id: "t".to_owned(),
            hash: [7; 32],
            role: Role::Auto,
            expires: Timestamp(u64::MAX),
            uses: 2,
        };
        cluster.submit(Command::CreateToken(token)).unwrap();
        for name in ["n2", "n3"] {
            let description =
                NodeDescription { features: (features::LOWEST, features::HIGHEST), ..Default::default() };
            let name = NodeName::new(name).unwrap();
            cluster
                .submit(Command::AddNode(AddNode {
                    name,
                    description,
                    role: Role::Auto,
                    token_hash: [7; 32],
                }))
                .unwrap();
        }
        for node in cluster.nodes() {
            muster_fixtures::open_session_of(&mut cluster.state, node);
        }
        cluster
    }

    fn nodes(&self) -> Vec<NodeId> {
        self.state.nodes.keys().copied().collect()
    }

    /// Returns whether the command has changed anything.
    fn submit(&mut self, command: Command) -> Result<bool, String> {
        let proposal =
            Proposal { stamp: self.now, request: RequestId::default(), actor: "test".into(), command };
        let outcome = self.state.apply(Revision(self.state.revision.0 + 1), &proposal);
        outcome.reply.map(|reply| reply.changed).map_err(|refusal| refusal.to_string())
    }

    fn existing(&self) -> Existing {
        let state = &self.state;
        let names = state.services.keys().chain(state.removed_services());
        Existing {
            services: state.services.values().map(|service| ServiceSpec::clone(&service.spec)).collect(),
            known: names.filter_map(|name| state.known_service(name)).collect(),
            ..Existing::default()
        }
    }

    /// As `service apply --prune` without any other confirmation.
    pub fn apply(&mut self, text: &str) -> Result<(), String> {
        let path = self.directory.path().join("compose.yaml");
        std::fs::write(&path, text).unwrap();
        let deployment = crate::compose::deployment(&[path.display().to_string()], &[], &self.existing());
        let deployment = deployment.map_err(|error| error.to_string())?;
        let entries = deployment.services.into_iter().map(|part| ServiceSpec::try_from(part.entry).unwrap());
        let mut services: Vec<ServiceSpec> = entries.collect();

        let generated = self
            .state
            .complete(&mut services, &BTreeSet::from([15]))
            .map_err(|refusal| refusal.to_string())?;
        let replacements: Vec<String> =
            self.state.data_replacements(&services).iter().map(ToString::to_string).collect();
        if !replacements.is_empty() {
            return Err(replacements.join("; "));
        }
        for name in deployment.secrets.into_iter().map(|(name, _)| name).chain(generated.into_keys()) {
            let secret = Arc::new(Secret::placeholder(self.state.revision, self.now));
            self.state.secrets.entry(name).or_insert(secret);
        }

        let kept: Vec<ServiceName> = services.iter().map(|spec| spec.name.clone()).collect();
        self.submit(Command::PutServices { services, if_revision: None })?;
        self.remove_except(&kept);
        Ok(())
    }

    pub fn remove_all(&mut self) {
        self.remove_except(&[]);
    }

    fn remove_except(&mut self, kept: &[ServiceName]) {
        for service in self.state.services.clone().keys().filter(|name| !kept.contains(name)) {
            self.submit(Command::RemoveService { service: service.clone() }).unwrap();
        }
        self.settle();
    }

    /// Drains a host for as long as anything moves.
    pub fn drain(&mut self, number: usize) {
        let node = self.nodes()[number % 3];
        for change in [
            NodeChange::Drain(DrainOptions { deadline: None, max_parallel: 8, force: false }),
            NodeChange::Undrain,
        ] {
            self.submit(Command::ChangeNode { node, change }).unwrap();
            self.settle();
        }
    }

    fn settle(&mut self) {
        let mut idle_rounds = 0;
        for _ in 0..MAX_ROUNDS {
            let mut has_changed = false;
            for step in [
                Self::host_checks,
                Self::volume_reports,
                Self::plan,
                Self::instance_reports,
                Self::database_reports,
            ] {
                for command in step(self) {
                    has_changed |= self.submit(command).unwrap_or(false);
                }
            }
            idle_rounds = if has_changed { 0 } else { idle_rounds + 1 };
            if idle_rounds == 2 {
                return;
            }
            if idle_rounds == 1 {
                // Updates wait until the new instances have been healthy for some time.
                self.now = self.now.plus(std::time::Duration::from_secs(60));
            }
        }
        panic!("the cluster does not come to rest");
    }

    fn plan(&self) -> Vec<Command> {
        let plan = scheduler::plan(&self.state, self.now);
        if plan.actions.is_empty() { Vec::new() } else { vec![Command::ApplyPlan(plan)] }
    }

    fn instance_reports(&self) -> Vec<Command> {
        scheduler::reports(&self.state)
    }

    /// Every host has every image.
    fn host_checks(&self) -> Vec<Command> {
        let looked = self.state.services.values().map(|service| service.declared).max().unwrap_or_default();
        let mut commands = Vec::new();
        for session in self.state.sessions.values().filter(|session| session.looked < looked) {
            let node = session.node;
            for (image, path) in DECLARED_PATHS {
                let paths = BTreeSet::from([path.to_owned()]);
                commands.push(Command::Data(DataCommand::NoteDeclaredPaths {
                    node,
                    source: image.to_owned(),
                    paths,
                }));
            }
            commands.push(Command::NotePaths { node, session: session.id, missing: BTreeSet::new(), looked });
        }
        commands
    }

    fn volume_reports(&self) -> Vec<Command> {
        let endpoint = Some(Endpoint { address: [10, 0, 0, 1].into(), key: [1; 32] });
        let pool = Arc::new(Pool { endpoint, free_bytes: 1 << 40, ..Pool::default() });
        let mut commands: Vec<_> = self
            .nodes()
            .into_iter()
            .map(|node| VolumeCommand::ReportPool { node, pool: Arc::clone(&pool) })
            .collect();

        for (service, set) in &self.state.volumes.sets {
            let placement = self.state.volume_placement(service);
            for copy in set.copies.iter().map(|copy| copy.id) {
                let mut own = vec![HostCommand::Report(Box::new(self.copy_report(set, copy.node)))];
                if let Some(placement) = placement.filter(|placement| placement.node == copy.node) {
                    let new = set.volumes.iter().filter(|it| !it.is_formatted && it.pending_since.is_none());
                    own.extend(
                        new.map(|volume| {
                            HostCommand::FinishFormat(placement.generation, volume.name.clone())
                        }),
                    );
                }
                commands.extend(own.into_iter().map(|command| VolumeCommand::Host {
                    copy,
                    service: service.clone(),
                    command,
                }));
            }
        }
        commands.into_iter().map(Command::Volume).collect()
    }

    fn copy_report(&self, set: &VolumeSet, node: NodeId) -> CopyReport {
        let peer_number = set.peer_of(node).map(|peer| peer.id.number);
        let disk = Disk::UpToDate;
        let volumes = set.volumes.iter().map(|volume| VolumeReport {
            name: volume.name.clone(),
            allocated_bytes: volume.wanted_bytes,
            device_bytes: volume.agreed_bytes,
            usage: None,
            snapshot: None,
            kept: None,
            content_bytes: None,
        });
        CopyReport {
            session: self.state.session_of(node).unwrap().id,
            epoch: set.epoch,
            seen: Observation {
                link: Link::Connected,
                peer_number,
                disk,
                peer_disk: disk,
                ..Observation::default()
            },
            volumes: volumes.collect(),
            ..CopyReport::default()
        }
    }

    fn database_reports(&self) -> Vec<Command> {
        let mut commands = Vec::new();
        for (service, set) in &self.state.replica_sets {
            for (index, member) in &set.members {
                commands.extend(
                    self.database_report(&SlotId { service: service.clone(), index: *index }, &member.report),
                );
            }
        }
        for service in self.state.overdue_replica_sets(self.now) {
            commands
                .push(Command::Promotion { service: service.clone(), command: PromotionCommand::Advance });
        }
        commands
    }

    fn database_report(&self, slot: &SlotId, old: &Report) -> Option<Command> {
        let placement = self.state.slots.get(slot)?.current().filter(|placement| !placement.is_revoking())?;
        let directive = self.state.directive(slot)?;
        let latest = Position { timeline: directive.timeline, offset: directive.timeline };
        let mut report = Report {
            run: placement.generation.0,
            copy: slot.index + 1,
            position: old.position,
            ..Report::default()
        };
        report.data = if old.data == Data::Unknown { Data::Empty } else { old.data };

        let active = match directive.order {
            Order::Seed { .. } => Some((Activity::Detached, Some(Position::default()))),
            Order::Respond if old.data == Data::Present => Some((Activity::Detached, old.position)),
            Order::Wait | Order::Respond => None,
            Order::Follow { .. } => Some((Activity::Streaming, Some(latest))),
            Order::Lead { barrier, .. } => {
                report.barrier = Some((barrier, latest));
                Some((Activity::Primary, Some(latest)))
            }
        };
        if let Some((activity, position)) = active {
            report =
                Report { data: Data::Present, activity, timeline: directive.timeline, position, ..report };
        }

        let (node, generation) = (placement.node, placement.generation);
        let command = PromotionCommand::Report {
            node,
            member: slot.index,
            generation,
            report: Box::new(report.clone()),
        };
        (report != *old).then(|| Command::Promotion { service: slot.service.clone(), command })
    }

    fn task(&self, container: &str) -> (&ServiceSpec, &TaskSpec) {
        let specs = self.state.services.values().map(|service| service.spec.as_ref());
        let mut tasks = specs.flat_map(|spec| spec.tasks.iter().map(move |task| (spec, task)));
        tasks.find(|(_, task)| task.name.as_str() == container).unwrap()
    }

    /// Identifies the data that a container sees at a path: a volume, or else the engine's volume for its image's `VOLUME`.
    pub fn data_at(&self, container: &str, path: &str) -> String {
        let (spec, task) = self.task(container);
        let service = &spec.name;
        if let Some(Device::Volume(name)) =
            task.mounts.iter().find(|mount| mount.path == path).map(|mount| &mount.device)
        {
            return format!("volume {service}/{name} of {:?}", self.state.volumes.sets[service].history);
        }
        let slot = self.state.slots.get(&SlotId { service: service.clone(), index: 0 });
        let placement =
            slot.and_then(|slot| slot.current()).unwrap_or_else(|| panic!("{service} does not run"));
        format!("{path} of {service}/{container} on {}", placement.node)
    }

    /// Identifies the database that a container reaches by a host name.
    pub fn database_behind(&self, container: &str, host: &str) -> String {
        let (_, task) = self.task(container);
        let link =
            task.driver.as_container().unwrap().options.links.iter().find(|link| link.host == host).unwrap();
        let mut specs = self.state.services.values().map(|service| &service.spec);
        let server = specs.find(|spec| spec.published_ports().any(|port| port == link.to)).unwrap();
        let set = &self.state.replica_sets[&server.name];
        assert!(set.primary().is_some(), "{} has no primary", server.name);
        format!("{:?} in the set {}", Vec::from_iter(server.postgres().unwrap().databases.keys()), set.id)
    }
}
