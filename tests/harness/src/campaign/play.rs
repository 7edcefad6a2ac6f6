//! Runs a campaign on one cluster, round after round.

use std::collections::BTreeMap;
use std::time::Duration;

use super::Scene;
use super::fault::{self, Cost, Fault, InjectedFault};
use super::invariants::{
    self, Severity, Violation, failover_time, generations_grow, never_two, replicas_agree,
};
use super::options::Options;
use super::round::Round;
use super::schedule::{Planned, Schedule};
use super::services::SERVICES;
use super::story::Story;
use super::tally::{Found, Tally};
use crate::history::recorder::Judged;
use crate::wait::{self, Moment, millis};
use crate::{Cluster, HarnessError};
use muster_sim::rng::Rng;

/// How long to watch for an instance that should be dead after its host has returned. This is longer than a lease.
const HAUNT: Duration = Duration::from_millis(1500);
/// The time limit for the counter's client to get a response once every service runs.
const COUNTER_LIMIT: Duration = Duration::from_secs(10);
/// The number of lines of the campaign's log, and of each host's log, that are printed for a violation.
const SHOWN_LINES: usize = 25;

/// Runs rounds on a new cluster until `is_over` returns true, all rounds are done, or a guarantee is broken.
///
/// # Errors
/// If no fault matches the options, or the cluster does not start.
pub fn play(options: &Options, is_over: impl Fn() -> bool) -> Result<Tally, HarnessError> {
    let mut schedule = Schedule::new(options);
    if schedule.kinds() == 0 {
        let only = options.only.clone().unwrap_or_default();
        return Err(HarnessError::broken(format!("no fault '{only}' can be inflicted here")));
    }
    let mut campaign = Campaign::open(options)?;
    for _round in 0..options.rounds {
        if is_over() || campaign.is_broken() {
            break;
        }
        let Some(planned) = schedule.draw() else { break };
        campaign.round(planned);
    }
    Ok(campaign.close())
}

struct Campaign {
    scene: Scene,
    story: Story,
    tally: Tally,
    options: Options,
    /// The cluster is no longer usable.
    is_lost: bool,
}

impl Campaign {
    fn open(options: &Options) -> Result<Self, HarnessError> {
        let mut story = Story::new(options.verbose);
        story.log(&format!("seed {}: a cluster is made", options.seed));
        let mut tally = Tally { seeds: vec![options.seed], ..Tally::default() };
        for kind in fault::all() {
            tally.kinds.entry(kind.name().to_owned()).or_default().skipped = kind.skip_reason();
        }
        let scene = Scene::open(options)?;
        story.log("it is whole, and every service runs");
        Ok(Self { scene, story, tally, options: options.clone(), is_lost: false })
    }

    fn is_broken(&self) -> bool {
        self.is_lost || self.tally.count(Severity::Wrong) > 0
    }

    fn round(&mut self, planned: Planned<'_>) {
        let (number, name) = (planned.number, planned.fault.name());
        self.tally.rounds += 1;
        self.tally.kinds.entry(name.to_owned()).or_default().rounds += 1;
        let found = match self.inflict(planned) {
            Ok(found) => found,
            Err(error) => {
                self.is_lost = true;
                vec![Violation::wrong(invariants::RUNS_AGAIN, error.to_string())]
            }
        };
        for violation in found {
            self.found(number, name, violation);
        }
    }

    fn found(&mut self, round: u64, fault: &str, violation: Violation) {
        self.story.log(&violation.to_string());
        // Print the logs for late violations too, because they can take hours to reproduce.
        eprintln!("{violation}\nwhat happened:\n{}", self.story.tail(SHOWN_LINES));
        eprintln!("{}", self.scene.cluster.logs(SHOWN_LINES));
        let seed = self.options.seed;
        let replay = self.options.replay(round);
        self.tally.violations.push(Found { violation, seed, round, fault: fault.to_owned(), replay });
    }

    fn inflict(&mut self, mut planned: Planned<'_>) -> Result<Vec<Violation>, HarnessError> {
        let scene = &mut self.scene;
        let begun = Moment::now();
        let mut injected = planned.fault.inject(scene, &mut planned.rng)?;
        let description = format!("#{} {}: {}", planned.number, planned.fault.name(), injected.description);
        self.story.log_at(begun, &format!("{description}, for {:.1} s", millis(injected.lasts) / 1000.0));
        if let Some(second) = planned.second {
            injected = inject_second(second, injected, scene, &mut planned.rng, &mut self.story);
        }
        wait::pass(injected.lasts);
        let reached = std::mem::take(&mut scene.limits).check();
        let healing = Moment::now();
        (injected.heal)(&mut scene.cluster)?;
        reached?;
        let healed = Moment::now();
        let placed = scene.placed_at_all()?;
        scene.cluster.wait_until_healthy()?;
        wait::pass(HAUNT);
        let end = scene.placed_at_all()?;
        let counted = scene.counter.as_ref().map_or(Ok(()), |counter| counter.check(COUNTER_LIMIT));
        let round = Round {
            cost: &injected.cost,
            begun,
            healing,
            healed,
            placed,
            end,
            runs: runs_since(scene, begun)?,
            leases: scene.leases.all()?,
            metronome: &scene.metronome,
        };
        let mut found = invariants::judge(&round);
        self.tally.note(planned.fault.name(), &round, &mut self.story);
        found.extend(counted.err().map(|error| Violation::wrong(never_two::COUNTER, error.to_string())));
        found.extend(replicas_agree::judge(&scene.cluster));
        found.extend(self.histories()?);
        self.scene.ledger.set_aside()?;
        Ok(found)
    }

