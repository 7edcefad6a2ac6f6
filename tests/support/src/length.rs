//! Test lengths. The short forms run by default and the long forms with `MUSTER_LONG=1`. Both check every guarantee;
//! the long forms try more cases:
//!
//! | test | short | long |
//! |---|---|---|
//! | `lease_sim` | 3,000 seeds of the sound rules | 20,000 |
//! | `lease_model` | one configuration with a voter that lies | four, and three more weakened rules |
//! | `fullstack` | 20 seeds | 200 |
//! | `promotion` | 30 seeds of each scenario | 2,000 |
//! | `campaign` | 8 faults | 20 |
//! | `real`, `members::upgrade` | three hosts, 20 writes per stage | five hosts, 500 writes; snapshots between the two versions |
//! | `real`, `postgres` | one round of each fault | five rounds, and a database of 2 GB |
//! | `real`, `roles` | one crash, switchover and restart | three rounds; a partition, a crash of all hosts, adoption |
//! | `real`: voters, pause, backup, recover, drills, fence, watchdog | one round each | several rounds; an outage of 90 s |
//!
//! `just soak` runs for any chosen duration.

/// The number of repetitions for a test. The environment variable overrides both the short and the long form.
///
/// # Panics
/// If the variable is not a number.
#[must_use]
pub fn number(variable: &str, short: u64, long: u64) -> u64 {
    number_from(variable).unwrap_or(if is_long() { long } else { short })
}

/// Whether the long forms are selected.
#[must_use]
pub fn is_long() -> bool {
    crate::is_set("MUSTER_LONG")
}

/// The number in a variable, if it is set.
///
/// # Panics
/// If it is not a number.
#[must_use]
pub fn number_from(variable: &str) -> Option<u64> {
    std::env::var(variable).ok().map(|text| text.parse().expect("a number"))
}
