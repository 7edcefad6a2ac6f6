//! `muster dev`: runs a cluster of real agents, each with its own guard and storage, on loopback or in network
//! namespaces.

#![forbid(unsafe_code)]

mod args;
mod cable;
mod client;
mod cluster;
mod dashboard;
mod demo_server;
pub mod demo_service;
mod earlier;
mod enforcement;
mod example;
mod netns;
mod node;
mod paths;
mod ports;
mod private_root;
mod registry;
mod tour;

use std::path::{Path, PathBuf};
use std::time::Duration;

pub use args::{Cable, Dev, DevCommand, Example};
use client::Client;
use cluster::DevCluster;
use dashboard::Dashboard;
use example::Installation;
use futures::future::{BoxFuture, LocalBoxFuture};
use muster_config::Config;
use muster_view::state::{HasState, NodeState};
use node::DevNode;

/// How long the cluster may take to form.
const FORM_TIMEOUT: Duration = Duration::from_secs(30);

/// The user whose context is written.
const DEV_USER: &str = "dev";

/// Creates the data directories of the nodes, as `muster init` and `muster join` do. The binary implements it.
pub trait Enrollment: Sync {
    /// Creates a cluster on the node and returns its join token.
    ///
    /// # Errors
    /// The message that `muster init` would print.
    fn init(&self, config: &Config, cluster: &str) -> Result<String, String>;

    /// Joins the node to the cluster of these agents. An error is the message that `muster join` would print.
    fn join<'a>(
        &self,
        config: &'a Config,
        token: &'a str,
        agents: &'a [String],
    ) -> BoxFuture<'a, Result<(), String>>;
}

/// Why a development cluster failed.
#[derive(Debug, thiserror::Error)]
pub enum DevError {
    /// An operation on a file or process failed.
    #[error("{operation}: {source}")]
    Io {
        /// The operation.
        operation: String,
        source: std::io::Error,
    },
    /// An agent exited unexpectedly.
    #[error("agent {node} exited ({status}); last lines of its log {}:\n{tail}", log.display())]
    AgentEnded {
        node: String,
        /// Its exit status.
        status: String,
        /// Its log.
        log: PathBuf,
        /// The last lines of the log.
        tail: String,
    },
    /// A wait timed out.
    #[error("timed out after {waited_s} s waiting for {awaited}")]
    TimedOut {
        /// The awaited condition.
        awaited: String,
        waited_s: u64,
    },
    /// The API returned an error.
    #[error("{operation}: {message}")]
    Refused {
        /// The request.
        operation: &'static str,
        message: String,
    },
    /// The operation requires root.
    #[error("{operation} requires root: use sudo")]
    NeedsRoot {
        /// The operation.
        operation: &'static str,
    },
    /// iproute2 is not installed.
    #[error(
        "creating network namespaces requires the command 'ip', which was not found: install the package iproute2"
    )]
    NoIpTool,
    /// `ip` failed.
    #[error("'ip {line}' failed: {detail}")]
    Ip {
        /// Its arguments.
        line: String,
        /// Its error output.
        detail: String,
    },
    /// No matching development cluster is running.
    #[error("no development cluster started by root is running {}: start one with 'muster dev --netns'", place(.dir.as_deref()))]
    NoCluster {
        /// The directory that was named.
        dir: Option<PathBuf>,
    },
    /// The cluster runs on loopback, so its nodes cannot be disconnected.
    #[error(
        "the development cluster in {} runs on loopback, so its nodes cannot be disconnected: stop it \
         and start it with 'muster dev --netns'",
        dir.display()
    )]
    NotNamespaces { dir: PathBuf },
    /// No node of that name.
    #[error("there is no node {name} in the development cluster; its nodes are {nodes}")]
    NoNode {
        name: String,
        /// The names of all nodes.
        nodes: String,
    },
    /// Another development cluster uses the directory.
    #[error("another 'muster dev' is running in {}", dir.display())]
    InUse { dir: PathBuf },
    /// The directory has a user's file with the same name as one of the cluster's.
    #[error("{} exists, and 'muster dev' would overwrite or delete it: use another --dir", path.display())]
    WouldDelete { path: PathBuf },
    /// The directory must be unused, because the tour takes its measurements from the files in it.
    #[error("{} contains the cluster of an earlier run: a tour or an example needs its own directory", dir.display())]
    NotEmpty { dir: PathBuf },
    /// The cluster was created with the other network mode, so its nodes would not have their recorded addresses.
    #[error(
        "the cluster in {} was created {}: start it the same way, or use another directory",
        dir.display(),
        if *in_namespaces { "with --netns" } else { "without --netns" }
    )]
    OtherNetwork {
        dir: PathBuf,
        /// Whether it was created with `--netns`.
        in_namespaces: bool,
    },
    /// A prerequisite of the example is missing.
    #[error("cannot run the example: {0}")]
    Example(String),
    /// A guarantee was violated, or another step failed.
    #[error("{0}")]
    Broken(String),
}

