//! Reports the state of one copy to the cluster.

use std::net::SocketAddr;
use std::time::Duration;

use muster_base::clock;
use muster_core::id::ServiceName;
use muster_core::volume::HostCommand;
use muster_core::volume::report::{CopyReport, Link, Usage, VolumeReport};
use muster_runners::volume::protocol::Resource;
use tokio::sync::watch;

use super::copy::{Outcome, Views, view_after};
use super::view::{Found, View};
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
        let Some(set) = view.state.volumes.sets.get(service) else { continue };
        let Some(copy) = set.copy_on(host.settings.node) else { continue };
        let outcome = outcome.borrow().clone();
        let Some(mut report) = report(host, &view, service, copy.report.as_ref(), outcome) else { continue };

        if report.seen.link != Link::Connected
            && let Some(peer) = reachable_peer(host, &view, service)
        {
            let since = *unconnected_since.get_or_insert(view.time);
            if view.time > since + CONNECTION_TIME && report.error.is_none() {
                report.error = Some(format!(
                    "cannot connect to {peer}; allow this TCP port in both directions, and see 'dmesg' on both hosts"
                ));
            }
        } else {
            unconnected_since = None;
        }

        if is_due(&report, copy.report.as_ref(), view.time >= details_due) {
            let command = Host::command(copy.id, service, HostCommand::Report(Box::new(report)));
            if host.commit(command).await.is_err() {
                tokio::time::sleep(RETRY_PAUSE).await;
            }

            // The next report is compared with a state from after this commit.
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
    let peer_report = view.state.fresh_report(set.peer_of(host.settings.node)?)?;

    // V5: a copy that may lack writes does not connect to an empty one.
    let has_empty_copy = set.copies.iter().any(|copy| set.is_empty_replacement(copy));
    let mut reports = set.copies.iter().filter_map(|copy| copy.report.as_ref());
    if has_empty_copy && reports.any(|report| report.seen.link == Link::StandAlone) {
        return None;
    }

    let peer = resource.directive.peer?;
    if peer.is_leaving || peer_report.seen.link == Link::Unconfigured {
        return None;
    }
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

    // Until this agent has inspected the pool, the recorded volumes stand.
    let mut volumes = match (allocation, recorded) {
        (Some(allocation), _) => allocation.volumes.clone(),
        (None, Some(recorded)) => recorded.volumes.clone(),
        (None, None) => Vec::new(),
    };
    for volume in &mut volumes {
        complete_volume(volume, resource, attached);
    }

    let pool_error = match allocation {
        Some(allocation) => &allocation.error,
        None => &provisioned.pool.error,
    };
    let mark = match outcome.mark {
        Some((number, mark)) if number == resource.name.number => mark,
        Some(_) | None => 0,
    };

    let differs =
        |found: &Found| found.seen.is_in_sync() && view.kernel.out_of_sync_bytes(&found.record.minors) > 0;

    Some(CopyReport {
        has_differences: attached.is_some_and(differs),
        has_mounted_snapshot: view.mounted.has_one_of(&resource.name),
        session: view.state.session_of(host.settings.node)?.id,
        epoch: view.state.volumes.sets.get(service)?.epoch,
        seen: attached.map(|found| found.seen).unwrap_or_default(),
        progress: attached.and_then(|found| view.kernel.progress(&found.record.minors)),
        verified: outcome.verified,
        error: pool_error.as_deref().map(message).or(outcome.error),
        mark,
        volumes,
    })
}

/// Adds the size and the usage of the volume's device, and makes the results of its snapshots fit for the state.
fn complete_volume(volume: &mut VolumeReport, resource: &Resource, attached: Option<&Found>) {
    let wanted = resource.volumes.iter().find(|wanted| wanted.name == volume.name);
    let device = wanted.and_then(|wanted| attached?.devices.get(&wanted.minor).copied());
    (volume.device_bytes, volume.usage) = device.unwrap_or_default();

    for snapshot in volume.snapshot.iter_mut().chain(&mut volume.kept) {
        let (Ok(text) | Err(text)) = &mut snapshot.result;
        *text = message(text);
    }
}

/// Whether a report differs enough from the recorded one.
fn is_due(report: &CopyReport, recorded: Option<&CopyReport>, are_details_due: bool) -> bool {
    let Some(recorded) = recorded else { return true };

    without_details(report) != without_details(recorded)
        || (are_details_due && have_different_details(report, recorded))
}

/// The report without its progress and usage.
fn without_details(report: &CopyReport) -> CopyReport {
    let mut report = report.clone();
    report.progress = None;
    for volume in &mut report.volumes {
        volume.usage = None;
    }
    report
}

/// Compares progress and usage by whole percents. A volume without any free space differs from one that is almost full.
fn have_different_details(report: &CopyReport, recorded: &CopyReport) -> bool {
    let progress =
        |report: &CopyReport| report.progress.map(|progress| (progress.is_verification, progress.percent));
    let usage =
        |volume: &VolumeReport| volume.usage.map(|usage: Usage| (usage.percent(), usage.free_bytes == 0));

    progress(report) != progress(recorded)
        || report.volumes.iter().map(usage).ne(recorded.volumes.iter().map(usage))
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
                content_bytes: None,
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
