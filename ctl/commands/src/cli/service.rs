//! Arguments of `service …`.

use clap::{Args, Subcommand, ValueHint};
use clap_complete::ArgValueCandidates;
use muster_core::spec::labels::Selector;

use super::compose::ComposeOptions;
use super::conditions::{ConditionArgs, Conditional};
use super::crontab::CrontabOptions;
use crate::complete;

use super::calls::{ExecArgs, ReloadArgs, SignalArgs};
use super::promotion::{FailoverPauseArgs, PromoteArgs, ReinitArgs, SwitchoverArgs, UpgradeArgs};

/// The services that `apply` and `plan` may change and remove.
#[derive(Debug, Default, Args)]
pub struct ScopeArgs {
    /// Refuse a service whose labels do not match, in its file or in the cluster; for example owner=shop
    #[arg(short = 'l', long, value_name = "SELECTOR")]
    pub selector: Option<Selector>,
    /// Also remove the services that no file defines: those that match --selector, or else those without labels
    #[arg(long)]
    pub prune: bool,
}

/// `service …`
#[derive(Debug, Subcommand)]
pub enum ServiceVerb {
    /// List all services
    #[command(after_help = "Examples:
  musterctl service list
  musterctl service list -l owner=shop -o name
  musterctl service list -l 'owner in (shop, bank), not has canary'")]
    List {
        /// List only the services whose labels match, such as owner=shop
        #[arg(short = 'l', long, value_name = "SELECTOR")]
        selector: Option<Selector>,
    },
    /// Show the state of all services, or the details of some; same as 'list' and 'show'
    #[command(after_help = "Examples:\n  musterctl service status\n  musterctl service status orders-db")]
    Status {
        /// Service names [default: list all]
        #[arg(value_name = "SERVICE", add = ArgValueCandidates::new(complete::services))]
        services: Vec<String>,
    },
    /// Show service details: state, instances and spec
    #[command(after_help = "The output of -o json and -o yaml is valid input for 'apply -f'.
For a promotable service, only -o wide includes the spec.

Examples:
  musterctl service show orders-db
  musterctl service show orders-db -o json")]
    Show {
        /// Service names
        #[arg(required = true, value_name = "SERVICE", add = ArgValueCandidates::new(complete::services))]
        services: Vec<String>,
    },
    /// List the addresses and ports of a service's ready instances
    #[command(
        after_help = "An instance is ready when it is healthy, is not being stopped, and its node is not lost.

Examples:
  musterctl service endpoints                            list all services that have named ports
  musterctl service endpoints web --all                  include instances that are not ready
  musterctl service endpoints web --port http -o name    print one ADDRESS:PORT per instance"
    )]
    Endpoints(EndpointsArgs),
    /// Show the state of a service's files on its hosts (exit status: 2 if a file failed or a host did not respond)
    #[command(after_help = "Examples:
  musterctl service files web
  musterctl service files web -o wide    include the paths on the hosts")]
    Files {
        /// Service name
        #[arg(add = ArgValueCandidates::new(complete::services))]
        service: String,
    },
    /// Print service specs as a service file for 'apply -f'
    #[command(after_help = "Examples:
  musterctl service export > all.toml               export every service in the cluster
  musterctl service export orders-db web -o yaml")]
    Export {
        /// Service names [default: all]
        #[arg(value_name = "SERVICE", add = ArgValueCandidates::new(complete::services))]
        services: Vec<String>,
    },
    /// Print a starter service file
    #[command(after_help = "Example:\n  musterctl service init exec > orders.toml")]
    Init {
        /// Driver: exec (a process), unit (a systemd unit), ocf (a resource agent), container, postgres (a
        /// replicated PostgreSQL database), redis, valkey, mariadb, web (a container behind HTTPS),
        /// vip (a process with a virtual IP), claim (a process with a cloud
        /// address), or job (a scheduled command)
        #[arg(value_name = "DRIVER")]
        driver: String,
        /// Service name
        #[arg(default_value = "orders")]
        name: String,
    },
    /// Print the JSON Schema of service files, for editors and linters
    #[command(after_help = "Example:\n  musterctl service schema > service.schema.json")]
    Schema,
    /// Convert units, Compose files, Procfiles, crontabs, or keepalived or Pacemaker configuration to a service file
    #[command(
        after_help = "Unsupported settings appear in the file as comments, with the reasons. Another comment gives the
command that stops the original service. No cluster is required.

