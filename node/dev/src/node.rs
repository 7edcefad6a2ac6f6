//! One node of a development cluster: its agent, its guard and its files.

use std::net::{IpAddr, Ipv4Addr, SocketAddr};
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::time::Duration;

use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;

use super::netns::{self, Network};
use super::ports::Reservation;
use super::{DevError, earlier, paths, private_root};
use muster_base::clock;
use muster_config::Config;
use muster_config::ingress::IngressSection;
use muster_guard::process_stat::ProcessStat;

/// How long a process may take to stop gracefully.
pub(super) const STOP_TIMEOUT: Duration = Duration::from_secs(5);
/// The port of the first agent, if it is free; on loopback the others follow in steps of ten.
const FIRST_PORT: u16 = 7420;
/// The port of each node's DNS server, if it is free.
const DNS_PORT: u16 = 8600;
/// The ports of the ingress on loopback, if they are free. An ordinary user cannot open 80 and 443.
const INGRESS_PORTS: [u16; 2] = [8480, 8443];

/// The settings of a new node.
pub(super) struct Settings<'a> {
    pub name: &'a str,
    /// From 1.
    pub number: u8,
    pub zone: &'a str,
    pub timing: Option<&'a str>,
    /// The agent's address if there is no network.
    pub loopback: Ipv4Addr,
}

/// The listeners of an agent.
#[derive(Clone, Copy)]
pub(super) struct Addresses {
    pub grpc: SocketAddr,
    pub http: SocketAddr,
    pub dns: Option<SocketAddr>,
    /// For HTTP and HTTPS, unless the ingress has its default addresses.
    pub ingress: Option<[SocketAddr; 2]>,
}

/// One agent and its guard.
pub(super) struct DevNode {
    name: String,
    dir: PathBuf,
    addresses: Addresses,
    /// The network namespace of its processes, if it is not the host's.
    namespace: Option<String>,
    agent: Option<Child>,
    _ports: Vec<Reservation>,
}

impl Settings<'_> {
    /// The address of its instances, published ports, routes and DNS server if there is no network. Each node has its own, so that
    /// all can use the same ports.
    fn service_ip(&self) -> Ipv4Addr {
        Ipv4Addr::new(127, 0, 0, self.number)
    }
}

impl DevNode {
    /// Creates the node's files, and its namespace if there is a network. A node from an earlier run keeps its addresses.
    pub(super) fn create(
        dir: &Path,
        settings: &Settings<'_>,
        network: Option<&Network>,
    ) -> Result<Self, DevError> {
        let Settings { name, number, loopback, .. } = *settings;
        earlier::end_processes(&dir.join(name))?;
        let known = earlier::addresses(&dir.join(name));
        let mut ports = Vec::new();
        let addresses = match (network, known) {
            (_, Some(known)) if known.grpc.ip().is_loopback() == network.is_some() => {
                return Err(DevError::OtherNetwork { dir: dir.to_owned(), in_namespaces: network.is_none() });
            }
            (Some(network), _) => {
                let ip = network.connect(name, number)?;
                let [grpc, http, dns] =
                    [FIRST_PORT, FIRST_PORT + 1, DNS_PORT].map(|port| SocketAddr::new(ip, port));
                known.unwrap_or(Addresses { grpc, http, dns: Some(dns), ingress: None })
            }
            (None, Some(known)) => {
                for address in [known.grpc, known.http]
                    .into_iter()
                    .chain(known.dns)
                    .chain(known.ingress.into_iter().flatten())
                {
                    ports.push(Reservation::exactly(address)?);
                }
                known
            }
            (None, None) => {
                let port = FIRST_PORT + u16::from(number - 1) * 10;
                ports.extend([Reservation::near(loopback, port)?, Reservation::near(loopback, port + 1)?]);
                ports.push(Reservation::near(settings.service_ip(), DNS_PORT)?);
                for port in INGRESS_PORTS {
                    ports.push(Reservation::near(settings.service_ip(), port)?);
                }
                let [grpc, http, dns, plain, secure] = std::array::from_fn(|index| ports[index].address);
                Addresses { grpc, http, dns: Some(dns), ingress: Some([plain, secure]) }
            }
        };
        let namespace = network.map(|network| network.of(name));
        let name = name.to_owned();
        let node = Self { dir: dir.join(&name), addresses, namespace, agent: None, name, _ports: ports };
        std::fs::create_dir_all(&node.dir).map_err(DevError::io(format!("{}", node.dir.display())))?;
        if known.is_none() {
            node.write_config(settings)?;
        }
        Ok(node)
    }

