//! Gives the retry of a write the result of its first attempt.
//!
//! A retry that is proposed gets the recorded result from `apply`. Many operations validate a request before they propose it, and
//! the first attempt may have changed the state so that this validation fails.

use muster_auth::api_error::ApiError;
use muster_core::state::State;
use muster_core::state::apply::{Reply, ReplyValue};
use muster_proto::v1;
use tonic::Code;

use super::submit::act_reply;
use super::{OpError, OpResult, Operations, convert};

/// A response that can be built from the recorded result of a write.
pub(crate) trait FromRecord {
    /// Builds the response. Warnings and plans are not recorded, and are omitted.
    fn from_record(reply: &Reply) -> Self;
}

impl FromRecord for v1::ActReply {
    fn from_record(reply: &Reply) -> Self {
        act_reply(reply, describe(reply))
    }
}

impl FromRecord for v1::PlanReply {
    fn from_record(reply: &Reply) -> Self {
        Self {
            revision: reply.revision.0,
            changes: reply.changed,
            summary: describe(reply),
            ..Self::default()
        }
    }
}

impl FromRecord for v1::ApplyReply {
    fn from_record(reply: &Reply) -> Self {
        let services = match &reply.value {
            ReplyValue::Services(all) => {
                all.iter().map(|(name, result)| muster_wire::declared_to_proto(name, *result)).collect()
            }
            ReplyValue::Nothing | ReplyValue::Node(_) | ReplyValue::Session(_) => Vec::new(),
        };
        Self {
            revision: reply.revision.0,
            services,
            plan: None,
            warnings: Vec::new(),
            replaced_data: Vec::new(),
        }
    }
}

fn describe(reply: &Reply) -> String {
    format!("an earlier attempt of this request was applied at revision {}", reply.revision)
}

/// Returns the result of an earlier attempt of the request, if one is recorded. A recorded refusal is an error.
pub(super) fn recorded(state: &State, request: Option<v1::RequestId>) -> Result<Option<Reply>, ApiError> {
    let id = convert::request_id(request);
    if !state.clients.knows(id) {
        return Ok(None);
    }
    state.clients.answered(id).transpose().map_err(ApiError::Judged)
}

impl Operations {
    /// Replaces the refusal of a write by the recorded result of an earlier attempt.
    ///
    /// The local state is sufficient: if an earlier attempt caused a refusal here, the state includes its record.
    pub(crate) fn or_recorded<T: FromRecord>(
        &self,
        request: Option<v1::RequestId>,
        result: OpResult<T>,
    ) -> OpResult<T> {
        let code = match &result {
            Err(OpError::Local(error)) => error.facts().grpc,
            Err(OpError::Relayed(status)) => status.code(),
            Ok(_) | Err(OpError::Interrupted(_)) => return result,
        };
        // The other errors concern the caller's permissions, or the availability of the cluster.
        if !matches!(
            code,
            Code::NotFound | Code::AlreadyExists | Code::FailedPrecondition | Code::InvalidArgument
        ) {
            return result;
        }
        recorded(&self.state(), request)?.map_or(result, |reply| Ok(T::from_record(&reply)))
    }
}
