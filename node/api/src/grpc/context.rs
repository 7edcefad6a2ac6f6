//! Builds the [`CallContext`] of a gRPC request from its connection and its metadata.

use std::time::Duration;

use muster_auth::note::CallNote;
use muster_auth::principal::{self, FORWARDED_KEY, Principal};
use muster_core::audit::{Actor, ActorRole};
use tonic::Request;

use crate::ops::CallContext;
use crate::ops::forward::{ACTOR_KEY, FROM_KEY, ROLE_KEY, TIMEOUT_KEY};

/// Returns the context of a request that has passed the authorizer.
pub(super) fn context_of<T>(request: &Request<T>) -> CallContext {
    let text = |key: &str| request.metadata().get(key).and_then(|value| value.to_str().ok());
    let note = request.extensions().get::<CallNote>().cloned().unwrap_or_default();
    let caller = request.extensions().get::<principal::Caller>();
    let principal = caller.map_or(Principal::Stranger, |caller| caller.principal.clone());
    let mut context = CallContext::new(principal, note, text(TIMEOUT_KEY).and_then(parse_timeout));
    context.forwarded = context.principal.node().is_some() && text(FORWARDED_KEY).is_some();
    // Only an agent that may be a member of Raft is trusted to name the original caller.
    if context.forwarded
        && context.note.is_vouched_for
        && let Some(name) = text(ACTOR_KEY)
    {
        context.actor = Actor {
            name: name.to_owned(),
            role: text(ROLE_KEY).and_then(ActorRole::named).unwrap_or(ActorRole::Stranger),
            from: text(FROM_KEY).unwrap_or_default().to_owned(),
            via: context.note.via.clone(),
        };
    }
    context
}

/// The value of `grpc-timeout`: up to eight digits and a unit.
fn parse_timeout(text: &str) -> Option<Duration> {
    let (digits, unit) = text.split_at_checked(text.len().checked_sub(1)?)?;
    if digits.len() > 8 {
        return None;
    }

    let count: u64 = digits.parse().ok()?;
    Some(match unit {
        "H" => Duration::from_secs(count.saturating_mul(3600)),
        "M" => Duration::from_secs(count.saturating_mul(60)),
        "S" => Duration::from_secs(count),
        "m" => Duration::from_millis(count),
        "u" => Duration::from_micros(count),
        "n" => Duration::from_nanos(count),
        _ => return None,
    })
}

#[cfg(test)]
mod tests {
    use muster_auth::api_error::ApiError;
    use muster_core::id::NodeId;
    use muster_core::state::State;
    use tonic::metadata::MetadataValue;

    use super::*;
    use crate::ops::forward::forwarded_request;

    #[test]
    fn timeouts_are_read_in_all_units() {
        assert_eq!(parse_timeout("5S"), Some(Duration::from_secs(5)));
        assert_eq!(parse_timeout("250m"), Some(Duration::from_millis(250)));
        assert_eq!(parse_timeout("2M"), Some(Duration::from_secs(120)));
        assert_eq!(parse_timeout("1H"), Some(Duration::from_secs(3600)));
        assert_eq!(parse_timeout("7u"), Some(Duration::from_micros(7)));
        assert_eq!(parse_timeout("7n"), Some(Duration::from_nanos(7)));
        assert_eq!((parse_timeout(""), parse_timeout("S"), parse_timeout("5x")), (None, None, None));
    }

    /// A call from node n2, as the authorizer passes it on.
    fn from_node(mut request: Request<()>) -> Request<()> {
        let principal = Principal::Node {
            id: NodeId(2),
            certificate: muster_core::id::CertificateId(2),
            ends: muster_core::time::Timestamp(1),
        };
        let remote = Some(std::net::IpAddr::from([10, 0, 0, 2]));
        request.extensions_mut().insert(principal::Caller { remote, ..principal::Caller::new(principal) });
        request.extensions_mut().insert(CallNote::new(Actor::agent("n2"), "n2".to_owned(), true));
        request
    }

    #[test]
    fn forwarded_call_keeps_its_caller() {
        let actor = Actor {
            name: "operator uid 0".into(),
            role: ActorRole::Local,
            from: "local socket uid 0".into(),
            via: "n2".into(),
        };
        let context = CallContext {
            principal: Principal::Local { uid: 0 },
            actor: actor.clone(),
            timeout: Duration::from_secs(5),
            forwarded: false,
            note: CallNote::default(),
            conditions: Default::default(),
        };
        let there = context_of(&from_node(forwarded_request(&context, ())));
        assert_eq!((&there.actor, there.forwarded, there.node()), (&actor, true, Ok(NodeId(2))));
        assert!(there.timeout < context.timeout, "the answer needs some of the time");
    }

    #[test]
    fn only_an_agent_may_name_another_caller() {
        let mut request = Request::new(());
        request.metadata_mut().insert(FORWARDED_KEY, MetadataValue::from_static("1"));
        request.metadata_mut().insert(ACTOR_KEY, MetadataValue::from_static("root"));
        request.metadata_mut().insert(FROM_KEY, MetadataValue::from_static("10.0.0.1"));
        let alice = Actor { from: "10.0.0.9".into(), ..Actor::from("user alice") };
        request.extensions_mut().insert(CallNote::new(alice.clone(), "n1".to_owned(), false));
        let context = context_of(&request);
        assert_eq!((&context.actor, context.forwarded), (&alice, false));
        assert!(context.node().is_err());
    }

    #[test]
    fn timeout_reserves_time_for_the_response() {
        for (asked, left_ms) in
            [(None, 10_000), (Some("10S"), 9900), (Some("100m"), 75), (Some("2H"), 599_900)]
        {
            let mut request = Request::new(());
            if let Some(asked) = asked {
                request.metadata_mut().insert("grpc-timeout", asked.parse().unwrap());
            }
            assert_eq!(context_of(&request).timeout, Duration::from_millis(left_ms));
        }
    }

    #[test]
    fn node_may_act_only_as_itself() {
        let context = context_of(&from_node(Request::new(())));
        assert_eq!(context.check_is(NodeId(2)), Ok(()));
        assert!(matches!(context.check_is(NodeId(3)), Err(ApiError::SpeaksForAnother { .. })));
    }

    #[test]
    fn member_is_authenticated_and_is_not_a_worker() {
        let member = context_of(&from_node(Request::new(())));
        assert_eq!(
            (member.is_unauthenticated(), member.check_is_no_worker(&State::default())),
            (false, Ok(()))
        );
        assert!(context_of(&Request::new(())).is_unauthenticated());
    }
}
