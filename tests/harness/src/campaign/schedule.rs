//! The order of faults. All kinds are shuffled by the seed and drawn like a deck of cards, so that each occurs equally often.

use super::fault::{self, Fault};
use super::options::Options;
use muster_sim::rng::Rng;

/// The plan of a campaign.
pub struct Schedule {
    rng: Rng,
    kinds: Vec<Box<dyn Fault>>,
    deck: Vec<usize>,
    number: u64,
    pairs_percent: u64,
}

/// One round of the plan.
pub struct Planned<'a> {
    /// Counts from 1.
    pub number: u64,
    pub fault: &'a dyn Fault,
    /// A second, simultaneous fault.
    pub second: Option<&'a dyn Fault>,
    /// Determines the target and the duration.
    pub rng: Rng,
}

impl Schedule {
    /// The schedule for these options, without the faults that this machine cannot inject.
    #[must_use]
    pub fn new(options: &Options) -> Self {
        let wanted = |name: &str| options.only.as_deref().is_none_or(|only| name.contains(only));
        let kinds = fault::all().into_iter().filter(|f| wanted(f.name()) && f.skip_reason().is_none());
        let (rng, pairs_percent) = (Rng::new(options.seed), options.pairs_percent);
        Self { rng, kinds: kinds.collect(), deck: Vec::new(), number: 0, pairs_percent }
    }

    /// The number of kinds of faults.
    #[must_use]
    pub fn kinds(&self) -> usize {
        self.kinds.len()
    }

    /// The next round; `None` when there is no kind of fault.
    pub fn draw(&mut self) -> Option<Planned<'_>> {
        if self.deck.is_empty() {
            let all: Vec<usize> = (0..self.kinds.len()).collect();
            self.deck = self.rng.shuffled(&all);
        }
        let kind = self.deck.pop()?;
        self.number += 1;
        let mut rng = Rng::new(self.rng.number());
        let may_meet = |other: &usize| *other != kind && !self.kinds[*other].is_alone();
        let others: Vec<usize> = (0..self.kinds.len()).filter(may_meet).collect();
        let meets = rng.percent(self.pairs_percent) && !self.kinds[kind].is_alone();
        let second = rng.pick(&others).filter(|_| meets);
        let second = second.map(|other| self.kinds[other].as_ref());
        Some(Planned { number: self.number, fault: self.kinds[kind].as_ref(), second, rng })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn names(seed: u64, rounds: usize) -> Vec<(&'static str, u64)> {
        let mut schedule = Schedule::new(&Options {
            seed,
            rounds: 0,
            only: None,
            verbose: false,
            pairs_percent: 15,
            has_one_cpu_per_host: false,
        });
        let next = |_| schedule.draw().map(|mut planned| (planned.fault.name(), planned.rng.number()));
        (0..rounds).filter_map(next).collect()
    }

    #[test]
    fn seed_determines_the_fault_schedule() {
        assert_eq!(names(7, 50), names(7, 50));
        assert_ne!(names(7, 50), names(8, 50));
    }

    #[test]
    fn every_fault_kind_is_scheduled_before_any_repeats() {
        let kinds = Schedule::new(&Options {
            seed: 3,
            rounds: 0,
            only: None,
            verbose: false,
            pairs_percent: 15,
            has_one_cpu_per_host: false,
        })
        .kinds();
        let mut first: Vec<_> = names(3, kinds).into_iter().map(|(name, _)| name).collect();
        first.sort_unstable();
        first.dedup();
        assert_eq!(first.len(), kinds);
    }
}
