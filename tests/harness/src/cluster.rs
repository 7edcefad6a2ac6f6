//! The test cluster: the hosts, their network, and an operator on the switch.

use std::path::{Path, PathBuf};
use std::process::Child;

use muster_dev::demo_service::Run;
use muster_test_support::PATIENCE;
use tempfile::TempDir;

use super::binaries::Binaries;
use super::tool::Finished;
use super::wait::Moment;
use super::{Api, Ctl, HarnessError, Host, Leases, Network, Operator, Stamps, sweep, tool, wait};

/// The number of voters in a cluster of three or more hosts.
const VOTERS: usize = 3;

/// A cluster of real processes. Dropping it kills the processes and removes the namespaces and files.
#[derive(Debug)]
pub struct Cluster {
    api: Api,
    hosts: Vec<Host>,
    outsiders: Vec<Host>,
    stamps: Stamps,
    token: String,
    operator: Operator,
    binaries: Binaries,
    /// Cleared by [`Cluster::without_cgroups`].
    has_cgroups: bool,
    // Removed last: the namespaces, then the files.
    network: Network,
    dir: TempDir,
}

impl Cluster {
    /// Creates configured and connected hosts, without starting any agent.
    ///
    /// # Errors
    /// If a system operation fails.
    pub fn prepare(hosts: usize) -> Result<Self, HarnessError> {
        let binaries = Binaries::find()?;
        let network = Network::new()?;
        let dir = tempfile::Builder::new()
            .prefix(&format!("{}{}-", sweep::DIRECTORY_PREFIX, std::process::id()))
            .tempdir();
        let dir = dir.map_err(HarnessError::io("a temporary directory"))?;
        let stamps = dir.path().join("stamps");
        std::fs::create_dir(&stamps).map_err(HarnessError::io("the directory of stamps"))?;
        let operator = Operator::default();
        let api = Api::new(&network.switch(), operator.clone())?;
        let stamps = Stamps::new(stamps);
        let mut cluster = Self {
            api,
            hosts: Vec::new(),
            outsiders: Vec::new(),
            stamps,
            token: String::new(),
            operator,
            binaries,
            has_cgroups: true,
            network,
            dir,
        };
        for _ in 0..hosts {
            cluster.add_host()?;
        }
        Ok(cluster)
    }

    /// Starts a cluster of `hosts` hosts, and waits until it is healthy.
    ///
    /// # Errors
    /// If it does not become healthy.
    pub fn start(hosts: usize) -> Result<Self, HarnessError> {
        let mut cluster = Self::prepare(hosts)?;
        cluster.form()?;
        Ok(cluster)
    }

    /// Selects the timing profile with which the prepared hosts will form the cluster.
    ///
    /// # Errors
    /// If the first host's configuration cannot be changed.
    pub fn with_profile(self, profile: &str) -> Result<Self, HarnessError> {
        self.hosts[0].reconfigure("[http]", &format!("[timing]\nprofile = {profile:?}\n\n[http]"))?;
        Ok(self)
    }

    /// Forms the cluster on prepared hosts: init, join, start.
    ///
    /// # Errors
    /// If it does not become healthy.
    pub fn form(&mut self) -> Result<(), HarnessError> {
        self.token = self.hosts[0].init()?;
        self.hosts[0].start()?;
        self.make_operator()?;
        self.wait_until_hosts_healthy(1)?;
        let (token, first) = (self.token.clone(), self.hosts[0].endpoint());
        for host in &mut self.hosts[1..] {
            host.join(&token, &first)?;
            host.start()?;
        }
        self.wait_until_healthy()
    }

    /// Removes the cgroups of all present and future hosts, so that their guards kill tasks instead of suspending them. Must precede
    /// [`Cluster::form`].
    ///
    /// # Errors
    /// If a system operation fails.
    pub fn without_cgroups(&mut self) -> Result<&mut Self, HarnessError> {
        self.hosts.iter_mut().try_for_each(Host::remove_cgroups)?;
        self.has_cgroups = false;
        Ok(self)
    }

    /// Checks that a run of an exclusive service continues, and was never suspended. The stamps alone cannot distinguish a short
    /// suspension from a busy machine.
    ///
    /// # Errors
    /// If the run has ended or was suspended, or another one was started.
    pub fn uninterrupted(&self, service: &str, run: &Run) -> Result<(), HarnessError> {
        self.stamps.untouched(service, run)?;
        self.not_suspended_since(&run.node, Moment(run.first_ns))
    }

