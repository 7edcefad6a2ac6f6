//! Operations on fence devices and fences. They only begin a fence; the leader's fencer carries it out.

mod device;
mod problems;
mod view;

use std::sync::Arc;
use std::time::Duration;

use muster_auth::api_error::ApiError;
use muster_auth::note::CallSummary;
use muster_core::command::Command;
use muster_core::id::SessionId;
use muster_core::refusal::Refusal;
use muster_core::state::State;
use muster_core::state::fence::{DeviceKind, FenceCommand, FencePurpose};
use muster_core::state::node::Node;
use muster_core::state::session::Contact;
use muster_proto::v1;

pub(super) use self::problems::problems;
use super::call_summary::Summarize;
use super::forward::CallKind;
use super::{CallContext, OpResult, Operations, convert};

/// The maximum number of names in one message.
const MAX_NAMED: usize = 10;

impl Operations {
    /// Returns the fence devices, held slots and fences.
    pub(crate) async fn get_fencing(
        &self,
        context: &CallContext,
        request: v1::GetFencingRequest,
    ) -> OpResult<v1::FencingView> {
        let kind = CallKind::Read { stale: request.stale };
        self.on_leader(context, kind, request, |state, _| async move { Ok(view::fencing(&state)) }).await
    }

    /// Adds or replaces a fence device.
    pub(crate) async fn put_fence_device(
        &self,
        context: &CallContext,
        request: v1::PutFenceDeviceRequest,
    ) -> OpResult<v1::ActReply> {
        context.summarize(&request);
        self.on_leader(context, CallKind::Write, request, |state, request| async move {
            let config = muster_wire::device_config_from_proto(convert::required(request.config, "config")?)
                .map_err(|error| ApiError::Invalid(error.to_string()))?;
            device::check(&config).map_err(|why| Refusal::InvalidSetting { object: "fence device", why })?;
            let warnings = device::warnings(&state, &config, &self.handles.name).await;
            let name = config.name.clone();
            let change = if state.fencing.devices.contains_key(&name) { "changed" } else { "added" };
            let done = format!("fence device {name} is {change}");
            let same = format!("fence device {name} is unchanged");
            let command = Command::Fence(FenceCommand::PutDevice(Arc::new(config)));
            Ok(v1::ActReply { warnings, ..self.act(context, request.request, command, done, same).await? })
        })
        .await
    }

    /// Removes a fence device.
    pub(crate) async fn remove_fence_device(
        &self,
        context: &CallContext,
        request: v1::RemoveFenceDeviceRequest,
    ) -> OpResult<v1::ActReply> {
        context.summarize(&request);
        self.on_leader(context, CallKind::Write, request, |_, request| async move {
            let done = format!("fence device {} is removed", request.name);
            let command = Command::Fence(FenceCommand::RemoveDevice(request.name));
            self.act(context, request.request, command, done.clone(), done).await
        })
        .await
    }

    /// Begins a fence of a node. It replaces an automatic fence in progress, whose device may hang.
    pub(crate) async fn fence_node(
        &self,
        context: &CallContext,
        request: v1::FenceNodeRequest,
    ) -> OpResult<v1::ActReply> {
        context.summarize(&request);
        self.on_leader(context, CallKind::Write, request, |state, request| async move {
            let node = convert::node(&state, &request.node)?;
            let purpose = purpose(&request.purpose)?;
            if let Some(why) = self.fence_objection(&state, node, purpose, &request) {
                return Err(Refusal::Fence { node: node.name.clone(), why }.into());
            }
            let standing = state.fencing.attempts.get(&node.id);
            let command = Command::Fence(FenceCommand::Begin {
                node: node.id,
                session: self.session_to_fence(&state, node, purpose),
                purpose,
                device: Some(request.device).filter(|name| !name.is_empty()),
                replaces: standing.filter(|it| it.purpose == FencePurpose::Automatic).map(|it| it.id),
            });
            let done = format!("a fence of node {} began ({})", node.name, purpose.as_str());
            self.act(context, request.request, command, done.clone(), done).await
        })
        .await
    }

    /// The checks that need more than the replicated state, or that the caller can override.
    fn fence_objection(
        &self,
        state: &State,
        node: &Node,
        purpose: FencePurpose,
        request: &v1::FenceNodeRequest,
    ) -> Option<String> {
        if purpose == FencePurpose::Unfence {
            return None;
        }

        let device = state.fencing.devices.get(&request.device)?;
        if device.config.kind == DeviceKind::Power
            && !state.has_quorum_after_fence(
                node.id,
                &self.handles.raft.status().up(),
                self.handles.proposer.now(state),
            )
        {
            return Some("the cluster would lose its quorum; restore or add other voters first".to_owned());
        }

        let exclusive = state
            .placements_on(node.id)
            .filter(|(slot, _)| state.is_exclusive(&slot.service) || state.is_primary(slot));
        let exclusive: Vec<String> = exclusive.map(|(slot, _)| slot.to_string()).collect();
        (purpose == FencePurpose::Test && !request.force && !exclusive.is_empty()).then(|| {
            format!(
                "the test would interrupt {}; run 'musterctl drain {}' first, or add --force",
                named(&exclusive),
                node.name
            )
        })
    }

    /// A confirmation for a node that has returned with a healthy session concerns only its earlier sessions.
    fn session_to_fence(&self, state: &State, node: &Node, purpose: FencePurpose) -> Option<SessionId> {
        let session = state.session_of(node.id)?;
        let ttl = Duration::from_millis(u64::from(session.current_terms().timing.ttl_ms));
        let age = self.handles.healths.borrow().get(&session.id).and_then(|health| health.lease_age);
        let has_returned = session.contact != Contact::Restarted
            && age.is_some_and(|age| age < ttl)
            && state.fencing.holds.values().any(|hold| hold.node == node.id);
        (purpose != FencePurpose::Confirm || !has_returned).then_some(session.id)
    }
}

fn purpose(name: &str) -> Result<FencePurpose, ApiError> {
    let found =
        FencePurpose::ALL.into_iter().find(|it| it.as_str() == name && *it != FencePurpose::Automatic);
    found.ok_or_else(|| {
        ApiError::Invalid(format!("purpose: {name:?} is not one of operator, test, confirm and unfence"))
    })
}

/// Joins at most [`MAX_NAMED`] names.
fn named(names: &[String]) -> String {
    match names.split_at_checked(MAX_NAMED) {
        Some((first, rest)) if !rest.is_empty() => format!("{} and {} more", first.join(", "), rest.len()),
        _ => names.join(", "),
    }
}

impl Summarize for v1::PutFenceDeviceRequest {
    /// Parameters are left out: a request is refused if one of them holds a password.
    fn summary(&self) -> Option<CallSummary> {
        let target = self.config.as_ref().map(|config| format!("{} agent={}", config.name, config.agent));
        Some(CallSummary::new("fence add", target.unwrap_or_default()))
    }
}

impl Summarize for v1::RemoveFenceDeviceRequest {
    fn summary(&self) -> Option<CallSummary> {
        Some(CallSummary::new("fence remove", self.name.clone()))
    }
}

impl Summarize for v1::FenceNodeRequest {
    fn summary(&self) -> Option<CallSummary> {
        Some(CallSummary::new("node fence", format!("{} {}", self.node, self.purpose)))
    }
}
