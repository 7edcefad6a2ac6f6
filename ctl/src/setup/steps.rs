//! Carries out the steps of a plan, and waits for their effect.

use std::path::Path;
use std::time::Duration;

use futures::future::join_all;
use muster_commands::context::DEFAULT_PORT;
use muster_commands::output::Printer;

use super::facts::{Cluster, Facts, Host};
use super::plan::{Action, Plan};
use super::programs::Unit;
use super::rebuild::Rebuild;
use super::remote::{CallError, Remote};
use super::tunnel;

/// How long the nodes may take to become alive and to get their votes.
const SETTLE_TIMEOUT: Duration = Duration::from_secs(90);
const LOOK_EVERY: Duration = Duration::from_millis(500);

/// Carries out a plan. An error names the host, the step and the cause.
pub struct Executor<'a> {
    pub remote: Remote,
    pub out: Printer,
    pub plan: &'a Plan,
    pub rebuild: Option<&'a Rebuild>,
    /// The name and the timing profile of a new cluster.
    pub name: &'a str,
    pub profile: &'a str,
}

impl Executor<'_> {
    /// Carries out the selected steps on all hosts at once, and adds their new public keys to their facts.
    pub async fn at_once(
        &self,
        hosts: &mut [Host],
        is_selected: fn(&Action) -> bool,
    ) -> Result<(), Vec<String>> {
        let all: &[Host] = hosts;
        let results = join_all((0..all.len()).map(|index| self.on_host(all, index, is_selected))).await;
        let mut errors = Vec::new();
        for (host, result) in hosts.iter_mut().zip(results) {
            match result {
                Ok(facts) => host.facts.extend(facts),
                Err(error) => errors.push(error),
            }
        }
        if errors.is_empty() { Ok(()) } else { Err(errors) }
    }

    async fn on_host(
        &self,
        hosts: &[Host],
        index: usize,
        is_selected: fn(&Action) -> bool,
    ) -> Result<Facts, String> {
        let mut facts = Facts::default();
        for (_, action) in self.plan.steps.iter().filter(|(at, action)| *at == index && is_selected(action)) {
            facts.extend(self.step(hosts, index, action).await?);
        }
        Ok(facts)
    }

    /// Carries out the selected steps one after the other.
    pub async fn in_order(
        &self,
        hosts: &[Host],
        is_selected: fn(&Action) -> bool,
    ) -> Result<(), Vec<String>> {
        for (index, action) in self.plan.steps.iter().filter(|(_, action)| is_selected(action)) {
            self.step(hosts, *index, action).await.map_err(|error| vec![error])?;
        }
        Ok(())
    }

    pub async fn step(&self, hosts: &[Host], index: usize, action: &Action) -> Result<Facts, String> {
        let step = action.describe(&hosts[index]);
        self.out.note(&step);
        self.act(hosts, &hosts[index], action).await.map_err(|cause| format!("{step}: {cause}"))
    }

    async fn change(&self, host: &Host, words: &[&str]) -> Result<Facts, String> {
        self.remote.call(host, &[["change"].as_slice(), words].concat()).await
    }

    async fn send_package(&self, host: &Host, function: &str, path: &Path) -> Result<Facts, String> {
        let package = std::fs::read(path).map_err(|error| format!("cannot read the package: {error}"))?;
        self.remote.call_with(host, &["change", function, &package.len().to_string()], &package).await
    }

    async fn act(&self, hosts: &[Host], host: &Host, action: &Action) -> Result<Facts, String> {
        match action {
            Action::Start => self.change(host, &["start_node"]).await,
            Action::Upgrade(package) => {
                if let Some(path) = package {
                    self.send_package(host, "upgrade_muster", path).await?;
                }
                self.change(host, &["finish_upgrade"]).await
            }
            Action::InstallMuster(path) if host.facts.has_muster() => {
                self.send_package(host, "upgrade_muster", path).await
            }
            Action::InstallMuster(path) => self.send_package(host, "install_muster", path).await,
            Action::Install(program) => {
                let mut words = match program.unit {
                    Unit::Masked(unit) => vec!["install_program", unit],
                    Unit::Enabled(unit) => vec!["install_engine", unit],
                    Unit::Absent => vec!["install_program", ""],
                };
                let missing = program.missing(&host.facts);
                words.extend(missing.iter().map(String::as_str));
                self.change(host, &words).await
            }
            Action::CreateKey => {
                self.change(host, &["create_key"]).await?;
                self.remote.call(host, &["public_key"]).await
            }
            Action::Leave => self.change(host, &["leave_cluster"]).await,
            Action::RemoveTunnel => self.change(host, &["remove_tunnel"]).await,
            Action::ConfigureTunnel(peer) => {
                let text =
                    tunnel::configuration(peer, &self.plan.peers, hosts).ok_or("a public key is missing")?;
                self.change(host, &["configure_tunnel", text.as_str()]).await
            }
            Action::Init(address) => {
                let address = address.to_string();
                self.change(host, &["init_cluster", self.name, address.as_str(), self.profile]).await
            }
            Action::Recover(address) => {
                let Some(rebuild @ Rebuild { kit, is_copy, saved: Some(saved), .. }) = self.rebuild else {
                    return Err("the repository has not been read".to_owned());
                };
                let option = if *is_copy { "--as-copy" } else { "--confirm-all-off" };
                let words = ["change", "recover_cluster", &saved.name, &address.to_string(), option];
                self.remote.call_with(host, &rebuild.with_options(&words), kit.print().as_bytes()).await
            }
            Action::RemoveOldNode(name) => self.change(host, &["remove_old_node", name]).await,
            Action::FinishRecovery => self.change(host, &["finish_recovery"]).await,
            Action::Join(address) => {
                let member = &hosts[self.plan.member()];
                let cluster = self.status(hosts).await.map_err(|error| error.message)?;
                let agent =
                    &cluster.node(&member.node_name()).ok_or("the member has left the cluster")?.agent;
                let created = self.remote.call(member, &["create_token"]).await?;
                let token = created.one("token").ok_or("no token was created")?;
                let address = address.to_string();
                self.change(host, &["join_cluster", token, address.as_str(), agent.as_str()]).await
            }
        }
    }

    async fn status(&self, hosts: &[Host]) -> Result<Cluster, CallError> {
        let member = &hosts[self.plan.member()];
        let facts = self.remote.try_call(member, &["cluster_status"], &[]).await;
        let facts = facts.map_err(|error| CallError { message: member.about(&error.message), ..error })?;
        facts.cluster().ok_or_else(|| CallError {
            message: member.about("the cluster has no quorum; run 'musterctl status' there"),
            is_transient: true,
        })
    }

    /// Waits until the nodes of all hosts are alive and, after a join, until the cluster has its voters.
    pub async fn settle(&self, hosts: &[Host]) -> Result<Cluster, Vec<String>> {
        let mut missing = vec!["the cluster does not respond".to_owned()];
        let waiting = async {
            loop {
                match self.status(hosts).await {
                    Ok(cluster) => {
                        missing = unsettled(&cluster, hosts, self.plan.adds_nodes());
                        if missing.is_empty() {
                            return Ok(cluster);
                        }
                    }
                    Err(error) if error.is_transient => missing = vec![error.message],
                    Err(error) => return Err(vec![error.message]),
                }
                tokio::time::sleep(LOOK_EVERY).await;
            }
        };
        let settled = tokio::time::timeout(SETTLE_TIMEOUT, waiting).await;
        settled.unwrap_or(Err(missing))
    }
}