    /// Whether it belongs to a cluster already.
    pub(super) fn is_member(&self) -> bool {
        earlier::is_member(&self.dir)
    }

    pub(super) fn name(&self) -> &str {
        &self.name
    }

    /// The address of its agent.
    pub(super) fn address(&self) -> String {
        self.addresses.grpc.to_string()
    }

    pub(super) fn ip(&self) -> IpAddr {
        self.addresses.grpc.ip()
    }

    /// Copies the program into the node's directory, and returns the path of the copy.
    pub(super) fn install(&self, exe: &Path) -> Result<PathBuf, DevError> {
        let copy = self.dir.join("muster");
        std::fs::copy(exe, &copy).map_err(DevError::io(format!("creating {}", copy.display())))?;
        Ok(copy)
    }

    pub(super) fn http_address(&self) -> SocketAddr {
        self.addresses.http
    }

    pub(super) fn ingress_addresses(&self) -> Option<[SocketAddr; 2]> {
        self.addresses.ingress
    }

    pub(super) fn dns_address(&self) -> Option<SocketAddr> {
        self.addresses.dns
    }

    /// The address at which it serves routes over HTTPS.
    pub(super) fn https_address(&self) -> SocketAddr {
        let default = SocketAddr::new(self.ip(), IngressSection::default().https_port);
        self.addresses.ingress.map_or(default, |[_, https]| https)
    }

    /// The parent of its own `/var/lib` and `/run`, if it has them. They remain in use when the cluster is resumed.
    pub(super) fn private_root(&self) -> Option<PathBuf> {
        Some(paths::private_root(&self.dir)).filter(|root| root.is_dir())
    }

    pub(super) fn namespace(&self) -> Option<&str> {
        self.namespace.as_deref()
    }

    fn config_path(&self) -> PathBuf {
        self.dir.join("agent.toml")
    }

    fn write_config(&self, settings: &Settings<'_>) -> Result<(), DevError> {
        let Addresses { grpc, http, dns, ingress } = self.addresses;
        let shared_ip = self.namespace.is_none().then(|| settings.service_ip());
        let parts = [
            Some(format!(
                "[node]\nname = {:?}\ndata_dir = {:?}\nrun_dir = {:?}\nlisten = [\"{grpc}\"]\n",
                self.name,
                self.dir.join("data").display().to_string(),
                self.dir.join("run").display().to_string(),
            )),
            shared_ip.map(|ip| format!("service_address = [\"{ip}\"]\n")),
            Some(format!("\n[node.labels]\nzone = {:?}\n\n[http]\nlisten = [\"{http}\"]\n", settings.zone)),
            dns.map(|dns| format!("\n[dns]\nlisten = [\"{dns}\"]\n")),
            shared_ip.map(|ip| format!("\n[balancer]\nlisten = [\"{ip}\"]\n")),
            ingress.map(|[plain, secure]| {
                let ip = plain.ip();
                let http = plain.port();
                let https = secure.port();
                format!("\n[ingress]\nlisten = [\"{ip}\"]\nhttp_port = {http}\nhttps_port = {https}\n")
            }),
            settings.timing.map(|profile| format!("\n[timing]\nprofile = {profile:?}\n")),
        ];
        let text: String = parts.into_iter().flatten().collect();
        std::fs::write(self.config_path(), text)
            .map_err(DevError::io(format!("{}", self.config_path().display())))
    }

    pub(super) fn config(&self) -> Result<Config, DevError> {
        muster_config::load(Some(&self.config_path()), &[]).map_err(|e| DevError::Broken(e.to_string()))
    }

