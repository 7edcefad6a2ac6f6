//! `/v1/services/NAME/replica`: lets a load balancer find the standbys of a promotable service.

use axum::extract::{Path, RawQuery, State};
use axum::http::StatusCode;
use muster_core::id::NodeId;
use muster_core::problem::replication::Assessment;
use muster_core::spec::file::Size;

use super::leader::{Reply, find_service, unavailable, valid_session};
use super::probe;
use super::ready::check_endpoint;
use crate::handles::Handles;

const USAGE: &str = "the only parameter is lag, a number of bytes or a size, as in ?lag=16MB\n";

pub(super) async fn replica(
    State(handles): State<Handles>,
    Path(name): Path<String>,
    RawQuery(query): RawQuery,
) -> Reply {
    match check(&handles, &name, query.as_deref().unwrap_or_default()).await {
        Ok(()) => (StatusCode::OK, format!("{}\n", handles.name)),
        Err(reply) => reply,
    }
}

async fn check(handles: &Handles, name: &str, query: &str) -> Result<(), Reply> {
    let limit = match query {
        "" => None,
        _ => Some(lag_limit(query).ok_or_else(|| (StatusCode::BAD_REQUEST, USAGE.to_owned()))?),
    };
    let state = handles.published.state.borrow().clone();
    let name = &find_service(&state, name)?.spec.name;
    let assessment = Assessment::of(&state, name, state.now)
        .ok_or_else(|| unavailable("the service is not promotable: it has no standbys"))?;
    check_standby(&assessment, handles.me, limit).map_err(|why| unavailable(&why))?;
    if !handles.agent.local_instances().iter().any(|local| local.slot.service == *name && local.is_streaming)
    {
        return Err(unavailable("the instance on this node does not replicate from a primary"));
    }
    check_endpoint(&state, name, handles.me)?;
    // A host that is cut off still has the state in which its standby was up to date.
    if let Some(why) = probe::why_not_ready(handles) {
        return Err(unavailable(&format!("the state of this node may be out of date: {why}")));
    }
    valid_session(handles).await.map(drop)
}

/// Checks the standby on a node against the replicated state.
fn check_standby(assessment: &Assessment<'_>, node: NodeId, limit: Option<u64>) -> Result<(), String> {
    let id = assessment.set.member_on(node).ok_or("the service has no instance on this node")?;
    let primary = assessment.open_primary().ok_or("the service has no primary")?;
    if primary == id {
        return Err("the instance on this node is the primary".to_owned());
    } else if assessment.set.is_delayed(id) {
        return Err("the instance on this node is a delayed standby".to_owned());
    } else if !assessment.is_streaming(id) {
        return Err("the instance on this node does not replicate from the primary".to_owned());
    }

    let Some(limit) = limit else { return Ok(()) };
    let lag = if assessment.is_stale(primary) { None } else { assessment.set.lag(&assessment.context, id) };
    match lag {
        Some(lag) if lag <= limit => Ok(()),
        Some(lag) => Err(format!("the standby on this node has a lag of {lag}, and the limit is {limit}")),
        None => Err("the lag of the standby on this node is not known".to_owned()),
    }
}

/// Accepts the sizes of service files, and those of PostgreSQL such as `16MB` and `64kB`. Both count in powers of 1024.
fn lag_limit(query: &str) -> Option<u64> {
    let size = query.strip_prefix("lag=")?.replace('k', "K");
    let size = size.strip_suffix('B').filter(|rest| !rest.ends_with('i')).unwrap_or(&size);
    size.parse::<Size>().ok().map(|size| size.0)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_lag_limit_is_a_number_or_a_size() {
        let valid = ["lag=0", "lag=100B", "lag=64kB", "lag=16MB", "lag=16M", "lag=16MiB"];
        assert_eq!(valid.map(lag_limit), [0, 100, 64 << 10, 16 << 20, 16 << 20, 16 << 20].map(Some));
        let invalid = ["lag=", "lag=-1", "lag=1.5MB", "lag=5s", "log=1", "lag=1&lag=2", "lag=99999999999TB"];
        assert_eq!(invalid.map(lag_limit), [None; 7]);
    }
}
