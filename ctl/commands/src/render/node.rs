//! Nodes as text.

use muster_view::node::{Node, NodeDetail, NodeDetails, NodeList, NodeProbe, Suspension};
use muster_view::state::{AgentState, LinkState, NodeRole, NodeState};
use muster_view::status::Problem;

use crate::output::table::Cell;
use crate::output::{Paint, Screen, Table, View};
use crate::time_format;

/// How long tables of nodes show a past suspension.
const RECENT_SUSPENSION_MS: u64 = 10 * 60_000;

/// Formats the node's status flags.
fn flags(node: &Node) -> String {
    let mut flags = Vec::new();
    if let Some(drain) = &node.drain {
        let left = drain.remaining;
        flags.push(if left == 0 { "drained".to_owned() } else { format!("draining {left}") });
    }
    if node.reboot_wait.is_some() {
        flags.push("waits to reboot".to_owned());
    }
    if node.cordoned {
        flags.push("cordoned".to_owned());
    }
    if node.maintenance {
        flags.push("maintenance".to_owned());
    }
    if node.enforcement.as_deref() == Some("user") && node.role != NodeRole::Witness {
        flags.push("user-enforced".to_owned());
    }
    flags.extend(node.vote_pin.iter().map(|pin| format!("pinned {pin}")));
    flags.join(", ")
}

/// The flags, preceded by a current or recent suspension.
fn flags_cell(node: &Node, screen: &Screen) -> Cell {
    let is_recent = |last: &&Suspension| screen.now_ms.saturating_sub(last.ended_ms) < RECENT_SUSPENSION_MS;
    let suspension = match (node.suspended_ms, node.last_suspension.as_ref().filter(is_recent)) {
        (Some(ms), _) => format!("suspended for {}", time_format::limit(ms)),
        (None, Some(last)) => format!("was suspended {}", past_suspension(last, screen)),
        (None, None) => String::new(),
    };
    let parts: Vec<String> = [suspension, flags(node)].into_iter().filter(|part| !part.is_empty()).collect();
    Cell::painted(parts.join(", "), Paint::Warn)
}

fn past_suspension(last: &Suspension, screen: &Screen) -> String {
    let ended = time_format::relative(last.ended_ms, screen.now_ms);
    format!("for {} until {ended}", time_format::limit(last.duration_ms))
}

fn add_suspensions(table: &mut Table, node: &Node, screen: &Screen) {
    if let Some(ms) = node.suspended_ms {
        table.row(["suspended".into(), Cell::painted(format!("for {}", time_format::limit(ms)), Paint::Bad)]);
    }
    if let Some(last) = &node.last_suspension {
        table.row(["last suspension".into(), past_suspension(last, screen).into()]);
    }
}

fn add_problems(table: &mut Table, problems: &[Problem]) {
    for problem in problems {
        let (label, paint) =
            if problem.advisory { ("advice", Paint::Plain) } else { ("problem", Paint::Warn) };
        table.row([label.into(), Cell::painted(problem.message.as_str(), paint)]);
    }
}

/// Whether the node needs no attention.
pub fn is_fine(node: &Node) -> bool {
    node.state == NodeState::Alive
        && node.agent == AgentState::Up
        && flags(&Node { vote_pin: None, ..node.clone() }).is_empty()
        && !node.lease_is_short()
        && node.suspended_ms.is_none()
}

fn lease_cell(node: &Node) -> Cell {
    let Some(left) = node.lease.headroom_ms else { return Cell::default() };
    let paint = if node.lease_is_short() { Paint::Bad } else { Paint::Plain };
    Cell::painted(format!("{left}/{} ms", node.lease.ttl_ms), paint)
}

fn state_cell(node: &Node, screen: &Screen) -> Cell {
    match node.lost_since_ms {
        Some(since) if node.state == NodeState::Lost => {
            let text = format!("lost {}", time_format::relative(since, screen.now_ms));
            Cell::painted(text, Paint::Bad)
        }
        _ => Cell::state(&node.state),
    }
}

