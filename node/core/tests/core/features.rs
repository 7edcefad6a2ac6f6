//! Tests the active feature level: old logs keep their meaning, and an agent that does not support the level is refused.

use std::collections::BTreeSet;

use muster_core::command::{Command, NodeDescription, Observation, StopCause, Stopped};
use muster_core::id::{BootId, NodeId, Revision, SessionId};
use muster_core::refusal::Refusal;
use muster_core::scheduler;
use muster_core::spec::{HostPath, Mode, ServiceSpec};
use muster_core::state::features;
use muster_core::state::slot::{InstanceState, Placement};

use super::world::{GUARD, World, name, slot, spec};
use crate::levels;

fn describe(world: &mut World, node: NodeId, level: u32) -> Result<(), Refusal> {
    let old = world.state.nodes[&node].description.clone();
    let description = NodeDescription { features: (features::LOWEST, level), ..old };
    world.apply(Command::DescribeNode { node, description }).reply.map(drop)
}

#[test]
fn a_level_is_activated_once_all_agents_support_it() {
    let mut world = World::with_features(3, 3, levels::V0_1);
    assert_eq!(world.state.features, 0);
    let nodes: Vec<NodeId> = world.state.nodes.keys().copied().collect();
    for node in &nodes {
        assert_eq!(world.state.due_raise(None), None, "an agent would stop at the command");
        let too_early = world.apply(Command::RaiseFeatures { to: features::HIGHEST }).reply;
        assert!(matches!(too_early, Err(Refusal::AgentTooOld { .. })), "{too_early:?}");
        describe(&mut world, *node, features::HIGHEST).unwrap();
    }
    assert_eq!(world.state.due_raise(None), Some(Command::RaiseFeatures { to: features::HIGHEST }));
    world.must(Command::RaiseFeatures { to: features::HIGHEST });
    assert_eq!((world.state.features, world.state.due_raise(None)), (features::HIGHEST, None));
    let back = describe(&mut world, nodes[0], levels::V0_1);
    assert!(matches!(back, Err(Refusal::AgentTooOld { .. })), "{back:?}");
}

#[test]
fn only_a_state_from_before_the_previous_release_is_raised_without_its_lost_nodes() {
    let forced = Command::ForceRaise { to: features::HIGHEST };
    for level in [levels::V0_1, levels::V0_5, features::PREVIOUS] {
        let mut world = World::with_features(3, 3, level);
        let nodes: Vec<NodeId> = world.state.nodes.keys().copied().collect();
        let due =
            |world: &World, count| world.state.due_raise(Some(&nodes[..count].iter().copied().collect()));

        describe(&mut world, nodes[0], features::HIGHEST).unwrap();
        assert_eq!(due(&world, 1), None, "the older voters are a majority");
        describe(&mut world, nodes[1], features::HIGHEST).unwrap();
        assert_eq!(due(&world, 3), None, "an older agent responds");
        assert_eq!(world.state.due_raise(None), None, "the leader does not know who responds");

        let is_older = level < features::PREVIOUS;
        assert_eq!(
            (world.state.awaits_raise(), due(&world, 2)),
            (is_older, is_older.then(|| forced.clone()))
        );
        assert_eq!(world.apply(forced.clone()).reply.is_ok(), is_older);
        assert_eq!((world.state.awaits_raise(), world.state.is_upgrading()), (false, !is_older));
        if is_older {
            assert!(matches!(
                describe(&mut world, nodes[2], features::PREVIOUS),
                Err(Refusal::AgentTooOld { .. })
            ));
        }
        describe(&mut world, nodes[2], features::HIGHEST).unwrap();
    }
}

