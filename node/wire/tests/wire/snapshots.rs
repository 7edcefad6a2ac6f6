//! Snapshots.

use std::convert::Infallible;

use muster_core::command::SessionKey;
use muster_core::id::Revision;
use muster_core::state::{State, features};
use muster_proto::v1::{self, StateRecord, state_record::Record};
use muster_wire::{STATE_VERSION, SessionKeys, SnapshotError, StateReader, write_state};
use proptest::prelude::*;
use prost::Message;

use crate::command_strategy::{proposal, proposal_of};
use crate::control_strategy::control_command;
use crate::golden;
use crate::state_strategy::state;

fn records(state: &State, keys: SessionKeys) -> Vec<StateRecord> {
    let mut records = Vec::new();
    let written = write_state(state, keys, |record| {
        // Through bytes, as on a disk.
        records.push(StateRecord::decode(record.encode_to_vec().as_slice()).expect("just written"));
        Ok::<(), Infallible>(())
    });
    written.expect("the sink takes all");
    records
}

fn read(records: impl IntoIterator<Item = StateRecord>) -> Result<State, SnapshotError> {
    let mut reader = StateReader::new();
    for record in records {
        reader.push(record)?;
    }
    reader.finish()
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(500))]

    #[test]
    fn states_round_trip(state in state()) {
        prop_assert_eq!(read(records(&state, SessionKeys::Include)).unwrap(), state);
    }

    #[test]
    fn a_redacted_state_lacks_the_keys_and_nothing_else(state in state()) {
        let mut redacted = read(records(&state, SessionKeys::Redact)).unwrap();
        for (id, session) in &state.sessions {
            let lacking = redacted.sessions.get_mut(id).unwrap();
            prop_assert_eq!(lacking.key, SessionKey::default());
            lacking.key = session.key;
        }
        for (lacking, authority) in redacted.authorities.iter_mut().zip(&state.authorities) {
            prop_assert!(lacking.key.0.is_empty());
            *lacking = authority.clone();
        }
        for (name, secret) in &state.secrets {
            let lacking = redacted.secrets.insert(name.clone(), secret.clone()).unwrap();
            prop_assert!(lacking.sealed.0.is_empty());
        }
        prop_assert_eq!(redacted, state);
    }

    /// A snapshot of any state that `apply` produces is accepted by the reader.
    #[test]
    fn every_applied_state_round_trips(proposals in prop::collection::vec(proposal(), 0..20)) {
        let mut state = State::default();
        for (at, proposal) in golden::life_of_a_service().iter().chain(&proposals).enumerate() {
            state.apply(Revision(at as u64 + 1), proposal);
        }
        prop_assert_eq!(read(records(&state, SessionKeys::Include)).unwrap(), state);
    }

    /// The same for the commands of feature level 9, which a cluster at a lower level refuses.
    #[test]
    fn every_control_plane_state_round_trips(
        proposals in prop::collection::vec(proposal_of(control_command()), 0..20),
    ) {
        let mut state = State { features: features::HIGHEST, ..full_state() };
        for proposal in &proposals {
            state.apply(Revision(state.revision.0 + 1), proposal);
        }
        prop_assert_eq!(read(records(&state, SessionKeys::Include)).unwrap(), state);
    }

    /// Whatever is left out of a snapshot's beginning or repeated within it, no record is taken twice or too late.
    #[test]
    fn a_duplicate_record_is_refused(state in state(), which in any::<prop::sample::Index>()) {
        let mut records = records(&state, SessionKeys::Include);
        // The histories of fences and failovers are lists without keys, so a repetition of their last record is legal.
        let has_key = |record: &&StateRecord| match &record.record {
            Some(Record::Fence(_)) => false,
            Some(Record::Failover(failover)) => failover.open,
            _ => true,
        };
        let keyed: Vec<&StateRecord> = records.iter().filter(has_key).collect();
        let again = keyed[which.index(keyed.len())].clone();
        records.push(again);
        let refused = matches!(read(records), Err(SnapshotError::OutOfOrder { .. }));
        prop_assert!(refused);
    }
}

fn full_state() -> State {
    let mut state = State::default();
    for (at, proposal) in golden::life_of_a_service().iter().enumerate() {
        let outcome = state.apply(Revision(at as u64 + 1), proposal);
        assert!(outcome.reply.is_ok(), "{:?}", outcome.reply);
    }
    state
}

#[test]
fn the_tables_of_the_backup_repository_round_trip() {
    let state = State { data_backups: golden::repository::tables(), ..full_state() };
    assert_eq!(read(records(&state, SessionKeys::Include)).unwrap(), state);
}

#[test]
fn the_records_of_data_round_trip() {
    let mut state = full_state();
    let spec = state.services.values().next().unwrap().spec.clone();
    state.data =
        golden::data::tables(spec, muster_core::promotion::ReplicaSet::new("a".to_owned(), state.now));
    assert_eq!(read(records(&state, SessionKeys::Include)).unwrap(), state);
}

#[test]
fn a_snapshot_begins_with_its_header() {
    assert!(matches!(read([]), Err(SnapshotError::NoHeader)));
    let records = records(&full_state(), SessionKeys::Include);
    assert!(matches!(read(records.into_iter().skip(1)), Err(SnapshotError::NoHeader)));
}

#[test]
fn a_newer_version_is_refused() {
    let header = v1::StateHeader { version: STATE_VERSION + 1, ..Default::default() };
    let read = read([StateRecord { record: Some(Record::Header(header)) }]);
    assert!(matches!(read, Err(SnapshotError::NewerVersion { found: 18, known: 17 })));
}

#[test]
fn the_snapshot_version_rises_with_the_feature_level() {
    let version = |features| {
        let records = records(&State { features, ..State::default() }, SessionKeys::Include);
        let Some(Record::Header(header)) = &records[0].record else { panic!("the header comes first") };
        header.version
    };
    assert_eq!([0, features::PREVIOUS, features::HIGHEST].map(version), [16, 16, 17]);
}

#[test]
fn an_empty_record_is_refused() {
    let mut records = records(&full_state(), SessionKeys::Include);
    records.push(StateRecord { record: None });
    assert!(matches!(read(records), Err(SnapshotError::Record(_))));
}

#[test]
fn tables_in_another_order_are_refused() {
    let mut records = records(&full_state(), SessionKeys::Include);
    let last = records.len() - 1;
    records.swap(1, last);
    assert!(matches!(read(records), Err(SnapshotError::OutOfOrder { .. })));
}

#[test]
fn dangling_references_are_refused() {
    let all = records(&full_state(), SessionKeys::Include);
    let without = |left_out: fn(&Record) -> bool| {
        let kept = all.iter().filter(|r| !r.record.as_ref().is_some_and(left_out)).cloned();
        read(kept).expect_err("something is missing").to_string()
    };
    let missing = "which is missing from the snapshot";
    assert_eq!(without(|r| matches!(r, Record::Node(_))), format!("session 2 refers to node 1, {missing}"));
    assert_eq!(
        without(|r| matches!(r, Record::Session(_))),
        format!("node n1 refers to session 2 of node 1, {missing}")
    );
    assert_eq!(
        without(|r| matches!(r, Record::Service(_))),
        format!("slot db/0 refers to service db, {missing}")
    );
}