fn reserved(node: &Node) -> String {
    if node.capacity.cpu_millis == 0 && node.capacity.memory_mib == 0 {
        return String::new();
    }
    let used = node.used;
    let all = node.capacity;
    let cpus = |millis: u32| f64::from(millis) / 1000.0;
    let reserved = cpus(used.cpu_millis);
    let total = cpus(all.cpu_millis);
    format!("{reserved} of {total} CPUs, {} of {} MiB", used.memory_mib, all.memory_mib)
}

fn labels(node: &Node) -> String {
    let labels: Vec<String> = node.labels.iter().map(|(key, value)| format!("{key}={value}")).collect();
    labels.join(",")
}

/// A table of nodes; the leader's role is marked.
pub fn table(nodes: &[Node], leader: &str, screen: &Screen) -> String {
    draw(nodes, leader, screen, false)
}

fn draw(nodes: &[Node], leader: &str, screen: &Screen, with_versions: bool) -> String {
    let with_lease =
        Table::new().shrinks("NODE").fixed("ROLE").fixed("STATE").wide("SESSION").fixed("LEASE LEFT");
    // A lease that is about to expire matters more than a long name.
    let is_spare = !nodes.iter().any(Node::lease_is_short);
    let table = if is_spare { with_lease.spare() } else { with_lease }
        .fixed("AGENT")
        .right("INSTANCES")
        .wide("RESERVED");
    let table = if with_versions { table.fixed("VERSION").spare() } else { table.wide("VERSION") };
    let table = table.wide("ADDRESSES").wide("LABELS");
    // A guard that differs from its agent has not been upgraded yet.
    let differs = |node: &Node| node.guard_version.as_ref().is_some_and(|guard| *guard != node.version);
    let shows_guard = with_versions && nodes.iter().any(differs);
    let mut table = if shows_guard { table.fixed("GUARD") } else { table.wide("GUARD") }.wraps("FLAGS");
    for node in nodes {
        let role = if node.name == leader { format!("{}, leader", node.role) } else { node.role.to_string() };
        table.row([
            node.name.as_str().into(),
            role.into(),
            state_cell(node, screen),
            node.session.map(|session| session.to_string()).unwrap_or_default().into(),
            lease_cell(node),
            Cell::state(&node.agent),
            node.instances.to_string().into(),
            reserved(node).into(),
            node.version.as_str().into(),
            node.addresses.join(",").into(),
            labels(node).into(),
            node.guard_version.clone().unwrap_or_default().into(),
            flags_cell(node, screen),
        ]);
    }
    table.draw(screen)
}

impl View for NodeList {
    fn table(&self, screen: &Screen) -> String {
        if self.nodes.is_empty() {
            return "no nodes yet; on the first host, run: muster init\n".to_owned();
        }
        draw(&self.nodes, &self.leader, screen, true)
    }

    fn names(&self) -> Vec<String> {
        self.nodes.iter().map(|node| node.name.clone()).collect()
    }
}

/// The table of a node's recent probes, after an empty line; nothing if there are none.
fn probes_table(probes: &[NodeProbe], screen: &Screen) -> String {
    if probes.is_empty() {
        return String::new();
    }
    let mut table =
        Table::new().fixed("PROBE").shrinks("SERVICE").shrinks("PEER").fixed("RESULT").wraps("CAUSE");
    for probe in probes {
        let paint = if probe.cause.is_some() { Paint::Bad } else { Paint::Plain };
        table.row([
            probe.kind.as_str().into(),
            probe.service.clone().unwrap_or_default().into(),
            probe.peer.clone().unwrap_or_default().into(),
            Cell::painted(probe.result.as_str(), paint),
            probe.cause.clone().unwrap_or_default().into(),
        ]);
    }
    format!("\n{}", table.draw(screen))
}

