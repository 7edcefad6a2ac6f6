//! Detects that this host and one voter cannot reach each other, although both work.

use std::collections::BTreeMap;

use muster_core::id::NodeId;
use muster_core::problem::{Problem, kind};
use muster_core::state::State;
use muster_core::state::session::{Contact, Session};
use muster_guard::protocol::LinkStatus;

/// A voter that has not answered for this long has missed several heartbeats with any timing profile.
const SILENT_MS: u64 = 1000;
/// The number of consecutive checks, one per second. A host that has just returned answers sooner.
const CHECKS: u32 = 10;

/// The number of consecutive checks in which each voter was silent.
#[derive(Debug, Default)]
pub(super) struct BrokenLinkProbe(BTreeMap<NodeId, u32>);

impl BrokenLinkProbe {
    /// `links` is empty while this host has no lease.
    pub(super) fn check(&mut self, state: &State, me: NodeId, links: &[LinkStatus]) -> Vec<Problem> {
        // Without its agent, a host may have no voter process either.
        let is_working = |session: &Session| {
            session.contact == Contact::Heard
                && (session.agent_gone.is_none() || session.agent_not_replicating)
        };
        let silent = state.membership.voters().into_iter().filter(|voter| {
            let silence = links.iter().filter(|link| link.voter == *voter).map(|link| link.silent_ms).min();
            *voter != me && silence >= Some(SILENT_MS) && state.session_of(*voter).is_some_and(is_working)
        });
        self.0 = silent
            .map(|voter| (voter, self.0.get(&voter).map_or(1, |count| count.saturating_add(1))))
            .collect();
        let problem = |(voter, _): (&NodeId, _)| {
            let me = state.name_of(me);
            let voter = state.name_of(*voter);
            let message = format!(
                "the link between {me} and {voter} is broken: {voter} answers no heartbeats of {me}, although other hosts \
                 reach both; check the route and the firewall between them"
            );
            Problem::new(kind::LINK_BROKEN, message)
        };
        self.0.iter().filter(|(_, count)| **count >= CHECKS).map(problem).collect()
    }
}
