//! Keeps two claims on one host from displacing each other at a target that holds only one address.
//!
//! An abstract socket is the lock of a target. It ends with its task, so the address of a stopped task is still displaced.

use std::collections::BTreeMap;
use std::io::ErrorKind;

use tokio::net::UnixListener;

/// The most targets of one run. A provider needs one for each name of the same target.
const MAX_TARGETS: usize = 8;

/// Every target that the provider has named in this run, with its lock once that is held.
#[derive(Default)]
pub(super) struct Targets(BTreeMap<String, Option<UnixListener>>);

impl Targets {
    /// Adds the targets in `names`, and locks all. The error is a target that another claim holds.
    pub fn lock(&mut self, names: &str) -> Result<(), String> {
        for name in names.split_whitespace() {
            if self.0.len() < MAX_TARGETS {
                self.0.entry(name.to_owned()).or_default();
            }
        }
        for (name, lock) in self.0.iter_mut().filter(|(_, lock)| lock.is_none()) {
            match UnixListener::bind(format!("\0muster-claim-target-{:08x}", crc32c::crc32c(name.as_bytes())))
            {
                Err(error) if error.kind() == ErrorKind::AddrInUse => return Err(name.clone()),
                // Any other error must not keep the address from this host.
                result => *lock = result.ok(),
            }
        }
        Ok(())
    }
}
