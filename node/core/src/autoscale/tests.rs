//! Tests each rule of the policy, and simulates it in a closed loop under noisy loads.

use super::*;

const RULES: Rules = Rules { min: 2, max: 20, target: 100, interval_ms: 10_000, down_after_ms: 300_000 };
/// The number of samples that span `down_after_ms`.
const WINDOW: usize = 31;
const SAMPLES_PER_DAY: usize = 8640;

/// A service that is sampled at its interval.
struct Service {
    rules: Rules,
    history: History,
    count: u32,
    now_ms: u64,
    may_scale_down: bool,
}

impl Service {
    fn new(count: u32) -> Self {
        Self { rules: RULES, history: History::default(), count, now_ms: 0, may_scale_down: true }
    }

    fn decide(&mut self, total_milli: u64) -> Decision {
        self.now_ms += self.rules.interval_ms;
        let sample = Sample { count: self.count, total_milli, may_scale_down: self.may_scale_down };
        let decision = self.history.decide(&self.rules, &sample, self.now_ms);
        if let Step::Scale(count) = decision.step {
            self.count = count;
        }
        decision
    }

    fn step(&mut self, total: u64) -> Step {
        self.decide(total * 1000).step
    }

    /// Returns the count after this many equal samples.
    fn after(&mut self, samples: usize, total: u64) -> u32 {
        for _ in 0..samples {
            self.step(total);
        }
        self.count
    }
}

#[test]
fn the_desired_count_is_the_total_divided_by_the_target_rounded_up_within_the_bounds() {
    for (total_milli, desired) in [(0, 2), (300_000, 3), (300_001, 4), (1_500_000, 15), (u64::MAX, 20)] {
        assert_eq!(Service::new(10).decide(total_milli).desired, desired, "{total_milli}");
    }
}

#[test]
fn a_load_within_ten_percent_of_the_target_changes_nothing() {
    for (total_milli, desired) in [(1_349_999, 14), (1_350_000, 15), (1_650_000, 15), (1_650_001, 17)] {
        assert_eq!(Service::new(15).decide(total_milli).desired, desired, "{total_milli}");
    }
    assert_eq!([1350, 1650].map(|total| Service::new(15).after(100, total)), [15, 15]);
}

#[test]
fn scaling_up_needs_two_samples_in_a_row_and_follows_the_lower_one() {
    let mut service = Service::new(4);
    let steps = [800, 400, 800, 600].map(|total| service.step(total));
    assert_eq!(steps, [Step::Confirm, Step::Keep, Step::Confirm, Step::Scale(6)]);
    assert_eq!([700, 2000].map(|total| service.step(total)), [Step::Confirm, Step::Scale(7)]);
}

#[test]
fn scaling_up_at_most_doubles_and_ends_at_the_maximum() {
    let mut service = Service::new(2);
    assert_eq!([(); 4].map(|()| service.after(2, 9000)), [4, 8, 16, 20]);
    assert_eq!([9000, 2000].map(|total| service.step(total)), [Step::AtMaximum, Step::Keep]);
}

/// The two ready instances carry the whole load until the others have started.
#[test]
fn starting_instances_are_not_requested_again() {
    assert_eq!(Service::new(2).after(100, 400), 4);
}

#[test]
fn scaling_down_goes_one_by_one_to_the_highest_recent_count() {
    let mut service = Service::new(8);
    service.step(800);
    assert_eq!(service.step(100), Step::Wait(290_000));
    assert_eq!(service.after(10, 500), 8);
    assert_eq!(service.after(WINDOW - 12, 100), 8);
    assert_eq!([(); 4].map(|()| service.after(1, 100)), [7, 6, 5, 5]);
    assert_eq!(service.after(WINDOW, 0), RULES.min);
}

#[test]
fn one_high_sample_restarts_the_wait() {
    let mut service = Service::new(3);
    for _ in 0..5 {
        assert_eq!(service.after(WINDOW - 1, 100), 3);
        service.step(201);
    }
}

#[test]
fn a_new_history_a_missing_sample_and_a_gap_restart_both_waits() {
    let interruptions: [fn(&mut Service); 2] =
        [|service| service.history.clear(), |service| service.now_ms += RULES.max_gap_ms()];
    for interrupt in interruptions {
        let mut service = Service::new(3);
        assert_eq!(service.after(WINDOW, 100), 3);
        interrupt(&mut service);
        assert_eq!([WINDOW, 1].map(|samples| service.after(samples, 100)), [3, 2]);
        assert_eq!(service.step(400), Step::Confirm);
        interrupt(&mut service);
        assert_eq!([400, 400].map(|total| service.step(total)), [Step::Confirm, Step::Scale(4)]);
    }
}

#[test]
fn a_hold_prevents_only_scaling_down() {
    let mut service = Service { may_scale_down: false, ..Service::new(2) };
    assert_eq!(service.after(2, 400), 4);
    assert_eq!((service.after(100, 0), service.step(0)), (4, Step::Held));
    service.may_scale_down = true;
    assert_eq!(service.step(0), Step::Scale(3));
}

