//! Derives the order in which the services of a project start.

use std::collections::BTreeSet;

use muster_core::id::ServiceName;
use muster_core::spec::file::ModeName;

use super::super::member::Member;
use super::databases::Database;
use super::layout::Layout;

/// Pairs of a service and one that it starts after. A dependency that would close a cycle is omitted.
pub fn start_order(
    members: &[Member],
    databases: &[Database],
    layout: &Layout,
) -> BTreeSet<(ServiceName, ServiceName)> {
    let mut needs: Vec<(&Member, &str)> = Vec::new();
    // A separate container usually needs the database among the others, and comes first.
    let (together, separate): (Vec<&Member>, Vec<&Member>) =
        members.iter().partition(|it| it.mode == ModeName::Exclusive);
    for member in separate.into_iter().chain(together) {
        let used = databases.iter().map(|it| &it.member).filter(|server| !member.mentions(server).is_empty());
        // The new version of a worker needs the migration that comes with its image.
        let migrating = members
            .iter()
            .filter(|it| it.extension.release.is_some() && it.container().image == member.container().image);
        needs.extend(member.depends_on.iter().map(|(name, _)| (member, name.as_str())));
        needs.extend(used.chain(migrating).map(|other| (member, other.name.as_str())));
    }

    let mut order = BTreeSet::new();
    for (member, needed) in needs {
        let Some((service, needed)) = layout.service_of(&member.name).zip(layout.service_of(needed)) else {
            continue;
        };
        if !leads_to(&order, needed, service) {
            order.insert((service.clone(), needed.clone()));
        }
    }
    order
}

/// Whether `from` is `to`, or starts after it.
fn leads_to(order: &BTreeSet<(ServiceName, ServiceName)>, from: &ServiceName, to: &ServiceName) -> bool {
    let mut reached = BTreeSet::from([from]);
    while let Some((_, next)) =
        order.iter().find(|(service, needed)| reached.contains(service) && !reached.contains(needed))
    {
        reached.insert(next);
    }
    reached.contains(to)
}