    /// Checks that the running tasks of a host have not been suspended since `start`.
    ///
    /// # Errors
    /// If they have, or there is no such host.
    pub fn not_suspended_since(&self, node: &str, start: Moment) -> Result<(), HarnessError> {
        let host = self.hosts.iter().find(|host| host.name() == node);
        match host.ok_or_else(|| HarnessError::NoHost(node.to_owned()))?.resumes_since(start) {
            0 => Ok(()),
            count => Err(HarnessError::broken(format!("the tasks on {node} were suspended {count} times"))),
        }
    }

    /// The path of the operator's context file, which holds the key and the certificate.
    #[must_use]
    pub fn context(&self) -> PathBuf {
        self.dir().join("operator.toml")
    }

    /// The operator's credentials.
    #[must_use]
    pub fn operator(&self) -> &Operator {
        &self.operator
    }

    /// Creates the operator's user, as root on the first host. All later operations use this user.
    ///
    /// # Errors
    /// If no agent creates the user in time.
    pub fn make_operator(&self) -> Result<(), HarnessError> {
        let socket = format!("unix:{}", self.hosts[0].run_dir().join("api.sock").display());
        let context = self.context().display().to_string();
        let line = [
            "--endpoint",
            &socket,
            "-q",
            "--yes",
            "user",
            "create",
            "operator",
            "--role",
            "admin",
            "--out",
            &context,
        ];
        wait::try_until_with_backoff(PATIENCE, "the operator's certificate", || {
            let made = tool::run_inside(self.hosts[0].namespace(), &self.binaries.musterctl, &line)?;
            if made.is_transient_failure() { Ok(Err(made.text())) } else { made.success().map(|_| Ok(())) }
        })?;
        self.operator.become_user(&self.context())
    }

    /// Gives the operator a certificate of the current CA, as after a disaster recovery.
    ///
    /// # Errors
    /// If no agent issues it in time.
    pub fn replace_operator(&mut self) -> Result<(), HarnessError> {
        self.operator = Operator::default();
        self.api = self.second_api()?;
        self.make_operator()
    }

    /// Adds a host that is on the network but not part of the cluster, and returns its name.
    ///
    /// # Errors
    /// If a system operation fails.
    pub fn outsider(&mut self) -> Result<String, HarnessError> {
        let host = self.make_host("outsider")?;
        self.outsiders.push(host);
        Ok("outsider".to_owned())
    }

    /// A host that is not part of the cluster.
    ///
    /// # Errors
    /// If there is no such host.
    pub fn outside(&self, name: &str) -> Result<&Host, HarnessError> {
        let found = self.outsiders.iter().find(|h| h.name() == name);
        found.ok_or_else(|| HarnessError::NoHost(name.to_owned()))
    }

    /// A host that is not part of the cluster, for starting or stopping its processes.
    ///
    /// # Errors
    /// If there is no such host.
    pub fn outside_mut(&mut self, name: &str) -> Result<&mut Host, HarnessError> {
        let found = self.outsiders.iter_mut().find(|host| host.name() == name);
        found.ok_or_else(|| HarnessError::broken(format!("there is no outsider {name}")))
    }

    fn make_host(&mut self, name: &str) -> Result<Host, HarnessError> {
        let address = self.network.add_host(name)?;
        let namespace = self.network.namespace(name);
        let mut host =
            Host::new(name, namespace, address, self.dir.path().join(name), self.binaries.clone())?;
        if !self.has_cgroups {
            host.remove_cgroups()?;
        }
        Ok(host)
    }

    /// Gives each host a single CPU. The machine's CPUs are dealt out in turn. Must precede [`Cluster::form`].
    ///
    /// # Errors
    /// If the CPUs of this process cannot be read.
    pub fn with_one_cpu_per_host(mut self) -> Result<Self, HarnessError> {
        let allowed = nix::sched::sched_getaffinity(nix::unistd::Pid::from_raw(0))
            .map_err(|errno| HarnessError::io("reading the CPU affinity")(errno.into()))?;
        let cpus = (0..nix::sched::CpuSet::count()).filter(|cpu| allowed.is_set(*cpu) == Ok(true));

        for (host, cpu) in self.hosts.iter_mut().zip(cpus.cycle()) {
            host.bind_to_cpu(cpu);
        }
        Ok(self)
    }

