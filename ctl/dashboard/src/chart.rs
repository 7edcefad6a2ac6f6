//! Charts as SVG. Positions are percentages in attributes, because the content security policy forbids inline styles.

use maud::{Markup, html};
use muster_view::recoveries::Recovery;
use muster_view::state::RecoveryState;

use crate::text;

/// The number of intervals on a time axis.
const INTERVALS: u64 = 4;
/// The estimated width of one character of a label, in ten-thousandths of the track.
const CHARACTER_WIDTH: u64 = 95;

/// A linear scale from zero.
#[derive(Clone, Copy, Debug)]
pub struct Scale(u64);

impl Scale {
    /// Returns a time scale that includes `longest_ms` and has round intervals.
    pub fn covering(longest_ms: u64) -> Self {
        const STEPS: [u64; 20] = [
            25, 50, 100, 250, 500, 750, 1000, 1500, 2000, 2500, 5000, 10_000, 15_000, 30_000, 60_000,
            120_000, 300_000, 600_000, 900_000, 1_800_000,
        ];
        let least = longest_ms.div_ceil(INTERVALS);
        let hours = || least.div_ceil(3_600_000).saturating_mul(3_600_000);
        Self(STEPS.into_iter().find(|step| *step >= least).unwrap_or_else(hours).saturating_mul(INTERVALS))
    }

    /// Returns the scale for these recoveries. It includes the targets that are at most twice the longest recovery.
    pub fn of(recoveries: &[&Recovery]) -> Self {
        let longest = recoveries.iter().map(|recovery| elapsed(recovery)).max().unwrap_or(0);
        let targets = recoveries.iter().filter_map(|recovery| recovery.rto_ms);
        let target = targets.filter(|target| *target <= longest.saturating_mul(2)).max().unwrap_or(0);
        Self::covering(longest.saturating_add(longest / 20).max(target))
    }

    /// The position of a value, in ten-thousandths.
    fn position(self, value: u64) -> u64 {
        value.min(self.0).saturating_mul(10_000) / self.0.max(1)
    }

    fn percent(self, value: u64) -> String {
        let position = self.position(value);
        format!("{}.{:02}%", position / 100, position % 100)
    }
}

/// One phase of a recovery.
pub struct Phase {
    pub name: &'static str,
    pub label: &'static str,
    pub from_ms: u64,
    pub length_ms: u64,
    /// Whether the phase has not ended yet.
    pub is_open: bool,
}

/// Returns the phases that have ended, and the current one.
pub fn phases(recovery: &Recovery) -> Vec<Phase> {
    let known = &recovery.phases;
    let mut phases = Vec::new();
    let mut from_ms = 0_u64;
    for (name, label, length) in [
        ("detect", "waiting for lease expiry", known.detect_ms),
        ("place", "waiting for placement", known.place_ms),
        ("start", "starting", known.start_ms),
        ("health", "waiting for health check", known.health_ms),
    ] {
        // Only the loss of a host has a detection phase.
        if length.is_none() && name == "detect" {
            continue;
        }
        let Some(length_ms) = length.or(recovery.total_ms.map(|total| total.saturating_sub(from_ms))) else {
            break;
        };
        let is_open = length.is_none() && recovery.state == RecoveryState::InProgress;
        phases.push(Phase { name, label, from_ms, length_ms, is_open });
        if length.is_none() {
            break;
        }
        from_ms = from_ms.saturating_add(length_ms);
    }
    phases
}

/// The recovery time, the time so far, or the time until the last phase of an abandoned recovery.
pub fn elapsed(recovery: &Recovery) -> u64 {
    recovery.total_ms.unwrap_or_else(|| phases(recovery).iter().map(|phase| phase.length_ms).sum())
}

/// A track with grid lines.
pub fn track(content: &Markup) -> Markup {
    html! {
        svg.track aria-hidden="true" {
            @for line in 0..=INTERVALS {
                @let x = Scale(INTERVALS).percent(line);
                line.grid x1=(x) x2=(x) y1="0" y2="100%" {}
            }
            (content)
        }
    }
}

/// A bar on a track. The label is left out if it does not fit.
pub fn segment(scale: Scale, class: &str, from_ms: u64, length_ms: u64, label: &str) -> Markup {
    let length_ms = length_ms.min(scale.0.saturating_sub(from_ms));
    let needed = u64::try_from(label.len() + 1).unwrap_or(u64::MAX).saturating_mul(CHARACTER_WIDTH);
    // A phase of a few milliseconds stays visible.
    let width = scale.percent(length_ms.max(scale.0 / 250));
    html! {
        svg class={ "seg " (class) } x=(scale.percent(from_ms)) y="16%" width=(width) height="68%" {
            rect width="100%" height="100%" rx="4" {}
            @if !label.is_empty() && scale.position(length_ms) >= needed { text x="8" y="50%" { (label) } }
        }
    }
}

