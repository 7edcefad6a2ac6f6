//! Finds the end of the WAL without a connection to the server.
//!
//! A standby accepts no connections while its WAL ends inside a transaction with more than 64 subtransactions. It can still be
//! promoted, and then keeps every record that `pg_waldump` can read.

use muster_core::promotion::Position;

use super::sql::parse_lsn;
use super::tools::{self, ControlData};
use super::{Layout, history};
use crate::replica::backend::Error;

/// The size of the header of a WAL page, before alignment.
const PAGE_HEADER_BYTES: u64 = 20;
/// The same for the first page of a segment.
const SEGMENT_HEADER_BYTES: u64 = 36;

/// The sizes with which the WAL was written.
#[derive(Clone, Copy)]
struct Geometry {
    page: u64,
    segment: u64,
    alignment: u64,
}

/// The end of the last valid record, as `pg_last_wal_replay_lsn()` would return it. Nothing may be writing WAL.
pub(super) async fn find(layout: Layout) -> Result<Position, Error> {
    let control = ControlData::read(&layout).await?;
    let size = |label| control.number(label).map(|bytes| bytes.max(1));
    let geometry = Geometry {
        page: size("WAL block size")?,
        segment: control.segment_bytes()?,
        alignment: size("Maximum data alignment")?,
    };
    let checkpoint = control.position("Latest checkpoint's TimeLineID", "Latest checkpoint location")?;
    let minimum =
        control.position("Min recovery ending loc's timeline", "Minimum recovery ending location")?;

    let mut end: Option<Position> = None;
    for start in history::starts_from(&layout.wal(), checkpoint)? {
        // The records end before this timeline begins.
        if end.is_some_and(|end| end.offset < start.offset) {
            break;
        }

        // The server may have the history file of a timeline without any of its records.
        let Some(line) = tools::last_wal_record(&layout, &control, start).await? else { continue };
        let offset = end_of_record(&line, geometry)
            .ok_or_else(|| Error::Failed(format!("pg_waldump printed {line:?}")))?;
        end = Some(Position { timeline: start.timeline, offset });
    }

    end.filter(|end| end.offset >= minimum.offset).ok_or_else(|| {
        Error::Failed(format!(
            "the WAL in {} ends before the data is consistent; run 'musterctl service reinit' once another instance is the primary",
            layout.wal().display()
        ))
    })
}

/// The end of the record in a line of `pg_waldump`.
fn end_of_record(line: &str, Geometry { page, segment, alignment }: Geometry) -> Option<u64> {
    let (_, total_length) = field(line, "(rec/tot):")?.split_once('/')?;
    let mut left = u64::from(total_length.trim().parse::<u32>().ok()?);
    let mut at = parse_lsn(field(line, " lsn:")?)?;

    // The record continues after the header of each page that it enters.
    loop {
        let rest_of_page = page - at % page;
        if left <= rest_of_page {
            break;
        }
        left -= rest_of_page;
        at = at.checked_add(rest_of_page)?;

        let header = if at % segment == 0 { SEGMENT_HEADER_BYTES } else { PAGE_HEADER_BYTES };
        at = at.checked_add(header.next_multiple_of(alignment))?;
    }

    // The rest of a segment belongs to the record that switches to the next one.
    let is_switch = line.starts_with("rmgr: XLOG ") && line.contains("desc: SWITCH");
    let boundary = if is_switch { segment } else { alignment };
    at.checked_add(left)?.checked_next_multiple_of(boundary)
}

/// The text between a label and the next comma.
fn field<'a>(line: &'a str, label: &str) -> Option<&'a str> {
    let (_, rest) = line.split_once(label)?;
    let (value, _) = rest.split_once(',')?;
    Some(value.trim())
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    const USUAL: Geometry = Geometry { page: 8192, segment: 16 << 20, alignment: 8 };

    #[test]
    fn a_record_ends_after_the_page_headers_that_it_crosses() {
        let end = |kind: &str, bytes: u32, lsn: &str| {
            let line = format!(
                "rmgr: XLOG        len (rec/tot):     24/ {bytes:5}, tx:          0, lsn: {lsn}, prev 0/01000028, desc: {kind}"
            );
            end_of_record(&line, USUAL)
        };
        assert_eq!(end("NOOP", 50, "0/01000100"), Some(0x0100_0138));
        assert_eq!(end("NOOP", 32, "0/01001FE0"), Some(0x0100_2000));
        assert_eq!(end("NOOP", 33, "0/01001FE0"), Some(0x0100_2020));
        assert_eq!(end("NOOP", 33, "0/01FFFFE0"), Some(0x0200_0030));
        assert_eq!(end("NOOP", 32 + 8168 + 8, "0/01001FE0"), Some(0x0100_4020));
        assert_eq!(end("SWITCH ", 24, "0/01000100"), Some(0x0200_0000));
    }

    proptest! {
        #[test]
        fn the_end_is_aligned_and_after_the_record(at in any::<u64>(), bytes in 0_u32..1 << 20, noise in "[ -~]{0,20}") {
            let line = format!("len (rec/tot): 1/{bytes}, lsn: {:X}/{:X}, {noise}", at >> 32, at & 0xffff_ffff);
            let is_valid = |end: u64| end - at >= u64::from(bytes) && end.is_multiple_of(8);
            prop_assert!(end_of_record(&line, USUAL).is_none_or(is_valid));
            prop_assert_eq!(end_of_record(&noise, USUAL), None);
        }
    }
}
