//! Validates the settings of a hook, and applies its filters. Unlike the validation at apply, these checks may change between
//! versions.

use std::net::IpAddr;
use std::time::Duration;

use muster_core::event::EventKind;
use muster_core::id::{NameError, NodeName, ServiceName};
use muster_core::promotion::ElectionCause;
use muster_core::scheduler::span;
use muster_core::spec::file::nearest_known_key;
use muster_core::state::State;
use muster_core::state::failover::FailoverCause;
use muster_core::state::hook::{HookConfig, HookTarget, MAX_HOOK_BYTES};
use muster_outbound::http::Uri;
use muster_proto::v1;
use muster_view::event::EVENTS_MISSING;

/// The longest time limit of one attempt. `hook test` must fit into one API call.
const MAX_DELIVERY_TIMEOUT: Duration = Duration::from_secs(300);
/// The longest time for which an event is retried. Older events may have left the history.
const MAX_RETRY_PERIOD: Duration = Duration::from_secs(7 * 24 * 3600);

/// Validates a hook, and sorts its filters so that their order is no change. An error never repeats a URL or an argument.
pub(super) fn normalize(mut config: HookConfig) -> Result<HookConfig, String> {
    if config.bytes() > MAX_HOOK_BYTES {
        return Err(format!("its settings and CA certificates exceed {MAX_HOOK_BYTES} bytes"));
    }
    NodeName::new(&config.name).map_err(|error| NameError { kind: "hook name", ..error }.to_string())?;
    if config.timeout.is_zero() || config.timeout > MAX_DELIVERY_TIMEOUT {
        return Err(format!("--delivery-timeout must be between 1 ms and {}", span(MAX_DELIVERY_TIMEOUT)));
    }
    if config.retry_for > MAX_RETRY_PERIOD {
        return Err(format!("--retry-for must be at most {}", span(MAX_RETRY_PERIOD)));
    }
    match &config.target {
        HookTarget::Webhook { url, ca_pem, .. } => check_webhook(url, ca_pem.as_deref())?,
        HookTarget::Command(words) => check_command(words)?,
    }
    for filter in [&mut config.events, &mut config.services] {
        filter.sort();
        filter.dedup();
    }
    config.events.iter().try_for_each(|filter| check_event_filter(filter))?;
    for service in &config.services {
        ServiceName::new(service).map_err(|error| format!("--service: {error}"))?;
    }
    Ok(config)
}

fn check_webhook(url: &str, ca_pem: Option<&str>) -> Result<(), String> {
    let url = muster_outbound::parse_url(url).map_err(|error| error.to_string())?;
    let Some(pem) = ca_pem else { return Ok(()) };
    if url.scheme_str() != Some("https") {
        return Err("--ca-file requires a URL that starts with https://".to_owned());
    }
    if pem.contains("PRIVATE KEY-----") {
        return Err("the CA file contains a private key; pass a file with only certificates".to_owned());
    }
    muster_outbound::check_ca(pem).map_err(|error| error.to_string())
}

fn check_command(words: &[String]) -> Result<(), String> {
    let program = words.first().filter(|program| !program.is_empty()).ok_or("the command is empty")?;
    if program.contains(char::is_control) || words.iter().any(|word| word.contains('\0')) {
        return Err("the command contains a control character".to_owned());
    }
    // The program is shown to every user, so a whole command line must not pass for one.
    if program.contains(char::is_whitespace) {
        let remedy = "no shell is used, so pass each argument separately, or use: -- sh -c 'SCRIPT'";
        return Err(format!("the name of the program contains a space; {remedy}"));
    }
    if program.contains('/') && !program.starts_with('/') {
        return Err(
            "the program has a relative path; it runs on the leader, so use an absolute path".to_owned()
        );
    }
    Ok(())
}

/// In place of a cause, this selects the `NodeLost` events whose field `planned` is not true.
const UNPLANNED: &str = "unplanned";

