//! The operator's commands on replicated volumes.

use muster_auth::api_error::ApiError;
use muster_auth::note::CallSummary;
use muster_core::command::Command;
use muster_core::id::{Revision, ServiceName, VolumeName};
use muster_core::reason::Cause;
use muster_core::refusal::Refusal;
use muster_core::scheduler::{Item, ItemAction};
use muster_core::spec::ServiceSpec;
use muster_core::state::State;
use muster_core::volume::{Import, OperatorCommand, Restore, VolumeCommand};
use muster_proto::v1;
use muster_proto::v1::act_on_volume_request::Act;
use muster_proto::v1::administer_volume_request::Act as AdminAct;

use super::call_summary::Summarize;
use super::forward::CallKind;
use super::{CallContext, OpResult, Operations, convert};

fn target(service: &str, volume: &str) -> String {
    if volume.is_empty() { service.to_owned() } else { format!("{service}/{volume}") }
}

impl Summarize for v1::ActOnVolumeRequest {
    fn summary(&self) -> Option<CallSummary> {
        let target = target(&self.service, &self.volume);
        Some(match &self.act {
            Some(Act::MoveCopy(it)) => CallSummary::new("volume move", format!("{target} from={}", it.from)),
            Some(Act::Snapshot(_)) => CallSummary::new("volume snapshot", target),
            Some(Act::ForgetDifferences(_)) => CallSummary::new("volume verify", format!("{target} forget")),
            Some(Act::Verify(_)) => CallSummary::new("volume verify", target),
            None => CallSummary::new("volume", target),
        })
    }
}

impl Summarize for v1::AdministerVolumeRequest {
    fn summary(&self) -> Option<CallSummary> {
        let target = target(&self.service, &self.volume);
        Some(match &self.act {
            Some(AdminAct::AcceptLoss(node)) => {
                CallSummary::new("volume promote", format!("{target} node={node} accept-loss"))
            }
            Some(AdminAct::ImportData(it)) => {
                CallSummary::new("volume import", format!("{target} node={} from={}", it.node, it.source))
            }
            Some(AdminAct::Restore(_)) => CallSummary::new("volume restore", target),
            Some(AdminAct::Remove(_)) => CallSummary::new("volume remove", target),
            Some(AdminAct::DeleteData(_)) => CallSummary::new("service delete-data", target),
            None => CallSummary::new("volume", target),
        })
    }
}

/// A command with the texts of its response.
struct Prepared {
    /// `None`: the request is already fulfilled.
    command: Option<OperatorCommand>,
    done: String,
    unchanged: String,
    /// Shown only if the command changes something.
    warning: Option<String>,
}

impl Prepared {
    fn new(command: OperatorCommand, done: String, unchanged: String) -> Self {
        Self { command: Some(command), done, unchanged, warning: None }
    }
}

impl Operations {
    /// Moves a copy, takes or removes a snapshot, or starts a comparison.
    pub(crate) async fn act_on_volume(
        &self,
        context: &CallContext,
        request: v1::ActOnVolumeRequest,
    ) -> OpResult<v1::ActReply> {
        context.summarize(&request);
        self.on_leader(context, CallKind::Write, request, |state, request| async move {
            let volumes = Volumes::of(&state, &request.service, &request.volume)?;
            volumes.check_exists()?;
            let prepared = match convert::required(request.act, "act")? {
                Act::MoveCopy(request) => volumes.move_copy(&request)?,
                Act::Snapshot(is_wanted) => volumes.snapshot(is_wanted)?,
                Act::Verify(_) => volumes.verify(),
                Act::ForgetDifferences(_) => volumes.forget_differences()?,
            };
            self.submit_for_volumes(context, request.request, &volumes, prepared).await
        })
        .await
    }

    /// Accepts a loss of writes, records an import or a restore, or deletes volumes or all data of a removed service.
    pub(crate) async fn administer_volume(
        &self,
        context: &CallContext,
        request: v1::AdministerVolumeRequest,
    ) -> OpResult<v1::ActReply> {
        context.summarize(&request);
        self.on_leader(context, CallKind::Write, request, |state, request| async move {
            let volumes = Volumes::of(&state, &request.service, &request.volume)?;
            let prepared = match convert::required(request.act.clone(), "act")? {
                AdminAct::DeleteData(_) => return self.delete_data(context, &state, &request).await,
                AdminAct::AcceptLoss(node) => volumes.accept_loss(&node)?,
                AdminAct::ImportData(import) => volumes.import(import)?,
                AdminAct::Restore(snapshot) => volumes.restore(Revision(snapshot))?,
                AdminAct::Remove(_) => volumes.remove()?,
            };
            self.submit_for_volumes(context, request.request, &volumes, prepared).await
        })
        .await
    }

