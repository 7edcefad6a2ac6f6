//! Mutants, which the simulation must catch. Each breaks one assumption of an invariant.

/// A deliberate defect.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Mutant {
    /// The disk reports writes as synced before they are.
    UnsyncedLog,
    /// The disk loses the stored vote at each start.
    ForgottenVote,
    /// The clocks of all hosts except the first run 30 % fast, far beyond the limit in LEASES.md.
    FastClocks,
    /// Reads are served from the local state of the contacted node.
    LocalReads,
    /// The guard does not kill its tasks when the lease expires (R4).
    SparedTasks,
    /// The guard starts exclusive tasks of any session without a valid lease (R10).
    LeaselessStart,
    /// Plans are computed on the agent's main thread, so a slow plan delays the close round.
    ThoughtInPlace,
}

impl Mutant {
    /// All mutants with their names.
    pub const ALL: [(&'static str, Self); 7] = [
        ("unsynced-log", Self::UnsyncedLog),
        ("forgotten-vote", Self::ForgottenVote),
        ("fast-clocks", Self::FastClocks),
        ("local-reads", Self::LocalReads),
        ("spared-tasks", Self::SparedTasks),
        ("leaseless-start", Self::LeaselessStart),
        ("thought-in-place", Self::ThoughtInPlace),
    ];

    /// The mutants that every run of the tests must catch. Each needs only a few seeds.
    pub const SAMPLE: [&'static str; 5] =
        ["fast-clocks", "local-reads", "spared-tasks", "thought-in-place", "unsynced-log"];

    #[must_use]
    pub fn named(name: &str) -> Option<Self> {
        Self::ALL.iter().find(|(known, _)| *known == name).map(|(_, mutant)| *mutant)
    }

    pub(crate) fn spares_tasks(self) -> bool {
        self == Self::SparedTasks
    }

    pub(crate) fn thinks_in_place(self) -> bool {
        self == Self::ThoughtInPlace
    }

    pub(crate) fn starts_without_lease(self) -> bool {
        self == Self::LeaselessStart
    }
}