/// Splits `KIND` or `KIND:CAUSE`.
fn kind_and_cause(filter: &str) -> (&str, Option<&str>) {
    filter.split_once(':').map_or((filter, None), |(kind, cause)| (kind, Some(cause)))
}

/// Returns the causes that a filter can name for events of this kind.
fn causes_of(kind: &str) -> Vec<&'static str> {
    use ElectionCause::{Bootstrap, Failover, Restart, Switchover};
    use FailoverCause::{Drill, HostFenced, HostLost, InstanceFailed, LeaseReleased};
    match EventKind::ALL.iter().find(|known| known.as_str() == kind) {
        Some(EventKind::NodeLost) => {
            vec![HostLost.as_str(), HostFenced.as_str(), LeaseReleased.as_str(), UNPLANNED]
        }
        Some(EventKind::InstanceRecovered) => {
            [HostLost, HostFenced, LeaseReleased, InstanceFailed, Drill].map(FailoverCause::as_str).into()
        }
        Some(EventKind::PrimaryLost) => [Failover, Switchover, Restart].map(ElectionCause::as_str).into(),
        Some(EventKind::PrimaryPromoted) => {
            [Failover, Switchover, Restart, Bootstrap].map(ElectionCause::as_str).into()
        }
        Some(EventKind::ClusterResumed) => vec!["operator", "expired"],
        _ => Vec::new(),
    }
}

fn check_event_filter(filter: &str) -> Result<(), String> {
    let (kind, cause) = kind_and_cause(filter);
    check_kind(kind)?;
    let causes = causes_of(kind);
    match cause {
        Some(_) if causes.is_empty() => Err(format!("{kind} events have no cause; use --event {kind}")),
        Some(cause) if !causes.contains(&cause) => {
            Err(format!("{kind} events have no cause {cause:?}; use one of {}", causes.join(", ")))
        }
        _ => Ok(()),
    }
}

fn check_kind(kind: &str) -> Result<(), String> {
    if kind == EventKind::HookAbandoned.as_str() {
        return Err(format!("{kind} is never delivered; alert on the metric muster_hook_failing instead"));
    }
    let known: Vec<&str> = EventKind::ALL.iter().map(|kind| kind.as_str()).chain([EVENTS_MISSING]).collect();
    if known.contains(&kind) {
        return Ok(());
    }
    let lowercase: Vec<String> = known.iter().map(|kind| kind.to_lowercase()).collect();
    let nearest = nearest_known_key(kind, &lowercase.iter().map(String::as_str).collect::<Vec<_>>());
    let remedy = match nearest.and_then(|near| known.iter().find(|kind| kind.eq_ignore_ascii_case(near))) {
        Some(nearest) => format!("did you mean {nearest}?"),
        None => "docs/reference/events.md lists the kinds".to_owned(),
    };
    Err(format!("there is no event kind {kind:?}; {remedy}"))
}

/// Returns likely mistakes in a valid hook.
pub(super) fn warnings(state: &State, config: &HookConfig) -> Vec<String> {
    let exists = |name: &str| ServiceName::new(name).is_ok_and(|name| state.services.contains_key(&name));
    let unknown = config.services.iter().filter(|name| !exists(name));
    let mut warnings: Vec<String> =
        unknown.map(|name| format!("the cluster has no service named {name}")).collect();
    if let HookTarget::Webhook { url, .. } = &config.target
        && let Ok(url) = muster_outbound::parse_url(url)
    {
        if is_loopback(&url) {
            warnings
                .push("the leader sends the requests, so this receiver must run on every voter".to_owned());
        } else if url.scheme_str() == Some("http") {
            warnings.push("the URL and the events are sent unencrypted; use https:// if possible".to_owned());
        }
    }
    warnings
}

fn is_loopback(url: &Uri) -> bool {
    let host = url.host().unwrap_or_default().trim_matches(['[', ']']);
    host == "localhost" || host.parse().is_ok_and(|address: IpAddr| address.is_loopback())
}

