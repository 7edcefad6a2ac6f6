//! The scheduled jobs in the order of their next ticks. Following a new state costs time in proportion to its changes.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use imbl::OrdMap;
use imbl::ordmap::DiffItem;
use muster_core::calendar::UtcTime;
use muster_core::id::{Revision, ServiceName};
use muster_core::problem::{Problem, kind};
use muster_core::state::State;
use muster_core::state::job::{Cursor, Firing};
use muster_core::state::service::Service;
use muster_core::time::Timestamp;
use muster_cron::{Schedule, ScheduleError, next_firing};

/// A cursor that is further ahead of the majority time than this is reported.
const CURSOR_TOLERANCE: Duration = Duration::from_secs(60);

#[derive(Default)]
pub(super) struct TickQueue {
    /// The services from which it was computed.
    services: OrdMap<ServiceName, Arc<Service>>,
    entries: BTreeMap<ServiceName, Entry>,
    by_next_tick: BTreeSet<(Timestamp, ServiceName)>,
    by_cursor: BTreeSet<(Timestamp, ServiceName)>,
    /// Schedules that the agent which accepted them could interpret, but this one cannot.
    invalid: BTreeMap<ServiceName, ScheduleError>,
}

struct Entry {
    epoch: Revision,
    cursor: Cursor,
    schedule: Schedule,
    next_tick: Option<Timestamp>,
}

impl TickQueue {
    /// Returns whether any job has a new epoch.
    pub(super) fn follow(&mut self, state: &State) -> bool {
        let before = std::mem::replace(&mut self.services, state.services.clone());
        let mut has_new_epoch = false;
        for change in before.diff(&state.services) {
            has_new_epoch |= match change {
                DiffItem::Add(name, service) | DiffItem::Update { new: (name, service), .. } => {
                    self.update(name, service)
                }
                DiffItem::Remove(name, _) => {
                    self.remove(name);
                    false
                }
            };
        }
        has_new_epoch
    }

    /// Returns whether the job has a new epoch.
    fn update(&mut self, name: &ServiceName, service: &Service) -> bool {
        let previous = self.remove(name);
        if service.removing {
            return false;
        }
        let Some(spec) = service.spec.job.as_ref().and_then(|job| job.schedule.as_ref()) else {
            return false;
        };
        let Some(job) = service.job.as_deref() else { return false };

        let kept = previous.filter(|entry| entry.epoch == job.epoch);
        let is_new = kept.is_none();
        match kept.map_or_else(|| Schedule::new(spec), |entry| Ok(entry.schedule)) {
            Ok(schedule) => {
                let next_tick = schedule.ticks_after(job.cursor).next().map(|tick| tick.at);
                self.by_next_tick.extend(next_tick.map(|at| (at, name.clone())));
                self.by_cursor.insert((job.cursor.at(), name.clone()));
                self.entries.insert(
                    name.clone(),
                    Entry { epoch: job.epoch, cursor: job.cursor, schedule, next_tick },
                );
            }
            Err(error) => {
                self.invalid.insert(name.clone(), error);
            }
        }
        is_new
    }

    fn remove(&mut self, name: &ServiceName) -> Option<Entry> {
        self.invalid.remove(name);
        let entry = self.entries.remove(name)?;
        self.by_cursor.remove(&(entry.cursor.at(), name.clone()));
        if let Some(at) = entry.next_tick {
            self.by_next_tick.remove(&(at, name.clone()));
        }
        Some(entry)
    }

    /// Whether no job has a schedule.
    pub(super) fn is_empty(&self) -> bool {
        self.entries.is_empty() && self.invalid.is_empty()
    }

    /// The next tick of each job, earliest first.
    pub(super) fn upcoming(&self) -> impl Iterator<Item = &(Timestamp, ServiceName)> {
        self.by_next_tick.iter()
    }

    /// The entry to propose for a job. `state` is the one that was followed last.
    pub(super) fn firing(&self, state: &State, name: &ServiceName, now: Timestamp) -> Option<Firing> {
        next_firing(state.services.get(name)?, &self.entries.get(name)?.schedule, now)
    }

    /// The jobs that do not fire, given the upper bound of the majority time.
    pub(super) fn problems(&self, now: Option<Timestamp>) -> impl Iterator<Item = Problem> {
        let invalid = self.invalid.iter().map(|(name, error)| {
            let message = format!(
                "job {name} is not started because the leader cannot interpret its {}: {}; update Muster and the time \
                 zone database on the voters, or change the schedule",
                error.path, error.problem
            );
            (name, message)
        });
        let is_ahead = move |at: Timestamp| now.is_some_and(|now| at.since(now) > CURSOR_TOLERANCE);
        let ahead = self.by_cursor.iter().rev().take_while(move |(at, _)| is_ahead(*at)).map(|(at, name)| {
            let message = format!(
                "job {name} is not started before {} because its schedule has advanced to that time, which is ahead of \
                 the voters' clocks; if the clocks are correct now, run 'musterctl job rewind {name}'",
                UtcTime(at.0)
            );
            (name, message)
        });
        invalid.chain(ahead).map(|(name, message)| Problem::new(kind::JOB_SCHEDULE, message).of(name))
    }
}
