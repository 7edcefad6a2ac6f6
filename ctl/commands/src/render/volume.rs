//! Replicated volumes as text.

use muster_view::size;
use muster_view::state::CopyState;
use muster_view::volume::{Volume, VolumeCopy, VolumeList, VolumePool, VolumeProgress, VolumeSet};

use crate::output::table::Cell;
use crate::output::{Paint, Painted, Screen, Table, View};
use crate::time_format;

/// `42%, 3 min left`.
pub fn progress_text(progress: VolumeProgress) -> String {
    match progress.seconds_left {
        0 => format!("{}%", progress.percent),
        left => format!("{}%, {} left", progress.percent, time_format::span(left.saturating_mul(1000))),
    }
}

/// A past time, both absolute and relative.
pub fn since(time_ms: u64, now_ms: u64) -> String {
    format!("{} ({})", time_format::iso(time_ms), time_format::relative(time_ms, now_ms))
}

fn since_iso(time: &str, screen: &Screen) -> String {
    time_format::parse_iso(time).map_or_else(|| time.to_owned(), |time_ms| since(time_ms, screen.now_ms))
}

fn size_text(volume: &Volume) -> String {
    match volume.size_bytes {
        0 => String::new(),
        bytes if bytes < volume.wanted_bytes => {
            format!("{}, growing to {}", size::with_tenths(bytes), size::with_tenths(volume.wanted_bytes))
        }
        bytes => size::with_tenths(bytes),
    }
}

fn used_text(volume: &Volume) -> String {
    volume
        .usage
        .map(|usage| format!("{} ({}%)", size::with_tenths(usage.used_bytes), usage.percent))
        .unwrap_or_default()
}

/// The copies in one line, with the state of those that are not current.
fn copies_text(set: &VolumeSet) -> String {
    let describe = |copy: &VolumeCopy| match (&copy.state, copy.progress) {
        (CopyState::Current, _) => format!("{} {}", copy.node, copy.role),
        (state, Some(progress)) => format!("{} {state} ({})", copy.node, progress_text(progress)),
        (state, None) => format!("{} {state}", copy.node),
    };
    set.copies.iter().map(describe).collect::<Vec<_>>().join(", ")
}

fn full_names(set: &VolumeSet) -> impl Iterator<Item = String> {
    set.volumes.iter().map(|volume| format!("{}/{}", set.service, volume.name))
}

/// Adds the rows of its volumes to the properties of a service.
pub(super) fn add_summary(head: &mut Table, set: &VolumeSet) {
    for volume in &set.volumes {
        let used = volume.usage.map(|usage| format!("{}% used", usage.percent)).unwrap_or_default();
        let mut parts = vec![volume.name.clone(), size_text(volume), used];
        parts.retain(|part| !part.is_empty());
        head.row(["volume".into(), parts.join(", ").into()]);
    }
    let separator = if set.copies.is_empty() { "" } else { ": " };
    let state = set.confirmed_state();
    let text = format!("{state}{separator}{}", copies_text(set));
    head.row(["copies".into(), Cell::painted(text, state.paint())]);
}

fn pools_table(pools: &[VolumePool], screen: &Screen) -> String {
    let mut table = Table::new().fixed("NODE").shrinks("POOL").right("FREE").fixed("ADDRESS").wraps("NOTE");
    for pool in pools {
        let unknown =
            (!pool.unknown.is_empty()).then(|| format!("unknown copies: {}", pool.unknown.join(", ")));
        let stale = pool.stale.then(|| "the node is not responding".to_owned());
        let notes: Vec<String> = [stale, pool.error.clone(), unknown].into_iter().flatten().collect();
        table.row([
            pool.node.as_str().into(),
            pool.location.as_str().into(),
            size::with_tenths(pool.free_bytes).into(),
            pool.address.clone().unwrap_or_default().into(),
            notes.join("; ").into(),
        ]);
    }
    table.draw(screen)
}

impl View for VolumeList {
    fn table(&self, screen: &Screen) -> String {
        if self.volume_sets.is_empty() {
            return "no volumes yet; declare one with [[service.volume]] in a service file\n".to_owned();
        }
        let mut table = Table::new()
            .shrinks("VOLUME")
            .fixed("SIZE")
            .fixed("USED")
            .fixed("STATE")
            .wraps("COPIES")
            .wide("TYPE");
        for set in &self.volume_sets {
            let unused = if set.in_use || set.port.is_none() { "" } else { ", unused" };
            let state = set.confirmed_state();
            for (name, volume) in full_names(set).zip(&set.volumes) {
                table.row([
                    name.into(),
                    size_text(volume).into(),
                    used_text(volume).into(),
                    Cell::painted(format!("{state}{unused}"), state.paint()),
                    copies_text(set).into(),
                    volume.file_system.clone().unwrap_or_default().into(),
                ]);
            }
        }
        let pools = if self.volume_pools.is_empty() {
            String::new()
        } else {
            format!("\n{}", pools_table(&self.volume_pools, screen))
        };
        table.draw(screen) + &pools
    }

