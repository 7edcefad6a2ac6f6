//! Arguments of `setup`.

use std::path::PathBuf;

use clap::Args;

use crate::ssh::Destination;

/// `setup`
#[derive(Debug, Args)]
#[command(
    after_help = "The hosts need Debian or Ubuntu, and a login as root or with sudo that asks for no password. The
command checks all hosts before it changes any, and writes a context that reaches the cluster over SSH. Repeat it to continue
after an interruption, or with a further host to add that host. It changes no firewall.

With --upgrade, it installs the package on one host at a time while services keep running, checks the cluster after each host,
and stops at the first failure.

Examples:
  musterctl setup h1 h2 h3 --package muster_1.0.0-1_amd64.deb --dry-run
  musterctl setup h1 h2 h3 --package muster_1.0.0-1_amd64.deb --with docker,haproxy,postgresql
  musterctl setup root@h1 root@h2 root@h3 --package muster_1.0.0-1_amd64.deb --wireguard
  musterctl setup h1 h2 h3 --package muster_1.1.0-1_amd64.deb --upgrade
  musterctl setup h1 h2 h3 --remove h4
  musterctl setup n1 n2 n3 --package muster_1.0.0-1_amd64.deb --restore site.kit"
)]
pub struct SetupArgs {
    /// Hosts of the cluster, as for ssh
    #[arg(required = true, value_name = "[USER@]HOST[:PORT]", value_parser = Destination::parse)]
    pub hosts: Vec<Destination>,
    /// Muster's .deb, for the hosts that lack Muster and for --upgrade; may be repeated, once for each architecture
    #[arg(long, value_name = "FILE")]
    pub package: Vec<PathBuf>,
    /// Upgrade the hosts to --package, one at a time
    #[arg(long, requires = "package", conflicts_with_all = ["remove", "restore"])]
    pub upgrade: bool,
    /// Also install these programs: docker, podman, haproxy, postgresql, postgresql-VERSION, an extension such as
    /// postgresql-17-pgvector, pgbouncer, mariadb, redis, valkey, drbd,
    /// backup (pgBackRest and restic). A further host also gets those that the members have
    #[arg(long, value_name = "PROGRAM", value_delimiter = ',')]
    pub with: Vec<String>,
    /// Connect the hosts with WireGuard, over UDP port 51820
    #[arg(long)]
    pub wireguard: bool,
    /// IPv4 network of the cluster's addresses [default: the hosts' private network; with --wireguard, 10.74.20.0/24]
    #[arg(long, value_name = "CIDR")]
    pub network: Option<String>,
    /// Name of a new cluster, and of the context [default: muster, or the existing cluster's name]
    #[arg(long)]
    pub name: Option<String>,
    /// Drain this host, and remove it from the cluster and from the WireGuard network
    #[arg(long, value_name = "HOST", value_parser = Destination::parse)]
    pub remove: Option<Destination>,
    /// Rebuild a lost cluster on these hosts, with its services and their data, from the kit of 'backup enable'
    #[arg(long, value_name = "KIT", conflicts_with = "remove")]
    pub restore: Option<PathBuf>,
    /// Rehearse --restore: build a separate cluster that only reads the backups, and whose services stay stopped
    #[arg(long, requires = "restore", conflicts_with = "remove")]
    pub as_copy: bool,
    /// With --restore: use an earlier state of the cluster if the latest one in the store is damaged
    #[arg(long, requires = "restore", conflicts_with = "remove")]
    pub accept_loss: bool,
    /// Check the hosts and show the steps, but change nothing
    #[arg(long)]
    pub dry_run: bool,
}