    async fn submit_for_volumes(
        &self,
        context: &CallContext,
        id: Option<v1::RequestId>,
        volumes: &Volumes<'_>,
        Prepared { command, done, unchanged, warning }: Prepared,
    ) -> Result<v1::ActReply, ApiError> {
        let Some(command) = command else {
            let revision = volumes.state.revision.0;
            return Ok(v1::ActReply { revision, message: unchanged, ..Default::default() });
        };

        let command = Command::Volume(VolumeCommand::Operator { service: volumes.service.clone(), command });
        let reply = self.act(context, id, command, done, unchanged).await?;
        let warnings = if reply.changed { Vec::from_iter(warning) } else { Vec::new() };
        Ok(v1::ActReply { warnings, ..reply })
    }
}

/// The volumes that a request names.
struct Volumes<'a> {
    state: &'a State,
    service: ServiceName,
    volume: Option<VolumeName>,
}

impl<'a> Volumes<'a> {
    fn of(state: &'a State, service: &str, volume: &str) -> Result<Self, ApiError> {
        let volume = (!volume.is_empty()).then(|| VolumeName::new(volume)).transpose();
        let volume = volume.map_err(|error| ApiError::Invalid(error.to_string()))?;
        Ok(Self { state, service: convert::service_name(service)?, volume })
    }

