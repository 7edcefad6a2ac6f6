//! The protocol between the agent and the guard, over the Unix socket `run_dir/guard.sock`.
//!
//! A frame is a 4-byte big-endian length and a JSON document ([`codec`]). The client sends [`RequestFrame`]s. The guard responds to
//! each with one [`GuardFrame::Reply`] that has the same ID, in any order, and pushes [`GuardFrame::Event`]s to every client that
//! subscribed in its [`Hello`].
//!
//! Unknown fields are ignored, so either side may add fields. An unknown request is refused with [`Refusal::UnknownRequest`]. A
//! change that cannot be ignored safely must raise [`PROTOCOL_HIGHEST`].

mod attempt;
mod calls;
pub mod codec;
mod demotion;
mod env;
mod links;
mod refusal;
pub mod task;
mod watchdog;

use muster_core::id::{BootId, Generation, MembershipId, SessionId, SlotId, TaskName};
use muster_core::lease::Grant;
use muster_core::spec::HostPath;
use serde::{Deserialize, Serialize};

use crate::datagram::Rejections;

pub use attempt::{AttemptOrder, AttemptRecord, Verdict};
pub use calls::{Call, RunOrder, RunOutcome, TaskCall};
pub use demotion::{DemotedProcess, Demotion};
pub use env::EnvText;
pub use links::LinkStatus;
pub use muster_core::spec::Enforcement;
pub use refusal::Refusal;
pub use task::{
    Binding, CleanUp, ExitHow, KillMode, Limits, LogLines, LogSpec, TaskReport, TaskSpec, TaskState,
};
pub use watchdog::{ArmedWatchdog, WatchdogConfig};

/// The lowest protocol version that this build supports.
pub const PROTOCOL_LOWEST: u32 = 5;
/// The highest protocol version that this build supports.
pub const PROTOCOL_HIGHEST: u32 = 5;
/// The maximum number of paths in one [`Request::Look`]. Each takes one bit of an exit status, below the values that shells reserve.
pub const LOOK_PATHS_MAX: usize = 6;
/// The largest frame, in bytes, in either direction.
pub const FRAME_BYTES_MAX: usize = 1 << 20;

/// A request and its ID, which the reply repeats.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct RequestFrame {
    /// The request ID, chosen by the client.
    pub id: u64,
    /// The request.
    pub request: Request,
}

/// A message from the guard to a client.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
#[expect(clippy::large_enum_variant, reason = "most frames are replies, and none is stored")]
pub enum GuardFrame {
    /// The response to one request.
    Reply {
        /// The ID of the request.
        id: u64,
        /// The result.
        outcome: Outcome,
    },
    /// A notification for subscribed clients.
    Event(Event),
}

/// The result of a request.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
#[expect(clippy::large_enum_variant, reason = "one value exists at a time, and is serialized at once")]
pub enum Outcome {
    /// The request succeeded.
    Done(Reply),
    /// The request was refused, and nothing was changed.
    Refused(Refusal),
}

