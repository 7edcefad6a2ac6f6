//! The lease protocol of LEASES.md, as two state machines. A host may run exclusive instances only while a majority of the
//! voters keeps acknowledging its heartbeats. Before any of them is reassigned, a majority must promise never to acknowledge
//! the session again. Time is always an argument; this module reads no clock, does no I/O and never blocks.
//!
//! ```text
//!   guard                                   voter                                    leader
//!   HostLease ── Heartbeat ───────────────▶ VoterLease ── AgeReport ───────────────▶ Detector
//!      ▲   └──── Fenced ──────────────────▶    │  ▲                                    │
//!      └──────── Answer: Ack | Closed ─────────┘  └── CloseRequest / Promise ──────────┤
//!                                                                                      ▼
//!                      every replica, at apply:  validate_close · validate_reopen · validate_voter_up
//! ```
//!
//! | rule | where |
//! |---|---|
//! | R1 heartbeat, send time before the send | [`host::HostLease::heartbeat`] |
//! | R2 conditions of an ack | [`voter::VoterLease::on_heartbeat`] |
//! | R3 majority, adoption, deadline | [`host::HostLease::on_answer`] |
//! | R4 kill before expiry; a lapse is final; `Fenced` | [`host::HostLease::phase`], `timer_boottime_ns`, `fenced` |
//! | R5 promise | [`voter::VoterLease::promise`]; requested by [`crate::detector`] |
//! | R6 age resets | [`voter::VoterLease`]: `new`, `membership_applied`, `snapshot_installed`, `session_opened`, `tick` |
//! | R7 close | [`close::validate_close`], at apply |
//! | R8 `VoterUp` | [`close::validate_voter_up`], at apply |
//! | R9 `Reopen` | [`close::validate_reopen`], at apply; [`voter::VoterLease::session_reopened`] |
//! | R10, R11 assignments and sessions | the replicated state; the lease check before a task starts: [`host::HostLease::may_start`] |
//! | R14 outgoing voters vouch | [`voter::VoterLease::on_heartbeat`]; the steps: [`crate::control_plane`] |
//! | R15, R16 epochs, grants, pause | [`terms`], [`voter::VoterLease::terms_applied`], [`host::HostLease::confirm_epoch`] |
//! | R28 voter process | [`voter::VoterLease::set_pending`], [`voter::VoterLease::keep_promises`] |
//! | R29 suspension | [`host::HostLease::tasks_frozen`], [`host::HostLease::probe`], [`voter::VoterLease::validate_probe`] |
//!
//! The rules are a parameter ([`rules::Rules`]); production uses [`rules::Sound`].

pub mod close;
pub mod host;
pub mod membership;
pub mod message;
pub mod rules;
pub mod terms;
pub mod voter;

pub use host::{Grant, HostEffect, HostLease, HostLeaseState, Phase, Target};
pub use membership::Membership;
pub use message::{
    Ack, Answer, Closed, Fenced, Heartbeat, ListVersion, Probe, ProbeReply, SessionIdentity, VoterAddresses,
    VoterList,
};
pub use rules::{Rules, Sound};
pub use terms::{AckTerms, LeaseReport, LeaseTiming, PauseWindow, Terms};
pub use voter::VoterLease;
