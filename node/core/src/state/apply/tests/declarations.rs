//! Tests of applying service specs.

use super::*;
use crate::state::apply::{Declared, MAX_SERVICES};
use crate::state::service::KEPT_DECLARATIONS;

fn put(spec: ServiceSpec, if_revision: Option<Revision>) -> Command {
    Command::PutServices { services: vec![spec], if_revision }
}

fn prioritised(priority: u32) -> ServiceSpec {
    ServiceSpec { priority, ..spec("db", Mode::Exclusive) }
}

#[test]
fn apply_reports_created_changed_or_unchanged() {
    let mut cluster = Cluster::new(1);
    let steps = [
        (prioritised(1), Declared::Created, vec!["ServiceApplied - db -: service db was created"]),
        (prioritised(1), Declared::Unchanged, vec![]),
        (prioritised(2), Declared::Changed, vec!["ServiceApplied - db -: service db was changed"]),
    ];
    for (spec, declared, events) in steps {
        let outcome = cluster.must(put(spec, None));
        let reply = outcome.reply.expect("a reply");
        assert_eq!(reply.value, ReplyValue::Services(vec![(name("db"), declared)]));
        assert_eq!(reply.changed, declared != Declared::Unchanged);
        assert_eq!(outcome.events.iter().map(summary).collect::<Vec<_>>(), events);
    }
    assert_eq!(Declared::Unchanged.as_str(), "unchanged");
}

#[test]
fn compare_and_set_accepts_the_spec_revision_or_a_later_one() {
    let mut cluster = Cluster::new(1);
    cluster.put(prioritised(1));
    let declared = cluster.state.services[&name("db")].declared;
    let earlier = Revision(declared.0 - 1);
    let stale = Refusal::RevisionMismatch { expected: earlier, actual: declared, service: name("db") };
    assert_eq!(cluster.refuses(put(prioritised(2), Some(earlier))), stale);
    cluster.must(put(prioritised(2), Some(declared)));
    cluster.must(put(prioritised(3), Some(cluster.next())));
}

#[test]
fn spec_history_is_bounded() {
    let mut cluster = Cluster::new(1);
    let all = u32::try_from(KEPT_DECLARATIONS).expect("a small number") + 3;
    for priority in 1..=all {
        cluster.put(prioritised(priority));
    }
    let kept = cluster.state.services[&name("db")].former.iter().map(|former| former.spec.priority);
    assert_eq!(kept.collect::<Vec<_>>(), (3..all).collect::<Vec<_>>(), "without the one that is in force");
}

#[test]
fn existing_services_can_be_updated_at_the_service_limit() {
    let mut cluster = Cluster::new(1);
    cluster.put(prioritised(1));
    let one = cluster.state.services[&name("db")].clone();
    for number in 2..MAX_SERVICES {
        let mut another = (*one).clone();
        another.spec = ServiceSpec { name: name(&format!("s{number}")), ..(*one.spec).clone() }.into();
        cluster.state.services.insert(another.spec.name.clone(), another.into());
    }
    cluster.put(spec("last", Mode::Exclusive));
    assert_eq!(cluster.state.services.len(), MAX_SERVICES);
    cluster.put(prioritised(2));
    let limit = Refusal::Limit { resource: "services", limit: MAX_SERVICES };
    assert_eq!(cluster.refuses(put(spec("more", Mode::Exclusive), None)), limit);
}

#[test]
fn the_mode_changes_only_while_nothing_is_placed() {
    let mut cluster = Cluster::new(1);
    cluster.put(prioritised(1));
    cluster.put(spec("db", Mode::Everywhere));
    cluster.put(prioritised(1));
    cluster.place(&slot("db", 0), cluster.nodes[0]);
    let refused = cluster.refuses(put(spec("db", Mode::Everywhere), None));
    assert_eq!(refused, Refusal::ModeOfPlaced(name("db")));
    cluster.put(prioritised(2));
}
