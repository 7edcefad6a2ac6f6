//! The stamping service for each driver, as the lines of the driver's table in a service file.

use std::fs::{self, Permissions};
use std::os::unix::fs::PermissionsExt;
use std::path::Path;

use super::engines::{Brand, IMAGE};
use super::{Cluster, HarnessError};

/// The provider directory of the tests' resource agent. Resource agents cannot be installed anywhere else.
const PROVIDER: &str = "/usr/lib/ocf/resource.d/muster-test";

const SCRIPT: &str = r#"#!/bin/sh
pid=$HA_RSCTMP/pid
runs() { test -s "$pid" && kill -0 "$(cat "$pid")" 2>/dev/null; }
case $1 in
  meta-data) echo '<resource-agent name="stamp"><parameters><parameter name="into" required="1"/></parameters>
    <actions><action name="monitor" timeout="5s" interval="200ms"/><action name="stop" timeout="5s"/></actions></resource-agent>' ;;
  start) echo "the agent begins"; MUSTER stamp "$OCF_RESKEY_into" & echo $! > "$pid" ;;
  monitor) runs || exit 7 ;;
  stop) runs && kill "$(cat "$pid")"; while runs; do sleep 0.01; done; rm -f "$pid" ;;
  *) exit 3 ;;
esac
"#;

/// The shell command that writes stamps.
#[must_use]
pub fn command(cluster: &Cluster) -> String {
    format!("exec {} stamp {}", cluster.binaries().muster.display(), cluster.stamps().directory().display())
}

/// The configuration of a plain process.
#[must_use]
pub fn exec(cluster: &Cluster) -> String {
    shell(&format!("echo begins; {}", command(cluster)))
}

/// The line that runs a script.
#[must_use]
pub fn shell(script: &str) -> String {
    format!("command = [\"/bin/sh\", \"-c\", {script:?}]\n")
}

/// The configuration of a systemd unit.
///
/// # Errors
/// If its file cannot be written.
pub fn unit(cluster: &Cluster, settings: &str) -> Result<String, HarnessError> {
    let text = format!(
        "[Service]\nEnvironment=\"WHAT=it begins\"\nExecStartPre=-/bin/false\nExecStart=/bin/sh -c 'echo $$WHAT; {}'\n\
         {settings}",
        command(cluster)
    );
    let path = cluster.dir().join("driver.service");
    fs::write(&path, text).map_err(HarnessError::io("writing a unit"))?;
    Ok(format!("name = {path:?}\n"))
}

/// The configuration of a container.
#[must_use]
pub fn container(brand: Brand, cluster: &Cluster) -> String {
    container_config(brand, cluster) + &exec(cluster)
}

/// The configuration of a container without its command. It uses the host's network namespace, where the harness finds it.
#[must_use]
pub fn container_config(brand: Brand, cluster: &Cluster) -> String {
    let (muster, dir) = (&cluster.binaries().muster, cluster.dir());
    let (programs, dir) = (muster.parent().unwrap_or(muster).display(), dir.display());
    format!(
        "image = {IMAGE:?}\nengine = {:?}\npull = \"never\"\nnetwork = \"host\"\n\
         volumes = [\"/usr:/usr:ro\", \"{programs}:{programs}:ro\", \"{dir}:{dir}\"]\n",
        brand.name()
    )
}

/// A resource agent, which is removed from the machine when this is dropped.
#[derive(Debug)]
pub struct Agent;

impl Agent {
    /// Installs the agent, and returns the driver's configuration.
    ///
    /// # Errors
    /// If it cannot be written.
    pub fn install(&self, cluster: &Cluster) -> Result<String, HarnessError> {
        let path = Path::new(PROVIDER).join("stamp");
        let script = SCRIPT.replace("MUSTER", &cluster.binaries().muster.display().to_string());
        fs::create_dir_all(PROVIDER)
            .and_then(|()| fs::write(&path, script))
            .and_then(|()| fs::set_permissions(&path, Permissions::from_mode(0o755)))
            .map_err(HarnessError::io("writing a resource agent"))?;
        let stamps = cluster.stamps().directory();
        Ok(format!("agent = \"muster-test:stamp\"\nparameters = {{ into = {stamps:?} }}\n"))
    }
}

impl Drop for Agent {
    fn drop(&mut self) {
        // Only these tests use this provider name.
        let _absent = fs::remove_dir_all(PROVIDER);
    }
}