/// A request from a client. All except `Hello`, `LeaseStatus`, `ListTasks` and `Reload` require the agent role.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Request {
    /// Must be the first request. Returns [`Reply::Welcome`].
    Hello(Hello),
    /// Generates the key for the next session. Returns [`Reply::Prepared`], with the same key until a session has used it.
    PrepareSession,
    /// Starts the heartbeats of a session that the cluster has opened with the prepared key. Returns [`Reply::Ok`], or
    /// [`Refusal::SessionEnding`] while tasks of the previous session are still being killed; the client should then retry.
    OpenSession(SessionGrant),
    /// Closes the session: kills the exclusive tasks, then sends Fenced. Returns [`Reply::Ok`] immediately, and reports progress as
    /// [`Event::LeasePhase`].
    CloseSession {
        /// The session to close.
        session: SessionId,
    },
    /// Starts one task. Returns [`Reply::Started`] once the command has been executed, or a refusal with the cause.
    StartTask(Box<StartTask>),
    /// R23: opens the record of an attempt of a job, or reads it. [`Reply::Attempt`].
    Attempt(AttemptOrder),
    /// Sends the task its stop signal, and SIGKILL to all its processes after the grace period. Returns [`Reply::Ok`] once the
    /// signal is sent; the exit is reported as [`Event::TaskExited`]. If the task is already stopping, this can only shorten the
    /// grace period.
    StopTask {
        /// The slot.
        slot: SlotId,
        /// The task.
        task: TaskName,
        /// Time between the stop signal and SIGKILL.
        grace_ms: u64,
    },
    /// Sends one signal to the task's main process.
    Signal {
        /// The slot.
        slot: SlotId,
        /// The task.
        task: TaskName,
        /// The signal's number.
        signal: i32,
    },
    /// Performs an operator's request on a running task.
    Call(TaskCall),
    /// Kills the slot's remaining tasks and records the generation as revoked. Returns [`Reply::Ok`] only after all of them have
    /// exited and their clean-up has succeeded (LEASES.md R10).
    Revoke {
        /// The slot.
        slot: SlotId,
        /// Tasks of this and any lower generation may not be started again.
        generation: Generation,
    },
    /// Replaces a task's failing clean-up command, keeping its environment. The replacement must have been declared with an
    /// identical task ([`CleanUp::of`]), because another task's clean-up would not undo this task's changes. Returns [`Reply::Ok`]
    /// even if nothing was replaced.
    MendCleanUp {
        /// The slot.
        slot: SlotId,
        /// The task.
        task: TaskName,
        /// The clean-up command in the current service spec.
        clean_up: CleanUp,
    },
    /// Drops the reports of the slot's exited tasks; refused while one runs. The record of a revoked attempt is dropped,
    /// too. Revoked generations are kept.
    ForgetSlot {
        /// The slot.
        slot: SlotId,
    },
    /// Lists the running tasks, and the exited ones that have not been forgotten. Returns [`Reply::Tasks`].
    ListTasks,
    /// Runs a health check command in the task's namespaces, as the task's user. Returns [`Reply::Checked`].
    RunCheck {
        /// The slot.
        slot: SlotId,
        /// The task.
        task: TaskName,
        /// The command.
        argv: Vec<String>,
        /// The time after which the command is killed.
        timeout_ms: u64,
    },
    /// Asks whether a task with [`TaskSpec::notify`] has reported readiness. Returns [`Reply::Ready`].
    IsReady {
        /// The slot.
        slot: SlotId,
        /// The task.
        task: TaskName,
    },
    /// Checks which of these paths are missing on the host. Returns [`Reply::Checked`] with an exit status in which bit N is set if
    /// path N is missing. The agent cannot check this itself: it may not see all of the host's files, and it has its own mounts.
    Look {
        /// At most [`LOOK_PATHS_MAX`].
        paths: Vec<HostPath>,
        /// The time after which the check is abandoned, in case a file system hangs.
        timeout_ms: u64,
    },
    /// Returns [`Reply::Lease`].
    LeaseStatus,
    /// R13: gives a promotable instance the primary role, or removes it. Promotion requires a valid lease of `session`, and arms
    /// the kernel timer before the reply. Applies only to tasks started as [`Binding::Promotable`].
    SetPrimary {
        /// The slot.
        slot: SlotId,
        /// The session that holds the primary role.
        session: SessionId,
        /// Whether the instance is the primary, and must therefore be killed before the lease expires.
        primary: bool,
    },
    /// R13: sets whether a non-exclusive slot is also killed when the lease expires.
    SetQuorumLossPolicy {
        /// The slot.
        slot: SlotId,
        /// If true, its tasks are killed at `deadline − K`.
        stop: bool,
    },
    /// R22: arms the watchdog unless one is armed. [`Reply::Watchdog`] with the one in effect, or [`Refusal::Watchdog`].
    ArmWatchdog(WatchdogConfig),
    /// Stops all tasks gracefully, sends Fenced and exits. Refused with [`Refusal::SlotBusy`] if the clean-up of an exclusive task
    /// fails: the guard still exits, but does not send Fenced.
    StopGuard {
        /// The time between the tasks' stop signal and SIGKILL.
        grace_ms: u64,
    },
    /// Upgrades the guard in place. The connection stays open, and the new binary sends [`Reply::Ok`].
    Reload {
        /// The path of the new binary. It is tested with `--check-handover` first.
        exe: String,
    },
}

