//! Detects addresses of a voter that do not answer heartbeats although another address of the same voter does.

use std::collections::BTreeSet;
use std::net::SocketAddr;

use muster_core::id::NodeId;
use muster_core::problem::{Problem, kind};
use muster_core::state::State;
use muster_guard::protocol::LinkStatus;

/// An address is down once it has been silent for this much longer than another address of its voter.
const DOWN_AFTER_MS: u64 = 3000;

/// The state of the probe between two checks.
#[derive(Debug, Default)]
pub(super) struct LinkProbe {
    /// The addresses that appeared down at the last check. It takes two checks, because one may fall between the first
    /// acks of a voter that returns.
    suspected: BTreeSet<SocketAddr>,
}

impl LinkProbe {
    /// Returns the addresses that are down, and a problem for each. The set is `None` if there are no redundant links, or
    /// if one of them has not been tried for long enough.
    pub(super) fn check(
        &mut self,
        state: &State,
        me: NodeId,
        links: &[LinkStatus],
    ) -> (Option<BTreeSet<SocketAddr>>, Vec<Problem>) {
        let is_redundant = |link: &&LinkStatus| link.voter != me && siblings(links, link).next().is_some();
        let redundant: Vec<&LinkStatus> = links.iter().filter(is_redundant).collect();
        let suspects = redundant.iter().copied().filter(|link| is_silent(links, link));
        let before =
            std::mem::replace(&mut self.suspected, suspects.clone().map(|link| link.address).collect());
        let down: Vec<&LinkStatus> = suspects.filter(|link| before.contains(&link.address)).collect();
        let problem = |link: &&LinkStatus| {
            let message = format!(
                "{} gets no answer to heartbeats from voter {} at {}, although another of its addresses answers; check \
                 the cable, switch, route and firewall (UDP) of that link",
                state.name_of(me),
                state.name_of(link.voter),
                link.address
            );
            Problem::new(kind::LINK_DOWN, message)
        };
        let is_undecided = |link: &&LinkStatus| {
            link.acked == 0 && !down.contains(link) && siblings(links, link).any(answers)
        };
        let is_checked = !redundant.is_empty() && !redundant.iter().any(is_undecided);
        (
            is_checked.then(|| down.iter().map(|link| link.address).collect()),
            down.iter().map(problem).collect(),
        )
    }
}

fn siblings<'a>(links: &'a [LinkStatus], link: &'a LinkStatus) -> impl Iterator<Item = &'a LinkStatus> {
    links.iter().filter(|other| other.voter == link.voter && other.address != link.address)
}

fn answers(link: &LinkStatus) -> bool {
    link.acked > 0 && link.silent_ms < DOWN_AFTER_MS
}

fn is_silent(links: &[LinkStatus], link: &LinkStatus) -> bool {
    siblings(links, link).any(|other| answers(other) && link.silent_ms >= other.silent_ms + DOWN_AFTER_MS)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn link(host: u8, acked: u64, silent_ms: u64) -> LinkStatus {
        let address = SocketAddr::from(([10, 0, 0, host], 7420));
        LinkStatus { voter: NodeId(2), address, sent: 100, acked, silent_ms, round_trip_us: None }
    }

    #[test]
    fn an_address_is_down_only_while_another_one_answers() {
        let (state, mut probe) = (State::default(), LinkProbe::default());
        let mut check = |links: &[LinkStatus]| {
            let (down, problems) = probe.check(&state, NodeId(1), links);
            assert_eq!(problems.len(), down.as_ref().map_or(0, BTreeSet::len));
            down.map(|down| down.len())
        };
        assert_eq!(check(&[link(1, 9, 9000)]), None, "no redundant link");
        assert_eq!(check(&[link(1, 9, 10), link(2, 0, 500)]), None, "too early to say");
        assert_eq!(check(&[link(1, 9, 10), link(2, 9, 500)]), Some(0));
        assert_eq!(check(&[link(1, 9, 10), link(2, 9, 4000)]), Some(0), "seen once");
        assert_eq!(check(&[link(1, 9, 10), link(2, 9, 5000)]), Some(1));
        assert_eq!(check(&[link(1, 9, 4000), link(2, 9, 9000)]), Some(0), "the whole voter is silent");
    }
}