/// Returns whether a hook receives an event. A notice of missing events passes every filter, because any event may be missing.
pub(super) fn wants(config: &HookConfig, event: &v1::Event) -> bool {
    let has = |field: &str, value: &str| event.fields.get(field).is_some_and(|own| own == value);
    let matches = |filter: &String| {
        let (kind, cause) = kind_and_cause(filter);
        kind == event.kind
            && cause.is_none_or(|cause| {
                if cause == UNPLANNED { !has("planned", "true") } else { has("cause", cause) }
            })
    };
    event.kind == EVENTS_MISSING
        || (event.kind != EventKind::HookAbandoned.as_str()
            && (config.events.is_empty() || config.events.iter().any(matches))
            && (config.services.is_empty() || config.services.contains(&event.service)))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn hook(events: &[&str], services: &[&str]) -> HookConfig {
        let owned = |names: &[&str]| names.iter().map(ToString::to_string).collect::<Vec<_>>();
        HookConfig {
            name: "ops".to_owned(),
            target: HookTarget::Command(owned(&["/bin/true"])),
            events: owned(events),
            services: owned(services),
            timeout: Duration::from_secs(10),
            retry_for: Duration::from_secs(3600),
        }
    }

    fn event(kind: &str, service: &str) -> v1::Event {
        v1::Event { kind: kind.to_owned(), service: service.to_owned(), ..Default::default() }
    }

    #[test]
    fn a_cause_separates_failures_from_planned_changes() {
        let pager = normalize(hook(&["NodeLost:host-lost", "PrimaryLost:failover"], &[])).unwrap();
        let is_wanted = |kind, cause: &str| {
            let fields = [("cause".to_owned(), cause.to_owned())].into();
            wants(&pager, &v1::Event { fields, ..event(kind, "") })
        };
        assert!(is_wanted("NodeLost", "host-lost") && is_wanted("PrimaryLost", "failover"));
        assert!(!is_wanted("NodeLost", "lease-released") && !is_wanted("PrimaryLost", "switchover"));
        assert!(!is_wanted("PrimaryPromoted", "failover"));
        assert!(normalize(hook(&["NodeLost:failover"], &[])).unwrap_err().contains("one of host-lost"));
        assert!(normalize(hook(&["JobFailed:x"], &[])).unwrap_err().ends_with("use --event JobFailed"));
    }

    #[test]
    fn a_released_lease_pages_unless_it_was_planned() {
        let pager = normalize(hook(&["NodeLost:unplanned"], &[])).unwrap();
        let is_wanted = |planned: &str| {
            let fields = [("cause", "lease-released"), ("planned", planned)];
            let fields = fields.map(|(name, value)| (name.to_owned(), value.to_owned())).into();
            wants(&pager, &v1::Event { fields, ..event("NodeLost", "") })
        };
        assert!(is_wanted("false") && !is_wanted("true"));
        assert!(wants(&pager, &event("NodeLost", "")), "an older version has recorded the event");
        assert!(!wants(&pager, &event("NodeAlive", "")));
        assert!(normalize(hook(&["PrimaryLost:unplanned"], &[])).is_err());
    }

    #[test]
    fn an_event_must_pass_both_filters() {
        let filtered = hook(&["InstanceFailed"], &["web"]);
        assert!(wants(&filtered, &event("InstanceFailed", "web")));
        for (kind, service) in [("InstanceFailed", "db"), ("InstanceFailed", ""), ("InstanceLost", "web")] {
            assert!(!wants(&filtered, &event(kind, service)), "{kind} {service}");
        }
    }

    #[test]
    fn missing_events_are_always_delivered_and_abandoned_ones_never() {
        assert!(wants(&hook(&["NodeLost"], &["web"]), &event(EVENTS_MISSING, "")));
        assert!(!wants(&hook(&[], &[]), &event("HookAbandoned", "")));
    }

    #[test]
    fn an_unknown_kind_names_the_nearest_one() {
        for typed in ["nodelost", "NodeLsot", "node-lost"] {
            assert!(
                normalize(hook(&[typed], &[])).unwrap_err().ends_with("did you mean NodeLost?"),
                "{typed}"
            );
        }
    }
}
