//! Explores a model and reports the result.

use std::fmt::Debug;
use std::hash::Hash;

use stateright::{Checker, Expectation, HasDiscoveries, Model};

/// A violation of a safety property.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Violation {
    /// An exclusive service runs on two hosts, or its session is closed while its lease is valid.
    TwoHolders,
    /// A guard cannot renew its lease although the required majorities are up.
    LapseWithMajority,
    /// The loss of a minority of the voters destroys every copy of a key in use.
    SecretsLost,
    /// A lease lapses during a pause that was reported as successful.
    LapseInPause,
    /// A voter waits longer than the normal TTL after the end of a pause.
    PauseOverruns,
    /// A fencing token is lower than an earlier one.
    TokenGoesBack,
    /// A fencing token is issued twice.
    TokenRepeats,
    /// Two recoveries produce the same incarnation.
    IncarnationRepeats,
    /// The certificate of a revoked user is accepted.
    RevokedUserAdmitted,
    /// The certificate of a removed node is accepted.
    RemovedNodeAdmitted,
    /// A recovery stops a service before the operator has finished the recovery.
    ServiceStopped,
}

impl Violation {
    const ALL: [Self; 11] = [
        Self::TwoHolders,
        Self::LapseWithMajority,
        Self::SecretsLost,
        Self::LapseInPause,
        Self::PauseOverruns,
        Self::TokenGoesBack,
        Self::TokenRepeats,
        Self::IncarnationRepeats,
        Self::RevokedUserAdmitted,
        Self::RemovedNodeAdmitted,
        Self::ServiceStopped,
    ];

    /// The name in reports. Models also give it to the property that excludes the violation.
    #[must_use]
    pub fn name(self) -> &'static str {
        match self {
            Self::TwoHolders => "two holders",
            Self::LapseWithMajority => "a lapse with a majority up",
            Self::SecretsLost => "lost secrets",
            Self::LapseInPause => "a lapse during a pause",
            Self::PauseOverruns => "a pause that outlasts its end",
            Self::TokenGoesBack => "a lower fencing token",
            Self::TokenRepeats => "a repeated fencing token",
            Self::IncarnationRepeats => "a repeated incarnation",
            Self::RevokedUserAdmitted => "a revoked user admitted",
            Self::RemovedNodeAdmitted => "a removed node admitted",
            Self::ServiceStopped => "a service stopped by recovery",
        }
    }
}

/// A path to a violation.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Counterexample {
    /// The violation in the last state.
    pub violation: Violation,
    /// The actions that lead to that state.
    pub steps: Vec<String>,
}

/// The result of an exploration.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Verdict {
    /// The number of distinct states visited.
    pub states: usize,
    /// The greatest depth reached by the breadth-first search.
    pub depth: usize,
    /// A path to the expected violation or, failing that, to any other.
    pub counterexample: Option<Counterexample>,
    /// Conditions that should be reachable but were not reached: a model that cannot make progress proves nothing.
    pub unreached: Vec<&'static str>,
}

/// Visits every state, or stops when the `sought` violation is found.
///
/// # Panics
/// If a safety property of the model is not named after a [`Violation`]: its failure would go unreported.
pub fn explore<M>(model: M, sought: Option<Violation>) -> Verdict
where
    M: Model + Send + Sync + 'static,
    M::State: Clone + Debug + Hash + PartialEq + Send + Sync + 'static,
    M::Action: Clone + Debug + PartialEq,
{
    let properties = model.properties();
    for property in properties.iter().filter(|property| property.expectation != Expectation::Sometimes) {
        let known = Violation::ALL.iter().any(|violation| violation.name() == property.name);
        assert!(known, "property '{}' is not in Violation::ALL", property.name);
    }
    let mut checker = model.checker().threads(1);
    if let Some(violation) = sought {
        checker = checker.finish_when(HasDiscoveries::AnyOf([violation.name()].into()));
    }
    let checker = checker.spawn_bfs().join();
    let found = checker.discoveries();
    let counterexample = sought.into_iter().chain(Violation::ALL).find_map(|violation| {
        let actions = found.get(violation.name())?.clone().into_actions();
        Some(Counterexample {
            violation,
            steps: actions.iter().map(|action| format!("{action:?}")).collect(),
        })
    });
    let unreached = properties
        .iter()
        .filter(|property| {
            property.expectation == Expectation::Sometimes && !found.contains_key(property.name)
        })
        .map(|property| property.name)
        .collect();
    Verdict { states: checker.unique_state_count(), depth: checker.max_depth(), counterexample, unreached }
}
