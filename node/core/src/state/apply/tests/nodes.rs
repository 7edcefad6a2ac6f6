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
fn membership_events_name_nodes_and_blank_entries_advance_the_revision() {
    let mut cluster = Cluster::new(3);
    let [one, two, three] = cluster.nodes[..] else { panic!("three nodes") };
    let at = cluster.next();
    let events = cluster.state.apply_membership(at, vec![[one, two].into(), [two, three].into()], [].into());
    let summary = events.iter().map(summary).collect::<Vec<_>>();
    assert_eq!(summary, ["MembershipChanged - - -: voters: n1, n2 -> n2, n3"]);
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
fn a_voter_or_a_live_node_cannot_be_removed() {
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
fn voter_list_changes_with_an_address_but_not_with_an_agent_version() {
    let mut cluster = Cluster::new(1);
    let (node, old) = (cluster.nodes[0], cluster.state.addresses);
    let describe = |description| Command::DescribeNode { node, description };
    assert!(!cluster.changes(describe(description(features::HIGHEST))), "it says nothing new");
    let newer = NodeDescription { version: "newer".to_owned(), ..description(features::HIGHEST) };
    let events = cluster.events_of(describe(newer.clone()));
    assert_eq!(events, ["NodeChanged n1 - -: node n1 was registered by agent version newer"]);
    assert_eq!(cluster.state.addresses, old);
    cluster.must(describe(NodeDescription { addresses: vec!["10.0.0.9:7420".to_owned()], ..newer }));
    assert_eq!(cluster.state.addresses, cluster.state.revision);
}

/// A label accepted under an older feature level can still be removed, even while other oversized labels exist.
#[test]
fn label_limits_apply_from_their_feature_level() {
    let mut cluster = Cluster::at_level(1, features::LOWEST);
    let node = cluster.nodes[0];
    let long = "x".repeat(MAX_LABEL_BYTES);
    cluster.must(label(node, "a", Some(&long)));
    cluster.must(label(node, "b", Some(&long)));
    cluster.must(Command::DescribeNode { node, description: description(features::HIGHEST) });
    cluster.must(Command::RaiseFeatures { to: features::HIGHEST });
    let limit = Refusal::Limit { resource: "bytes of a label", limit: MAX_LABEL_BYTES };
    assert_eq!(cluster.refuses(label(node, "c", Some(&long))), limit);
    cluster.must(label(node, "a", None));
    assert_eq!(cluster.state.nodes[&node].labels.keys().collect::<Vec<_>>(), ["b"]);
}

/// From that level on, a worker's self-assigned labels attract no secrets. Placements that relied on them stay.
#[test]
fn existing_worker_labels_stay_trusted_when_the_feature_level_rises() {
    let mut cluster = Cluster::at_level(3, features::LOWEST);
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
    let claimed = NodeDescription { labels, ..description(features::HIGHEST) };
    cluster.must(Command::DescribeNode { node: worker, description: claimed });
    for node in cluster.nodes.clone().into_iter().filter(|node| *node != worker) {
        cluster.must(Command::DescribeNode { node, description: description(features::HIGHEST) });
    }
    assert!(cluster.state.nodes[&worker].labels.is_empty());
    cluster.must(Command::RaiseFeatures { to: features::HIGHEST });
    assert_eq!(cluster.state.nodes[&worker].labels.get("tier").map(String::as_str), Some("trusted"));
}

#[test]
fn only_a_changed_timing_emits_an_event() {
    let mut cluster = Cluster::new(1);
    assert!(!cluster.changes(Command::SetTiming(Timing::LAN)));
    assert_eq!(cluster.events_of(Command::SetTiming(Timing::WAN)).len(), 1);
    assert_eq!(cluster.state.cluster.as_ref().map(|cluster| cluster.timing), Some(Timing::WAN));
}