    /// Ends a generation of registers, and checks their histories.
    fn histories(&mut self) -> Result<Vec<Violation>, HarnessError> {
        let judged = self.scene.clients.turn()?;
        let mut found: Vec<_> =
            judged.violations.iter().map(|v| Violation::wrong(LINEARIZABLE, v.clone())).collect();
        self.tally.note_calls(&judged);
        if let Some(counter) = &self.scene.counter {
            let count = counter.count();
            self.tally.counts_acknowledged = count.acknowledged;
            found.extend(count.violations.into_iter().map(|v| Violation::wrong(never_two::COUNTER, v)));
        }
        Ok(found)
    }

    /// Checks all runs of the cluster's lifetime again, including those that were set aside.
    fn close(mut self) -> Tally {
        let mut found = Vec::new();
        for service in &SERVICES {
            match self.scene.ledger.history(service) {
                Ok(runs) => {
                    self.tally.runs += runs.len() as u64;
                    if service.is_exclusive() {
                        found.extend(never_two::overlap(service.name, &runs));
                        found.extend(generations_grow::shrunk(service.name, &runs));
                    }
                }
                Err(error) => found.push(Violation::wrong("stamps", error.to_string())),
            }
        }
        let rounds = self.tally.rounds;
        for violation in found {
            self.found(rounds, "all together", violation);
        }
        self.story.log(&format!("{rounds} rounds, {} violations", self.tally.violations.len()));
        self.tally
    }
}

/// Injects a second fault during the first. It is skipped if that fails, as it may without a quorum.
fn inject_second(
    second: &dyn Fault,
    first: InjectedFault,
    scene: &mut Scene,
    rng: &mut Rng,
    story: &mut Story,
) -> InjectedFault {
    let begun = Moment::now();
    match second.inject(scene, rng) {
        Ok(other) => {
            story.log_at(begun, &format!("    and {}: {}", second.name(), other.description));
            let (heal_first, heal_other) = (first.heal, other.heal);
            let heal =
                Box::new(move |cluster: &mut Cluster| heal_other(cluster).and_then(|()| heal_first(cluster)));
            let lasts = first.lasts.max(other.lasts);
            InjectedFault { description: first.description, lasts, cost: first.cost.and(other.cost), heal }
        }
        Err(error) => {
            story.log(&format!("    and not {}: {error}", second.name()));
            InjectedFault { cost: first.cost.and(Cost::nothing()), ..first }
        }
    }
}

const LINEARIZABLE: &str = "the API is linearizable";

fn runs_since(
    scene: &Scene,
    begun: Moment,
) -> Result<BTreeMap<&'static str, Vec<muster_dev::demo_service::Run>>, HarnessError> {
    let mut all = BTreeMap::new();
    for service in &SERVICES {
        let mut runs = scene.ledger.runs(service)?;
        runs.retain(|run| run.last_ns >= begun.0);
        all.insert(service.name, runs);
    }
    Ok(all)
}

impl Tally {
    fn note(&mut self, fault: &str, round: &Round<'_>, story: &mut Story) {
        self.host_faults += round.cost.hosts.len() as u64;
        let kind = self.kinds.entry(fault.to_owned()).or_default();
        kind.longest_recovery_ms = kind.longest_recovery_ms.max(millis(round.placed.since(round.healed)));
        for failover in failover_time::failovers(round) {
            let took_ms = millis(failover.took);
            kind.failovers += 1;
            story.log_at(
                failover.at,
                &format!(
                    "    {} {} -> {}: {took_ms:.0} ms after the fault, gap {:.0} ms",
                    failover.service,
                    failover.hosts.0,
                    failover.hosts.1,
                    millis(failover.gap)
                ),
            );
            if round.cost.fails_over {
                kind.longest_failover_ms = kind.longest_failover_ms.max(took_ms);
                self.failovers_ms.push(took_ms);
            }
        }
        let late = round.metronome.late(round.begun, round.placed);
        story.log(&format!(
            "    every service ran {:.0} ms after healing; the machine was late by {:.0} ms",
            millis(round.placed.since(round.healed)),
            millis(late)
        ));
    }

    fn note_calls(&mut self, judged: &Judged) {
        self.registers += judged.registers;
        self.calls += judged.known;
        self.calls_unknown += judged.unknown;
        self.writes_acknowledged += judged.acknowledged;
    }
}
