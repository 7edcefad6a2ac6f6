//! The `unit` driver: a Muster process runs the unit's commands inside the task.

use std::path::Path;

use muster_core::spec::UnitSpec;
use muster_guard::protocol as guard;

use super::StartOrder;
use super::under_guard::environment;
use muster_runners::reload_socket;

/// What the guard is told to run; `muster`: this host's program.
pub(super) fn work(unit: &UnitSpec, order: &StartOrder, muster: &Path) -> guard::TaskSpec {
    guard::TaskSpec {
        argv: vec![muster.display().to_string(), "run-unit".to_owned(), unit.name().to_owned()],
        env: environment(order, std::iter::once(reload_socket::variable(order))),
        // It stops the others as the unit wants it.
        kill_mode: guard::KillMode::Main,
        ..guard::TaskSpec::default()
    }
}
