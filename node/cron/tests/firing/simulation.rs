//! One job through a night in which the offset changes, with the real `apply` and the real decision.
//!
//! Proposals are delayed, duplicated and lost, and may arrive after those of a later leader. Each mutant replaces one part of R24.

use std::collections::BTreeMap;
use std::time::Duration;

use jiff::tz::{Offset, TimeZone};
use muster_core::command::{Command, Proposal};
use muster_core::id::{MembershipId, NodeId, RequestId, Revision};
use muster_core::lease::membership::Membership;
use muster_core::spec::job::{Missed, Overlap};
use muster_core::state::State;
use muster_core::state::job::{Cursor, Firing, HistoryEntry, Job, JobCommand, Tick, TickRange};
use muster_core::time::Timestamp;
use muster_cron::{Schedule, VoterClocks, next_firing};
use muster_sim::rng::Rng;

use crate::ledger::{EXPRESSIONS, Expression, HOUR, Ledger, Rules, Violation};
use crate::{at, job, name, on_job, put};

const STEP: Duration = Duration::from_secs(20);
/// Each round has steps with faults, and then steps in which only a minority's clocks stay wrong.
const ROUNDS: u32 = 10;
const FAULTY_STEPS: u32 = 70;
const CALM_STEPS: u32 = 20;
const YEAR_MS: i64 = 365 * 86_400_000;
const DAY_MS: i64 = 86_400_000;
/// Enough to catch up a full queue within the calm steps.
const DECISIONS_PER_STEP: u32 = 10;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Variant {
    Real,
    CursorInMemory,
    CursorInSeparateEntry,
    ApplyComputesTicks,
    FixedHoursKeyedByUtc,
    LeadersClock,
    StateNow,
}

#[derive(Clone)]
enum Entry {
    Plain(Command),
    /// [`Variant::CursorInSeparateEntry`]: the run of a tick, and the entry that then moves the cursor.
    RunFor(Tick),
    MoveCursor(Firing),
    /// [`Variant::ApplyComputesTicks`].
    DueAt(Timestamp),
}

struct World {
    variant: Variant,
    rng: Rng,
    now: Timestamp,
    /// The error of the majority's clocks, and that of each voter relative to it.
    common_error_ms: i64,
    errors_ms: Vec<i64>,
    /// The rules of the even and of the odd voters, and the schedule by each.
    rules: [Rules; 2],
    zones: [TimeZone; 2],
    schedules: Vec<Schedule>,
    leader: usize,
    /// Whether the leader stamps entries with the majority time rather than its own clock.
    has_compared_clocks: bool,
    remembered: Option<Cursor>,
    in_flight: Vec<Entry>,
    replicas: [State; 2],
    ledger: Ledger,
    runs: u64,
}

impl World {
    fn new(variant: Variant, seed: u64) -> Self {
        let mut rng = Rng::new(seed);
        let (transition, before, after) =
            if rng.percent(50) { ("2026-03-29T01:00Z", 1, 2) } else { ("2026-10-25T01:00Z", 2, 1) };
        let current =
            Rules { transition: at(transition).0 / 1000, before: before * HOUR, after: after * HOUR };
        let berlin = TimeZone::get("Europe/Berlin").expect("a known zone");
        // An outdated database does not know of the transition.
        let (other, other_zone) = if rng.percent(50) {
            let offset = Offset::from_hours(i8::try_from(before).expect("small")).expect("an offset");
            (Rules { after: current.before, ..current }, TimeZone::fixed(offset))
        } else {
            (current, berlin.clone())
        };
        let now = at(transition).minus(Duration::from_millis(rng.between(2 * HOUR, 3 * HOUR) * 1000 + 1));
        Self {
            variant,
            now,
            common_error_ms: 0,
            errors_ms: vec![0; if rng.percent(50) { 3 } else { 5 }],
            rules: [current, other],
            zones: [berlin, other_zone],
            schedules: Vec::new(),
            leader: 0,
            has_compared_clocks: true,
            remembered: None,
            in_flight: Vec::new(),
            replicas: [muster_fixtures::newest(), muster_fixtures::newest()],
            ledger: Ledger::new(EXPRESSIONS[0], now, &[]),
            runs: 0,
            rng,
        }
    }