/// The first message of a client.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Hello {
    /// The lowest protocol version that the client supports.
    pub lowest: u32,
    /// The highest protocol version that the client supports.
    pub highest: u32,
    /// The requested role. When a new agent connects, the previous one becomes an observer.
    pub role: ClientRole,
    /// Whether the client subscribes to events.
    pub events: bool,
    /// For the guard's log: name and version of the client.
    #[serde(default)]
    pub name: String,
}

/// The role of a client.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum ClientRole {
    /// Controls the guard. There is at most one agent, and each heartbeat tells the voters whether it is connected.
    Agent,
    /// May only read the status and request an upgrade.
    Observer,
}

/// An open session, as the cluster granted it.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct SessionGrant {
    /// The guard boot for which the session was opened. Any other boot refuses the grant with [`Refusal::WrongBoot`].
    pub guard_boot: BootId,
    /// The session, its timing and its voters.
    pub grant: Grant,
}

/// A task to be started.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct StartTask {
    /// Its slot.
    pub slot: SlotId,
    /// Its task.
    pub task: TaskName,
    /// The generation of the placement.
    pub generation: Generation,
    /// The session under which it was placed. Checked for [`Binding::Exclusive`] and `stop_on_quorum_loss`.
    pub session: SessionId,
    /// How the task is bound to the lease.
    pub binding: Binding,
    /// R13: whether the task is killed when the lease expires, although it is not exclusive.
    #[serde(default)]
    pub stop_on_quorum_loss: bool,
    /// The command and its execution environment.
    pub spec: TaskSpec,
}

/// The response to a successful request.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Reply {
    /// Success, with no data.
    Ok,
    /// The response to `Hello`.
    Welcome(Welcome),
    /// The response to `PrepareSession`.
    Prepared(Prepared),
    /// The response to `StartTask`: the command is running.
    Started {
        /// The host PID of the task's command.
        pid: i32,
        /// Warnings about set-up steps that failed but were not essential, such as mounting a private `/proc`.
        notes: Vec<String>,
    },
    /// The response to `Attempt`.
    Attempt(AttemptRecord),
    /// The response to `ListTasks`.
    Tasks(Vec<TaskReport>),
    /// The response to `RunCheck` and `Look`.
    Checked {
        /// The exit status; `None` if the command timed out and was killed, or could not be run.
        how: Option<ExitHow>,
        /// The end of the output of a command that has succeeded. That of a failed one goes to the task's log.
        #[serde(default, skip_serializing_if = "String::is_empty")]
        output: String,
    },
    /// The response to `IsReady`.
    Ready(bool),
    /// The response to `LeaseStatus`.
    Lease(LeaseStatus),
    /// The response to `ArmWatchdog`.
    Watchdog(ArmedWatchdog),
}

/// The guard's response to `Hello`.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Welcome {
    /// The negotiated protocol version.
    pub version: u32,
    /// The version of the guard's binary.
    pub program: String,
    /// The ID of this start of the guard. An in-place upgrade keeps it.
    pub guard_boot: BootId,
    /// The enforcement level that this host provides.
    pub enforcement: Enforcement,
    /// The current state of the lease.
    pub lease: LeaseStatus,
    /// The current tasks.
    pub tasks: Vec<TaskReport>,
}

/// The values that the agent puts into the cluster's `OpenSession` command (LEASES.md R11).
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Prepared {
    /// The ID of this start of the guard.
    pub guard_boot: BootId,
    /// The session's key, 32 bytes as hexadecimal digits. For voters only: never write it to this host's disk.
    pub key: String,
    /// The enforcement level that this host provides.
    pub enforcement: Enforcement,
    /// The slots that are running on this host.
    pub inventory: Vec<InventoryEntry>,
}

impl std::fmt::Debug for Prepared {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Prepared")
            .field("guard_boot", &self.guard_boot)
            .field("key", &"(secret)")
            .field("enforcement", &self.enforcement)
            .field("inventory", &self.inventory)
            .finish()
    }
}

/// A slot with at least one live task.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct InventoryEntry {
    /// The slot.
    pub slot: SlotId,
    /// The running generation.
    pub generation: Generation,
    /// Whether it is bound to the lease.
    pub exclusive: bool,
}