/// The period after a recovery has ended, up to the current time.
pub fn healthy(scale: Scale, recovery: &Recovery, now_ms: u64) -> Markup {
    let since_ms = now_ms.saturating_sub(recovery.began_ms).saturating_sub(elapsed(recovery));
    html! {
        @if recovery.healthy.is_some() { (segment(scale, "healthy", elapsed(recovery), since_ms, "healthy")) }
    }
}

/// The vertical lines for a recovery's target and, while it is in progress, the current time.
pub fn markers(scale: Scale, recovery: &Recovery) -> Markup {
    let line = |class: &str, at_ms: u64| {
        html! { line class=(class) x1=(scale.percent(at_ms)) x2=(scale.percent(at_ms)) y1="0" y2="100%" {} }
    };
    html! {
        @if let Some(target) = recovery.rto_ms.filter(|target| *target <= scale.0) { (line("target", target)) }
        @if recovery.state == RecoveryState::InProgress { (line("now", elapsed(recovery))) }
    }
}

/// The labels below the tracks.
pub fn axis(scale: Scale) -> Markup {
    html! {
        .lane.axis aria-hidden="true" {
            div {}
            svg.track {
                @for line in 0..=INTERVALS {
                    @let at_ms = scale.0 / INTERVALS * line;
                    text x=(scale.percent(at_ms)) y="15" { @if line == 0 { "0" } @else { (text::duration(at_ms)) } }
                }
            }
            div {}
        }
    }
}

/// A recovery as a small bar for a table row.
pub fn bar(scale: Scale, recovery: &Recovery) -> Markup {
    html! {
        svg.bar aria-hidden="true" {
            @for phase in phases(recovery) {
                rect class=(phase.name) x=(scale.percent(phase.from_ms)) y="13"
                    width=(scale.percent(phase.length_ms)) height="10" rx="2" {}
            }
            (markers(scale, recovery))
        }
    }
}

/// A horizontal gauge with a label.
pub fn meter(used: u32, total: u32, label: &str) -> Markup {
    html! {
        span.meter {
            svg aria-hidden="true" {
                rect width="100%" height="4" rx="2" {}
                rect.used width=(Scale(total.into()).percent(used.into())) height="4" rx="2" {}
            }
            (label)
        }
    }
}

/// The used share of a size in bytes.
pub fn size_meter(used: u64, total: u64, label: &str) -> Markup {
    let mib = |bytes: u64| u32::try_from(bytes >> 20).unwrap_or(u32::MAX);
    meter(mib(used), mib(total), label)
}

/// Lease headroom over time, from zero to the lease duration.
pub fn sparkline(samples: &[Option<i64>], ttl_ms: u32, class: &str) -> Markup {
    let mut values: Vec<Option<u64>> =
        samples.iter().map(|sample| Some(u64::try_from((*sample)?).unwrap_or(0))).collect();
    if let [only] = values[..] {
        values.push(only);
    }
    line(&values, ttl_ms.into(), class)
}

/// Values over time, from zero to `top`. Unknown values leave a gap.
pub fn line(values: &[Option<u64>], top: u64, class: &str) -> Markup {
    let height = |value: u64| 270 - Scale(top).position(value) / 40;
    let points: Vec<(usize, u64)> =
        values.iter().enumerate().filter_map(|(x, value)| Some((x, height((*value)?)))).collect();
    let width = values.len().saturating_sub(1).max(1);
    html! {
        svg class={ "spark " (class) } viewBox={ "0 0 " (width) " 280" } preserveAspectRatio="none" aria-hidden="true" {
            @for run in points.chunk_by(|a, b| a.0 + 1 == b.0) {
                @match run {
                    [(first, _), .., (last, _)] => {
                        @let line = run.iter().map(|(x, y)| format!("{x},{y}")).collect::<Vec<_>>().join(" ");
                        polygon points={ (first) ",280 " (line) " " (last) ",280" } {}
                        polyline points=(line) {}
                    },
                    [(x, y)] => { polyline.point points={ (x) "," (y) " " (x) "," (y) } {} },
                    [] => {},
                }
            }
        }
    }
}