    fn names(&self) -> Vec<String> {
        self.volume_sets.iter().flat_map(full_names).collect()
    }
}

fn copy_details(copy: &VolumeCopy, screen: &Screen) -> String {
    let is_stale = matches!(copy.state, CopyState::Stale | CopyState::Failed);
    let stale_since = if is_stale { copy.stale_since.as_ref() } else { None };
    let details = [
        copy.progress.map(progress_text),
        stale_since.map(|time| format!("stale since {}", since_iso(time, screen))),
        copy.suspended.then(|| "writes are blocked".to_owned()),
        copy.forced.then(|| "made current by 'volume promote'".to_owned()),
        copy.error.clone(),
    ];
    details.into_iter().flatten().collect::<Vec<_>>().join("; ")
}

fn properties(set: &VolumeSet, screen: &Screen) -> Table {
    let mut head = Table::new().fixed("").wraps("");
    head.row(["service".into(), Cell::painted(set.service.as_str(), Paint::Bold)]);
    head.row(["state".into(), Cell::state(&set.confirmed_state())]);
    let mut row = |label: &str, text: String| head.row([label.into(), text.into()]);
    if set.confirmed_state() != set.state {
        row("probes", "both copies are current and connected, but a host has no recent outcome".to_owned());
    }
    if let Some(directory) = &set.directory {
        row("directory", directory.clone());
    } else if let Some(port) = set.port {
        row("port", port.to_string());
        if !set.in_use {
            row(
                "unused",
                format!("no service declares them; 'musterctl volume remove {}' deletes them", set.service),
            );
        }
    }
    if let Some(moving) = &set.moving {
        row("moving", format!("from {} to {}", moving.from, moving.to));
    }
    for copy in &set.retired {
        let pool = copy.pool.as_deref().unwrap_or("its pool");
        row(
            "old copy",
            format!("on {}, {} in {pool}; kept until both copies are current", copy.node, copy.files),
        );
    }
    if set.verifying {
        row("verifying", set.verify_progress.map_or_else(|| "requested".to_owned(), progress_text));
    }
    if let Some(verified) = &set.verified {
        let result = match verified.differing_bytes {
            0 => "identical".to_owned(),
            bytes => format!("the copies differ in {}", size::with_tenths(bytes)),
        };
        row("verified", format!("{}: {result}", since_iso(&verified.time, screen)));
    }
    for volume in &set.volumes {
        if let Some(import) = &volume.pending_import {
            row(
                "import",
                format!("{} from {} on {}, at the first start", volume.name, import.source, import.node),
            );
        }
        let kept = volume.kept.iter().map(|snapshot| ("kept", snapshot));
        for (label, snapshot) in volume.snapshot.iter().map(|snapshot| ("snapshot", snapshot)).chain(kept) {
            let result = snapshot.path.as_ref().or(snapshot.error.as_ref());
            let result = result.map(|text| format!(": {text}")).unwrap_or_default();
            let time = since_iso(&snapshot.time, screen);
            row(label, format!("{} at {time}, {} on {}{result}", volume.name, snapshot.state, snapshot.node));
            if snapshot.restoring {
                row("restore", format!("{} from that snapshot, when the service starts", volume.name));
            }
        }
    }
    head
}

impl View for VolumeSet {
    fn table(&self, screen: &Screen) -> String {
        let mut volumes = Table::new().shrinks("VOLUME").fixed("TYPE").fixed("SIZE").fixed("USED");
        for volume in &self.volumes {
            volumes.row([
                volume.name.as_str().into(),
                volume.file_system.clone().unwrap_or_default().into(),
                size_text(volume).into(),
                if volume.formatted { used_text(volume) } else { "not formatted".to_owned() }.into(),
            ]);
        }
        let mut copies =
            Table::new().fixed("NODE").fixed("ROLE").fixed("STATE").fixed("CONNECTED").wraps("DETAILS");
        for copy in &self.copies {
            copies.row([
                copy.node.as_str().into(),
                copy.role.as_str().into(),
                Cell::state(&copy.state),
                if copy.connected { "yes" } else { "no" }.into(),
                copy_details(copy, screen).into(),
            ]);
        }
        let tables = [properties(self, screen), volumes, copies];
        tables.iter().filter(|it| !it.is_empty()).map(|it| it.draw(screen)).collect::<Vec<_>>().join("\n")
    }

    fn names(&self) -> Vec<String> {
        full_names(self).collect()
    }
}
