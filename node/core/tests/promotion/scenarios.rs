//! The configurations of runs. A run with a few kinds of fault finds more than one with all of them.

use muster_core::spec::WhenAlone;

use crate::faults::Fault::{self, *};

#[derive(Clone, Copy)]
pub struct Scenario {
    pub name: &'static str,
    /// `count` and `confirmed_by` at the start, followed by the values to which [`Fault::Reconfigure`] changes them.
    pub sizes: &'static [(u32, u32)],
    pub when_alone: WhenAlone,
    /// The nodes of the read-only standbys at the start, each with its delay in seconds.
    pub read_only: &'static [(usize, u64)],
    /// Whether a restart loses the records that a standby has not replayed.
    pub is_volatile: bool,
    /// Whether standbys sometimes receive records but cannot replay them.
    pub has_stuck_replays: bool,
    pub adopts: bool,
    /// Whether the adopted data is the result of a restore.
    pub adopts_restored: bool,
    /// Whether the faults begin before the first primary is open.
    pub disturbs_bootstrap: bool,
    /// Each is equally likely.
    pub faults: &'static [Fault],
}

const ALL_FAULTS: &[Fault] = &[
    KillPrimary,
    KillPrimary,
    IsolatePrimary,
    IsolatePrimary,
    LoseHost,
    RestartTask,
    RestartAgent,
    Wipe,
    Restore,
    ForeignData,
    DiscardLog,
    PromoteByHand,
    Switchover,
    Switchover,
    Pause,
    Reinit,
    Reconfigure,
    Reconfigure,
    Replace,
    RemoveNode,
    StopService,
    Promote,
    ForcePromotion,
];

pub const FAILOVERS: Scenario = Scenario {
    name: "failovers",
    sizes: &[(3, 1)],
    when_alone: WhenAlone::Wait,
    read_only: &[],
    is_volatile: false,
    has_stuck_replays: false,
    adopts: false,
    adopts_restored: false,
    disturbs_bootstrap: false,
    faults: &[KillPrimary],
};
pub const FIVE: Scenario = Scenario { name: "five", sizes: &[(5, 1)], ..FAILOVERS };
pub const SURVIVORS: Scenario = Scenario { name: "survivors", faults: &[IsolatePrimary], ..FAILOVERS };
pub const STUCK_REPLAYS: Scenario = Scenario {
    name: "stuck-replays",
    has_stuck_replays: true,
    faults: &[KillPrimary, IsolatePrimary, IsolatePrimary, RestartAgent],
    ..FAILOVERS
};
const MIXED_STUCK_REPLAYS: Scenario = Scenario {
    name: "mixed-stuck-replays",
    sizes: &[(4, 1), (3, 1), (5, 2)],
    faults: ALL_FAULTS,
    ..STUCK_REPLAYS
};
pub const STALE_AGENTS: Scenario =
    Scenario { name: "stale-agents", faults: &[IsolatePrimary, RestartAgent, RestartBoth], ..FAILOVERS };
pub const DISK_IMAGES: Scenario = Scenario {
    name: "disk-images",
    faults: &[
        KillPrimary,
        KillPrimary,
        RestartBoth,
        RollBackDisk,
        RollBackDisk,
        RollBackDisk,
        RollBackPrimaryDisk,
    ],
    ..FAILOVERS
};
pub const RESTORES: Scenario = Scenario {
    name: "restores",
    faults: &[KillPrimary, KillPrimary, KillPrimary, Restore, Restore, RestorePrimary],
    ..FAILOVERS
};
pub const VOLATILE: Scenario =
    Scenario { name: "volatile", is_volatile: true, faults: &[KillPrimary, RestartTask], ..FAILOVERS };
pub const CONFIRMATIONS: Scenario = Scenario {
    name: "confirmations",
    sizes: &[(3, 1), (3, 2)],
    faults: &[KillPrimary, Reconfigure],
    ..FAILOVERS
};
pub const COUNTS: Scenario = Scenario { name: "counts", sizes: &[(4, 1), (3, 1), (2, 1)], ..CONFIRMATIONS };
pub const REPLACEMENTS: Scenario =
    Scenario { name: "replacements", faults: &[KillPrimary, Replace], ..FAILOVERS };
pub const PAIR: Scenario = Scenario {
    name: "pair",
    sizes: &[(2, 1)],
    when_alone: WhenAlone::GoOn,
    faults: &[KillPrimary, IsolatePrimary, LoseHost],
    ..FAILOVERS
};
pub const RECOVERY: Scenario =
    Scenario { name: "recovery", faults: &[KillPrimary, KillPrimary, Switchover, Recover], ..FAILOVERS };