    /// The names of the service's volumes, including those that only have a pending import.
    fn names(&self) -> Vec<&'a VolumeName> {
        let volumes = &self.state.volumes;
        match volumes.sets.get(&self.service) {
            Some(set) => set.volumes.iter().map(|volume| &volume.name).collect(),
            None => {
                volumes.imports.keys().filter(|id| id.service == self.service).map(|id| &id.volume).collect()
            }
        }
    }

    fn check_exists(&self) -> Result<(), Refusal> {
        match &self.volume {
            Some(volume) if !self.names().contains(&volume) => {
                Err(Refusal::NoSuchVolume(format!("{}/{volume}", self.service)))
            }
            Some(_) | None => Ok(()),
        }
    }

    fn required_volume(&self) -> Result<VolumeName, ApiError> {
        let service = &self.service;
        let invalid = || ApiError::Invalid(format!("name one volume, as in {service}/data"));
        self.volume.clone().ok_or_else(invalid)
    }

    fn move_copy(&self, request: &v1::VolumeMoveStatus) -> Result<Prepared, ApiError> {
        let service = &self.service;
        let old = &request.from;
        let set = self.state.volumes.sets.get(service);
        let has_copy = |node| set.is_some_and(|set| set.copy_on(node).is_some());
        let from = convert::node(self.state, old)?.id;
        let to = convert::optional_node(self.state, &request.to)?.map(|node| node.id);
        let mut snapshots = set.into_iter().flat_map(|set| &set.volumes).filter_map(|volume| volume.snapshot);
        let has_snapshot =
            snapshots.any(|snapshot| snapshot.node == from) || set.is_some_and(|set| set.kept.is_some());
        let is_moved = !has_copy(from) && to.is_some_and(has_copy);
        Ok(Prepared {
            command: (!is_moved).then_some(OperatorCommand::Move { from, to }),
            done: format!("the copy of the volumes of {service} on {old} is being replaced"),
            unchanged: if is_moved {
                format!("the volumes of {service} already have a copy on {}, and none on {old}", request.to)
            } else {
                format!("the copy of the volumes of {service} on {old} is already being replaced")
            },
            warning: Some(format!(
                "the volumes of {service} have no redundancy until the new copy is complete{}",
                if has_snapshot {
                    format!(". The snapshots on {old} are then deleted with the old copy")
                } else {
                    String::new()
                }
            )),
        })
    }

    fn snapshot(&self, is_wanted: bool) -> Result<Prepared, ApiError> {
        let volume = self.required_volume()?;
        let id = format!("{}/{volume}", self.service);
        let previous =
            self.state.volumes.sets.get(&self.service).and_then(|set| set.volume(&volume)?.snapshot);
        let is_damaged =
            previous.and_then(|it| it.restore).is_some_and(|restore| restore != Restore::Requested);
        let damage =
            is_damaged.then(|| format!("an unfinished restore may have damaged the file system of {id}"));
        let warning = match previous {
            Some(previous) if is_wanted => {
                Some(format!("the previous snapshot on {} is deleted", self.state.name_of(previous.node)))
            }
            _ => None,
        };

        let (command, done) = if is_wanted {
            (OperatorCommand::Snapshot(volume), format!("a snapshot of volume {id} is being taken"))
        } else {
            (OperatorCommand::RemoveSnapshot(volume), format!("the snapshot of volume {id} is being removed"))
        };
        Ok(Prepared {
            warning: warning.or(damage),
            ..Prepared::new(command, done, format!("volume {id} has no snapshot"))
        })
    }

    fn restore(&self, snapshot: Revision) -> Result<Prepared, ApiError> {
        let volume = self.required_volume()?;
        let message =
            format!("volume {}/{volume} is restored from its snapshot when the service starts", self.service);
        Ok(Prepared::new(OperatorCommand::Restore(volume, snapshot), message.clone(), message))
    }

    fn verify(&self) -> Prepared {
        let copies = format!("the copies of the volumes of {}", self.service);
        let done = format!("{copies} are being compared");
        let unchanged = format!("{copies} are already being compared");
        Prepared::new(OperatorCommand::Verify, done, unchanged)
    }

    fn forget_differences(&self) -> Result<Prepared, ApiError> {
        let service = &self.service;
        Ok(Prepared::new(
            OperatorCommand::ForgetDifferences,
            format!("the snapshots from the comparison of the volumes of {service} are being deleted"),
            format!("the volumes of {service} have no snapshots from a comparison"),
        ))
    }

    fn accept_loss(&self, name: &str) -> Result<Prepared, ApiError> {
        self.check_exists()?;
        let service = &self.service;
        let node = convert::node(self.state, name)?.id;
        let set = self.state.volumes.sets.get(service);
        let is_primary = self.state.volume_placement(service).is_some_and(|it| it.node == node);
        let restore = match set.and_then(|set| set.restoring_node()) {
            Some(other) if other != node => {
                ". The restore from a snapshot is given up, and may have damaged the file system"
            }
            Some(_) | None => "",
        };
        let is_promoted = is_primary && set.is_some_and(|set| set.forced.is_none());
        Ok(Prepared {
            command: (!is_promoted).then_some(OperatorCommand::AcceptLoss(node)),
            done: format!("the copy of the volumes of {service} on {name} is now the only current one"),
            unchanged: format!("the copy of the volumes of {service} on {name} is already current"),
            warning: Some(format!(
                "the other copy is overwritten when its host returns; writes that {name} lacks are lost then{restore}"
            )),
        })
    }

    fn import(
        &self,
        v1::VolumeImportStatus { node: name, source }: v1::VolumeImportStatus,
    ) -> Result<Prepared, ApiError> {
        let service = &self.service;
        let volume = self.required_volume()?;
        let message = format!(
            "volume {service}/{volume} will be filled from {source} on {name} when service {service} first starts"
        );
        let import = Import { node: convert::node(self.state, &name)?.id, source };
        let warning = self.state.newer_unknown_copy(service, import.node).map(|newer| {
            format!(
                "the unknown copy on {name} is stale: {newer} has later writes. Import that one to keep them"
            )
        });
        Ok(Prepared {
            warning,
            ..Prepared::new(OperatorCommand::Import(volume, import), message.clone(), message)
        })
    }

    fn remove(&self) -> Result<Prepared, ApiError> {
        self.check_exists()?;
        let service = &self.service;
        let names = self.names();
        if self.volume.is_some() && names.len() > 1 {
            let names: Vec<&str> = names.into_iter().map(VolumeName::as_str).collect();
            let why = format!(
                "they can only be removed together ({}); to remove all of them, run 'musterctl volume remove {service}'",
                names.join(", ")
            );
            return Err(Refusal::Volume { service: service.clone(), why }.into());
        }
        let message = format!("the volumes of {service} are removed; their hosts delete the data");
        let jobs =
            self.state.services.values().filter(|it| it.spec.snapshots().any(|id| id.service == *service));
        let jobs: Vec<&str> = jobs.map(|job| job.spec.name.as_str()).collect();
        let warning = (!jobs.is_empty())
            .then(|| format!("these jobs cannot run without the volumes: {}", jobs.join(", ")));
        Ok(Prepared { warning, ..Prepared::new(OperatorCommand::Remove, message.clone(), message) })
    }
}

/// Turns the instances of a plan that only wait for the creation of their volumes into starts.
pub(super) fn explain_creation(state: &State, specs: &[ServiceSpec], items: &mut [Item]) {
    let gets_volumes = |name: &ServiceName| {
        specs.iter().any(|spec| spec.name == *name && !spec.volumes.is_empty())
            && state.volumes.sets.get(name).is_none_or(|set| !set.is_initialized)
    };
    let reason = if state.volumes.pools.is_empty() {
        "after its volumes have been created; the hosts have not checked their pools yet"
    } else {
        "after its volumes have been created"
    };
    for item in items {
        if item.action == ItemAction::Unplaced
            && item.cause == Cause::WaitingForHosts
            && gets_volumes(&item.service)
        {
            item.action = ItemAction::Start;
            item.reason = reason.to_owned();
            item.cause = Cause::Other;
            item.refusals = Vec::new();
        }
    }
}

/// Tells the operator that the removal of a service leaves its volumes.
pub(super) fn kept_warning(state: &State, service: &ServiceName) -> Option<String> {
    state.volumes.sets.get(service).filter(|set| !set.copies.is_empty())?;
    Some(format!(
        "the volumes of {service} are kept; to delete their data, run 'musterctl service delete-data {service}'"
    ))
}
