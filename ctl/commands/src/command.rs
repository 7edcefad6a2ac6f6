//! The implementation of the subcommands, one function each.

use std::cell::Cell;
use std::collections::BTreeSet;
use std::future::ready;
use std::rc::Rc;

use futures::future::LocalBoxFuture;
use muster_tls::ReloadableCredentials;

use crate::cli::node::NodeVerb;
use crate::cli::{Cli, Verb};
use crate::client::{Client, WriteState};
use crate::context::{self, Environment};
use crate::exit::Exit;
use crate::failure::Failure;
use crate::output::Printer;
use crate::run::{OwnCertificate, Run, TIMEOUT, find_node, find_service};

mod apply;
mod audit;
mod backup;
mod calls;
mod cert;
mod check;
mod cluster;
mod completion;
mod contexts;
pub mod converted;
mod drain;
mod drill;
pub mod events;
mod exec;
mod fence;
pub mod history;
mod hook;
pub mod job;
pub mod logs;
mod node;
mod pause;
mod placement;
mod raft;
mod recover;
mod recoveries;
mod rollout;
mod route;
mod secret;
mod service;
mod snapshot;
mod status;
mod template;
mod token;
mod top;
mod user;
mod volume;
mod voting;
mod wait;

/// A running subcommand. The body of an `async fn` is compiled in every crate that awaits it; a boxed future is compiled
/// only here.
pub type Running<'a> = LocalBoxFuture<'a, Result<Exit, Failure>>;

/// Runs a subcommand that needs no cluster. Returns `None` for any other subcommand.
#[must_use]
pub fn without_cluster(cli: &Cli, out: Printer) -> Option<Result<Exit, Failure>> {
    if let Verb::Completion { shell } = cli.verb {
        return Some(completion::print(shell, out));
    }
    if let Verb::Context { verb } = &cli.verb {
        return Some(contexts::run(verb, out));
    }
    service::without_cluster(&cli.verb, out).or_else(|| snapshot::without_cluster(cli, out))
}

/// Creates a client for the context that the flags and the environment select.
///
/// # Errors
/// If the context cannot be read, or lacks the certificate that its agents require.
pub async fn connect(
    global: crate::cli::Global,
    out: Printer,
    writes: Rc<Cell<WriteState>>,
) -> Result<Run, Failure> {
    let target = context::target(&global.endpoint, global.context.as_deref(), &Environment::read())?;
    if let Some(endpoint) = target.lacks_credentials() {
        let unreachable = context::check_reachable(&target.endpoints).await;
        return Err(unreachable.unwrap_or_else(|| Failure::NoCertificate { endpoint: endpoint.to_string() }));
    }
    let own = target
        .credentials
        .as_ref()
        .map(|own| OwnCertificate { file: target.file, identity: own.identity().clone() });
    let live = target.credentials.map(ReloadableCredentials::new).transpose();
    let live =
        live.map_err(|error| Failure::Usage(format!("cannot use the context's certificate: {error}")))?;
    let client = Client::new(target.endpoints, live, global.timeout.unwrap_or(TIMEOUT), writes);
    let stale = global.stale;
    let timeout = global.timeout;
    let yes = global.yes;
    let run = Run { client, out, own, stale, timeout, yes };
    run.note_expiry();
    Ok(run)
}

/// Runs a subcommand that needs a cluster.
pub fn with_cluster(run: &mut Run, verb: Verb) -> Running<'_> {
    Box::pin(async move {
        run.client.set_conditions(verb.conditions());
        let result = run_verb(run, verb).await;
        result.map_err(|failure| run.client.with_outcome(failure))
    })
}

fn run_verb(run: &mut Run, verb: Verb) -> Running<'_> {
    match verb {
        Verb::Status { check } => Box::pin(status::status(run, check)),
        Verb::Cluster { verb } => Box::pin(cluster::cluster(run, verb)),
        Verb::Node { verb } => Box::pin(node::node(run, verb)),
        Verb::Drain(args) => Box::pin(drain::drain(run, args)),
        Verb::Undrain(args) => Box::pin(async move { drain::undrain(run, &args.args.nodes).await }),
        Verb::Cordon(args) => Box::pin(node::node(run, NodeVerb::Cordon(args))),
        Verb::Uncordon(args) => Box::pin(node::node(run, NodeVerb::Uncordon(args))),
        Verb::Switchover(args) => Box::pin(async move { service::promotion::switchover(run, &args).await }),
        Verb::Service { verb } => Box::pin(service::service(run, verb)),
        Verb::Job { verb } => Box::pin(job::job(run, verb)),
        Verb::Volume { verb } => Box::pin(volume::volume(run, verb)),
        Verb::Route { verb } => Box::pin(route::route(run, verb)),
        Verb::Move(args) => Box::pin(placement::move_to(run, args)),
        Verb::Failover(args) => Box::pin(placement::failover(run, args)),
        Verb::Simulate(args) => Box::pin(placement::simulate(run, args)),
        Verb::Rebalance { dry_run, detach } => Box::pin(placement::rebalance(run, dry_run, detach)),
        Verb::Top(args) => Box::pin(top::top(run, args)),
        Verb::Events(args) => Box::pin(events::events(run, args)),
        Verb::Audit(args) => Box::pin(audit::audit(run, args)),
        Verb::Wait(args) => Box::pin(async move { wait::wait(run, &args).await }),
        Verb::Secret { verb } => Box::pin(secret::secret(run, verb)),
        Verb::Token { verb } => Box::pin(token::token(run, verb)),
        Verb::Cert { verb } => Box::pin(cert::cert(run, verb)),
        Verb::User { verb } => Box::pin(user::user(run, verb)),
        Verb::Raft { verb } => Box::pin(raft::raft(run, verb)),
        Verb::Drill(args) => Box::pin(drill::drill(run, args)),
        Verb::Recoveries(args) => Box::pin(recoveries::recoveries(run, args)),
        Verb::Backup { verb } => Box::pin(backup::backup(run, verb)),
        Verb::Snapshot { verb } => Box::pin(snapshot::snapshot(run, verb)),
        Verb::Recover { verb } => Box::pin(recover::recover(run, verb)),
        Verb::Fence { verb } => Box::pin(fence::fence(run, verb)),
        Verb::Hook { verb } => Box::pin(hook::hook(run, verb)),
        Verb::Check => Box::pin(check::check(run)),
        Verb::Completion { .. }
        | Verb::Context { .. }
        | Verb::Image { .. }
        | Verb::Man { .. }
        | Verb::Relay { .. }
        | Verb::Setup(_)
        | Verb::Ui(_)
        | Verb::Version => Box::pin(ready(Err(only_in_program()))),
    }
}

