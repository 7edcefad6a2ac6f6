//! A restore point that proves how far the archive reaches (B12). It is not a transaction, so it waits for no standby, and does
//! not count as a write after a major upgrade.

use std::time::Duration;

use muster_core::promotion::Position;
use muster_core::repository::Marker;

use crate::replica::backend::Error;
use crate::replica::data_dir::random;
use crate::replica::postgres::{Layout, history};
use crate::task_clock::{self, sleep};

/// The time limit of each query. A switch of the segment waits for the disk.
const QUERY_TIME: Duration = Duration::from_secs(30);
/// How long the archiver may store no file. Its backlog before the marker is finite.
const STALL_TIME: Duration = Duration::from_secs(75);
const POLL_INTERVAL: Duration = Duration::from_millis(50);

/// Writes a restore point on the local primary, and waits until the archiver has processed its segment.
pub(super) async fn write(primary: &Layout) -> Result<Marker, Error> {
    let mut session = primary.session();
    let name = format!("muster-{:016x}", random()?);
    let query = format!(
        "SELECT pg_create_restore_point('{name}') AS point, left(pg_walfile_name(pg_current_wal_lsn()), 8) AS timeline, \
         pg_size_bytes(current_setting('wal_segment_size')) AS bytes; SELECT pg_switch_wal()"
    );

    let segment = session.rows_within(&query, QUERY_TIME).await?.first().and_then(|row| {
        let timeline = u64::from_str_radix(row.text("timeline"), 16).ok()?;
        // The position is the end of the record, which can be the start of the next segment.
        let last_byte = Position { timeline, offset: row.lsn("point")?.checked_sub(1)? };
        Some(history::segment_name(last_byte, row.number("bytes").filter(|bytes| *bytes > 0)?))
    });
    let segment = segment.ok_or_else(|| Error::Failed("PostgreSQL returned no position".to_owned()))?;

    let queued = primary.wal().join(format!("archive_status/{segment}.ready"));
    let mut count = None;
    let mut since = task_clock::now();
    while queued.exists() {
        let rows = session.rows_within("SELECT archived_count FROM pg_stat_archiver", QUERY_TIME).await?;
        let latest = rows.first().and_then(|row| row.number::<u64>("archived_count"));
        if latest != count {
            count = latest;
            since = task_clock::now();
        } else if since.elapsed() >= STALL_TIME {
            return Err(Error::Failed(format!(
                "the primary has archived no WAL for {} s; check the store and the database's log",
                STALL_TIME.as_secs()
            )));
        }
        sleep(POLL_INTERVAL).await;
    }
    Ok(Marker { name, segment })
}