impl DevError {
    pub(crate) fn io(operation: impl Into<String>) -> impl FnOnce(std::io::Error) -> Self {
        let operation = operation.into();
        move |source| Self::Io { operation, source }
    }

    /// The stable exit status.
    pub fn exit_status(&self) -> u8 {
        match self {
            Self::NeedsRoot { .. } => 77,
            Self::NoCluster { .. } | Self::NoNode { .. } => 105,
            Self::NotNamespaces { .. }
            | Self::InUse { .. }
            | Self::NotEmpty { .. }
            | Self::WouldDelete { .. }
            | Self::Example(_)
            | Self::OtherNetwork { .. } => 107,
            Self::TimedOut { .. } => 124,
            _ => 1,
        }
    }
}

fn place(dir: Option<&Path>) -> String {
    dir.map_or_else(|| "here".to_owned(), |dir| format!("in {}", dir.display()))
}

/// Runs the cluster until Ctrl-C or the end of the tour, or disconnects or reconnects a node of the running cluster.
///
/// # Errors
/// If the cluster does not form, the tour finds a guarantee violated, or the cluster or node does not exist.
#[must_use]
pub fn run<'a>(
    args: &'a Dev,
    enrollment: &'static dyn Enrollment,
) -> LocalBoxFuture<'a, Result<(), DevError>> {
    Box::pin(dispatch(args, enrollment))
}

async fn dispatch(args: &Dev, enrollment: &'static dyn Enrollment) -> Result<(), DevError> {
    match &args.act {
        Some(DevCommand::Cut(cable)) => return cable::run(cable, true),
        Some(DevCommand::Heal(cable)) => return cable::run(cable, false),
        Some(DevCommand::Serve { addresses }) => return demo_server::run(addresses).await,
        None => {}
    }
    let postgres = example::check(args)?;
    let mut interrupted = signals().map_err(DevError::io("signals"))?;
    let mut cluster = DevCluster::create(args, enrollment)?;
    let outcome = tokio::select! {
        result = play(&mut cluster, args, postgres.as_ref()) => result,
        _ = interrupted.recv() => Ok(()),
    };
    if cluster.is_shop() {
        print_line("\nstopping the shop ...");
    }
    let stopped = cluster.stop().await;
    if args.keep || cluster.is_earlier() || (outcome.is_err() && !args.tour) {
        print_line(&format!("the files are kept in {}", cluster.dir().display()));
    } else if let Err(error) = cluster.remove_files() {
        print_line(&error.to_string());
    }
    outcome.and(stopped)
}

fn signals() -> std::io::Result<tokio::sync::mpsc::Receiver<()>> {
    use tokio::signal::unix::{SignalKind, signal};
    let (sender, receiver) = tokio::sync::mpsc::channel(1);
    for kind in [SignalKind::interrupt(), SignalKind::terminate(), SignalKind::hangup()] {
        let mut stream = signal(kind)?;
        let sender = sender.clone();
        tokio::spawn(async move {
            stream.recv().await;
            // The first signal is enough; later ones have no receiver.
            let _sent = sender.send(()).await;
        });
    }
    Ok(receiver)
}

async fn play(cluster: &mut DevCluster, args: &Dev, postgres: Option<&Installation>) -> Result<(), DevError> {
    let dir = cluster.dir().display().to_string();
    if cluster.is_earlier() {
        print_line(&format!("resuming the cluster of an earlier run in {dir}"));
    } else {
        print_line(&format!("starting {} agents under {dir}", args.nodes));
    }
    let client = form(cluster, postgres).await?;
    let suggestions = match postgres {
        Some(installation) if cluster.is_shop() => {
            example::shop::play(cluster, &client, installation, args.rounds.unwrap_or(1)).await?
        }
        Some(installation) => example::play(cluster, &client, installation).await?,
        None if args.example == Some(Example::Web) => example::web::play(cluster, &client).await?,
        None if args.tour => return tour::play(cluster, &client).await,
        None => {
            let ctl = paths::musterctl(cluster.exe());
            let file = cluster.write_example()?;
            vec![format!("{ctl} service apply -f {}", file.display())]
        }
    };
    if args.tour {
        return Ok(());
    }
    let context = match cluster.network() {
        None => client.create_user(DEV_USER).await?,
        Some(_) => through_sockets(&cluster.sockets()),
    };
    let dashboard = Dashboard::start(cluster).await?;
    invite(cluster, &context, &suggestions)?;
    dashboard.print_link()?;
    print_line("\nPress Ctrl-C to stop the cluster.");
    dashboard.run(cluster).await
}

