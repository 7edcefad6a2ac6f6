//! Converts the progress of a disaster recovery.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use bytes::Bytes;
use muster_core::id::{NodeName, Revision};
use muster_core::state::restore::{OldHost, OldHostStatus, Restore, RestoreCommand};
use muster_core::time::Timestamp;
use muster_proto::v1;
use v1::old_host::Status;
use v1::restore_command::Step;

use crate::error::{DecodeError, known, node_name, required};
use crate::node::{add_node_from_proto, add_node_to_proto};

pub(crate) fn command_to_proto(command: &RestoreCommand) -> v1::RestoreCommand {
    let step = match command {
        RestoreCommand::Follow { add, hosts, voters } => Step::Follow(v1::RestoreFollow {
            add: Some(add_node_to_proto(add)),
            hosts: old_hosts_to_proto(hosts),
            voters: voter_sets_to_proto(voters),
        }),
        RestoreCommand::ConfirmOff(names) => Step::ConfirmOff(names_to_proto(names)),
        RestoreCommand::Finish { waited } => Step::Finish(*waited),
    };
    v1::RestoreCommand { step: Some(step) }
}

pub(crate) fn command_from_proto(command: v1::RestoreCommand) -> Result<RestoreCommand, DecodeError> {
    Ok(match command.step.ok_or(DecodeError::UnknownCommand)? {
        Step::Follow(follow) => RestoreCommand::Follow {
            add: add_node_from_proto(required(follow.add, "restore.follow.add")?)?,
            hosts: old_hosts_from_proto(follow.hosts)?,
            voters: voter_sets_from_proto(&follow.voters)?,
        },
        Step::ConfirmOff(names) => RestoreCommand::ConfirmOff(names_from_proto(&names)?),
        Step::Finish(waited) => RestoreCommand::Finish { waited },
    })
}

fn names_to_proto<'a>(names: impl IntoIterator<Item = &'a NodeName>) -> v1::NodeNames {
    v1::NodeNames { names: names.into_iter().map(ToString::to_string).collect() }
}

fn names_from_proto<C: FromIterator<NodeName>>(names: &v1::NodeNames) -> Result<C, DecodeError> {
    names.names.iter().map(|name| node_name(name, "restore.names")).collect()
}

/// Converts sets of old voters.
#[must_use]
pub fn voter_sets_to_proto(sets: &[BTreeSet<NodeName>]) -> Vec<v1::NodeNames> {
    sets.iter().map(names_to_proto).collect()
}

/// Converts sets of old voters.
///
/// # Errors
/// [`DecodeError::Name`].
pub fn voter_sets_from_proto(sets: &[v1::NodeNames]) -> Result<Vec<BTreeSet<NodeName>>, DecodeError> {
    sets.iter().map(names_from_proto).collect()
}

/// Converts the hosts that a follower knows.
#[must_use]
pub fn old_hosts_to_proto(hosts: &BTreeMap<NodeName, Vec<String>>) -> Vec<v1::OldHost> {
    hosts.iter().map(|(name, addresses)| host_to_proto(name, addresses, OldHostStatus::Unknown)).collect()
}

/// Converts the hosts that a follower knows.
///
/// # Errors
/// [`DecodeError::Name`].
pub fn old_hosts_from_proto(hosts: Vec<v1::OldHost>) -> Result<BTreeMap<NodeName, Vec<String>>, DecodeError> {
    hosts.into_iter().map(|host| host_from_proto(host).map(|(name, host)| (name, host.addresses))).collect()
}

fn host_to_proto(name: &NodeName, addresses: &[String], status: OldHostStatus) -> v1::OldHost {
    let status = match status {
        OldHostStatus::Unknown => Status::Unknown,
        OldHostStatus::Followed => Status::Followed,
        OldHostStatus::ConfirmedOff => Status::ConfirmedOff,
    };
    v1::OldHost { name: name.to_string(), addresses: addresses.to_vec(), status: status.into() }
}

fn host_from_proto(host: v1::OldHost) -> Result<(NodeName, OldHost), DecodeError> {
    let status = match known::<Status>(host.status, "restore.hosts.status")? {
        Status::Unknown => OldHostStatus::Unknown,
        Status::Followed => OldHostStatus::Followed,
        Status::ConfirmedOff => OldHostStatus::ConfirmedOff,
    };
    Ok((node_name(&host.name, "restore.hosts.name")?, OldHost { addresses: host.addresses, status }))
}

pub(crate) fn to_proto(restore: &Restore) -> v1::StoredRestore {
    v1::StoredRestore {
        base: restore.base.0,
        since_ms: restore.since.0,
        source: restore.source.clone(),
        source_revision: restore.source_revision.0,
        source_time_ms: restore.source_time.0,
        is_copy: restore.is_copy,
        hosts: restore
            .hosts
            .iter()
            .map(|(name, host)| host_to_proto(name, &host.addresses, host.status))
            .collect(),
        old_voters: voter_sets_to_proto(&restore.old_voters),
        longest_lease_ms: restore.longest_lease_ms,
        notice: Bytes::copy_from_slice(&restore.notice),
        finished_ms: restore.finished.map(|at| at.0),
    }
}

pub(crate) fn from_proto(restore: v1::StoredRestore) -> Result<Arc<Restore>, DecodeError> {
    Ok(Arc::new(Restore {
        base: Revision(restore.base),
        since: Timestamp(restore.since_ms),
        source: restore.source,
        source_revision: Revision(restore.source_revision),
        source_time: Timestamp(restore.source_time_ms),
        is_copy: restore.is_copy,
        hosts: restore.hosts.into_iter().map(host_from_proto).collect::<Result<_, _>>()?,
        old_voters: voter_sets_from_proto(&restore.old_voters)?,
        longest_lease_ms: restore.longest_lease_ms,
        notice: restore.notice.as_ref().into(),
        finished: restore.finished_ms.map(Timestamp),
    }))
}
