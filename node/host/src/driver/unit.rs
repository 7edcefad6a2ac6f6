//! The `unit` driver: a Muster process runs the unit's commands inside the task.

use std::path::Path;

use muster_core::spec::UnitSpec;
use muster_guard::protocol as guard;

use super::StartOrder;
use super::under_guard::environment;
use muster_runners::reload_socket;
use muster_runners::unit::WITHOUT_SANDBOX;

/// The task spec for the guard; `muster` is this host's program.
pub(super) fn work(unit: &UnitSpec, order: &StartOrder, muster: &Path) -> guard::TaskSpec {
    let opt_out = (!unit.sandbox).then(|| (WITHOUT_SANDBOX.to_owned(), guard::EnvText::from("1")));
    guard::TaskSpec {
        argv: vec![muster.display().to_string(), "run-unit".to_owned(), unit.name().to_owned()],
        env: environment(order, std::iter::once(reload_socket::variable(order)).chain(opt_out)),
        // The runner stops the other processes as the unit specifies.
        kill_mode: guard::KillMode::Main,
        ..guard::TaskSpec::default()
    }
}
