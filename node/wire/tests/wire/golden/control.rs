//! One fixed command of each form that feature level 9 added.

use std::sync::Arc;
use std::time::Duration;

use muster_core::command::{AddNode, CloseSession, Command, Role};
use muster_core::id::{BootId, Epoch, MembershipId, NodeId, Reopens, Revision, SessionId};
use muster_core::promotion::{Activity, Data, Position, Report};
use muster_core::spec::{Fence, ServiceSpec};
use muster_core::state::backup::{
    BackupCommand, BackupDestination, BackupSchedule, FailedBackup, SavedBackup,
};
use muster_core::state::failover::DrillCommand;
use muster_core::state::fence::{
    DeviceConfig, DeviceKind, FenceCommand, FencePurpose, FenceResult, Watchdog,
};
use muster_core::state::pause::LeaseCommand;
use muster_core::state::replica_sets::PromotionCommand;
use muster_core::state::restore::RestoreCommand;
use muster_core::state::voting::{Pin, VoterCount, VotingCommand};
use muster_core::time::Timestamp;

use super::{description, node_name, password, plan, slot, spec};

const NODE: NodeId = NodeId(1);
const SESSION: SessionId = SessionId(2);
const TIME: Timestamp = Timestamp(1_700_000_000_002);

pub(super) fn commands() -> Vec<Command> {
    let voting = [
        VotingCommand::SetCount(VoterCount::Auto),
        VotingCommand::SetCount(VoterCount::Fixed(5)),
        VotingCommand::Pin { node: NODE, pin: Some(Pin::Voter) },
        VotingCommand::Pin { node: NODE, pin: Some(Pin::NonVoter) },
        VotingCommand::Pin { node: NODE, pin: None },
    ];
    let leases = [
        LeaseCommand::Pause { length_ms: 900_000, reason: "switch".to_owned() },
        LeaseCommand::Resume { expired: Some(TIME) },
        LeaseCommand::Retime(vec![SESSION]),
        LeaseCommand::Settle(vec![(SESSION, Epoch(7))]),
    ];
    let drills = [DrillCommand::Node(SESSION), DrillCommand::Instance { slot: slot(), to: NodeId(3) }];
    (voting.map(Command::Voting).into_iter())
        .chain(leases.map(Command::Lease))
        .chain(backups().map(Command::Backup))
        .chain(restores().map(Command::Restore))
        .chain(drills.map(Command::Drill))
        .chain(fences().map(Command::Fence))
        .chain(with_new_fields())
        .chain(promotions().map(|command| Command::Promotion { service: slot().service, command }))
        .collect()
}

fn promotions() -> impl Iterator<Item = PromotionCommand> {
    let position = Position { timeline: 4, offset: 5 };
    let report = Box::new(Report {
        run: 1,
        copy: 2,
        data: Data::Present,
        activity: Activity::Primary,
        timeline: 4,
        position: Some(position),
        barrier: Some((6, position)),
        is_source: true,
        standbys: Some([(1, 7)].into()),
        reinit: 8,
        pending_restart: vec!["a".to_owned()],
        message: Some("b".to_owned()),
        problem: Some("c".to_owned()),
        ..Report::default()
    });
    [
        PromotionCommand::Report {
            node: NODE,
            member: 3,
            generation: muster_core::id::Generation(9),
            report,
        },
        PromotionCommand::PrimaryExited { node: NODE, timeline: 4, guard_boot: muster_core::id::BootId(9) },
        PromotionCommand::Advance,
        PromotionCommand::Switchover { to: Some(NODE) },
        PromotionCommand::Promote { node: NODE, accept_loss: true },
        PromotionCommand::Reinit { node: NODE },
        PromotionCommand::PauseFailover(true),
    ]
    .into_iter()
}