    /// Returns the number of runs.
    fn play(mut self) -> Result<u64, Violation> {
        self.change_schedule()?;
        for _ in 0..ROUNDS {
            for _ in 0..FAULTY_STEPS {
                self.now = self.now.plus(STEP);
                self.disturb()?;
                self.decide(true)?;
                self.deliver_some()?;
            }
            self.common_error_ms = 0;
            for _ in 0..CALM_STEPS {
                self.now = self.now.plus(STEP);
                self.calm_step()?;
            }
            let reached =
                self.ledger.expression.reached(self.rules[self.leader % 2], self.now.minus(STEP * 3));
            if self.ledger.expected().all(|key| key <= reached) {
                return Err(Violation::Stalled);
            }
        }
        Ok(self.runs)
    }

    fn calm_step(&mut self) -> Result<(), Violation> {
        self.compare_clocks()?;
        self.rewind_if_ahead()?;
        for _ in 0..DECISIONS_PER_STEP {
            self.decide(false)?;
            if self.in_flight.is_empty() {
                break;
            }
            std::mem::take(&mut self.in_flight).into_iter().try_for_each(|entry| self.commit(entry))?;
        }
        Ok(())
    }

    fn majority_time(&self) -> Timestamp {
        Timestamp(self.now.0.saturating_add_signed(self.common_error_ms))
    }

    fn clock(&self, voter: usize) -> Timestamp {
        Timestamp(self.majority_time().0.saturating_add_signed(self.errors_ms[voter]))
    }

    fn any_below(&mut self, bound: usize) -> usize {
        self.rng.pick_of(0..bound).expect("a positive bound")
    }

    fn disturb(&mut self) -> Result<(), Violation> {
        match self.rng.below(200) {
            0..20 => {
                self.leader = self.any_below(self.errors_ms.len());
                (self.has_compared_clocks, self.remembered) = (false, None);
            }
            20..30 => {
                self.errors_ms.fill(0);
                for _ in 0..self.errors_ms.len() / 2 {
                    let voter = self.any_below(self.errors_ms.len());
                    self.errors_ms[voter] = self.rng.pick(&[-YEAR_MS, 0, YEAR_MS]).expect("an error");
                }
                self.has_compared_clocks = false;
            }
            30..70 => self.compare_clocks()?,
            70..74 => self.change_schedule()?,
            74..82 => {
                let wanted = self.rng.percent(75);
                self.commit(Entry::Plain(Command::SetServiceWanted { service: name(), wanted }))?;
            }
            // This stands for the end of the runs.
            82..140 => self.commit(Entry::Plain(on_job(JobCommand::Cancel(None))))?,
            140 => self.common_error_ms = DAY_MS,
            141..170 => {
                self.common_error_ms = 0;
                self.rewind_if_ahead()?;
            }
            _ => {}
        }
        Ok(())
    }

    fn compare_clocks(&mut self) -> Result<(), Violation> {
        self.has_compared_clocks = true;
        if self.replicas[0].now <= self.majority_time() {
            return Ok(());
        }
        self.commit(Entry::Plain(Command::CorrectClock { to: self.majority_time() }))
    }

    /// The operator rewinds only ticks that were fired. A schedule that was changed under a wrong clock must recover by itself.
    fn rewind_if_ahead(&mut self) -> Result<(), Violation> {
        match job(&self.replicas[0]).cursor {
            Cursor::After(tick) if tick.at > self.now => {
                self.commit(Entry::Plain(on_job(JobCommand::Rewind(self.now))))
            }
            _ => Ok(()),
        }
    }

    fn change_schedule(&mut self) -> Result<(), Violation> {
        let expression = self.rng.pick(&EXPRESSIONS).expect("an expression");
        let missed = self.rng.pick(&[Missed::Last, Missed::Skip, Missed::All]).expect("a policy");
        let overlap = self.rng.pick(&[Overlap::Skip, Overlap::Queue, Overlap::Replace]).expect("a policy");
        let parse =
            |zone: &TimeZone| Schedule::in_zone(expression.cron, zone.clone()).expect("a valid expression");
        self.schedules = self.zones.iter().map(parse).collect();
        self.ledger.expression = expression;
        self.commit(Entry::Plain(put(expression.cron, missed, overlap)))
    }

