//! Every invariant must detect its violation.

use std::collections::{BTreeMap, BTreeSet};
use std::path::PathBuf;
use std::time::Duration;

use muster_dev::demo_service::Run;
use muster_proto::v1;

use super::*;
use crate::Metronome;
use crate::campaign::fault::Cost;
use crate::leases::Lease;
use crate::wait::Moment;

/// A time far in the past, for which the metronome has recorded no stalls.
const START: u64 = 1_000_000_000;
const MS: u64 = 1_000_000;

fn run(node: &str, generation: u64, from_ms: u64, to_ms: u64) -> Run {
    let path = PathBuf::from(format!("{node}-{generation}-{from_ms}"));
    Run {
        node: node.to_owned(),
        generation,
        first_ns: START + from_ms * MS,
        last_ns: START + to_ms * MS,
        path,
    }
}

fn at(ms: u64) -> Moment {
    Moment(START + ms * MS)
}

/// A fault from 1000 ms, healed from 5000 to 5010 ms, everything seen running at 6000 ms.
fn judged(cost: &Cost, service: &'static str, runs: Vec<Run>) -> Vec<&'static str> {
    let round = Round {
        cost,
        begun: at(1000),
        healing: at(5000),
        healed: at(5010),
        placed: at(6000),
        end: at(6000),
        runs: BTreeMap::from([(service, runs)]),
        leases: leases(),
        metronome: &Metronome::start(),
    };
    judge(&round).into_iter().map(|violation| violation.invariant).collect()
}

/// n1 got its last ack at 1000 ms. The other hosts get acks throughout.
fn leases() -> BTreeMap<String, Vec<Lease>> {
    let of = |host: &str, end_ms| {
        let lease =
            Lease { session: end_ms, begun: at(0), end: at(end_ms), fenced: None, lapses: Vec::new() };
        (host.to_owned(), vec![lease])
    };
    BTreeMap::from([of("n1", 2000), of("n2", 7000), of("n3", 7000)])
}

fn host_lost() -> Cost {
    Cost { since: Some(at(1000)), fails_over: true, ..Cost::services_of("n1") }
}

#[test]
fn a_failover_in_time_is_no_violation() {
    let runs = vec![run("n1", 5, 0, 1950), run("n2", 6, 2050, 6100)];
    assert_eq!(judged(&host_lost(), "db-1", runs), Vec::<&str>::new());
}

#[test]
fn overlapping_runs_are_detected() {
    let runs = vec![run("n1", 5, 0, 1950), run("n2", 6, 1949, 6100)];
    assert_eq!(judged(&host_lost(), "db-1", runs), ["never two"]);
}

#[test]
fn run_that_outlives_its_lease_is_detected() {
    let runs = vec![run("n1", 5, 0, 2001), run("n2", 6, 2050, 6100)];
    assert_eq!(judged(&host_lost(), "db-1", runs.clone()), ["dead by the deadline"]);
    let quorum_lost = Cost { quorum_lost: true, ..Cost::nothing() };
    assert_eq!(judged(&quorum_lost, "db-1", runs.clone()), ["dead by the deadline"]);
    let starved = Cost { kills_late: BTreeSet::from(["n1".to_owned()]), ..Cost::services_of("n1") };
    assert_eq!(judged(&starved, "db-1", runs), Vec::<&str>::new());
}

#[test]
fn non_increasing_fencing_token_is_detected() {
    let runs = vec![run("n1", 5, 0, 1900), run("n2", 5, 2050, 6100)];
    assert_eq!(judged(&host_lost(), "db-1", runs), ["generations only grow"]);
    let runs = vec![run("n1", 5, 0, 1900), run("n2", 4, 2050, 6100)];
    assert_eq!(judged(&host_lost(), "db-1", runs), ["generations only grow"]);
}

#[test]
fn late_failover_is_detected() {
    let runs = vec![run("n1", 5, 0, 1950), run("n2", 6, 2300, 6100)];
    assert_eq!(judged(&host_lost(), "db-1", runs), ["failover time"]);
}

#[test]
fn planned_move_as_slow_as_a_failover_is_detected() {
    let moved = Cost::moved_from("n1");
    let quick = vec![run("n1", 5, 0, 1500), run("n2", 6, 1520, 6100)];
    assert_eq!(judged(&moved, "db-1", quick), Vec::<&str>::new());
    let slow = vec![run("n1", 5, 0, 1100), run("n2", 6, 2080, 6100)];
    assert_eq!(judged(&moved, "db-1", slow), ["failover time"]);
}

#[test]
fn stop_without_a_matching_fault_is_detected() {
    let runs = vec![run("n2", 5, 0, 1500), run("n3", 6, 1600, 6100)];
    assert_eq!(judged(&host_lost(), "db-1", runs.clone()), ["nothing for nothing"]);
    assert_eq!(judged(&Cost::nothing(), "db-1", runs.clone()), ["nothing for nothing"]);
    let quorum_lost = Cost { quorum_lost: true, ..Cost::nothing() };
    assert_eq!(judged(&quorum_lost, "db-1", runs.clone()), Vec::<&str>::new());
    assert_eq!(judged(&quorum_lost, "each", runs), ["nothing for nothing"]);
}

#[test]
fn only_a_surplus_replica_may_stop() {
    let spare = vec![run("n1", 5, 0, 6100), run("n2", 6, 0, 6100), run("n3", 7, 2000, 3000)];
    assert_eq!(judged(&host_lost(), "web", spare.clone()), Vec::<&str>::new());
    assert_eq!(judged(&Cost::nothing(), "web", spare), ["nothing for nothing"]);
    let needed = vec![run("n1", 5, 0, 1500), run("n2", 6, 0, 6100), run("n3", 7, 0, 3000)];
    assert_eq!(judged(&host_lost(), "web", needed), ["nothing for nothing"]);
}

#[test]
fn slow_recovery_is_detected() {
    let cost = Cost::nothing();
    let metronome = Metronome::start();
    let mut round = Round {
        cost: &cost,
        begun: at(1000),
        healing: at(5000),
        healed: at(5000),
        placed: at(10_001),
        end: at(10_001),
        runs: BTreeMap::new(),
        leases: BTreeMap::new(),
        metronome: &metronome,
    };
    assert_eq!(judge(&round).len(), 1);
    let patient = Cost::nothing().with_recovery(Duration::from_millis(2));
    round.cost = &patient;
    assert_eq!(judge(&round).len(), 0);
}

#[test]
fn diverged_replicas_are_detected() {
    let instance = |node: &str| v1::InstanceStatus {
        id: "db-1/0".to_owned(),
        node: node.to_owned(),
        generation: 5,
        ..v1::InstanceStatus::default()
    };
    let status = |instances: Vec<v1::InstanceStatus>| {
        let name = "db-1".to_owned();
        let service =
            v1::ServiceStatus { name, mode: "exclusive".to_owned(), instances, ..Default::default() };
        v1::ClusterStatus { services: vec![service], ..Default::default() }
    };
    let one = status(vec![instance("n1")]);
    assert!(replicas_agree::differences(&[one.clone(), one.clone()]).is_empty());
    assert_eq!(replicas_agree::differences(&[one, status(vec![instance("n2")])]).len(), 1);
    let two = status(vec![instance("n1"), instance("n2")]);
    assert_eq!(replicas_agree::differences(&[two.clone(), two]).len(), 2);
}
