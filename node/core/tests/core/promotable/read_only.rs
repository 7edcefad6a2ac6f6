//! Read-only standbys (P14) in the whole state.

use super::*;

const HOUR: Duration = Duration::from_secs(3600);

/// Two instances that can be promoted, and these read-only standbys.
fn declare(world: &mut World, standbys: &[(NodeId, Duration)]) -> Result<(), Refusal> {
    let mut spec = ServiceSpec { mode: Mode::Promotable(Replication::new(2)), ..postgres(15, 5432) };
    spec.read_only_standbys =
        standbys.iter().map(|(node, delay)| (world.state.nodes[node].name.clone(), *delay)).collect();
    world.put(spec).reply?;
    world.wait(Duration::from_secs(6));
    settle(world);
    Ok(())
}

/// Three nodes. The first, which the scheduler would otherwise choose, has the read-only member 2.
fn with_standby(delay: Duration) -> (World, NodeId) {
    let mut world = crate::secrets::world();
    crate::secrets::create_password(&mut world);
    let first = world.state.nodes.values().map(|node| node.id).min().unwrap();
    declare(&mut world, &[(first, delay)]).unwrap();
    assert_eq!(
        (primary(&world), node(&world, 2), set(&world).members[&2].read_only),
        (Some(0), first, Some(delay))
    );
    assert_eq!(set(&world).quorum.members, [0, 1].into());
    (world, first)
}

#[test]
fn only_a_standby_without_a_delay_receives_clients() {
    let (mut world, host) = with_standby(HOUR);
    let db = name("db");
    let readiness = |world: &World| world.state.endpoints(&db).last().unwrap().readiness;
    assert_eq!(readiness(&world), Readiness::NotServing);
    declare(&mut world, &[(host, Duration::ZERO)]).unwrap();
    assert_eq!((readiness(&world), set(&world).next_member), (Readiness::Ready, 3));
}

#[test]
fn a_read_only_standby_is_not_moved_or_needed_and_promoted_only_by_force() {
    let (mut world, host) = with_standby(Duration::ZERO);
    lose(&mut world, 1);
    assert_eq!(world.state.describe_need(&slot("db", 2)), None);
    lose(&mut world, 0);
    assert!(settle(&mut world).0.is_empty());
    assert_eq!(world.state.describe_need(&slot("db", 2)), None);
    for command in [
        promotion(PromotionCommand::Switchover { to: Some(host) }),
        promotion(PromotionCommand::Promote { node: host, accept_loss: false }),
        Command::MoveInstance { slot: slot("db", 2), to: None },
    ] {
        let refusal = world.apply(command).reply.unwrap_err().to_string();
        assert!(refusal.contains("is a read-only standby"), "{refusal}");
    }
    world.must(promotion(PromotionCommand::Promote { node: host, accept_loss: true }));
    settle(&mut world);
    assert_eq!((primary(&world), set(&world).members.len()), (Some(2), 3));
}

#[test]
fn a_node_changes_its_kind_by_getting_a_new_member() {
    let (mut world, host) = with_standby(HOUR);
    let (first, second) = (node(&world, 0), node(&world, 1));
    let refusal = declare(&mut world, &[(first, HOUR)]).unwrap_err().to_string();
    assert!(refusal.contains("has the primary"), "{refusal}");

    // Without a node for its replacement, the standby that confirms commits stays.
    declare(&mut world, &[(host, HOUR), (second, HOUR)]).unwrap();
    assert!(set(&world).member_on(second) == Some(1) && !set(&world).members[&1].is_retiring);

    declare(&mut world, &[(second, HOUR)]).unwrap();
    assert_eq!((node(&world, 3), node(&world, 4)), (host, second));
    assert!(set(&world).is_delayed(4) && set(&world).quorum.members == [0, 3].into());
}
