//! The bytes of one fixed proposal of each kind are recorded in `golden.txt`, because any change to them would make the logs of
//! existing clusters unreadable. A new kind gets a new line there.

mod access;
mod control;
pub mod data;
mod endpoints;
mod ingress;
mod jobs;
pub mod repository;
mod volumes;

use std::fmt::Write as _;
use std::time::Duration;

use muster_core::audit::{Actor, ActorRole, RecordedCall, RecordedCalls};
use muster_core::command::{
    AddNode, AuthorityKey, Bootstrap, CertificateHolder, CloseSession, Command, DrainOptions, NewAuthority,
    NewCertificate, NodeChange, NodeDescription, Observation, OpenSession, Proposal, PutSecret, Role,
    RolloutDecision, SealedValue, SecretWrite, SessionKey, StopCause, Stopped, TokenGrant, UserRole,
};
use muster_core::id::{
    BootId, ClusterId, Generation, Incarnation, MembershipId, NodeId, NodeName, Reopens, RequestId, Revision,
    SecretKeyId, SecretName, ServiceName, SessionId, SlotId, TaskName, UserName,
};
use muster_core::plan::{Action, ActionKind, Plan, Target};
use muster_core::spec::driver::container::{Engine, Pull};
use muster_core::spec::mount::Device;
use muster_core::spec::selector::{Requirement, Test};
use muster_core::spec::{
    Check, ContainerSpec, Driver, Enforcement, ExecSpec, HealthSpec, HostPath, Limits, Mode, Mount, OcfSpec,
    OnTaskFailure, PlacementSpec, Preference, Resources, ServiceSpec, TaskSpec, UnitSpec, VipSpec,
};
use muster_core::state::slot::InstanceState;
use muster_core::time::{Timestamp, Timing};
use muster_wire::encode_proposal;

const GOLDEN: &str = include_str!("golden.txt");

fn db() -> ServiceName {
    ServiceName::new("db").expect("a legal name")
}

fn slot() -> SlotId {
    SlotId { service: db(), index: 0 }
}

fn node_name(name: &str) -> NodeName {
    NodeName::new(name).expect("a legal name")
}

fn proposed(command: Command) -> Proposal {
    let request = RequestId { client: 0x0102_0304_0506_0708, seq: 3 };
    Proposal { stamp: Timestamp(1_700_000_000_000), request, actor: "admin".into(), command }
}

/// An actor with all fields set.
fn actor() -> Actor {
    Actor {
        name: "user alice".to_owned(),
        role: ActorRole::User(UserRole::Operator),
        from: "10.0.0.9".to_owned(),
        via: "n2".to_owned(),
    }
}

fn record_calls() -> Command {
    let call = RecordedCall {
        time: Timestamp(1_700_000_000_001),
        before: Revision(4),
        actor: actor(),
        verb: "service apply".to_owned(),
        target: "db".to_owned(),
        refused: Some(("MU2030".to_owned(), "no".to_owned())),
        count: 3,
    };
    Command::RecordCalls(RecordedCalls { node: NodeId(1), calls: vec![call] })
}

fn note_paths() -> Command {
    let missing = [HostPath::Exists("/a".to_owned()), HostPath::Mounted("/srv".to_owned())].into();
    Command::NotePaths { node: NodeId(1), session: SessionId(2), missing, looked: Revision(0) }
}

fn description() -> NodeDescription {
    NodeDescription {
        addresses: vec!["10.0.0.1:7420".to_owned()],
        labels: [("zone".to_owned(), "a".to_owned())].into(),
        capacity: Resources { cpu_millis: 4000, memory_mib: 8192 },
        version: "0.1.0".to_owned(),
        features: (1, 2),
        service_addresses: Vec::new(),
    }
}

