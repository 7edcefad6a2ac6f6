//! Reports the pause, whether each host holds the configured lease, and the state of its links to the voters.

use std::time::Duration;

use muster_core::calendar::UtcTime;
use muster_core::detector::SessionHealth;
use muster_core::lease::LeaseTiming;
use muster_core::problem::kind;
use muster_core::state::node::Node;
use muster_core::state::session::{Contact, Session};
use muster_core::time::closing_age_ms;
use muster_proto::v1;
use muster_view::state::{LeaseState, LinkState};

use super::View;
use super::problems::cluster_problem;

/// The maximum number of nodes that one problem names.
const NODES_NAMED: usize = 10;

/// A guard without epochs keeps the timing with which its session was opened.
pub(super) fn timing_in_use(session: &Session, health: Option<&SessionHealth>) -> LeaseTiming {
    let is_old = health.and_then(|health| health.guard).is_some_and(|guard| guard.lease.is_none());
    if is_old { session.timing.into() } else { session.current_terms().timing }
}

/// Whether only a fence can end the session of a restarted host within the normal lease (LEASES.md R26).
fn awaits_confirmation(session: &Session) -> bool {
    session.contact == Contact::Restarted && session.current_terms().may_exceed_ttl()
}

impl View<'_> {
    pub(super) fn pause(&self) -> Option<v1::PauseStatus> {
        let pause = self.state.pause.as_ref()?;
        // Without a quorum, the end of a pause cannot be recorded.
        if self.lacks_quorum && pause.window.until <= self.live_status.now {
            return None;
        }
        let margin_ms = closing_age_ms(pause.window.length_ms) - u64::from(pause.window.length_ms);
        Some(v1::PauseStatus {
            since_ms: pause.since.0,
            until_ms: pause.window.until.0,
            replace_after_ms: pause.window.until.0.saturating_add(margin_ms),
            reason: pause.reason.clone(),
        })
    }

    /// `None` unless this node leads, because only the leader sees the guards' reports.
    pub(super) fn lease_state(&self, session: &Session) -> Option<LeaseState> {
        let health = self.live_status.healths.get(&session.id)?;
        let terms = session.current_terms();
        let wanted = LeaseTiming::from(self.state.cluster.as_ref()?.timing);
        let is_unchanged = session.terms.is_none() && terms.timing == wanted;
        Some(match health.guard.map(|guard| guard.lease) {
            _ if is_unchanged => LeaseState::Current,
            Some(None) if terms.pause.is_some() || !terms.is_settled() || terms.timing != wanted => {
                LeaseState::OldGuard
            }
            Some(None) => LeaseState::Current,
            Some(Some(lease))
                if terms.timing == wanted && terms.is_settled() && lease.epoch >= terms.epoch =>
            {
                // The report is up to a TTL old, and the voters compute the remainder from their own wall clocks.
                let needed =
                    terms.pause.map_or(Duration::ZERO, |pause| pause.until.since(self.live_status.now));
                let held =
                    Duration::from_millis(u64::from(lease.remaining_ms) + u64::from(terms.timing.ttl_ms));
                if held >= needed { LeaseState::Current } else { LeaseState::Pending }
            }
            Some(Some(_)) | None => LeaseState::Pending,
        })
    }

    pub(super) fn lease_problems(&self) -> Vec<v1::Problem> {
        let paused = self.pause().map(|pause| {
            let why = if pause.reason.is_empty() { String::new() } else { format!(" ({})", pause.reason) };
            let until = UtcTime(pause.until_ms);
            let replaced = UtcTime(pause.replace_after_ms);
            let message = format!(
                "the cluster is paused until {until}{why}: a host that fails is not replaced before {replaced}; end the \
                 pause with 'musterctl cluster resume'"
            );
            cluster_problem(kind::PAUSED, message)
        });
        let remedies = [
            (
                LeaseState::Pending,
                "a lost host is replaced only after its previous lease has expired, or after 'musterctl node fence'",
            ),
            (
                LeaseState::OldGuard,
                "their guards are too old to change it; run 'muster guard --upgrade' there",
            ),
        ];
        let pending = remedies.into_iter().filter_map(|(wanted, remedy)| {
            let sessions = self.state.sessions.values().filter(|session| !awaits_confirmation(session));
            let sessions = sessions.filter(|session| self.lease_state(session).as_ref() == Some(&wanted));
            let names: Vec<String> = sessions.map(|session| self.state.name_of(session.node)).collect();
            let more = names.len().checked_sub(NODES_NAMED + 1).map(|more| format!(" and {} more", more + 1));
            let named = names.get(..NODES_NAMED).unwrap_or(&names).join(", ") + &more.unwrap_or_default();
            let message = format!("these hosts do not hold the configured lease: {named}; {remedy}");
            (!names.is_empty()).then(|| cluster_problem(kind::LEASE_PENDING, message))
        });
        let restarted = self.state.sessions.values().filter(|session| awaits_confirmation(session)).map(|session| {
            let node = self.state.name_of(session.node);
            let message = format!(
                "{node} has restarted, and runs nothing until the long lease of its previous session expires; if the \
                 host was reset and is not a clone of a running one, run 'musterctl node fence {node} --confirm'"
            );
            v1::Problem { node, ..cluster_problem(kind::LEASE_PENDING, message) }
        });
        paused.into_iter().chain(restarted).chain(pending).collect()
    }

    /// The links from a node's guard to each address of the other voters that have several.
    pub(super) fn links(&self, node: &Node) -> Vec<v1::LinkStatus> {
        let down = if node.session.is_some() { self.report_of(node).down_links.as_ref() } else { None };
        let voters = self.state.membership.voters();
        let voters = voters.iter().filter(|id| **id != node.id).filter_map(|id| self.state.nodes.get(id));

        let mut links = Vec::new();
        for voter in voters.filter(|voter| voter.description.addresses.len() > 1) {
            links.extend(voter.socket_addresses().into_iter().map(|address| {
                let state = match down {
                    Some(down) if down.contains(&address) => LinkState::Down,
                    Some(_) if self.live_status.voters_alive.contains(&voter.id) => LinkState::Up,
                    Some(_) | None => LinkState::Undetermined,
                };
                v1::LinkStatus {
                    voter: voter.name.to_string(),
                    address: address.to_string(),
                    state: state.to_string(),
                }
            }));
        }
        links
    }
}