    /// Adds a host without joining or starting it, and returns its name.
    ///
    /// # Errors
    /// If a system operation fails.
    pub fn add_host(&mut self) -> Result<String, HarnessError> {
        let name = format!("n{}", self.hosts.len() + 1);
        let host = self.make_host(&name)?;
        self.api.add(&name, &host.endpoint())?;
        self.hosts.push(host);
        Ok(name)
    }

    /// The host with this name.
    ///
    /// # Errors
    /// If there is no such host.
    pub fn host(&mut self, name: &str) -> Result<&mut Host, HarnessError> {
        let found = self.hosts.iter_mut().find(|h| h.name() == name);
        found.ok_or_else(|| HarnessError::NoHost(name.to_owned()))
    }

    /// Gives a host another address, and sends later requests there; see [`Host::readdress`].
    ///
    /// # Errors
    /// If a system operation fails.
    pub fn readdress(&mut self, name: &str, address: &str) -> Result<(), HarnessError> {
        self.host(name)?.readdress(address)?;
        let endpoint = self.host(name)?.endpoint();
        self.api.forget(name);
        self.api.add(name, &endpoint)
    }

    #[must_use]
    pub fn hosts(&self) -> &[Host] {
        &self.hosts
    }

    pub fn hosts_mut(&mut self) -> &mut [Host] {
        &mut self.hosts
    }

    /// The names of all hosts except these.
    #[must_use]
    pub fn others(&self, than: &[&str]) -> Vec<String> {
        self.hosts.iter().map(Host::name).filter(|n| !than.contains(n)).map(str::to_owned).collect()
    }

    /// The links between the hosts.
    #[must_use]
    pub fn network(&self) -> &Network {
        &self.network
    }

    /// Stamps of the services.
    #[must_use]
    pub fn stamps(&self) -> &Stamps {
        &self.stamps
    }

    #[must_use]
    pub fn binaries(&self) -> &Binaries {
        &self.binaries
    }

    /// A directory for files of a case.
    #[must_use]
    pub fn dir(&self) -> PathBuf {
        self.dir.path().to_owned()
    }

    /// The token that `init` printed.
    #[must_use]
    pub fn token(&self) -> &str {
        &self.token
    }

    /// Starts watching the leases of all hosts.
    ///
    /// # Errors
    /// If a socket cannot be opened inside a host.
    pub fn watch_leases(&self) -> Result<Leases, HarnessError> {
        let inside = self.hosts.iter().map(|host| (host.name().to_owned(), host.namespace().to_owned()));
        Leases::watch(inside.collect())
    }

    #[must_use]
    pub fn api(&self) -> &Api {
        &self.api
    }

    pub(crate) fn api_mut(&mut self) -> &mut Api {
        &mut self.api
    }

    /// Another API client, for a separate thread of a case.
    ///
    /// # Errors
    /// If it cannot be created.
    pub fn second_api(&self) -> Result<Api, HarnessError> {
        let mut api = Api::new(&self.network.switch(), self.operator.clone())?;
        for host in &self.hosts {
            api.add(host.name(), &host.endpoint())?;
        }
        Ok(api)
    }