/// The error for a subcommand that the `musterctl` program dispatches itself.
fn only_in_program() -> Failure {
    Failure::Usage("this subcommand is available only in the musterctl program".to_owned())
}

/// Removes duplicate names, keeping their order.
fn each_once(names: &[String]) -> Vec<String> {
    let mut seen = BTreeSet::new();
    names.iter().filter(|name| seen.insert(name.as_str())).cloned().collect()
}

/// Splits `NAME [NAME…] LAST` into the names and the last argument, which `last_argument` describes in the error.
fn names_and_last<'a>(typed: &'a [String], last_argument: &str) -> Result<(&'a [String], &'a str), Failure> {
    match typed.split_last() {
        Some((last, names @ [_, ..])) => Ok((names, last)),
        _ => Err(Failure::Usage(format!("specify at least one name, followed by {last_argument}"))),
    }
}

/// Joins names for use in a sentence.
fn listed(names: &[String]) -> String {
    match names {
        [] => String::new(),
        [only] => only.clone(),
        [first @ .., last] => format!("{} and {last}", first.join(", ")),
    }
}

/// A change to a label or annotation: its key, and its value unless it is removed.
type Assignment = (String, Option<String>);

/// Splits `NAME [NAME…] KEY=VALUE|KEY-…` into the names and the assignments.
fn assignments(first: &str, rest: &[String]) -> Result<(Vec<String>, Vec<Assignment>), Failure> {
    let more = rest.iter().take_while(|text| !text.contains('=') && !text.ends_with('-')).count();
    let (names, changes) = rest.split_at(more);
    if changes.is_empty() {
        return Err(Failure::Usage("no changes specified: add KEY=VALUE or KEY-".to_owned()));
    }
    let changes = changes.iter().map(|text| assignment(text)).collect::<Result<_, _>>()?;
    let names: Vec<String> = std::iter::once(first.to_owned()).chain(names.iter().cloned()).collect();
    Ok((each_once(&names), changes))
}

/// `KEY=VALUE` sets, `KEY-` removes.
fn assignment(text: &str) -> Result<(String, Option<String>), Failure> {
    let wrong = || Failure::Usage(format!("'{text}' is neither KEY=VALUE nor KEY-"));
    match text.split_once('=') {
        Some((key, value)) if !key.is_empty() => Ok((key.to_owned(), Some(value.to_owned()))),
        Some(_) => Err(wrong()),
        None => match text.strip_suffix('-') {
            Some(key) if !key.is_empty() => Ok((key.to_owned(), None)),
            _ => Err(wrong()),
        },
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn assignments_set_and_remove() {
        assert_eq!(assignment("a=b=c").unwrap(), ("a".to_owned(), Some("b=c".to_owned())));
        assert_eq!(assignment("a=").unwrap(), ("a".to_owned(), Some(String::new())));
        assert_eq!(assignment("a-b-").unwrap(), ("a-b".to_owned(), None));
        for wrong in ["a", "=b", "-", ""] {
            assert!(matches!(assignment(wrong), Err(Failure::Usage(_))), "{wrong}");
        }
    }

    #[test]
    fn several_names_may_precede_the_assignments() {
        let typed = |rest: &[&str]| {
            let rest: Vec<String> = rest.iter().map(|text| (*text).to_owned()).collect();
            assignments("n1", &rest).map(|(names, changes)| (names.join(" "), changes.len()))
        };
        assert_eq!(typed(&["n2", "n1", "zone=a", "disk-"]).unwrap(), ("n1 n2".to_owned(), 2));
        assert_eq!(typed(&["zone=a"]).unwrap(), ("n1".to_owned(), 1));
        for wrong in [&["n2"][..], &["zone=a", "n2"]] {
            assert!(matches!(typed(wrong), Err(Failure::Usage(_))), "{wrong:?}");
        }
    }
}
