//! `setup`: forms or changes a cluster over the user's own ssh and sudo.
//!
//! `survey` collects facts, `plan` derives the obstacles and the missing steps from them, and `steps` carries those out with
//! the functions of `host.sh`. No state is kept between runs.

mod context;
mod facts;
mod network;
mod obstacles;
mod plan;
mod profile;
mod programs;
mod remote;
mod steps;
mod survey;
mod tunnel;

use std::path::{Path, PathBuf};

use muster_commands::cli::setup::SetupArgs;
use muster_commands::context::{Environment, configured};
use muster_commands::exit::Exit;
use muster_commands::failure::Failure;
use muster_commands::output::Printer;
use muster_commands::render::setup::SetupReport;
use muster_commands::ssh::Prompts;
use muster_core::id::NodeName;

use self::facts::Host;
use self::plan::{Action, Plan, Request};
use self::programs::Program;
use self::remote::Remote;
use self::steps::Executor;

/// All hosts are contacted at once, and each measures its link to every other.
const MAX_HOSTS: usize = 32;
const DEFAULT_NAME: &str = "muster";

/// Runs `setup`.
///
/// # Errors
/// With all obstacles that were found, or if a step fails.
pub async fn setup(args: &SetupArgs, out: Printer) -> Result<Exit, Failure> {
    let request = request(args).map_err(Failure::Usage)?;
    let remote = Remote(if out.can_ask() { Prompts::Allowed } else { Prompts::Forbidden });
    let setup = Setup { args, request, remote, out };
    let report = tokio::select! {
        biased;
        Ok(()) = tokio::signal::ctrl_c() => {
            return Err(Failure::Interrupted("the hosts finish their current steps; repeat the command to continue"));
        }
        report = setup.run() => report?,
    };
    out.show_outcome(&report)?;
    Ok(Exit::Done)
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
        wireguard: args.wireguard,
        network: network.transpose()?,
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

/// Hosts without obstacles, and the changes that they need.
struct Checked {
    hosts: Vec<Host>,
    plan: Plan,
    /// The name of the context, and of a new cluster.
    name: String,
    /// The new endpoints of the context, if it changes.
    endpoints: Option<Vec<String>>,
    /// The timing profile, if it is known yet.
    profile: Option<String>,
}

impl Checked {
    fn steps(&self) -> Vec<String> {
        let steps = self.plan.steps.iter().map(|(index, action)| action.describe(&self.hosts[*index]));
        steps.chain(self.endpoints.as_ref().map(|_| format!("write the context '{}'", self.name))).collect()
    }
}

struct Setup<'a> {
    args: &'a SetupArgs,
    request: Request,
    remote: Remote,
    out: Printer,
}

