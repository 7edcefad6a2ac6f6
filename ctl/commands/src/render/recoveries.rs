//! Records of failovers, and drills.

use muster_view::recoveries::{DrillPreview, DrillReport, Recovery, RecoveryList};
use muster_view::state::RecoveryState;

use crate::output::table::Cell;
use crate::output::{Paint, Screen, Table, View};
use crate::time_format;

const NO_DETECTION: &str = "The drill of an instance leaves out the time to detect a lost host, which is\n\
                            about one lease duration. The drill of a node includes it.\n";

/// Formats a measured time, to the millisecond below ten seconds.
fn measured(ms: Option<u64>) -> String {
    match ms {
        None => "-".to_owned(),
        Some(ms @ 0..10_000) => format!("{ms} ms"),
        Some(ms @ 10_000..600_000) => format!("{}.{} s", ms / 1000, ms % 1000 / 100),
        Some(ms) => time_format::span(ms),
    }
}

/// Formats an objective without rounding it.
fn objective(ms: Option<u64>) -> String {
    match ms {
        None => "-".to_owned(),
        Some(ms) if ms % 60_000 == 0 && ms > 0 => format!("{} min", ms / 60_000),
        Some(ms) if ms % 1000 == 0 => format!("{} s", ms / 1000),
        Some(ms) => format!("{ms} ms"),
    }
}

fn result(recovery: &Recovery) -> Cell {
    let (text, paint) = match recovery.state {
        RecoveryState::InProgress if recovery.rto_missed => ("overdue", Paint::Bad),
        RecoveryState::InProgress => ("in progress", Paint::Warn),
        _ if recovery.rto_missed => ("missed", Paint::Bad),
        RecoveryState::Abandoned => ("abandoned", Paint::Dim),
        RecoveryState::Returned => ("returned", Paint::Plain),
        _ if recovery.rto_ms.is_some() => ("met", Paint::Good),
        RecoveryState::Recovered | RecoveryState::Unknown(_) => ("no rto", Paint::Plain),
    };
    Cell::painted(text, paint)
}

fn nodes(recovery: &Recovery) -> String {
    format!("{} -> {}", recovery.from, recovery.to.as_deref().unwrap_or("?"))
}

fn phases(recovery: &Recovery) -> [Option<u64>; 4] {
    let phases = &recovery.phases;
    [phases.detect_ms, phases.place_ms, phases.start_ms, phases.health_ms]
}

fn instances(recoveries: &[Recovery]) -> Vec<String> {
    recoveries.iter().map(|recovery| recovery.instance.clone()).collect()
}

impl View for RecoveryList {
    fn table(&self, screen: &Screen) -> String {
        if self.recoveries.is_empty() {
            return "no matching failovers\n".to_owned();
        }
        let table = Table::new().fixed("BEGAN").shrinks("INSTANCE").fixed("CAUSE").fixed("NODES").spare();
        let table = table.right("DETECT").spare().right("PLACE").spare().right("START").spare();
        let table =
            table.right("HEALTH").spare().right("TOTAL").right("RTO").fixed("RESULT").wide("LAST HEARTBEAT");
        let mut table = table.wide("DETECTED").wide("PLACED").wide("STARTED").wide("HEALTHY");
        let time = |time: &Option<String>| Cell::from(time.as_deref().unwrap_or("-"));
        for recovery in &self.recoveries {
            let [detect, place, start, health] = phases(recovery).map(|ms| Cell::from(measured(ms)));
            table.row([
                time_format::relative(recovery.began_ms, screen.now_ms).into(),
                recovery.instance.as_str().into(),
                recovery.cause.as_str().into(),
                nodes(recovery).into(),
                detect,
                place,
                start,
                health,
                measured(recovery.total_ms).into(),
                objective(recovery.rto_ms).into(),
                result(recovery),
                time(&recovery.last_heartbeat),
                recovery.detected.as_str().into(),
                time(&recovery.placed),
                time(&recovery.started),
                time(&recovery.healthy),
            ]);
        }
        table.draw(screen)
    }

    fn names(&self) -> Vec<String> {
        instances(&self.recoveries)
    }
}

impl View for DrillPreview {
    fn table(&self, screen: &Screen) -> String {
        let mut table =
            Table::new().shrinks("INSTANCE").fixed("FROM").fixed("TO").right("RTO").wraps("EFFECT");
        for target in &self.instances {
            let effect =
                if target.killed { "killed" } else { "keeps running; replaced if the node stays away" };
            table.row([
                target.instance.as_str().into(),
                target.from.as_str().into(),
                target.to.as_str().into(),
                objective(target.rto_ms).into(),
                effect.into(),
            ]);
        }
        let table =
            if table.is_empty() { "no instance would fail over\n".to_owned() } else { table.draw(screen) };
        let node = self.node.as_ref().map(|node| format!("Node {node} would lose its lease.\n"));
        let note = node.as_deref().unwrap_or(NO_DETECTION);
        format!("{table}\n{note}The cluster has the margin for this drill. Nothing was changed.\n")
    }

    fn names(&self) -> Vec<String> {
        self.instances.iter().map(|target| target.instance.clone()).collect()
    }
}

impl View for DrillReport {
    fn table(&self, screen: &Screen) -> String {
        let table = Table::new().shrinks("INSTANCE").fixed("NODES").spare().right("DETECT").right("PLACE");
        let mut table = table.right("START").right("HEALTH").right("TOTAL").right("RTO").fixed("RESULT");
        for recovery in &self.recoveries {
            let [detect, place, start, health] = phases(recovery).map(|ms| Cell::from(measured(ms)));
            let total = measured(recovery.total_ms).into();
            let rto = objective(recovery.rto_ms).into();
            let instance = recovery.instance.as_str().into();
            let nodes = nodes(recovery).into();
            table.row([instance, nodes, detect, place, start, health, total, rto, result(recovery)]);
        }
        let mut text =
            if table.is_empty() { "no instance failed over\n".to_owned() } else { table.draw(screen) };
        text.push('\n');
        if self.recoveries.iter().any(|recovery| recovery.state == RecoveryState::Returned) {
            text.push_str(
                "An instance that stayed on its node was not replaced, so its recovery was not\n\
                 measured. Drill the instance itself to measure it.\n",
            );
        }
        match &self.node {
            Some(node) if self.complete => text.push_str(&format!("Node {node} has a session again.\n")),
            Some(_) => {}
            None => text.push_str(NO_DETECTION),
        }
        let missed = self.recoveries.iter().filter(|recovery| recovery.rto_missed).count();
        if missed > 0 {
            let verdict = format!("Recovery time objectives missed: {missed} of {}.", self.recoveries.len());
            text.push_str(&format!("{}\n", Paint::Bad.on(&verdict, screen)));
        }
        text
    }

    fn names(&self) -> Vec<String> {
        instances(&self.recoveries)
    }
}
