//! Retries a query whose result the guard needs before it may do anything else.

use std::io;
use std::time::Duration;

use crate::report::report;

/// Short enough not to delay start-up, and long enough not to load a host that is out of descriptors or memory.
const AGAIN_AFTER: Duration = Duration::from_millis(20);

/// Retries `attempt` until it succeeds, because an error must never be taken for a result. Logs the first error, with `subject` as the
/// description of the missing information.
pub(crate) fn until_known<T>(subject: &str, mut attempt: impl FnMut() -> io::Result<T>) -> T {
    let mut is_logged = false;
    loop {
        match attempt() {
            Ok(value) => return value,
            Err(error) if !is_logged => {
                report!("cannot determine {subject} yet; retrying before doing anything else: {error}")
            }
            Err(_) => {}
        }
        is_logged = true;
        std::thread::sleep(AGAIN_AFTER);
    }
}
