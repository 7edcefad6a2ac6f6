//! `setup`: forms or changes a cluster over the user's own ssh and sudo.
//!
//! `survey` collects facts, `plan` derives the obstacles and the missing steps from them, and `steps` carries those out with
//! the functions of `host.sh`. `upgrade` plans and carries out the upgrade of the members. No state is kept between runs.

mod confirmation;
mod context;
mod facts;
mod firewall;
mod network;
mod obstacles;
mod package;
mod plan;
mod profile;
mod programs;
mod rebuild;
mod remote;
mod restores;
mod sequence;
mod steps;
mod survey;
mod tunnel;
mod upgrade;

use std::path::{Path, PathBuf};

use muster_backup::Kit;
use muster_commands::cli::setup::SetupArgs;
use muster_commands::exit::Exit;
use muster_commands::failure::Failure;
use muster_commands::output::Printer;
use muster_commands::ssh::Prompts;
use muster_core::id::NodeName;

use self::plan::Request;
use self::programs::Program;
use self::rebuild::Rebuild;
use self::remote::Remote;
use self::sequence::Setup;

/// All hosts are contacted at once, and each measures its link to every other.
const MAX_HOSTS: usize = 32;

/// Runs `setup`.
///
/// # Errors
/// With all obstacles that were found, or if a step fails.
pub async fn setup(args: &SetupArgs, out: Printer, yes: bool) -> Result<Exit, Failure> {
    let mut request = request(args).map_err(Failure::Usage)?;
    if let Some(file) = &args.restore {
        let kit = Kit::read(file).map_err(|error| Failure::Setup {
            message: error.to_string(),
            hint: "--restore needs the file that 'musterctl backup enable --kit' wrote",
            exit: Exit::BadFile,
        })?;
        request.rebuild =
            Some(Rebuild { kit, is_copy: args.as_copy, accept_loss: args.accept_loss, saved: None });
        if !request.programs.contains(&Program::backup()) {
            request.programs.push(Program::backup());
        }
    }
    let remote = Remote(if out.can_ask() { Prompts::Allowed } else { Prompts::Forbidden });
    tokio::select! {
        biased;
        Ok(()) = tokio::signal::ctrl_c() => {
            Err(Failure::Interrupted("the hosts finish their current steps; repeat the command to continue"))
        }
        exit = Setup { args, request, remote, out, yes }.run() => exit,
    }
}

fn request(args: &SetupArgs) -> Result<Request, String> {
    if args.hosts.len() > MAX_HOSTS {
        return Err(format!("'setup' takes at most {MAX_HOSTS} hosts at a time"));
    }
    if args.name.as_deref().is_some_and(|name| !is_valid_name(name)) {
        return Err(
            "--name must consist of at most 63 lower-case letters, digits, '-', '.' and '_'".to_owned()
        );
    }
    let network = args.network.as_deref().map(|text| {
        network::parse(text)
            .ok_or_else(|| format!("--network {text} is not an IPv4 network, such as 10.0.0.0/24"))
    });
    Ok(Request {
        packages: args.package.iter().map(|path| package(path)).collect::<Result<_, _>>()?,
        programs: args.with.iter().map(|name| Program::parse(name)).collect::<Result<_, _>>()?,
        upgrade: args.upgrade,
        wireguard: args.wireguard,
        network: network.transpose()?,
        rebuild: None,
    })
}

/// The name of a context is also that of a file.
fn is_valid_name(name: &str) -> bool {
    NodeName::new(name).is_ok()
}

/// Returns a package with its architecture.
fn package(path: &Path) -> Result<(String, PathBuf), String> {
    let name = path.file_name().unwrap_or_default().to_string_lossy();
    let Some((_, architecture)) = name.strip_suffix(".deb").and_then(|stem| stem.rsplit_once('_')) else {
        return Err(format!("the package {} must be named muster_VERSION_ARCHITECTURE.deb", path.display()));
    };
    std::fs::File::open(path)
        .map_err(|error| format!("cannot read the package {}: {error}", path.display()))?;
    Ok((architecture.to_owned(), path.to_owned()))
}

fn refused(obstacles: Vec<String>) -> Failure {
    Failure::Setup {
        message: format!("the cluster cannot be set up:\n{}", obstacles.join("\n")),
        hint: "remove these obstacles, and repeat the command",
        exit: Exit::Refused,
    }
}

fn failed(errors: Vec<String>) -> Failure {
    Failure::Setup {
        message: errors.join("\n"),
        hint: "remove the cause, and repeat the command; it continues with the steps that are missing",
        exit: Exit::Failed,
    }
}
