//! Runs openraft's storage test suite. The suite never reopens a store, so it does not test durability;
//! `node/tests/storage/log.rs` and `node/tests/power_cut.rs` do.

use std::sync::Arc;

use bytes::Bytes;
use openraft::StorageError;
use openraft::testing::log::{StoreBuilder, Suite};

use super::log_store::{LogStore, VoterGate};
use super::replica::{FatalApply, Frozen, MembershipView, Replica};
use super::snapshot_trigger::SnapshotTrigger;
use super::state_machine::StateMachine;
use super::types::{Reply, TypeConfig};
use muster_storage::Position;
use muster_storage::log::Log;
use muster_storage::snapshot::{RecordReader, RecordWriter, SnapshotError, Snapshots};

struct Nothing;

impl Replica for Nothing {
    fn apply(&mut self, _: Position, _: Bytes) -> Result<Option<Reply>, FatalApply> {
        Ok(None)
    }
    fn apply_membership(&mut self, _: &MembershipView) {}
    fn apply_blank(&mut self, _: Position) {}
    fn publish(&mut self) {}
    fn freeze(&self) -> Box<dyn Frozen> {
        Box::new(Self)
    }
    fn install(
        &mut self,
        _: Position,
        _: &MembershipView,
        records: &mut RecordReader,
    ) -> Result<(), SnapshotError> {
        while records.next()?.is_some() {}
        Ok(())
    }
}

impl Frozen for Nothing {
    fn write(self: Box<Self>, _: &mut RecordWriter) -> Result<(), SnapshotError> {
        Ok(())
    }
}

impl VoterGate for Nothing {
    fn appended_membership(&self, _: u64) {}
    fn truncated(&self, _: Option<u64>) {}
}

struct Builder;

impl StoreBuilder<TypeConfig, LogStore, StateMachine, tempfile::TempDir> for Builder {
    async fn build(&self) -> Result<(tempfile::TempDir, LogStore, StateMachine), StorageError<TypeConfig>> {
        let directory = tempfile::tempdir().unwrap();
        let log = Arc::new(Log::open(&directory.path().join("log")).unwrap());
        let key = Arc::new(muster_storage::seal::SealingKey::generate().unwrap());
        let snapshots = Arc::new(Snapshots::open(&directory.path().join("snapshots"), key).unwrap());
        let log_store = LogStore::new(log, Arc::new(Nothing), super::rollback::Rollback::new(1)).unwrap();
        let path = directory.path().to_owned();
        let state_machine =
            StateMachine::new(Box::new(Nothing), snapshots, None, path, SnapshotTrigger::new(u64::MAX));
        Ok((directory, log_store, state_machine))
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn the_storage_passes_the_suite_of_openraft() {
    Suite::test_all(Builder).await.unwrap();
}
