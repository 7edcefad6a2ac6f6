//! Cluster status as text.

mod health;
mod sites;

use muster_view::node::Node;
use muster_view::service::Service;
use muster_view::state::ServiceState;
use muster_view::status::{ClusterDetail, Quorum, Status, Voting};

use super::node;
use super::service::{self, NO_SERVICES};
use crate::output::{Paint, Screen, View, table};

/// The maximum number of healthy services that are listed individually; more are summarised.
const LISTED: usize = 12;
/// The maximum number of problems that a status lists; `check` lists all.
const PROBLEMS_LISTED: usize = 10;
/// The same for the consequences of one problem.
const CONSEQUENCES_LISTED: usize = 6;

/// The compact form of the status, in which healthy objects are summarised.
pub fn brief(status: &Status, screen: &Screen) -> String {
    let mut text = [sites::table(status, screen), headline(status, screen), remarks(status, screen)].concat();
    let (fine, other): (Vec<&Node>, Vec<&Node>) = status.nodes.iter().partition(|node| node::is_fine(node));
    if !other.is_empty() {
        let other: Vec<Node> = other.into_iter().cloned().collect();
        text.push_str(&node::table(&other, status.leader(), screen));
    }
    let nodes = format!("{} of {} nodes are alive and schedulable", fine.len(), status.nodes.len());
    text.push_str(&format!("{nodes}\n"));
    let (fine, not) = by_desired_state(status);
    let count = fine.len() + not.len();
    if !not.is_empty() {
        text.push_str(&service::table(not, screen));
    }
    text.push_str(&format!("{} of {count} services in desired state\n", fine.len()));
    text
}

/// The services in their desired state, and the others. Generated jobs are left out, because their faults appear as
/// problems of the backups and the rollouts.
fn by_desired_state(status: &Status) -> (Vec<&Service>, Vec<&Service>) {
    status.declared_services().partition(|it| it.is_in_desired_state())
}

fn headline(status: &Status, screen: &Screen) -> String {
    let cluster = &status.cluster;
    let Quorum { voters, alive, margin } = cluster.quorum;
    let (quorum, paint) = match margin {
        ..0 if cluster.quorum.is_majority_alive() => {
            (format!("quorum LOST ({})", cluster.quorum.shortfall()), Paint::Bad)
        }
        ..0 => (format!("quorum LOST ({alive}/{voters} voters)"), Paint::Bad),
        0 if voters > 1 => (format!("quorum {alive}/{voters}, tolerates no failure"), Paint::Warn),
        0 => (format!("quorum {alive}/{voters}, no redundancy"), Paint::Warn),
        1 => (format!("quorum {alive}/{voters}, 1 may fail"), Paint::Good),
        more => (format!("quorum {alive}/{voters}, {more} may fail"), Paint::Good),
    };
    let leader = match &cluster.leader {
        Some(leader) => format!("leader {leader}"),
        None => Paint::Bad.on("no leader", screen),
    };
    let name = Paint::Bold.on(&cluster.name, screen);
    let numbers = format!("term {}, revision {}", cluster.term, cluster.revision);
    let line = format!("{name}: {}; {leader}; {numbers}\n", paint.on(&quorum, screen));
    if line.chars().count() <= 80 || screen.colour {
        line
    } else {
        format!("{name}\n  {}; {leader}; {numbers}\n", paint.on(&quorum, screen))
    }
}

fn remarks(status: &Status, screen: &Screen) -> String {
    let mut text = String::new();
    if status.cluster.stale {
        let by = status.cluster.answered_by.as_deref().unwrap_or("one agent");
        let note = format!("this is the local state of {by}; it may be out of date");
        text.push_str(&format!("{}\n", Paint::Warn.on(&note, screen)));
    }
    let findings = muster_view::health::grouped(&status.cluster.health);
    let (listed, more) = findings.split_at(findings.len().min(PROBLEMS_LISTED));
    if !listed.is_empty() {
        text.push_str(&format!("\n{}", health::table(listed, CONSEQUENCES_LISTED, screen)));
    }
    if !more.is_empty() {
        text.push_str(&format!("{} more; 'musterctl check' lists all problems\n", more.len()));
    }
    text
}

