//! A run: episodes with faults, followed by a period without them in which the service must converge.
//!
//! In each episode, some activities of each host are slow or stopped. With even chances, almost every election would find all
//! copies equal, and no rule would be tested.

use std::time::Duration;

use muster_core::promotion::Data;

use crate::faults::Fault;
use crate::mutants::{SOUND, Variant};
use crate::random::Random;
use crate::scenarios::{SCENARIOS, Scenario};
use crate::world::{World, node_of};

const EPISODES: usize = 30;
/// After this many episodes without a primary the service is healed, so that the rest of the run tests something.
const MAX_OUTAGE_EPISODES: usize = 4;
const ROUND_TIME: Duration = Duration::from_millis(700);
/// The rounds within which the service must converge. They last longer than every timeout of a set.
const HEALING_ROUNDS: usize = 300;
/// An election that lasts this many rounds without faults is blocked.
const BLOCKED_ROUNDS: usize = 30;
/// The most failed runs whose traces are printed.
const MAX_TRACES: usize = 20;

/// The chances in percent that the activities of one host take place in a round.
#[derive(Clone, Copy, Debug)]
pub struct Pace {
    pub catch_up: u64,
    pub report: u64,
    pub report_exit: u64,
    pub promote: u64,
    pub barrier: u64,
    pub write: u64,
    pub receive: u64,
    pub is_connected: bool,
    pub is_replay_stuck: bool,
}

impl Default for Pace {
    fn default() -> Self {
        Self {
            catch_up: 100,
            report: 100,
            report_exit: 100,
            promote: 100,
            barrier: 100,
            write: 0,
            receive: 100,
            is_connected: true,
            is_replay_stuck: false,
        }
    }
}

impl Pace {
    fn random(random: &mut Random) -> Self {
        Self {
            catch_up: random.pick(&[0, 40, 100, 100, 100, 100, 100, 100]),
            report: random.pick(&[0, 40, 100, 100, 100, 100, 100, 100]),
            report_exit: random.pick(&[10, 100]),
            promote: random.pick(&[20, 100, 100]),
            barrier: random.pick(&[0, 30, 100, 100, 100]),
            write: random.pick(&[10, 50, 100]),
            receive: random.pick(&[0, 0, 30, 100, 100]),
            is_connected: random.percent(90),
            is_replay_stuck: false,
        }
    }
}

impl World {
    fn round(&mut self) {
        self.now = self.now.plus(ROUND_TIME);
        self.act();
    }

    /// Gives every activity of every host a chance, beginning with a random host.
    pub fn act(&mut self) {
        if self.random.percent(30) {
            self.advance();
        }
        if self.random.percent(20) {
            self.deliver_delayed();
        }
        self.schedule();
        let (first, count) = (self.random.below(self.nodes.len()), self.nodes.len());
        for index in (first..first + count).map(|index| index % count) {
            if self.nodes[index].placement.is_some() {
                self.activate(index);
            }
        }
    }

    fn activate(&mut self, index: usize) {
        let pace = self.nodes[index].pace;
        if self.random.percent(pace.catch_up) {
            self.catch_up(index);
        }
        if self.random.percent(100 - 2 * self.noise) {
            self.reconcile(index);
        }
        self.direct(index);
        self.turn(index);
        if self.random.percent(50) {
            self.turn(index);
        }
        if self.random.percent(pace.write) {
            self.write(index);
        }
        if self.random.percent(pace.receive) {
            let limit = self.random.pick(&[1, 2, usize::MAX]);
            self.receive(index, limit);
        }
        if self.random.percent(pace.report) {
            self.report(index);
        }
        if self.random.percent(pace.report_exit) {
            self.report_exit(index);
        }
    }

    /// Runs until the service has converged, or for a number of rounds. Returns whether it has converged.
    fn settle(&mut self, rounds: usize) -> bool {
        (0..rounds).any(|_| {
            self.round();
            self.has_converged()
        })
    }

    fn episode(&mut self) {
        self.noise = self.random.pick(&[0, 5, 20]);
        let keeps_pace = self.random.percent(30);
        let returns = if self.set.primary().is_some() { self.random.pick(&[0, 50, 100]) } else { 70 };
        for index in 0..self.nodes.len() {
            if !keeps_pace {
                let node = &mut self.nodes[index];
                node.pace = Pace::random(&mut self.random);
                (node.weight, node.is_leaving) = (self.random.pick(&[0, 0, 1]), self.random.percent(10));
            }
            if self.scenario.has_stuck_replays && !keeps_pace {
                self.nodes[index].pace.is_replay_stuck = self.random.percent(35);
            }
            if self.random.percent(returns) {
                self.return_host(index);
            }
        }
        if let Some(primary) = self.primary_node().filter(|node| self.leader(*node).is_some()) {
            self.backups.push(self.nodes[primary].disk.log.clone());
        }
        for _ in 0..self.random.pick(&[1, 1, 1, 2, 0]) {
            let fault = self.random.pick(self.scenario.faults);
            self.inject(fault);
        }
        for _ in 0..self.random.pick(&[2, 4, 6, 9, 12]) {
            self.round();
        }
    }

