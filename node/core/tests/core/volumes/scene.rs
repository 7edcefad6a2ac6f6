//! A cluster with the service `git` and its volume `data`, and the reports that its hosts would send.

use std::sync::Arc;

use muster_core::command::Command;
use muster_core::id::{Generation, NodeId, VolumeName};
use muster_core::refusal::Refusal;
use muster_core::scheduler;
use muster_core::spec::mount::Device;
use muster_core::spec::volume::FileSystem;
use muster_core::spec::{Mode, Mount, ServiceSpec, VolumeSpec, WhenAlone};
use muster_core::state::apply::Outcome;
use muster_core::volume::report::{CopyReport, Disk, Link, Observation, Pool, VolumeReport};
use muster_core::volume::{Endpoint, HostCommand, OperatorCommand, VolumeCommand, VolumeSet};

use crate::world::{World, name, slot, spec};

pub const GIB: u64 = 1 << 30;
/// The hosts of the two copies, and the third host.
pub const A: NodeId = NodeId(1);
pub const B: NodeId = NodeId(3);
pub const C: NodeId = NodeId(4);

pub fn data() -> VolumeName {
    VolumeName::new("data").unwrap()
}

pub fn mount(device: Device) -> Mount {
    Mount {
        device,
        path: "/srv/git".to_owned(),
        kind: String::new(),
        options: String::new(),
        is_local: false,
    }
}

pub fn git(size: u64) -> ServiceSpec {
    let volume = VolumeSpec {
        name: data(),
        size,
        file_system: FileSystem::Ext4,
        when_alone: WhenAlone::GoOn,
        source: None,
    };
    let mut git = spec("git", Mode::Exclusive).with_volumes(vec![volume]);
    git.tasks[0].mounts = vec![mount(Device::Volume(data()))];
    git
}

pub fn pool() -> Pool {
    let endpoint = Some(Endpoint { address: [10, 0, 0, 1].into(), key: [1; 32] });
    Pool { location: "vg0".to_owned(), endpoint, free_bytes: 10 * GIB, ..Pool::default() }
}

pub fn alone(disk: Disk) -> Observation {
    Observation { link: Link::Connecting, disk, ..Observation::default() }
}

pub fn connected(disk: Disk, peer_disk: Disk) -> Observation {
    Observation { link: Link::Connected, disk, peer_disk, ..Observation::default() }
}

pub fn in_sync() -> Observation {
    connected(Disk::UpToDate, Disk::UpToDate)
}

#[track_caller]
pub fn assert_refused(outcome: Outcome, expected: &str) {
    let error: Refusal = outcome.reply.expect_err(expected);
    assert!(error.to_string().contains(expected), "{error}\nlacks: {expected}");
}

/// The copies are in sync on [`A`] and [`B`], and the service has not started yet.
pub fn created(git: ServiceSpec) -> World {
    let mut world = World::new(3, 3);
    world.put(git).reply.unwrap();
    for node in [A, B, C] {
        world.report_pool(node, pool()).reply.unwrap();
    }
    world.report(A, in_sync());
    world.report(B, in_sync());
    world
}

/// The service runs on [`A`].
pub fn running_with(git: ServiceSpec) -> World {
    let mut world = created(git);
    world.come_to_rest();
    world.host(A, HostCommand::FinishFormat(world.generation(), data())).reply.unwrap();
    world
}

pub fn running() -> World {
    running_with(git(GIB))
}

/// The service runs on [`A`], which has excluded [`B`].
pub fn degraded() -> World {
    let mut world = running();
    world.exclude(A).reply.unwrap();
    world.report(A, alone(Disk::UpToDate));
    world.report(B, alone(Disk::UpToDate));
    world
}

impl World {
    pub fn volumes(&self) -> &VolumeSet {
        &self.state.volumes.sets[&name("git")]
    }

    pub fn copies(&self) -> Vec<NodeId> {
        self.volumes().copies.iter().map(|copy| copy.id.node).collect()
    }

    pub fn current(&self) -> Vec<NodeId> {
        self.volumes().copies.iter().filter(|copy| copy.is_current()).map(|copy| copy.id.node).collect()
    }

    pub fn primary(&self) -> Option<NodeId> {
        self.state.volume_placement(&name("git")).map(|placement| placement.node)
    }

    pub fn generation(&self) -> Generation {
        self.state.volume_placement(&name("git")).unwrap().generation
    }

    pub fn report_pool(&mut self, node: NodeId, pool: Pool) -> Outcome {
        self.apply(Command::Volume(VolumeCommand::ReportPool { node, pool: Arc::new(pool) }))
    }

    pub fn host(&mut self, node: NodeId, command: HostCommand) -> Outcome {
        let copy = self.volumes().copy_on(node).unwrap().id;
        self.apply(Command::Volume(VolumeCommand::Host { copy, service: name("git"), command }))
    }

    pub fn exclude(&mut self, node: NodeId) -> Outcome {
        self.host(node, HostCommand::Exclude(self.generation()))
    }

    pub fn operate(&mut self, command: OperatorCommand) -> Outcome {
        self.apply(Command::Volume(VolumeCommand::Operator { service: name("git"), command }))
    }

    /// The report of a host that has allocated the wanted size, and is primary if the service is placed on it.
    pub fn copy_report(&self, node: NodeId, seen: Observation) -> CopyReport {
        let (set, is_primary) = (self.volumes(), self.primary() == Some(node));
        let (allocated_bytes, device_bytes) = (set.volumes[0].wanted_bytes, set.volumes[0].agreed_bytes);
        let peer_number = set.peer_of(node).map(|peer| peer.id.number);
        CopyReport {
            session: self.state.nodes[&node].session.unwrap(),
            epoch: set.epoch,
            seen: Observation {
                peer_number,
                is_primary,
                holder: is_primary.then(|| self.generation()),
                ..seen
            },
            volumes: vec![VolumeReport {
                name: data(),
                allocated_bytes,
                device_bytes,
                usage: None,
                snapshot: None,
                kept: None,
                content_bytes: None,
            }],
            ..CopyReport::default()
        }
    }

    pub fn send(&mut self, node: NodeId, report: CopyReport) -> Outcome {
        self.host(node, HostCommand::Report(Box::new(report)))
    }

    pub fn report(&mut self, node: NodeId, seen: Observation) {
        self.send(node, self.copy_report(node, seen)).reply.unwrap();
    }

    pub fn lose_host(&mut self, node: NodeId) {
        self.close(self.state.nodes[&node].session.unwrap());
    }

    /// Checks the reason that `explain` gives against a node.
    #[track_caller]
    pub fn assert_explains(&self, node: NodeId, expected: &str) {
        let explanation = scheduler::explain(&self.state, &slot("git", 0), self.now);
        let candidate = explanation.candidates.iter().find(|candidate| candidate.node == node).unwrap();
        let reasons: Vec<String> = candidate.refusals.iter().map(ToString::to_string).collect();
        assert!(reasons.iter().any(|reason| reason == expected), "{reasons:#?}\nlack: {expected}");
    }
}
