//! `audit`: shows the audit trail.

use std::time::Duration;

use muster_proto::v1 as pb;
use muster_view::audit::Record;

use super::Run;
use super::events::parse_since;
use crate::cli::monitor::AuditArgs;
use crate::clock;
use crate::exit::Exit;
use crate::failure::Failure;

/// The default number of past records.
const LAST: u32 = 100;
const LAST_BEFORE_FOLLOWING: u32 = 10;
/// The maximum number of records in one response.
const PAGE: u32 = 1000;
/// The polling interval for new records.
const LOOK_EVERY: Duration = Duration::from_secs(1);

/// Prints the audit trail.
///
/// # Errors
/// As for any call; an invalid `--since` is a usage error.
pub async fn audit(run: &mut Run, args: AuditArgs) -> Result<Exit, Failure> {
    let mut request = pb::ReadAuditRequest { stale: run.stale, ..Default::default() };
    let limit = match &args.since {
        Some(since) => {
            let (revision, since_ms) = parse_since(since, clock::wall_ms())?;
            request.after_revision = revision;
            request.since_ms = since_ms;
            // Skip all records of that revision.
            request.after_sequence = if revision > 0 { u32::MAX } else { 0 };
            args.limit.unwrap_or(u32::MAX)
        }
        None => {
            request.latest = true;
            args.limit.unwrap_or(if args.follow { LAST_BEFORE_FOLLOWING } else { LAST }).min(PAGE)
        }
    };
    let printed = print(run, &mut request, limit).await?;
    if args.follow {
        return follow(run, request).await;
    }
    if printed == 0 {
        run.out.note("no matching records");
    }
    Ok(Exit::Done)
}

/// Prints new records indefinitely.
async fn follow(run: &mut Run, mut request: pb::ReadAuditRequest) -> Result<Exit, Failure> {
    loop {
        tokio::time::sleep(LOOK_EVERY).await;
        // Each poll gets the full timeout; only following as a whole is unlimited.
        run.client.set_limit(run.client.limit());
        print(run, &mut request, u32::MAX).await?;
    }
}

/// Prints at most `limit` records, page by page, and advances the request past the last one.
async fn print(run: &mut Run, request: &mut pb::ReadAuditRequest, limit: u32) -> Result<u32, Failure> {
    let mut printed = 0;
    loop {
        request.limit = (limit - printed).min(PAGE);
        let page = run.client.read_audit(*request).await?;
        if printed == 0 && page.missing > 0 && !page.records.is_empty() && request.after_revision == 0 {
            run.out.note(&format!("{} no longer retains {} older records", page.answered_by, page.missing));
        }
        for record in page.records {
            request.after_revision = record.revision;
            request.after_sequence = record.sequence;
            run.out.show_item(&Record::from(record))?;
            printed += 1;
        }
        // Records older than the newest ones were not requested.
        let is_last = !page.more || request.latest || printed >= limit;
        request.latest = false;
        if is_last {
            return Ok(printed);
        }
    }
}
