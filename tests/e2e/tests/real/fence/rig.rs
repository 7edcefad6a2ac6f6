//! A cluster whose hosts are plugged into a simulated power strip. The strip operates only while the test waits through [`Rig`].

use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};
use std::process::Child;

use muster_harness::tool::Finished;
use muster_harness::{Cluster, Ctl, HarnessError, Host, processes, stamps, wait};
use muster_test_support::PATIENCE;

use crate::stage::TestResult;

/// The password of the strip.
pub const PASSWORD: &str = "strip-horse-battery";
/// An argument of the process that the agent starts in the mode `hang`.
const HUNG_TOOL: &str = "hung-fence-tool";

pub struct Rig<'a> {
    pub cluster: &'a mut Cluster,
    directory: PathBuf,
    /// Whether the strip shuts a host down gracefully instead of cutting its power.
    pub is_gentle: bool,
}

/// A `musterctl` that runs in the background.
pub struct Running {
    command: String,
    child: Child,
    log: PathBuf,
}

impl<'a> Rig<'a> {
    /// Forms the cluster and adds the device `pdu` for all hosts.
    pub fn new(cluster: &'a mut Cluster) -> Result<Self, HarnessError> {
        cluster.form()?;
        let directory = cluster.dir().join("pdu");
        std::fs::create_dir(&directory).map_err(HarnessError::io("creating the strip's directory"))?;
        let mut rig = Self { cluster, directory, is_gentle: false };
        let agent = rig.write("fence_test_pdu", include_str!("fence_test_pdu.py"))?;
        std::fs::set_permissions(agent, std::fs::Permissions::from_mode(0o755))
            .map_err(HarnessError::io("making the agent executable"))?;
        rig.set_mode("work")?;
        for node in rig.cluster.others(&[]) {
            rig.write(&format!("{node}.actual"), "on")?;
        }
        let password = rig.write("password", PASSWORD)?;
        rig.ctl(&format!("secret create pdu-password --from-file {password}")).prints(&["created"])?;
        rig.add_strip("pdu", "60s").prints(&["is added", "--test"])?;
        Ok(rig)
    }

    pub fn add_strip(&mut self, name: &str, timeout: &str) -> Ctl<'_> {
        let directory = self.directory.display();
        self.ctl(&format!(
            "fence add {name} --agent {directory}/fence_test_pdu --param directory={directory} \
             --secret password=pdu-password --node n1=n1 --node n2=n2 --node n3=n3 --action-timeout {timeout}"
        ))
    }

    /// Selects the agent's behaviour: `work`, `fail`, `hang`, or `stuck` (reports success and stays on).
    pub fn set_mode(&self, mode: &str) -> TestResult {
        self.write("mode", mode).map(drop)
    }

    /// Replaces a file in the strip's directory atomically, and returns its path.
    pub fn write(&self, name: &str, text: &str) -> Result<String, HarnessError> {
        let (draft, path) = (self.directory.join("draft"), self.directory.join(name));
        let written = std::fs::write(&draft, text).and_then(|()| std::fs::rename(&draft, &path));
        written.map_err(HarnessError::io(format!("writing {name}")))?;
        Ok(path.display().to_string())
    }

    /// Fails unless a file in the strip's directory has this content.
    pub fn expect_file(&self, name: &str, expected: &str) -> TestResult {
        let found = read(&self.directory.join(name));
        super::require(found == expected, &format!("{name} holds {found:?} instead of {expected:?}"))
    }

    /// A `musterctl` command with arguments that are separated by spaces.
    pub fn ctl(&mut self, line: &str) -> Ctl<'_> {
        Ctl::new(&[line], move |args| {
            let running = self.start(&args.join(" "))?;
            self.finish(running)
        })
    }

    pub fn start(&self, line: &str) -> Result<Running, HarnessError> {
        let log = PathBuf::from(self.write(&format!("musterctl-{}.log", wait::Moment::now().0), "")?);
        let child = self.cluster.start_musterctl(&line.split_whitespace().collect::<Vec<_>>(), &log)?;
        Ok(Running { command: format!("musterctl {line}"), child, log })
    }

    pub fn finish(&mut self, mut running: Running) -> Result<Finished, HarnessError> {
        let status = self.until(&running.command, |_| {
            running.child.try_wait().map_err(HarnessError::io("waiting for musterctl"))
        })?;
        let (status, stdout) = (status.code().unwrap_or(-1), read(&running.log));
        Ok(Finished { command: running.command, status, stdout, stderr: String::new() })
    }

    /// Operates the strip until `look` finds something.
    pub fn until<T>(
        &mut self,
        condition: &str,
        mut look: impl FnMut(&Cluster) -> Result<Option<T>, HarnessError>,
    ) -> Result<T, HarnessError> {
        wait::try_until(PATIENCE, condition, || {
            self.switch_plugs()?;
            Ok(look(self.cluster)?.ok_or_else(|| "it has not happened".to_owned()))
        })
    }

    fn switch_plugs(&mut self) -> TestResult {
        for node in self.cluster.others(&[]) {
            let [wanted, actual] =
                ["wanted", "actual"].map(|it| read(&self.directory.join(format!("{node}.{it}"))));
            let host = self.cluster.host(&node)?;
            match (actual.as_str(), wanted.as_str()) {
                ("on", "off") if self.is_gentle => {
                    host.stop_agent()?;
                    host.stop_guard()?;
                    host.crash()?;
                }
                ("on", "off") => host.crash()?,
                ("off", "on") => host.start()?,
                _ => continue,
            }
            self.write(&format!("{node}.actual"), &wanted)?;
        }
        Ok(())
    }

    /// Waits until a hanging agent's tool runs on some host, or on none.
    pub fn until_hanging(&mut self, expected: bool) -> TestResult {
        self.until(&format!("a hanging tool to exist: {expected}"), |cluster| {
            let mut found = false;
            for host in cluster.hosts() {
                let mut arguments =
                    processes::inside(host.namespace())?.into_iter().flat_map(processes::arguments);
                found |= arguments.any(|argument| argument == HUNG_TOOL);
            }
            Ok((found == expected).then_some(()))
        })
    }

    /// Tests the strip for a node, and waits until the node is back.
    pub fn pass_test(&mut self, node: &str) -> TestResult {
        self.ctl(&format!("node fence {node} --test --device pdu --yes"))
            .prints(&["passed the test", "switched on again"])?;
        self.cluster.wait_until_healthy()
    }

    /// Applies an exclusive service that writes stamps. `head` holds additional keys.
    pub fn declare(&self, service: &str, head: &str) -> TestResult {
        let (cluster, head) = (&self.cluster, format!("mode = \"exclusive\"\nstop_timeout = \"2s\"\n{head}"));
        cluster.api().apply(&stamps::service(
            &cluster.binaries().muster,
            cluster.stamps().directory(),
            service,
            &head,
        ))
    }

    /// Returns a host other than this one. A client that tries an unreachable host first is slow.
    pub fn survivor_of(&self, node: &str) -> Result<&Host, HarnessError> {
        let other = self.cluster.hosts().iter().find(|host| host.name() != node);
        other.ok_or_else(|| HarnessError::broken("the cluster has only one host"))
    }

    /// Returns the two nodes other than the leader.
    pub fn followers(&self) -> Result<[String; 2], HarnessError> {
        let others = self.cluster.others(&[&self.cluster.api().leader()?]);
        others.try_into().map_err(|_| HarnessError::broken("the cluster does not have three hosts"))
    }
}

fn read(path: &Path) -> String {
    std::fs::read_to_string(path).unwrap_or_default()
}
