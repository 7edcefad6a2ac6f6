//! Checks the preconditions of a recovery, chooses the new log base, and describes the consequences.

use std::collections::{BTreeMap, BTreeSet};

use muster_base::clock;
use muster_config::Config;
use muster_core::calendar::UtcTime;
use muster_core::command::NodeDescription;
use muster_core::id::{NodeName, Revision};
use muster_core::state::State;
use muster_core::time::Timestamp;
use muster_storage::directory::{DataDirectory, Identity};
use muster_storage::superseded::Superseded;
use muster_tls::{Authority, CertificateError};

use super::build::Tokens;
use super::probe::{self, Response};
use super::source::{self, Source};
use super::{Recover, RecoverError, voters};
use crate::command::{CommandError, join, note};
use crate::guard_session;
use crate::node::NodeError;

/// Log indices per millisecond of the clock. No cluster commits a million entries per second.
const INDICES_PER_MS: u64 = 1000;
/// The maximum number of names in one line of output.
const NAMES_SHOWN: usize = 20;

/// A recovery that has passed its checks.
pub(super) struct Plan {
    pub(super) source: Source,
    /// This host's node name and description.
    pub(super) name: NodeName,
    pub(super) description: NodeDescription,
    /// Whether this host was the old cluster's node of that name.
    pub(super) is_same_host: bool,
    pub(super) is_copy: bool,
    /// Whether the operator has confirmed that all other hosts are off.
    pub(super) are_others_off: bool,
    pub(super) base: Revision,
    pub(super) now: Timestamp,
    /// The CAs that old hosts may trust.
    pub(super) old_authorities: Vec<Authority>,
    /// The signed notices of an earlier recovery.
    pub(super) earlier_notices: Vec<u8>,
    /// The revision of this host's own log, if a backup is restored over it.
    own_revision: Option<Revision>,
    responses: BTreeMap<NodeName, Response>,
    /// The other hosts on which a voter process responds, but no agent.
    without_agent: BTreeSet<NodeName>,
}

impl Plan {
    pub(super) async fn new(
        args: &Recover,
        config: &Config,
        directory: &DataDirectory,
        mut source: Source,
    ) -> Result<Self, CommandError> {
        let member = check_owner(args, directory, &source)?;
        directory.check_switch().map_err(NodeError::from)?;
        let superseded = Superseded::read(directory.path()).map_err(NodeError::from)?;
        if args.above.is_none()
            && let Some(superseded) = &superseded
        {
            return Err(RecoverError::AlreadyRecovered(superseded.clone()).into());
        }
        if args.as_copy
            && guard_session::has_session(&guard_session::local_guard(config))
                .await
                .map_err(RecoverError::Guard)?
        {
            return Err(RecoverError::GuardInUse(config.node.run_dir.clone()).into());
        }

        let name = match member {
            Some(member) => NodeName::new(&member.node_name).map_err(muster_config::ConfigError::from),
            None => config.node_name(),
        };
        let name = name.map_err(NodeError::from)?;
        let addresses = own_addresses(args, config, &source, &name).await?;

        // This host's log can know hosts, CAs and revisions that are newer than the backup.
        let replayed = if args.reads_backup() { source::replay_if_readable(directory) } else { None };
        let own = replayed.map(|replayed| replayed.state);
        if let Some(state) = &own {
            source.known.add(state);
        }

        let states = || std::iter::once(&source.state).chain(&own);
        let old_authorities = authorities(states()).map_err(NodeError::from)?;
        let earlier_notices =
            states().filter_map(|state| state.restore.as_ref()).next_back().map(|it| it.notice.to_vec());

        let (responses, without_agent) =
            contact_hosts(args, config, &source, &old_authorities, member.map(|_| &name)).await?;
        let views = responses.values().filter_map(|response| response.raft.as_ref());
        let known = views
            .map(|view| view.last_log_index.max(view.applied_index))
            .chain(states().map(|state| state.revision.0))
            .chain(member.map(|member| member.incarnation))
            .chain(superseded.map(|superseded| superseded.incarnation));
        let now = clock::wall_now();
        let base = choose_base(now, source.time, known.max().unwrap_or_default(), args.above)?;
        Ok(Self {
            name,
            description: join::description_of(config, addresses),
            is_same_host: member.is_some(),
            is_copy: args.as_copy,
            are_others_off: args.confirm_all_off,
            base,
            now,
            old_authorities,
            earlier_notices: earlier_notices.unwrap_or_default(),
            own_revision: own.map(|state| state.revision),
            responses,
            without_agent,
            source,
        })
    }

