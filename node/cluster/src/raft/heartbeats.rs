//! Sends the leader's heartbeats.
//!
//! While this node is the leader, openraft's heartbeat timer (its tick) is disabled and this module triggers the
//! heartbeats at a fixed rate ([decision 25](../../../../docs/decisions/0025-idle-cpu.md)). Elections have a timer
//! of their own.
//!
//! Unlike a tick, such a trigger queues behind client requests. The appends that those requests cause also serve as
//! heartbeats.

use std::time::Duration;

use openraft::RaftMetrics;
use openraft::async_runtime::WatchReceiver;
use tokio::time::MissedTickBehavior;

use super::handle::OpenRaft;
use super::rollback::Rollback;
use super::types::{LogId, TypeConfig};
use super::{LeadershipWatch, Role};

/// Sends heartbeats every `period` whenever this node is the leader. Returns when Raft has stopped.
pub(super) async fn send_while_leading(
    raft: OpenRaft,
    mut leadership: LeadershipWatch,
    period: Duration,
    rollback: Rollback,
) {
    loop {
        if leadership.now().role == Role::Leader {
            let _without_ticks = WithoutTicks::begin(&raft);
            if !lead(&raft, &mut leadership, period, &rollback).await {
                return;
            }
        } else if leadership.changed().await.is_none() {
            return;
        }
    }
}

/// Runs until this node is no longer the leader. Returns false if Raft has stopped.
async fn lead(
    raft: &OpenRaft,
    leadership: &mut LeadershipWatch,
    period: Duration,
    rollback: &Rollback,
) -> bool {
    let metrics = raft.metrics();
    let mut due = tokio::time::interval(period);
    // After a stall the followers need one heartbeat, not all that were missed.
    due.set_missed_tick_behavior(MissedTickBehavior::Delay);
    loop {
        tokio::select! {
            changed = leadership.changed() => match changed {
                Some(now) if now.role == Role::Leader => {}
                Some(_) => return true,
                None => return false,
            },
            _ = due.tick() => {
                rollback.note_progress(&metrics.borrow_watched());
                if is_idle(&metrics.borrow_watched()) && rollback.take_refusal() {
                    // A rolled-back member accepts a leader that commits without it (LEASES.md R27). It may not know that it is a
                    // voter, in which case it never asks the others for their state.
                    let raft = raft.clone();
                    tokio::spawn(async move { drop(raft.write_blank().await) });
                }
                if raft.trigger().heartbeat().await.is_err() {
                    return false;
                }
            }
        }
    }
}

/// Whether all entries of the log are committed.
fn is_idle(metrics: &RaftMetrics<TypeConfig>) -> bool {
    metrics.last_log_index == metrics.local_committed.as_ref().map(LogId::index)
}

/// Re-enables the ticks when it is dropped.
struct WithoutTicks<'a>(&'a OpenRaft);

impl<'a> WithoutTicks<'a> {
    fn begin(raft: &'a OpenRaft) -> Self {
        raft.runtime_config().tick(false);
        Self(raft)
    }
}

impl Drop for WithoutTicks<'_> {
    fn drop(&mut self) {
        self.0.runtime_config().tick(true);
    }
}
