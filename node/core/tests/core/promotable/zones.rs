//! The first placement across zones, and the simulated loss of a zone compared with the result of that loss.

use muster_core::problem::zones::outages;
use muster_core::spec::{HostPath, WhenAlone};

use super::*;

/// A service with one member in each listed zone; the first is the primary. The voters are other nodes, in zones of their own.
fn in_zones(zones: &[&str], confirmed_by: u32, when_alone: WhenAlone) -> World {
    let count = u32::try_from(zones.len()).unwrap();
    let mut world = World::new(u64::from(count) + 3, 3);
    for node in world.state.membership.voters() {
        world.must(Command::ChangeNode { node, change: NodeChange::Cordon(true) });
        label(&mut world, node, &format!("voter-{node}"));
    }
    let mode = Mode::Promotable(
        Replication { when_alone, ..Replication::new(count) }.with_bare_number(confirmed_by),
    );
    world.put(ServiceSpec { mode, ..database(count) }).reply.unwrap();
    assert_eq!(settle(&mut world).0, [0]);
    for (member, zone) in (0..).zip(zones) {
        let node = node(&world, member);
        label(&mut world, node, zone);
    }
    world
}

fn reported(world: &World) -> Vec<String> {
    let db = name("db");
    outages(&world.state, &db, &Assessment::of(&world.state, &db, world.now).unwrap())
}

fn commits(world: &World) -> bool {
    let assessment = Assessment::of(&world.state, &name("db"), world.now).unwrap();
    assessment.open_primary().is_some() && !assessment.are_commits_blocked()
}

#[test]
fn a_zone_is_reported_exactly_if_its_loss_stops_the_writes() {
    use WhenAlone::{GoOn, Wait};
    let both = "set confirmed_by = 2 and when_alone = \"go-on\", or";
    for (zones, confirmed_by, when_alone, remedy) in [
        (&["a", "b", "c"][..], 1, Wait, None),
        (&["a", "a", "b"], 1, Wait, Some(both)),
        (&["a", "a", "b"], 1, GoOn, Some("set confirmed_by = 2, or")),
        (&["a", "a", "b"], 2, GoOn, None),
        (&["b", "a", "a"], 1, Wait, Some(both)),
        (&["a", "a", "b", "b"], 2, GoOn, None),
        (&["a", "a", "b", "b"], 2, Wait, Some("set when_alone = \"go-on\", or")),
        (&["a", "a", "b", "b", "c"], 1, Wait, Some("set confirmed_by = 2, or")),
        (&["a", "a", "b", "b", "c"], 2, Wait, None),
    ] {
        let mut world = in_zones(zones, confirmed_by, when_alone);
        let found = reported(&world);
        let case = format!("{zones:?} {confirmed_by} {when_alone:?}: {found:?}");
        assert_eq!(found.is_empty(), remedy.is_none(), "{case}");
        let is_expected =
            |text: &String| text.contains("zone a: ") && remedy.is_some_and(|it| text.contains(it));
        assert!(found.first().is_none_or(is_expected), "{case}");
        for (member, _) in (0..).zip(zones).filter(|(_, zone)| **zone == "a") {
            lose(&mut world, member);
        }
        settle(&mut world);
        assert_eq!(commits(&world), remedy.is_none(), "{case}");
    }
}

#[test]
fn a_service_in_one_zone_is_not_expected_to_survive_it() {
    assert!(reported(&in_zones(&["a", "a", "a"], 1, WhenAlone::Wait)).is_empty());
}

#[test]
fn a_missing_standby_is_the_remedy_if_the_settings_suffice() {
    let mut world = in_zones(&["a", "a", "b", "b", "c"], 2, WhenAlone::Wait);
    lose(&mut world, 4);
    let found = reported(&world);
    assert!(found.len() == 2 && found.iter().all(|it| it.contains("start or repair")), "{found:?}");
}

#[test]
fn a_zone_that_holds_the_quorum_is_left_to_the_problem_of_the_voters() {
    let mut world = in_zones(&["a", "a", "b"], 1, WhenAlone::Wait);
    for voter in world.state.membership.voters() {
        label(&mut world, voter, "a");
    }
    assert!(reported(&world).is_empty());
}

#[test]
fn a_new_service_waits_for_the_report_of_a_distant_zone() {
    let mut world = World::new(4, 3);
    let nodes: Vec<NodeId> = world.state.nodes.keys().copied().collect();
    for (node, zone) in nodes.iter().zip(["a", "a", "b", "c"]) {
        label(&mut world, *node, zone);
    }
    let mut spec = database(3);
    spec.placement.spread = Some("zone".to_owned());
    spec.tasks[0].needs = [HostPath::Exists("/srv".to_owned())].into();
    world.put(spec).reply.unwrap();
    let report = |world: &mut World, node: NodeId| {
        let session = world.state.nodes[&node].session.unwrap();
        let looked = world.state.services[&name("db")].declared;
        world.must(Command::NotePaths { node, session, missing: [].into(), looked });
    };
    let placed = |world: &mut World| -> Vec<NodeId> {
        world.schedule();
        world.state.slots.values().filter_map(|slot| Some(slot.current()?.node)).collect()
    };
    for node in &nodes[..3] {
        report(&mut world, *node);
    }
    assert!(placed(&mut world).is_empty());

    let mut silent = world.clone();
    silent.wait(Duration::from_secs(6));
    assert_eq!(placed(&mut silent).len(), 3, "the wait is limited");

    report(&mut world, nodes[3]);
    let found = placed(&mut world);
    assert!(found.len() == 3 && nodes[2..].iter().all(|node| found.contains(node)), "{found:?}");
}