fn spec() -> ServiceSpec {
    let exec = ExecSpec {
        command: vec!["/bin/db".to_owned(), "-v".to_owned()],
        user: Some("db".to_owned()),
        env: [("A".to_owned(), "b".to_owned())].into(),
        limits: Limits { open_files: Some(1024), ..Limits::default() },
        stop_signal: Some("INT".to_owned()),
        ..ExecSpec::default()
    };
    let health = HealthSpec {
        check: Check::Tcp("127.0.0.1:1".to_owned()),
        interval: Duration::from_secs(1),
        timeout: Duration::from_millis(500),
        failures: 3,
        start_timeout: None,
        restart_after: None,
    };
    let task = TaskSpec::new(TaskName::new("server").expect("a legal name"), Driver::Exec(exec));
    let task = TaskSpec { health: Some(health), ..task };
    let zone = Requirement { label: "zone".to_owned(), test: Test::In(vec!["a".to_owned()]) };
    ServiceSpec {
        placement: PlacementSpec {
            require: vec![Requirement { label: "disk".to_owned(), test: Test::Has }],
            prefer: vec![Preference { label: zone, weight: -5 }],
            spread: Some("zone".to_owned()),
            ..PlacementSpec::default()
        },
        rto: Some(Duration::from_secs(5)),
        ..ServiceSpec::with_defaults(db(), Mode::Exclusive, vec![task])
    }
}

fn password() -> SecretName {
    SecretName::new("db-password").expect("a legal name")
}

fn with_secret() -> ServiceSpec {
    let mut spec = spec();
    let exec = spec.tasks[0].driver.as_exec_mut().expect("a process");
    exec.secrets.insert("PASSWORD".to_owned(), password());
    spec
}

/// With a mount, and another failure policy.
fn with_mount() -> ServiceSpec {
    let mut spec = spec();
    spec.tasks[0].on_failure = OnTaskFailure::Move;
    spec.tasks[0].mounts = vec![Mount {
        device: Device::new("/dev/sdb1".to_owned()),
        path: "/srv/db".to_owned(),
        kind: "ext4".to_owned(),
        options: "noatime".to_owned(),
        is_local: true,
    }];
    spec
}

/// With the `vip` driver.
fn with_address() -> ServiceSpec {
    let mut spec = spec();
    let address = "10.0.0.50".parse().expect("an address");
    spec.tasks[0].driver =
        Driver::Vip(VipSpec { interface: Some("eth0".to_owned()), ..VipSpec::new(address) });
    spec
}

fn with_foreign() -> ServiceSpec {
    let mut spec = spec();
    let ocf = OcfSpec::new(
        "heartbeat:redis".to_owned(),
        [("port".to_owned(), "6379".to_owned())].into(),
        Some(Duration::from_secs(5)),
    );
    let task = TaskSpec::new(TaskName::new("ocf").expect("a legal name"), Driver::Ocf(ocf));
    spec.tasks[0].driver = Driver::Unit(UnitSpec::new("redis.service".to_owned()));
    spec.tasks.push(task);
    spec
}

/// With the `container` driver.
fn with_container() -> ServiceSpec {
    let text = |text: &str| text.to_owned();
    let container = ContainerSpec {
        image: text("redis:7"),
        command: vec![text("a")],
        entrypoint: vec![text("b")],
        env: [(text("A"), text("1"))].into(),
        secrets: [(text("word"), SecretName::new("word").expect("a legal name"))].into(),
        ports: vec!["80:81".parse().expect("ports")],
        volumes: vec![text("/a:/b")],
        network: Some(text("n")),
        user: Some(text("u")),
        directory: Some(text("/d")),
        stop_signal: Some(text("INT")),
        memory_max_bytes: Some(7 << 20),
        cpu_max_percent: Some(50),
        engine: Engine::Docker,
        pull: Pull::Never,
        ..ContainerSpec::default()
    };
    let mut spec = spec();
    spec.tasks[0].driver = Driver::Container(Box::new(container));
    spec
}

fn user() -> UserName {
    UserName::new("alice").expect("a legal name")
}

fn target() -> Target {
    Target { node: NodeId(1), session: Some(SessionId(2)) }
}

fn plan() -> Plan {
    let action = |kind| Action { slot: slot(), kind, reason: "best".to_owned() };
    let generation = Generation(5);
    Plan {
        base: Revision(4),
        actions: vec![
            action(ActionKind::Assign(target())),
            action(ActionKind::Revoke { generation, target: Some(target()) }),
            action(ActionKind::Abandon { generation }),
            action(ActionKind::Keep { generation }),
        ],
    }
}

