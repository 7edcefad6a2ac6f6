//! The stamping service under each driver: the lines of the driver's table.

use std::fs::{self, Permissions};
use std::os::unix::fs::PermissionsExt;
use std::path::Path;

use super::engines::{Brand, IMAGE};
use super::{Cluster, HarnessError};

/// The provider of the tests' own resource agent: agents have no other place.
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

/// What stamps, for a shell.
#[must_use]
pub fn command(cluster: &Cluster) -> String {
    format!("exec {} stamp {}", cluster.binaries().muster.display(), cluster.stamps().directory().display())
}

/// A process.
#[must_use]
pub fn exec(cluster: &Cluster) -> String {
    shell(&format!("echo begins; {}", command(cluster)))
}

/// The line that runs a script.
#[must_use]
pub fn shell(script: &str) -> String {
    format!("command = [\"/bin/sh\", \"-c\", {script:?}]\n")
}

/// A unit.
///
/// # Errors
/// When its file can't be written.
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

/// A container.
#[must_use]
pub fn container(brand: Brand, cluster: &Cluster) -> String {
    surroundings(brand, cluster) + &exec(cluster)
}

/// All of it but its command. It has the network of its host, where it is seen.
#[must_use]
pub fn surroundings(brand: Brand, cluster: &Cluster) -> String {
    let (muster, dir) = (&cluster.binaries().muster, cluster.dir());
    let (programs, dir) = (muster.parent().unwrap_or(muster).display(), dir.display());
    format!(
        "image = {IMAGE:?}\nengine = {:?}\npull = \"never\"\nnetwork = \"host\"\n\
         volumes = [\"/usr:/usr:ro\", \"{programs}:{programs}:ro\", \"{dir}:{dir}\"]\n",
        brand.name()
    )
}

/// A resource agent, which is on the machine no longer than this lives.
#[derive(Debug)]
pub struct Agent;

impl Agent {
    /// Installs it.
    ///
    /// # Errors
    /// When it can't be written.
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
        // Nobody else has that name.
        let _absent = fs::remove_dir_all(PROVIDER);
    }
}
