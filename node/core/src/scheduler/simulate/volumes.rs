//! Predicts the effect of a loss on services with volumes, including those that run on another host.

use crate::id::{NodeId, SlotId};
use crate::problem::volume::LossEffect;
use crate::reason::Cause;
use crate::scheduler::item::{Item, ItemAction};
use crate::state::State;

/// Adds the effect on the volumes to the lines of a simulation. `Unplaced` means that the service accepts no writes, and names
/// the lost node. A service that keeps running gets a line without an instance.
pub(super) fn add_effects(state: &State, lost: &[NodeId], items: &mut Vec<Item>) {
    for (service, effect) in state.volumes_after_loss(lost) {
        if let Some(item) = items.iter_mut().find(|item| item.service == *service) {
            if item.action == ItemAction::Move {
                item.reason.push_str("; its volumes have no redundancy afterwards");
            }
            continue;
        }

        let Some(set) = state.volumes.sets.get(service) else { continue };
        let Some(lost_copy) = set.copies.iter().find(|copy| lost.contains(&copy.id.node)) else { continue };
        let Some(placement) = state.volume_placement(service) else { continue };

        let gone = state.name_of(lost_copy.id.node);
        let (action, reason) = match effect {
            LossEffect::NoCurrentCopy => {
                (ItemAction::Unplaced, format!("{gone} has the only current copy of its volumes"))
            }
            LossEffect::WritesWait => (
                ItemAction::Unplaced,
                format!("its writes wait for the copy on {gone}, because of when_alone = \"wait\""),
            ),
            LossEffect::NoRedundancy => {
                (ItemAction::Keep, format!("its volumes have no redundancy without the copy on {gone}"))
            }
        };

        let keeps_running = action == ItemAction::Keep;
        items.push(Item {
            service: service.clone(),
            instance: if keeps_running { None } else { Some(SlotId { service: service.clone(), index: 0 }) },
            node: Some(if keeps_running { state.name_of(placement.node) } else { gone }),
            to: None,
            action,
            reason,
            cause: Cause::Other,
            refusals: Vec::new(),
        });
    }
}
