//! Retries a query whose result the guard needs before it may do anything else.

use std::io;
use std::time::Duration;

use crate::report::report;

/// Short against the start of a guard, long for a host that lacks descriptors or memory.
const AGAIN_AFTER: Duration = Duration::from_millis(20);

/// Tries until it succeeds, and says once why it did not: an error is never an answer here. `what` is what can't be told
/// meanwhile.
pub(crate) fn until_known<T>(what: &str, mut attempt: impl FnMut() -> io::Result<T>) -> T {
    let mut told = false;
    loop {
        match attempt() {
            Ok(value) => return value,
            Err(error) if !told => {
                report!("cannot determine {what} yet; retrying before doing anything else: {error}")
            }
            Err(_) => {}
        }
        told = true;
        std::thread::sleep(AGAIN_AFTER);
    }
}
