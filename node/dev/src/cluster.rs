//! The processes, files and namespaces of a development cluster.

use std::fs::File;
use std::net::Ipv4Addr;
use std::path::{Path, PathBuf};
use std::time::Duration;

use muster_core::spec::Enforcement;
use nix::fcntl::{Flock, FlockArg};
use nix::sys::signal::Signal;
use nix::unistd::Pid;

use super::example::shop;
use super::netns::{self, Network};
use super::node::{self, DevNode, STOP_TIMEOUT, Settings};
use super::ports::Reservation;
use super::registry::{Entry, Place};
use super::{Dev, Enrollment, Example};
use super::{DevError, earlier, enforcement, paths, print_line};
use muster_base::clock;

/// The polling interval for the agent processes.
const LOOK_EVERY: Duration = Duration::from_millis(100);
/// The number of names tried for a new directory. Killed clusters with the same process ID may have left theirs behind.
const DIRECTORY_TRIES: u32 = 100;

/// A cluster of processes.
pub(super) struct DevCluster {
    dir: PathBuf,
    /// Whether `dir` was created by this run, so that all of it may be removed.
    own_dir: bool,
    keep: bool,
    exe: PathBuf,
    /// The program that the agents run: `exe`, or a copy of it.
    agent_exe: PathBuf,
    /// With an example, agents on loopback have different addresses, so that its servers can use one port.
    example: Option<Example>,
    timing: Option<String>,
    names: Vec<String>,
    /// Whether an earlier run left its cluster there.
    is_earlier: bool,
    nodes: Vec<DevNode>,
    network: Option<Network>,
    place: Option<Place>,
    /// The ports of an example's service.
    ports: Vec<Reservation>,
    token: String,
    /// The enforcement of the nodes, known once they have joined.
    pub(super) enforcement: Enforcement,
    enrollment: &'static dyn Enrollment,
    /// Excludes another `muster dev` that uses the same files.
    _lock: Flock<File>,
}

impl DevCluster {
    /// Creates only the directory of a cluster.
    pub(super) fn create(args: &Dev, enrollment: &'static dyn Enrollment) -> Result<Self, DevError> {
        if args.netns && !nix::unistd::geteuid().is_root() {
            return Err(DevError::NeedsRoot { operation: "creating network namespaces" });
        }
        let exe = std::env::current_exe().map_err(DevError::io("finding the path of this program"))?;
        let own_dir = args.dir.is_none();
        let dir = match &args.dir {
            Some(dir) => dir.clone(),
            None => new_directory(&std::env::temp_dir())?,
        };
        if let Some(path) = foreign_file(&dir) {
            return Err(DevError::WouldDelete { path });
        }
        let stamps = paths::stamps(&dir);
        std::fs::create_dir_all(&stamps).map_err(DevError::io(format!("{}", dir.display())))?;
        let dir = dir.canonicalize().map_err(DevError::io(format!("{}", dir.display())))?;
        let network = args.netns.then(|| Network::named(&format!("muster-dev-{}", std::process::id())));
        let lock = lock(&dir)?;
        let left = earlier::nodes(&dir);
        if left > 0 && (args.tour || args.example.is_some()) {
            return Err(DevError::NotEmpty { dir });
        }
        let shop = paths::shop_example(&dir);
        if args.example == Some(Example::Shop) && shop.symlink_metadata().is_ok() {
            return Err(DevError::Example(format!("{} already exists: use another --dir", shop.display())));
        }
        Ok(Self {
            dir,
            own_dir,
            enforcement: Enforcement::Kernel,
            keep: args.keep,
            agent_exe: exe.clone(),
            exe,
            example: args.example,
            timing: args.timing.clone(),
            // No node of an existing cluster may be omitted, because it may be a voter.
            names: (1..=args.nodes.max(left)).map(|number| format!("n{number}")).collect(),
            is_earlier: left > 0,
            nodes: Vec::new(),
            network,
            place: None,
            ports: Vec::new(),
            token: String::new(),
            enrollment,
            _lock: lock,
        })
    }

