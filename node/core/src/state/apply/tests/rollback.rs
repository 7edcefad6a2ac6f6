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
fn a_rollback_goes_one_declaration_back_each_time_and_ends_at_the_oldest() {
    let mut cluster = Cluster::new(1);
    let made = declare(&mut cluster, 1..=4);
    for priority in [3, 2, 1] {
        cluster.must(back());
        assert_eq!(in_force(&cluster), priority);
    }
    assert_eq!(cluster.refuses(back()), Refusal::NothingToRollBack(name("web")));
    // A spec that was rolled back is retained, and can be selected explicitly.
    let told = cluster.tells(back_to(made[3]));
    let message = format!("service web was rolled back to revision {}", made[3]);
    assert_eq!(told, [format!("ServiceRolledBack - web -: {message}")]);
    assert_eq!(in_force(&cluster), 4);
    cluster.must(back());
    assert_eq!(in_force(&cluster), 1, "that was in force before");
}

#[test]
fn a_new_declaration_after_a_rollback_does_not_lead_back_to_what_was_left() {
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
fn a_named_declaration_is_gone_to_at_once() {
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
fn what_was_left_is_forgotten_first() {
    let mut cluster = Cluster::new(1);
    declare(&mut cluster, 1..=3);
    cluster.must(back());
    let last = u32::try_from(KEPT_DECLARATIONS).expect("a small number") + 2;
    declare(&mut cluster, 4..=last);
    let former = cluster.state.services[&name("web")].former.iter();
    assert_eq!(former.map(|former| former.spec.priority).collect::<Vec<_>>(), [1, 2, 4, 5, 6]);
}

#[test]
fn a_scale_uses_no_declaration_up() {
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
fn before_every_agent_knows_it_the_state_stays_that_of_older_agents() {
    let mut cluster = Cluster::speaking(1, features::LEVEL_3_STRICT_APPLY);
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
fn what_was_declared_before_every_agent_knew_it_is_gone_back_to_without_its_revision() {
    let mut cluster = Cluster::speaking(1, features::LEVEL_3_STRICT_APPLY);
    declare(&mut cluster, 1..=2);
    let (node, description) = (cluster.nodes[0], description(features::HIGHEST));
    cluster.must(Command::DescribeNode { node, description });
    cluster.must(Command::RaiseFeatures { to: features::HIGHEST });
    let told = cluster.tells(back());
    assert_eq!(told, ["ServiceRolledBack - web -: service web was rolled back to its previous version"]);
    assert_eq!((in_force(&cluster), cluster.state.services[&name("web")].made), (1, cluster.state.revision));
}
