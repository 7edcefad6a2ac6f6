//! Tests of rollbacks to previous specs.

use super::*;
use crate::state::service::KEPT_DECLARATIONS;

fn back() -> Command {
    Command::RollbackService { service: name("web") }
}

fn back_to(made: Revision) -> Command {
    Command::RollbackTo { service: name("web"), made }
}

fn prioritised(priority: u32) -> ServiceSpec {
    ServiceSpec { priority, ..spec("web", Mode::Replicated { count: 2 }) }
}

/// Applies a spec for each priority in turn, and returns the revision that identifies each.
fn declare(cluster: &mut Cluster, priorities: std::ops::RangeInclusive<u32>) -> Vec<Revision> {
    let mut made = Vec::new();
    for priority in priorities {
        made.push(cluster.put(prioritised(priority)).revision);
    }
    made
}

fn in_force(cluster: &Cluster) -> u32 {
    cluster.state.services[&name("web")].spec.priority
}

#[test]
fn each_rollback_goes_back_one_version_until_the_oldest() {
    let mut cluster = Cluster::new(1);
    let made = declare(&mut cluster, 1..=4);
    for priority in [3, 2, 1] {
        cluster.must(back());
        assert_eq!(in_force(&cluster), priority);
    }
    assert_eq!(cluster.refuses(back()), Refusal::NothingToRollBack(name("web")));
    // A spec that was rolled back is retained, and can be selected explicitly.
    let events = cluster.events_of(back_to(made[3]));
    let message = format!("service web was rolled back to revision {}", made[3]);
    assert_eq!(events, [format!("ServiceRolledBack - web -: {message}")]);
    assert_eq!(in_force(&cluster), 4);
    cluster.must(back());
    assert_eq!(in_force(&cluster), 1, "that was in force before");
}

#[test]
fn a_rollback_skips_versions_that_were_rolled_back_before() {
    let mut cluster = Cluster::new(1);
    declare(&mut cluster, 1..=3);
    cluster.must(back());
    declare(&mut cluster, 4..=4);
    for priority in [2, 1] {
        cluster.must(back());
        assert_eq!(in_force(&cluster), priority, "3 was bad");
    }
    cluster.refuses(back());
}

#[test]
fn a_rollback_to_a_revision_goes_there_directly() {
    let mut cluster = Cluster::new(1);
    let made = declare(&mut cluster, 1..=5);
    cluster.must(back_to(made[1]));
    assert_eq!(in_force(&cluster), 2);
    assert!(!cluster.changes(back_to(made[1])), "it is in force");
    cluster.must(back());
    assert_eq!(in_force(&cluster), 1);
    assert_eq!(cluster.refuses(back_to(Revision(1))), Refusal::NothingToRollBack(name("web")));
    let kept = cluster.state.services[&name("web")].former.len();
    assert_eq!(kept, 4, "a way back loses none");
}

#[test]
fn rolled_back_versions_are_evicted_first() {
    let mut cluster = Cluster::new(1);
    declare(&mut cluster, 1..=3);
    cluster.must(back());
    let last = u32::try_from(KEPT_DECLARATIONS).expect("a small number") + 2;
    declare(&mut cluster, 4..=last);
    let former = cluster.state.services[&name("web")].former.iter();
    assert_eq!(former.map(|former| former.spec.priority).collect::<Vec<_>>(), [1, 2, 4, 5, 6]);
}

#[test]
fn scaling_adds_no_version_to_the_history() {
    let mut cluster = Cluster::new(1);
    let made = declare(&mut cluster, 1..=2);
    for count in 3..20 {
        cluster.must(Command::ScaleService { service: name("web"), count });
    }
    let web = cluster.state.services[&name("web")].clone();
    assert_eq!((web.former.len(), web.made()), (1, made[1]));
    assert!(web.declared > made[1], "who applies a file must see that it was changed");
    cluster.must(back());
    assert_eq!(in_force(&cluster), 1);
    cluster.must(back_to(made[1]));
    assert_eq!(cluster.state.services[&name("web")].spec.mode, Mode::Replicated { count: 19 });
}

#[test]
fn version_history_keeps_its_old_form_below_the_feature_level() {
    let mut cluster = Cluster::at_level(1, features::LOWEST);
    declare(&mut cluster, 1..=2);
    cluster.must(Command::ScaleService { service: name("web"), count: 3 });
    for priority in [2, 2] {
        cluster.must(back());
        assert_eq!(in_force(&cluster), priority);
    }
    let web = cluster.state.services[&name("web")].clone();
    let unmarked = |former: &crate::state::service::Former| former.made == Revision(0) && !former.left;
    assert!(web.made == Revision(0) && web.former.iter().all(unmarked), "{web:?}");
    assert_eq!(web.former.len(), 2);
}

#[test]
fn a_version_from_an_older_feature_level_is_restored_without_revision() {
    let mut cluster = Cluster::at_level(1, features::LOWEST);
    declare(&mut cluster, 1..=2);
    let (node, description) = (cluster.nodes[0], description(features::HIGHEST));
    cluster.must(Command::DescribeNode { node, description });
    cluster.must(Command::RaiseFeatures { to: features::HIGHEST });
    let events = cluster.events_of(back());
    assert_eq!(events, ["ServiceRolledBack - web -: service web was rolled back to its previous version"]);
    assert_eq!((in_force(&cluster), cluster.state.services[&name("web")].made), (1, cluster.state.revision));
}
