//! No exclusive task runs without its host's lease, whether the host or the majority of the voters was lost. The lease is derived
//! from the acks seen on the wire (`harness::leases`).

use super::{Round, Violation};
use crate::campaign::services::SERVICES;
use crate::leases::{of_run, outlived};
use crate::wait::{Moment, millis};

const NAME: &str = "dead by the deadline";

pub fn judge(round: &Round<'_>) -> Vec<Violation> {
    let mut found = Vec::new();
    for service in SERVICES.iter().filter(|service| service.is_exclusive()) {
        let runs = round.runs.get(service.name).into_iter().flatten();
        for run in runs.filter(|run| !round.cost.kills_late.contains(&run.node)) {
            let leases = round.leases.get(&run.node).map_or(&[][..], Vec::as_slice);
            let wrong = match of_run(leases, run) {
                Some(lease) => outlived(lease, run),
                None => Some("ran without a lease that anybody saw".to_owned()),
            };
            let late = millis(round.metronome.late(round.begun, Moment(run.last_ns)));
            found.extend(wrong.map(|wrong| {
                let text = format!(
                    "{} on {} {wrong}; the machine was late by {late:.0} ms since",
                    service.name, run.node
                );
                Violation::wrong(NAME, text)
            }));
        }
    }
    found
}