/// A command that an older version accepted is accepted again when its log is replayed.
#[test]
fn a_log_of_an_older_version_replays_unchanged() {
    let mut world = World::with_features(3, 3, levels::V0_1);
    world.put(spec("db", Mode::Exclusive)).reply.unwrap();
    world.schedule();
    let held = world.state.slots[&slot("db", 0)].placements[0].clone();
    let stopped = |guard_boot| {
        let (slot, why) = (slot("db", 0), StopCause::Revoked);
        let (node, session, generation) = (held.node, held.session, held.generation);
        Command::Stopped(Stopped { slot, node, session, generation, guard_boot, why })
    };
    let mut new = World { state: world.state.clone(), now: world.now };
    for node in world.state.nodes.keys() {
        describe(&mut new, *node, features::HIGHEST).unwrap();
    }
    new.must(Command::RaiseFeatures { to: features::HIGHEST });
    assert!(new.apply(stopped(None)).reply.is_err());
    assert!(new.apply(stopped(Some(BootId(99)))).reply.is_err(), "another guard's word");
    assert!(world.apply(stopped(None)).reply.is_ok());
}

/// A partitioned host keeps running a replicated instance. If that instance were dropped with its node, it would run alongside
/// the exclusive instance that the service may later have.
#[test]
fn a_node_that_may_still_run_something_is_removed_only_when_its_host_is_off() {
    let mut world = World::new(4, 3);
    let lost = *world.state.nodes.keys().next_back().unwrap();
    world.put(spec("web", Mode::Everywhere)).reply.unwrap();
    world.schedule();
    world.close(world.state.nodes[&lost].session.unwrap());
    let remove = |host_is_off| Command::RemoveNode { node: lost, host_is_off };
    let refused = world.apply(remove(false)).reply.unwrap_err();
    let instances = format!("web/{lost}");
    assert_eq!(refused, Refusal::MayStillRun { node: world.state.node_name(lost).unwrap(), instances });
    world.must(remove(true));
    assert!(!world.state.nodes.contains_key(&lost));
}

/// A cluster at the feature level of a released version, which behaves like that version's agents.
struct Released(World);

impl Released {
    fn new(level: u32) -> Self {
        Self(World::with_features(3, 3, level))
    }

    fn raise(&mut self) {
        for node in self.0.state.nodes.keys().copied().collect::<Vec<_>>() {
            describe(&mut self.0, node, features::HIGHEST).unwrap();
        }
        self.0.must(Command::RaiseFeatures { to: features::HIGHEST });
    }

    /// Whether an entry has the same effect as `known`, the part of it that an older agent decodes.
    fn means(&self, entry: Command, known: Command) -> bool {
        let play = |command| {
            let mut world = World { state: self.0.state.clone(), now: self.0.now };
            let outcome = world.must(command);
            (outcome, world.state)
        };
        play(entry) == play(known)
    }

    fn put(&mut self, spec: ServiceSpec) {
        self.0.put(spec).reply.unwrap();
    }

    fn current(&self, index: u64) -> Placement {
        self.0.state.slots[&slot("web", index)].current().unwrap().clone()
    }

    fn session(&self, node: NodeId) -> SessionId {
        self.0.state.nodes[&node].session.unwrap()
    }

    fn is_paused(&self) -> bool {
        self.0.state.services[&name("web")].is_paused()
    }

    /// Two instances run, and the first is restarted for a new spec.
    fn half_updated(level: u32) -> Self {
        let mut log = Self::new(level);
        log.put(web("/bin/one"));
        log.0.schedule();
        log.put(web("/bin/two"));
        log.0.schedule();
        let revoked = (0..2).map(|index| (index, log.current(index))).find(|(_, p)| p.is_revoking());
        let (index, old) = revoked.expect("an update begins");
        assert_eq!(index, 0);
        log.0.must(Command::Stopped(Stopped {
            slot: slot("web", index),
            node: old.node,
            session: old.session,
            generation: old.generation,
            guard_boot: Some(GUARD),
            why: StopCause::Revoked,
        }));
        log
    }
}

fn web(command: &str) -> ServiceSpec {
    let mut web = spec("web", Mode::Replicated { count: 2 });
    let exec = web.tasks[0].driver.as_exec_mut().unwrap();
    exec.command = vec![command.to_owned()];
    web
}

