//! The operations and faults of which pairs are drawn.

use std::time::Duration;

use muster_proto::v1;
use muster_proto::v1::act_on_node_request::Act as NodeAct;
use muster_proto::v1::act_on_service_request::Act;
use tokio::time::sleep;

use super::operator::{HostAction, Operator, POLL_INTERVAL, service};
use super::set_up::{DATABASE, SITE};
use crate::operators::timed;

/// The deadline of the drain in `deploy/systemd/handoff`.
const SHUTDOWN_DEADLINE: Duration = Duration::from_secs(60);
/// A host is off for this long during a reboot.
const BOOT_TIME: Duration = Duration::from_secs(6);

/// The host on which an operation acts.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Target {
    Primary,
    /// A standby that the other operation has not chosen; if possible, the one beside a release command.
    Standby,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Operation {
    Crash(Target),
    Isolate(Target),
    StopAgent(Target),
    Drain(Target),
    Maintain(Target),
    Reboot(Target),
    Restart,
    Update,
    /// An update to a version that does not start.
    BadUpdate,
    Reinit,
    Switchover,
    /// The database begins with one instance, and is scaled to three.
    Grow,
    Restore,
    Release,
    TransferLeader,
}

pub(super) const OPERATIONS: [(&str, Operation); 21] = [
    ("crash-primary", Operation::Crash(Target::Primary)),
    ("crash-standby", Operation::Crash(Target::Standby)),
    ("isolate-primary", Operation::Isolate(Target::Primary)),
    ("isolate-standby", Operation::Isolate(Target::Standby)),
    ("stop-primary-agent", Operation::StopAgent(Target::Primary)),
    ("stop-standby-agent", Operation::StopAgent(Target::Standby)),
    ("drain-primary", Operation::Drain(Target::Primary)),
    ("drain-standby", Operation::Drain(Target::Standby)),
    ("maintain-primary", Operation::Maintain(Target::Primary)),
    ("maintain-standby", Operation::Maintain(Target::Standby)),
    ("reboot-primary", Operation::Reboot(Target::Primary)),
    ("reboot-standby", Operation::Reboot(Target::Standby)),
    ("restart", Operation::Restart),
    ("update", Operation::Update),
    ("bad-update", Operation::BadUpdate),
    ("reinit", Operation::Reinit),
    ("switchover", Operation::Switchover),
    ("grow", Operation::Grow),
    ("restore", Operation::Restore),
    ("release", Operation::Release),
    ("transfer-leader", Operation::TransferLeader),
];

impl Operation {
    pub fn name(self) -> &'static str {
        OPERATIONS.iter().find(|(_, known)| *known == self).map_or("", |(name, _)| name)
    }

    pub fn named(name: &str) -> Option<Self> {
        OPERATIONS.iter().find(|(known, _)| *known == name).map(|(_, operation)| *operation)
    }

    /// Whether it is a fault that lasts until the healing, and for which Muster cannot choose the moment.
    pub fn is_fault(self) -> bool {
        matches!(self, Self::Crash(_) | Self::Isolate(_) | Self::StopAgent(_))
    }

    /// Plays the operation. The healing cancels one that has not ended.
    pub async fn play(self, operator: Operator) {
        match self {
            Self::Crash(target) => operator.act_on_host(HostAction::PowerOff(operator.choose(target))).await,
            Self::Isolate(target) => operator.act_on_host(HostAction::Isolate(operator.choose(target))).await,
            Self::StopAgent(target) => {
                operator.act_on_host(HostAction::StopAgent(operator.choose(target))).await
            }
            Self::Drain(target) => drop(operator.drain(operator.choose(target), false).await),
            Self::Maintain(target) => {
                operator.act_on_node(operator.choose(target), NodeAct::Maintenance(true)).await
            }
            Self::Reboot(target) => operator.reboot(operator.choose(target)).await,
            Self::Restart => operator.act_on_service(DATABASE, Act::Restart(true)).await,
            Self::Update | Self::BadUpdate => operator.update(self == Self::BadUpdate).await,
            Self::Reinit => {
                let node = operator.places[operator.choose(Target::Standby)].name.clone();
                operator.act_on_service(DATABASE, Act::Reinit(v1::ReinitAct { node })).await;
            }
            Self::Switchover => operator.act_on_service(DATABASE, Act::Switchover(Default::default())).await,
            Self::Grow => operator.grow().await,
            Self::Restore => operator.restore().await,
            Self::Release => operator.release().await,
            Self::TransferLeader => {
                let request = || timed(v1::HandOverRequest::default());
                operator
                    .call("transfer-leader", |mut api| async move { api.transfer_leader(request()).await })
                    .await;
            }
        }
    }
}

