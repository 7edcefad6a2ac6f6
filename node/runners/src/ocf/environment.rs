//! The environment of a resource agent: the variables of the OCF API, a directory for its state, and substitutes for
//! Pacemaker's tools.

use std::collections::BTreeMap;
use std::fs::{self, Permissions};
use std::io;
use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};
use std::time::Duration;

use muster_core::spec::prerequisite::OCF_STATE;
use muster_guard::protocol::EnvText;
use muster_unit_ocf::agent::ROOT;

use crate::reload_socket;

/// The prefix of parameter variables.
const PARAMETER: &str = "OCF_RESKEY_";
const INTERVAL: &str = "OCF_RESKEY_CRM_meta_interval";
const TIMEOUT: &str = "OCF_RESKEY_CRM_meta_timeout";
/// Identifies the task.
const INSTANCE: &str = "OCF_RESOURCE_INSTANCE";
/// From this feature set on, agents use the current interface to query attributes.
const FEATURE_SET: &str = "3.16.0";

/// The substitute for Pacemaker's tools. It reports no role and no attributes for any instance.
const STAND_IN: &str = r#"#!/bin/sh
# Muster answers in the place of Pacemaker: nothing is known here, and nothing is kept.
case "${0##*/} $*" in
  crm_node*) exec uname -n ;;
  *" -G"* | *" -Q"* | *" --query"*) exit 6 ;;
esac
"#;
const STOOD_IN_FOR: [&str; 7] =
    ["attrd_updater", "cibadmin", "crm_attribute", "crm_master", "crm_mon", "crm_node", "crm_resource"];

pub(super) struct ProcessEnvironment {
    env: BTreeMap<String, EnvText>,
    /// The names of the parameters in the spec.
    pub parameters: Vec<String>,
    /// The agent's state directory. It starts empty, because files from an earlier run would indicate that the resource is still
    /// running.
    pub folder: PathBuf,
}

impl ProcessEnvironment {
    /// `name`: `PROVIDER:AGENT`.
    pub fn make(name: &str) -> io::Result<Self> {
        // This process reports readiness, not the resource.
        let given =
            std::env::vars().filter(|(name, _)| name != "NOTIFY_SOCKET" && name != reload_socket::VARIABLE);
        let given: BTreeMap<String, String> = given.collect();
        let parameters =
            given.keys().filter_map(|name| name.strip_prefix(PARAMETER)).map(str::to_owned).collect();
        let (provider, kind) = name.split_once(':').unwrap_or(("heartbeat", name));
        let instance = given.get(INSTANCE).map_or(kind, String::as_str).replace('/', "-");
        let folder = Path::new(OCF_STATE).join(format!("muster-{instance}"));
        let tools = folder.join("tools");
        match fs::remove_dir_all(&folder) {
            Err(error) if error.kind() != io::ErrorKind::NotFound => return Err(error),
            Ok(()) | Err(_) => fs::create_dir_all(&tools)?,
        }
        for tool in STOOD_IN_FOR {
            fs::write(tools.join(tool), STAND_IN)?;
            fs::set_permissions(tools.join(tool), Permissions::from_mode(0o755))?;
        }
        let path = given.get("PATH").map_or("", String::as_str);
        let own = [
            ("PATH", format!("{}:{path}", tools.display())),
            ("HA_SBIN_DIR", tools.display().to_string()),
            ("HA_RSCTMP", folder.display().to_string()),
            // To standard error, which is the task's log.
            ("HA_LOGFACILITY", "none".to_owned()),
            ("OCF_ROOT", ROOT.to_owned()),
            ("OCF_RA_VERSION_MAJOR", "1".to_owned()),
            ("OCF_RA_VERSION_MINOR", "0".to_owned()),
            ("OCF_RESOURCE_PROVIDER", provider.to_owned()),
            ("OCF_RESOURCE_TYPE", kind.to_owned()),
            (INSTANCE, instance),
            ("OCF_RESKEY_crm_feature_set", FEATURE_SET.to_owned()),
            // The first `monitor` is a probe.
            (INTERVAL, "0".to_owned()),
        ];
        let own = own.map(|(name, value)| (name.to_owned(), value));
        let env = given.into_iter().chain(own).map(|(name, value)| (name, value.into())).collect();
        Ok(Self { env, parameters, folder })
    }

    /// The variables for an action with this timeout.
    pub fn env_for(&self, time: Duration) -> BTreeMap<String, EnvText> {
        let mut env = self.env.clone();
        env.insert(TIMEOUT.to_owned(), time.as_millis().to_string().into());
        env
    }

    /// Sets the interval, so that later `monitor` actions are not probes.
    pub fn look_every(&mut self, interval: Duration) {
        self.env.insert(INTERVAL.to_owned(), interval.as_millis().to_string().into());
    }
}
