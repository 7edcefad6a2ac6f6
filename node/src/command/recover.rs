//! `muster recover`: rebuilds a cluster from a surviving member or a backup, or follows such a cluster (LEASES.md R17, R18).

mod build;
mod error;
mod follow;
mod kit;
mod plan;
mod probe;
mod source;
mod voters;

use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::time::Duration;

use clap::Args;
use muster_config::own::only_address_of_host;
use muster_config::{Config, DEFAULT_PATH, DEFAULT_PORT};
use muster_core::state::restore::MAX_BASE;
use muster_storage::directory::{DataDirectory, DirectoryError};

pub use self::error::RecoverError;
use self::plan::Plan;
use self::source::Source;
use super::systemd::StoppedAgent;
use super::{CommandError, ConfigPath, agent_address, agent_command, join, local, print_line, systemd};
use crate::guard_session;
use crate::node::NodeError;

/// The time limit for killing and cleaning up the exclusive tasks of the old session.
const CLEAN_UP_TIMEOUT: Duration = Duration::from_secs(60);
/// The limit for `--above`. It leaves room for 2^48 log entries below [`MAX_BASE`].
const MAX_ABOVE: u64 = MAX_BASE - (1 << 48);

/// `muster recover`.
#[derive(Debug, Args)]
pub struct Recover {
    /// Configuration.
    #[command(flatten)]
    pub config: ConfigPath,
    /// Restore this backup from 'musterctl snapshot save' [default: use this host's Raft log]
    #[arg(long, value_name = "FILE", requires = "key", group = "backup")]
    pub from: Option<PathBuf>,
    /// File with the private key of the backup
    #[arg(long, value_name = "FILE", requires = "from")]
    pub key: Option<PathBuf>,
    /// Restore the latest state and the services' data with this kit from 'musterctl backup enable'; '-' reads it from stdin
    #[arg(long, value_name = "FILE", group = "backup", conflicts_with = "key")]
    pub kit: Option<PathBuf>,
    /// With --kit: use an earlier state if the latest one in the store is damaged
    #[arg(long, requires = "kit")]
    pub accept_loss: bool,
    /// Only describe the saved cluster, for 'musterctl setup'
    #[arg(long, hide = true, requires = "backup")]
    pub summary: bool,
    /// Confirm that all other hosts of the old cluster are powered off. If one is running, exclusive services can run twice
    #[arg(long, requires = "backup", conflicts_with = "as_copy")]
    pub confirm_all_off: bool,
    /// Create a separate cluster for a rehearsal: with a new cluster ID, no other hosts, and all services stopped
    #[arg(long, requires = "backup")]
    pub as_copy: bool,
    /// Start revisions and fencing tokens above N, and accept this host's clock [default: derive them from the clock]
    #[arg(long, value_name = "N", value_parser = clap::value_parser!(u64).range(..MAX_ABOVE))]
    pub above: Option<u64>,
    /// The cluster's name, as confirmation [default: prompt for it, or read it from stdin]
    #[arg(long, value_name = "NAME")]
    pub confirm: Option<String>,
    /// Retire this host's old membership and join the recovered cluster at these addresses
    #[arg(
        long, value_name = "HOST:PORT", value_parser = agent_address, num_args = 1..,
        conflicts_with_all = ["from", "key", "kit", "summary", "confirm_all_off", "as_copy", "above", "confirm"]
    )]
    pub follow: Vec<String>,
    /// Join token for --follow; note that arguments are visible in 'ps' [default: prompt for it, or read it from stdin]
    #[arg(long, env = "MUSTER_TOKEN", hide_env_values = true)]
    pub token: Option<String>,
    /// IP address at which the other hosts reach this one; it is written to the configuration file [default: the configured
    /// address; without a configuration file, this host's address on the route to the old hosts]
    #[arg(long, value_name = "IP[:PORT]", value_parser = super::listen::parse)]
    pub listen: Option<SocketAddr>,
    /// Run the checks and show the plan, but change nothing
    #[arg(long)]
    pub dry_run: bool,
    /// Stop the agent's systemd unit first; afterwards enable and start the units, and wait until the node is alive
    #[arg(long)]
    pub now: bool,
}

impl Recover {
    fn reads_backup(&self) -> bool {
        self.from.is_some() || self.kit.is_some()
    }
}

/// Runs the command.
///
/// # Errors
/// If the recovery is refused or a step fails. The command can then be repeated.
pub async fn run(args: &Recover) -> Result<(), CommandError> {
    if args.now {
        systemd::check()?;
    }
    if !args.follow.is_empty() {
        return follow::run(args).await;
    }

    // A backup that cannot be read must leave the host untouched.
    let backup = match (&args.kit, &args.from, &args.key) {
        (Some(kit), ..) => Some(kit::fetch(kit, args.accept_loss).await?),
        (None, Some(file), Some(key)) => Some(Source::from_backup(file, key)?),
        _ => None,
    };
    if args.summary
        && let Some(backup) = &backup
    {
        print_line(&kit::summary(backup));
        return Ok(());
    }

    let config = match &backup {
        Some(backup) if needs_config(args) => create_config(args, backup).await?,
        _ => load_config(args)?,
    };
    let _agent = stop_agent(args, &config).await?;
    let mut directory = open_directory(&config).map_err(|error| match error {
        // Stopping a production agent would not help.
        CommandError::Recover(RecoverError::AgentRunning(path)) if args.as_copy => {
            RecoverError::CopyOnMember(path).into()
        }
        other => other,
    })?;

    let source = match backup {
        Some(backup) => backup,
        None => Source::from_member(&directory)?,
    };
    let plan = Plan::new(args, &config, &directory, source).await?;
    print_line(&plan.describe());
    if args.dry_run {
        print_line("\ndry run: nothing was changed");
        return Ok(());
    }

    confirm(args, &plan.source.cluster.name)?;
    let tokens = build::stage(&directory, &plan)?;
    if !args.as_copy {
        end_old_session(&config).await?;
    }
    switch(&mut directory)?;
    drop(directory);
    print_line(&format!(
        "cluster '{}' is recovered on {} at revision {}",
        plan.source.cluster.name, plan.name, plan.base
    ));

    // The tokens must be shown even if the start fails.
    let started = start(args, &config).await;
    print_line(&plan.next_steps(tokens.as_ref(), args.now));
    started
}