fn bootstrap() -> Command {
    Command::Bootstrap(Bootstrap {
        cluster: ClusterId(0x0123_4567_89ab_cdef_0123_4567_89ab_cdef),
        name: "demo".to_owned(),
        incarnation: Incarnation(1),
        // The recorded value, regardless of the profile's current one.
        timing: Timing { raft_heartbeat_ms: 50, ..Timing::LAN },
        node: description(),
        node_name: node_name("n1"),
    })
}

/// A bootstrap that activates a feature level at which older agents have to stop.
fn found() -> Command {
    let Command::Bootstrap(mut bootstrap) = bootstrap() else { unreachable!("made so above") };
    bootstrap.node.features = (1, 5);
    Command::Bootstrap(bootstrap)
}

fn open() -> Command {
    Command::OpenSession(OpenSession {
        node: NodeId(1),
        guard_boot: BootId(77),
        key: SessionKey([9; 32]),
        inventory: vec![(slot(), Generation(5))],
        enforcement: Enforcement::Kernel,
    })
}

fn token() -> Command {
    Command::CreateToken(TokenGrant {
        id: "t1".to_owned(),
        hash: [7; 32],
        role: Role::Worker,
        expires: Timestamp(1_700_000_100_000),
        uses: 2,
    })
}

/// A cluster with one node, its session, and a service that is placed there; a token and an annotation too.
pub fn life_of_a_service() -> Vec<Proposal> {
    let assign = Action { slot: slot(), kind: ActionKind::Assign(target()), reason: "best".to_owned() };
    let commands = [
        bootstrap(),
        open(),
        Command::PutServices { services: vec![spec()], if_revision: None },
        Command::ApplyPlan(Plan { base: Revision(3), actions: vec![assign] }),
        token(),
        Command::AnnotateService { service: db(), key: "note".to_owned(), value: Some("x".to_owned()) },
    ];
    let request = |at: usize| RequestId { client: at as u64 + 1, seq: 1 };
    let commands = commands.into_iter().enumerate();
    commands.map(|(at, command)| Proposal { request: request(at), ..proposed(command) }).collect()
}

fn commands() -> Vec<Command> {
    let (service, node, slot) = (db(), NodeId(1), slot());
    let service = || service.clone();
    vec![
        bootstrap(),
        Command::AddNode(AddNode {
            name: node_name("n2"),
            description: description(),
            role: Role::Witness,
            token_hash: [7; 32],
        }),
        Command::RemoveNode { node, host_is_off: false },
        Command::DescribeNode { node, description: description() },
        Command::ChangeNode {
            node,
            change: NodeChange::Drain(DrainOptions {
                deadline: Some(Duration::from_secs(60)),
                max_parallel: 2,
                force: false,
            }),
        },
        Command::VoterUp { voter: node, boot: BootId(8), replaces: Some(BootId(7)) },
        open(),
        Command::CloseSession(CloseSession {
            session: SessionId(2),
            membership: MembershipId(3),
            reopens: Reopens(1),
            promises: vec![(NodeId(1), BootId(8))],
            plan: plan(),
            last_heartbeat: None,
        }),
        Command::Fenced { session: SessionId(2), plan: plan(), last_heartbeat: None },
        Command::Reopen { session: SessionId(2), to: Reopens(1) },
        Command::NoteAgent { session: SessionId(2), gone: true, not_replicating: false },
        Command::RaiseFeatures { to: 3 },
        Command::ApplyPlan(plan()),
        Command::Stopped(Stopped {
            slot: slot.clone(),
            node,
            session: Some(SessionId(2)),
            generation: Generation(5),
            guard_boot: None,
            why: StopCause::Failed { message: "exit status 1".to_owned(), restarts: 0 },
        }),
        Command::Observe(Observation {
            slot: slot.clone(),
            node,
            generation: Generation(5),
            state: InstanceState::Running,
            restarts: 1,
            message: Some("ready".to_owned()),
            restarted_for: None,
            updated: Revision(0),
        }),
        Command::PutServices { services: vec![spec()], if_revision: Some(Revision(4)) },
        Command::RemoveService { service: service() },
        Command::SetServiceWanted { service: service(), wanted: true },
        Command::RestartService { service: service() },
        Command::ScaleService { service: service(), count: 3 },
        Command::RollbackService { service: service() },
        Command::DecideRollout { service: service(), decision: RolloutDecision::Revert },
        Command::RollbackTo { service: service(), made: Revision(4) },
        Command::AnnotateService { service: service(), key: "k".to_owned(), value: Some(String::new()) },
        Command::MoveInstance { slot, to: Some(node) },
        Command::ClearFailures { service: service() },
        token(),
        Command::RevokeToken { id: "t1".to_owned() },
        Command::SetTiming(Timing::WAN),
    ]
}

