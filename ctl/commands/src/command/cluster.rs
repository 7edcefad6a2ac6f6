//! `cluster …`

mod ingress;

use muster_core::refusal::Refusal;
use muster_core::state::ingress::settings;
use muster_core::time::Timing;
use muster_proto::v1 as pb;
use muster_view::outcome::Outcome;
use muster_view::status::{ClusterDetail, Status};

use super::{Run, pause, voting};
use crate::cli::cluster::ClusterVerb;
use crate::context::nearest_name;
use crate::exit::Exit;
use crate::failure::Failure;

const KEYS: [&str; 7] = [
    "voters",
    "timing.profile",
    "timing.heartbeat_ms",
    "timing.lease_ttl_ms",
    "timing.kill_budget_ms",
    "timing.raft_heartbeat_ms",
    "timing.raft_election_ms",
];

/// Runs a `cluster` subcommand.
///
/// # Errors
/// As for any call; invalid keys and values are usage errors.
pub async fn cluster(run: &mut Run, verb: ClusterVerb) -> Result<Exit, Failure> {
    match verb {
        ClusterVerb::Show => {
            let status = run.status().await?;
            run.out.show(&ClusterDetail { cluster: Status::from(status).cluster })?;
        }
        ClusterVerb::Set { assignments, detach } => change(run, &assignments, detach).await?,
        ClusterVerb::Pause { length, reason } => pause::pause(run, length, reason).await?,
        ClusterVerb::Resume => pause::resume(run).await?,
    }
    Ok(Exit::Done)
}

/// Validates all assignments before it changes anything.
async fn change(run: &mut Run, assignments: &[String], detach: bool) -> Result<(), Failure> {
    let status = run.status().await?;
    let mut voters = Vec::new();
    let mut timings = Vec::new();
    let mut settings = Vec::new();
    for text in assignments {
        match ingress::parse(text) {
            Some(setting) => settings.push(setting?),
            None if text.starts_with("voters=") => voters.push(text),
            None => timings.push(text),
        }
    }
    let count =
        voters.last().and_then(|text| text.strip_prefix("voters=")).map(voting::parse_count).transpose()?;
    let before = status.timing.as_ref().map_or(Timing::LAN, muster_wire::timing_from_proto);
    let timing = timings.iter().try_fold(before, |timing, text| set(timing, text))?;
    if let Some(count) = count {
        voting::confirm(run, &status, count)?;
    }
    let mut outcomes = Vec::new();
    if !settings.is_empty() {
        // Only the agent checks the certificates in `acme.ca`, so these keys go first. It would refuse the timing too late.
        timing.feasible().map_err(|error| Failure::Usage(Refusal::from(error).to_string()))?;
        let reply =
            run.client.configure_ingress(pb::ConfigureIngressRequest { settings, request: None }).await?;
        outcomes.push(Outcome::new(reply, "ingress", "the settings of the ingress are changed"));
    }
    if !timings.is_empty() {
        let request = pb::SetTimingRequest {
            timing: Some(muster_wire::timing_to_proto(&timing)),
            ..Default::default()
        };
        let mut reply = run.client.set_timing(request).await?;
        if !detach {
            pause::report_new_lease(run, &mut reply).await?;
        }
        outcomes.push(Outcome::new(reply, "timing", &format!("the timing is {timing}")));
    }
    if let Some(count) = count {
        outcomes.push(voting::set_count(run, count, detach).await?);
    }
    run.print_outcomes(outcomes)
}

/// The timing with one key changed.
fn set(timing: Timing, text: &str) -> Result<Timing, Failure> {
    let (key, value) =
        text.split_once('=').ok_or_else(|| Failure::Usage(format!("'{text}' is not KEY=VALUE")))?;
    let full = if key.contains('.') { key.to_owned() } else { format!("timing.{key}") };
    let ms = || {
        let number = value.parse::<u32>();
        number.map_err(|_| Failure::Usage(format!("{full}: '{value}' is not a number of milliseconds")))
    };
    Ok(match full.as_str() {
        "timing.profile" => Timing::named(value).ok_or_else(|| {
            Failure::Usage(format!(
                "{full}: there is no profile '{value}'; use fastest, fast, lan, cloud, sites or wan"
            ))
        })?,
        "timing.heartbeat_ms" => Timing { heartbeat_ms: ms()?, ..timing },
        "timing.lease_ttl_ms" => Timing { lease_ttl_ms: ms()?, ..timing },
        "timing.kill_budget_ms" => Timing { kill_budget_ms: ms()?, ..timing },
        "timing.raft_heartbeat_ms" => Timing { raft_heartbeat_ms: ms()?, ..timing },
        "timing.raft_election_ms" => {
            let (min, max) = election(value).ok_or_else(|| {
                Failure::Usage(format!("{full}: '{value}' is not MIN-MAX, such as 200-400"))
            })?;
            Timing { raft_election_min_ms: min, raft_election_max_ms: max, ..timing }
        }
        _ => {
            let keys = || KEYS.into_iter().chain(settings::KEYS);
            let near = nearest_name(&full, keys()).or_else(|| nearest_name(key, keys()));
            let near = near.map(|near| format!(" (did you mean {near}?)")).unwrap_or_default();
            return Err(Failure::Usage(format!(
                "there is no key '{key}'{near}; valid keys: {}",
                keys().collect::<Vec<_>>().join(", ")
            )));
        }
    })
}

/// `200-400`, or `[200, 400]` as in the agent's configuration.
fn election(value: &str) -> Option<(u32, u32)> {
    let value = value.trim_start_matches('[').trim_end_matches(']');
    let (min, max) = value.split_once(['-', ','])?;
    Some((min.trim().parse().ok()?, max.trim().parse().ok()?))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn keys_are_set_one_after_the_other() {
        let timing = ["timing.profile=cloud", "lease_ttl_ms=4000", "timing.raft_election_ms=[600, 1100]"]
            .iter()
            .try_fold(Timing::LAN, |timing, text| set(timing, text))
            .unwrap();
        let expected = Timing {
            lease_ttl_ms: 4000,
            raft_election_min_ms: 600,
            raft_election_max_ms: 1100,
            ..Timing::CLOUD
        };
        assert_eq!(timing, expected);
    }

    #[test]
    fn mistakes_are_wrong_usage() {
        for wrong in ["timing.profile=slow", "heartbeat_ms=x", "timing.raft_election_ms=200", "x"] {
            assert!(matches!(set(Timing::LAN, wrong), Err(Failure::Usage(_))), "{wrong}");
        }
        let text = set(Timing::LAN, "timing.lease_tll_ms=1").unwrap_err().to_string();
        assert!(text.contains("did you mean timing.lease_ttl_ms?"), "{text}");
    }
}