impl View for NodeDetail {
    fn table(&self, screen: &Screen) -> String {
        let node = &self.node;
        let mut table = Table::new().fixed("").wraps("");
        let role = match &node.wanted_role {
            Some(wanted) => format!("{} (requested: {wanted})", node.role),
            None => node.role.to_string(),
        };
        table.row(["node".into(), Cell::painted(node.name.as_str(), Paint::Bold)]);
        table.row(["state".into(), state_cell(node, screen)]);
        table.row(["role".into(), role.into()]);
        let session = node.session.map_or_else(|| "none".to_owned(), |session| session.to_string());
        let enforcement = node.enforcement.as_ref().map(|e| format!(", {e} enforcement")).unwrap_or_default();
        table.row(["session".into(), format!("{session}{enforcement}").into()]);
        table.row(["lease left".into(), lease_cell(node)]);
        add_suspensions(&mut table, node, screen);
        table.row(["agent".into(), format!("{}, version {}", node.agent, node.version).into()]);
        if let Some(version) = &node.guard_version {
            table.row(["guard".into(), format!("version {version}").into()]);
        }
        table.row(["addresses".into(), node.addresses.join(", ").into()]);
        if !node.service_addresses.is_empty() {
            table.row(["service address".into(), node.service_addresses.join(", ").into()]);
        }
        for link in &node.links {
            let text = format!("to {} at {}: {}", link.voter, link.address, link.state);
            table.row([
                "link".into(),
                if link.state == LinkState::Up { text.into() } else { Cell::painted(text, Paint::Warn) },
            ]);
        }
        if let Some(watchdog) = &node.watchdog {
            let is_software = watchdog.identity.to_lowercase().contains("soft");
            let limit = if is_software {
                "it fails with a hung kernel"
            } else {
                "in a virtual machine it may pause with the guest"
            };
            table.row([
                "watchdog".into(),
                format!("{}, timeout {} ms; {limit}", watchdog.identity, watchdog.timeout_ms).into(),
            ]);
        }
        table.row(["labels".into(), labels(node).into()]);
        table.row(["reserved".into(), reserved(node).into()]);
        let memory = self.usage.as_ref().and_then(|usage| usage.memory_bytes);
        let memory = memory.map_or_else(|| "unknown".to_owned(), |bytes| format!("{} MiB", bytes >> 20));
        table.row(["memory in use".into(), memory.into()]);
        table.row(["joined".into(), time_format::relative(node.joined_ms, screen.now_ms).into()]);
        if node.certificate_ends_ms > 0 {
            let ends = time_format::relative(node.certificate_ends_ms, screen.now_ms);
            table.row(["certificate expires".into(), ends.into()]);
        }
        let flags = flags(node);
        if !flags.is_empty() {
            table.row(["flags".into(), Cell::painted(flags, Paint::Warn)]);
        }
        if let Some(obstacle) = node.reboot_wait.as_ref().and_then(|wait| wait.obstacle.clone()) {
            table.row(["reboot waits because".into(), obstacle.into()]);
        }
        for blocked in node.drain.iter().flat_map(|drain| &drain.blocked) {
            table.row(["blocked".into(), format!("{}: {}", blocked.instance, blocked.reason).into()]);
        }
        add_problems(&mut table, &self.problems);
        let mut text = table.draw(screen);
        text.push('\n');
        if self.placements.is_empty() {
            text.push_str("no instances on this node\n");
        } else {
            text.push_str(&super::service::instances_table(&self.placements, screen));
        }
        text + &probes_table(self.probes.as_deref().unwrap_or_default(), screen)
    }

    fn names(&self) -> Vec<String> {
        vec![self.node.name.clone()]
    }
}

impl View for NodeDetails {
    fn table(&self, screen: &Screen) -> String {
        self.0.iter().map(|detail| detail.table(screen)).collect::<Vec<_>>().join("\n")
    }

    fn names(&self) -> Vec<String> {
        self.0.iter().flat_map(View::names).collect()
    }
}
