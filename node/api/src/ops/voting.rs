//! Operations that set the number of voters and pin nodes. They record the settings; the controller changes the membership.

use muster_auth::api_error::ApiError;
use muster_core::command::Command;
use muster_core::state::voting::{VoterCount, VotingCommand};
use muster_proto::v1;

use super::forward::CallKind;
use super::{CallContext, OpResult, Operations, convert};

impl Operations {
    /// Sets the number of voters.
    pub(crate) async fn set_voters(
        &self,
        context: &CallContext,
        request: v1::SetVotersRequest,
    ) -> OpResult<v1::ActReply> {
        context.summarize(&request);
        self.on_leader(context, CallKind::Write, request, |_, request| async move {
            let invalid = || {
                ApiError::Invalid(format!("voters: {:?} is not one of auto, 1, 3, 5 and 7", request.count))
            };
            let count = VoterCount::parse(&request.count).ok_or_else(invalid)?;
            let command = Command::Voting(VotingCommand::SetCount(count));
            let done = format!("voters = {count}");
            self.act(context, request.request, command, done.clone(), done).await
        })
        .await
    }

    /// Pins a node as a voter or non-voter, or removes its pin.
    pub(crate) async fn pin_vote(
        &self,
        context: &CallContext,
        request: v1::PinVoteRequest,
    ) -> OpResult<v1::ActReply> {
        context.summarize(&request);
        self.on_leader(context, CallKind::Write, request, |state, request| async move {
            let node = convert::node(&state, &request.node)?;
            let pin = muster_wire::pin_from_proto(request.pin)
                .map_err(|error| ApiError::Invalid(error.to_string()))?;
            let how =
                pin.map_or_else(|| "not pinned".to_owned(), |pin| format!("pinned as a {}", pin.as_str()));
            let done = format!("node {} is {how}", node.name);
            let command = Command::Voting(VotingCommand::Pin { node: node.id, pin });
            self.act(context, request.request, command, done.clone(), done).await
        })
        .await
    }
}
