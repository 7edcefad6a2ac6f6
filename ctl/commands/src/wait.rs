//! Polls the cluster's status until it reaches the desired state.

use std::time::Duration;

use muster_proto::v1 as pb;
use tokio::time::{Instant, sleep};

use self::service::output::with_output_of;
use crate::exit::Exit;
use crate::failure::Failure;
use crate::progress::{Progress, ProgressLog};
use crate::run::{Run, find_service};

pub mod backups;
mod draining;
pub mod files;
pub mod node;
pub mod replication;
pub mod rollout;
pub mod routes;
pub mod service;
pub mod volume;

/// The number of initial fast polls, for short operations. Later polls are slower.
const FAST_LOOKS: u32 = 20;
const FAST: Duration = Duration::from_millis(100);
const SLOW: Duration = Duration::from_millis(250);

/// The result of evaluating a condition against one status.
pub enum Verdict {
    /// The condition is met.
    Done,
    /// The condition is not met yet, for these reasons.
    Waiting(Vec<String>),
    /// The condition can no longer be met.
    Over(Failure),
}

impl Verdict {
    /// Combines verdicts: collects the unmet conditions of all, and fails if any of them can no longer be met.
    pub fn all(verdicts: impl IntoIterator<Item = Self>) -> Self {
        let mut missing = Vec::new();
        for verdict in verdicts {
            match verdict {
                Self::Done => {}
                Self::Waiting(pending) => missing.extend(pending),
                Self::Over(failure) => return Self::Over(failure),
            }
        }
        if missing.is_empty() { Self::Done } else { Self::Waiting(missing) }
    }
}

fn pause_after(look: u32) -> Duration {
    if look < FAST_LOOKS { FAST } else { SLOW }
}

/// Whether fewer conditions are unmet than ever before. Flapping is not progress, or the wait would never time out.
fn is_progress(fewest: &mut usize, missing: usize) -> bool {
    missing < std::mem::replace(fewest, missing.min(*fewest))
}

/// A request that times out sooner than this is no evidence that the cluster does not respond.
const SLOW_RESPONSE: Duration = Duration::from_secs(1);

/// A wait prints its progress to a pipe only after this time.
const SILENT_TIME: Duration = Duration::from_secs(10);

/// How long release commands extend the default time limit. It covers the migration of a large table.
const RELEASE_TIME: Duration = Duration::from_secs(3600);

/// Whether a release command is running, for which one of these services waits.
fn is_releasing(status: &pb::ClusterStatus, subjects: &[String]) -> bool {
    let release = |name: &String| find_service(status, name).ok()?.release.as_ref();
    let awaited = subjects.iter().filter_map(release).flat_map(|release| &release.awaited);
    let mut jobs = awaited.filter_map(|name| find_service(status, &release(name)?.job).ok());
    jobs.any(|job| job.running > 0)
}

/// Whether one of these services, or an update that it follows, waits for a new instance to serve.
fn awaits_evidence(status: &pb::ClusterStatus, subjects: &[String]) -> bool {
    let services = subjects.iter().filter_map(|name| find_service(status, name).ok());
    let leaders = services.clone().flat_map(|service| &service.release).flat_map(|it| &it.awaited_updates);
    services.chain(leaders.filter_map(|name| find_service(status, name).ok())).any(rollout::awaits_evidence)
}

/// Polls until `evaluate` is satisfied.
///
/// # Errors
/// The failure from `evaluate`, or [`Failure::TimedOut`] with the conditions that were last unmet. If it names a service that
/// does not run properly, it includes that service's last output.
pub async fn until(
    run: &mut Run,
    evaluate: impl FnMut(&pb::ClusterStatus, Instant) -> Verdict,
) -> Result<pb::ClusterStatus, Failure> {
    until_for(run, &[], evaluate).await
}

/// [`until`] for a command about these services, which shows the output of no other.
///
/// # Errors
/// As [`until`].
pub async fn until_for(
    run: &mut Run,
    subjects: &[String],
    mut evaluate: impl FnMut(&pb::ClusterStatus, Instant) -> Verdict,
) -> Result<pb::ClusterStatus, Failure> {
    let progress = Progress::new(run.out.draws_progress());
    let mut log = ProgressLog::after(SILENT_TIME);
    let mut missing = Vec::new();
    let mut lacked_last = None;
    let mut fewest = usize::MAX;
    let mut copies = Vec::new();
    let mut draining = draining::Draining::default();
    let mut volumes = volume::Copying::default();
    let mut services = Vec::new();
    let start = Instant::now();
    for look in 0.. {
        let began = Instant::now();
        match run.client.get_status(false).await {
            Ok(status) => match evaluate(&status, Instant::now()) {
                Verdict::Done => return Ok(status),
                Verdict::Over(failure) => {
                    return Err(with_output_of(run, failure, status.services, subjects).await);
                }
                Verdict::Waiting(pending) => {
                    lacked_last = pending.first().cloned();
                    let earlier =
                        std::mem::replace(&mut copies, replication::copy_progress(&status, &pending));
                    let is_copying = volumes.is_awaited(&status, &pending, Instant::now())
                        || (!copies.is_empty() && copies != earlier);
                    let is_draining = draining.is_awaited(&status, &pending, Instant::now());
                    let is_releasing = start.elapsed() < RELEASE_TIME && is_releasing(&status, subjects);
                    let is_busy =
                        is_copying || is_draining || is_releasing || awaits_evidence(&status, subjects);
                    if is_progress(&mut fewest, pending.len()) || is_busy {
                        run.has_progressed();
                    }
                    missing = pending;
                    services = status.services;
                }
            },
            // The deadline interrupted the last request, which says nothing about the cluster.
            Err(failure)
                if failure.exit() == Exit::TimedOut
                    && lacked_last.is_some()
                    && began.elapsed() < SLOW_RESPONSE => {}
            // A lost quorum or leader may recover before the deadline.
            Err(failure) if failure.is_unanswered() && run.client.is_worth_waiting() => {
                let why = match failure.exit() {
                    Exit::TimedOut => "the cluster to respond".to_owned(),
                    _ => format!("the cluster to respond ({failure})"),
                };
                missing = lacked_last.iter().cloned().chain([why]).collect();
            }
            Err(failure) => return Err(failure),
        }
        progress.show(&missing);
        log.show(run.out, &missing);
        let pause = pause_after(look);
        if Instant::now() + pause >= run.client.deadline() {
            break;
        }
        sleep(pause).await;
    }
    let limit = run.client.limit();
    let goes_on = run.client.has_acted();
    Err(with_output_of(run, Failure::TimedOut { limit, waiting_for: missing, goes_on }, services, subjects)
        .await)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn first_polls_use_the_short_interval() {
        let pauses = [0, 1, FAST_LOOKS - 1, FAST_LOOKS, 10 * FAST_LOOKS].map(pause_after);
        assert_eq!(pauses, [FAST, FAST, FAST, SLOW, SLOW]);
    }

    #[test]
    fn only_a_new_minimum_of_pending_items_is_progress() {
        let mut fewest = usize::MAX;
        let looks = [3, 3, 4, 3, 2].map(|missing| is_progress(&mut fewest, missing));
        assert_eq!(looks, [true, false, false, false, true]);
    }
}
