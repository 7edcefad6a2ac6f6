//! Starting states and seeds for the commands of feature levels 9 and later.

use std::sync::{Arc, OnceLock};
use std::time::Duration;

use muster_core::command::{AddNode, CloseSession, Command, Proposal, Role};
use muster_core::id::{BootId, Epoch, NodeName, Reopens, RequestId, Revision};
use muster_core::plan::Plan;
use muster_core::spec::{Fence, Mode, ServiceSpec};
use muster_core::state::backup::{BackupCommand, BackupDestination, BackupSchedule, FailedBackup};
use muster_core::state::failover::DrillCommand;
use muster_core::state::fence::{
    DeviceConfig, DeviceKind, FenceCommand, FencePurpose, FenceResult, Watchdog,
};
use muster_core::state::ingress::IngressCommand;
use muster_core::state::pause::LeaseCommand;
use muster_core::state::restore::{OldHost, OldHostStatus, Restore, RestoreCommand};
use muster_core::state::session::Session;
use muster_core::state::voting::{Pin, VoterCount, VotingCommand};
use muster_core::state::{State, features};
use muster_core::time::Timing;

use super::{HELD, UPGRADED, cluster};
use crate::scene;

/// Applies commands that must be accepted, so that a seed cannot silently stop reaching its rules.
pub(super) fn after(mut state: State, commands: &[Command]) -> State {
    for command in commands {
        let (request, command) = (RequestId::default(), command.clone());
        let proposal = Proposal { stamp: scene::NOW, request, actor: "scene".into(), command };
        let outcome = state.apply(Revision(state.revision.0 + 1), &proposal);
        assert!(outcome.reply.is_ok(), "{:?} for {proposal:?}", outcome.reply);
    }
    state
}

/// The cluster of the scene at the highest feature level.
pub(super) fn upgraded() -> State {
    static UPGRADED: OnceLock<State> = OnceLock::new();
    let upgrade = || {
        let state = cluster();
        let mut commands = Vec::new();
        for node in state.nodes.values() {
            let mut description = node.description.clone();
            description.features = (features::LOWEST, features::HIGHEST);
            commands.push(Command::DescribeNode { node: node.id, description });
        }
        commands.push(Command::RaiseFeatures { to: features::HIGHEST });
        after(state, &commands)
    };
    UPGRADED.get_or_init(upgrade).clone()
}

/// The upgraded cluster during a recovery, held until two old hosts have followed or are confirmed off.
pub(super) fn held() -> State {
    State { restore: Some(restore()), ..upgraded() }
}

/// A state in which each snapshot record of this level occurs.
pub(crate) fn with_every_table() -> State {
    let state = after(upgraded(), &super::promotion::commands(&upgraded()));
    let state = after(state.clone(), &super::access::commands(&state));
    let state = after(state.clone(), &super::volumes::commands(&state));
    let mut commands = fences(&state);
    // Up to the close, which leaves a held slot and an open failover.
    commands.truncate(commands.len() - 2);
    commands.extend(settings(&state));
    commands.push(pause());
    commands.push(accept_terms());
    State { restore: Some(restore()), ..after(state, &commands) }
}

/// The name, the starting state and the commands of each seed.
pub(super) fn commands() -> Vec<(&'static str, u8, Vec<Command>)> {
    let state = upgraded();
    let drill = vec![Command::Drill(DrillCommand::Node(holder(&state).id)), close(&state)];
    let seeds = vec![
        ("settings", UPGRADED, settings(&state)),
        ("pause", UPGRADED, leases(&state)),
        ("drill", UPGRADED, drill),
        ("fence", UPGRADED, fences(&state)),
        ("recovery", HELD, recovery(&state)),
        ("promotion", UPGRADED, super::promotion::commands(&state)),
        ("access", UPGRADED, super::access::commands(&state)),
        ("volumes", UPGRADED, super::volumes::commands(&state)),
        ("data", UPGRADED, super::volumes::data_commands(&state)),
    ];
    for (_, start, commands) in &seeds {
        drop(after(if *start == HELD { held() } else { upgraded() }, commands));
    }
    seeds
}

fn accept_terms() -> Command {
    Command::Ingress(IngressCommand::Configure(vec![("acme.accept_terms".to_owned(), "true".to_owned())]))
}

fn name(node: &str) -> NodeName {
    NodeName::new(node).expect("a legal name")
}

fn restore() -> Arc<Restore> {
    let host = || OldHost { addresses: vec!["10.0.1.1:7420".to_owned()], status: OldHostStatus::Unknown };
    Arc::new(Restore {
        base: Revision(1),
        since: scene::NOW,
        source: "backup".to_owned(),
        source_revision: Revision(0),
        source_time: scene::NOW,
        is_copy: false,
        hosts: [(name("o1"), host()), (name("o2"), host())].into(),
        old_voters: vec![[name("o1"), name("o2")].into()],
        longest_lease_ms: 1000,
        notice: [1, 2].into(),
        finished: None,
    })
}

