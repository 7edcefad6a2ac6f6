//! Limits the requests in progress. Streams have their own limits.

use std::collections::BTreeMap;
use std::sync::{Mutex, PoisonError};

use crate::http::error::ApiFailure;

/// The most requests of one user. A waiting request reads the status several times a second.
const MAX_PER_USER: usize = 64;
/// The most requests of all users.
const MAX_TOTAL: usize = 512;
/// The most requests that hold a service file or a backup in memory.
const MAX_TRANSFERS: usize = 16;

static IN_PROGRESS: Mutex<Counts> = Mutex::new(Counts { by_user: BTreeMap::new(), total: 0, transfers: 0 });

struct Counts {
    by_user: BTreeMap<String, usize>,
    total: usize,
    transfers: usize,
}

/// Counts as a request in progress until it is dropped.
pub(super) struct Admitted {
    user: String,
    is_transfer: bool,
}

/// Admits a request.
///
/// # Errors
/// Status 429 if a limit is reached.
pub(super) fn admit(user: &str, is_transfer: bool) -> Result<Admitted, ApiFailure> {
    let mut counts = IN_PROGRESS.lock().unwrap_or_else(PoisonError::into_inner);
    let message = if counts.by_user.get(user).is_some_and(|own| *own >= MAX_PER_USER) {
        format!("{user} has reached the limit of {MAX_PER_USER} concurrent HTTP requests")
    } else if counts.total >= MAX_TOTAL {
        format!("the server has reached its limit of {MAX_TOTAL} concurrent HTTP requests")
    } else if is_transfer && counts.transfers >= MAX_TRANSFERS {
        format!(
            "the server has reached its limit of {MAX_TRANSFERS} concurrent requests for apply and backups"
        )
    } else {
        *counts.by_user.entry(user.to_owned()).or_default() += 1;
        counts.total += 1;
        counts.transfers += usize::from(is_transfer);
        return Ok(Admitted { user: user.to_owned(), is_transfer });
    };
    Err(ApiFailure::too_many_requests(message))
}

impl Drop for Admitted {
    fn drop(&mut self) {
        let mut counts = IN_PROGRESS.lock().unwrap_or_else(PoisonError::into_inner);
        counts.total -= 1;
        counts.transfers -= usize::from(self.is_transfer);
        match counts.by_user.get_mut(&self.user) {
            Some(own) if *own > 1 => *own -= 1,
            _ => drop(counts.by_user.remove(&self.user)),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_user_at_the_limit_does_not_block_others() {
        let mut held: Vec<Admitted> = (0..MAX_PER_USER).map(|_| admit("busy", false).unwrap()).collect();
        assert!(admit("busy", false).is_err());
        assert!(admit("other", false).is_ok());
        held.pop();
        assert!(admit("busy", false).is_ok());
    }
}