/// Whether a restore has to create the configuration file. Without the units, a copy needs none, and variables may replace it.
fn needs_config(args: &Recover) -> bool {
    let path = args.config.config.as_deref();
    let has_variables = std::env::vars().any(|(name, _)| name.starts_with("MUSTER_NODE__"));
    let is_wanted = args.now || (path.is_none() && !args.as_copy && !has_variables);
    is_wanted && args.listen.is_none() && !path.unwrap_or(Path::new(DEFAULT_PATH)).exists()
}

async fn create_config(args: &Recover, backup: &Source) -> Result<Config, CommandError> {
    let own = match join::address_towards(&backup.addresses()).await {
        // A copy needs no network.
        _ if args.as_copy => None,
        Some(own) => Some(own),
        None => only_address_of_host().map(|ip| SocketAddr::new(ip, DEFAULT_PORT)),
    };

    if args.dry_run {
        return read_config(args, own);
    }
    systemd::write_missing_config(args.config.config.as_deref(), own)?;
    read_config(args, None)
}

/// Applies `--listen`, and reads the configuration.
fn load_config(args: &Recover) -> Result<Config, CommandError> {
    if args.dry_run {
        return read_config(args, args.listen);
    }

    if let Some(address) = args.listen {
        super::listen::configure(args.config.config.as_deref(), address)?;
    }
    read_config(args, None)
}

/// `unwritten` is the address that a dry run has not written to the file.
fn read_config(args: &Recover, unwritten: Option<SocketAddr>) -> Result<Config, CommandError> {
    let variables: Vec<_> = std::env::vars().collect();
    let mut config =
        muster_config::load(args.config.config.as_deref(), &variables).map_err(NodeError::from)?;
    if let Some(address) = unwritten {
        config.node.listen = vec![address];
    }
    config.check().map_err(NodeError::from)?;
    Ok(config)
}

/// With `--now`, stops the agent that uses the data directory.
async fn stop_agent<'a>(
    args: &Recover,
    config: &'a Config,
) -> Result<Option<StoppedAgent<'a>>, CommandError> {
    if !args.now || args.dry_run || args.as_copy {
        return Ok(None);
    }
    if !matches!(DataDirectory::open(&config.node.data_dir), Err(DirectoryError::InUse { .. })) {
        return Ok(None);
    }
    // Stopping a voter could end the quorum, and the later checks would then allow the recovery of a working cluster.
    if args.follow.is_empty() && local::has_quorum(config).await {
        return Err(RecoverError::HasQuorum.into());
    }
    StoppedAgent::stop(config)
}

fn open_directory(config: &Config) -> Result<DataDirectory, CommandError> {
    DataDirectory::open(&config.node.data_dir).map_err(|error| match error {
        DirectoryError::InUse { path } => RecoverError::AgentRunning(path).into(),
        other => NodeError::from(other).into(),
    })
}

fn confirm(args: &Recover, cluster: &str) -> Result<(), CommandError> {
    let given = match &args.confirm {
        Some(given) => given.clone(),
        None => join::prompt(&format!("to continue, type the cluster's name ({cluster}):"))?,
    };
    if given == cluster { Ok(()) } else { Err(RecoverError::Unconfirmed(cluster.to_owned()).into()) }
}

async fn end_old_session(config: &Config) -> Result<(), RecoverError> {
    print_line("ending the old session of this host's guard");
    let guard = guard_session::local_guard(config);
    guard_session::stop_voter(&guard).await.map_err(RecoverError::Guard)?;
    guard_session::end(&guard, CLEAN_UP_TIMEOUT).await.map_err(RecoverError::Guard)?;
    guard_session::check_nothing_is_left(&guard).await.map_err(RecoverError::Guard)
}

fn switch(directory: &mut DataDirectory) -> Result<(), NodeError> {
    if let Some(retired) = directory.switch_to_staged()? {
        print_line(&format!("the old vote, log and keys are retired in {}", retired.display()));
    }
    Ok(())
}

/// Starts the units, or says how to start the agent. A witness instance is always started here, because that also returns
/// the new files to the instance's user.
async fn start(args: &Recover, config: &Config) -> Result<(), CommandError> {
    if args.now || (systemd::is_witness_instance(config) && nix::unistd::geteuid().is_root()) {
        return systemd::start(config).await;
    }
    print_line(&format!("\nstart it:\n  {}", agent_command(&args.config)));
    Ok(())
}
