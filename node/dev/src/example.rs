//! `muster dev --example postgres`: a replicated PostgreSQL database that fails over while a client writes. The other
//! examples are in [`shop`] and [`web`].

mod installation;
mod service;
pub(super) mod shop;
mod site;
pub(super) mod web;
mod writer;

use std::io::{IsTerminal, Write};
use std::time::Duration;

pub(super) use installation::Installation;
use muster_base::clock;
use service::{Database, SERVICE};
use writer::Writer;

use super::client::Client;
use super::cluster::DevCluster;
use super::{Dev, DevError, Example, paths, print_line};

/// A failover needs a majority of the nodes to survive.
const MIN_NODES: u16 = 3;
/// The limit of each step. `initdb` and the copies are slow on a busy disk.
const STEP_TIMEOUT: Duration = Duration::from_secs(90);
/// How long the client is shown writing before and after the failover.
const WRITE_TIME: Duration = Duration::from_secs(2);
/// The time between two progress lines on a terminal, where each replaces the last, and elsewhere.
const PROGRESS_INTERVALS: (Duration, Duration) = (Duration::from_millis(50), Duration::from_secs(1));
/// The time between two checks of a condition.
const POLL_INTERVAL: Duration = Duration::from_millis(20);

/// Checks the arguments and the prerequisites of the example, if there is one, and returns the PostgreSQL to use.
pub(super) fn check(args: &Dev) -> Result<Option<Installation>, DevError> {
    let problem = match args.example {
        None => return Ok(None),
        Some(Example::Postgres | Example::Web) if args.nodes < MIN_NODES => {
            format!("a failover needs {MIN_NODES} nodes: raise --nodes")
        }
        Some(Example::Postgres | Example::Web) if args.rounds.is_some() => {
            "--rounds applies only to the example 'shop': remove it".to_owned()
        }
        Some(Example::Web) => return Ok(None),
        Some(Example::Postgres) => return Installation::find().map(Some),
        Some(Example::Shop) if !args.netns => {
            "the shop needs a network for its virtual IP: run 'sudo muster dev --netns --example shop'"
                .to_owned()
        }
        Some(Example::Shop) if usize::from(args.nodes) != shop::ZONES.len() => {
            format!("the shop has {} nodes: remove --nodes", shop::ZONES.len())
        }
        Some(Example::Shop) => return shop::check_packages().map(Some),
    };
    Err(DevError::Example(problem))
}

/// Runs the demonstration, and returns the lines that tell the user how to continue with the database.
pub(super) async fn play(
    cluster: &mut DevCluster,
    client: &Client,
    installation: &Installation,
) -> Result<Vec<String>, DevError> {
    print_line(&format!(
        "\ncreating the service {SERVICE} with the PostgreSQL in {} ...",
        installation.bin.display()
    ));
    let database = Database::create(cluster, client, installation).await?;
    let old = until_in_sync(client).await?;
    print_line(&format!("  {old} is the primary; a commit waits for one of the two standbys"));

    print_line("starting a client that inserts one row after another through the published port ...");
    let writer = Writer::start(database.servers.clone()).await?;
    show(&writer, tokio::time::sleep(WRITE_TIME)).await;
    let old = show(&writer, writer.next_row(|_| true)).await?;

    print_line(&format!("killing the agent, the guard and the primary on {old} ..."));
    let crashed = clock::monotonic();
    cluster.node_mut(&old)?.crash()?;
    let new = show(&writer, writer.next_row(|node| node != old)).await?;
    let outage = writer.longest_gap_since(crashed);
    print_line(&format!("  {new} is the new primary; writes resumed after {} ms", outage.as_millis()));
    show(&writer, tokio::time::sleep(WRITE_TIME)).await;

    print_line(&format!("starting {old} again ..."));
    let restarted = clock::monotonic();
    cluster.start_again(&old)?;
    show(&writer, until_in_sync(client)).await?;
    print_line(&format!(
        "  {old} has rejoined as a standby after {} ms",
        (clock::monotonic() - restarted).as_millis()
    ));

    let (acknowledged, lost) = writer.finish().await?;
    cluster.check()?;
    print_line(&format!("\n  write outage: {} ms", outage.as_millis()));
    print_line(&format!("  {acknowledged} rows acknowledged, {lost} acknowledged rows lost"));
    if lost > 0 {
        return Err(DevError::Broken(format!("the failover of {SERVICE} lost {lost} acknowledged rows")));
    }
    print_line(&format!("\nconnection string for the published port:\n  {}", database.connection_string));
    Ok(suggestions(cluster, installation, &database))
}

fn suggestions(cluster: &DevCluster, installation: &Installation, database: &Database) -> Vec<String> {
    let ctl = paths::musterctl(cluster.exe());
    let enter = cluster.network().map(|network| format!("ip netns exec {} ", network.middle()));
    let psql = installation.bin.join("psql");
    vec![
        format!("{ctl} service show {SERVICE}"),
        format!("{}{} \"{}\"", enter.unwrap_or_default(), psql.display(), database.connection_string),
        format!("{ctl} service switchover {SERVICE}"),
        format!("cat {}      # the service file", paths::postgres_example(cluster.dir()).display()),
    ]
}

/// Waits until the service has a primary and two standbys in sync, and returns the primary's node.
async fn until_in_sync(client: &Client) -> Result<String, DevError> {
    let deadline = clock::monotonic() + STEP_TIMEOUT;
    loop {
        let state = client.status().await.map_err(|error| error.to_string());
        let blocker = match state.and_then(|status| service::primary_if_in_sync(&status)) {
            Ok(primary) => return Ok(primary),
            Err(blocker) => blocker,
        };
        if clock::monotonic() > deadline {
            let awaited = format!("a primary and two standbys of {SERVICE} ({blocker})");
            return Err(DevError::TimedOut { awaited, waited_s: STEP_TIMEOUT.as_secs() });
        }
        tokio::time::sleep(5 * POLL_INTERVAL).await;
    }
}

/// Shows the client's progress until `work` has finished.
async fn show<T>(writer: &Writer, work: impl Future<Output = T>) -> T {
    show_progress(PROGRESS_INTERVALS, || writer.progress(), work).await
}

/// Shows a progress line until `work` has finished.
async fn show_progress<T>(
    intervals: (Duration, Duration),
    progress: impl Fn() -> String,
    work: impl Future<Output = T>,
) -> T {
    let is_terminal = std::io::stdout().is_terminal();
    let interval = if is_terminal { intervals.0 } else { intervals.1 };
    let mut work = std::pin::pin!(work);
    let result = loop {
        match tokio::time::timeout(interval, &mut work).await {
            Ok(result) => break result,
            Err(_) if is_terminal => replace_line(&progress()),
            Err(_) => print_line(&progress()),
        }
    };
    if is_terminal {
        replace_line("");
    }
    result
}

fn replace_line(text: &str) {
    let mut stdout = std::io::stdout();
    // Line wrapping is off meanwhile, because only one row can be replaced. The demonstration continues without a terminal.
    write!(stdout, "\r\x1b[K\x1b[?7l{text}\x1b[?7h").and_then(|()| stdout.flush()).ok();
}
