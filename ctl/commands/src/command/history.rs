//! `service history`: shows the events of services and the changes to their specs.

use std::collections::BTreeMap;

use muster_core::spec::file::ServiceEntry;
use muster_proto::v1 as pb;
use muster_view::change::{Change, changes};
use muster_view::event::Event;
use muster_view::site::Authorship;

use super::service::specs::to_spec;
use super::{Run, each_once, events, find_service};
use crate::client::Client;
use crate::exit::Exit;
use crate::failure::Failure;

/// The kinds of events for an applied spec, and for a change of the count alone.
const APPLIED: &str = "ServiceApplied";
const SCALED: &str = "ServiceScaled";

/// Prints the history of services.
///
/// # Errors
/// As for any call.
pub async fn history(run: &mut Run, services: &[String], limit: u32) -> Result<Exit, Failure> {
    let services = each_once(services);
    let mut all: Vec<(u64, u32, Event)> = Vec::new();
    for service in &services {
        let found = events_of(run, service, limit).await?;
        let mut changes = declared(run, service, &found).await;
        for event in found {
            let of_revision = changes.remove(&event.revision).unwrap_or_default();
            let shown = if event.kind == APPLIED { of_revision } else { Vec::new() };
            all.push((event.revision, event.seq, Event::from(event).with_changes(shown)));
        }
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

/// A version of a service's spec.
pub struct KeptVersion {
    /// The revision that created it.
    pub made: u64,
    /// When and by whom.
    pub applied: Authorship,
    /// The spec.
    pub spec: ServiceEntry,
}

/// The versions of a service's spec that the cluster keeps, oldest first.
///
/// # Errors
/// As for any call.
pub async fn versions(client: &mut Client, service: &str, stale: bool) -> Result<Vec<KeptVersion>, Failure> {
    let names = vec![service.to_owned()];
    let request = pb::ListServicesRequest { names, stale, with_kept: true, ..Default::default() };
    let Some(view) = client.list_services(request).await?.services.pop() else { return Ok(Vec::new()) };
    let current = pb::KeptDeclaration { made: view.made, spec: view.spec, applied: view.applied };
    let readable = view.kept.into_iter().chain([current]).filter_map(|version| {
        let spec = ServiceEntry::from(&to_spec(version.spec?).ok()?);
        Some(KeptVersion { made: version.made, applied: version.applied.into(), spec })
    });
    Ok(readable.collect())
}

/// The changes of each kept version, by the revision that created it. A removed service has none.
async fn declared(run: &mut Run, service: &str, events: &[pb::Event]) -> BTreeMap<u64, Vec<Change>> {
    let mut kept = versions(&mut run.client, service, run.stale).await.unwrap_or_default();
    kept.sort_by_key(|version| version.made);
    let was_scaled = |from: u64, to: u64| {
        events.iter().any(|event| event.kind == SCALED && (from..to).contains(&event.revision))
    };
    let mut all = BTreeMap::new();
    for (at, pair) in kept.windows(2).enumerate() {
        let [before, after] = pair else { continue };
        let end = kept.get(at + 2).map_or(u64::MAX, |next| next.made);
        let mut found = changes(&before.spec, &after.spec);
        // A kept version has its final count; a scaling operation is shown by its own event.
        found.retain(|change| change.key != "count" || !was_scaled(after.made, end));
        if after.made > 0 {
            all.insert(after.made, found);
        }
    }
    all
}