fn trust_commands() -> Vec<Command> {
    let node = NodeId(1);
    vec![
        Command::AddAuthority(NewAuthority {
            certificate: [1, 2].into(),
            introduction: Some([3].into()),
            key: AuthorityKey([4, 5].into()),
        }),
        Command::RetireAuthority { forced: true },
        Command::IssueCertificate(NewCertificate::Node { node, token_hash: Some([7; 32]) }),
        Command::IssueCertificate(NewCertificate::User {
            name: user(),
            role: UserRole::Admin,
            life: Duration::from_secs(60),
        }),
        Command::RevokeCertificates(CertificateHolder::User(user())),
        Command::RemoveUser { name: user() },
        Command::PutUser { name: user(), role: UserRole::Admin },
    ]
}

fn secret_commands() -> Vec<Command> {
    let node = NodeId(1);
    vec![
        Command::OfferSecretKey { key: SecretKeyId([6; 16]) },
        Command::HoldSecretKey { node, key: SecretKeyId([6; 16]) },
        Command::PutSecret(PutSecret {
            name: password(),
            key: SecretKeyId([6; 16]),
            sealed: SealedValue([1, 2, 3].into()),
            how: SecretWrite::Reseal { of: Revision(9) },
        }),
        Command::RemoveSecret { name: password(), forced: true },
        Command::PutServices { services: vec![with_secret()], if_revision: None },
    ]
}

/// Exhaustive, so that a new command cannot be forgotten here.
fn kind(command: &Command) -> &'static str {
    match command {
        Command::Bootstrap(_) => "bootstrap",
        Command::AddNode(_) => "add_node",
        Command::RemoveNode { .. } => "remove_node",
        Command::DescribeNode { .. } => "describe_node",
        Command::ChangeNode { .. } => "change_node",
        Command::VoterUp { .. } => "voter_up",
        Command::OpenSession(_) => "open_session",
        Command::CloseSession(_) => "close_session",
        Command::Fenced { .. } => "fenced",
        Command::Reopen { .. } => "reopen",
        Command::NoteAgent { .. } => "note_agent",
        Command::RaiseFeatures { .. } => "raise_features",
        Command::ForceRaise { .. } => "force_raise",
        Command::NotePaths { .. } => "note_paths",
        Command::ApplyPlan(_) => "apply_plan",
        Command::Stopped(_) => "stopped",
        Command::Observe(_) => "observe",
        Command::PutServices { .. } => "put_services",
        Command::RemoveService { .. } => "remove_service",
        Command::SetServiceWanted { .. } => "set_service_wanted",
        Command::RestartService { .. } => "restart_service",
        Command::ScaleService { .. } => "scale_service",
        Command::RollbackService { .. } => "rollback_service",
        Command::DecideRollout { .. } => "decide_rollout",
        Command::RollbackTo { .. } => "rollback_to",
        Command::Image { .. } => "image",
        Command::AnnotateService { .. } => "annotate_service",
        Command::MoveInstance { .. } => "move_instance",
        Command::ClearFailures { .. } => "clear_failures",
        Command::CreateToken(_) => "create_token",
        Command::RevokeToken { .. } => "revoke_token",
        Command::SetTiming(_) => "set_timing",
        Command::AddAuthority(_) => "add_authority",
        Command::RetireAuthority { .. } => "retire_authority",
        Command::IssueCertificate(_) => "issue_certificate",
        Command::RevokeCertificates(_) => "revoke_certificates",
        Command::PutUser { .. } => "put_user",
        Command::RemoveUser { .. } => "remove_user",
        Command::OfferSecretKey { .. } => "offer_secret_key",
        Command::HoldSecretKey { .. } => "hold_secret_key",
        Command::PutSecret(_) => "put_secret",
        Command::RemoveSecret { .. } => "remove_secret",
        Command::RecordCalls(_) => "record_calls",
        Command::KeepServices { .. } => "keep_services",
        Command::ReportHost { .. } => "report_host",
        Command::CorrectClock { .. } => "correct_clock",
        Command::Voting(_) => "voting",
        Command::Lease(_) => "lease",
        Command::Backup(_) => "backup",
        Command::Restore(_) => "restore",
        Command::Drill(_) => "drill",
        Command::Fence(_) => "fence",
        Command::Promotion { .. } => "promotion",
        Command::Bearer(_) => "bearer",
        Command::Hook(_) => "hook",
        Command::Scaling { .. } => "scaling",
        Command::FilesChanged { .. } => "files_changed",
        Command::ClaimRepaired(_) => "claim_repaired",
        Command::Job { .. } => "job",
        Command::Ingress(_) => "ingress",
        Command::PutIngressSecret(_) => "put_ingress_secret",
        Command::Volume(_) => "volume",
        Command::Repository(_) => "repository",
        Command::Data(_) => "data",
        Command::IfUnchanged { .. } => "if_unchanged",
    }
}