async fn form(cluster: &mut DevCluster, postgres: Option<&Installation>) -> Result<Client, DevError> {
    let started = muster_base::clock::monotonic();
    cluster.prepare()?;
    if let Some(installation) = postgres
        && cluster.is_shop()
    {
        example::shop::create_directories(cluster, installation)?;
    }
    let is_closed = postgres.is_some_and(|installation| installation.closed_parent(cluster.exe()).is_some());
    if is_closed || (cluster.has_private_roots() && private_root::hiding(cluster.exe()).is_some()) {
        cluster.use_copy_of_program()?;
    }

    let client = Client::new(cluster.sockets());
    if cluster.is_earlier() {
        // A single agent has no majority.
        cluster.start_members()?;
        until(cluster, &client, "the agents to elect a leader", |s| !s.leader.is_empty()).await?;
        if cluster.lacks_members() {
            cluster.invite(client.create_token().await?);
        }
    } else {
        cluster.start_first()?;
        until(cluster, &client, "the first agent to become the leader", |s| !s.leader.is_empty()).await?;
        client.until_there_is_a_token(FORM_TIMEOUT).await?;
    }

    cluster.start_others().await?;
    let nodes = cluster.size();
    let voters = if nodes >= 3 { 3 } else { 1 };
    let status = until(cluster, &client, "all agents to join", |s| {
        let alive = s.nodes.iter().filter(|n| n.state() == NodeState::Alive).count();
        alive == nodes && s.voters == voters && s.voters_alive == voters
    })
    .await?;

    let took_ms = (muster_base::clock::monotonic() - started).as_millis();
    print_line(&format!("{nodes} agents, {voters} of them voters, are up after {took_ms} ms"));
    cluster.enforcement = enforcement::of_cluster(&status);
    print_line(enforcement::describe(cluster.enforcement));
    Ok(client)
}

/// Polls the status until `is_so`. Fails at once if an agent exits.
async fn until(
    cluster: &mut DevCluster,
    client: &Client,
    awaited: &str,
    is_so: impl Fn(&muster_proto::v1::ClusterStatus) -> bool,
) -> Result<muster_proto::v1::ClusterStatus, DevError> {
    tokio::select! {
        reached = client.until(FORM_TIMEOUT, awaited, is_so) => reached,
        ended = cluster.wait_for_agent_exit() => Err(ended),
    }
}

/// A context that lists sockets instead of addresses: the host has no route into the namespaces, but they all share its files. If
/// one agent is partitioned, the others remain usable.
fn through_sockets(sockets: &[PathBuf]) -> String {
    let endpoints: Vec<String> = sockets.iter().map(|socket| format!("unix:{}", socket.display())).collect();
    format!("endpoints = {endpoints:?}\n")
}

fn invite(cluster: &DevCluster, context: &str, suggestions: &[String]) -> Result<(), DevError> {
    let context = cluster.write_context(context)?;
    let ctl = paths::musterctl(cluster.exe());
    print_line(&format!(
        "\nconnect to it:\n  {ctl} --context {} status\n\nmetrics and health:  {}",
        context.display(),
        metrics(&cluster.nodes()[0])
    ));
    print_line(&format!("{}\ntry next:", discovery(&cluster.nodes()[0])));
    print_line(&format!("  export MUSTER_CONTEXT={}", context.display()));
    for line in suggestions {
        print_line(&format!("  {line}"));
    }
    print_line(&format!("  {ctl} status"));
    print_line(&format!("  {ctl} events --follow      # in a second terminal"));
    if cluster.network().is_some() {
        let dev = format!("{} dev", cluster.exe().display());
        let dir = cluster.dir().display();
        print_line(&format!("  {dev} cut n1 --dir {dir}      # disconnect n1 from the network"));
        print_line(&format!("  {dev} heal n1 --dir {dir}"));
    }
    print_line(&format!("  {ctl} drain n1"));
    for node in cluster.nodes() {
        print_line(&format!(
            "  kill -9 {}      # the agent and the guard of {}",
            node.pids().join(" "),
            node.name()
        ));
    }
    if let Some(network) = cluster.network() {
        let middle = network.middle();
        print_line(&format!("  ip netns exec {middle} bash      # a shell on the cluster's client network"));
    }
    print_line("");
    Ok(())
}

fn metrics(node: &DevNode) -> String {
    let address = node.http_address();
    match node.namespace() {
        None => format!("http://{address}/"),
        Some(namespace) => format!("ip netns exec {namespace} curl -s http://{address}/metrics"),
    }
}

/// Describes where a node answers DNS queries and accepts connections for published ports and routes.
fn discovery(node: &DevNode) -> String {
    // A cluster of an older release has neither setting.
    let Some(dns) = node.dns_address() else { return String::new() };
    let enter = node.namespace().map(|namespace| format!("ip netns exec {namespace} ")).unwrap_or_default();
    let ports = node.ingress_addresses().map(|[http, https]| format!("{http} (HTTP) and {https} (HTTPS)"));
    format!(
        "DNS:                 {enter}dig @{ip} -p {} SERVICE.service.muster\n\
         published ports:     {ip}:PORT on {}, and likewise on the other nodes\n\
         routes:              {}, if HAProxy is installed\n",
        dns.port(),
        node.name(),
        ports.unwrap_or_else(|| "ports 80 and 443 of each node".to_owned()),
        ip = dns.ip(),
    )
}

/// Prints a line for the user.
fn print_line(text: &str) {
    use std::io::Write;
    // A closed stdout must not cause processes to be left behind.
    let _written = writeln!(std::io::stdout(), "{text}");
}