Examples:
  musterctl service import nginx.service > nginx.toml      import an installed unit and its drop-ins, or a file
  musterctl service import app.service worker.service > app.toml
  musterctl service import compose.yaml > shop.toml        import containers, and keep them on this host if their data is here
  musterctl service import n3=compose.yaml > shop.toml     the same for a project whose data is on node n3
  musterctl service import compose.yaml --replicate 20GiB > shop.toml    let the project fail over with its data
  musterctl service import compose.yaml --replicate 5GiB --replicate db=50GiB --replicate ./logs=no --vip 10.0.0.50
  musterctl service import ./Procfile > app.toml
  musterctl service import /etc/cron.d/shop > jobs.toml    import each entry of a crontab as a job
  crontab -l | musterctl service import --crontab user /dev/stdin > jobs.toml
  musterctl service import n1=n1.conf n2=n2.conf > vip.toml    import the keepalived.conf of two nodes
  musterctl service import cib.xml > cluster.toml          import the output of 'cibadmin --query'"
    )]
    Import {
        /// UNIT, compose.yaml, NODE=compose.yaml, Procfile, crontab, keepalived.conf, NODE=keepalived.conf or cib.xml
        #[arg(required = true, value_name = "SOURCE", value_hint = ValueHint::AnyPath)]
        sources: Vec<String>,
        /// For crontabs.
        #[command(flatten)]
        crontab: CrontabOptions,
        /// For Compose projects.
        #[command(flatten)]
        compose: ComposeOptions,
    },
    /// Validate service files without a cluster
    #[command(after_help = "Examples:
  musterctl service validate -f orders.toml
  musterctl service validate -f services/*.toml")]
    Validate(FileArgs),
    /// Create services from service files or a Compose project, or update existing ones
    #[command(after_help = "Applying the same file twice changes nothing.
The command waits until the services run and their files are up to date.

Examples:
  musterctl service apply -f orders.toml
  musterctl service apply -f orders.toml --dry-run
  musterctl service apply -f a.toml b.toml --detach
  musterctl service apply -f compose.yaml                    build, push and deploy a Compose project
  musterctl service apply -f compose.yaml --env-file staging.env
  musterctl service apply -f services/ --prune               apply a directory and remove other services without labels
  musterctl service apply -f shop/ -l owner=shop --prune     the same, but only for services with this label
  musterctl service apply -f - < orders.toml
  musterctl service apply -f orders.toml --if-revision 42    apply only if unchanged since revision 42")]
    Apply {
        /// The files.
        #[command(flatten)]
        files: FileArgs,
        /// Fail if a service was changed after this revision (as shown by 'plan')
        #[arg(long, value_name = "REVISION")]
        if_revision: Option<u64>,
        /// The services that the files may change and remove.
        #[command(flatten)]
        scope: ScopeArgs,
        /// Do not wait until the services run
        #[arg(long)]
        detach: bool,
        /// Show the changes without making them; unlike 'plan', exit with status 0 if there are any
        #[arg(long, conflicts_with = "if_revision")]
        dry_run: bool,
    },
    /// Show the changes that 'apply' would make (exit status: 0 no changes, 2 changes)
    #[command(
        after_help = "The plan shows each changed key and file, and the instances that start, stop or restart.
It also reports drift, such as a service that was stopped or scaled by hand.

Examples:
  musterctl service plan -f orders.toml
  musterctl service plan -f shop/ -l owner=shop --prune
  musterctl service plan -f services/ --fail-on-drift"
    )]
    Plan {
        /// The files.
        #[command(flatten)]
        files: FileArgs,
        /// The services that the files may change and remove.
        #[command(flatten)]
        scope: ScopeArgs,
        /// Also exit with status 2 for drift that 'apply' would not undo
        #[arg(long)]
        fail_on_drift: bool,
    },
    /// Edit a service's spec in an editor (VISUAL or EDITOR)
    #[command(after_help = "Example:\n  EDITOR=vim musterctl service edit orders-db")]
    Edit(WaitingArgs),
    /// Change the tag or digest of a container image, and nothing else
    #[command(after_help = "The repository must be spelled as in the spec.

Examples:
  musterctl service set-image web registry.example.com/shop/web:1.4.2
  musterctl service set-image web registry.example.com/shop/web:1.4.2 --task worker")]
    SetImage(Conditional<SetImageArgs>),
    /// Roll back to the previous spec; repeat to go back one more version
    #[command(after_help = "Examples:
  musterctl service rollback orders-db
  musterctl service history orders-db             list the previous specs and their changes
  musterctl service rollback orders-db --to 42    restore the spec created at revision 42")]
    Rollback {
        /// Which, and whether to wait.
        #[command(flatten)]
        which: Conditional<WaitingArgs>,
        /// Restore the spec created at this revision
        #[arg(long, value_name = "REVISION")]
        to: Option<u64>,
    },
    /// Manage rolling updates: show status, resume, revert
    #[command(subcommand_required = true, arg_required_else_help = true)]
    Rollout {
        #[command(subcommand)]
        verb: RolloutVerb,
    },
    /// Stop services and remove them from the cluster
    #[command(after_help = "Examples:
  musterctl service remove orders-db web --yes
  musterctl service remove -f orders.toml         remove the services that the file defines")]
    Remove(RemoveArgs),
    /// Delete the data of removed services on all hosts
    #[command(
        after_help = "A removed service keeps its databases, volumes and local data, and finds them when it is applied again.
This command deletes them. It deletes no backup, and no directory that you have created for a mount.

Examples:
  musterctl service delete-data shop shop-db
  musterctl service delete-data shop-db --yes --detach   a host that is down deletes its part when it returns"
    )]
    DeleteData(WaitingArgs),
    /// Start a stopped service
    #[command(after_help = "Example:\n  musterctl service start orders-db")]
    Start(Conditional<WaitingArgs>),
    /// Stop a service and keep its spec
    #[command(after_help = "Example:\n  musterctl service stop orders-db")]
    Stop(Conditional<WaitingArgs>),
    /// Restart all instances and clear their recorded failures
    #[command(after_help = "Example:\n  musterctl service restart web")]
    Restart(Conditional<WaitingArgs>),
    /// Change the number of instances of replicated or promotable services
    #[command(after_help = "Setting the number of instances of an autoscaled service pauses its autoscaling.

Examples:
  musterctl service scale web 5
  musterctl service scale web api 3
  musterctl service scale web --auto    resume autoscaling")]
    Scale {
        /// Service names, followed by the number of instances for each unless --auto is set
        // One list, as of 'signal'.
        #[arg(required = true, value_name = "SERVICE… COUNT", add = ArgValueCandidates::new(complete::services))]
        names: Vec<String>,
        /// Resume autoscaling instead of setting a number of instances
        #[arg(long)]
        auto: bool,
        /// Do not wait for scaling to finish
        #[arg(long)]
        detach: bool,
        /// The conditions.
        #[command(flatten)]
        conditions: ConditionArgs,
    },
    /// Hand the primary role of a promotable service to a standby
    Switchover(SwitchoverArgs),
    /// Promote an instance of a promotable service that has no primary
    Promote(PromoteArgs),
    /// Replace a standby's data with a new copy from the primary
    Reinit(ReinitArgs),
    /// Upgrade a PostgreSQL service to a later major version
    Upgrade(UpgradeArgs),
    /// Restore a service's data from its backups, in place or as a copy
    Restore(super::backup::RestoreArgs),
    /// Pause the automatic failover of promotable services
    #[command(
        after_help = "While failover is paused, only the last primary is promoted automatically. 'service switchover' and
'service promote' still work.

Example:
  musterctl service pause-failover orders-db"
    )]
    PauseFailover(FailoverPauseArgs),
    /// Resume the automatic failover of promotable services
    #[command(after_help = "Example:\n  musterctl service resume-failover orders-db")]
    ResumeFailover(FailoverPauseArgs),
    /// Show a service's logs
    #[command(after_help = "Examples:
  musterctl service logs orders-db
  musterctl service logs web/2 --task server -f --tail 10
  musterctl service logs orders-db web -f           follow the logs of several services
  musterctl service logs orders-db --since 15m
  musterctl service logs web --access -f            follow the requests of its routes
  musterctl service logs orders-db --all-hosts      include hosts where it ran before a failover")]
    Logs {
        /// SERVICE or SERVICE/INDEX
        #[arg(required = true, value_name = "INSTANCE", add = ArgValueCandidates::new(complete::instances))]
        instances: Vec<String>,
        /// Show only this task's logs
        #[arg(long)]
        task: Option<String>,
        /// Show the requests of the service's routes: failed ones, or all with access_log = true
        #[arg(long, conflicts_with_all = ["task", "all_hosts"])]
        access: bool,
        /// Stream new lines, following the instance across nodes
        #[arg(short, long)]
        follow: bool,
        /// Include hosts where the instance ran before, if they are alive
        #[arg(long)]
        all_hosts: bool,
        /// Number of most recent lines to show per task [default: 100; all with --since]
        #[arg(long, value_name = "N")]
        tail: Option<u32>,
        /// Start point: a duration before now, or a time (ISO 8601, UTC)
        #[arg(long, value_name = "SINCE")]
        since: Option<String>,
    },
    /// Run a command in a task's environment
    Exec(ExecArgs),
    /// Reload the configuration of tasks without restarting them
    Reload(ReloadArgs),
    /// Send a signal to running tasks
    Signal(SignalArgs),
    /// Explain an instance's placement and how every other node was evaluated
    #[command(
        after_help = "Examples:\n  musterctl service explain orders-db\n  musterctl service explain web/2 web/3"
    )]
    Explain {
        /// SERVICE or SERVICE/INDEX
        #[arg(required = true, value_name = "INSTANCE", add = ArgValueCandidates::new(complete::instances))]
        instances: Vec<String>,
    },
    /// Show a service's events and spec changes
    #[command(after_help = "Example:\n  musterctl service history orders-db")]
    History {
        /// Service names
        #[arg(required = true, value_name = "SERVICE", add = ArgValueCandidates::new(complete::services))]
        services: Vec<String>,
        /// Maximum number of events
        #[arg(long, default_value_t = 1000, value_name = "N")]
        limit: u32,
    },
    /// Set annotations on a service, or remove them with a trailing '-'
    #[command(after_help = "Examples:
  musterctl service annotate orders-db owner=shop-team
  musterctl service annotate orders-db web owner-")]
    Annotate {
        /// Service name
        #[arg(add = ArgValueCandidates::new(complete::services))]
        service: String,
        /// Additional services, if any, then KEY=VALUE to set an annotation or KEY- to remove one
        #[arg(required = true, value_name = "KEY=VALUE|KEY-")]
        annotations: Vec<String>,
    },
}

/// `service rollout …`
#[derive(Debug, Subcommand)]
pub enum RolloutVerb {
    /// Show a rollout's progress (exit status: 0 complete or in progress, 2 waiting for you or reverted)
    #[command(after_help = "Example:\n  musterctl service rollout status web")]
    Status {
        /// Service names
        #[arg(required = true, value_name = "SERVICE", add = ArgValueCandidates::new(complete::services))]
        services: Vec<String>,
    },
    /// Resume a rollout after you have checked the first instances, or after a failure
    #[command(after_help = "Example:\n  musterctl service rollout resume web")]
    Resume(Conditional<WaitingArgs>),
    /// Revert to the previous spec; instances that still run it are not affected
    #[command(after_help = "Example:\n  musterctl service rollout revert web")]
    Revert(Conditional<WaitingArgs>),
}

/// `service endpoints …`
#[derive(Debug, Args)]
pub struct EndpointsArgs {
    /// Service names [default: all that have named ports]
    #[arg(value_name = "SERVICE", add = ArgValueCandidates::new(complete::services))]
    pub services: Vec<String>,
    /// Show only this named port, and the instances that serve it
    #[arg(long, value_name = "NAME")]
    pub port: Option<String>,
    /// Include the instances that are not ready, with the reason
    #[arg(long)]
    pub all: bool,
}

/// Files with services.
#[derive(Debug, Args)]
pub struct FileArgs {
    /// Service files (TOML, JSON or YAML), directories of them, or the files of one Compose project; '-' reads stdin
    #[arg(short, long = "file", required = true, num_args = 1.., value_name = "FILE", value_hint = ValueHint::AnyPath)]
    pub files: Vec<String>,
    /// Read a Compose project's variables from this file instead of .env; repeatable
    #[arg(long, value_name = "FILE", value_hint = ValueHint::FilePath)]
    pub env_file: Vec<std::path::PathBuf>,
}

/// Services, and whether to wait.
#[derive(Debug, Args)]
pub struct WaitingArgs {
    /// Service names
    #[arg(required = true, value_name = "SERVICE", add = ArgValueCandidates::new(complete::services))]
    pub services: Vec<String>,
    /// Do not wait for the operation to finish
    #[arg(long)]
    pub detach: bool,
}

/// `service remove …`
#[derive(Debug, Args)]
pub struct RemoveArgs {
    /// Service names
    #[arg(required_unless_present = "files", value_name = "SERVICE", add = ArgValueCandidates::new(complete::services))]
    pub services: Vec<String>,
    /// Remove the services that these files define, skipping any that do not exist
    #[arg(short, long = "file", num_args = 1.., value_name = "FILE", value_hint = ValueHint::AnyPath)]
    pub files: Vec<String>,
    /// Do not wait until the services are removed
    #[arg(long)]
    pub detach: bool,
    /// The conditions.
    #[command(flatten)]
    pub conditions: super::conditions::ConditionArgs,
}

/// Arguments of `service set-image`.
#[derive(Debug, clap::Args)]
pub struct SetImageArgs {
    /// Service name
    pub service: String,
    /// Image reference with a tag or a digest
    pub image: String,
    /// Change only this task [default: all container tasks with the repository of the image]
    #[arg(long, value_name = "TASK")]
    pub task: Option<String>,
    /// Return without waiting for the rollout
    #[arg(long)]
    pub detach: bool,
}
