//! Tests of secrets and their keys, in addition to those in `tests/core/secrets.rs`.

use super::*;
use crate::command::{PutSecret, SealedValue, SecretWrite};
use crate::id::{SecretKeyId, SecretName};
use crate::state::apply::MAX_SECRETS;

const FIRST: SecretKeyId = SecretKeyId([1; 16]);
const SECOND: SecretKeyId = SecretKeyId([2; 16]);

fn secret(name: &str) -> SecretName {
    SecretName::new(name).expect("a name")
}

fn put(name: &str, key: SecretKeyId, how: SecretWrite) -> Command {
    Command::PutSecret(PutSecret { name: secret(name), key, sealed: SealedValue([key.0[0]].into()), how })
}

/// Three voters of four nodes that all hold the first key.
fn cluster() -> Cluster {
    let mut cluster = Cluster::new(4);
    cluster.must(Command::OfferSecretKey { key: FIRST });
    for node in cluster.nodes.clone() {
        cluster.must(Command::HoldSecretKey { node, key: FIRST });
    }
    cluster
}

fn keys(cluster: &Cluster) -> Vec<SecretKeyId> {
    cluster.state.secret_keys.iter().map(|key| key.id).collect()
}

#[test]
fn key_offers_are_idempotent_and_a_pending_key_survives_a_write() {
    let mut cluster = cluster();
    assert!(!cluster.changes(Command::OfferSecretKey { key: FIRST }));
    assert!(cluster.changes(Command::OfferSecretKey { key: SECOND }));
    assert!(!cluster.changes(Command::OfferSecretKey { key: SECOND }));
    cluster.must(put("password", FIRST, SecretWrite::Create));
    assert_eq!(keys(&cluster), [FIRST, SECOND]);
}

#[test]
fn reencryption_replaces_the_ciphertext_and_drops_the_old_key() {
    let mut cluster = cluster();
    cluster.must(put("password", FIRST, SecretWrite::Create));
    let of = cluster.state.revision;
    cluster.must(Command::OfferSecretKey { key: SECOND });
    let [one, two, ..] = cluster.nodes[..] else { panic!("four nodes") };
    for node in [one, two] {
        cluster.must(Command::HoldSecretKey { node, key: SECOND });
    }
    assert_eq!(keys(&cluster), [FIRST, SECOND], "a value still needs the old one");
    cluster.must(put("password", SECOND, SecretWrite::Reseal { of }));
    let resealed = &cluster.state.secrets[&secret("password")];
    assert_eq!((resealed.revision, resealed.key), (of, SECOND));
    assert_eq!(resealed.sealed, SealedValue([2].into()));
    assert_eq!(keys(&cluster), [SECOND]);
}

#[test]
fn a_node_that_has_left_holds_no_key() {
    let mut cluster = cluster();
    let node = cluster.nodes[3];
    assert!(cluster.state.holds_secret_keys(node));
    cluster.lose(node);
    cluster.must(Command::RemoveNode { node, host_is_off: false });
    assert!(!cluster.state.holds_secret_keys(node));
}

#[test]
fn existing_secrets_can_be_updated_at_the_secret_limit() {
    let mut cluster = cluster();
    cluster.must(put("password", FIRST, SecretWrite::Create));
    let one = cluster.state.secrets[&secret("password")].clone();
    for number in 1..MAX_SECRETS {
        cluster.state.secrets.insert(secret(&format!("s{number}")), one.clone());
    }
    let limit = Refusal::Limit { resource: "secrets", limit: MAX_SECRETS };
    assert_eq!(cluster.refuses(put("more", FIRST, SecretWrite::Create)), limit);
    cluster.must(put("password", FIRST, SecretWrite::Set));
}
