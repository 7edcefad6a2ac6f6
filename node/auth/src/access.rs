//! The access table: the permission that each API method requires.

use Needs::{Admin, Anonymous, Local, Member, Node, Operator, OwnNode, Viewer, Voter};

/// The minimum privilege that a caller must have.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Needs {
    /// Nothing, not even a certificate.
    Anonymous,
    /// A user of any role, or a node.
    Viewer,
    /// An operator, or a node that forwards a caller's request.
    Operator,
    /// Like `Operator`, but a worker may also act on itself.
    OwnNode,
    /// An admin, or a potential Raft member that forwards a caller's request.
    Admin,
    /// A node that acts on its own behalf.
    Node,
    /// A node that may be a member of Raft.
    Member,
    /// A voter.
    Voter,
    /// A process of this host.
    Local,
}

/// Every method of every service.
pub const METHODS: &[(&str, Needs)] = &[
    ("/muster.v1.Joining/Join", Anonymous),
    ("/muster.v1.Joining/Rejoin", Anonymous),
    ("/muster.v1.Joining/ExchangeNotices", Anonymous),
    ("/muster.v1.Cluster/GetStatus", Viewer),
    ("/muster.v1.Cluster/ListServices", Viewer),
    ("/muster.v1.Cluster/GetRaft", Viewer),
    ("/muster.v1.Cluster/Explain", Viewer),
    ("/muster.v1.Cluster/Simulate", Viewer),
    ("/muster.v1.Cluster/Watch", Viewer),
    ("/muster.v1.Cluster/ListProcesses", Viewer),
    ("/muster.v1.Cluster/ListEndpoints", Viewer),
    ("/muster.v1.Cluster/ListFiles", Viewer),
    ("/muster.v1.Cluster/ListCertificates", Viewer),
    ("/muster.v1.Cluster/RenewCertificate", Viewer),
    ("/muster.v1.Cluster/ListSecrets", Operator),
    ("/muster.v1.Cluster/PutSecret", Operator),
    ("/muster.v1.Cluster/RemoveSecret", Operator),
    ("/muster.v1.Cluster/RotateSecretKey", Admin),
    ("/muster.v1.Cluster/Logs", Operator),
    ("/muster.v1.Cluster/ReadAudit", Operator),
    ("/muster.v1.Cluster/Apply", Operator),
    ("/muster.v1.Cluster/ActOnService", Operator),
    ("/muster.v1.Cluster/Annotate", Operator),
    ("/muster.v1.Cluster/Signal", Operator),
    ("/muster.v1.Cluster/Reload", Operator),
    ("/muster.v1.Cluster/Exec", Operator),
    ("/muster.v1.Cluster/ExecInTerminal", Operator),
    ("/muster.v1.Cluster/Move", Operator),
    ("/muster.v1.Cluster/ActOnNode", OwnNode),
    ("/muster.v1.Cluster/Drain", OwnNode),
    ("/muster.v1.Cluster/TransferLeader", Operator),
    ("/muster.v1.Cluster/Rebalance", Operator),
    ("/muster.v1.Cluster/ListTokens", Admin),
    ("/muster.v1.Cluster/CreateToken", Admin),
    ("/muster.v1.Cluster/RevokeToken", Admin),
    ("/muster.v1.Cluster/SetTiming", Admin),
    ("/muster.v1.Cluster/IssueUser", Admin),
    ("/muster.v1.Cluster/PutUser", Admin),
    ("/muster.v1.Cluster/RemoveUser", Admin),
    ("/muster.v1.Cluster/RevokeCertificates", Admin),
    ("/muster.v1.Cluster/RotateAuthority", Admin),
    ("/muster.v1.Cluster/SetVoters", Admin),
    ("/muster.v1.Cluster/PinVote", Admin),
    ("/muster.v1.Cluster/Pause", Operator),
    ("/muster.v1.Cluster/Resume", Operator),
    ("/muster.v1.Cluster/GetBackups", Admin),
    ("/muster.v1.Cluster/SetBackupSchedule", Admin),
    ("/muster.v1.Cluster/RecordBackup", Admin),
    ("/muster.v1.Cluster/GetDataBackups", Viewer),
    ("/muster.v1.Cluster/EnableBackups", Admin),
    ("/muster.v1.Cluster/ProbeStore", Admin),
    ("/muster.v1.Cluster/DisableBackups", Admin),
    ("/muster.v1.Cluster/DismissGap", Operator),
    ("/muster.v1.Cluster/RestoreService", Operator),
    ("/muster.v1.Cluster/GetRestore", Viewer),
    ("/muster.v1.Cluster/FinishRestore", Admin),
    ("/muster.v1.Cluster/ListRecoveries", Viewer),
    ("/muster.v1.Cluster/Drill", Operator),
    ("/muster.v1.Cluster/GetJob", Viewer),
    ("/muster.v1.Cluster/ActOnJob", Operator),
    ("/muster.v1.Cluster/ActOnVolume", Operator),
    ("/muster.v1.Cluster/AdministerVolume", Admin),
    ("/muster.v1.Cluster/ListRoutes", Viewer),
    ("/muster.v1.Cluster/RenewRoute", Operator),
    ("/muster.v1.Cluster/ActOnAcme", Admin),
    ("/muster.v1.Cluster/ConfigureIngress", Admin),
    ("/muster.v1.Cluster/GetFencing", Operator),
    ("/muster.v1.Cluster/PutFenceDevice", Admin),
    ("/muster.v1.Cluster/RemoveFenceDevice", Admin),
    ("/muster.v1.Cluster/FenceNode", Admin),
    ("/muster.v1.Cluster/SaveSnapshot", Admin),
    ("/muster.v1.Cluster/CreateBearerToken", Admin),
    ("/muster.v1.Cluster/ListBearerTokens", Admin),
    ("/muster.v1.Cluster/RevokeBearerToken", Admin),
    ("/muster.v1.Cluster/CreateLogin", Viewer),
    ("/muster.v1.Cluster/GetCaller", Viewer),
    ("/muster.v1.Cluster/ListHooks", Admin),
    ("/muster.v1.Cluster/PutHook", Admin),
    ("/muster.v1.Cluster/RemoveHook", Admin),
    ("/muster.v1.Cluster/TestHook", Admin),
    ("/muster.v1.NodeLink/Forward", Node),
    ("/muster.v1.NodeLink/Follow", Node),
    ("/muster.v1.NodeLink/Renew", Node),
    ("/muster.v1.NodeLink/GetSecrets", Node),
    ("/muster.v1.NodeLink/AwaitRouting", Node),
    ("/muster.v1.NodeLink/StoreClientList", Node),
    ("/muster.v1.NodeLink/GetUsage", Member),
    ("/muster.v1.NodeLink/GetSecretKey", Member),
    ("/muster.v1.NodeLink/LeaseAges", Voter),
    ("/muster.v1.NodeLink/PromiseClose", Voter),
    ("/muster.v1.NodeLink/RelayFenced", Voter),
    ("/muster.v1.NodeLink/Leave", Local),
    ("/muster.v1.Raft/Append", Member),
    ("/muster.v1.Raft/Vote", Member),
    ("/muster.v1.Raft/InstallSnapshot", Member),
    ("/muster.v1.Raft/TransferLeader", Member),
];