    /// The text that the operator confirms.
    pub(super) fn describe(&self) -> String {
        let Source { state, cluster, time, description, lost_secrets, .. } = &self.source;
        let services = state.services.len();
        let secrets = state.user_secrets().count();
        let users = state.users.len();
        let mut lines = vec![
            format!("cluster      {} ({})", cluster.name, cluster.id),
            format!("source       {description}, revision {}", state.revision),
            format!("             as of {} ({} ago)", UtcTime(time.0), age(self.now, *time)),
            format!(
                "contents     nodes: {}, services: {services}, secrets: {secrets}, users: {users}",
                state.nodes.len()
            ),
            format!(
                "this host    {} at {}, as the only voter",
                self.name,
                self.description.addresses.join(" ")
            ),
            format!(
                "clock        {}; revisions and fencing tokens continue above {}",
                UtcTime(self.now.0),
                self.base
            ),
        ];

        if self.is_copy {
            lines.push("\nThe copy gets a new cluster ID. It has no other hosts, fence devices or snapshot schedule, and its".into());
            lines.push("services are stopped. The original cluster is not contacted.".into());
        } else {
            lines.extend(self.describe_hosts());
            if self.source.kit.is_none() {
                lines.extend(describe_volumes(state));
            }
        }
        if self.source.kit.is_some() {
            lines.push("Databases and volumes are restored from the repository, even if a host still has newer data.".into());
            lines.push(
                "Those without a backup stay stopped. 'musterctl backup status' shows the restores.".into(),
            );
        }

        if !self.without_agent.is_empty() {
            lines.push(format!(
                "\nwarning: these hosts have no agent, but are not off: {}. Their voter processes run, and so may their \
                 services. Each must follow, stop muster-guard or be powered off",
                list(self.without_agent.iter())
            ));
        }
        if let Some(own) = self.own_revision.filter(|own| *own > state.revision) {
            lines.push(format!(
                "\nwarning: this host's log is newer (revision {own}); omit {} to keep its changes",
                if self.source.kit.is_some() { "--kit" } else { "--from" }
            ));
        }
        if !lost_secrets.is_empty() {
            lines.push(format!(
                "\nwarning: the source lacks the key of these secrets; create them again: {}",
                list(lost_secrets.iter())
            ));
        }
        lines.join("\n")
    }

    fn describe_hosts(&self) -> Vec<String> {
        let others =
            || self.source.known.hosts.keys().filter(|host| !(self.is_same_host && **host == self.name));
        let (running, silent): (Vec<_>, Vec<_>) = others()
            .partition(|host| self.responses.contains_key(*host) || self.without_agent.contains(*host));
        vec![
            format!("answered     {}", list(running.into_iter())),
            format!("no answer    {}", list(silent.into_iter())),
            String::new(),
            "Every other host must follow this one or be powered off. Old voters that form a majority out of"
                .into(),
            "this host's reach run exclusive services a second time.".into(),
            format!(
                "Changes after revision {} are lost. All join tokens and user certificates become invalid.",
                self.source.state.revision
            ),
            "No instance is placed or stopped until 'musterctl recover finish'.".into(),
        ]
    }

    /// The instructions after the switch.
    pub(super) fn next_steps(&self, tokens: Option<&Tokens>, is_systemd: bool) -> String {
        let Some(Tokens { any_role, worker }) = tokens else {
            return "\nthis is a copy with all services stopped; inspect it with:\n  musterctl status"
                .to_owned();
        };
        let (stop, now) = if is_systemd { ("", "--now ") } else { ("stop the agent and ", "") };
        let (action, command) = if self.are_others_off {
            ("new host, run".to_owned(), format!("join {now}"))
        } else {
            (format!("other host, {stop}run"), format!("recover {now}--follow "))
        };
        format!(
            "\non every {action} (it prompts for the token):\n  muster {command}{}\n\n\
             token: {any_role}\ntoken for hosts with the role worker: {worker}\n\
             (valid for one day; 'musterctl token create' creates another)\n\n\
             then, on this host:\n  musterctl recover status\n  musterctl recover finish",
            self.description.addresses.join(" ")
        )
    }
}

/// Returns the responses of the agents, and the hosts other than `own` on which only a voter process responds.
async fn contact_hosts(
    args: &Recover,
    config: &Config,
    source: &Source,
    authorities: &[Authority],
    own: Option<&NodeName>,
) -> Result<(BTreeMap<NodeName, Response>, BTreeSet<NodeName>), CommandError> {
    if args.as_copy {
        return Ok(Default::default());
    }
    note("contacting the hosts of the old cluster");
    let (responses, mut without_agent) =
        tokio::join!(probe::probe(source, authorities, clock::wall_now()), voters::running(config, source));
    let responses = responses.map_err(NodeError::from)?;
    probe::check(source, &responses)?;
    // The recovery stops this host's voter, and its notice stops those that have an agent.
    without_agent.retain(|host| Some(host) != own && !responses.contains_key(host));
    if args.confirm_all_off && !(responses.is_empty() && without_agent.is_empty()) {
        return Err(RecoverError::NotOff(list(responses.keys().chain(&without_agent))).into());
    }
    // A backup may be restored over working hosts, which keep their tasks until they follow. R19 refuses to confirm them off.
    if !args.reads_backup() && voters::are_majority(source, &without_agent) {
        return Err(RecoverError::VotersAlive(list(without_agent.iter())).into());
    }
    Ok((responses, without_agent))
}

