//! Metrics about replicated volumes. A cluster without volumes has no series.

use muster_proto::v1;
use muster_view::state::{CopyRole, CopyState, HasState, VolumeRedundancy, VolumeSetState};

use super::family::Page;
use super::{count, flag, float};

const COPY_STATES: [CopyState; 6] = [
    CopyState::Current,
    CopyState::Copying,
    CopyState::Stale,
    CopyState::Failed,
    CopyState::Creating,
    CopyState::Undetermined,
];

pub(super) fn record(page: &Page, status: &v1::ClusterStatus) {
    // A set without a port is only a pending import.
    for set in status.volume_sets.iter().filter(|set| set.port > 0) {
        record_set(page, set);
        set.volumes.iter().for_each(|volume| record_volume(page, &set.service, volume));
        set.copies.iter().for_each(|copy| record_copy(page, &set.service, copy));
    }
    let free = page.gauge("muster_volume_pool_free_bytes", "Space for new copies in a node's pool.");
    for pool in status.volume_pools.iter().filter(|pool| !pool.stale && pool.error.is_empty()) {
        free.set_for(&[("node", pool.node.as_str())], float(pool.free_bytes));
    }
}

fn record_set(page: &Page, status: &v1::VolumeSetStatus) {
    let labels = [("service", status.service.as_str())];
    let set = |name, help, value: f64| page.gauge(name, help).set_for(&labels, value);
    set(
        "muster_volume_current_copies",
        "Copies that a recent report shows to be current.",
        count(status.copies.iter().filter(|copy| copy.state() == CopyState::Current).count()),
    );
    set(
        "muster_volume_redundant",
        "1 if both copies are known to be current and connected.",
        flag(status.state() == VolumeSetState::Redundant),
    );
    let by_state = page
        .gauge("muster_volume_redundancy", "1 for the redundancy that probes show, 0 for the other states.");
    for state in [VolumeRedundancy::Confirmed, VolumeRedundancy::Missing, VolumeRedundancy::Undetermined] {
        by_state.set_for(&[labels[0], ("state", state.as_str())], flag(status.redundancy == state.as_str()));
    }
    set(
        "muster_volume_suspended",
        "1 if writes to the volumes are suspended.",
        flag(status.copies.iter().any(|copy| copy.suspended)),
    );
    if let Some(verified) = &status.verified {
        set(
            "muster_volume_differing_bytes",
            "The data that differed at the latest comparison of the copies.",
            float(verified.differing_bytes),
        );
    }
}

fn record_volume(page: &Page, service: &str, volume: &v1::VolumeStatus) {
    let labels = [("service", service), ("volume", volume.name.as_str())];
    let set = |name, help, bytes: u64| page.gauge(name, help).set_for(&labels, float(bytes));
    set("muster_volume_size_bytes", "The size of a volume.", volume.size_bytes);
    if let Some(usage) = &volume.usage {
        set("muster_volume_used_bytes", "Used space of a mounted volume.", usage.used_bytes);
        set(
            "muster_volume_free_bytes",
            "Space of a mounted volume that tasks can still use.",
            usage.free_bytes,
        );
    }
}

fn record_copy(page: &Page, service: &str, copy: &v1::VolumeCopyStatus) {
    let labels = [("service", service), ("node", copy.node.as_str())];
    let by_state =
        page.gauge("muster_volume_copy_state", "1 for the state of a copy, 0 for the other states.");
    for state in COPY_STATES {
        by_state.set_for(&[labels[0], labels[1], ("state", state.as_str())], flag(copy.state() == state));
    }
    let set = |name, help, value: f64| page.gauge(name, help).set_for(&labels, value);
    set(
        "muster_volume_copy_is_primary",
        "1 if the copy is known to be the primary.",
        flag(CopyRole::from(&*copy.role) == CopyRole::Primary),
    );
    if let Some(progress) = &copy.progress {
        set(
            "muster_volume_copy_progress_ratio",
            "The finished share of a resynchronisation.",
            f64::from(progress.percent) / 100.0,
        );
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_resynchronisation_is_exported_without_redundancy() {
        let copy = |node: &str, state: &str, progress| v1::VolumeCopyStatus {
            node: node.into(),
            state: state.into(),
            progress,
            ..Default::default()
        };
        let progress = Some(v1::VolumeProgressStatus { percent: 40, seconds_left: 9 });
        let usage = Some(v1::VolumeUsageStatus { used_bytes: 7, free_bytes: 3 });
        let set = v1::VolumeSetStatus {
            service: "git".into(),
            state: "degraded".into(),
            redundancy: "missing".into(),
            port: 7500,
            volumes: vec![v1::VolumeStatus { name: "data".into(), usage, ..Default::default() }],
            copies: vec![copy("n1", "current", None), copy("n2", "copying", progress)],
            ..Default::default()
        };
        let pool = |node: &str, stale| v1::VolumePoolStatus {
            node: node.into(),
            free_bytes: 5,
            stale,
            ..Default::default()
        };
        let volume_pools = vec![pool("n1", false), pool("n3", true)];
        let status = v1::ClusterStatus { volume_sets: vec![set], volume_pools, ..Default::default() };
        let page = Page::default();
        record(&page, &status);
        let text = page.render();
        for line in [
            r#"muster_volume_current_copies{service="git"} 1"#,
            r#"muster_volume_redundant{service="git"} 0"#,
            r#"muster_volume_redundancy{service="git",state="missing"} 1"#,
            r#"muster_volume_used_bytes{service="git",volume="data"} 7"#,
            r#"muster_volume_copy_state{service="git",node="n2",state="copying"} 1"#,
            r#"muster_volume_copy_state{service="git",node="n2",state="current"} 0"#,
            r#"muster_volume_copy_progress_ratio{service="git",node="n2"} 0.4"#,
            r#"muster_volume_pool_free_bytes{node="n1"} 5"#,
        ] {
            assert!(text.lines().any(|it| it == line), "{line}: {text}");
        }
        assert!(!text.contains("n3"), "{text}");
    }
}
