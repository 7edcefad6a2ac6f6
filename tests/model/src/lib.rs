//! Models of the lease protocol that are small enough to be explored exhaustively, in every order of events.
//!
//! | model | subject | rules |
//! |---|---|---|
//! | [`lease`] | one session, its voters, restarts, re-openings, clocks, the kernel's timer | R1–R9, R12 |
//! | [`membership`] | the same under a change of voters, with restarts and a lying voter | R2, R3, R5–R8, R14 |
//! | [`sessions`] | sessions and placements of two hosts; the lease is assumed | R4, R10, R11 |
//! | [`voters`] | a sequence of voter changes, failed hosts, the guard's list, a key of the secrets | R14 |
//! | [`grants`] | timing changes of an open session | R15 |
//! | [`pause`] | one pause and the voters' wall clocks | R16 |
//! | [`tokens`] | fencing tokens and incarnations across recoveries | R17 |
//! | [`restore`] | certificates and services that are newer than the backup | R17 |
//! | [`takeover`] | the old cluster while the recovered one takes over | R18, R19 |
//! | [`evidence`] | fence attempts and held slots | R20, R21 |
//! | [`watchdog`] | a task that cannot be killed, and the watchdog | R22 |
//! | [`voter_process`] | a voter that outlives its agent, and moves between a thread and a process | R28 |
//! | [`suspension`] | a frozen task, its postponed timer, and a lease that is regained | R29 |
//!
//! Each model accepts a [`Weakened`] rule; the checker must then find a [`Violation`]. Time is discrete and unbounded: only ages
//! are stored, and each saturates at the value beyond which it no longer matters. The leader is not modelled: a promise, once
//! given, may be used at any later time. The log has Raft's semantics: a single order, which each voter applies at its own pace.

pub mod catalogue;
pub mod evidence;
pub mod grants;
mod hosts;
pub mod lease;
pub mod membership;
pub mod pause;
pub mod restore;
pub mod sessions;
pub mod suspension;
pub mod takeover;
pub mod tokens;
pub mod verdict;
pub mod voter_process;
pub mod voters;
pub mod watchdog;
pub mod weakened;

pub use catalogue::{Case, cases, control_cases};
pub use verdict::{Verdict, Violation};
pub use weakened::Weakened;
