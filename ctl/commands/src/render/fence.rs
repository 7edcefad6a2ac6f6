//! Fence devices and fences as text.

use muster_view::fence::{Fence, FenceDevice, FenceHistory, FenceList, HeldInstance};

use crate::output::table::Cell;
use crate::output::{Paint, Screen, Table, View};
use crate::time_format;

impl View for FenceList {
    fn table(&self, screen: &Screen) -> String {
        let mut sections = vec![devices(&self.devices, screen)];
        if !self.held.is_empty() {
            sections.push(held(&self.held, screen));
        }
        if !self.in_progress.is_empty() {
            sections.push(fences(&self.in_progress, screen));
        }
        sections.join("\n")
    }

    fn names(&self) -> Vec<String> {
        self.devices.iter().map(|device| device.name.clone()).collect()
    }
}

impl View for FenceHistory {
    fn table(&self, screen: &Screen) -> String {
        if self.fences.is_empty() { "no fences\n".to_owned() } else { fences(&self.fences, screen) }
    }

    fn names(&self) -> Vec<String> {
        self.fences.iter().map(|fence| fence.attempt.to_string()).collect()
    }
}

fn devices(devices: &[FenceDevice], screen: &Screen) -> String {
    if devices.is_empty() {
        return "no fence devices; add one with: musterctl fence add\n".to_owned();
    }
    let table = Table::new().fixed("DEVICE").fixed("KIND").fixed("NODE").shrinks("PLUG").fixed("STATE");
    let mut table = table.shrinks("AGENT").wide("TIMEOUT").wide("PARAMETERS");
    for device in devices {
        let plain = device.parameters.iter().map(|(name, value)| format!("{name}={value}"));
        let secrets = device.secrets.iter().map(|(name, secret)| format!("{name}=(secret {secret})"));
        let parameters = plain.chain(secrets).collect::<Vec<_>>().join(" ");
        for plug in &device.nodes {
            table.row([
                device.name.as_str().into(),
                device.kind.into(),
                plug.node.as_str().into(),
                plug.plug.as_deref().unwrap_or("-").into(),
                Cell::state(&plug.state),
                device.agent.as_str().into(),
                time_format::limit(device.action_timeout_ms).into(),
                parameters.as_str().into(),
            ]);
        }
    }
    table.draw(screen)
}

fn held(held: &[HeldInstance], screen: &Screen) -> String {
    let mut table = Table::new().fixed("HELD INSTANCE").fixed("FENCE").fixed("SINCE").wraps("REASON");
    for hold in held {
        table.row([
            hold.instance.as_str().into(),
            hold.fence.as_str().into(),
            time_format::relative(hold.since_ms, screen.now_ms).into(),
            hold.reason.as_str().into(),
        ]);
    }
    table.draw(screen)
}

fn fences(fences: &[Fence], screen: &Screen) -> String {
    let table = Table::new().wide("ATTEMPT").fixed("STARTED").fixed("NODE").fixed("PURPOSE").fixed("DEVICE");
    let mut table = table.fixed("RESULT").wide("DURATION").wraps("DETAILS");
    for fence in fences {
        let end_ms = if fence.result.is_some() { fence.finished_ms } else { screen.now_ms };
        let closed = fence.closed_session.then(|| "closed the session".to_owned());
        let released = (fence.released > 0).then(|| format!("released {}", fence.released));
        let details: Vec<String> = fence.message.clone().into_iter().chain(closed).chain(released).collect();
        table.row([
            fence.attempt.to_string().into(),
            time_format::relative(fence.started_ms, screen.now_ms).into(),
            fence.node.as_str().into(),
            fence.purpose.as_str().into(),
            fence.device.as_deref().unwrap_or("-").into(),
            fence.result.as_ref().map_or_else(|| Cell::painted("running", Paint::Warn), Cell::state),
            time_format::limit(end_ms.saturating_sub(fence.started_ms)).into(),
            details.join("; ").into(),
        ]);
    }
    table.draw(screen)
}