fn unsettled(cluster: &Cluster, hosts: &[Host], has_grown: bool) -> Vec<String> {
    let is_down =
        |host: &&Host| !host.is_leaving && !cluster.node(&host.node_name()).is_some_and(|it| it.is_alive);
    let down = format!(
        "its node is not alive; check that UDP port {DEFAULT_PORT} is open, and see 'journalctl -u muster'"
    );
    let mut missing: Vec<String> = hosts.iter().filter(is_down).map(|host| host.about(&down)).collect();
    if has_grown && cluster.lacks_voters(|node| node.is_voter || node.may_vote) {
        let Cluster { voters, wanted_voters, .. } = cluster;
        missing.push(format!(
            "the cluster has {voters} of {wanted_voters} voters; see 'musterctl cluster show'"
        ));
    }
    missing
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn votes_are_awaited_only_if_enough_nodes_can_get_one() {
        let waits = |third| {
            let cluster = json!({ "quorum": { "voters": 1 }, "voting": { "target": 3 } });
            let status =
                json!({ "cluster": cluster, "nodes": [{ "role": "voter", "drain": {} }, {}, third] });
            !unsettled(&Facts::parse(&format!("status={status}")).cluster().unwrap(), &[], true).is_empty()
        };
        assert!(waits(json!({ "role": "worker", "wanted_role": "auto" })));
        assert!(!waits(json!({ "wanted_role": "worker" })));
        assert!(!waits(json!({ "vote_pin": "non-voter" })));
        assert!(!waits(json!({ "drain": {} })));
    }
}