impl Operator {
    fn choose(&self, target: Target) -> usize {
        let mut notes = self.notes();
        if let Some((primary, _)) = self.database.primary() {
            notes.primary = primary;
        }

        let mut candidates = self.database.migrating_host().into_iter().chain(0..self.places.len());
        let standby = candidates.find(|host| *host != notes.primary && !notes.chosen.contains(host));
        let host = match target {
            Target::Primary => notes.primary,
            Target::Standby => standby.unwrap_or(notes.primary),
        };
        notes.chosen.push(host);
        host
    }

    async fn drain(&self, host: usize, reboot: bool) -> Option<v1::PlanReply> {
        let node = self.places[host].name.clone();
        let name = format!("drain {node}");
        let deadline_ms = reboot.then_some(SHUTDOWN_DEADLINE.as_secs() * 1000);
        let request = &v1::DrainRequest { node, reboot, deadline_ms, ..Default::default() };
        self.call(&name, |mut api| async move { api.drain(timed(request.clone())).await }).await
    }

    /// The steps of `deploy/systemd/handoff`.
    async fn reboot(&self, host: usize) {
        let has = |status: &v1::ClusterStatus, is_met: fn(&v1::NodeStatus) -> bool| {
            status.nodes.iter().any(|node| node.name == self.places[host].name && is_met(node))
        };
        // A host that is off or cut off asks for no turn.
        while self.notes().unreachable.contains(&host) {
            sleep(POLL_INTERVAL).await;
        }
        loop {
            self.drain(host, true).await;
            if self
                .wait_for(POLL_INTERVAL, |status| {
                    has(status, |it| it.drain.is_some() && it.reboot_wait.is_none())
                })
                .await
            {
                break;
            }
        }
        let is_empty = |node: &v1::NodeStatus| node.drain.as_ref().is_some_and(|drain| drain.remaining == 0);
        self.wait_for(SHUTDOWN_DEADLINE, |status| has(status, is_empty)).await;

        self.act_on_host(HostAction::PowerOff(host)).await;
        sleep(BOOT_TIME).await;
        self.act_on_host(HostAction::Repair(host)).await;
        self.act_on_node(host, NodeAct::Undrain(true)).await;
    }

    pub async fn update(&self, is_broken: bool) {
        self.notes().file.version += 1;
        self.notes().file.is_broken = is_broken;
        self.apply_database().await;
    }

    pub async fn grow(&self) {
        self.notes().file.count = 3;
        self.act_on_service(DATABASE, Act::Scale(3)).await;
    }

    async fn restore(&self) {
        let act = Some(v1::restore_service_request::Act::Start(Default::default()));
        let request = &v1::RestoreServiceRequest { service: DATABASE.to_owned(), act, request: None };
        self.call("restore", |mut api| async move { api.restore_service(timed(request.clone())).await })
            .await;
    }

    /// Deploys a version of the site, and repeats its release command as soon as it has failed.
    async fn release(&self) {
        self.apply_site().await;
        loop {
            let is_paused = |status: &v1::ClusterStatus| {
                let rollout = service(status, SITE).and_then(|site| site.rollout_status.as_ref());
                rollout.is_some_and(|rollout| rollout.state == "paused")
            };
            if self.wait_for(SHUTDOWN_DEADLINE, is_paused).await {
                self.act_on_service(SITE, Act::Rollout(v1::RolloutDecision::Resume.into())).await;
            }
            sleep(POLL_INTERVAL).await;
        }
    }
}