    #[allow(
        clippy::disallowed_methods,
        reason = "a development cluster's agents are children of this program"
    )]
    pub(super) fn start(&mut self, exe: &Path) -> Result<(), DevError> {
        let log_path = self.dir.join("agent.log");
        let log = std::fs::OpenOptions::new().create(true).append(true).open(&log_path);
        let log = log.map_err(DevError::io(format!("{}", log_path.display())))?;
        let errors = log.try_clone().map_err(DevError::io("duplicating a descriptor"))?;
        let mut command = Command::new(exe);
        command
            .arg("agent")
            .arg("--config")
            .arg(self.config_path())
            .args(["--start-guard", "always"])
            .stdin(Stdio::null())
            .stdout(log)
            .stderr(errors);
        let root = self.private_root();
        let started = match &self.namespace {
            None => command.spawn(),
            // A child inherits the namespace of the thread that starts it, and so will its guard.
            Some(namespace) => netns::inside(namespace, || {
                root.as_deref().map_or(Ok(()), private_root::enter)?;
                command.spawn()
            })?,
        };
        self.agent = Some(started.map_err(DevError::io(format!("starting agent {}", self.name)))?);
        Ok(())
    }

    fn guard_pid_path(&self) -> PathBuf {
        self.dir.join("run").join("guard.pid")
    }

    /// The guard's process ID, from the guard's file.
    pub(super) fn guard_pid(&self) -> Option<Pid> {
        let text = std::fs::read_to_string(self.guard_pid_path()).ok()?;
        text.trim().parse().ok().map(Pid::from_raw)
    }

    fn agent_pid(&self) -> Option<Pid> {
        let id = self.agent.as_ref()?.id();
        i32::try_from(id).ok().map(Pid::from_raw)
    }

    pub(super) fn pids(&self) -> Vec<String> {
        [self.agent_pid(), self.guard_pid()].into_iter().flatten().map(|p| p.to_string()).collect()
    }

    /// Returns whether the agent's process exists.
    pub(super) fn is_running(&mut self) -> bool {
        self.agent.as_mut().is_some_and(|agent| matches!(agent.try_wait(), Ok(None)))
    }

    /// Kills agent and guard at once, as a crash of the host would.
    pub(super) fn crash(&mut self) -> Result<(), DevError> {
        let agent = if self.is_running() { self.agent_pid() } else { None };
        for pid in [self.guard_pid(), agent].into_iter().flatten() {
            end(pid, Signal::SIGKILL);
        }
        // Another process may get the guard's ID while the node is down. The file is absent if no guard has started.
        let _removed = std::fs::remove_file(self.guard_pid_path());
        if let Some(mut agent) = self.agent.take() {
            agent.wait().map_err(DevError::io("waiting for a killed agent"))?;
        }
        Ok(())
    }

    pub(super) fn check(&mut self) -> Result<(), DevError> {
        let Some(agent) = self.agent.as_mut() else { return Ok(()) };
        let ended = agent.try_wait().map_err(DevError::io("checking an agent's process"))?;
        let Some(status) = ended else { return Ok(()) };
        let log = self.dir.join("agent.log");
        let text = std::fs::read_to_string(&log).unwrap_or_default();
        let lines: Vec<&str> = text.lines().collect();
        let tail = lines[lines.len().saturating_sub(10)..].join("\n");
        Err(DevError::AgentEnded { node: self.name.clone(), status: status.to_string(), log, tail })
    }

    pub(super) async fn stop_agent(&mut self) {
        let Some(mut agent) = self.agent.take() else { return };
        if let Ok(id) = i32::try_from(agent.id()) {
            end(Pid::from_raw(id), Signal::SIGTERM);
        }
        let until = clock::monotonic() + STOP_TIMEOUT;
        while matches!(agent.try_wait(), Ok(None)) {
            if clock::monotonic() > until {
                // It did not stop gracefully, and killing it is good enough here.
                let _killed = agent.kill();
                let _reaped = agent.wait();
                return;
            }
            tokio::time::sleep(Duration::from_millis(10)).await;
        }
    }
}

/// Sends a signal.
pub(super) fn end(pid: Pid, signal: Signal) {
    // It may have exited already.
    let _sent = kill(pid, signal);
}

/// Whether a process still runs; a zombie does not.
pub(super) fn is_alive(pid: Pid) -> bool {
    let stat = std::fs::read_to_string(format!("/proc/{pid}/stat")).unwrap_or_default();
    ProcessStat::parse(&stat).is_some_and(|stat| stat.is_zombie() == Some(false))
}
