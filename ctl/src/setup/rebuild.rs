//! `--restore`: the decisions for rebuilding a cluster from its backup repository (BACKUPS.md B17).

use std::net::{IpAddr, SocketAddr};

use muster_backup::Kit;
use muster_view::state::RestoreState;

use super::facts::{Cluster, Facts, Host, text, texts};
use super::plan::Plan;
use super::programs::Program;
use super::remote::Remote;

/// The request to rebuild a cluster.
#[derive(Clone, Debug)]
pub struct Rebuild {
    pub kit: Kit,
    pub is_copy: bool,
    /// Whether an earlier state may replace a damaged one.
    pub accept_loss: bool,
    /// `None` until a host has read the repository.
    pub saved: Option<Saved>,
}

/// The cluster in the latest saved state, from `muster recover --summary`.
#[derive(Clone, Debug)]
pub struct Saved {
    pub name: String,
    pub time: String,
    pub profile: String,
    pub hosts: Vec<String>,
    addresses: Vec<String>,
    programs: Vec<String>,
}

impl Rebuild {
    /// Appends the options with which `muster recover` reads the repository.
    pub fn with_options<'a>(&self, words: &[&'a str]) -> Vec<&'a str> {
        words.iter().copied().chain(self.accept_loss.then_some("--accept-loss")).collect()
    }

    /// Reads the repository through a host that has Muster and restic.
    pub async fn read_saved(&self, remote: Remote, host: &Host) -> Result<Saved, String> {
        let facts = remote
            .call_with(host, &self.with_options(&["saved_cluster"]), self.kit.print().as_bytes())
            .await?;
        Saved::from_facts(&facts)
            .ok_or_else(|| "its Muster did not describe the saved cluster; upgrade it".to_owned())
    }

    /// An existing cluster must be the result of an earlier run of this request.
    pub fn obstacle(&self, cluster: &Cluster) -> Option<String> {
        let is_own = cluster.recovery.source == self.kit.source()
            && (cluster.recovery.state == RestoreState::Copy) == self.is_copy;
        (!is_own).then(|| {
            format!(
                "the hosts belong to cluster '{}', which was not restored from this kit {} --as-copy; name only new hosts, or \
                 restore one service with 'musterctl service restore'",
                cluster.name,
                if self.is_copy { "with" } else { "without" }
            )
        })
    }

    /// The default name of the context. A copy must not take that of the original.
    pub fn context(&self, cluster: Option<&Cluster>) -> Option<String> {
        let name = cluster.map(|cluster| &cluster.name).or(self.saved.as_ref().map(|saved| &saved.name))?;
        Some(if self.is_copy { format!("{name}-copy") } else { name.clone() })
    }
}

impl Saved {
    pub fn from_facts(facts: &Facts) -> Option<Self> {
        facts.json("saved").map(|saved| Self {
            name: text(&saved["name"]),
            time: text(&saved["time"]),
            profile: text(&saved["profile"]),
            hosts: texts(&saved["hosts"]),
            addresses: texts(&saved["addresses"]),
            programs: texts(&saved["programs"]),
        })
    }

    /// Adds the programs of the saved services. Containers that accept any engine get Docker, unless Podman is chosen.
    pub fn add_programs(&self, programs: &mut Vec<Program>) -> Result<(), String> {
        let has_podman =
            programs.iter().any(|it| it.is("podman")) || self.programs.iter().any(|it| it == "podman");
        let engine = if has_podman { "podman" } else { "docker" };
        for name in &self.programs {
            let program = Program::parse(if name == "engine" { engine } else { name }).map_err(|_| {
                format!("a service needs {name}, which this musterctl cannot install; upgrade it")
            })?;
            if !programs.contains(&program) {
                programs.push(program);
            }
        }
        Ok(())
    }

    /// The warning for a cluster that gets other addresses.
    pub fn address_warning(&self, plan: &Plan) -> Option<String> {
        let old: Vec<IpAddr> =
            self.addresses.iter().filter_map(|it| Some(it.parse::<SocketAddr>().ok()?.ip())).collect();
        let (_, new) = plan.addresses.iter().find(|(_, new)| !old.contains(&IpAddr::V4(*new)))?;
        Some(format!(
            "no old host had the address {new}; afterwards, correct the services that name addresses, such as in 'hba' or 'vip'"
        ))
    }
}