/// The session that holds the exclusive service.
fn holder(state: &State) -> &Session {
    let (_, slot) = state.slots.iter().find(|(id, _)| id.service.as_str() == "db").expect("it is placed");
    &state.sessions[&slot.placements[0].session.expect("it is exclusive")]
}

fn close(state: &State) -> Command {
    Command::CloseSession(CloseSession {
        session: holder(state).id,
        membership: state.membership.id,
        reopens: Reopens(0),
        promises: state.membership.voters().into_iter().map(|id| (id, BootId(id.0 + 100))).collect(),
        plan: Plan { base: state.topology, actions: Vec::new() },
        last_heartbeat: Some(scene::NOW),
    })
}

fn pause() -> Command {
    Command::Lease(LeaseCommand::Pause { length_ms: 60_000, reason: "switch".to_owned() })
}

fn settings(state: &State) -> Vec<Command> {
    let node = *state.nodes.keys().next().expect("the cluster has nodes");
    let schedule = BackupSchedule {
        recipients: vec!["age1a".to_owned()],
        every: Duration::from_secs(3600),
        keep: 24,
        destination: BackupDestination::Directory("/backups".to_owned()),
    };
    let failed = FailedBackup { time: scene::NOW, node: name("n1"), message: "disk full".to_owned() };
    vec![
        Command::Voting(VotingCommand::SetCount(VoterCount::Auto)),
        Command::Voting(VotingCommand::Pin { node, pin: Some(Pin::Voter) }),
        Command::Backup(BackupCommand::SetSchedule(Some(Arc::new(schedule)))),
        Command::Backup(BackupCommand::Failed(Arc::new(failed))),
    ]
}

fn leases(state: &State) -> Vec<Command> {
    let session = holder(state).id;
    // An epoch is the index of the entry that began it: here the fourth.
    let resumed = Epoch(state.revision.0 + 4);
    vec![
        Command::SetTiming(Timing::FAST),
        Command::Lease(LeaseCommand::Retime(vec![session])),
        pause(),
        Command::Lease(LeaseCommand::Resume { expired: None }),
        Command::Lease(LeaseCommand::Settle(vec![(session, resumed)])),
    ]
}

/// Tests a device, holds the slot at the close of its session, and releases it when the watchdog has expired.
fn fences(state: &State) -> Vec<Command> {
    let (node, session) = (holder(state).node, holder(state).id);
    let device = DeviceConfig {
        name: "pdu".to_owned(),
        agent: "fence_apc".to_owned(),
        kind: DeviceKind::Power,
        parameters: [("ip".to_owned(), "10.0.0.9".to_owned())].into(),
        secrets: [].into(),
        plugs: state.nodes.values().map(|node| (node.name.clone(), node.id.to_string())).collect(),
        timeout: Duration::from_secs(60),
    };
    let begin = |node, session, purpose| {
        let device = Some("pdu".to_owned());
        Command::Fence(FenceCommand::Begin { node, session, purpose, device, replaces: None })
    };
    // An attempt is named by the index of its entry.
    let finish = |node, position: u64| {
        let (attempt, result) = (Revision(state.revision.0 + position), FenceResult::Succeeded);
        Command::Fence(FenceCommand::Finish {
            node,
            attempt,
            result,
            message: "off".to_owned(),
            last_heartbeat: None,
        })
    };
    let other = state.sessions.values().rfind(|other| other.id != session).expect("there are four");
    let watchdog = Watchdog { timeout_ms: 5000, identity: "softdog".to_owned() };
    let fenced = ServiceSpec { fence: Some(Fence::Watchdog), ..scene::spec("db", Mode::Exclusive) };
    vec![
        Command::Fence(FenceCommand::PutDevice(Arc::new(device))),
        begin(other.node, Some(other.id), FencePurpose::Test),
        finish(other.node, 2),
        Command::Fence(FenceCommand::ReportWatchdog { node, session, watchdog }),
        Command::PutServices { services: vec![fenced], if_revision: None },
        close(state),
        begin(node, None, FencePurpose::Operator),
        Command::Fence(FenceCommand::WatchdogExpired(session)),
    ]
}

fn recovery(state: &State) -> Vec<Command> {
    let mut description = state.nodes[&holder(state).node].description.clone();
    description.addresses = vec!["10.0.1.1:7420".to_owned()];
    let add = AddNode { name: name("o1"), description, role: Role::Auto, token_hash: scene::TOKEN };
    let hosts = [(name("o3"), vec!["10.0.1.3:7420".to_owned()])].into();
    let voters = vec![[name("o1"), name("o2"), name("o3")].into()];
    [
        RestoreCommand::Follow { add, hosts, voters },
        RestoreCommand::ConfirmOff(vec![name("o2"), name("o3")]),
        RestoreCommand::Finish { waited: false },
    ]
    .map(Command::Restore)
    .into()
}
