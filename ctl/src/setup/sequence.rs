//! The order of the checks, the confirmation and the steps.

use muster_commands::cli::setup::SetupArgs;
use muster_commands::context::{Environment, configured};
use muster_commands::exit::Exit;
use muster_commands::failure::Failure;
use muster_commands::output::Printer;
use muster_commands::render::setup::SetupReport;

use super::facts::{Cluster, Host};
use super::plan::{self, Action, Plan, Request};
use super::programs::Program;
use super::remote::Remote;
use super::steps::Executor;
use super::{confirmation, context, failed, is_valid_name, profile, refused, restores, survey, upgrade};

const DEFAULT_NAME: &str = "muster";

/// Hosts without obstacles, and the changes that they need.
struct Checked {
    hosts: Vec<Host>,
    plan: Plan,
    /// The name of the context, and of a new cluster.
    name: String,
    /// The new endpoints of the context, if it changes.
    endpoints: Option<Vec<String>>,
    /// Whether the context has led to other hosts, such as those of the lost cluster.
    replaces_context: bool,
    /// The timing profile, if it is known yet.
    profile: Option<String>,
}

impl Checked {
    fn steps(&self) -> Vec<String> {
        let steps = self.plan.steps.iter().map(|(index, action)| action.describe(&self.hosts[*index]));
        steps.chain(self.endpoints.as_ref().map(|_| format!("write the context '{}'", self.name))).collect()
    }
}

pub struct Setup<'a> {
    pub args: &'a SetupArgs,
    pub request: Request,
    pub remote: Remote,
    pub out: Printer,
    /// Whether `--yes` replaces the confirmation.
    pub yes: bool,
}

