//! Exhaustive exploration of the lease protocol: the sound rules violate no property, and every weakened rule violates one.
//!
//! The long form (`muster_test_support::length`) runs more cases, and `MUSTER_MODEL_LONG=1` adds the large configurations.
//! `MUSTER_MODEL=text` selects the cases whose name or rule contains that text, and prints their counterexamples.

#![allow(clippy::print_stdout, reason = "the numbers are printed")]
#![allow(clippy::disallowed_methods, reason = "how long a case takes is time on the wall")]

use std::sync::atomic::{AtomicUsize, Ordering};
use std::thread;
use std::time::Instant;

use crate::proof::{self, Section};
use muster_model::catalogue::{Expected, Size};
use muster_model::{Case, Verdict, Weakened, cases, control_cases};
use muster_sim::mutants::mutants;
use muster_test_support::length;

/// Runs the cases in parallel, and returns each with its verdict, in the original order.
fn judged(chosen: Vec<Case>) -> Vec<(Case, Verdict)> {
    let workers = thread::available_parallelism().map_or(2, std::num::NonZero::get);
    let next = AtomicUsize::new(0);
    let mut found: Vec<(usize, Verdict)> = thread::scope(|scope| {
        let work = || {
            let mut found = Vec::new();
            while let Some((at, case)) = {
                let at = next.fetch_add(1, Ordering::Relaxed);
                chosen.get(at).map(|case| (at, case))
            } {
                let since = Instant::now();
                let verdict = case.run();
                print_verdict(case, &verdict, since.elapsed().as_secs_f32());
                found.push((at, verdict));
            }
            found
        };
        let running: Vec<_> = (0..workers).map(|_| scope.spawn(work)).collect();
        running.into_iter().flat_map(|worker| worker.join().expect("a worker does not panic")).collect()
    });
    found.sort_by_key(|(at, _)| *at);
    chosen.into_iter().zip(found.into_iter().map(|(_, verdict)| verdict)).collect()
}

fn outcome(verdict: &Verdict) -> String {
    match &verdict.counterexample {
        None => "safe".to_owned(),
        Some(found) => format!("{} after {} steps", found.violation.name(), found.steps.len()),
    }
}

fn print_verdict(case: &Case, verdict: &Verdict, seconds: f32) {
    let without = case.weakened.map_or(String::new(), |rule| format!(" without {rule:?} ({})", rule.rule()));
    let ended = outcome(verdict);
    let (states, depth) = (verdict.states, verdict.depth);
    println!("{}{without}: {ended}; {states} states, depth {depth}, {seconds:.1} s", case.name);
    if let (Some(found), Ok(_)) = (&verdict.counterexample, std::env::var("MUSTER_MODEL")) {
        found.steps.iter().for_each(|step| println!("    {step}"));
    }
}

fn chosen(all: Vec<Case>) -> Vec<Case> {
    let wanted = std::env::var("MUSTER_MODEL").unwrap_or_default();
    let size = match std::env::var("MUSTER_MODEL_LONG") {
        Ok(value) if value == "1" => Size::Large,
        // A case that is selected by name also runs in the short form.
        _ if length::is_long() || !wanted.is_empty() => Size::Middle,
        _ => Size::Small,
    };
    let named = |case: &Case| {
        case.name.contains(&wanted) || case.weakened.is_some_and(|rule| format!("{rule:?}").contains(&wanted))
    };
    all.into_iter().filter(|case| case.size <= size && named(case)).collect()
}

fn all_cases() -> Vec<Case> {
    cases().into_iter().chain(control_cases()).collect()
}

/// Checks the chosen cases of a group. Returns the results, or `None` if `MUSTER_MODEL` selected the cases, because such a
/// selection is not compared with a table.
fn check(group: Vec<Case>) -> Option<Vec<(Case, Verdict)>> {
    assert!(!chosen(all_cases()).is_empty(), "no case has that name or rule");
    let mut wrong = Vec::new();
    let judged = judged(chosen(group));
    for (case, verdict) in &judged {
        let found = verdict.counterexample.as_ref();
        let ended = found.map_or(Expected::Safe, |found| Expected::Violates(found.violation));
        if ended != case.expected {
            wrong.push(format!(
                "{} {:?}: expected {:?}, found {found:?}",
                case.name, case.weakened, case.expected
            ));
        }
        // A model that makes no progress would be trivially safe.
        if case.expected == Expected::Safe && !verdict.unreached.is_empty() {
            wrong.push(format!("{} {:?} never reaches {:?}", case.name, case.weakened, verdict.unreached));
        }
    }
    assert!(wrong.is_empty(), "{}", wrong.join("\n"));
    std::env::var("MUSTER_MODEL").is_err().then_some(judged)
}

#[test]
fn sound_rules_hold_and_weakened_ones_are_caught() {
    let Some(judged) = check(cases()) else { return };
    let (large, others): (Vec<_>, Vec<_>) =
        judged.into_iter().partition(|(case, _)| case.size == Size::Large);
    settle_table(Section::Models, &others, others.iter().any(|(case, _)| case.size == Size::Middle));
    if !large.is_empty() {
        settle_table(Section::LargeModels, &large, true);
    }
}

#[test]
fn sound_rules_of_the_control_plane_hold_and_weakened_ones_are_caught() {
    let Some(judged) = check(control_cases()) else { return };
    settle_table(Section::ControlModels, &judged, judged.len() == control_cases().len());
}

/// Compares the results with a table of the page: with all of it if they are `complete`, otherwise row by row.
fn settle_table(section: Section, judged: &[(Case, Verdict)], complete: bool) {
    let row = |(case, verdict): &(Case, Verdict)| {
        let (rule, without) =
            case.weakened.map_or(("", String::new()), |rule| (rule.rule(), format!("`{rule:?}`")));
        vec![case.name.to_owned(), rule.to_owned(), without, verdict.states.to_string(), outcome(verdict)]
    };
    let rows: Vec<_> = judged.iter().map(row).collect();
    let settled = if complete {
        proof::settle(section, &proof::table(&["model", "rule", "without", "states", "ends"], &rows))
    } else {
        proof::has_rows(section, &rows)
    };
    settled.unwrap_or_else(|why| panic!("{why}"));
}

#[test]
fn weakened_rules_skipped_by_the_short_form_have_simulation_mutants() {
    let left_out = all_cases().into_iter().filter(|case| case.size == Size::Middle);
    let left_out = left_out.filter(|case| case.expected != Expected::Safe);
    let names: Vec<String> = left_out.filter_map(|case| Some(format!("{:?}", case.weakened?))).collect();
    let simulated = |name: &String| mutants().iter().any(|mutant| mutant.name == name);
    assert!(!names.is_empty() && names.iter().all(simulated), "{names:?}");
}

#[test]
fn every_rule_has_a_case() {
    let all = all_cases();
    let without =
        |rule: &Weakened| all.iter().any(|case| case.weakened == Some(*rule) && case.size < Size::Large);
    let missing: Vec<&Weakened> = Weakened::ALL.iter().filter(|rule| !without(rule)).collect();
    assert!(missing.is_empty(), "no case weakens {missing:?}");
}
