//! Generates the code of `muster/v1/*.proto` with protox, so that no protoc is needed.

mod services;

use std::error::Error;
use std::fmt::Write;
use std::path::PathBuf;

use protox::prost_reflect::{DescriptorPool, MessageDescriptor};

fn main() -> Result<(), Box<dyn Error>> {
    println!("cargo:rerun-if-changed=muster/v1");
    let mut files = Vec::new();
    for entry in std::fs::read_dir("muster/v1")? {
        let path = entry?.path();
        if path.extension().is_some_and(|extension| extension == "proto") {
            files.push(path);
        }
    }
    // A fixed order keeps the generated code the same on every machine.
    files.sort();
    let descriptors = protox::compile(&files, [PathBuf::from(".")])?;
    let pool = DescriptorPool::from_file_descriptor_set(descriptors.clone())?;
    let apply = pool.get_message_by_name("muster.v1.ApplyRequest").ok_or("ApplyRequest is not defined")?;
    std::fs::write(PathBuf::from(std::env::var("OUT_DIR")?).join("apply_schema.rs"), schema(apply)?)?;
    prost_build::Config::new()
        .service_generator(Box::new(services::Generator))
        // Payloads are passed on without copying them.
        .bytes(["."])
        // Equal messages have equal bytes: maps are written in order.
        .btree_map(["."])
        // The status of a service that is no job stays small.
        .boxed(".muster.v1.ServiceStatus.job")
        // So do the messages of a promotable service without a major upgrade.
        .boxed(".muster.v1.ReplicaReport.upgrade")
        .boxed(".muster.v1.PromotionCommand.change.upgrade")
        .boxed(".muster.v1.ReplicationStatus.upgrade")
        .boxed(".muster.v1.ActOnServiceRequest.act.upgrade")
        .boxed(".muster.v1.ReplicaReport.slots")
        .skip_debug([".muster.v1.SecretText"])
        .boxed(".muster.v1.ReplicaReport.archive")
        // Neither do log entries and snapshot records grow with the rare ones of backups.
        .boxed(".muster.v1.RepositoryRestoreCommand.copy")
        .boxed(".muster.v1.StoredLineage.spec")
        .boxed(".muster.v1.StoredDataRestore.kept")
        .boxed(".muster.v1.StoredData.unused")
        .compile_fds(descriptors)?;
    Ok(())
}

/// Returns the table for `codec.rs`: the field numbers of `root` and of every message that it contains.
fn schema(root: MessageDescriptor) -> Result<String, std::fmt::Error> {
    let mut messages = vec![root];
    let mut next = 0;
    let mut table = String::from("&[");
    while let Some(message) = messages.get(next).cloned() {
        write!(table, "({:?}, &[", message.name())?;
        for field in message.fields() {
            let nested = field.kind().as_message().map(|nested| {
                messages.iter().position(|known| known == nested).unwrap_or_else(|| {
                    messages.push(nested.clone());
                    messages.len() - 1
                })
            });
            write!(table, "({}, {nested:?}),", field.number())?;
        }
        table.push_str("]),");
        next += 1;
    }
    Ok(table + "]")
}