    /// Registers the cluster, and creates its namespaces and the nodes' files.
    pub(super) fn prepare(&mut self) -> Result<(), DevError> {
        self.enter()?;
        if let Some(network) = &self.network {
            network.create()?;
        }
        for (number, name) in (1..).zip(&self.names) {
            let loopback = Ipv4Addr::new(127, 0, 0, if self.example.is_some() { number } else { 1 });
            let zone = if self.is_shop() { shop::ZONES.get(usize::from(number - 1)) } else { None };
            let zone = zone.copied().unwrap_or(name.as_str());
            let settings = Settings { name, number, zone, timing: self.timing.as_deref(), loopback };
            self.nodes.push(DevNode::create(&self.dir, &settings, self.network.as_ref())?);
        }
        Ok(())
    }

    /// Runs the agents from a copy of this program in the cluster's directory, where tasks of other users can execute it.
    pub(super) fn use_copy_of_program(&mut self) -> Result<(), DevError> {
        self.agent_exe = self.nodes[0].install(&self.exe)?;
        Ok(())
    }

    /// Returns a port for a service: `preferred`, or an alternative if the nodes share this machine's network and it is in use.
    pub(super) fn reserve_port(&mut self, preferred: u16) -> Result<u16, DevError> {
        if self.network.is_some() {
            return Ok(preferred);
        }
        let reservation = Reservation::near(Ipv4Addr::LOCALHOST, preferred)?;
        let port = reservation.address.port();
        self.ports.push(reservation);
        Ok(port)
    }

    fn enter(&mut self) -> Result<(), DevError> {
        if !nix::unistd::geteuid().is_root() {
            return Ok(());
        }
        let entry = Entry {
            pid: std::process::id(),
            started_ms: clock::wall_now().0,
            dir: self.dir.clone(),
            remove_dir: self.own_dir && !self.keep,
            nodes: self.names.clone(),
            namespaces: self.network.as_ref().map(|network| network.prefix().to_owned()),
        };
        match Place::take(&entry) {
            Ok(place) => self.place = Some(place),
            Err(error) if self.network.is_some() => return Err(error),
            // On loopback, the registry is used only for the messages of 'muster dev cut'.
            Err(error) => {
                print_line(&format!("cannot register this cluster in the list of running clusters: {error}"))
            }
        }
        Ok(())
    }

    pub(super) fn dir(&self) -> &Path {
        &self.dir
    }

    pub(super) fn stamps(&self) -> PathBuf {
        paths::stamps(&self.dir)
    }

    pub(super) fn exe(&self) -> &Path {
        &self.exe
    }

    /// Whether an earlier run left its cluster there.
    pub(super) fn is_earlier(&self) -> bool {
        self.is_earlier
    }

    /// Whether it runs the example `shop`.
    pub(super) fn is_shop(&self) -> bool {
        self.example == Some(Example::Shop)
    }

    /// Whether its nodes have their own `/var/lib` and `/run`.
    pub(super) fn has_private_roots(&self) -> bool {
        self.nodes.iter().any(|node| node.private_root().is_some())
    }

    /// Whether some node has still to join.
    pub(super) fn lacks_members(&self) -> bool {
        self.nodes.iter().any(|node| !node.is_member())
    }

    /// Sets the token with which further nodes join.
    pub(super) fn invite(&mut self, token: String) {
        self.token = token;
    }

    pub(super) fn size(&self) -> usize {
        self.nodes.len()
    }

    pub(super) fn nodes(&self) -> &[DevNode] {
        &self.nodes
    }

    /// The agents' sockets.
    pub(super) fn sockets(&self) -> Vec<PathBuf> {
        self.names.iter().map(|name| paths::api_socket(&self.dir, name)).collect()
    }

    /// The namespaces, if the nodes have some.
    pub(super) fn network(&self) -> Option<&Network> {
        self.network.as_ref()
    }

    pub(super) fn require_network(&self) -> Result<&Network, DevError> {
        self.network().ok_or_else(|| DevError::NotNamespaces { dir: self.dir.clone() })
    }

    /// Writes the context file. It may contain a key, so only its owner can read it.
    pub(super) fn write_context(&self, text: &str) -> Result<PathBuf, DevError> {
        use std::io::Write;
        use std::os::unix::fs::OpenOptionsExt;
        let path = paths::context(&self.dir);
        let file =
            std::fs::OpenOptions::new().create(true).truncate(true).write(true).mode(0o600).open(&path);
        file.and_then(|mut file| file.write_all(text.as_bytes()))
            .map_err(DevError::io(format!("{}", path.display())))?;
        Ok(path)
    }