#[test]
fn the_history_is_bounded_by_the_maximum_count() {
    let rules = Rules { interval_ms: 1000, down_after_ms: 86_400_000, ..RULES };
    let mut service = Service { rules, ..Service::new(20) };
    for total in (0..3000).rev() {
        service.step(total);
        assert!(service.history.peaks.len() <= 21);
    }
}

/// A seeded linear congruential generator with Knuth's MMIX constants.
struct Random(u64);

impl Random {
    fn below(&mut self, limit: u64) -> u64 {
        self.0 = self.0.wrapping_mul(6_364_136_223_846_793_005).wrapping_add(1_442_695_040_888_963_407);
        (self.0 >> 33) % limit
    }
}

/// The results of one simulated day.
#[derive(Debug, Default)]
struct Day {
    /// The sample and the direction of each change; true is up.
    changes: Vec<(usize, bool)>,
    /// The samples at which the ready instances carried more than 150% of their target.
    overloaded: usize,
    /// The sum of the counts at all samples.
    instance_samples: u64,
}

impl Day {
    /// Counts the changes that undo the previous one before `down_after_ms` has passed.
    fn reversals(&self, was_up: bool) -> usize {
        let is_reversal = |pair: &&[(usize, bool)]| {
            pair[0].1 == was_up && pair[1].1 != was_up && pair[1].0 - pair[0].0 < WINDOW
        };
        self.changes.windows(2).filter(is_reversal).count()
    }
}

/// Runs a day with up to 30% of noise on `demand`. An instance takes 10 to 60 s to start, and reports at most twice its target,
/// as a saturated one would. With `is_control`, the count follows each sample without tolerance or waiting.
fn simulate(seed: u64, is_control: bool, demand: impl Fn(usize) -> u64) -> Day {
    let (mut random, mut day) = (Random(seed), Day::default());
    let mut service = Service::new(RULES.bounded(u32::try_from(demand(0).div_ceil(100)).unwrap()));
    let mut ready_at: Vec<usize> = (0..service.count).map(|_| 0).collect();
    for now in 0..SAMPLES_PER_DAY {
        let ready = u64::try_from(ready_at.iter().filter(|at| **at <= now).count()).unwrap();
        let offered_milli = demand(now) * (700 + random.below(601));
        let total_milli = offered_milli.min(ready * 200_000);
        let before = service.count;
        if is_control {
            service.count = RULES.bounded(u32::try_from(total_milli.div_ceil(100_000)).unwrap());
        } else {
            service.may_scale_down = ready + 1 >= u64::from(before);
            service.decide(total_milli);
        }
        let start = || now + 1 + usize::try_from(random.below(6)).unwrap();
        ready_at.resize_with(usize::try_from(service.count).unwrap(), start);
        day.changes.extend((service.count != before).then_some((now, service.count > before)));
        day.overloaded += usize::from(offered_milli > ready * 150_000);
        day.instance_samples += u64::from(service.count);
    }
    day
}

/// Runs the policy and the control with ten seeds, and prints their means.
fn compare(name: &str, demand: impl Fn(usize) -> u64) -> Vec<(Day, Day)> {
    let days: Vec<_> =
        (1..=10).map(|seed| (simulate(seed, false, &demand), simulate(seed, true, &demand))).collect();
    let changes: Vec<_> = days.iter().map(|(day, _)| day.changes.len()).collect();
    let control = days.iter().map(|(_, control)| control.changes.len()).sum::<usize>() / days.len();
    println!("{name}: changes per day {changes:?}, control {control}");
    for (day, control) in &days {
        assert_eq!(day.reversals(true), 0, "{name}: an instance was removed soon after it was added");
        assert!(day.changes.len() * 10 < control.changes.len(), "{name}: {changes:?} against {control:?}");
        assert!(control.reversals(true) > 100, "{name}: the control does not flap");
    }
    days
}

/// The means lie on, around and between the thresholds of 3 to 7 instances.
#[test]
fn a_steady_noisy_load_does_not_flap() {
    for mean in (200..=500).step_by(5) {
        for (day, _) in compare(&format!("steady {mean}"), |_| mean) {
            assert!(day.changes.len() <= 24, "{mean}: {day:?}");
            assert_eq!(day.overloaded, 0, "{mean}");
        }
    }
}

#[test]
fn single_spikes_do_not_flap() {
    for (day, _) in compare("spikes", |now| if now % 90 == 89 { 1500 } else { 300 }) {
        assert!(day.changes.len() <= 24, "{day:?}");
    }
}

/// Each burst lasts a minute, and they are four minutes apart.
#[test]
fn frequent_bursts_keep_their_capacity() {
    for (day, _) in compare("bursts", |now| if now % 24 >= 18 { 700 } else { 250 }) {
        assert!(day.overloaded <= 12, "{day:?}");
    }
}

#[test]
fn the_count_follows_a_daily_cycle() {
    let demand = |now: usize| 200 + u64::try_from(now.min(SAMPLES_PER_DAY - now)).unwrap() / 5;
    let needed: u64 = (0..SAMPLES_PER_DAY).map(demand).sum::<u64>() / 100;
    for (day, _) in compare("daily cycle", demand) {
        assert!(day.overloaded == 0 && day.instance_samples < needed * 3 / 2, "{day:?}");
    }
}