    /// A `musterctl` command on the switch, as the operator and with the endpoints of all agents.
    pub fn ctl(&self, args: &[&str]) -> Ctl<'_> {
        Ctl::new(args, move |args| self.musterctl(args))
    }

    /// Makes one attempt of [`Cluster::ctl`], for a caller that polls or expects a timeout.
    ///
    /// # Errors
    /// If it cannot be started. Its exit status is not checked.
    pub fn musterctl(&self, args: &[&str]) -> Result<Finished, HarnessError> {
        let line = self.operators_line(args);
        let line: Vec<&str> = line.iter().map(String::as_str).collect();
        tool::run_inside(&self.network.switch(), &self.binaries.musterctl, &line)
    }

    /// Starts `musterctl` in the same way, and appends its output to `log`.
    ///
    /// # Errors
    /// If it cannot be started.
    pub fn start_musterctl(&self, args: &[&str], log: &Path) -> Result<Child, HarnessError> {
        let line = self.operators_line(args);
        let line: Vec<&str> = line.iter().map(String::as_str).collect();
        tool::spawn_inside(&self.network.switch(), &self.binaries.musterctl, &line, log)
    }

    fn operators_line(&self, args: &[&str]) -> Vec<String> {
        let endpoints = self.hosts.iter().flat_map(|host| ["--endpoint".to_owned(), host.endpoint()]);
        let context = Some(self.context()).filter(|path| path.exists());
        let context =
            context.into_iter().flat_map(|path| ["--context".to_owned(), path.display().to_string()]);
        endpoints.chain(context).chain(args.iter().map(|&arg| arg.to_owned())).collect()
    }

    /// Joins and starts a prepared host.
    ///
    /// # Errors
    /// If it cannot join.
    pub fn join(&mut self, node: &str, role: &str) -> Result<(), HarnessError> {
        let (token, first) = (self.token().to_owned(), self.hosts()[0].endpoint());
        let host = self.host(node)?;
        host.configure(role)?;
        host.join(&token, &first)?;
        host.start()
    }

    /// Waits until every agent is ready, every node is alive, every voter votes and every service is in its desired state.
    /// Unless a host runs a release, every voter is then in its process: a later move would reset its ages and delay a failover.
    ///
    /// # Errors
    /// [`HarnessError::TimedOut`], or an error if an agent has exited.
    pub fn wait_until_healthy(&mut self) -> Result<(), HarnessError> {
        self.wait_until_hosts_healthy(self.hosts.len())?;
        let is_one_build = self.hosts.iter().all(|host| host.has_installed(&self.binaries));
        if is_one_build { self.until_voter_processes_run() } else { Ok(()) }
    }

    /// Waits until the agent of every voter reports that its voter process acknowledges heartbeats.
    ///
    /// # Errors
    /// [`HarnessError::TimedOut`].
    pub fn until_voter_processes_run(&self) -> Result<(), HarnessError> {
        self.api.until(PATIENCE, "the voter processes to run", |status| {
            let voters = status.voting.as_ref().map(|voting| &voting.voters).ok_or("no voters are shown")?;
            for host in self.hosts.iter().filter(|host| voters.iter().any(|voter| voter == host.name())) {
                if !host.get("/metrics")?.lines().any(|line| line == "muster_voter_process 1") {
                    return Err(format!("muster_voter_process is not 1 on {}", host.name()));
                }
            }
            Ok(())
        })
    }

    fn wait_until_hosts_healthy(&mut self, hosts: usize) -> Result<(), HarnessError> {
        for host in &mut self.hosts {
            host.check()?;
        }
        for host in self.hosts.iter().filter(|host| host.has_agent()) {
            wait::until(PATIENCE, &format!("the agent of {} to be ready", host.name()), || host.ready())?;
        }
        let voters = if hosts < VOTERS { 1 } else { VOTERS };
        self.api.until(PATIENCE, "the cluster to be whole", |status| {
            let alive = status.nodes.iter().filter(|n| n.state == "alive" && n.agent != "down").count();
            let ill: Vec<_> = status
                .services
                .iter()
                .filter(|s| s.state != "running" && s.state != "stopped")
                .map(|s| format!("{} is {}: {}", s.name, s.state, s.reason))
                .collect();
            let (all, up) = (status.voters, status.voters_alive);
            let is_whole = alive == hosts
                && usize::try_from(all).is_ok_and(|v| v >= voters)
                && up == all
                && ill.is_empty();
            if is_whole {
                return Ok(());
            }
            let nodes: Vec<_> = status
                .nodes
                .iter()
                .map(|n| format!("{} {} {} agent {}", n.name, n.role, n.state, n.agent))
                .collect();
            Err(format!("{}; voters {up} of {all}; {}", nodes.join(", "), ill.join(", ")))
        })
    }

    /// The last lines of every log, for a case that failed.
    #[must_use]
    pub fn logs(&self, lines: usize) -> String {
        let each = self.hosts.iter().map(|host| {
            let (agent, guard) = (host.log_tail(lines), host.guard_log_tail(lines / 2));
            format!("--- agent {}\n{agent}\n--- guard {}\n{guard}\n", host.name(), host.name())
        });
        each.collect()
    }
}

impl Drop for Cluster {
    fn drop(&mut self) {
        for host in self.hosts.iter_mut().chain(&mut self.outsiders) {
            if let Err(error) = host.end() {
                eprintln!("cleaning up {}: {error}", host.name());
            }
        }
    }
}
