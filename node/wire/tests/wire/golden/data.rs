//! The commands and the records about the services' data.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use muster_core::command::Command;
use muster_core::data::{DataCommand, DataRecord, DataRecords, Deletion, Home, Unused};
use muster_core::id::{NodeId, Revision, ServiceName};
use muster_core::promotion::ReplicaSet;
use muster_core::spec::ServiceSpec;

fn service() -> ServiceName {
    ServiceName::new("shop").expect("a valid name")
}

fn paths() -> BTreeSet<String> {
    BTreeSet::from(["/cache".to_owned(), "/uploads".to_owned()])
}

pub fn commands() -> Vec<Command> {
    let node = NodeId(3);
    let all = [
        DataCommand::NoteDeclaredPaths { node, source: "shop:1".to_owned(), paths: paths() },
        DataCommand::Delete(service()),
        DataCommand::Deleted { node, service: service(), request: Revision(9) },
    ];
    all.map(Command::Data).into()
}

pub fn tables(spec: Arc<ServiceSpec>, set: ReplicaSet) -> DataRecords {
    let record = Arc::new(DataRecord {
        homes: [(0_u64, Home::Node(NodeId(3))), (2, Home::Gone)].into_iter().collect(),
        declared_paths: BTreeMap::from([("shop:1".to_owned(), paths())]),
        unused: Some(Unused { spec, set: Some(Arc::new(set)) }),
    });
    let deletion =
        Deletion { record: Arc::clone(&record), nodes: [NodeId(1), NodeId(3)].into_iter().collect() };

    let mut tables = DataRecords::default();
    tables.services.insert(service(), record);
    tables.deletions.insert((service(), Revision(9)), deletion);
    tables
}
