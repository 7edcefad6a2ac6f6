//! The `claim` driver: a Muster process runs the provider's commands inside the task.

use std::path::Path;

use muster_core::spec::ClaimSpec;
use muster_core::spec::driver::claim::HOST_ID;
use muster_guard::protocol as guard;
use muster_runners::socket_name::Socket;

use super::under_guard::environment;
use super::{SecretValues, StartOrder};

/// The guard's task; `muster` is this host's program. The arguments name the variables with secrets, never their values.
pub(super) fn work(
    claim: &ClaimSpec,
    order: &StartOrder,
    secrets: &SecretValues,
    muster: &Path,
) -> guard::TaskSpec {
    let argv = [
        muster.display().to_string(),
        "run-claim".to_owned(),
        claim.provider().to_owned(),
        format!("--call-timeout-ms={}", claim.call_timeout.as_millis()),
        format!("--start-wait-ms={}", claim.start_wait.as_millis()),
        format!("--socket={}", Socket::Claim.for_start(order)),
        format!("--agent-user={}", nix::unistd::geteuid()),
    ];
    let redacted = claim.secrets.keys().map(|variable| format!("--secret={variable}"));
    let texts = claim.env().iter().map(|(variable, text)| (variable.clone(), text.as_str().into()));
    let secret = |(variable, name): (&String, _)| Some((variable.clone(), secrets.get(name)?.clone()));
    let host = claim.hosts.get(&order.node).map(|id| (HOST_ID.to_owned(), id.as_str().into()));
    guard::TaskSpec {
        argv: argv.into_iter().chain(redacted).collect(),
        env: environment(order, texts.chain(claim.secrets.iter().filter_map(secret)).chain(host)),
        ..guard::TaskSpec::default()
    }
}