/// V10: the source may be older than a failover, so neither copy of a volume is trusted alone.
fn describe_volumes(state: &State) -> Option<String> {
    let sets = state.volumes.sets.iter().filter(|(_, set)| !set.copies.is_empty());
    let services: Vec<_> = sets.map(|(service, _)| service).collect();
    (!services.is_empty()).then(|| {
        format!(
            "These services wait until both hosts of their volumes have followed, or until 'musterctl volume promote': {}",
            list(services.into_iter())
        )
    })
}

/// Returns this host's addresses, which the other hosts must be able to reach.
async fn own_addresses(
    args: &Recover,
    config: &Config,
    source: &Source,
    name: &NodeName,
) -> Result<Vec<String>, NodeError> {
    let others = source.known.hosts.iter().filter(|(host, _)| *host != name && !args.as_copy);
    let others: Vec<String> = others.flat_map(|(_, addresses)| addresses.clone()).collect();
    if others.is_empty() {
        return Ok(config.own_addresses()?.now().await?);
    }
    join::own_addresses(config, &others).await
}

/// Returns the identity that the recovery replaces, if the directory has one.
fn check_owner<'a>(
    args: &Recover,
    directory: &'a DataDirectory,
    source: &Source,
) -> Result<Option<&'a Identity>, RecoverError> {
    let Some(owner) = directory.identity() else { return Ok(None) };
    let why = if args.as_copy {
        "a copy never replaces a member"
    } else if owner.cluster_id != source.cluster.id.to_string() {
        "the backup is from a cluster with another ID"
    } else {
        return Ok(Some(owner));
    };
    let node = owner.node_name.clone();
    let cluster = owner.cluster_name.clone();
    Err(RecoverError::OtherMember { path: directory.path().to_owned(), node, cluster, why })
}

/// Returns the distinct CAs of these states.
fn authorities<'a>(states: impl Iterator<Item = &'a State>) -> Result<Vec<Authority>, CertificateError> {
    let mut found: Vec<Authority> = Vec::new();
    for stored in states.flat_map(|state| &state.authorities) {
        let authority = Authority::from_der(&stored.key.0, &stored.certificate)?;
        if found.iter().all(|other| other.certificate() != authority.certificate()) {
            found.push(authority);
        }
    }
    Ok(found)
}

/// The base comes from the clock, so that it exceeds the lost part of the log, and differs for each restore of one backup.
fn choose_base(
    now: Timestamp,
    last: Timestamp,
    known: u64,
    above: Option<u64>,
) -> Result<Revision, RecoverError> {
    if now < last && above.is_none() {
        return Err(RecoverError::ClockBehind { now, last });
    }
    let base = now.0.saturating_mul(INDICES_PER_MS).max(above.map_or(0, |above| above.saturating_add(1)));
    if base <= known { Err(RecoverError::BaseTooLow { base, known }) } else { Ok(Revision(base)) }
}

fn age(now: Timestamp, then: Timestamp) -> String {
    match now.since(then).as_secs() {
        seconds @ ..120 => format!("{seconds} s"),
        seconds @ ..7200 => format!("{} minutes", seconds / 60),
        seconds @ ..172_800 => format!("{} hours", seconds / 3600),
        seconds => format!("{} days", seconds / 86_400),
    }
}

fn list(mut names: impl Iterator<Item = impl ToString>) -> String {
    let shown: Vec<String> = names.by_ref().take(NAMES_SHOWN).map(|name| name.to_string()).collect();
    match names.count() {
        _ if shown.is_empty() => "none".to_owned(),
        0 => shown.join(", "),
        more => format!("{} and {more} more", shown.join(", ")),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_base_exceeds_every_known_revision_and_needs_a_plausible_clock() {
        let base = |now, known, above| choose_base(Timestamp(now), Timestamp(50), known, above);
        assert_eq!(base(60, 7, None).unwrap(), Revision(60_000));
        assert!(matches!(base(40, 7, None), Err(RecoverError::ClockBehind { .. })));
        assert_eq!(base(40, 7, Some(9)).unwrap(), Revision(40_000));
        assert!(matches!(base(60, 60_000, None), Err(RecoverError::BaseTooLow { .. })));
        assert!(matches!(base(60, 70_000, Some(69_999)), Err(RecoverError::BaseTooLow { .. })));
        assert_eq!(base(60, 70_000, Some(70_000)).unwrap(), Revision(70_001));
    }
}