/// The only methods that a scoped token may call. `muster-api` limits their requests and responses to the scope, in
/// `ops/scope.rs`.
pub const SCOPED: &[&str] = &[
    "/muster.v1.Cluster/GetCaller",
    "/muster.v1.Cluster/GetStatus",
    "/muster.v1.Cluster/ListServices",
    "/muster.v1.Cluster/ListEndpoints",
    "/muster.v1.Cluster/ListFiles",
    "/muster.v1.Cluster/ListProcesses",
    "/muster.v1.Cluster/GetJob",
    "/muster.v1.Cluster/Watch",
    "/muster.v1.Cluster/Logs",
    "/muster.v1.Cluster/ActOnService",
    "/muster.v1.Cluster/ActOnJob",
];

/// Methods that need more than the viewer role but change nothing. A refusal is audited only if the caller may not use the method
/// at all.
const READS: &[&str] = &[
    "/muster.v1.Cluster/Logs",
    "/muster.v1.Cluster/ReadAudit",
    "/muster.v1.Cluster/ListTokens",
    "/muster.v1.Cluster/ListSecrets",
    "/muster.v1.Cluster/GetBackups",
    "/muster.v1.Cluster/GetFencing",
    "/muster.v1.Cluster/ListBearerTokens",
    "/muster.v1.Cluster/ListHooks",
];
/// Further methods for which every refusal is audited: they grant membership, return secrets, or let a node write.
const SENSITIVE: &[&str] = &[
    "/muster.v1.NodeLink/Forward",
    "/muster.v1.Joining/Join",
    "/muster.v1.Joining/Rejoin",
    "/muster.v1.Cluster/RenewCertificate",
    "/muster.v1.Cluster/CreateLogin",
    "/muster.v1.NodeLink/GetSecrets",
    "/muster.v1.NodeLink/GetSecretKey",
];
/// Changes that write no command to the log, so successful calls are recorded too.
const WITHOUT_COMMAND: &[&str] = &[
    "/muster.v1.Cluster/SaveSnapshot",
    "/muster.v1.Cluster/TransferLeader",
    "/muster.v1.Cluster/TestHook",
    "/muster.v1.Cluster/Signal",
    "/muster.v1.Cluster/Reload",
    "/muster.v1.Cluster/Exec",
    "/muster.v1.Cluster/ExecInTerminal",
];