impl Setup<'_> {
    async fn run(&self) -> Result<SetupReport, Failure> {
        let mut checked = self.check().await?;
        let mut steps = checked.steps();
        if self.args.dry_run {
            let Checked { name: context, profile, .. } = checked;
            return Ok(SetupReport {
                dry_run: true,
                steps,
                profile,
                voters: None,
                nodes: Vec::new(),
                context,
            });
        }
        if checked.plan.starts_nodes() {
            self.executor(&checked.plan, "", "").prepare(&mut checked.hosts).await.map_err(failed)?;
            steps.truncate(checked.plan.steps.len());
            checked = self.check().await?;
            steps.extend(checked.steps());
        }
        let Checked { mut hosts, plan, name, endpoints, mut profile } = checked;
        let executor = self.executor(&plan, "", "");
        executor.prepare(&mut hosts).await.map_err(failed)?;
        executor.in_order(&hosts, |it| !it.is_preparation() && !it.adds_node()).await.map_err(failed)?;
        if plan.adds_nodes() && !plan.peers.is_empty() {
            profile = Some(self.measure(&hosts, &plan).await.map_err(refused)?);
        }
        let executor = self.executor(&plan, &name, profile.as_deref().unwrap_or_default());
        executor.in_order(&hosts, Action::adds_node).await.map_err(failed)?;
        self.write_context(&name, endpoints.as_deref())?;
        self.out.note("waiting for the nodes");
        let cluster = executor.settle(&hosts).await.map_err(failed)?;
        Ok(SetupReport {
            dry_run: false,
            steps,
            profile: Some(cluster.profile),
            voters: Some(cluster.voters),
            nodes: cluster.nodes.into_iter().map(|node| node.name).collect(),
            context: name.clone(),
        })
    }

    fn executor<'p>(&self, plan: &'p Plan, name: &'p str, profile: &'p str) -> Executor<'p> {
        Executor { remote: self.remote, out: self.out, plan, name, profile }
    }

    /// Finds all obstacles that can be found without changing a host.
    async fn check(&self) -> Result<Checked, Failure> {
        let contexts = configured::list(&Environment::read())?;
        self.out.note("checking the hosts");
        let (hosts, mut obstacles) =
            survey::hosts(self.remote, &self.request, &self.args.hosts, self.args.remove.as_ref()).await;
        let plan = plan::plan(&self.request, &hosts);
        obstacles.extend(plan.obstacles.iter().cloned());
        let cluster = plan.cluster.as_ref().map(|(_, cluster)| cluster);
        let existing = cluster.map(|cluster| cluster.name.as_str()).filter(|name| is_valid_name(name));
        let name = self.args.name.as_deref().or(existing).unwrap_or(DEFAULT_NAME).to_owned();
        let mut endpoints = None;
        if !hosts.is_empty() && !plan.starts_nodes() {
            match context::endpoints(contexts.iter().find(|it| it.name == name), &hosts, cluster) {
                Ok(wanted) => endpoints = wanted,
                Err(obstacle) => obstacles.push(obstacle),
            }
        }
        let mut profile = cluster.map(|cluster| cluster.profile.clone());
        // The links of a tunnel can be measured only once it is configured.
        if plan.adds_nodes() && plan.peers.is_empty() {
            match self.measure(&hosts, &plan).await {
                Ok(chosen) => profile = Some(chosen),
                Err(found) => obstacles.extend(found),
            }
        }
        if !obstacles.is_empty() {
            obstacles.sort();
            return Err(refused(obstacles));
        }
        Ok(Checked { hosts, plan, name, endpoints, profile })
    }

    /// Checks the links between the hosts, and returns the timing profile.
    async fn measure(&self, hosts: &[Host], plan: &Plan) -> Result<String, Vec<String>> {
        self.out.note("measuring the round trips");
        let slowest = survey::slowest_link(self.remote, hosts, plan).await?;
        self.out.note(&format!("the slowest round trip takes {:.1} ms", slowest.as_secs_f64() * 1000.0));
        if let Some((_, cluster)) = &plan.cluster {
            if let Some(warning) = profile::warning(slowest, &cluster.profile) {
                self.out.warn(&warning);
            }
            return Ok(cluster.profile.clone());
        }
        let may_stall = !plan.peers.is_empty() || hosts.iter().any(|host| host.facts.has("virtual", "yes"));
        profile::choose(slowest, may_stall).map(str::to_owned).map_err(|obstacle| vec![obstacle])
    }

    fn write_context(&self, name: &str, endpoints: Option<&[String]>) -> Result<(), Failure> {
        let environment = Environment::read();
        if let Some(endpoints) = endpoints {
            self.out.note(&format!("write the context '{name}'"));
            configured::store(name, endpoints, &environment)?;
        }
        let is_default = configured::list(&environment)?.iter().any(|it| it.name == name && it.current);
        if environment.context.as_deref().map_or(!is_default, |selected| selected != name) {
            self.out.warn(&format!(
                "musterctl uses another context by default; add --context {name}, or run 'musterctl context use {name}'"
            ));
        }
        Ok(())
    }
}
