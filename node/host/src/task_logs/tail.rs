//! Finds the offset at which the last lines of a log begin.

use std::fs::File;
use std::io::{self, Read, Seek, SeekFrom};
use std::path::PathBuf;

use super::task_log::open_if_there;

const BLOCK_BYTES: u64 = 64 * 1024;

/// The file and the offset in it at which the last `lines` lines begin; `None` if there are fewer. `files`: newest first.
pub(super) fn position(files: &[PathBuf], lines: usize) -> io::Result<Option<(usize, u64)>> {
    let mut missing = lines;
    for (index, path) in files.iter().enumerate() {
        let Some(mut file) = open_if_there(path)? else { continue };
        match start_of_last(&mut file, missing)? {
            Found::At(offset) => return Ok(Some((index, offset))),
            Found::Only(found) => missing -= found,
        }
    }
    Ok(None)
}

enum Found {
    /// The lines begin at this offset.
    At(u64),
    /// The file has only this many lines, fewer than requested.
    Only(usize),
}

/// Searches backwards for newlines, block by block. A newline at the very end of the file terminates its last line.
fn start_of_last(file: &mut File, lines: usize) -> io::Result<Found> {
    let length = file.metadata()?.len();
    if lines == 0 {
        return Ok(Found::At(length));
    }
    let mut end = length;
    let mut ends_seen = 0;
    while end > 0 {
        let begin = end.saturating_sub(BLOCK_BYTES);
        let mut block = Vec::new();
        file.seek(SeekFrom::Start(begin))?;
        file.take(end - begin).read_to_end(&mut block)?;
        for (offset, byte) in (begin..end).rev().zip(block.iter().rev()) {
            if *byte == b'\n' && offset + 1 < length {
                ends_seen += 1;
                if ends_seen == lines {
                    return Ok(Found::At(offset + 1));
                }
            }
        }
        end = begin;
    }
    let first_line = usize::from(length > 0);
    let found = ends_seen + first_line;
    Ok(if found == lines { Found::At(0) } else { Found::Only(found) })
}
