//! Commands that set the number of voters and pin nodes (LEASES.md R14).

use super::{Applied, Effect};
use crate::command::Role;
use crate::event::{Event, EventKind};
use crate::id::NodeId;
use crate::refusal::Refusal;
use crate::state::State;
use crate::state::voting::{Pin, VoterCount, Voting, VotingCommand};

impl State {
    pub(super) fn change_voting(&mut self, command: VotingCommand, events: &mut Vec<Event>) -> Applied {
        let (voting, event) = match command {
            VotingCommand::SetCount(count) => self.with_voter_count(count)?,
            VotingCommand::Pin { node, pin } => self.with_pin(node, pin)?,
        };
        if voting == self.voting {
            return Ok(Effect::NONE);
        }

        // The checks run on a copy, so that a refused command changes nothing.
        let after = Self { voting, ..self.clone() };
        after.check_pins()?;
        if let VotingCommand::Pin { node, pin: Some(Pin::NonVoter) } = command {
            after.check_replacement(node)?;
        }

        self.voting = after.voting;
        events.push(event);
        Ok(Effect::CHANGED)
    }

    fn with_voter_count(&self, count: VoterCount) -> Result<(Voting, Event), Refusal> {
        if !count.is_valid() {
            return Err(Refusal::Voting(format!("{count} is not one of auto, 1, 3, 5 and 7")));
        }

        let event = self.event(EventKind::VotingChanged, format!("the number of voters was set to {count}"));
        Ok((Voting { count: Some(count), ..self.voting.clone() }, event.with("voters", count)))
    }

    fn with_pin(&self, id: NodeId, pin: Option<Pin>) -> Result<(Voting, Event), Refusal> {
        let node = self.existing_node(id)?;
        if pin == Some(Pin::Voter) && node.role == Role::Worker {
            return Err(Refusal::Voting(format!(
                "node {} joined as a worker, and a voter holds the CA's key and all secrets; join it again with the role auto",
                node.name
            )));
        }

        let mut voting = self.voting.clone();
        match pin {
            Some(pin) => voting.pins.insert(id, pin),
            None => voting.pins.remove(&id),
        };

        let change = match pin {
            Some(pin) => format!("pinned as a {}", pin.as_str()),
            None => "unpinned".to_owned(),
        };
        let event = self.node_event(EventKind::VotingChanged, id, format!("node {} was {change}", node.name));
        Ok((voting, event.with("pin", pin.map_or("none", Pin::as_str))))
    }

    fn check_pins(&self) -> Result<(), Refusal> {
        let pinned = self.voting.pins.iter().filter(|(_, pin)| **pin == Pin::Voter);
        let names: Vec<String> = pinned.map(|(id, _)| self.name_of(*id)).collect();
        let target = self.target_voters();
        if names.len() <= target {
            return Ok(());
        }

        Err(Refusal::Voting(format!(
            "{} nodes would be pinned as voters ({}), but the number of voters would be {target}; unpin a node, or set more voters",
            names.len(),
            names.join(", ")
        )))
    }

    fn check_replacement(&self, demoted: NodeId) -> Result<(), Refusal> {
        let eligible = self.nodes.values().filter(|node| self.is_eligible_voter(node)).count();
        let needed = self.target_voters().min(self.membership.voters().len());
        if !self.membership.contains(demoted) || eligible >= needed {
            return Ok(());
        }

        Err(Refusal::Voting(format!(
            "no other node can take the vote of {}; join another host, or set fewer voters first",
            self.name_of(demoted)
        )))
    }
}
