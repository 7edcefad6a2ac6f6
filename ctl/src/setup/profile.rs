//! Chooses the timing profile from measured round trips.

use std::net::Ipv4Addr;
use std::time::Duration;

use muster_core::time::Timing;

use super::facts::Facts;

/// A longer round trip indicates that the hosts are not in one data centre.
const MAX_LAN_ROUND_TRIP: Duration = Duration::from_millis(5);
/// Two thirds of the limit of `cloud`, because the measurement shows an idle link.
const MAX_CLOUD_ROUND_TRIP: Duration = Duration::from_millis(50);

/// The round trip to a peer; `None` if it did not respond. The shortest sample is the least affected by the host's load.
pub fn round_trip(measured: &Facts, peer: Ipv4Addr) -> Option<Duration> {
    let peer = peer.to_string();
    let samples = measured.pairs("round_trip").filter(|(address, _)| *address == peer);
    samples.filter_map(|(_, micros)| micros.parse().ok()).min().map(Duration::from_micros)
}

/// The profile of a new cluster. Virtual machines and tunnels over the internet `may_stall`, however short their round trip.
pub fn choose(slowest: Duration, may_stall: bool) -> Result<&'static str, String> {
    let limit = Timing::SITES.max_round_trip();
    if slowest <= MAX_LAN_ROUND_TRIP && !may_stall {
        Ok("lan")
    } else if slowest <= MAX_CLOUD_ROUND_TRIP {
        Ok("cloud")
    } else if slowest <= limit {
        Ok("sites")
    } else {
        Err(format!(
            "a round trip between the hosts takes {} ms, and voters need at most {} ms; form the cluster from closer hosts",
            slowest.as_millis(),
            limit.as_millis()
        ))
    }
}

/// The warning for a host that is too distant to vote in an existing cluster, whose timing `setup` does not change.
pub fn warning(slowest: Duration, profile: &str) -> Option<String> {
    let (_, timing) = Timing::PROFILES.into_iter().find(|(name, _)| *name == profile)?;
    (slowest > timing.max_round_trip()).then(|| {
        format!(
            "a round trip takes {} ms, which is too long for voters with the profile {profile}; change it with \
             'musterctl cluster set timing.profile=sites', or keep the distant hosts from voting",
            slowest.as_millis()
        )
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_profile_allows_for_the_slowest_link() {
        let of = |millis, may_stall| choose(Duration::from_millis(millis), may_stall).ok();
        assert_eq!([of(1, false), of(1, true), of(6, false)], [Some("lan"), Some("cloud"), Some("cloud")]);
        assert_eq!([of(51, true), of(187, false), of(188, false)], [Some("sites"), Some("sites"), None]);
        let warns = |profile| warning(Duration::from_millis(80), profile).is_some();
        assert_eq!(["cloud", "sites", "custom"].map(warns), [true, false, false]);
    }

    #[test]
    fn the_shortest_sample_counts() {
        let measured =
            Facts::parse("round_trip=10.0.0.2 900\nround_trip=10.0.0.2 700\nround_trip=10.0.0.3 5\n");
        let to = |last| round_trip(&measured, Ipv4Addr::new(10, 0, 0, last));
        assert_eq!([to(2), to(4)], [Some(Duration::from_micros(700)), None]);
    }
}
