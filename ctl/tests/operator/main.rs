//! Tests the real binary against a fake agent with canned responses: exit statuses, stdout and stderr, retries, waiting and
//! Ctrl-C.

#![allow(clippy::unwrap_used, reason = "a test that cannot set up its scene should end")]

mod acts;
mod backups;
#[path = "../../../tests/fixtures/bad_states.rs"]
mod bad_states;
mod belonging;
mod calls;
mod declared;
mod errors;
mod events;
mod fake;
mod offline;
mod outages;
mod promotion;
mod reads;
mod rollout;
mod routes;
mod run;
mod secrets;
mod several;
mod terminal;
mod trust;
mod volumes;
mod waiting;