    /// The time by which the leader decides.
    fn time(&mut self, is_faulty: bool) -> Option<Timestamp> {
        let ids = || (1..).map(NodeId).take(self.errors_ms.len());
        let membership = Membership::uniform(MembershipId(1), ids());
        let mut clocks: BTreeMap<_, _> =
            ids().enumerate().map(|(voter, id)| (id, self.clock(voter))).collect();
        clocks.retain(|_, _| !is_faulty || self.rng.percent(80));
        match self.variant {
            Variant::LeadersClock => Some(self.clock(self.leader)),
            Variant::StateNow => Some(self.replicas[0].now.max(self.majority_time())),
            _ => VoterClocks::of(&membership, &clocks).map(|clocks| clocks.passed),
        }
    }

    fn decide(&mut self, is_faulty: bool) -> Result<(), Violation> {
        let Some(now) = self.time(is_faulty) else { return Ok(()) };
        let (mut service, rules) =
            (self.replicas[0].services[&name()].as_ref().clone(), self.rules[self.leader % 2]);
        if let Some(job) = service.job.as_mut().filter(|_| self.variant == Variant::CursorInMemory) {
            job.cursor = *self.remembered.get_or_insert(Cursor::Since(now));
        }
        let firing = if self.is_keyed_by_utc() {
            firing_by_utc(job(&self.replicas[0]), self.ledger.expression, rules, now)
        } else {
            next_firing(&service, &self.schedules[self.leader % 2], now)
        };
        let Some(firing) = firing else { return Ok(()) };
        let last = firing.tick.or(firing.missed.map(|missed| missed.last)).expect("a tick");
        if self.identified(last).key > self.ledger.expression.reached(rules, self.majority_time()) {
            return Err(Violation::Early);
        }
        match (self.variant, firing.missed) {
            (Variant::ApplyComputesTicks, _) => self.in_flight.push(Entry::DueAt(now)),
            (Variant::CursorInSeparateEntry, None) => {
                let firing = Firing { missed: Some(last.into()), tick: None, ..firing };
                self.in_flight.extend([Entry::RunFor(last), Entry::MoveCursor(firing)]);
            }
            _ => self.in_flight.push(Entry::Plain(on_job(JobCommand::Fire(firing)))),
        }
        Ok(())
    }

    fn is_keyed_by_utc(&self) -> bool {
        self.variant == Variant::FixedHoursKeyedByUtc && self.ledger.expression.has_fixed_hours
    }

    /// The tick with the key by which the ledger knows it.
    fn identified(&self, tick: Tick) -> Tick {
        if self.is_keyed_by_utc() {
            Tick { key: self.rules[self.leader % 2].local(tick.key), ..tick }
        } else {
            tick
        }
    }

    fn deliver_some(&mut self) -> Result<(), Violation> {
        for entry in std::mem::take(&mut self.in_flight) {
            match self.rng.below(10) {
                0 => {}
                1..5 => self.in_flight.push(entry),
                5 => {
                    self.in_flight.push(entry.clone());
                    self.commit(entry)?;
                }
                _ => self.commit(entry)?,
            }
        }
        Ok(())
    }

    /// Applies an entry on both replicas, and enters its effect on the job in the ledger.
    fn commit(&mut self, entry: Entry) -> Result<(), Violation> {
        let stamp = if self.has_compared_clocks { self.majority_time() } else { self.clock(self.leader) };
        let before = self.replicas[0].job(&name()).cloned();
        for (state, schedule) in self.replicas.iter_mut().zip(&self.schedules) {
            let command = match &entry {
                Entry::Plain(command) => command.clone(),
                Entry::RunFor(_) => on_job(JobCommand::Run),
                Entry::MoveCursor(firing) => on_job(JobCommand::Fire(*firing)),
                Entry::DueAt(now) => {
                    let firing = next_firing(&state.services[&name()], schedule, *now);
                    firing.map_or(Command::KeepServices { services: vec![name()] }, |f| {
                        on_job(JobCommand::Fire(f))
                    })
                }
            };
            let proposal = Proposal { stamp, request: RequestId::default(), actor: "test".into(), command };
            state.apply(Revision(state.revision.0 + 1), &proposal);
        }
        let after = job(&self.replicas[0]).clone();
        if after != *job(&self.replicas[1]) {
            return Err(Violation::Diverged);
        }
        let is_moved = before.as_ref().is_none_or(|before| before.cursor != after.cursor);
        if is_moved {
            self.remembered = Some(after.cursor);
        }
        match (entry, before, after.cursor) {
            (Entry::RunFor(tick), ..) => self.ledger.settle(tick.into()),
            (Entry::MoveCursor(_), ..) => Ok(()),
            (entry, Some(before), Cursor::After(_)) => self.account(&entry, &before, &after),
            (_, _, cursor) => {
                self.ledger = Ledger::new(self.ledger.expression, cursor.at(), &self.rules);
                Ok(())
            }
        }
    }

