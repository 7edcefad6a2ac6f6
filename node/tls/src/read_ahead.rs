//! Buffers reads from a connection, so that a whole TLS record needs one system call.

use tokio::io::{AsyncRead, BufReader};

/// The size of a TLS record, in bytes. rustls alone reads 4 KiB at a time, which takes five system calls for the data that 64
/// clients write at once.
const READ_AHEAD_BYTES: usize = 16 << 10;

/// Wraps a connection so that it is read one record at a time.
pub(crate) fn read_ahead<T: AsyncRead>(io: T) -> BufReader<T> {
    BufReader::with_capacity(READ_AHEAD_BYTES, io)
}