    /// Writes an example service that records when and where it runs.
    pub(super) fn write_example(&self) -> Result<PathBuf, DevError> {
        let path = paths::example(&self.dir);
        let text = format!(
            "[[service]]\nname = \"hello\"\nmode = \"exclusive\"\n{}\n[[service.task]]\nname = \"stamp\"\n\
             [service.task.exec]\ncommand = [{:?}, \"stamp\", {:?}]\n",
            enforcement::setting(self.enforcement),
            self.exe.display().to_string(),
            self.stamps().display().to_string()
        );
        std::fs::write(&path, text).map_err(DevError::io(format!("{}", path.display())))?;
        Ok(path)
    }

    /// Initialises the cluster on the first node and starts its agent.
    pub(super) fn start_first(&mut self) -> Result<(), DevError> {
        let config = self.nodes[0].config()?;
        self.token = self
            .enrollment
            .init(&config, "dev")
            .map_err(|e| DevError::Broken(format!("init failed: {e}")))?;
        self.nodes[0].start(&self.agent_exe)
    }

    /// Starts the agents that belong to the cluster already.
    pub(super) fn start_members(&mut self) -> Result<(), DevError> {
        self.nodes.iter_mut().filter(|node| node.is_member()).try_for_each(|node| node.start(&self.agent_exe))
    }

    /// Joins and starts all the other agents.
    pub(super) async fn start_others(&mut self) -> Result<(), DevError> {
        let member = self.nodes.iter().find(|node| node.is_member()).map(DevNode::address);
        let agents: Vec<String> = member.into_iter().collect();
        for node in self.nodes.iter_mut().filter(|node| !node.is_member()) {
            let config = node.config()?;
            let joining = self.enrollment.join(&config, &self.token, &agents);
            let joined = match node.namespace() {
                None => joining.await,
                Some(namespace) => netns::block_on_inside(namespace, joining)?,
            };
            joined.map_err(|e| DevError::Broken(format!("{} could not join: {e}", node.name())))?;
            node.start(&self.agent_exe)?;
        }
        Ok(())
    }

    pub(super) fn node_mut(&mut self, name: &str) -> Result<&mut DevNode, DevError> {
        let found = self.nodes.iter_mut().find(|n| n.name() == name);
        found.ok_or_else(|| DevError::Broken(format!("there is no agent {name}")))
    }

    /// Restarts an agent, which restarts its guard.
    pub(super) fn start_again(&mut self, name: &str) -> Result<(), DevError> {
        let exe = self.agent_exe.clone();
        self.node_mut(name)?.start(&exe)
    }

    /// Simulates a power failure of these hosts. They are disconnected first, so that their peers get no TCP resets.
    pub(super) fn power_off(&mut self, names: &[String]) -> Result<(), DevError> {
        let network = self.require_network()?.clone();
        names.iter().try_for_each(|name| network.cut(name))?;
        names.iter().try_for_each(|name| self.node_mut(name)?.crash())?;
        network.kill_in(&names.iter().map(|name| network.of(name)).collect::<Vec<_>>())
    }

    /// Reverses [`Self::power_off`].
    pub(super) fn power_on(&mut self, name: &str) -> Result<(), DevError> {
        self.require_network()?.heal(name)?;
        self.start_again(name)
    }

    /// Fails if an agent that should be running has exited.
    pub(super) fn check(&mut self) -> Result<(), DevError> {
        self.nodes.iter_mut().try_for_each(DevNode::check)
    }

    /// Waits until an agent exits unexpectedly, and returns the error.
    pub(super) async fn wait_for_agent_exit(&mut self) -> DevError {
        loop {
            if let Err(ended) = self.check() {
                return ended;
            }
            tokio::time::sleep(LOOK_EVERY).await;
        }
    }

    /// Stops every process that was started: first the agents, then the guards, which stop their tasks. Then removes the
    /// namespaces.
    pub(super) async fn stop(&mut self) -> Result<(), DevError> {
        for node in &mut self.nodes {
            node.stop_agent().await;
        }
        let guards: Vec<Pid> = self.nodes.iter().filter_map(DevNode::guard_pid).collect();
        for guard in &guards {
            node::end(*guard, Signal::SIGTERM);
        }
        let until = clock::monotonic() + STOP_TIMEOUT;
        while guards.iter().any(|g| node::is_alive(*g)) && clock::monotonic() < until {
            tokio::time::sleep(Duration::from_millis(10)).await;
        }
        for guard in guards.iter().filter(|g| node::is_alive(**g)) {
            node::end(*guard, Signal::SIGKILL);
        }
        let Some(network) = &self.network else { return Ok(()) };
        // Tasks that outlast their killed guard for a moment could still write files.
        let killed = network.kill_in(&self.names.iter().map(|name| network.of(name)).collect::<Vec<_>>());
        network.remove().and(killed)
    }

