//! Probes that ask the guard: its links to the voters, its watchdog, suspension, demotions, and instances that a recovered state
//! does not have.

use muster_base::probes::Recorder;
use muster_core::id::NodeName;
use muster_core::probe::{self, Outcome, Probe};
use muster_core::problem::{Problem, kind, suspension};
use muster_guard::protocol::{Demotion, LeasePhase, LeaseStatus};
use muster_host::agent::WatchdogState;
use tokio::sync::watch;

use super::broken_links::BrokenLinkProbe;
use super::links::LinkProbe;
use super::voter_links::VoterLinkProbe;
use super::{Findings, Inspection, LinkReport, Monitor, TICK, record};

/// The maximum number of unknown instances that are reported individually.
const MAX_INSTANCES_NAMED: usize = 8;
/// A demotion is reported for this long.
const DEMOTION_REPORTED_MS: u64 = 600_000;

impl Monitor {
    pub(super) async fn watch_guard(&self, findings: &Findings, report: &watch::Sender<LinkReport>) {
        let mut link_probe = LinkProbe::default();
        let mut voter_probe = VoterLinkProbe::new(self.raft.heartbeat_ms());
        let mut broken_links = BrokenLinkProbe::default();
        let mut recorder = Recorder::new(&self.components.probes);
        loop {
            let lease = self.agent.status().await.lease;
            let state = self.state();

            // Without heartbeats nothing is measured. That is reported as the loss of the node.
            let sends_heartbeats = |lease: &&LeaseStatus| lease.phase == LeasePhase::Valid;
            let links = lease.as_ref().filter(sends_heartbeats).map_or(&[][..], |lease| &lease.links);
            let (down, mut problems) = link_probe.check(&state, self.me, links);
            let slow = voter_probe.check(&state, self.me, links);

            report.send_replace(LinkReport { down_links: down, slow_voters: slow.keys().copied().collect() });

            problems.splice(0..0, slow.into_values());
            problems.extend(broken_links.check(&state, self.me, links));
            record(findings, Inspection::Links, problems);

            if let Some(lease) = &lease {
                let problem = watchdog_problem(&self.name, self.agent.watchdog(), lease.watchdog.as_deref());
                record(findings, Inspection::Watchdog, problem.into_iter().collect());
                let advice = suspension::problems(&state, self.me, &lease.without_suspension);
                record(findings, Inspection::Suspension, advice);
                let problem = lease.demotion.as_ref().and_then(|it| demotion_problem(&self.name, it));
                record(findings, Inspection::Demotion, problem.into_iter().collect());
                recorder.replace(packet_filter_failure(lease));
            }
            record(findings, Inspection::UnknownInstances, self.unknown_instances());
            tokio::time::sleep(TICK).await;
        }
    }

    fn unknown_instances(&self) -> Vec<Problem> {
        let name = &self.name;
        let slots = self.agent.unknown_instances();
        let named = slots.iter().take(MAX_INSTANCES_NAMED).map(|slot| {
            let message = format!(
                "{name} runs {slot}, which the recovered state does not place there; 'musterctl recover finish' stops it, \
                 so apply the service's file first if it is missing"
            );
            Problem::new(kind::UNKNOWN_INSTANCE, message).of(&slot.service)
        });
        let more = slots.len().checked_sub(MAX_INSTANCES_NAMED + 1).map(|more| {
            let message = format!(
                "{name} runs {} more instances that the recovered state does not place there",
                more + 1
            );
            Problem::new(kind::UNKNOWN_INSTANCE, message)
        });
        named.chain(more).collect()
    }
}

fn packet_filter_failure(lease: &LeaseStatus) -> Option<(Probe, Outcome)> {
    let cause = lease.packet_filter.as_ref()?.as_ref().err()?;
    let message = format!(
        "the packets of suspended tasks are not dropped, so their clients may notice a failover late: {cause}"
    );
    Some((Probe::of_host(probe::kind::PACKET_FILTER), Outcome::failed(message)))
}

fn demotion_problem(name: &NodeName, demotion: &Demotion) -> Option<Problem> {
    if demotion.ago_ms > DEMOTION_REPORTED_MS {
        return None;
    }

    let remedy = "if this recurs, look for pauses of the virtual machine, and see the kernel's log";
    let message = format!(
        "{} on {name} occupied a CPU at real-time priority, and was demoted for a moment; {remedy}",
        demotion.process
    );
    Some(Problem::new(kind::PROCESS_DEMOTED, message))
}

/// `fed` is the device that the guard feeds.
fn watchdog_problem(name: &NodeName, state: WatchdogState, fed: Option<&str>) -> Option<Problem> {
    let outdated = |settings: String| {
        format!(
            "the guard of {name} still feeds the watchdog {settings}, although agent.toml has changed; drain the node and \
             run 'systemctl restart muster-guard' there"
        )
    };
    let message = match state {
        WatchdogState::Requested(_) | WatchdogState::Armed => return None,
        WatchdogState::Off => outdated(fed?.to_owned()),
        WatchdogState::Outdated(config) => {
            outdated(format!("{} with a timeout of {} s", config.device.display(), config.timeout_s))
        }
        WatchdogState::Failed { config, reason } => format!(
            "{name} cannot run services with fence = \"watchdog\", because {} cannot be used: {reason}",
            config.device.display()
        ),
    };
    Some(Problem::new(kind::WATCHDOG, message))
}

#[cfg(test)]
mod tests {
    use muster_core::id::{ServiceName, SlotId, TaskName};
    use muster_guard::protocol::DemotedProcess;

    use super::*;

    #[test]
    fn a_demotion_is_reported_for_ten_minutes() {
        let slot = SlotId { service: ServiceName::new("web").unwrap(), index: 0 };
        let process = DemotedProcess::Init { slot, task: TaskName::new("main").unwrap(), is_outdated: false };
        let reported = |ago_ms| {
            demotion_problem(&NodeName::new("n1").unwrap(), &Demotion { process: process.clone(), ago_ms })
        };

        let problem = reported(600_000).unwrap();
        assert!(
            problem.is_advisory() && problem.message.starts_with("the init of task main of web/0 on n1 ")
        );

        assert_eq!(reported(600_001), None);
    }

    #[test]
    fn only_a_known_failure_of_the_packet_filter_is_reported() {
        let reported =
            |packet_filter| packet_filter_failure(&LeaseStatus { packet_filter, ..LeaseStatus::default() });
        assert_eq!((reported(None), reported(Some(Ok(())))), (None, None));
        let (_, outcome) = reported(Some(Err("not permitted".to_owned()))).unwrap();
        assert!(outcome.failure().unwrap().ends_with(": not permitted"));
    }
}
