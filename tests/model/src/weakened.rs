//! The rules of the lease protocol that a model can remove or weaken.

macro_rules! weakened {
    ($($(#[$doc:meta])* $name:ident = $rule:literal, $description:literal;)*) => {
        /// One rule removed or weakened.
        #[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
        pub enum Weakened { $(#[doc = $description] $name),* }

        impl Weakened {
            /// All of them.
            pub const ALL: &'static [Self] = &[$(Self::$name),*];

            /// The rule.
            #[must_use]
            pub fn rule(self) -> &'static str {
                match self { $(Self::$name => $rule),* }
            }

            /// What happens instead.
            #[must_use]
            pub fn description(self) -> &'static str {
                match self { $(Self::$name => $description),* }
            }
        }
    };
}

weakened! {
    ClosingAgeIsTtl = "W", "voters give up at age TTL";
    ClosingAgeForgetsOneClock = "W", "voters give up at TTL·(1+ρ): only one of the two clocks is allowed for";
    AcksBetweenAppendAndApply = "R2b", "voters ack while a membership entry is appended but not applied";
    AcksBeforeVoterUp = "R2c", "a restarted voter acks before its VoterUp is applied";
    AcksUnknownSessions = "R2d", "a session that the applied state does not hold open is acked";
    LeaseOnOneAck = "R3", "one ack makes a lease";
    GrantedListForEver = "R3", "the host keeps the list of its grant and counts whatever those voters ack";
    ListOfOneVoterAdopted = "R3", "a list is adopted on one voter's word";
    LeaseFromReceipt = "R3", "the lease counts from the receipt of the ack";
    KillsAtTheDeadline = "R4", "killing starts at the deadline";
    RelativeTimer = "R4", "the shim's timer is relative: it counts from when it is armed";
    FencedByNodeIdentity = "R4", "Fenced is accepted from the node, not from the guard that held the session";
    PromisesNameTheRequestedMembership = "R5", "a promise names the C that was asked for, not the voter's own";
    PromisesNameTheRequestedReopens = "R5", "a promise names the gen that was asked for, not the voter's own";
    PromisesBetweenAppendAndApply = "R5", "a voter promises while a membership entry is appended but not applied";
    PromisesBeforeVoterUp = "R5", "a restarted voter promises before its VoterUp is applied";
    PromisesAtAnyAge = "R5", "promises are given at any age";
    AgeReportTakenForAPromise = "R5", "a voter acks on after its promise";
    CloseOnOnePromise = "R5, R7", "one promise closes";
    NoResetAtStart = "R6", "a voter's start does not reset its ages";
    NoResetAtMembership = "R6", "applying a membership entry does not reset the ages";
    NoResetAtSnapshot = "R6", "installing a snapshot does not reset the ages";
    CloseUnderAnyMembership = "R7", "a close is not compared with the membership at its index";
    CloseWithOldBoots = "R7", "promises of a voter's earlier boot count";
    LateVoterUpTaken = "R8", "a late duplicate of a VoterUp is applied";
    ReopenVoidsNothing = "R9", "promises from before a Reopen count after it";
    ReopenForgetsEveryPromise = "R9", "being told of a Reopen forgets a promise of the same gen";
    HeldSlotAssigned = "R10", "a slot is assigned while an open session holds it";
    AssignmentNamesTheNodeOnly = "R10", "an assignment names the node, not the session";
    StartWithoutALease = "R10", "a guard starts without a valid lease";
    RevokedGenerationStarted = "R10", "a guard starts what it has reported as stopped";
    FailureFreesWithoutRevoke = "R10", "a failure is reported without recording the generation as revoked";
    NewSessionClosesTheOld = "R11", "opening a session closes the former one";
    TasksOutliveTheirGuard = "R11", "tasks go on when their guard dies";
    ClocksStopInPauses = "R12", "a machine is paused so that its clocks stop: the limit of the promise";
    OutgoingVotersAckUnderTheOldId = "R14", "an outgoing voter keeps acknowledging under the old membership ID";
    OutgoingVotersAreSilent = "R14", "outgoing voters do not answer, and a step only has to keep a majority of the old voters, up or not";
    StepsFollowAtOnce = "R14", "the next step does not wait until heartbeats name the present list";
    OutgoingVoterRemovedAtOnce = "R14", "an outgoing voter is removed before heartbeats name the present list";
    StepIgnoresKeys = "R14", "a step does not require a majority of the new voters to hold the keys of the secrets";
    OneLongAckSuffices = "R15", "the longest grant of a majority sets the deadline";
    GuardFollowsTheLog = "R15", "the guard takes the lease duration from its agent's log instead of the acks";
    ChangeLowersTheBound = "R15", "a shorter limit lowers the bound without Settled";
    RestartWaitsForTheLimit = "R15", "a restarted voter waits W(limit) instead of W(bound)";
    RestartUsesTheSnapshotBound = "R15", "a restarted voter takes the bound from its snapshot, before it replays its log";
    WaitFollowsTheLastGrant = "R15", "a short grant shortens the wait for an earlier long grant";
    GuardKeepsItsDeadline = "R15", "the guard names a new epoch without shortening its deadline";
    OldAcksCountInFull = "R15", "acks of older epochs count for their whole grant";
    OldAcksCountFromReceipt = "R15", "acks of older epochs are capped from their receipt";
    OldAcksCappedAtThePresentLimit = "R15", "acks of older epochs are capped at the present limit instead of the smallest";
    LateSettledCounts = "R15", "Settled is applied although its epoch is no longer current";
    DuplicateGetsTheCurrentGrant = "R15", "a duplicate heartbeat is answered with the current grant";
    DuplicateGetsTheFirstTtl = "R15", "a late heartbeat from before the guard's upgrade is answered under epoch 0, and does not extend the wait";
    FirstTtlNotAwaited = "R15", "a voter grants the first TTL to a guard without epochs, and waits only for the current limit";
    HandoverToAGuardWithoutEpochs = "R15", "a guard hands its session over to a version without epochs";
    OnlyTheControllerPauses = "R16", "a pause suspends failovers and does not extend leases";
    OnlyGuardsPause = "R16", "a pause extends leases and not the voters' waits";
    PromisesByTheWallClock = "R16", "a voter promises once its wall clock has passed the end of the pause";
    GrantsDoNotCountDown = "R16", "voters grant the whole length of the pause until it is resumed";
    IndexContinues = "R17", "the log index continues from the backup";
    IndexJumpsByAConstant = "R17", "the log index is that of the backup plus a constant";
    IncarnationCountsUp = "R17", "the incarnation is that of the backup plus one";
    BaseIgnoresReachableHosts = "R17", "the new base is not compared with the index that reachable hosts know";
    RecoveryClockIsBehind = "R17", "the recovering host's clock is behind and no other host is reachable: a limit of the guarantee";
    RecoveryKeepsTheCa = "R17", "the recovered cluster keeps the CA";
    RecoveryWithoutAHold = "R17", "agents reconcile before the recovery is finished";
    FollowerKeepsItsVote = "R18", "a host that follows the recovered cluster still votes in the old one";
    FollowersHostsIgnored = "R18", "hosts that only a follower knows are not added to the list";
    FollowersVotersIgnored = "R19", "memberships that only a follower knows need not be blocked";
    WaitsForTheLongestKnownLease = "R19", "the wait covers the longest lease in the source instead of one hour";
    WaitStartsAtTheRecovery = "R19", "the wait starts before every old majority is blocked";
    ConfirmedOffVotersReturn = "R19", "voters that were confirmed off return and complete an old majority: a limit of the guarantee";
    ConfirmedOffVotersHideAChange = "R19", "only voters that were confirmed off know of a new host or voter: a limit of the guarantee";
    ConfirmationNamesTheNode = "R20", "a confirmation names the node instead of the session and the attempt";
    UntestedDeviceCloses = "R20", "a device that has not passed its test closes a session";
    TestSurvivesAChange = "R20", "changing a device does not void its test";
    HeartbeatsDoNotRefute = "R20", "a fence closes a session whose heartbeats continue";
    ResetConnectionIsEvidence = "R20", "a reset connection closes the session";
    DeadLinkIsEvidence = "R20", "a dead link closes the session";
    NewKernelBootIsEvidence = "R20", "a new kernel boot under the node's identity closes the session";
    SealedFencedKeptOnDisk = "R20", "the guard keeps a sealed Fenced on disk, where a clone finds it";
    SameKernelProvesAnExit = "R26", "a new guard in the same kernel boot proves an exit, whichever lock file it holds";
    SameInodeProvesAnExit = "R26", "a new guard whose lock file has the same inode number proves an exit, in any kernel boot";
    SessionOpensDuringAFence = "R20", "a node opens a session while a fence attempt stands";
    PlugMovedAndHostCutOff = "R20", "the plug was moved after the test and the host is cut off: a limit of the guarantee";
    StorageFenceCloses = "R21", "a storage fence closes the session";
    FenceFreesAnOpenSession = "R21", "a confirmation frees the slots of a session that stays open";
    CloseFreesAHeldSlot = "R21", "closing a session frees a slot that requires a fence";
    WrongDeviceFreesAHeldSlot = "R21", "a device that acts on another host frees a held slot: a limit of the guarantee";
    LivingGuardAlwaysFeeds = "R22", "the guard feeds the watchdog although a task has outlasted the deadline";
    SuccessorFeedsAtOnce = "R22", "a new guard feeds the watchdog before its predecessor's tasks are gone";
    ExitDisarmsTheWatchdog = "R22", "a guard disarms the watchdog when it exits, although a task is left";
    TimeoutNotReadBack = "R22", "the session records the requested timeout, which the device has rounded up";
    GuardStallsBeforeFeeding = "R22", "the guard stalls for longer than the margin between checking its deadline and feeding";
    WatchdogStopsWithTheHost = "R22", "the watchdog stops with a hung kernel or a paused VM: a limit of the guarantee";
    NewProcessKeepsBoot = "R28", "a voter that has lost its predecessor's promises keeps the boot";
    NewProcessKeepsNoWait = "R28", "a voter with a new boot does not reset its ages";
    OldProcessSurvives = "R28", "a new boot starts while the process of the old one still answers";
    PromiseStaysInAgent = "R28", "a promise is lost when the agent exits";
    ReplaysTheLog = "R28", "the process applies the entries that a restarted agent replays";
    AttachClearsPromises = "R28", "an attaching agent clears the promises";
    GateIsNotAwaited = "R28", "a membership entry is written before the process has confirmed the gate";
    AttachOpensGate = "R28", "an attaching agent opens the gate before it has read its log";
    GatePrecedesTheView = "R28", "an attaching agent sends the gate before the entries that the process has missed";
    InheritedGateFollowsTheLog = "R28", "an agent with a rolled-back log opens an inherited gate before it has caught up";
    MoveForgetsPromises = "R28", "a voter moves without its promises";
    MoveResetsNoAge = "R28", "a voter that has moved does not reset its ages";
    SuccessorStartsEarly = "R28", "a voter moves before its predecessor has stopped";
    SuccessorHasAppliedLess = "R28", "a voter moves to an agent that has applied less than the process";
    PostponesBeforeFreeze = "R29", "the timer is postponed before the task has stopped";
    TrustsTheCgroup = "R29", "the timer is postponed although a process is outside the frozen cgroups";
    PostponesBeforeFilter = "R29", "the timer is postponed although the kernel can still send for the frozen task";
    DetachesBeforeArming = "R29", "the packet filter is detached before the new timer is confirmed";
    FencedWhileSuspended = "R29", "a suspended guard sends Fenced";
    ProbeRenews = "R29", "replies to a probe renew the lease";
    ProbeAdvancesTheSequence = "R29", "a heartbeat that a probe has overtaken is acked without extending the wait";
    ResumesOnOneAck = "R29", "one ack ends a suspension";
    ResumesFromReceipt = "R29", "the lease after a suspension counts from the receipt of the ack";
    ThawsBeforeArming = "R29", "the task is thawed while its timer is postponed";
    ThawsUnconfirmed = "R29", "the task is thawed before the shim has confirmed its timer";
    OldConfirmationAllowsAThaw = "R29", "an earlier confirmation of the shim is taken for that of the resume";
    FrozenTasksConfirmAnEpoch = "R29", "a shorter lease is confirmed without the shim, because the task is frozen";
    ThawsToStop = "R29", "the task of a closed session is thawed for a graceful stop";
    ForeignThawDuringAStall = "R29", "another program thaws the task while the guard is stalled: a limit of the guarantee";
}