fn backups() -> impl Iterator<Item = BackupCommand> {
    let schedule = |destination| {
        let (recipients, every) = (vec!["age1a".to_owned()], Duration::from_secs(3600));
        BackupCommand::SetSchedule(Some(Arc::new(BackupSchedule {
            recipients,
            every,
            keep: 24,
            destination,
        })))
    };
    let saved = SavedBackup {
        time: TIME,
        revision: Revision(4),
        node: node_name("n1"),
        location: "/backups/a".to_owned(),
        bytes: 4096,
        checksum: "ab".to_owned(),
        scheduled: true,
    };
    let failed = FailedBackup { time: TIME, node: node_name("n1"), message: "disk full".to_owned() };
    [
        schedule(BackupDestination::Directory("/backups".to_owned())),
        schedule(BackupDestination::Command(vec!["upload".to_owned(), "-".to_owned()])),
        BackupCommand::SetSchedule(None),
        BackupCommand::Saved(Arc::new(saved)),
        BackupCommand::Failed(Arc::new(failed)),
    ]
    .into_iter()
}

fn restores() -> impl Iterator<Item = RestoreCommand> {
    let add =
        AddNode { name: node_name("n2"), description: description(), role: Role::Auto, token_hash: [7; 32] };
    let hosts = [(node_name("n3"), vec!["10.0.0.3:7420".to_owned()])].into();
    [
        RestoreCommand::Follow { add, hosts, voters: vec![[node_name("n1"), node_name("n3")].into()] },
        RestoreCommand::ConfirmOff(vec![node_name("n3")]),
        RestoreCommand::Finish { waited: true },
    ]
    .into_iter()
}

/// Purposes and results are encoded by their position, so each one is recorded under its name.
fn fences() -> impl Iterator<Item = FenceCommand> {
    let device = DeviceConfig {
        name: "san".to_owned(),
        agent: "fence_scsi".to_owned(),
        kind: DeviceKind::Storage,
        parameters: [("ip".to_owned(), "10.0.0.9".to_owned())].into(),
        secrets: [("password".to_owned(), password())].into(),
        plugs: [(node_name("n1"), "1".to_owned())].into(),
        timeout: Duration::from_secs(60),
    };
    let begin = |purpose| FenceCommand::Begin {
        node: NODE,
        session: Some(SESSION),
        purpose,
        device: Some("san".to_owned()),
        replaces: Some(Revision(4)),
    };
    let finish = |result| FenceCommand::Finish {
        node: NODE,
        attempt: Revision(5),
        result,
        message: "off".to_owned(),
        last_heartbeat: None,
    };
    let watchdog = Watchdog { timeout_ms: 5000, identity: "iTCO_wdt".to_owned() };
    [
        FenceCommand::PutDevice(Arc::new(device)),
        FenceCommand::RemoveDevice("san".to_owned()),
        begin(FencePurpose::Automatic),
        begin(FencePurpose::Operator),
        begin(FencePurpose::Test),
        begin(FencePurpose::Confirm),
        begin(FencePurpose::Unfence),
        finish(FenceResult::Succeeded),
        finish(FenceResult::Failed),
        finish(FenceResult::Refuted),
        FenceCommand::ReportWatchdog { node: NODE, session: SESSION, watchdog },
        FenceCommand::WatchdogExpired(SESSION),
    ]
    .into_iter()
}

fn with_new_fields() -> [Command; 4] {
    let close = CloseSession {
        session: SESSION,
        membership: MembershipId(3),
        reopens: Reopens(1),
        promises: vec![(NODE, BootId(8))],
        plan: plan(),
        last_heartbeat: Some(TIME),
    };
    let fenced = ServiceSpec { fence: Some(Fence::Watchdog), ..spec() };
    let mut report = crate::command_strategy::host_report(Vec::new());
    Arc::make_mut(&mut report).down_links = Some([([10, 0, 0, 2], 7420).into()].into());
    [
        Command::ReportHost { node: NODE, report },
        Command::CloseSession(close),
        Command::Fenced { session: SESSION, plan: plan(), last_heartbeat: Some(TIME) },
        Command::PutServices { services: vec![fenced], if_revision: None },
    ]
}
