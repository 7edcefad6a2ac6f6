//! What is asked of instances that run: `service signal` and its siblings.

use clap::Args;
use clap_complete::ArgValueCandidates;

use crate::complete;

/// Whom it is meant for.
#[derive(Debug, Args)]
pub struct WhomArgs {
    /// SERVICE: all its instances; or SERVICE/INSTANCE
    #[arg(required = true, value_name = "INSTANCE", add = ArgValueCandidates::new(complete::instances))]
    pub instances: Vec<String>,
    /// Only this task
    #[arg(long)]
    pub task: Option<String>,
}

/// `service exec …`
#[derive(Debug, Args)]
#[command(
    after_help = "It runs on the host of the task, in its namespaces and cgroup, as its user, in its directory and with its
environment. The exit status is that of the command, 128 and more when a signal ended it. Everything that it
started ends with it, with this command, and with the task. With -t every key is the command's, Ctrl-C too.

Examples:
  musterctl service exec orders-db -- psql -c 'select 1'
  musterctl service exec web/2 --task nginx -- nginx -t
  musterctl service exec orders-db -- psql < dump.sql
  musterctl service exec -t web/2 -- bash             a shell, an editor, top"
)]
pub struct ExecArgs {
    /// SERVICE or SERVICE/INSTANCE
    #[arg(add = ArgValueCandidates::new(complete::instances))]
    pub instance: String,
    /// Select the task, if the service has several besides virtual IPs and tasks that run once
    #[arg(long)]
    pub task: Option<String>,
    /// In a terminal: for a shell and whatever draws on the screen
    #[arg(short, long)]
    pub tty: bool,
    /// What other tools want for input, which the command always has
    #[arg(short = 'i', long, hide = true)]
    pub stdin: bool,
    /// The command and its arguments
    #[arg(last = true, required = true, value_name = "COMMAND")]
    pub command: Vec<String>,
}

/// `service reload …`
#[derive(Debug, Args)]
#[command(after_help = "Each task does what 'reload' in its service file says; the others are left alone.
A unit runs its ExecReload and a resource agent its reload action. The exit status is 1 if a reload fails.

Examples:
  musterctl service reload web
  musterctl service reload web api/0")]
pub struct ReloadArgs {
    /// Whom
    #[command(flatten)]
    pub whom: WhomArgs,
}

/// `service signal …`
#[derive(Debug, Args)]
#[command(after_help = "Examples:
  musterctl service signal web HUP
  musterctl service signal web/2 USR1 --task nginx
  musterctl service signal web api TERM --all")]
pub struct SignalArgs {
    /// Each SERVICE or SERVICE/INSTANCE, and at last what they get: HUP, SIGHUP or 1
    // One list: the last of two positionals is not found when an option stands before it.
    #[arg(required = true, value_name = "INSTANCE… SIGNAL", add = ArgValueCandidates::new(complete::instances))]
    pub names: Vec<String>,
    /// Signal only this task [default: all except virtual IPs]
    #[arg(long)]
    pub task: Option<String>,
    /// To all processes of the task, not only the main one
    #[arg(long)]
    pub all: bool,
}
