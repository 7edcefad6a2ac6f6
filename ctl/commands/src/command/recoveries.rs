//! `recoveries`: lists records of failovers.

use muster_proto::v1 as pb;
use muster_view::recoveries::RecoveryList;

use super::{Run, each_once, events, find_node, find_service};
use crate::cli::recoveries::RecoveriesArgs;
use crate::clock;
use crate::exit::Exit;
use crate::failure::Failure;

/// Prints records of failovers.
///
/// # Errors
/// As for any call; a name that matches neither a record nor an existing service or node is not found.
pub async fn recoveries(run: &mut Run, args: RecoveriesArgs) -> Result<Exit, Failure> {
    let request = pb::ListRecoveriesRequest {
        stale: run.stale,
        services: each_once(&args.service),
        nodes: each_once(&args.node),
        since_ms: args.since.as_deref().map(parse_time).transpose()?.unwrap_or(0),
        missed_only: args.missed,
        limit: args.limit,
        drill: None,
    };
    let list = RecoveryList::from(run.client.list_recoveries(request).await?);
    if list.recoveries.is_empty() && !(args.service.is_empty() && args.node.is_empty()) {
        // A misspelled name must not look like a service without failovers.
        let status = run.status().await?;
        args.service.iter().try_for_each(|name| find_service(&status, name).map(drop))?;
        args.node.iter().try_for_each(|name| find_node(&status, name).map(drop))?;
    }
    run.out.show(&list)?;
    if !list.recording {
        run.out.warn("failovers are not recorded until every agent is upgraded");
    }
    if list.omitted > 0 {
        run.out.note(&format!("{} older records are not shown; raise --limit to see them", list.omitted));
    } else if list.expired > 0 {
        run.out.note(&format!("the cluster no longer keeps {} older records", list.expired));
    }
    Ok(Exit::Done)
}

fn parse_time(text: &str) -> Result<u64, Failure> {
    let time = events::parse_since(text, clock::wall_ms()).ok().and_then(|(_, time)| time);
    time.ok_or_else(|| {
        Failure::Usage(format!("--since: '{text}' is not a duration (1h) or a time (2026-01-01T12:00:00Z)"))
    })
}