/// The phase of the lease. The variants are in the order in which a session passes through them. Only `Suspended` can lead back.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum LeasePhase {
    /// No session was opened since this guard started.
    #[default]
    None,
    /// A session is open, but no majority has acked a heartbeat yet.
    Waiting,
    /// Exclusive tasks may run.
    Valid,
    /// The lease is expiring or has expired, and tasks are frozen (R29). Nothing that needs the lease starts. The session returns
    /// to `Valid` if the lease is renewed in time. Only tasks with [`TaskSpec::suspend_ms`] cause this phase.
    Suspended,
    /// The lease is expiring or was given up, and exclusive tasks are being killed. This is irrevocable.
    Killing,
    /// No exclusive task remains, and Fenced is being sent.
    Lapsed,
    /// No exclusive task remains, and a voter has answered Fenced or the cluster has closed the session.
    Ended,
}

/// A snapshot of the lease's state.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct LeaseStatus {
    /// The current or last session.
    pub session: Option<SessionId>,
    /// Its phase.
    pub phase: LeasePhase,
    /// Time until the deadline (0 unless valid).
    pub remaining_ms: u64,
    /// The shortest time until the kill that was observed just before a renewal, since the session or its current epoch began.
    pub headroom_ms: u64,
    /// The membership whose majority renews the lease.
    pub membership: MembershipId,
    /// Heartbeat datagrams sent in this session.
    pub sent: u64,
    /// Acks accepted in this session.
    pub acked: u64,
    /// Datagrams rejected in this session.
    pub rejected: u64,
    /// The rejected datagrams, counted by reason.
    #[serde(default)]
    pub rejections: Rejections,
    /// Datagrams that the kernel dropped because the receive buffer was full.
    pub overflowed: u64,
    /// Whether the guard has real-time priority.
    pub realtime: bool,
    /// The path of the watchdog device that the guard feeds, if any.
    #[serde(default)]
    pub watchdog: Option<String>,
    /// The links to the voters.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub links: Vec<LinkStatus>,
    /// The suspensions since the guard started.
    #[serde(default)]
    pub suspensions: Suspensions,
    /// The slots with a live exclusive or promotable task that was started without [`TaskSpec::suspend_ms`].
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub without_suspension: Vec<SlotId>,
    /// Whether the guard can drop the packets of frozen tasks, or why not.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub packet_filter: Option<Result<(), String>>,
    /// The latest demotion since the guard was started or upgraded.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub demotion: Option<Demotion>,
}

/// The suspensions of a guard (R29). Those that ended with a kill are not counted.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Suspensions {
    /// The duration so far of the suspension in progress.
    pub current_ms: Option<u64>,
    /// The number of suspensions after which the tasks were resumed.
    pub resumed: u64,
    /// The duration of the last of those.
    pub last_ms: u64,
    /// The total duration of those.
    pub total_ms: u64,
}

/// A notification that the guard pushes to subscribed clients.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Event {
    /// A task's command was executed.
    TaskStarted {
        /// Its slot.
        slot: SlotId,
        /// Its generation.
        generation: Generation,
        /// Its name.
        task: TaskName,
        /// The host PID of its command.
        pid: i32,
    },
    /// A task has exited, and none of its processes remain.
    TaskExited {
        /// Its slot.
        slot: SlotId,
        /// Its generation.
        generation: Generation,
        /// Its name.
        task: TaskName,
        /// Its exit status.
        how: ExitHow,
        /// When the guard observed the exit, on `CLOCK_BOOTTIME`.
        at_boottime_ns: u64,
        /// As in [`TaskReport::killed`].
        #[serde(default, skip_serializing_if = "Option::is_none")]
        killed: Option<String>,
        /// Whether the kernel killed one of its processes for lack of memory. Known only for a task with a cgroup.
        #[serde(default, skip_serializing_if = "std::ops::Not::not")]
        out_of_memory: bool,
        /// As in [`TaskReport::lapsed`].
        #[serde(default, skip_serializing_if = "std::ops::Not::not")]
        lapsed: bool,
    },
    /// The lease's phase changed.
    LeasePhase {
        /// The session.
        session: SessionId,
        /// Its new phase.
        phase: LeasePhase,
    },
    /// The controller asks this host to stop its exclusive tasks gracefully and close the session.
    ReleaseRequested {
        /// The session.
        session: SessionId,
    },
}
