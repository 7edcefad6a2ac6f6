//! Reports the state of one copy to the cluster.

use std::net::SocketAddr;
use std::time::Duration;

use muster_base::clock;
use muster_core::id::ServiceName;
use muster_core::state::features;
use muster_core::volume::HostCommand;
use muster_core::volume::report::{CopyReport, Link, Usage, VolumeReport};
use tokio::sync::watch;

use super::copy::{Outcome, Views, view_after};
use super::view::View;
use super::{Host, RETRY_PAUSE, message};

/// Progress and usage alone are reported at most this often. Each report is an entry in the log.
const DETAIL_INTERVAL: Duration = Duration::from_secs(2);
/// Two running hosts connect well within this time.
const CONNECTION_TIME: Duration = Duration::from_secs(30);

pub(super) async fn keep(
    host: &Host,
    service: &ServiceName,
    mut views: Views,
    outcome: watch::Receiver<Outcome>,
) {
    let mut after = clock::monotonic();
    let mut unconnected_since = None;
    let mut details_due = after;
    while let Some(view) = view_after(&mut views, after).await {
        after = view.time;
        let Some(copy) = view.state.volumes.sets.get(service).and_then(|set| set.copy_on(host.settings.node))
        else {
            continue;
        };
        let outcome = outcome.borrow().clone();
        let Some(mut report) = report(host, &view, service, copy.report.as_ref(), outcome) else { continue };
        let peer = reachable_peer(host, &view, service).filter(|_| report.seen.link != Link::Connected);
        unconnected_since = peer.map(|_| unconnected_since.unwrap_or(view.time));
        if let Some(peer) =
            peer.filter(|_| unconnected_since.is_some_and(|since| view.time > since + CONNECTION_TIME))
        {
            report.error.get_or_insert_with(|| {
                format!("cannot connect to {peer}; allow this TCP port in both directions, and see 'dmesg' on both hosts")
            });
        }
        if is_due(&report, copy.report.as_ref(), view.time >= details_due) {
            let command = Host::command(copy.id, service, HostCommand::Report(Box::new(report)));
            if host.commit(command).await.is_err() {
                tokio::time::sleep(RETRY_PAUSE).await;
            }
            after = clock::monotonic();
            details_due = after + DETAIL_INTERVAL;
            host.observe_now.notify_one();
        }
    }
}

/// The address of the other copy, if its host is running and has attached it.
fn reachable_peer(host: &Host, view: &View, service: &ServiceName) -> Option<SocketAddr> {
    let resource = view.wanted.get(service)?;
    let set = view.state.volumes.sets.get(service)?;
    let report = view.state.fresh_report(set.peer_of(host.settings.node)?)?;
    let mut links = set.copies.iter().filter_map(|copy| Some(copy.report.as_ref()?.seen.link));
    // V5: a copy that may lack writes does not connect to an empty one.
    if set.copies.iter().any(|copy| set.is_empty_replacement(copy))
        && links.any(|link| link == Link::StandAlone)
    {
        return None;
    }
    let peer =
        resource.directive.peer.filter(|peer| !peer.is_leaving && report.seen.link != Link::Unconfigured)?;
    Some(SocketAddr::new(peer.endpoint.address, resource.port))
}

fn report(
    host: &Host,
    view: &View,
    service: &ServiceName,
    recorded: Option<&CopyReport>,
    outcome: Outcome,
) -> Option<CopyReport> {
    let resource = view.wanted.get(service)?;
    let attached = view.attached(service);
    let provisioned = host.provisioned.borrow().clone();
    let allocation = provisioned.copies.iter().find(|copy| copy.name == resource.name);
    let known = allocation.map(|it| &it.volumes).or(recorded.map(|report| &report.volumes));
    let mut volumes: Vec<VolumeReport> = known.cloned().unwrap_or_default();
    for volume in &mut volumes {
        let minor = resource.volumes.iter().find(|it| it.name == volume.name).map(|it| it.minor);
        let device = attached.zip(minor).and_then(|(found, minor)| found.devices.get(&minor).copied());
        (volume.device_bytes, volume.usage) = device.unwrap_or_default();
        for snapshot in volume.snapshot.iter_mut().chain(&mut volume.kept) {
            let (Ok(text) | Err(text)) = &mut snapshot.result;
            *text = message(text);
        }
    }
    let pool_error = allocation.map_or(&provisioned.pool.error, |allocation| &allocation.error);
    let has_checks = view.state.has_features(features::LEVEL_15_VOLUME_CHECKS);
    Some(CopyReport {
        has_differences: has_checks
            && attached.is_some_and(|found| {
                found.seen.is_in_sync() && view.kernel.out_of_sync_bytes(&found.record.minors) > 0
            }),
        has_mounted_snapshot: has_checks && view.mounted.has_one_of(&resource.name),
        session: view.state.session_of(host.settings.node)?.id,
        epoch: view.state.volumes.sets.get(service)?.epoch,
        seen: attached.map(|found| found.seen).unwrap_or_default(),
        progress: attached.and_then(|found| view.kernel.progress(&found.record.minors)),
        verified: outcome.verified,
        error: pool_error.as_deref().map(message).or(outcome.error),
        mark: outcome.mark.filter(|(number, _)| *number == resource.name.number).map_or(0, |(_, mark)| mark),
        volumes,
    })
}

/// Whether a report differs enough from the recorded one.
fn is_due(report: &CopyReport, recorded: Option<&CopyReport>, are_details_due: bool) -> bool {
    let coarse = |report: &CopyReport| {
        let mut report = report.clone();
        let progress = report.progress.take().map(|progress| (progress.is_verification, progress.percent));
        let usage = report.volumes.iter_mut().map(|volume| volume.usage.take());
        let percents: Vec<_> =
            usage.map(|usage| usage.map(|it: Usage| (it.percent(), it.free_bytes == 0))).collect();
        (report, are_details_due.then_some((progress, percents)))
    };
    recorded.map(coarse) != Some(coarse(report))
}

#[cfg(test)]
mod tests {
    use muster_core::id::VolumeName;

    use super::*;

    #[test]
    fn usage_is_reported_by_the_percent_and_a_new_epoch_at_once() {
        let report = |epoch, used_bytes| {
            let usage = Some(Usage { used_bytes, free_bytes: 10_000 - used_bytes });
            let name = VolumeName::new("data").unwrap();
            let volumes = vec![VolumeReport {
                name,
                allocated_bytes: 0,
                device_bytes: 0,
                usage,
                snapshot: None,
                kept: None,
            }];
            CopyReport { epoch, volumes, ..CopyReport::default() }
        };
        let recorded = report(1, 110);
        assert!(!is_due(&report(1, 190), Some(&recorded), true));
        assert!(
            !is_due(&report(1, 900), Some(&recorded), false)
                && is_due(&report(1, 900), Some(&recorded), true)
        );
        assert!(is_due(&report(2, 110), Some(&recorded), false) && is_due(&recorded, None, false));
    }
}
