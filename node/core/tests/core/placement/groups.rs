//! Services that name each other with `with`.

use muster_core::id::NodeId;
use muster_core::spec::Mode;

use crate::world::{World, name, slot, spec};

/// `c` finds `d` on both nodes, but `e` on one only.
#[test]
fn an_affinity_group_is_placed_on_the_node_with_all_its_members() {
    let mut world = World::new(2, 1);
    let group = [
        ("c", Mode::Replicated { count: 2 }, vec!["d", "e"]),
        ("d", Mode::Everywhere, vec!["c"]),
        ("e", Mode::Exclusive, vec!["c", "d"]),
    ];
    for (service, mode, with) in group {
        let mut spec = spec(service, mode);
        spec.placement.with = with.into_iter().map(name).collect();
        world.put(spec).reply.unwrap();
    }
    world.schedule();
    let home =
        |service, index| -> NodeId { world.state.slots[&slot(service, index)].current().unwrap().node };
    assert_eq!([home("c", 0), home("c", 1)], [home("e", 0); 2]);
}