pub const ADMINISTRATORS: Scenario = Scenario {
    name: "administrators",
    faults: &[KillPrimary, KillPrimary, PromoteByHand, UnrecordedTimeline],
    ..FAILOVERS
};
pub const MOVED_RECOVERY: Scenario = Scenario {
    name: "moved-recovery",
    sizes: &[(2, 1)],
    faults: &[KillPrimary, Switchover, Switchover, Replace, Replace, Replace, Recover],
    ..FAILOVERS
};
pub const READ_ONLY: Scenario = Scenario { name: "read-only", read_only: &[(3, 0), (4, 60)], ..FAILOVERS };
pub const KINDS: Scenario =
    Scenario { name: "kinds", faults: &[KillPrimary, KillPrimary, ChangeKind], ..READ_ONLY };
pub const REGIONS: Scenario =
    Scenario { name: "regions", read_only: &[(3, 0)], faults: &[TakeOver, TakeOver, Recover], ..FAILOVERS };
pub const UPGRADES: Scenario = Scenario {
    name: "upgrades",
    faults: &[
        Upgrade,
        Upgrade,
        Upgrade,
        RollBack,
        RollBack,
        KillPrimary,
        IsolatePrimary,
        LoseHost,
        RestartTask,
        RestartAgent,
    ],
    ..FAILOVERS
};
pub const RECOVERED_UPGRADES: Scenario = Scenario {
    name: "recovered-upgrades",
    faults: &[Upgrade, Upgrade, Upgrade, RollBack, KillPrimary, Recover],
    ..FAILOVERS
};
const FORCED_RECOVERY: Scenario = Scenario {
    name: "forced-recovery",
    sizes: &[(3, 1), (3, 2)],
    disturbs_bootstrap: true,
    faults: &[
        KillPrimary,
        KillPrimary,
        IsolatePrimary,
        LoseHost,
        Restore,
        Reconfigure,
        Recover,
        ForcePromotion,
    ],
    ..FAILOVERS
};
const MIXED: Scenario = Scenario {
    name: "mixed",
    sizes: &[(3, 1), (5, 2), (3, 2), (2, 1), (4, 1), (1, 0), (3, 0)],
    disturbs_bootstrap: true,
    faults: ALL_FAULTS,
    ..FAILOVERS
};
pub const MIXED_READ_ONLY: Scenario = Scenario {
    name: "mixed-read-only",
    sizes: &[(3, 1), (3, 2), (2, 1), (1, 0), (3, 0)],
    read_only: READ_ONLY.read_only,
    ..MIXED
};

pub const SCENARIOS: &[Scenario] = &[
    FAILOVERS,
    FIVE,
    SURVIVORS,
    STUCK_REPLAYS,
    MIXED_STUCK_REPLAYS,
    STALE_AGENTS,
    RESTORES,
    DISK_IMAGES,
    VOLATILE,
    CONFIRMATIONS,
    COUNTS,
    REPLACEMENTS,
    PAIR,
    RECOVERY,
    ADMINISTRATORS,
    MOVED_RECOVERY,
    FORCED_RECOVERY,
    MIXED,
    Scenario { name: "mixed-go-on", when_alone: WhenAlone::GoOn, ..MIXED },
    Scenario { name: "mixed-volatile", is_volatile: true, ..MIXED },
    Scenario { name: "mixed-adopted", adopts: true, ..MIXED },
    Scenario { name: "mixed-restored", adopts: true, adopts_restored: true, ..MIXED },
    READ_ONLY,
    KINDS,
    REGIONS,
    Scenario {
        name: "returning-regions",
        faults: &[TakeOver, TakeOver, KillPrimary, IsolatePrimary, RestartTask, Switchover, Switchover],
        ..READ_ONLY
    },
    UPGRADES,
    RECOVERED_UPGRADES,
    Scenario {
        name: "changing-upgrades",
        sizes: &[(3, 1), (2, 1), (4, 2)],
        when_alone: WhenAlone::GoOn,
        faults: &[
            Upgrade,
            Upgrade,
            Upgrade,
            RollBack,
            RollBack,
            KillPrimary,
            Switchover,
            Replace,
            Reconfigure,
            StopService,
        ],
        ..FAILOVERS
    },
    Scenario {
        name: "read-only-upgrades",
        faults: &[Upgrade, Upgrade, Upgrade, RollBack, RollBack, KillPrimary, LoseHost, ChangeKind],
        ..READ_ONLY
    },
    MIXED_READ_ONLY,
    Scenario {
        name: "planned-stops",
        sizes: &[(3, 1), (5, 2), (2, 1)],
        faults: &[
            Drain,
            Drain,
            Drain,
            Restart,
            Reinit,
            Switchover,
            Reconfigure,
            KillPrimary,
            IsolatePrimary,
            LoseHost,
        ],
        ..FAILOVERS
    },
    Scenario {
        name: "recovered-kinds",
        faults: &[KillPrimary, IsolatePrimary, Switchover, ChangeKind, ChangeKind, Recover, ForcePromotion],
        ..READ_ONLY
    },
    Scenario {
        name: "changing-survivors",
        sizes: &[(5, 2), (3, 1), (3, 2), (4, 1)],
        faults: &[IsolatePrimary, Reconfigure, Replace, RestartBoth, Restore],
        ..FAILOVERS
    },
];
