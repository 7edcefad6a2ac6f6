//! The network namespaces of the hosts and of the switch between them, and link faults.

use std::fs::File;
use std::path::Path;

use nix::sched::{CloneFlags, setns};

use super::{HarnessError, sweep, tool};

/// Hosts are 10.77.0.1, .2, …. The switch, where operators and clients run, is .254. Other runs have their own namespaces, and do
/// not see these addresses.
const SUBNET: &str = "10.77.0";
const SWITCH_ADDRESS: u8 = 254;

/// The state of the hosts' links during a blackout.
#[derive(Clone, Copy, Debug)]
pub enum Carrier {
    /// The switch stops forwarding.
    Kept,
    /// The switch loses power.
    Lost,
}

/// The namespaces of one cluster.
#[derive(Debug)]
pub struct Network {
    prefix: String,
    hosts: Vec<String>,
}

impl Network {
    /// Creates the switch.
    ///
    /// # Errors
    /// If a system operation fails.
    pub fn new() -> Result<Self, HarnessError> {
        // Several clusters may exist in one process, one after the other or at once.
        static COUNT: std::sync::atomic::AtomicU32 = std::sync::atomic::AtomicU32::new(0);
        let count = COUNT.fetch_add(1, std::sync::atomic::Ordering::Relaxed);
        sweep::sweep();
        let prefix = format!("{}{}-{count}", sweep::NAMESPACE_PREFIX, std::process::id());
        let network = Self { prefix, hosts: Vec::new() };
        let switch = network.switch();
        tool::ip(&format!("netns add {switch}"))?;
        tool::ip(&format!("-n {switch} link set lo up"))?;
        tool::ip(&format!("-n {switch} link add sw0 type bridge forward_delay 0"))?;
        tool::ip(&format!("-n {switch} addr add {SUBNET}.{SWITCH_ADDRESS}/24 dev sw0"))?;
        tool::ip(&format!("-n {switch} link set sw0 up"))?;
        Ok(network)
    }

    /// The namespace of the switch.
    #[must_use]
    pub fn switch(&self) -> String {
        format!("{}-sw", self.prefix)
    }

    /// The namespace of a host.
    #[must_use]
    pub fn namespace(&self, host: &str) -> String {
        format!("{}-{host}", self.prefix)
    }

    /// Adds a host, connects it, and returns its address.
    ///
    /// # Errors
    /// If a system operation fails.
    pub fn add_host(&mut self, host: &str) -> Result<String, HarnessError> {
        let (switch, own) = (self.switch(), self.namespace(host));
        self.hosts.push(host.to_owned());
        let address = format!("{SUBNET}.{}", self.hosts.len());
        tool::ip(&format!("netns add {own}"))?;
        tool::ip(&format!("-n {switch} link add {host} type veth peer name eth0 netns {own}"))?;
        tool::ip(&format!("-n {switch} link set {host} master sw0 up"))?;
        tool::ip(&format!("-n {own} link set lo up"))?;
        tool::ip(&format!("-n {own} addr add {address}/24 dev eth0"))?;
        tool::ip(&format!("-n {own} link set eth0 up"))?;
        Ok(address)
    }

    /// Takes the host's link down.
    ///
    /// # Errors
    /// If a system operation fails.
    pub fn cut(&self, host: &str) -> Result<(), HarnessError> {
        tool::ip(&format!("-n {} link set {host} down", self.switch()))
    }

    /// Brings the host's link up, and removes all its packet filters.
    ///
    /// # Errors
    /// If a system operation fails.
    pub fn heal(&self, host: &str) -> Result<(), HarnessError> {
        self.filter(host, &["-F"])?;
        tool::ip(&format!("-n {} link set {host} up", self.switch()))
    }

    /// Stops all traffic through the switch.
    ///
    /// # Errors
    /// If a system operation fails.
    pub fn begin_blackout(&self, carrier: Carrier) -> Result<(), HarnessError> {
        self.set_switch(carrier, "down")
    }

    /// Ends the blackout that began with the same `carrier`.
    ///
    /// # Errors
    /// If a system operation fails.
    pub fn end_blackout(&self, carrier: Carrier) -> Result<(), HarnessError> {
        self.set_switch(carrier, "up")
    }

