//! The replicated part of autoscaling. Samples stay on the leader, and only decisions enter the log.

use std::borrow::Cow;

use super::State;
use crate::spec::{Confirmations, Mode, ServiceSpec};
use crate::state::rules::Rules;

/// The maximum length of the reason for a decision.
pub const MAX_REASON_BYTES: usize = 256;

/// See [`Command::Scaling`](crate::command::Command::Scaling).
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum ScalingCommand {
    /// The leader's decision. It has no effect if the count, the bounds or the pause have changed since it was made.
    Set {
        /// The count on which it is based.
        from: u32,
        /// The new count.
        to: u32,
        /// The figures behind it, for the event.
        reason: String,
    },
    /// Ends the pause that a manual `service scale` began.
    Resume,
}

impl State {
    /// The spec as it would be stored: an autoscaled service keeps its present count, within the new bounds unless an operator
    /// has set it. So does a database that has grown.
    #[must_use]
    pub fn with_present_count<'a>(&self, spec: &'a ServiceSpec) -> Cow<'a, ServiceSpec> {
        if let Mode::Promotable(replication) = spec.mode
            && !self.has_rules(Rules::V0_6)
        {
            // Older agents store only the number.
            let mode = Mode::Promotable(replication.with_bare_number(replication.confirmed_by()));
            return Cow::Owned(ServiceSpec { mode, ..spec.clone() });
        }
        if spec.has_ambiguous_zero() && self.has_rules(Rules::V0_7) {
            let mut resolved = spec.clone();
            resolved.resolve_ambiguous_zero();
            return Cow::Owned(self.with_present_count(&resolved).into_owned());
        }
        if let Mode::Promotable(replication) = spec.mode
            && replication.grows
            && let Some(Mode::Promotable(present)) =
                self.services.get(&spec.name).map(|service| service.spec.mode)
            && present.grows
            && present.count < replication.count
            && self.has_rules(Rules::V0_7)
        {
            // A rollback must not undo the removal of a host. The count rises again when hosts join.
            let mode = Mode::Promotable(replication.with_count(present.count.max(replication.least_count())));
            return Cow::Owned(ServiceSpec { mode, ..spec.clone() });
        }
        if let Mode::Promotable(replication) = spec.mode
            && replication.grows
            && let Some(Mode::Promotable(present)) =
                self.services.get(&spec.name).map(|service| service.spec.mode)
            && present.count > replication.count
        {
            // Neither a rollback nor a late `apply` may lower `confirmed_by`.
            let mode = Mode::Promotable(replication.with_count(present.count));
            return Cow::Owned(ServiceSpec { mode, ..spec.clone() });
        }
        let Some(scale) = &spec.scale else { return Cow::Borrowed(spec) };
        let Mode::Replicated { count: declared } = spec.mode else { return Cow::Borrowed(spec) };

        let known =
            self.services.get(&spec.name).map(|service| (service.spec.mode, service.is_scaling_paused));
        let count = match known {
            Some((Mode::Replicated { count }, true)) => count,
            Some((Mode::Replicated { count }, false)) => count.max(scale.min).min(scale.max),
            Some(_) | None => declared.max(scale.min).min(scale.max),
        };
        if count == declared {
            Cow::Borrowed(spec)
        } else {
            Cow::Owned(ServiceSpec { mode: Mode::Replicated { count }, ..spec.clone() })
        }
    }

    /// Whether applying this spec would change nothing.
    #[must_use]
    pub fn has_spec(&self, spec: &ServiceSpec) -> bool {
        let Some(known) = self.services.get(&spec.name) else { return false };
        let mut spec = self.with_present_count(spec);

        // An earlier version has stored a stated default as unset. The same file is no change after an upgrade.
        if let Mode::Promotable(stored) = known.spec.mode
            && let Mode::Promotable(given) = spec.mode
            && stored.confirmations == Confirmations::Unset
        {
            spec.to_mut().mode = Mode::Promotable(given.with_bare_number(given.confirmed_by()));
        }
        *known.spec == *spec
    }
}