    /// Enters the new skipped ticks and the new run. They are read from the job, not from the entry.
    fn account(&mut self, entry: &Entry, before: &Job, after: &Job) -> Result<(), Violation> {
        let total = |job: &Job| job.totals.skipped.iter().sum::<u64>();
        let mut skipped = total(after) - total(before);
        let mut ranges = Vec::new();
        let recorded = after.history.iter().rev().filter_map(|entry| match entry {
            HistoryEntry::Skipped { ticks, .. } => Some(*ticks),
            HistoryEntry::Run(_) | HistoryEntry::Unknown { .. } => None,
        });
        for mut ticks in recorded {
            if skipped == 0 {
                break;
            }
            // A range that was extended is new only in part.
            if let Some(old @ 1..) = ticks.count.checked_sub(skipped).filter(|_| !self.is_keyed_by_utc()) {
                let mut keys = self.ledger.expression.keys_after(ticks.first.key - 1);
                ticks.first.key = keys.nth(usize::try_from(old).expect("a count")).expect("a key");
            } else if ticks.count > skipped {
                ticks.first = ticks.last;
            }
            ticks.count = ticks.count.min(skipped);
            skipped -= ticks.count;
            ranges.insert(0, ticks);
        }
        // With `overlap = "replace"`, the cancelled runs can push the record out of the history at once.
        if let (1.., Entry::Plain(Command::Job { command: JobCommand::Fire(firing), .. })) = (skipped, entry)
        {
            ranges.splice(..0, firing.missed.filter(|missed| missed.count == skipped));
        }
        let run =
            after.queue.back().filter(|run| run.id == self.replicas[0].revision).and_then(|run| run.tick);
        self.runs += u64::from(run.is_some());
        ranges.into_iter().chain(run.map(TickRange::from)).try_for_each(|ticks| {
            let (first, last) = (self.identified(ticks.first), self.identified(ticks.last));
            self.ledger.settle(TickRange { first, last, ..ticks })
        })
    }
}

/// Fires at each instant whose local time matches.
fn firing_by_utc(job: &Job, expression: Expression, rules: Rules, now: Timestamp) -> Option<Firing> {
    let mut minutes = (job.cursor.at().0 / 60_000 + 1..=now.0 / 60_000).map(|minute| minute * 60);
    let key = minutes.find(|second| (expression.selects)(rules.local(*second) % (24 * HOUR)))?;
    let tick = Some(Tick { key, at: Timestamp(key * 1000) });
    Some(Firing { epoch: job.epoch, missed: None, tick, is_catching_up: false })
}

#[test]
fn every_tick_is_settled_once_and_none_early() {
    let seeds = if std::env::var_os("MUSTER_LONG").is_some() { 1000 } else { 40 };
    let play = |seed| {
        World::new(Variant::Real, seed).play().unwrap_or_else(|found| panic!("seed {seed}: {found:?}"))
    };
    let runs: u64 = (0..seeds).map(play).sum();
    assert!(runs > 20 * seeds, "only {runs} runs");
}

#[test]
fn each_mutant_is_caught() {
    for (variant, expected) in [
        (Variant::CursorInMemory, Violation::Dropped),
        (Variant::CursorInSeparateEntry, Violation::Doubled),
        (Variant::ApplyComputesTicks, Violation::Diverged),
        (Variant::FixedHoursKeyedByUtc, Violation::Doubled),
        (Variant::LeadersClock, Violation::Early),
        (Variant::StateNow, Violation::Early),
    ] {
        assert!(
            (0..40).any(|seed| World::new(variant, seed).play() == Err(expected)),
            "{variant:?} survives"
        );
    }
}
