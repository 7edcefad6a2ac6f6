//! Converts lease terms, pauses, and the voters' reports of lease ages.

use std::time::Duration;

use muster_core::id::{Epoch, MembershipId, NodeId, Reopens, SessionId};
use muster_core::lease::voter::{AgeReport, AgentHeard, GuardReport};
use muster_core::lease::{LeaseReport, LeaseTiming, PauseWindow, Terms};
use muster_core::state::pause::{LeaseCommand, Pause};
use muster_core::time::Timestamp;
use muster_proto::v1;
use v1::lease_command::Change;

use crate::error::{DecodeError, required};

pub(crate) fn command_to_proto(command: &LeaseCommand) -> v1::LeaseCommand {
    let entry = |session: SessionId, epoch: Epoch| v1::SessionEpoch { session: session.0, epoch: epoch.0 };
    let change = match command {
        LeaseCommand::Pause { length_ms, reason } => {
            Change::Pause(v1::StartPause { length_ms: *length_ms, reason: reason.clone() })
        }
        LeaseCommand::Resume { expired } => {
            Change::Resume(v1::EndPause { expired_ms: expired.map(|at| at.0) })
        }
        LeaseCommand::Retime(sessions) => Change::Retime(v1::SessionEpochs {
            sessions: sessions.iter().map(|id| entry(*id, Epoch(0))).collect(),
        }),
        LeaseCommand::Settle(confirmed) => Change::Settle(v1::SessionEpochs {
            sessions: confirmed.iter().map(|(id, epoch)| entry(*id, *epoch)).collect(),
        }),
        LeaseCommand::NoteContact { overdue, heard } => Change::NoteContact(v1::NoteContact {
            overdue: overdue.iter().map(|id| id.0).collect(),
            heard: heard.iter().map(|id| id.0).collect(),
        }),
        LeaseCommand::NoteRestart { node, session, guard_exited } => Change::NoteRestart(v1::NoteRestart {
            node: node.0,
            session: session.0,
            guard_exited: *guard_exited,
        }),
        LeaseCommand::NoteSuspension { node, session, duration_ms } => {
            Change::NoteSuspension(v1::NoteSuspension {
                node: node.0,
                session: session.0,
                duration_ms: *duration_ms,
            })
        }
        LeaseCommand::DeferClose { session, last_heartbeat } => Change::DeferClose(v1::DeferClose {
            session: session.0,
            last_heartbeat_ms: last_heartbeat.map(|at| at.0),
        }),
        LeaseCommand::CancelDeferral(session) => Change::CancelDeferral(session.0),
        LeaseCommand::AwaitHosts(is_waiting) => Change::AwaitHosts(*is_waiting),
    };
    v1::LeaseCommand { change: Some(change) }
}

pub(crate) fn command_from_proto(command: v1::LeaseCommand) -> Result<LeaseCommand, DecodeError> {
    Ok(match command.change.ok_or(DecodeError::UnknownCommand)? {
        Change::Pause(pause) => LeaseCommand::Pause { length_ms: pause.length_ms, reason: pause.reason },
        Change::Resume(resume) => LeaseCommand::Resume { expired: resume.expired_ms.map(Timestamp) },
        Change::Retime(all) => {
            LeaseCommand::Retime(all.sessions.iter().map(|entry| SessionId(entry.session)).collect())
        }
        Change::DeferClose(defer) => LeaseCommand::DeferClose {
            session: SessionId(defer.session),
            last_heartbeat: defer.last_heartbeat_ms.map(Timestamp),
        },
        Change::CancelDeferral(session) => LeaseCommand::CancelDeferral(SessionId(session)),
        Change::AwaitHosts(is_waiting) => LeaseCommand::AwaitHosts(is_waiting),
        Change::Settle(all) => LeaseCommand::Settle(
            all.sessions.iter().map(|entry| (SessionId(entry.session), Epoch(entry.epoch))).collect(),
        ),
        Change::NoteContact(note) => LeaseCommand::NoteContact {
            overdue: note.overdue.into_iter().map(SessionId).collect(),
            heard: note.heard.into_iter().map(SessionId).collect(),
        },
        Change::NoteRestart(note) => LeaseCommand::NoteRestart {
            node: NodeId(note.node),
            session: SessionId(note.session),
            guard_exited: note.guard_exited,
        },
        Change::NoteSuspension(note) => LeaseCommand::NoteSuspension {
            node: NodeId(note.node),
            session: SessionId(note.session),
            duration_ms: note.duration_ms,
        },
    })
}

