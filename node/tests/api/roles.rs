//! The permissions of each method, written out independently of the agent's own table.

use std::collections::BTreeMap;

use muster_core::command::{Role, UserRole};
use muster_core::state::scope::ScopeAction;
use muster_http::Transport;
use tonic::client::Grpc;
use tonic::codec::{Codec, DecodeBuf, Decoder, EncodeBuf, Encoder};
use tonic::codegen::http::uri::PathAndQuery;
use tonic::{Request, Status};

use crate::solo::{Solo, meta};
use crate::{bearer, scopes};

/// Each method, and the callers that may call it.
const ALLOWED_CALLERS: &[(&str, &str)] = &[
    ("Joining/Join", "stranger viewer operator admin worker member voter local"),
    ("Joining/Rejoin", "stranger viewer operator admin worker member voter local"),
    ("Joining/ExchangeNotices", "stranger viewer operator admin worker member voter local"),
    ("Cluster/GetStatus", "viewer operator admin worker member voter local"),
    ("Cluster/ListServices", "viewer operator admin worker member voter local"),
    ("Cluster/GetRaft", "viewer operator admin worker member voter local"),
    ("Cluster/Explain", "viewer operator admin worker member voter local"),
    ("Cluster/Simulate", "viewer operator admin worker member voter local"),
    ("Cluster/Watch", "viewer operator admin worker member voter local"),
    ("Cluster/ListProcesses", "viewer operator admin worker member voter local"),
    ("Cluster/ListEndpoints", "viewer operator admin worker member voter local"),
    ("Cluster/ListFiles", "viewer operator admin worker member voter local"),
    ("Cluster/ListCertificates", "viewer operator admin worker member voter local"),
    ("Cluster/RenewCertificate", "viewer operator admin worker member voter local"),
    ("Cluster/GetJob", "viewer operator admin worker member voter local"),
    ("Cluster/ActOnJob", "operator admin member voter local"),
    ("Cluster/ActOnVolume", "operator admin member voter local"),
    ("Cluster/AdministerVolume", "admin member voter local"),
    ("Cluster/ListRoutes", "viewer operator admin worker member voter local"),
    ("Cluster/RenewRoute", "operator admin member voter local"),
    ("Cluster/ActOnAcme", "admin member voter local"),
    ("Cluster/ConfigureIngress", "admin member voter local"),
    ("Cluster/Apply", "operator admin member voter local"),
    ("Cluster/ActOnService", "operator admin member voter local"),
    ("Cluster/Annotate", "operator admin member voter local"),
    ("Cluster/Signal", "operator admin member voter local"),
    ("Cluster/Reload", "operator admin member voter local"),
    ("Cluster/Exec", "operator admin member voter local"),
    ("Cluster/ExecInTerminal", "operator admin member voter local"),
    ("Cluster/Move", "operator admin member voter local"),
    ("Cluster/Rebalance", "operator admin member voter local"),
    ("Cluster/TransferLeader", "operator admin member voter local"),
    ("Cluster/Logs", "operator admin member voter local"),
    ("Cluster/ReadAudit", "operator admin member voter local"),
    ("Cluster/ListSecrets", "operator admin member voter local"),
    ("Cluster/PutSecret", "operator admin member voter local"),
    ("Cluster/RemoveSecret", "operator admin member voter local"),
    // A worker may act on itself; the handler checks that it acts on no other node.
    ("Cluster/ActOnNode", "operator admin worker member voter local"),
    ("Cluster/Drain", "operator admin worker member voter local"),
    ("Cluster/RotateSecretKey", "admin member voter local"),
    ("Cluster/ListTokens", "admin member voter local"),
    ("Cluster/CreateToken", "admin member voter local"),
    ("Cluster/RevokeToken", "admin member voter local"),
    ("Cluster/SetTiming", "admin member voter local"),
    ("Cluster/IssueUser", "admin member voter local"),
    ("Cluster/PutUser", "admin member voter local"),
    ("Cluster/RemoveUser", "admin member voter local"),
    ("Cluster/RevokeCertificates", "admin member voter local"),
    ("Cluster/RotateAuthority", "admin member voter local"),
    ("Cluster/GetRestore", "viewer operator admin worker member voter local"),
    ("Cluster/ListRecoveries", "viewer operator admin worker member voter local"),
    ("Cluster/Pause", "operator admin member voter local"),
    ("Cluster/Resume", "operator admin member voter local"),
    ("Cluster/Drill", "operator admin member voter local"),
    ("Cluster/GetFencing", "operator admin member voter local"),
    ("Cluster/SetVoters", "admin member voter local"),
    ("Cluster/PinVote", "admin member voter local"),
    ("Cluster/SaveSnapshot", "admin member voter local"),
    ("Cluster/GetBackups", "admin member voter local"),
    ("Cluster/SetBackupSchedule", "admin member voter local"),
    ("Cluster/RecordBackup", "admin member voter local"),
    ("Cluster/GetDataBackups", "viewer operator admin worker member voter local"),
    ("Cluster/EnableBackups", "admin member voter local"),
    ("Cluster/ProbeStore", "admin member voter local"),
    ("Cluster/DisableBackups", "admin member voter local"),
    ("Cluster/DismissGap", "operator admin member voter local"),
    ("Cluster/RestoreService", "operator admin member voter local"),
    ("Cluster/FinishRestore", "admin member voter local"),
    ("Cluster/PutFenceDevice", "admin member voter local"),
    ("Cluster/RemoveFenceDevice", "admin member voter local"),
    ("Cluster/FenceNode", "admin member voter local"),
    ("Cluster/GetCaller", "viewer operator admin worker member voter local"),
    ("Cluster/CreateLogin", "viewer operator admin worker member voter local"),
    ("Cluster/CreateBearerToken", "admin member voter local"),
    ("Cluster/ListBearerTokens", "admin member voter local"),
    ("Cluster/RevokeBearerToken", "admin member voter local"),
    ("Cluster/ListHooks", "admin member voter local"),
    ("Cluster/PutHook", "admin member voter local"),
    ("Cluster/RemoveHook", "admin member voter local"),
    ("Cluster/TestHook", "admin member voter local"),
    ("NodeLink/Forward", "worker member voter"),
    ("NodeLink/Follow", "worker member voter"),
    ("NodeLink/Renew", "worker member voter"),
    ("NodeLink/GetSecrets", "worker member voter"),
    ("NodeLink/AwaitRouting", "worker member voter"),
    ("NodeLink/StoreClientList", "worker member voter"),
    ("NodeLink/GetUsage", "member voter"),
    ("NodeLink/GetSecretKey", "member voter"),
    ("NodeLink/LeaseAges", "voter"),
    ("NodeLink/PromiseClose", "voter"),
    ("NodeLink/RelayFenced", "voter"),
    ("NodeLink/Leave", "local"),
    ("Raft/Append", "member voter"),
    ("Raft/Vote", "member voter"),
    ("Raft/InstallSnapshot", "member voter"),
    ("Raft/TransferLeader", "member voter"),
];

