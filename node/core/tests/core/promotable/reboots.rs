//! Reboots and simultaneous drains of the hosts of a database.

use muster_core::command::Command;
use muster_core::scheduler;

use super::{drain, node, obey, primary, running, set, settle};
use crate::reboots::{SETTLED, gets_turn, obstacle, reboot};
use crate::world::{name, slot};

#[test]
fn the_next_host_waits_until_the_standby_of_the_previous_one_is_in_sync() {
    let mut world = running(3);
    for member in 0..3 {
        let (host, next) = (node(&world, member), node(&world, (member + 1) % 3));
        assert!(gets_turn(&mut world, host));
        settle(&mut world);
        assert!(primary(&world).is_some_and(|primary| primary != member));
        reboot(&mut world, host);
        world.come_to_rest();
        world.wait(SETTLED);
        let expected = format!("db/{member} on {} is not in sync", world.state.name_of(host));
        assert_eq!(obstacle(&world, next), Some(expected));
        assert_eq!(obstacle(&world, host), None, "its own standby is no reason to wait");
        settle(&mut world);
    }
}

#[test]
fn a_stopped_database_delays_no_reboot() {
    let mut world = running(3);
    world.must(Command::SetServiceWanted { service: name("db"), wanted: false });
    settle(&mut world);
    let host = node(&world, 0);
    assert!(gets_turn(&mut world, host));
}

#[test]
fn the_target_of_a_switchover_is_not_stopped_by_the_drain_of_its_own_host() {
    let mut world = running(3);
    drain(&mut world, 0);
    let (target, _) = set(&world).primary().unwrap().switchover.unwrap();
    drain(&mut world, target);
    // The target is needed until it has been promoted, also after the old primary has stopped.
    while primary(&world) != Some(target) {
        world.schedule();
        assert!(world.state.slots[&slot("db", target)].current().is_some_and(|it| !it.is_revoking()));
        let of_hosts = scheduler::reports(&world.state).into_iter().next();
        let command = of_hosts.or_else(|| (0..3).find_map(|member| obey(&world, member)));
        world.must(command.expect("the switchover finishes"));
    }
}