/// Whether every refusal of this method is audited, not only that of a caller who may not use it at all.
#[must_use]
pub fn is_recorded(path: &str) -> bool {
    SENSITIVE.contains(&path)
        || matches!(needs(path), Some(Operator | OwnNode | Admin)) && !READS.contains(&path)
}

/// Whether a change leaves no command in the log.
#[must_use]
pub fn is_without_command(path: &str) -> bool {
    WITHOUT_COMMAND.contains(&path)
}

/// The method's name in the audit trail, if the request message has not been read.
#[must_use]
pub fn verb_of(path: &str) -> &str {
    let method = path.rsplit('/').next().unwrap_or(path);
    match method {
        "Apply" => "service apply",
        "ActOnService" => "service",
        "ActOnJob" => "job",
        "ActOnVolume" | "AdministerVolume" => "volume",
        "Annotate" => "service annotate",
        "Signal" => "service signal",
        "Reload" => "service reload",
        "Exec" | "ExecInTerminal" => "service exec",
        "Move" => "move",
        "ActOnNode" => "node",
        "Drain" => "drain",
        "TransferLeader" => "raft transfer-leader",
        "Rebalance" => "rebalance",
        "ListTokens" => "token list",
        "CreateToken" => "token create",
        "RevokeToken" => "token revoke",
        "SetTiming" | "SetVoters" | "ConfigureIngress" => "cluster set",
        "RenewRoute" => "route renew",
        "ActOnAcme" => "route revoke or rotate-account-key",
        "IssueUser" => "user create",
        "PutUser" => "user set",
        "RemoveUser" => "user remove",
        "RevokeCertificates" => "cert revoke",
        "RotateAuthority" => "cert rotate-ca",
        "RenewCertificate" => "cert renew",
        "ListSecrets" => "secret list",
        "PutSecret" => "secret set",
        "RemoveSecret" => "secret remove",
        "RotateSecretKey" => "secret rotate-key",
        "GetSecrets" => "secret read",
        "GetSecretKey" => "secret read-key",
        "ReadAudit" => "audit",
        "Logs" => "service logs",
        "PinVote" => "node promote",
        "Pause" => "cluster pause",
        "Resume" => "cluster resume",
        "GetBackups" => "snapshot status",
        "SetBackupSchedule" => "snapshot schedule",
        "EnableBackups" | "ProbeStore" => "backup enable",
        "DisableBackups" => "backup disable",
        "DismissGap" => "backup dismiss-gap",
        "RestoreService" => "service restore",
        "FinishRestore" => "recover finish",
        "Drill" => "drill",
        "GetFencing" => "fence list",
        "PutFenceDevice" => "fence add",
        "RemoveFenceDevice" => "fence remove",
        "FenceNode" => "node fence",
        "SaveSnapshot" | "RecordBackup" => "snapshot save",
        "CreateBearerToken" => "user token create",
        "ListBearerTokens" => "user token list",
        "RevokeBearerToken" => "user token revoke",
        "CreateLogin" => "ui link",
        "ListHooks" => "hook list",
        "PutHook" => "hook add",
        "RemoveHook" => "hook remove",
        "TestHook" => "hook test",
        "Forward" => "forward",
        "Join" => "join",
        "Rejoin" => "recover follow",
        _ => path,
    }
}

