//! Arguments of the subcommands that act on running instances, such as `service signal`.

use clap::Args;
use clap_complete::ArgValueCandidates;

use crate::complete;

/// The target instances and task.
#[derive(Debug, Args)]
pub struct TargetArgs {
    /// SERVICE for all of its instances, or SERVICE/INDEX
    #[arg(required = true, value_name = "INSTANCE", add = ArgValueCandidates::new(complete::instances))]
    pub instances: Vec<String>,
    /// Select only this task
    #[arg(long)]
    pub task: Option<String>,
}

/// `service exec …`
#[derive(Debug, Args)]
#[command(
    after_help = "The command runs on the task's host, with the task's namespaces, cgroup, user, working directory and
environment. For a container task, it runs inside the container unless --on-host is given. The exit status is that of
the command, or 128 or higher if a signal terminated it. All processes that the command started are killed when the
command, musterctl or the task exits. With -t, all keystrokes go to the command, including Ctrl-C.

Without an index, the command runs beside the primary of a promotable service, and otherwise beside a healthy instance,
preferably one of the current version. If there are several, the chosen one is named on stderr.

Examples:
  musterctl service exec web -- python manage.py check
  musterctl service exec orders-db -- psql -c 'select 1'
  musterctl service exec web/2 --task nginx -- nginx -t
  musterctl service exec orders-db -- psql < dump.sql
  musterctl service exec -t web/2 -- bash             run an interactive program: a shell, an editor, top
  musterctl service exec --on-host shop -- df -h      run a program of the host instead of the container"
)]
pub struct ExecArgs {
    /// SERVICE or SERVICE/INDEX
    #[arg(add = ArgValueCandidates::new(complete::instances))]
    pub instance: String,
    /// Select the task, if the service has several besides virtual IPs and tasks that run once
    #[arg(long)]
    pub task: Option<String>,
    /// Allocate a terminal, for shells and full-screen programs
    #[arg(short, long)]
    pub tty: bool,
    /// For a container task, run the command on its host as root instead of inside the container
    #[arg(long)]
    pub on_host: bool,
    /// Accepted for compatibility with other tools; stdin is always forwarded
    #[arg(short = 'i', long, hide = true)]
    pub stdin: bool,
    /// Command to run and its arguments
    #[arg(last = true, required = true, value_name = "COMMAND")]
    pub command: Vec<String>,
}

/// `service reload …`
#[derive(Debug, Args)]
#[command(after_help = "Each task reloads as set by 'reload' in its service file; other tasks are skipped.
A unit runs its ExecReload and a resource agent its reload action. The exit status is 1 if a reload fails.

Examples:
  musterctl service reload web
  musterctl service reload web api/0")]
pub struct ReloadArgs {
    /// The target instances and task.
    #[command(flatten)]
    pub targets: TargetArgs,
}

/// `service signal …`
#[derive(Debug, Args)]
#[command(after_help = "Examples:
  musterctl service signal web HUP
  musterctl service signal web/2 USR1 --task nginx
  musterctl service signal web api TERM --all")]
pub struct SignalArgs {
    /// One or more of SERVICE or SERVICE/INDEX, followed by the signal, such as HUP, SIGHUP or 1
    // One list: the last of two positionals is not found when an option stands before it.
    #[arg(required = true, value_name = "INSTANCE… SIGNAL", add = ArgValueCandidates::new(complete::instances))]
    pub names: Vec<String>,
    /// Signal only this task [default: all except virtual IPs]
    #[arg(long)]
    pub task: Option<String>,
    /// Signal all processes of the task, not only the main process
    #[arg(long)]
    pub all: bool,
}