    /// Ends the faults, except that one host may stay lost, and acts as the operator where the product asks for one.
    /// Returns `false` if the run cannot continue, because no data is left or an invariant is violated.
    pub fn heal(&mut self, stays_lost: Option<usize>) -> bool {
        note!(self, "THE FAULTS END");
        (self.noise, self.is_wanted) = (0, true);
        for index in 0..self.nodes.len() {
            (self.nodes[index].pace, self.nodes[index].is_leaving) = (Pace::default(), false);
            self.nodes[index].is_drained = false;
            if stays_lost != Some(index) || !self.set.is_initialized() {
                self.return_host(index);
            }
        }
        self.request(|set, _| {
            set.is_paused = false;
            Ok(None)
        });
        while !self.network.is_empty() {
            self.deliver_delayed();
        }
        for _ in 0..HEALING_ROUNDS / BLOCKED_ROUNDS {
            let (timeline, was_electing) = (self.set.timeline, self.set.primary().is_none());
            if self.settle(BLOCKED_ROUNDS) {
                return true;
            }
            // A set that was restored from before its first promotion leaves directories with other files to an operator.
            let is_foreign = |node: &usize| self.nodes[*node].disk.data == Data::Foreign;
            if self.recovered.is_some()
                && !self.set.is_initialized()
                && !self.members_on(is_foreign).is_empty()
            {
                return false;
            }
            if self.set.primary().is_none() {
                // Time alone advances the set only by chance, so an election may still be waiting for a timer that is overdue.
                self.advance();
            }
            let is_blocked = was_electing && self.set.primary().is_none() && self.set.timeline == timeline;
            if is_blocked && self.set.is_initialized() {
                self.check_blocked_election();
                let has_data = |node: &usize| {
                    self.nodes[*node].lost_since.is_none() && self.nodes[*node].disk.data == Data::Present
                };
                let Some(member) =
                    self.members_on(has_data).into_iter().rfind(|id| !self.set.is_read_only(*id))
                else {
                    return false;
                };
                self.operate(Fault::ForcePromotion, member);
            }
            if self.primary_node().is_some_and(|node| self.read_only.contains_key(&node)) {
                self.request(|set, context| set.request_switchover(context, None).map(|_| None));
            }
            for member in self.members_on(|node| self.nodes[*node].disk.data == Data::Foreign) {
                self.operate(Fault::Reinit, member);
            }
        }
        let obstacle = self.set.obstacle(&self.context());
        self.violate(format!("no convergence to {:?}: {obstacle:?}\n{:?}", self.policy, self.set));
        false
    }

    fn members_on(&self, is_chosen: impl Fn(&usize) -> bool) -> Vec<u64> {
        self.set
            .members
            .keys()
            .copied()
            .filter(|id| node_of(&self.set, *id).as_ref().is_some_and(&is_chosen))
            .collect()
    }
}

/// Runs one seed to its end, or to the first violation.
pub fn run(scenario: Scenario, variant: Variant, seed: u64, is_traced: bool) -> World {
    let mut world = World::new(scenario, variant, seed);
    world.trace = is_traced.then(Vec::new);
    if !scenario.disturbs_bootstrap {
        world.settle(BLOCKED_ROUNDS);
    }
    let mut outage = 0;
    for _ in 0..EPISODES {
        world.episode();
        outage = if world.set.primary().is_some() { 0 } else { outage + 1 };
        if (outage >= MAX_OUTAGE_EPISODES && !world.heal(None)) || world.ledger.violation.is_some() {
            return world;
        }
    }
    let lost: Vec<_> =
        (0..world.nodes.len()).filter(|node| world.nodes[*node].lost_since.is_some()).collect();
    let stays_lost = lost.get(world.random.below(lost.len() + 1)).copied();
    world.heal(stays_lost);
    world
}

/// The trace of one seed, up to its first violation.
pub fn trace(scenario: Scenario, variant: Variant, seed: u64) -> String {
    let mut lines = run(scenario, variant, seed, true).trace.unwrap();
    lines.truncate(
        lines.iter().position(|line| line.starts_with("VIOLATION")).map_or(lines.len(), |at| at + 1),
    );
    lines.join("\n")
}

pub fn number(variable: &str) -> Option<u64> {
    std::env::var(variable).ok().map(|text| text.parse().expect("a number"))
}

/// Whether `MUSTER_SIMULATE` is unset or is this name.
pub fn is_selected(name: &str) -> bool {
    std::env::var("MUSTER_SIMULATE").map_or(true, |case| case == name)
}

fn is_long() -> bool {
    std::env::var_os("MUSTER_LONG").is_some_and(|value| value == "1")
}

#[test]
fn the_sound_rules_keep_every_invariant() {
    let count = number("MUSTER_SEEDS").unwrap_or(if is_long() { 2000 } else { 30 });
    let seeds = number("MUSTER_SEED").map_or(0..count, |seed| seed..seed + 1);
    assert!(SCENARIOS.iter().any(|scenario| is_selected(scenario.name)), "there is no such scenario");
    let mut failures = Vec::new();
    for scenario in SCENARIOS.iter().filter(|scenario| is_selected(scenario.name)) {
        let mut promotions = 0;
        for seed in seeds.clone() {
            let ledger = run(*scenario, SOUND, seed, false).ledger;
            promotions += ledger.tested_promotions;
            if ledger.violation.is_some() {
                let replay = format!("replay with MUSTER_SIMULATE={} MUSTER_SEED={seed}", scenario.name);
                if failures.len() < MAX_TRACES {
                    println!("{}\n{replay}", trace(*scenario, SOUND, seed));
                }
                failures.push(replay);
            }
        }
        println!("{}: {promotions} promotions with writes to lose", scenario.name);
        assert!(promotions > 0 || seeds.clone().count() == 1, "nothing was tested");
    }
    assert!(failures.is_empty(), "an invariant is violated:\n{}", failures.join("\n"));
}

#[test]
fn a_seed_determines_the_run() {
    let scenario = *SCENARIOS.last().unwrap();
    assert_eq!(trace(scenario, SOUND, 1), trace(scenario, SOUND, 1));
    assert_ne!(trace(scenario, SOUND, 1), trace(scenario, SOUND, 2));
}