/// The privilege that a method requires; `None` for an unknown method.
#[must_use]
pub fn needs(path: &str) -> Option<Needs> {
    METHODS.iter().find(|(method, _)| *method == path).map(|(_, needs)| *needs)
}

impl Needs {
    /// A description for error messages.
    #[must_use]
    pub fn in_words(self) -> &'static str {
        match self {
            Anonymous => "nothing",
            Viewer => "a certificate of this cluster",
            Operator | OwnNode => "the role operator",
            Admin => "the role admin",
            Node => "the certificate of a node",
            Member => "the certificate of a node that is not a worker",
            Voter => "the certificate of a voter",
            Local => "the local socket",
        }
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use super::*;

    #[test]
    fn every_method_of_every_service_is_in_the_table() {
        let files = [
            include_str!("../../../proto/muster/v1/cluster.proto"),
            include_str!("../../../proto/muster/v1/node.proto"),
            include_str!("../../../proto/muster/v1/raft.proto"),
        ];
        let mut declared = BTreeSet::new();
        for text in files {
            let mut service = "";
            for line in text.lines().map(str::trim) {
                if let Some(rest) = line.strip_prefix("service ") {
                    service = rest.trim_end_matches(" {");
                }
                if let Some(rest) = line.strip_prefix("rpc ") {
                    let method = rest.split('(').next().unwrap();
                    declared.insert(format!("/muster.v1.{service}/{method}"));
                }
            }
        }
        let listed: BTreeSet<String> = METHODS.iter().map(|(method, _)| (*method).to_owned()).collect();
        assert_eq!(declared, listed);
        assert_eq!(listed.len(), METHODS.len(), "a method stands there twice");
        assert_eq!(needs("/muster.v1.Cluster/Unheard"), None);
    }

    #[test]
    fn audit_trail_distinguishes_writes_from_reads() {
        for path in READS.iter().chain(SENSITIVE).chain(WITHOUT_COMMAND).chain(SCOPED) {
            assert!(needs(path).is_some(), "{path}");
        }
        assert!(is_recorded("/muster.v1.Cluster/Apply") && is_recorded("/muster.v1.Joining/Join"));
        assert!(!is_recorded("/muster.v1.Cluster/GetStatus") && !is_recorded("/muster.v1.Cluster/Logs"));
        assert!(is_without_command("/muster.v1.Cluster/TransferLeader"));
        assert!(!is_without_command("/muster.v1.Cluster/Apply"));
        assert_eq!(verb_of("/muster.v1.Cluster/CreateToken"), "token create");
        // Every audited method has a name that matches the operator's command.
        for (path, _) in METHODS {
            let is_audited = is_recorded(path) || READS.contains(path);
            assert!(!is_audited || verb_of(path) != *path, "{path} has no name");
        }
        assert_eq!(verb_of("/muster.v1.Raft/Vote"), "/muster.v1.Raft/Vote");
    }
}
