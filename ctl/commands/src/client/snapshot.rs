//! Downloads a backup.

use muster_backup::{Checksum, MAX_BACKUP_BYTES};
use muster_proto::v1 as pb;
use tonic::{Status, Streaming};

use super::Client;
use crate::failure::Failure;

/// A backup whose size and checksum match its description.
pub struct Download {
    /// The encrypted file.
    pub file: Vec<u8>,
    /// The agent's description of it.
    pub backup: pb::SavedBackup,
    /// Whether the cluster's feature level lets it record backups.
    pub recordable: bool,
}

impl Client {
    /// Downloads a backup into memory, and starts again with a new one if the transfer breaks off.
    ///
    /// # Errors
    /// As for any call.
    pub async fn download_snapshot(&mut self, request: pb::SaveSnapshotRequest) -> Result<Download, Failure> {
        self.call(request, |mut grpc, request| async move {
            let chunks = grpc.save_snapshot(request).await?.into_inner();
            receive(chunks).await.map(tonic::Response::new)
        })
        .await
    }
}

/// An `unavailable` status makes the client try again.
async fn receive(mut chunks: Streaming<pb::SnapshotChunk>) -> Result<Download, Status> {
    let incomplete = || Status::unavailable("the transfer of the backup ended early");
    let first = chunks.message().await?.ok_or_else(incomplete)?;
    let backup = first.backup.ok_or_else(|| Status::data_loss("the agent did not describe the backup"))?;

    let size = match usize::try_from(backup.bytes) {
        Ok(size) if backup.bytes <= MAX_BACKUP_BYTES => size,
        _ => {
            let message = format!("the backup is larger than the limit of {MAX_BACKUP_BYTES} bytes");
            return Err(Status::out_of_range(message));
        }
    };

    let mut file = Vec::with_capacity(size);
    while file.len() < size {
        file.extend_from_slice(&chunks.message().await?.ok_or_else(incomplete)?.data);
    }

    if Checksum::of(&file).sha256 != backup.checksum {
        return Err(Status::data_loss("the backup was damaged in transit: its checksum does not match"));
    }
    Ok(Download { file, backup, recordable: first.recordable })
}
