//! Warns when a timing causes more heartbeats than a voter can process.

use muster_core::state::State;
use muster_core::time::Timing;

/// By extrapolation from docs/reference/benchmarks.md, this many heartbeats a second use about three quarters of the thread that
/// handles them.
const ANSWERED_MAX: u64 = 40_000;

/// The warning for operators, assuming that all nodes have this timing.
pub(super) fn warning(state: &State, timing: &Timing) -> Option<String> {
    let links = state.voter_list().voters.iter().map(|voter| voter.addresses.len()).max().unwrap_or(1);
    of(state.nodes.len() as u64, links as u64, timing)
}

/// A heartbeat goes to each address of a voter.
fn of(nodes: u64, links: u64, timing: &Timing) -> Option<String> {
    let rate = |timing: &Timing| nodes * links * 1000 / u64::from(timing.heartbeat_ms.max(1));
    let asked = Some(rate(timing)).filter(|asked| *asked > ANSWERED_MAX)?;
    let (slower, _) = Timing::PROFILES.into_iter().find(|(_, profile)| rate(profile) <= ANSWERED_MAX)?;
    Some(format!(
        "{nodes} nodes send each voter {asked} heartbeats per second; above {ANSWERED_MAX}, leases may expire \
         unacknowledged: run 'musterctl cluster set timing.profile={slower}'"
    ))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn overload_warning_suggests_the_fastest_sustainable_profile() {
        assert_eq!(of(1000, 2, &Timing::LAN), None);
        assert_eq!(of(400, 1, &Timing::FASTEST), None);
        let message = of(401, 1, &Timing::FASTEST).unwrap();
        assert!(
            message.starts_with("401 nodes send each voter 40100 ") && message.ends_with("=fast'"),
            "{message}"
        );
        assert!(of(1000, 4, &Timing::LAN).unwrap().ends_with("=cloud'"));
    }
}