#[test]
fn new_command_fields_are_ignored_below_their_feature_level() {
    let log = Released::half_updated(levels::V0_1);
    let new = log.current(0);
    let (node, session) = (new.node, log.session(new.node));
    let note = |gone, not_replicating| Command::NoteAgent { session, gone, not_replicating };
    assert!(log.means(note(true, true), note(true, false)));
    let missing = |paths: &[&str], looked| {
        let missing = paths.iter().map(|path| HostPath::Exists((*path).to_owned())).collect::<BTreeSet<_>>();
        Command::NotePaths { node, session, missing, looked }
    };
    for paths in [&[][..], &["/data"]] {
        assert!(log.means(missing(paths, Revision(9)), missing(paths, Revision(0))));
    }
    let seen = |why: Option<&str>| {
        let (slot, generation, state) = (slot("web", 0), new.generation, InstanceState::Running);
        let (message, restarted_for) = (None, why.map(str::to_owned));
        let restarts = 1;
        Command::Observe(Observation {
            slot,
            node,
            generation,
            state,
            restarts,
            message,
            restarted_for,
            updated: Revision(0),
        })
    };
    assert!(log.means(seen(Some("it ended")), seen(None)));

    // A plan that older agents accept must not be stale here.
    let mut log = log;
    let planned_on = log.0.state.topology;
    log.0.must(missing(&[], Revision(9)));
    assert_eq!(log.0.state.topology, planned_on);
    log.raise();
    assert!(!log.means(note(true, true), note(true, false)));
    assert!(!log.means(missing(&[], Revision(9)), missing(&[], Revision(0))));
    assert!(!log.means(seen(Some("it ended")), seen(None)));
}

#[test]
fn a_rollback_restarts_all_instances_below_the_feature_level() {
    let rollbacks = [
        Command::PutServices { services: vec![web("/bin/one")], if_revision: None },
        Command::RollbackService { service: name("web") },
    ];
    for back in rollbacks {
        for is_raised in [false, true] {
            let mut log = Released::half_updated(if is_raised { levels::V0_1B } else { levels::V0_1 });
            log.0.must(back.clone());
            let web = &log.0.state.services[&name("web")];
            assert_eq!(web.rollout == log.0.state.revision, !is_raised, "{back:?}");
        }
    }
}

#[test]
fn the_oldest_version_is_evicted_first_below_the_feature_level() {
    for is_raised in [false, true] {
        let mut log = Released::half_updated(if is_raised { levels::V0_1B } else { levels::V0_1 });
        for priority in 1..9 {
            log.put(ServiceSpec { priority, ..web("/bin/two") });
        }
        let runs = log.current(1).made;
        assert_eq!(log.0.state.services[&name("web")].kept(runs).is_some(), is_raised);
    }
}

#[test]
fn a_lost_instance_completes_no_removal_below_the_feature_level() {
    let mut log = Released::new(levels::V0_1);
    log.put(spec("db", Mode::Exclusive));
    log.0.schedule();
    log.0.must(Command::RemoveService { service: name("db") });
    let home = log.0.state.slots[&slot("db", 0)].current().unwrap().node;
    log.0.close(log.session(home));
    log.0.open(home, Vec::new()).reply.unwrap();
    log.0.schedule();
    assert!(log.0.state.services.contains_key(&name("db")));
    log.raise();
    assert!(!log.0.state.services.contains_key(&name("db")), "nothing else would end it");
}

#[test]
fn an_update_does_not_wait_for_probes_below_the_feature_level() {
    let mut log = Released::new(levels::V0_1);
    log.put(web("/bin/one"));
    log.0.schedule();
    let mut new = web("/bin/two");
    new.tasks[0].needs = [HostPath::Exists("/data".to_owned())].into();
    log.put(new);
    let planned = |log: &Released| scheduler::plan(&log.0.state, log.0.now).actions.len();
    assert_eq!(planned(&log), 1);
    for node in log.0.state.nodes.keys().copied().collect::<Vec<_>>() {
        let missing = BTreeSet::from([HostPath::Exists("/data".to_owned())]);
        let (session, looked) = (log.session(node), log.0.state.revision);
        log.0.must(Command::NotePaths { node, session, missing, looked });
    }
    log.0.must(Command::RestartService { service: name("web") });
    assert!(!log.is_paused(), "they don't end an update for that");
    log.raise();
    log.0.must(Command::RestartService { service: name("web") });
    assert!(!log.is_paused(), "nobody has said yet for what was looked");
    assert_eq!(planned(&log), 0);
}