    pub(super) fn remove_files(&self) -> Result<(), DevError> {
        if self.own_dir {
            return std::fs::remove_dir_all(&self.dir)
                .map_err(DevError::io(format!("removing {}", self.dir.display())));
        }
        // In a directory given by the user, pre-existing files are kept.
        let directories = self.names.iter().map(|name| self.dir.join(name)).chain([self.stamps()]);
        let directories = directories.chain(self.is_shop().then(|| paths::shop_example(&self.dir)));
        for directory in directories.filter(|d| d.exists()) {
            std::fs::remove_dir_all(&directory)
                .map_err(DevError::io(format!("removing {}", directory.display())))?;
        }
        let mut files = vec![paths::context(&self.dir), paths::example(&self.dir), paths::lock(&self.dir)];
        match self.example {
            Some(Example::Postgres) => {
                files.extend([paths::postgres_example(&self.dir), paths::password_file(&self.dir)]);
            }
            Some(Example::Web) => {
                files.extend([paths::web_example(&self.dir), paths::web_certificate(&self.dir)])
            }
            Some(Example::Shop) | None => {}
        }
        for file in files.iter().filter(|f| f.exists()) {
            std::fs::remove_file(file).map_err(DevError::io(format!("removing {}", file.display())))?;
        }
        Ok(())
    }
}

/// An existing file or directory that a run would overwrite or delete, unless an earlier run has used this directory.
fn foreign_file(dir: &Path) -> Option<PathBuf> {
    if paths::lock(dir).exists() {
        return None;
    }

    let files = [
        paths::context,
        paths::example,
        paths::stamps,
        paths::postgres_example,
        paths::password_file,
        paths::web_example,
        paths::web_certificate,
    ];
    let nodes = (1..=earlier::NODES_MAX).map(|number| dir.join(format!("n{number}")));
    files.iter().map(|path| path(dir)).chain(nodes).find(|path| path.symlink_metadata().is_ok())
}

fn lock(dir: &Path) -> Result<Flock<File>, DevError> {
    let path = paths::lock(dir);
    let file = File::options().create(true).truncate(false).write(true).open(&path);
    let file = file.map_err(DevError::io(path.display().to_string()))?;
    Flock::lock(file, FlockArg::LockExclusiveNonblock).map_err(|_| DevError::InUse { dir: dir.to_owned() })
}

/// Creates a new directory. It must not exist yet, because other users can create one in the system's temporary directory.
fn new_directory(parent: &Path) -> Result<PathBuf, DevError> {
    let pid = std::process::id();
    let names = (1..=DIRECTORY_TRIES).map(|n| match n {
        1 => format!("muster-dev-{pid}"),
        n => format!("muster-dev-{pid}-{n}"),
    });
    let mut last = std::io::Error::from(std::io::ErrorKind::AlreadyExists);
    for dir in names.map(|name| parent.join(name)) {
        match std::fs::create_dir(&dir) {
            Ok(()) => return Ok(dir),
            Err(error) if error.kind() == std::io::ErrorKind::AlreadyExists => last = error,
            Err(error) => return Err(DevError::io(format!("{}", dir.display()))(error)),
        }
    }
    Err(DevError::io(format!("creating a directory in {}", parent.display()))(last))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_files_of_an_earlier_run_may_be_replaced() {
        for name in ["context.toml", "n2"] {
            let dir = tempfile::tempdir().unwrap();
            std::fs::write(dir.path().join("notes.txt"), "").unwrap();
            assert_eq!(foreign_file(dir.path()), None);
            std::fs::write(dir.path().join(name), "").unwrap();
            assert_eq!(foreign_file(dir.path()), Some(dir.path().join(name)));
            drop(lock(dir.path()).unwrap());
            assert_eq!(foreign_file(dir.path()), None);
        }
    }
}
