//! Starts the [`relay`] of a virtual IP that is about to move. It runs under the guard, because it needs packet sockets.

use std::time::Duration;

use muster_core::spec::VipSpec;
use muster_runners::vip::relay::{self, Request, Response};

use crate::driver::one_shot::OneShot;
use crate::guard_link::GuardLink;

/// The move goes ahead without the relay after this time.
const START_LIMIT: Duration = Duration::from_millis(500);

/// Returns once the relay captures connection attempts, or cannot.
pub(super) async fn start(guard: &GuardLink, vip: &VipSpec) {
    let Some(run_dir) = guard.run_dir() else { return };
    let address = vip.address.to_string();
    let program = OneShot {
        guard,
        run_dir,
        subcommand: relay::SUBCOMMAND,
        kind: "relay",
        subject: &address,
        among_mounts: None,
        limit: START_LIMIT,
    };
    let outcome = tokio::time::timeout(START_LIMIT, program.run::<Response>(&Request::from(vip))).await;
    if !matches!(outcome, Ok(Ok(Ok(Ok(()))))) {
        tracing::debug!(address, "connection attempts are not relayed during the move: {outcome:?}");
    }
}
