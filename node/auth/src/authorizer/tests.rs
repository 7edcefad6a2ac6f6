//! Tests of authorization, and of the calls that are recorded for the audit trail.

use futures::future::BoxFuture;
use muster_core::command::{Command, NewCertificate, NodeDescription};
use muster_core::id::{CertificateId, Revision, UserName};
use muster_core::refusal::Refusal;
use muster_core::state::apply::Reply;
use muster_core::time::Timestamp;
use std::time::Duration;
use tokio_util::sync::CancellationToken;

use super::*;

use muster_base::submit::{Submit, SubmitError};

const ME: NodeId = NodeId(1);

/// Creates a cluster of this node with the admin `root`. Returns the authorizer and the admin.
fn authorizer(role: Role) -> (Authorizer, Principal) {
    gate_for(role, UserRole::Admin)
}

/// The same, where `root` has another role. This node votes unless it is a worker.
fn gate_for(role: Role, user_role: UserRole) -> (Authorizer, Principal) {
    let now = clock::wall_now();
    let mut state = muster_fixtures::founded(now, NodeDescription::default());
    let (name, life) = (UserName::new("root").unwrap(), Duration::from_secs(60));
    let user = NewCertificate::User { name: name.clone(), role: user_role, life };
    muster_fixtures::write(&mut state, now, Command::IssueCertificate(user));
    if let Some(node) = state.nodes.get_mut(&ME) {
        node.role = role;
    }
    if role != Role::Worker {
        state.apply_membership(Revision(3), vec![[ME].into()], [].into());
    }
    let (certificate, ends) = (CertificateId(2), now.plus(life));
    let admin = Principal::User { name, role: user_role, certificate, ends, life };
    let (_, state) = watch::channel(Arc::new(state));
    (Authorizer::new(ME, state, Rejections::default(), Recorder::default()), admin)
}

fn node(id: NodeId) -> Principal {
    Principal::Node { id, certificate: CertificateId(id.0), ends: Timestamp(u64::MAX) }
}

fn judged(
    authorizer: &Authorizer,
    principal: &Principal,
    listener_kind: ListenerKind,
    path: &str,
) -> Result<(), String> {
    let caller = Caller { listener_kind, ..Caller::new(principal.clone()) };
    authorizer.authorize(&caller, path).map_err(|error| error.code().to_owned())
}

const STATUS: &str = "/muster.v1.Cluster/GetStatus";
const JOIN: &str = "/muster.v1.Joining/Join";

#[test]
fn separate_listeners_admit_only_users_or_only_agents() {
    let (authorizer, admin) = authorizer(Role::Auto);
    let wrong = Err("MU2035".to_owned());
    for (principal, path) in [(&node(ME), STATUS), (&Principal::Stranger, JOIN)] {
        assert_eq!(judged(&authorizer, principal, ListenerKind::Any, path), Ok(()));
        assert_eq!(judged(&authorizer, principal, ListenerKind::Agents, path), Ok(()));
        assert_eq!(judged(&authorizer, principal, ListenerKind::Users, path), wrong);
    }
    assert_eq!(judged(&authorizer, &admin, ListenerKind::Users, STATUS), Ok(()));
    assert_eq!(judged(&authorizer, &admin, ListenerKind::Agents, STATUS), wrong);
}

/// One method for each need, in the order of [`Needs`].
const ONE_OF_EACH: [(&str, Needs); 9] = [
    (JOIN, Needs::Anonymous),
    (STATUS, Needs::Viewer),
    ("/muster.v1.Cluster/Apply", Needs::Operator),
    ("/muster.v1.Cluster/Drain", Needs::OwnNode),
    ("/muster.v1.Cluster/CreateToken", Needs::Admin),
    ("/muster.v1.NodeLink/Forward", Needs::Node),
    ("/muster.v1.NodeLink/GetSecretKey", Needs::Member),
    ("/muster.v1.NodeLink/PromiseClose", Needs::Voter),
    ("/muster.v1.NodeLink/Leave", Needs::Local),
];