fn services_text(status: &Status, screen: &Screen) -> String {
    let (fine, not) = by_desired_state(status);
    if fine.is_empty() && not.is_empty() {
        return NO_SERVICES.to_owned();
    }
    let mut text = String::new();
    if !not.is_empty() {
        let title = format!("{} of {} services not in desired state", not.len(), fine.len() + not.len());
        text.push_str(&format!("{}\n", Paint::Bad.on(&title, screen)));
        text.push_str(&service::table(not.iter().copied(), screen));
    }
    if !fine.is_empty() {
        if !not.is_empty() {
            text.push('\n');
        }
        text.push_str(&fine_text(&fine, screen));
    }
    text
}

fn fine_text(fine: &[&Service], screen: &Screen) -> String {
    let stopped = fine.iter().filter(|service| service.state == ServiceState::Stopped).count();
    let aside = if stopped == 0 { String::new() } else { format!(" ({stopped} of them stopped)") };
    let noun = if fine.len() == 1 { "service" } else { "services" };
    let title = format!("{} {noun} in desired state{aside}", fine.len());
    let title = Paint::Good.on(&title, screen);
    if fine.len() <= LISTED {
        format!("{title}\n{}", service::table(fine.iter().copied(), screen))
    } else {
        format!("{title}; list them with 'musterctl service list'\n")
    }
}

impl View for Status {
    fn table(&self, screen: &Screen) -> String {
        let nodes = node::table(&self.nodes, self.leader(), screen);
        format!(
            "{}{}{}\n{nodes}\n{}",
            sites::table(self, screen),
            headline(self, screen),
            remarks(self, screen),
            services_text(self, screen)
        )
    }

    fn names(&self) -> Vec<String> {
        vec![self.cluster.name.clone()]
    }
}

fn survives(margin: i32, voting: &Voting) -> String {
    let hosts = match margin {
        ..=0 => "no further loss of a voter".to_owned(),
        1 => "the loss of 1 host".to_owned(),
        more => format!("the loss of {more} hosts"),
    };
    match &voting.critical_zones[..] {
        _ if margin <= 0 => hosts,
        [] if voting.survives_any_zone => format!("{hosts}, or of any one zone"),
        [] => hosts,
        zones => format!("{hosts}, but not of zone {}", zones.join(" or ")),
    }
}

impl View for ClusterDetail {
    fn table(&self, screen: &Screen) -> String {
        let cluster = &self.cluster;
        let mut table = crate::output::Table::new().fixed("").wraps("");
        table.row(["name".into(), table::Cell::painted(cluster.name.as_str(), Paint::Bold)]);
        table.row(["id".into(), cluster.id.as_str().into()]);
        table.row(["leader".into(), cluster.leader.clone().unwrap_or_else(|| "none".to_owned()).into()]);

        let Quorum { voters, alive, margin } = cluster.quorum;
        table.row(["voters".into(), format!("{alive} of {voters} alive, margin {margin}").into()]);
        if let Some(voting) = &cluster.voting {
            let target = if voting.setting == "auto" {
                format!("auto ({})", voting.target)
            } else {
                voting.setting.clone()
            };
            table.row(["target voters".into(), target.into()]);
            table.row(["survives".into(), survives(margin, voting).into()]);
            voting.waiting.iter().for_each(|why| {
                table.row(["waiting".into(), table::Cell::painted(why.as_str(), Paint::Warn)])
            });
        }
        if let Some(pause) = &cluster.pause {
            let why = pause.reason.as_ref().map(|reason| format!(": {reason}")).unwrap_or_default();
            table.row([
                "paused".into(),
                table::Cell::painted(format!("until {}{why}", pause.until), Paint::Warn),
            ]);
        }

        table.row(["term".into(), cluster.term.to_string().into()]);
        table.row(["revision".into(), cluster.revision.to_string().into()]);
        if let Some(timing) = cluster.timing {
            let [min, max] = timing.raft_election_ms;
            for (key, value) in [
                ("timing.profile", timing.profile.to_owned()),
                ("timing.heartbeat_ms", timing.heartbeat_ms.to_string()),
                ("timing.lease_ttl_ms", timing.lease_ttl_ms.to_string()),
                ("timing.kill_budget_ms", timing.kill_budget_ms.to_string()),
                ("timing.raft_heartbeat_ms", timing.raft_heartbeat_ms.to_string()),
                ("timing.raft_election_ms", format!("[{min}, {max}]")),
            ] {
                table.row([key.into(), value.into()]);
            }
        }

        if let Some(acme) = &cluster.acme
            && let Some(ingress) = &cluster.ingress
        {
            super::route::add_settings(&mut table, acme, ingress);
        }
        table.draw(screen)
    }

    fn names(&self) -> Vec<String> {
        vec![self.cluster.name.clone()]
    }
}
