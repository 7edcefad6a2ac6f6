//! Converts the settings for the set of voters.

use muster_core::id::NodeId;
use muster_core::state::voting::{Pin, VoterCount, VotingCommand};
use muster_proto::v1;
use v1::voting_command::Change;

use crate::error::{DecodeError, known};

pub(crate) fn command_to_proto(command: VotingCommand) -> v1::VotingCommand {
    let change = match command {
        VotingCommand::SetCount(count) => Change::Count(count_to_proto(count)),
        VotingCommand::Pin { node, pin } => Change::Pin(pin_to_proto(node, pin)),
    };
    v1::VotingCommand { change: Some(change) }
}

pub(crate) fn command_from_proto(command: v1::VotingCommand) -> Result<VotingCommand, DecodeError> {
    Ok(match command.change.ok_or(DecodeError::UnknownCommand)? {
        Change::Count(count) => VotingCommand::SetCount(count_from_proto(count)),
        Change::Pin(pin) => VotingCommand::Pin { node: NodeId(pin.node), pin: pin_from_proto(pin.pin)? },
    })
}

pub(crate) fn count_to_proto(count: VoterCount) -> u32 {
    match count {
        VoterCount::Auto => 0,
        VoterCount::Fixed(count) => count,
    }
}

pub(crate) fn count_from_proto(count: u32) -> VoterCount {
    if count == 0 { VoterCount::Auto } else { VoterCount::Fixed(count) }
}

pub(crate) fn pin_to_proto(node: NodeId, pin: Option<Pin>) -> v1::NodePin {
    let pin = match pin {
        None => v1::VotePin::None,
        Some(Pin::Voter) => v1::VotePin::Voter,
        Some(Pin::NonVoter) => v1::VotePin::NonVoter,
    };
    v1::NodePin { node: node.0, pin: pin.into() }
}

/// Converts a `VotePin`.
///
/// # Errors
/// [`DecodeError::UnknownValue`].
pub fn pin_from_proto(pin: i32) -> Result<Option<Pin>, DecodeError> {
    Ok(match known::<v1::VotePin>(pin, "pin")? {
        v1::VotePin::None => None,
        v1::VotePin::Voter => Some(Pin::Voter),
        v1::VotePin::NonVoter => Some(Pin::NonVoter),
    })
}