#[test]
fn each_kind_of_caller_may_call_only_its_permitted_methods() {
    let may = |authorizer: &Authorizer, principal: &Principal| -> String {
        let one = |(path, needs): (&str, Needs)| {
            assert_eq!(access::needs(path), Some(needs));
            match judged(authorizer, principal, ListenerKind::Any, path) {
                Ok(()) => 'x',
                Err(code) => {
                    assert_eq!(code, "MU2030", "{principal} {path}");
                    '-'
                }
            }
        };
        ONE_OF_EACH.into_iter().map(one).collect()
    };
    let (member, admin) = authorizer(Role::Auto);
    let (by_operator, operator) = gate_for(Role::Auto, UserRole::Operator);
    let (by_viewer, viewer) = gate_for(Role::Auto, UserRole::Viewer);
    let (worker, viewer_there) = gate_for(Role::Worker, UserRole::Viewer);
    // The state does not have that node yet.
    let unheard = node(NodeId(9));
    let cases = [
        (&member, &Principal::Local { uid: 0 }, "xxxxx---x"),
        (&member, &admin, "xxxxx----"),
        (&by_operator, &operator, "xxxx-----"),
        (&by_viewer, &viewer, "xx-------"),
        (&worker, &viewer_there, "xx-------"),
        (&member, &node(ME), "xxxxxxxx-"),
        (&member, &unheard, "xxxxxxx--"),
        (&worker, &node(ME), "xx-x-x---"),
        (&member, &Principal::Stranger, "x--------"),
    ];
    for (authorizer, principal, expected) in cases {
        assert_eq!(may(authorizer, principal), expected, "{principal:?}");
    }
}

#[test]
fn unlisted_method_is_refused_for_all_callers() {
    let (authorizer, admin) = authorizer(Role::Auto);
    for principal in [&admin, &node(ME), &Principal::Local { uid: 0 }] {
        assert!(judged(&authorizer, principal, ListenerKind::Any, "/muster.v1.Cluster/Unheard").is_err());
    }
}

#[test]
fn root_on_a_worker_may_only_read_and_act_on_that_node() {
    let root = Principal::Local { uid: 0 };
    let (worker, admin) = authorizer(Role::Worker);
    let passes_nothing_on = Err("MU2034".to_owned());
    for principal in [&root, &admin] {
        assert_eq!(judged(&worker, principal, ListenerKind::Any, STATUS), Ok(()));
        let apply = judged(&worker, principal, ListenerKind::Any, "/muster.v1.Cluster/Apply");
        assert_eq!(apply, passes_nothing_on);
    }
    assert_eq!(judged(&worker, &root, ListenerKind::Any, "/muster.v1.Cluster/Drain"), Ok(()));
    assert_eq!(judged(&worker, &root, ListenerKind::Any, "/muster.v1.NodeLink/Leave"), Ok(()));
    let (member, _) = authorizer(Role::Auto);
    assert_eq!(judged(&member, &root, ListenerKind::Any, "/muster.v1.Cluster/Apply"), Ok(()));
    // Not even root may act as an agent.
    assert!(judged(&member, &root, ListenerKind::Any, "/muster.v1.NodeLink/Forward").is_err());
}

#[test]
fn concurrent_calls_are_limited_per_user_and_for_unauthenticated_clients() {
    let (authorizer, admin) = authorizer(Role::Auto);
    let held: Vec<_> =
        (0..CALLS_OF_STRANGERS).map(|_| authorizer.place(&Principal::Stranger).unwrap()).collect();
    assert!(matches!(authorizer.place(&Principal::Stranger), Err(ApiError::TooManyCalls { .. })));
    assert!(authorizer.place(&admin).is_ok() && authorizer.place(&node(ME)).unwrap().is_none());
    drop(held);
    assert!(authorizer.place(&Principal::Stranger).is_ok());
    drop(authorizer.place(&admin));
    assert_eq!(authorizer.places.lock().unwrap().len(), 1, "who calls no more is forgotten");
}

