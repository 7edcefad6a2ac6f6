//! Routes for the cluster as a whole, its history and its backups.

use muster_view::audit::Record;
use muster_view::backup::BackupStatus;
use muster_view::data_backup::{DataBackups, ServiceRestored};
use muster_view::event::Event;
use muster_view::health::Check;
use muster_view::outcome::Outcome;
use muster_view::plan::Plan;
use muster_view::raft::Raft;
use muster_view::recoveries::RecoveryList;
use muster_view::restore::RestoreStatus;
use muster_view::status::{ClusterDetail, Status};
use muster_view::wait::Reached;
use schemars::SchemaGenerator;

use crate::api::parameter::Kind;
use crate::api::route::Operand::{Required, Word};
use crate::api::route::{Output, Route, Waiting};

pub(super) const CLUSTER: &[Route] = &[
    Route::new("getStatus", "GET /v1/status", "status")
        .summary("Show the quorum, the leader, and all nodes and services")
        .viewer(&["GetStatus"])
        .flags(&["check", "stale"])
        .returns::<Status>(),
    Route::new("watchStatus", "GET /v1/watch", "")
        .summary("Stream the status as server-sent events")
        .viewer(&["GetStatus"])
        .output(Output::Watch),
    Route::new("check", "GET /v1/check", "check")
        .viewer(&["GetStatus", "Simulate"])
        .flags(&["stale"])
        .returns::<Check>(),
    Route::new("wait", "GET /v1/wait", "wait")
        .viewer(&["GetStatus"])
        .operands(&[Required("object", Kind::Text, "Object to wait for: service/NAME, node/NAME or cluster")])
        .flags(&["for"])
        .waiting(Waiting::Always)
        .returns::<Reached>(),
    Route::new("simulate", "GET /v1/simulate", "simulate")
        .viewer(&["Simulate"])
        .flags(&["lose", "lose-zone", "survive", "stale"])
        .returns::<Plan>(),
    Route::new("rebalance", "POST /v1/rebalance", "rebalance")
        .summary("Rebalance instances across nodes")
        .operator(&["Rebalance"])
        .not_deduplicated()
        .detaches()
        .returns::<Plan>(),
    Route::new("getCluster", "GET /v1/cluster", "cluster show")
        .viewer(&["GetStatus"])
        .flags(&["stale"])
        .returns::<ClusterDetail>(),
    Route::new("changeSettings", "POST /v1/cluster/settings", "cluster set")
        .admin(&["SetTiming", "SetVoters", "ConfigureIngress"])
        .operands(&[Required(
            "settings",
            Kind::Settings,
            "New values by key: voters, timing.profile, timing.heartbeat_ms, timing.lease_ttl_ms, \
             timing.kill_budget_ms, timing.raft_heartbeat_ms, timing.raft_election_ms, acme.accept_terms, \
             acme.email, acme.directory, acme.ca (PEM text), acme.dns_provider, acme.dns_secret, acme.dns_domains, \
             acme.eab_key_id, acme.eab_secret, ingress.require, ingress.trusted_proxies",
        )])
        .detaches()
        .confirms()
        .output(Output::OneOrMany(SchemaGenerator::subschema_for::<Outcome>)),
    Route::new("pauseCluster", "POST /v1/cluster/pause", "cluster pause")
        .operator(&["Pause"])
        .flags(&["for", "reason"])
        .waiting(Waiting::Always),
    Route::new("resumeCluster", "POST /v1/cluster/resume", "cluster resume")
        .operator(&["Resume"])
        .waiting(Waiting::Always),
    Route::new("getRaft", "GET /v1/raft", "raft status")
        .viewer(&["GetRaft"])
        .flags(&["stale"])
        .returns::<Raft>(),
    Route::new("transferLeader", "POST /v1/raft/transfer-leader", "raft transfer-leader")
        .operator(&["TransferLeader"])
        .flags(&["to"])
        .not_deduplicated(),
    Route::new("getOpenApi", "GET /v1/openapi.json", "")
        .summary("Return the OpenAPI document of this API")
        .output(Output::Document),
];

pub(super) const HISTORY: &[Route] = &[
    Route::new("listEvents", "GET /v1/events", "events")
        .viewer(&["Watch"])
        .flags(&["since", "after", "service", "node", "kind", "limit", "follow"])
        .lists::<Event>("events"),
    Route::new("listAuditRecords", "GET /v1/audit", "audit")
        .operator(&["ReadAudit"])
        .flags(&["since", "limit", "stale"])
        .lists::<Record>("records"),
    Route::new("listRecoveries", "GET /v1/recoveries", "recoveries")
        .viewer(&["ListRecoveries"])
        .flags(&["service", "node", "since", "missed", "limit", "stale"])
        .returns::<RecoveryList>(),
];

pub(super) const BACKUPS: &[Route] = &[
    Route::new("getBackups", "GET /v1/backups", "backup status")
        .summary("Show the backup repository, and the times to which each service can be restored")
        .viewer(&["GetDataBackups"])
        .flags(&["stale"])
        .returns::<DataBackups>(),
    Route::new("disableBackups", "POST /v1/backups/disable", "backup disable").admin(&["DisableBackups"]),
    Route::new("restoreService", "POST /v1/services/{service}/restore", "service restore")
        .operator(&["RestoreService"])
        .named()
        .flags(&["to", "as", "accept-loss", "rollback", "finish"])
        .detaches()
        .confirms()
        .returns::<ServiceRestored>(),
    Route::new("dismissGap", "POST /v1/services/{service}/dismiss-gap", "backup dismiss-gap")
        .operator(&["DismissGap"])
        .named(),
    Route::new("getBackupStatus", "GET /v1/snapshots", "snapshot status")
        .admin(&["GetBackups"])
        .flags(&["stale"])
        .returns::<BackupStatus>(),
    Route::new("downloadBackup", "POST /v1/snapshots", "snapshot save")
        .summary("Download an encrypted snapshot of the cluster state, including its secrets and its CA")
        .admin(&["SaveSnapshot"])
        .operands(&[Word("-")])
        .flags(&["recipient"])
        .not_deduplicated()
        .output(Output::File("application/octet-stream")),
    Route::new("setBackupSchedule", "PUT /v1/snapshots/schedule", "snapshot schedule")
        .summary("Set the schedule on which the leader writes snapshots")
        .admin(&["SetBackupSchedule"])
        .flags(&["every", "keep", "recipient", "directory", "command"])
        .detaches(),
    Route::new("removeBackupSchedule", "DELETE /v1/snapshots/schedule", "snapshot schedule")
        .summary("Remove the snapshot schedule; existing snapshots are kept")
        .admin(&["SetBackupSchedule"])
        .fixed(&["--off"]),
    Route::new("getDisasterRecovery", "GET /v1/recover", "recover status")
        .viewer(&["GetRestore"])
        .flags(&["stale"])
        .returns::<RestoreStatus>(),
    Route::new("finishDisasterRecovery", "POST /v1/recover/finish", "recover finish")
        .summary("End the hold of a recovered cluster")
        .admin(&["FinishRestore"])
        .flags(&["confirm-off"])
        .detaches()
        .confirms(),
];