fn window_to_proto(window: PauseWindow) -> v1::PauseWindow {
    v1::PauseWindow { until_ms: window.until.0, length_ms: window.length_ms }
}

fn window_from_proto(window: v1::PauseWindow) -> PauseWindow {
    PauseWindow { until: Timestamp(window.until_ms), length_ms: window.length_ms }
}

pub(crate) fn terms_to_proto(terms: Terms) -> v1::StoredTerms {
    let LeaseTiming { heartbeat_ms, ttl_ms, kill_budget_ms } = terms.timing;
    let pause = terms.pause.map(window_to_proto);
    let bound_ms = terms.bound_ms;
    v1::StoredTerms { epoch: terms.epoch.0, heartbeat_ms, ttl_ms, kill_budget_ms, pause, bound_ms }
}

pub(crate) fn terms_from_proto(terms: v1::StoredTerms) -> Terms {
    let v1::StoredTerms { epoch, heartbeat_ms, ttl_ms, kill_budget_ms, pause, bound_ms } = terms;
    let timing = LeaseTiming { heartbeat_ms, ttl_ms, kill_budget_ms };
    Terms { epoch: Epoch(epoch), timing, pause: pause.map(window_from_proto), bound_ms }
}

pub(crate) fn pause_to_proto(pause: &Pause) -> v1::StoredPause {
    v1::StoredPause {
        since_ms: pause.since.0,
        window: Some(window_to_proto(pause.window)),
        reason: pause.reason.clone(),
    }
}

pub(crate) fn pause_from_proto(pause: v1::StoredPause) -> Result<Pause, DecodeError> {
    let window = window_from_proto(required(pause.window, "pause.window")?);
    Ok(Pause { since: Timestamp(pause.since_ms), window, reason: pause.reason })
}

/// Converts a voter's report about one session.
#[must_use]
pub fn age_to_proto(report: &AgeReport) -> v1::LeaseAge {
    let micros = |time: Duration| u64::try_from(time.as_micros()).unwrap_or(u64::MAX);
    let lease = report.guard.and_then(|guard| guard.lease);
    v1::LeaseAge {
        session: report.session.0,
        age_us: micros(report.age),
        raw_age_us: report.raw_age.map(micros),
        promised: report.promised.map(|reopens| reopens.0),
        seq: report.seq,
        agent_absent_us: match report.agent {
            AgentHeard::Nothing => None,
            AgentHeard::Present => Some(0),
            // Zero stands for an agent that is present.
            AgentHeard::Absent(time) => Some(micros(time).max(1)),
        },
        wait_us: report.wait.map(micros),
        guard_membership: report.guard.map(|guard| guard.membership.0),
        guard_epoch: lease.map(|lease| lease.epoch.0),
        guard_remaining_ms: lease.map_or(0, |lease| lease.remaining_ms),
    }
}

/// Converts a voter's report about one session.
#[must_use]
pub fn age_from_proto(age: &v1::LeaseAge) -> AgeReport {
    let lease = age
        .guard_epoch
        .map(|epoch| LeaseReport { epoch: Epoch(epoch), remaining_ms: age.guard_remaining_ms });
    AgeReport {
        session: SessionId(age.session),
        age: Duration::from_micros(age.age_us),
        raw_age: age.raw_age_us.map(Duration::from_micros),
        promised: age.promised.map(Reopens),
        seq: age.seq,
        agent: match age.agent_absent_us {
            None => AgentHeard::Nothing,
            Some(0) => AgentHeard::Present,
            Some(micros) => AgentHeard::Absent(Duration::from_micros(micros)),
        },
        wait: age.wait_us.map(Duration::from_micros),
        guard: age.guard_membership.map(|id| GuardReport { membership: MembershipId(id), lease }),
    }
}
