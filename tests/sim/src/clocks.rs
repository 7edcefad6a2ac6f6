//! A host's two clocks. Each runs at its own rate within ρ of true time, and one may be slewed beyond that.

use muster_core::time::HostInstant;

use super::rng::Rng;

/// True time in nanoseconds since the run began. No part of the protocol sees it.
pub type Time = u64;

/// A millisecond of true time.
pub const MS: Time = 1_000_000;
/// A rate of one, in parts per million.
const ONE_PPM: u64 = 1_000_000;
/// ρ, in parts per million.
const RHO_PPM: u64 = 10_000;

/// The maximum slew of `CLOCK_BOOTTIME` against `CLOCK_MONOTONIC_RAW`, in parts per million. It is the sum of everything that
/// adjtimex(2) accepts at once: a tick change of 10 %, a frequency change and an adjtime(3) of 500 ppm each, and a quarter of a
/// half-second offset within the next second.
const SLEW_PPM: u64 = 100_000 + 500 + 500 + 125_000;

/// The slew that a time daemon applies to `CLOCK_BOOTTIME`. `CLOCK_MONOTONIC_RAW` is never slewed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Slew {
    /// The clock runs within ρ of true time.
    None,
    /// The clock is slowed by this many parts per million of `CLOCK_MONOTONIC_RAW`.
    Back(u64),
    /// The clock is sped up by this many parts per million.
    Forth(u64),
}

impl Slew {
    /// The largest slowdown that the kernel allows.
    pub const WORST: Self = Self::Back(SLEW_PPM);

    /// A random slew: usually none, otherwise often the maximum.
    pub fn any(rng: &mut Rng) -> Self {
        let ppm = if rng.percent(50) { SLEW_PPM } else { rng.below(SLEW_PPM) };
        rng.pick(&[Self::None, Self::None, Self::None, Self::None, Self::Back(ppm), Self::Forth(ppm)])
            .unwrap_or(Self::None)
    }
}

/// The two clocks of one host.
#[derive(Clone, Debug)]
pub struct Clocks {
    since: Time,
    reading: HostInstant,
    slew: Slew,
    /// The machine is suspended: `CLOCK_MONOTONIC_RAW` stops, and the time added to `CLOCK_BOOTTIME` is not slewed.
    asleep: bool,
    /// The rate of `CLOCK_BOOTTIME` without slew.
    steady_ppm: u64,
    boottime_ppm: u64,
    raw_ppm: u64,
}

impl Clocks {
    /// Clocks that have been running for a while.
    pub fn new(rng: &mut Rng) -> Self {
        let reading = HostInstant {
            boottime_ns: rng.between(1_000, 2_000) * 1000 * MS,
            raw_ns: rng.between(500, 1_000) * 1000 * MS,
        };
        let (slew, ppm) = (Slew::None, ONE_PPM);
        let mut clocks =
            Self { since: 0, reading, slew, asleep: false, steady_ppm: ppm, boottime_ppm: ppm, raw_ppm: ppm };
        clocks.drift(0, rng);
        clocks
    }

    /// Reads both clocks at true time `at`.
    #[must_use]
    pub fn read(&self, at: Time) -> HostInstant {
        let passed = at.saturating_sub(self.since);
        HostInstant {
            boottime_ns: self.reading.boottime_ns + scaled(passed, self.boottime_ppm),
            raw_ns: self.reading.raw_ns + if self.asleep { 0 } else { scaled(passed, self.raw_ppm) },
        }
    }

    /// Runs both clocks at the slowest or at the fastest rate from now on.
    pub fn run_at_limit(&mut self, at: Time, fast: bool) {
        let rate = if fast { ONE_PPM + RHO_PPM } else { ONE_PPM - RHO_PPM };
        self.run(at, rate, rate, self.slew);
    }

    /// Gives both clocks new rates, often both at the same limit, which is the worst case.
    pub fn drift(&mut self, at: Time, rng: &mut Rng) {
        let (slow, fast) = (ONE_PPM - RHO_PPM, ONE_PPM + RHO_PPM);
        let (steady_ppm, raw_ppm) = match rng.below(5) {
            0 => (slow, slow),
            1 => (fast, fast),
            2 => (ONE_PPM, ONE_PPM),
            _ => (rng.between(slow, fast), rng.between(slow, fast)),
        };
        self.run(at, steady_ppm, raw_ppm, self.slew);
    }

    /// Starts or stops slewing.
    pub fn slew(&mut self, at: Time, slew: Slew) {
        self.run(at, self.steady_ppm, self.raw_ppm, slew);
    }

    /// Suspends or resumes the machine.
    pub fn sleep(&mut self, at: Time, asleep: bool) {
        // Account for the elapsed time at the old rates first.
        (self.reading, self.since) = (self.read(at), at);
        self.asleep = asleep;
        self.run(at, self.steady_ppm, self.raw_ppm, self.slew);
    }

    /// The current divergence of the two clocks, in parts per million of `CLOCK_BOOTTIME`.
    #[must_use]
    pub fn divergence_ppm(&self) -> u64 {
        self.raw_ppm.abs_diff(self.boottime_ppm) * ONE_PPM / self.boottime_ppm
    }

    /// Stops both clocks between `from` and `to`, as in a virtual machine whose guest clock is paused.
    pub fn lose(&mut self, from: Time, to: Time) {
        self.reading = self.read(from);
        self.since = to;
    }

    /// The true time at which `CLOCK_BOOTTIME` reaches this value at its current rate.
    #[must_use]
    pub fn when_boottime(&self, boottime_ns: u64) -> Time {
        let left = boottime_ns.saturating_sub(self.reading.boottime_ns);
        let late =
            left / self.boottime_ppm * ONE_PPM + left % self.boottime_ppm * ONE_PPM / self.boottime_ppm;
        self.since + late + 1
    }

    fn run(&mut self, at: Time, steady_ppm: u64, raw_ppm: u64, slew: Slew) {
        self.reading = self.read(at);
        self.since = at;
        (self.steady_ppm, self.raw_ppm, self.slew) = (steady_ppm, raw_ppm, slew);
        self.boottime_ppm = match slew {
            Slew::Back(ppm) if !self.asleep => scaled(raw_ppm, ONE_PPM - ppm),
            Slew::Forth(ppm) if !self.asleep => scaled(raw_ppm, ONE_PPM + ppm),
            Slew::None | Slew::Back(_) | Slew::Forth(_) => steady_ppm,
        };
    }
}

/// Runs last only minutes, so the multiplications stay far below 2⁶⁴.
fn scaled(ns: u64, ppm: u64) -> u64 {
    ns / ONE_PPM * ppm + ns % ONE_PPM * ppm / ONE_PPM
}
