//! Dynamic shell completion: fetches the names of existing objects from the nearest agent.

use std::cell::Cell;
use std::rc::Rc;
use std::time::Duration;

use clap::CommandFactory;
use clap_complete::engine::CompletionCandidate;
use clap_complete::env::CompleteEnv;
use muster_proto::v1 as pb;
use muster_tls::ReloadableCredentials;

use crate::cli::Cli;
use crate::client::{Client, WriteState};
use crate::context::{self, Endpoint, Environment};
use crate::local;

/// Holds the name of the shell when a shell requests completions.
pub const VARIABLE: &str = "MUSTERCTL_COMPLETE";
/// The timeout for a completion.
const PATIENCE: Duration = Duration::from_millis(700);
/// The timeout over SSH. It allows for two dead hosts and a slow login, which the next completion reuses.
const SSH_PATIENCE: Duration = Duration::from_secs(6);

/// If a shell requests completions, prints them and exits. Otherwise returns.
pub fn complete_if_requested() {
    CompleteEnv::with_factory(Cli::command).var(VARIABLE).complete();
}

/// Services.
pub fn services() -> Vec<CompletionCandidate> {
    names(|status| status.services.iter().map(|service| service.name.clone()).collect())
}

/// Jobs.
pub fn jobs() -> Vec<CompletionCandidate> {
    names(|status| status.services.iter().filter(|it| it.job.is_some()).map(|it| it.name.clone()).collect())
}

/// Services and their instances.
pub fn instances() -> Vec<CompletionCandidate> {
    names(|status| {
        let all = status.services.iter();
        let ids = all.clone().flat_map(|service| &service.instances).map(|instance| instance.id.clone());
        all.map(|service| service.name.clone()).chain(ids).collect()
    })
}

/// Volumes, and the services that have some.
pub fn volumes() -> Vec<CompletionCandidate> {
    names(volume_names)
}

pub(crate) fn volume_names(status: &pb::ClusterStatus) -> Vec<String> {
    let sets = status.volume_sets.iter();
    let volumes =
        sets.clone().flat_map(|set| set.volumes.iter().map(|it| format!("{}/{}", set.service, it.name)));
    sets.map(|set| set.service.clone()).chain(volumes).collect()
}

/// The hosts of routes.
pub fn hosts() -> Vec<CompletionCandidate> {
    names(|status| {
        let ports = status.services.iter().flat_map(|service| &service.ports);
        ports.filter_map(|port| port.route.as_ref()).flat_map(|route| route.hosts.clone()).collect()
    })
}

/// Nodes.
pub fn nodes() -> Vec<CompletionCandidate> {
    names(|status| status.nodes.iter().map(|node| node.name.clone()).collect())
}

/// The arguments that `wait` accepts.
pub fn awaited() -> Vec<CompletionCandidate> {
    names(|status| {
        let services = status.services.iter().map(|service| format!("service/{}", service.name));
        let nodes = status.nodes.iter().map(|node| format!("node/{}", node.name));
        services.chain(nodes).chain(["cluster".to_owned()]).collect()
    })
}

fn names(of: impl Fn(&pb::ClusterStatus) -> Vec<String>) -> Vec<CompletionCandidate> {
    let names = status().map(|status| of(&status)).unwrap_or_default();
    names.into_iter().map(CompletionCandidate::new).collect()
}

/// Returns `None` on any failure, because completion must not print errors.
fn status() -> Option<pb::ClusterStatus> {
    // The command line being completed follows the first `--`.
    let typed: Vec<String> = local::arguments().into_iter().skip_while(|word| word != "--").collect();
    let endpoints: Vec<Endpoint> =
        values(&typed, "--endpoint").iter().filter_map(|text| Endpoint::parse(text).ok()).collect();
    let context = values(&typed, "--context").pop();
    let target = context::target(&endpoints, context.as_deref(), &Environment::read()).ok()?;
    if target.lacks_credentials().is_some() {
        return None;
    }
    let live = target.credentials.map(ReloadableCredentials::new).transpose().ok()?;
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().ok()?;
    runtime.block_on(async {
        let writes = Rc::new(Cell::new(WriteState::None));
        let mut client = Client::new(target.endpoints, live, PATIENCE, writes);
        if client.uses_ssh() {
            client.set_limit(SSH_PATIENCE);
        }
        client.get_status(true).await.ok()
    })
}

/// The values of an option, given as the next word or after `=`.
fn values(typed: &[String], option: &str) -> Vec<String> {
    let behind = typed.iter().zip(typed.iter().skip(1)).filter(|(word, _)| *word == option);
    let behind = behind.map(|(_, value)| value.clone());
    let after = typed.iter().filter_map(|word| word.strip_prefix(option)?.strip_prefix('='));
    behind.chain(after.map(str::to_owned)).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn completion_honours_options_on_the_command_line() {
        let typed = ["--", "musterctl", "--endpoint", "a", "--endpoint=b", "status", "--context"];
        let typed = typed.map(str::to_owned);
        assert_eq!(values(&typed, "--endpoint"), ["a", "b"]);
        assert_eq!(values(&typed, "--context"), Vec::<String>::new());
    }
}