#[test]
fn local_socket_authenticates_only_root_and_the_agent_user() {
    let (authorizer, _) = authorizer(Role::Auto);
    let authorizer = Authorizer { own_uid: 7, ..authorizer };
    let cases = [
        (Some(0), Principal::Local { uid: 0 }),
        (Some(7), Principal::Local { uid: 7 }),
        (Some(8), Principal::Stranger),
        (None, Principal::Stranger),
    ];
    for (uid, principal) in cases {
        assert_eq!(authorizer.process_of(uid), principal);
    }
}

/// An audit record: the caller, the operation, and the code of a refusal.
type AuditRecord = (String, String, Option<String>);

#[derive(Clone, Default)]
struct Trail(Arc<Mutex<Vec<AuditRecord>>>);

impl Submit for Trail {
    fn submit(&self, command: Command) -> BoxFuture<'_, Result<Reply, SubmitError>> {
        let Command::RecordCalls(records) = command else { panic!("{command:?}") };
        let records =
            records.calls.into_iter().map(|c| (c.actor.name, c.verb, c.refused.map(|(code, _)| code)));
        self.0.lock().unwrap().extend(records);
        Box::pin(std::future::ready(Ok(Reply::default())))
    }
}

/// Runs the calls in order, each with its response, and returns the resulting audit records.
async fn trail_of(
    authorizer: &Authorizer,
    calls: Vec<(&Principal, bool, &'static str, Result<(), Status>)>,
) -> Vec<AuditRecord> {
    for (principal, is_passed_on, path, answer) in calls {
        let mut request = Request::builder().uri(path);
        if is_passed_on {
            request = request.header(FORWARDED_KEY, "1");
        }
        let caller = Caller::new(principal.clone());
        let request = request.extension(caller).body(()).unwrap();
        let answer = answer.map_or_else(Status::into_http, |()| Response::new(Body::empty()));
        let mut answer = Some(answer);
        let handler = move |_: Request<()>| {
            let answer = answer.take().expect("it is called once");
            std::future::ready(Ok::<_, std::convert::Infallible>(answer))
        };
        authorizer.layer(tower::service_fn(handler)).call(request).await.unwrap();
    }
    let (trail, stop) = (Trail::default(), CancellationToken::new());
    let recording = authorizer.recorder.clone().run(ME, Arc::new(trail.clone()), stop);
    assert!(tokio::time::timeout(Duration::from_secs(60), recording).await.is_err());
    let mut records = trail.0.lock().unwrap().clone();
    records.sort();
    records
}

#[tokio::test(start_paused = true)]
async fn calls_missing_from_the_raft_log_are_audited_once() {
    const APPLY: &str = "/muster.v1.Cluster/Apply";
    const SIGNAL: &str = "/muster.v1.Cluster/Signal";
    let (authorizer, user) = gate_for(Role::Auto, UserRole::Operator);
    let member = node(ME);
    let refused = || Err(ApiError::Invalid("no".to_owned()).into());
    let calls = vec![
        (&user, false, SIGNAL, Ok(())),
        (&user, false, APPLY, refused()),
        (&member, false, APPLY, refused()),
        // These are already in the log, or are not refusals.
        (&user, false, "/muster.v1.Cluster/Drain", Ok(())),
        (&user, false, "/muster.v1.Cluster/Move", Err(ApiError::Judged(Refusal::NoCluster).into())),
        (&user, false, "/muster.v1.Cluster/Annotate", Err(ApiError::NotYetKnown("it".to_owned()).into())),
        (&user, false, "/muster.v1.Cluster/Reload", Err(Status::internal("a broken message"))),
        // Reads are not changes.
        (&user, false, "/muster.v1.Cluster/Explain", refused()),
        // The agent that the user called records it.
        (&member, true, "/muster.v1.Cluster/Rebalance", refused()),
    ];
    let record = |actor: &str, verb: &str, code: Option<&str>| {
        (actor.to_owned(), verb.to_owned(), code.map(str::to_owned))
    };
    let expected = [
        record("node n1", "service apply", Some("MU2003")),
        record("user root", "service apply", Some("MU2003")),
        record("user root", "service signal", None),
    ];
    assert_eq!(trail_of(&authorizer, calls).await, expected);
}
