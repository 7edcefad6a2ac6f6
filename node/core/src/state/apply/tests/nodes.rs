//! Tests of nodes, the membership and cluster-wide settings.

use super::*;
use crate::command::{NodeChange, SealedValue, SecretWrite};
use crate::id::{SecretKeyId, SecretName};
use crate::state::labels::MAX_LABEL_BYTES;

fn label(node: NodeId, key: &str, value: Option<&str>) -> Command {
    let change = NodeChange::Label { key: key.to_owned(), value: value.map(str::to_owned) };
    Command::ChangeNode { node, change }
}

#[test]
fn a_membership_is_told_by_names_and_an_entry_without_content_is_counted() {
    let mut cluster = Cluster::new(3);
    let [one, two, three] = cluster.nodes[..] else { panic!("three nodes") };
    let at = cluster.next();
    let events = cluster.state.apply_membership(at, vec![[one, two].into(), [two, three].into()], [].into());
    let told = events.iter().map(told).collect::<Vec<_>>();
    assert_eq!(told, ["MembershipChanged - - -: voters: n1, n2 -> n2, n3"]);
    let at = cluster.next();
    cluster.state.apply_blank(at);
    assert_eq!(cluster.state.revision, at);
}

#[test]
fn a_token_that_names_a_role_wins_over_the_role_that_is_asked_for() {
    let mut cluster = Cluster::new(1);
    cluster.must(token("workers", [8; 32], Role::Worker));
    let worker = cluster.join([8; 32], Role::Witness, features::HIGHEST);
    let witness = cluster.join(TOKEN, Role::Witness, features::HIGHEST);
    let roles = [worker, witness].map(|node| cluster.state.nodes[&node].role);
    assert_eq!(roles, [Role::Worker, Role::Witness]);
}

#[test]
fn who_votes_is_not_removed() {
    let mut cluster = Cluster::new(3);
    let node = cluster.nodes[0];
    let remove = Command::RemoveNode { node, host_is_off: true };
    assert_eq!(cluster.refuses(remove.clone()), Refusal::NodeVotes(node_name(1)));
    cluster.state.apply_membership(cluster.next(), vec![[node].into()], [].into());
    assert_eq!(cluster.refuses(remove), Refusal::LastVoter(node_name(1)));
    let alive = Command::RemoveNode { node: cluster.nodes[1], host_is_off: true };
    assert_eq!(cluster.refuses(alive), Refusal::NodeAlive(node_name(2)));
}

#[test]
fn another_address_makes_another_list_of_voters_and_another_version_does_not() {
    let mut cluster = Cluster::new(1);
    let (node, old) = (cluster.nodes[0], cluster.state.addresses);
    let describe = |description| Command::DescribeNode { node, description };
    assert!(!cluster.changes(describe(description(features::HIGHEST))), "it says nothing new");
    let newer = NodeDescription { version: "newer".to_owned(), ..description(features::HIGHEST) };
    let told = cluster.tells(describe(newer.clone()));
    assert_eq!(told, ["NodeChanged n1 - -: node n1 was registered by agent version newer"]);
    assert_eq!(cluster.state.addresses, old);
    cluster.must(describe(NodeDescription { addresses: vec!["10.0.0.9:7420".to_owned()], ..newer }));
    assert_eq!(cluster.state.addresses, cluster.state.revision);
}

/// A label accepted under an older feature level can still be removed, even while other oversized labels exist.
#[test]
fn the_limit_of_labels_holds_from_its_level_on() {
    let mut cluster = Cluster::speaking(1, features::LEVEL_2_AGENT_NOTES);
    let node = cluster.nodes[0];
    let long = "x".repeat(MAX_LABEL_BYTES);
    cluster.must(label(node, "a", Some(&long)));
    cluster.must(label(node, "b", Some(&long)));
    cluster.must(Command::DescribeNode { node, description: description(features::HIGHEST) });
    cluster.must(Command::RaiseFeatures { to: features::HIGHEST });
    let limit = Refusal::Limit { what: "bytes of a label", limit: MAX_LABEL_BYTES };
    assert_eq!(cluster.refuses(label(node, "c", Some(&long))), limit);
    cluster.must(label(node, "a", None));
    assert_eq!(cluster.state.nodes[&node].labels.keys().collect::<Vec<_>>(), ["b"]);
}

/// From that level on, a worker's self-assigned labels attract no secrets. Placements that relied on them stay.
#[test]
fn what_a_worker_said_before_its_word_was_doubted_is_vouched_for() {
    let mut cluster = Cluster::speaking(3, features::LEVEL_2_AGENT_NOTES);
    let (key, secret) = (SecretKeyId([1; 16]), SecretName::new("password").expect("a name"));
    cluster.must(Command::OfferSecretKey { key });
    for node in cluster.nodes.clone() {
        cluster.must(Command::HoldSecretKey { node, key });
    }
    let (sealed, how) = (SealedValue::default(), SecretWrite::Create);
    cluster.must(Command::PutSecret(crate::command::PutSecret { name: secret.clone(), key, sealed, how }));
    let mut service = spec("db", Mode::Exclusive);
    let exec = service.tasks[0].driver.as_exec_mut().unwrap();
    exec.secrets.insert("PASSWORD".to_owned(), secret);
    service.placement.require = vec!["tier == trusted".parse().expect("a requirement")];
    cluster.put(service);
    let worker = cluster.join(TOKEN, Role::Worker, features::HIGHEST);
    let labels = [("tier".to_owned(), "trusted".to_owned())].into();
    let said = NodeDescription { labels, ..description(features::HIGHEST) };
    cluster.must(Command::DescribeNode { node: worker, description: said });
    for node in cluster.nodes.clone().into_iter().filter(|node| *node != worker) {
        cluster.must(Command::DescribeNode { node, description: description(features::HIGHEST) });
    }
    assert!(cluster.state.nodes[&worker].labels.is_empty());
    cluster.must(Command::RaiseFeatures { to: features::HIGHEST });
    assert_eq!(cluster.state.nodes[&worker].labels.get("tier").map(String::as_str), Some("trusted"));
}

#[test]
fn another_timing_is_told_and_the_same_one_is_not() {
    let mut cluster = Cluster::new(1);
    assert!(!cluster.changes(Command::SetTiming(Timing::LAN)));
    assert_eq!(cluster.tells(Command::SetTiming(Timing::WAN)).len(), 1);
    assert_eq!(cluster.state.cluster.as_ref().map(|cluster| cluster.timing), Some(Timing::WAN));
}