/// Sends bytes that are not a valid message, so that an authorised caller gets a decoding error and nothing is changed.
#[derive(Clone, Copy, Default)]
struct Garbage;

impl Codec for Garbage {
    type Encode = ();
    type Decode = ();
    type Encoder = Self;
    type Decoder = Self;

    fn encoder(&mut self) -> Self {
        Self
    }

    fn decoder(&mut self) -> Self {
        Self
    }
}

impl Encoder for Garbage {
    type Item = ();
    type Error = Status;

    fn encode(&mut self, (): (), buffer: &mut EncodeBuf<'_>) -> Result<(), Status> {
        bytes::BufMut::put_slice(buffer, &[0xff; 4]);
        Ok(())
    }
}

impl Decoder for Garbage {
    type Item = ();
    type Error = Status;

    fn decode(&mut self, _buffer: &mut DecodeBuf<'_>) -> Result<Option<()>, Status> {
        Ok(Some(()))
    }
}

async fn may_call(channel: Transport, method: &str) -> bool {
    let mut grpc = Grpc::new(channel);
    grpc.ready().await.unwrap();
    let path: PathAndQuery = format!("/muster.v1.{method}").parse().unwrap();
    let status = grpc.unary(Request::new(()), path, Garbage).await.expect_err("nobody answers to garbage");
    let code = meta(&status, "muster-code");
    assert!(code.is_empty() || code == "MU2030" || code == "MU1087", "{method}: {status:?}");
    code.is_empty()
}

#[tokio::test]
async fn each_method_admits_exactly_the_callers_in_the_table() {
    let solo = Solo::start().await;
    let (_, worker) = solo.node("w1", Role::Worker).await;
    let (_, member) = solo.node("n2", Role::Auto).await;
    let voter = solo.credentials(muster_tls::Subject::Node(muster_core::id::NodeId(1)), 1);
    let callers = BTreeMap::from([
        ("stranger", solo.stranger()),
        ("viewer", solo.with(solo.user("v", UserRole::Viewer).await)),
        ("operator", solo.with(solo.user("o", UserRole::Operator).await)),
        ("admin", solo.with(solo.user("a", UserRole::Admin).await)),
        ("worker", solo.with(worker)),
        ("member", solo.with(member)),
        ("voter", solo.with(voter)),
        ("local", solo.local()),
    ]);
    let before = solo.revision();
    for (method, allowed) in ALLOWED_CALLERS {
        for (caller, channel) in &callers {
            let expected = allowed.split(' ').any(|name| name == *caller);
            assert_eq!(
                may_call(Transport::new(channel.clone()), method).await,
                expected,
                "{caller} calls {method}"
            );
        }
    }
    assert_eq!(ALLOWED_CALLERS.len(), muster_auth::access::METHODS.len(), "a method is missing here");
    assert_eq!(solo.revision(), before, "nothing was done");
    solo.stop().await;
}

#[tokio::test]
async fn a_bearer_token_has_the_rights_of_a_certificate_with_its_role() {
    let solo = Solo::start().await;
    for role in [UserRole::Viewer, UserRole::Operator, UserRole::Admin] {
        let transport = bearer::transport(&solo, &bearer::token(&solo, role.as_str(), role).await).await;
        for (method, allowed) in ALLOWED_CALLERS.iter().filter(|(method, _)| !method.starts_with("Joining/"))
        {
            let expected = allowed.split(' ').any(|name| name == role.as_str());
            assert_eq!(
                may_call(Transport::new(transport.clone()), method).await,
                expected,
                "{role:?} calls {method}"
            );
        }
    }
    solo.stop().await;
}

#[tokio::test]
async fn a_scoped_token_with_every_action_may_call_only_these_methods() {
    let open = "GetCaller GetStatus ListServices ListEndpoints ListFiles ListProcesses GetJob Watch Logs ActOnService ActOnJob";
    let solo = scopes::start().await;
    let transport = scopes::transport(&solo, &ScopeAction::ALL).await;
    for (method, _) in ALLOWED_CALLERS {
        let expected = open.split(' ').any(|name| method.strip_prefix("Cluster/") == Some(name));
        assert_eq!(may_call(Transport::new(transport.clone()), method).await, expected, "{method}");
    }
    solo.stop().await;
}
