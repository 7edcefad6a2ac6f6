//! `snapshot keygen` and `snapshot inspect`, which need no cluster.

use std::path::Path;

use muster_backup::{Backup, IfExists, KeyPair};
use muster_view::backup::{BackupContent, SnapshotInspected, SnapshotKey};

use super::{cannot_write, unusable};
use crate::failure::Failure;
use crate::local;
use crate::output::Printer;
use crate::output_path::OutputPath;
use crate::time_format;

pub(super) fn keygen(out: Printer, file: &Path) -> Result<(), Failure> {
    let pair = KeyPair::generate();
    let destination = OutputPath::of(file);
    let written = match &destination {
        // Replacing a key would make all snapshots to it unreadable.
        OutputPath::File { path, .. } => local::store(path, pair.file.as_bytes(), IfExists::Fail),
        OutputPath::Stdout | OutputPath::Stream(_) => destination.write_secret(&pair.file, false),
    };
    written.map_err(|error| cannot_write(file, &error))?;
    if destination == OutputPath::Stdout {
        out.note(&format!("public key: {}", pair.public));
        return Ok(());
    }
    let file = file.display().to_string();
    out.note(&format!(
        "the private key is in {file}; keep it outside the cluster, because every restore needs it"
    ));
    out.show(&SnapshotKey { file, recipient: pair.public })
}

pub(super) fn inspect(out: Printer, file: &Path, key: Option<&Path>) -> Result<(), Failure> {
    let file = if file == Path::new("-") { Path::new("/dev/stdin") } else { file };
    let (envelope, backup) = local::inspect_backup(file, key)
        .map_err(|source| Failure::Io { doing: "reading the snapshot", source })?
        .map_err(unusable)?;
    out.show(&SnapshotInspected {
        file: file.display().to_string(),
        bytes: envelope.digest.bytes,
        sha256: envelope.digest.sha256,
        recipients: envelope.recipients,
        verified: backup.is_some(),
        content: backup.and_then(content),
    })
}

fn content(backup: Backup) -> Option<BackupContent> {
    let Backup { state, created, node, version, .. } = backup;
    let cluster = state.cluster.as_ref()?;
    Some(BackupContent {
        cluster: cluster.name.clone(),
        cluster_id: cluster.id.to_string(),
        created: time_format::iso(created.0),
        node,
        version,
        revision: state.revision.0,
        feature_level: state.features,
        voters: state.membership.voters().iter().map(|voter| state.name_of(*voter)).collect(),
        nodes: state.nodes.len(),
        services: state.services.len(),
        secrets: state.user_secrets().count(),
        users: state.users.len(),
        created_ms: created.0,
    })
}
