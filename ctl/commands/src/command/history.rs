//! `service history`: shows the events of services and the changes to their specs.

use std::collections::BTreeMap;

use muster_core::spec::file::ServiceEntry;
use muster_proto::v1 as pb;
use muster_view::change::{Change, changes};
use muster_view::event::Event;

use super::service::specs::to_spec;
use super::{Run, each_once, events, find_service};
use crate::exit::Exit;
use crate::failure::Failure;

/// The events that declare something, and that change a count alone.
const APPLIED: &str = "ServiceApplied";
const SCALED: &str = "ServiceScaled";

/// Prints what happened to services.
///
/// # Errors
/// As of any call.
pub async fn history(run: &mut Run, services: &[String], limit: u32) -> Result<Exit, Failure> {
    let services = each_once(services);
    let mut all: Vec<(u64, u32, Event)> = Vec::new();
    for service in &services {
        let found = events_of(run, service, limit).await?;
        let mut changes = declared(run, service, &found).await;
        all.extend(found.into_iter().map(|event| {
            let is_declaration = event.kind == APPLIED;
            let changes = changes.remove(&event.revision).filter(|_| is_declaration).unwrap_or_default();
            (event.revision, event.seq, Event::from(event).with_changes(changes))
        }));
    }
    if all.is_empty() {
        let status = run.status().await?;
        services.iter().try_for_each(|service| find_service(&status, service).map(drop))?;
        run.out.note(&format!("no events are recorded for {}", super::listed(&services)));
    }
    all.sort_by_key(|(revision, seq, _)| (*revision, *seq));
    all.iter().try_for_each(|(_, _, event)| run.out.show_item(event))?;
    Ok(Exit::Done)
}

async fn events_of(run: &mut Run, service: &str, limit: u32) -> Result<Vec<pb::Event>, Failure> {
    let service = Some(service.to_owned());
    let request = pb::WatchRequest { since_ms: Some(0), service, limit, ..Default::default() };
    let mut stream = run.client.watch(request).await?;
    let mut all = Vec::new();
    while let Some(event) = events::next(run, &mut stream, false).await? {
        all.push(event);
    }
    Ok(all)
}

/// What each declaration that is kept changed, by the revision that made it. Of a service that is gone nothing is.
async fn declared(run: &mut Run, service: &str, events: &[pb::Event]) -> BTreeMap<u64, Vec<Change>> {
    let names = vec![service.to_owned()];
    let request = pb::ListServicesRequest { names, stale: run.stale, with_kept: true, ..Default::default() };
    let Ok(reply) = run.client.list_services(request).await else { return BTreeMap::new() };
    let Some(view) = reply.services.into_iter().next() else { return BTreeMap::new() };
    let present = pb::KeptDeclaration { made: view.made, spec: view.spec };
    let mut kept: Vec<(u64, ServiceEntry)> = Vec::new();
    for declaration in view.kept.into_iter().chain([present]) {
        let spec = declaration.spec.and_then(|spec| to_spec(spec).ok());
        kept.extend(spec.map(|spec| (declaration.made, ServiceEntry::from(&spec))));
    }
    kept.sort_by_key(|(made, _)| *made);
    let was_scaled = |from: u64, to: u64| {
        events.iter().any(|event| event.kind == SCALED && (from..to).contains(&event.revision))
    };
    let mut all = BTreeMap::new();
    for (at, pair) in kept.windows(2).enumerate() {
        let [(_, before), (made, after)] = pair else { continue };
        let end = kept.get(at + 2).map_or(u64::MAX, |(next, _)| *next);
        let mut found = changes(before, after);
        // The count is kept as it was in the end: what a scale did is told by its own event.
        found.retain(|change| change.key != "count" || !was_scaled(*made, end));
        if *made > 0 {
            all.insert(*made, found);
        }
    }
    all
}