/// Appends one line in the format of `golden.txt`.
fn record(lines: &mut String, name: &str, proposal: &Proposal) {
    write!(lines, "{name} ").expect("writing to a string succeeds");
    for byte in encode_proposal(proposal) {
        write!(lines, "{byte:02x}").expect("writing to a string succeeds");
    }
    lines.push('\n');
}

#[test]
fn the_bytes_of_every_kind_of_command_stay_as_recorded() {
    let mut actual = String::new();
    for command in commands().into_iter().chain(trust_commands()).chain(secret_commands()).chain([
        record_calls(),
        note_paths(),
        found(),
        Command::RaiseFeatures { to: 5 },
        Command::PutServices { services: vec![with_mount()], if_revision: None },
        Command::PutServices { services: vec![with_address()], if_revision: None },
        Command::PutServices { services: vec![with_foreign()], if_revision: None },
        Command::PutServices { services: vec![with_container()], if_revision: None },
        Command::KeepServices { services: vec![with_container().name] },
        Command::ReportHost {
            node: NodeId(1),
            report: crate::command_strategy::host_report(vec!["a".into(), "b".into()]),
        },
        Command::CorrectClock { to: Timestamp(9) },
    ]) {
        record(&mut actual, kind(&command), &proposed(command));
    }
    let with_actor = Proposal { actor: actor(), ..proposed(Command::RemoveUser { name: user() }) };
    record(&mut actual, "with_actor", &with_actor);
    for command in control::commands()
        .into_iter()
        .chain(access::commands())
        .chain(endpoints::commands())
        .chain(jobs::commands())
        .chain(volumes::commands())
        .chain(ingress::commands())
        .chain(access::scoped_commands())
        .chain(repository::commands())
        .chain([Command::ChangeNode {
            node: NodeId(2),
            change: NodeChange::DrainForReboot(DrainOptions { deadline: None, max_parallel: 3, force: true }),
        }])
        .chain(data::commands())
        .chain([Command::ForceRaise { to: 20 }])
    {
        record(&mut actual, kind(&command), &proposed(command));
    }
    for (actual, recorded) in actual.lines().zip(GOLDEN.lines()) {
        assert_eq!(actual, recorded);
    }
    assert_eq!(actual.lines().count(), GOLDEN.lines().count(), "the bytes now are:\n{actual}");
}