impl Setup<'_> {
    pub async fn run(mut self) -> Result<Exit, Failure> {
        let mut checked = self.check().await?;
        let mut steps = Vec::new();
        let mut warnings = Vec::new();
        if checked.plan.starts_nodes() && !self.args.dry_run {
            steps.extend(self.prepare(&mut checked).await?);
            checked = self.check().await?;
        }
        if checked.plan.upgrades_nodes() && !self.args.dry_run {
            // Without a quorum, only the stopped agents are upgraded at first.
            if checked.plan.cluster.is_none() {
                steps.extend(self.upgrade(&checked, &mut warnings).await?);
                checked = self.check().await?;
            }
            steps.extend(self.upgrade(&checked, &mut warnings).await?);
            checked = self.check().await?;
            upgrade::require_finished(&checked.plan, &checked.hosts)?;
            self.out.note("the hosts are upgraded");
        }
        if self.request.rebuild.is_some() && checked.plan.adds_nodes() {
            if !self.args.dry_run {
                steps.extend(self.prepare(&mut checked).await?);
            }
            checked = self.check_with_saved(checked).await?;
        }
        steps.extend(checked.steps());
        self.warn(&mut warnings, &checked.plan.warnings);
        let mut report = SetupReport {
            dry_run: self.args.dry_run,
            steps,
            profile: checked.profile.clone(),
            voters: None,
            nodes: Vec::new(),
            context: checked.name.clone(),
            restores: Vec::new(),
            warnings,
        };
        if !self.args.dry_run {
            self.confirm(&checked).await?;
            let cluster = self.carry_out(&mut checked).await?;
            if checked.plan.adds_nodes() && cluster.lacks_voters(|_| true) {
                let warning = format!(
                    "the cluster has {} of {} voters, because workers and demoted or drained nodes get no vote; see 'musterctl node list'",
                    cluster.voters, cluster.wanted_voters
                );
                self.warn(&mut report.warnings, &[warning]);
            }
            report.profile = Some(cluster.profile);
            report.voters = Some(cluster.voters);
            report.nodes = cluster.nodes.into_iter().map(|node| node.name).collect();
            if let Some(rebuild) = &self.request.rebuild {
                let member = &checked.hosts[checked.plan.member()];
                restores::follow(self.remote, self.out, member, report).await?;
                if !rebuild.is_copy {
                    restores::await_services(self.remote, self.out, member).await?;
                }
                return Ok(Exit::Done);
            }
        }
        self.out.show_outcome(&report).map(|()| Exit::Done)
    }

    /// Prints the warnings that are not among those `shown`, and adds them.
    fn warn(&self, shown: &mut Vec<String>, warnings: &[String]) {
        for warning in warnings {
            if !shown.contains(warning) {
                self.out.warn(warning);
                shown.push(warning.clone());
            }
        }
    }

    /// Upgrades the members in turn, and returns those steps.
    async fn upgrade(
        &self,
        Checked { hosts, plan, .. }: &Checked,
        warnings: &mut Vec<String>,
    ) -> Result<Vec<String>, Failure> {
        self.warn(warnings, &plan.warnings);
        if !self.yes
            && let Some(risk) = upgrade::quorum_risk(plan, hosts)
        {
            confirmation::confirm(self.out, risk).await?;
        }

        let executor = self.executor(plan, "", "");
        let mut done = Vec::new();
        for (index, action) in plan.steps.iter().filter(|(_, action)| action.is_upgrade()) {
            executor.step(hosts, *index, action).await.map_err(|error| failed(vec![error]))?;
            self.out.note(&hosts[*index].about("check the cluster"));
            let before = plan.cluster.as_ref().map(|(_, cluster)| cluster);
            self.warn(warnings, &upgrade::verify(self.remote, &hosts[*index], before).await?);
            done.push(action.describe(&hosts[*index]));
        }
        Ok(done)
    }

    /// Carries out the steps that depend on no other host, and returns them.
    async fn prepare(&self, Checked { hosts, plan, .. }: &mut Checked) -> Result<Vec<String>, Failure> {
        self.executor(plan, "", "").at_once(hosts, Action::is_preparation).await.map_err(failed)?;
        let done = plan.steps.iter().filter(|(_, action)| action.is_preparation());
        Ok(done.map(|(index, action)| action.describe(&hosts[*index])).collect())
    }

    /// Reads the repository, and plans again with the saved cluster's hosts and programs.
    async fn check_with_saved(&mut self, checked: Checked) -> Result<Checked, Failure> {
        let Some(rebuild) = &mut self.request.rebuild else { return Ok(checked) };
        let host = &checked.hosts[checked.plan.member()];
        if self.args.dry_run && !(host.facts.has_muster() && Program::backup().is_ready(&host.facts)) {
            self.out
                .warn(&host.about(
                    "it cannot read the backups yet, so the kit is not tested, and steps are missing",
                ));
            return Ok(checked);
        }
        self.out.note(&host.about(&format!("read the backups in {}", rebuild.kit.location.url)));
        let saved =
            rebuild.read_saved(self.remote, host).await.map_err(|cause| refused(vec![host.about(&cause)]))?;
        self.out.note(&format!("the state of cluster '{}' was last saved at {}", saved.name, saved.time));
        saved.add_programs(&mut self.request.programs).map_err(|obstacle| refused(vec![obstacle]))?;
        if let Some(warning) = saved.address_warning(&checked.plan) {
            self.out.warn(&warning);
        }
        rebuild.saved = Some(saved);
        self.check().await
    }

    /// The recovery records that the old hosts are off, so a repeated run does not ask about them.
    async fn confirm(&self, checked: &Checked) -> Result<(), Failure> {
        let rebuild =
            self.request.rebuild.as_ref().filter(|it| !it.is_copy && checked.plan.cluster.is_none());
        let hosts = rebuild.and_then(|rebuild| rebuild.saved.as_ref()).map(|saved| {
            format!(
                "this confirms that all old hosts ({}) are off and stay off; otherwise services can run twice",
                saved.hosts.join(", ")
            )
        });
        let context = format!("the existing context '{}' will lead to the new hosts", checked.name);
        let acts: Vec<String> =
            checked.replaces_context.then_some(context).into_iter().chain(hosts).collect();
        if acts.is_empty() || self.yes {
            return Ok(());
        }
        confirmation::confirm(self.out, acts.join(", and ")).await
    }

    async fn carry_out(&self, checked: &mut Checked) -> Result<Cluster, Failure> {
        let Checked { hosts, plan, name, endpoints, profile, .. } = checked;
        let executor = self.executor(plan, "", "");
        let first = if plan.measures_tunnel() { Action::prepares_tunnel } else { Action::is_preparation };
        executor.at_once(hosts, first).await.map_err(failed)?;
        executor.in_order(hosts, Action::changes_network).await.map_err(failed)?;
        if plan.measures_tunnel() {
            *profile = self.measure(hosts, plan).await.map_err(refused)?;
            executor
                .at_once(hosts, |it| it.is_preparation() && !it.prepares_tunnel())
                .await
                .map_err(failed)?;
        }
        let executor = self.executor(plan, name, profile.as_deref().unwrap_or_default());
        executor.in_order(hosts, Action::forms_cluster).await.map_err(failed)?;
        self.write_context(name, endpoints.as_deref())?;
        self.out.note("waiting for the nodes");
        let cluster = executor.settle(hosts).await.map_err(failed)?;
        configured::set_cluster(name, &cluster.id, &Environment::read())?;
        executor.in_order(hosts, |action| *action == Action::FinishRecovery).await.map_err(failed)?;
        Ok(cluster)
    }

    fn executor<'p>(&'p self, plan: &'p Plan, name: &'p str, profile: &'p str) -> Executor<'p> {
        Executor {
            remote: self.remote,
            out: self.out,
            plan,
            rebuild: self.request.rebuild.as_ref(),
            name,
            profile,
        }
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
        let rebuild = self.request.rebuild.as_ref();
        let existing = rebuild.map_or(cluster.map(|it| it.name.clone()), |rebuild| rebuild.context(cluster));
        let is_named = rebuild.is_none() || existing.is_some();
        let name = self.args.name.clone().or(existing.filter(|name| is_valid_name(name)));
        let name = name.unwrap_or_else(|| DEFAULT_NAME.to_owned());
        let mut endpoints = None;
        let mut replaces_context = false;
        let awaits_cluster = plan.starts_nodes() || (plan.upgrades_nodes() && cluster.is_none());
        if !hosts.is_empty() && !awaits_cluster && is_named {
            let mut context = contexts.iter().find(|it| it.name == name);
            replaces_context =
                context.take_if(|it| rebuild.is_some() && !context::has_any(it, &hosts)).is_some();
            match context::endpoints(context, &hosts, cluster) {
                Ok(wanted) => endpoints = wanted,
                Err(obstacle) => obstacles.push(obstacle),
            }
        }
        let mut profile = cluster.map(|cluster| cluster.profile.clone());
        // The links of a tunnel can be measured only once it is configured.
        if plan.adds_nodes() && plan.peers.is_empty() {
            match self.measure(&hosts, &plan).await {
                Ok(chosen) => profile = chosen,
                Err(found) => obstacles.extend(found),
            }
        }
        if !obstacles.is_empty() {
            obstacles.sort();
            return Err(refused(obstacles));
        }
        Ok(Checked { hosts, plan, name, endpoints, replaces_context, profile })
    }

    /// Checks the links between the hosts, and returns the timing profile. A restored cluster keeps its own.
    async fn measure(&self, hosts: &[Host], plan: &Plan) -> Result<Option<String>, Vec<String>> {
        self.out.note("measuring the round trips");
        let slowest = survey::slowest_link(self.remote, hosts, plan).await?;
        self.out.note(&format!("the slowest round trip takes {:.1} ms", slowest.as_secs_f64() * 1000.0));
        if plan.cluster.is_some() || self.request.rebuild.is_some() {
            let saved = self.request.rebuild.as_ref().and_then(|it| Some(&it.saved.as_ref()?.profile));
            let kept = plan.cluster.as_ref().map(|(_, cluster)| &cluster.profile).or(saved);
            if let Some(warning) = kept.and_then(|kept| profile::warning(slowest, kept)) {
                self.out.warn(&warning);
            }
            return Ok(kept.cloned());
        }
        let may_stall = !plan.peers.is_empty() || hosts.iter().any(|host| host.facts.has("virtual", "yes"));
        profile::choose(slowest, may_stall)
            .map(|chosen| Some(chosen.to_owned()))
            .map_err(|obstacle| vec![obstacle])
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