    fn set_switch(&self, carrier: Carrier, state: &str) -> Result<(), HarnessError> {
        let set = |device: &str| tool::ip(&format!("-n {} link set {device} {state}", self.switch()));
        match carrier {
            Carrier::Kept => set("sw0"),
            Carrier::Lost => self.hosts.iter().map(String::as_str).try_for_each(set),
        }
    }

    /// Drops all incoming packets of the host.
    ///
    /// # Errors
    /// If a system operation fails.
    pub fn drop_inbound(&self, host: &str) -> Result<(), HarnessError> {
        self.filter(host, &["-A", "INPUT", "!", "-i", "lo", "-j", "DROP"])
    }

    /// Drops all outgoing packets of the host.
    ///
    /// # Errors
    /// If a system operation fails.
    pub fn mute(&self, host: &str) -> Result<(), HarnessError> {
        self.filter(host, &["-A", "OUTPUT", "!", "-o", "lo", "-j", "DROP"])
    }

    /// Drops all packets between two hosts, in both directions.
    ///
    /// # Errors
    /// If a system operation fails.
    pub fn separate(&self, a: &str, b: &str) -> Result<(), HarnessError> {
        self.filter(a, &["-A", "INPUT", "-s", &self.address(b)?, "-j", "DROP"])?;
        self.filter(b, &["-A", "INPUT", "-s", &self.address(a)?, "-j", "DROP"])
    }

    /// Drops this percentage of the host's incoming packets.
    ///
    /// # Errors
    /// If a system operation fails.
    pub fn lose(&self, host: &str, percent: u8) -> Result<(), HarnessError> {
        let share = format!("{:.2}", f64::from(percent) / 100.0);
        let rule =
            ["-A", "INPUT", "!", "-i", "lo", "-m", "statistic", "--mode", "random", "--probability", &share];
        self.filter(host, &[&rule[..], &["-j", "DROP"]].concat())
    }

    fn filter(&self, host: &str, rule: &[&str]) -> Result<(), HarnessError> {
        let args = [&["-w"], rule].concat();
        tool::run_inside(&self.namespace(host), Path::new("iptables"), &args)?.success().map(|_| ())
    }

    /// The host's address.
    ///
    /// # Errors
    /// If there is no such host.
    pub fn address(&self, host: &str) -> Result<String, HarnessError> {
        let at = self.hosts.iter().position(|h| h == host);
        at.map(|at| format!("{SUBNET}.{}", at + 1)).ok_or_else(|| HarnessError::NoHost(host.to_owned()))
    }

    /// All namespaces.
    #[must_use]
    pub fn namespaces(&self) -> Vec<String> {
        let hosts = self.hosts.iter().map(|h| self.namespace(h));
        hosts.chain([self.switch()]).collect()
    }
}

impl Drop for Network {
    fn drop(&mut self) {
        for namespace in self.namespaces() {
            if let Err(error) = tool::ip(&format!("netns del {namespace}")) {
                eprintln!("cleaning up: {error}");
            }
        }
    }
}

/// Moves the calling thread into a namespace for the rest of its life.
///
/// # Errors
/// If the namespace does not exist or cannot be entered.
pub fn enter(namespace: &str) -> Result<(), HarnessError> {
    let path = format!("/run/netns/{namespace}");
    let file = File::open(&path).map_err(HarnessError::io(path.clone()))?;
    setns(file, CloneFlags::CLONE_NEWNET).map_err(HarnessError::errno(format!("entering {path}")))
}

/// A runtime whose threads run in a network namespace.
///
/// # Errors
/// If a system operation fails.
pub fn runtime(namespace: &str, threads: usize) -> Result<tokio::runtime::Runtime, HarnessError> {
    let namespace = namespace.to_owned();
    tokio::runtime::Builder::new_multi_thread()
        .worker_threads(threads)
        .enable_all()
        // Outside the namespace, the hosts' addresses could belong to other machines.
        .on_thread_start(move || enter(&namespace).expect("the namespace is there"))
        .build()
        .map_err(HarnessError::io("starting a runtime"))
}
