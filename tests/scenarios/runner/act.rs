//! The commands of a scenario.

use std::collections::BTreeSet;

use muster_core::command::{Command, DrainOptions, NodeChange, RolloutDecision, StopCause};
use muster_core::id::NodeId;
use muster_core::probe::{Outcome, Probe};
use muster_core::scheduler::{self, Budget};
use muster_core::spec::{Enforcement, HostPath};
use muster_core::state::pause::LeaseCommand;
use muster_core::state::slot::InstanceState;

use crate::cluster::{Cluster, service, slot};
use crate::{declare, show, volumes};

/// An endless sequence of plans is a scheduler bug.
const MAX_ROUNDS: usize = 100;

/// Executes one line and returns the output.
pub fn run(cluster: &mut Cluster, words: &[String]) -> Vec<String> {
    let rest = &words[1..];
    match words[0].as_str() {
        "node" => {
            cluster.join(&rest[0], declare::node(&rest[1..]));
            Vec::new()
        }
        "service" => {
            let services = vec![declare::spec(&rest[0], &rest[1..])];
            answer(cluster, Command::PutServices { services, if_revision: None })
        }
        "plan" => {
            let plan = scheduler::plan(&cluster.state, cluster.now);
            show::plan(cluster, &cluster.state, &plan)
        }
        "apply" => apply(cluster),
        "obey" => {
            cluster.obey();
            Vec::new()
        }
        "settle" => settle(cluster),
        "lose" => rest.iter().flat_map(|name| lose(cluster, name)).collect(),
        "agent-gone" | "agent-deaf" | "agent-back" => note_agent(cluster, words),
        "overdue" | "heard" => note_contact(cluster, words),
        "missing" => {
            note_paths(cluster, &rest[0], rest[1..].iter().cloned().map(HostPath::Mounted).collect())
        }
        "images" => note_paths(cluster, &rest[0], rest[1..].iter().map(|text| image_report(text)).collect()),
        "probe-fails" => report_probe(cluster, rest, Outcome::failed("broken".to_owned())),
        "probe-passes" => report_probe(cluster, rest, Outcome::Passed),
        "return" => come_back(cluster, &rest[0], rest.get(1).is_some_and(|w| w == "empty")),
        "wait" => {
            cluster.wait(declare::time(&rest[0]));
            Vec::new()
        }
        "running" => report(cluster, &rest[0], InstanceState::Running),
        "unhealthy" => report(cluster, &rest[0], InstanceState::Unhealthy),
        "failed" => end(cluster, &rest[0], &StopCause::Failed { message: rest[1..].join(" "), restarts: 0 }),
        "stopped" => end(cluster, &rest[0], &StopCause::Revoked),
        "drain" | "undrain" | "cordon" | "uncordon" | "maintenance" | "label" | "leave" => {
            change_node(cluster, words)
        }
        "stop" | "start" | "restart" | "scale" | "remove" | "rollback" | "move" | "forget-failures"
        | "resume" | "revert" => change_service(cluster, words),
        "pools" | "pool" | "copy" | "exclude" | "verify" => {
            volumes::commands(cluster, words).into_iter().flat_map(|it| answer(cluster, it)).collect()
        }
        _ => ask(cluster, words),
    }
}

fn ask(cluster: &Cluster, words: &[String]) -> Vec<String> {
    let (state, now) = (&cluster.state, cluster.now);
    let nodes = || words[1..].iter().map(|name| cluster.node(name)).collect::<Vec<NodeId>>();
    let budget = Budget::untimed();
    match words[0].as_str() {
        "where" => show::placements(state),
        "volume-problems" => volumes::problems(cluster),
        "versions" => show::versions(state),
        "explain" => match scheduler::explain_service(state, &service(&words[1]), None, now, &budget) {
            Ok(items) => show::explained(&items),
            Err(refusal) => vec![format!("refused: {refusal}")],
        },
        "simulate" => show::items(&scheduler::simulate(state, &nodes(), now, &budget)),
        "survive" => {
            let survival = scheduler::survive(state, words[1].parse().expect("a number"), now, &budget);
            let head = format!("worst of {}: {} lost", survival.tried, survival.lost.join(" and "));
            std::iter::once(head).chain(show::items(&survival.items)).collect()
        }
        "rebalance" => show::items(&scheduler::rebalance_items(state, now, &budget)),
        "preview-drain" => match scheduler::drain_preview(state, nodes()[0], false, now, &budget) {
            Ok(items) => show::items(&items),
            Err(refusal) => vec![format!("refused: {refusal}")],
        },
        "plan-service" => {
            let spec = declare::spec(&words[1], &words[2..]);
            match scheduler::plan_for_services(state, &[spec], now, &budget) {
                Ok(items) => show::items(&items),
                Err(refusal) => vec![format!("refused: {refusal}")],
            }
        }
        "blocked" => {
            let blocked = scheduler::drain_blocked(state, nodes()[0], now);
            blocked.iter().map(|(slot, why)| format!("{slot}: {why}")).collect()
        }
        "check-move" => match scheduler::check_move(state, &slot(&words[1]), cluster.node(&words[2]), now) {
            Ok(()) => vec!["allowed".to_owned()],
            Err(refusal) => vec![format!("refused: {refusal}")],
        },
        "wakeup" => match scheduler::next_wakeup(state, now) {
            Some(at) => vec![format!("in {:?}", at.since(now))],
            None => vec!["never".to_owned()],
        },
        other => panic!("there is no act '{other}'"),
    }
}

fn answer(cluster: &mut Cluster, command: Command) -> Vec<String> {
    match cluster.apply(command) {
        Ok(_) => Vec::new(),
        Err(refusal) => vec![format!("refused: {refusal}")],
    }
}

/// Plans and applies once, and asserts that nothing is left to plan.
fn apply(cluster: &mut Cluster) -> Vec<String> {
    let plan = scheduler::plan(&cluster.state, cluster.now);
    let output = show::plan(cluster, &cluster.state, &plan);
    cluster.must(Command::ApplyPlan(plan));
    let rest = scheduler::plan(&cluster.state, cluster.now);
    assert!(rest.actions.is_empty(), "an applied plan left something to plan: {rest:?}");
    output
}

fn settle(cluster: &mut Cluster) -> Vec<String> {
    let mut output = Vec::new();
    for _ in 0..MAX_ROUNDS {
        let plan = scheduler::plan(&cluster.state, cluster.now);
        if !plan.actions.is_empty() {
            output.extend(apply(cluster));
        }
        if !cluster.obey() && plan.actions.is_empty() {
            // Unplaced instances are reported at the end.
            let left = show::plan(cluster, &cluster.state, &plan);
            let news = left.into_iter().filter(|line| !output.contains(line) && line != "nothing to do");
            let news: Vec<String> = news.collect();
            output.extend(news);
            return output;
        }
    }
    panic!("the cluster never comes to rest: {output:#?}");
}

fn lose(cluster: &mut Cluster, name: &str) -> Vec<String> {
    let Some(session) = cluster.state.nodes[&cluster.node(name)].session else {
        return vec![format!("{name} has no session")];
    };
    let plan = scheduler::plan_after_loss(&cluster.state, session, cluster.now);
    let without = cluster.state.without_session(session);
    let output = show::plan(cluster, &without, &plan);
    cluster.must(Command::Fenced { session, plan, last_heartbeat: None });
    output
}

fn note_agent(cluster: &mut Cluster, words: &[String]) -> Vec<String> {
    let session = cluster.state.nodes[&cluster.node(&words[1])].session.expect("a session");
    answer(
        cluster,
        Command::NoteAgent {
            session,
            gone: words[0] != "agent-back",
            not_replicating: words[0] == "agent-deaf",
        },
    )
}

fn note_contact(cluster: &mut Cluster, words: &[String]) -> Vec<String> {
    let session = vec![cluster.state.nodes[&cluster.node(&words[1])].session.expect("a session")];
    let (overdue, heard) = if words[0] == "heard" { (Vec::new(), session) } else { (session, Vec::new()) };
    answer(cluster, Command::Lease(LeaseCommand::NoteContact { overdue, heard }))
}

/// A host's report on an image. `<a>` stands for a digest that repeats the letter.
fn image_report(text: &str) -> HostPath {
    let expand = |text: String, letter| text.replace(&format!("<{letter}>"), &show::digest(letter));
    HostPath::Image(show::DIGESTS.into_iter().fold(text.to_owned(), expand))
}

/// Reports that the host lacks these paths and has all other required ones.
fn note_paths(cluster: &mut Cluster, name: &str, missing: BTreeSet<HostPath>) -> Vec<String> {
    let node = cluster.node(name);
    let session = cluster.state.nodes[&node].session.expect("a session");
    // An agent names the newest spec that it has checked.
    let looked = cluster.state.services.values().map(|service| service.declared).max().unwrap_or_default();
    answer(cluster, Command::NotePaths { node, session, missing, looked })
}

/// `NODE KIND [SERVICE]`.
fn report_probe(cluster: &mut Cluster, words: &[String], outcome: Outcome) -> Vec<String> {
    let node = cluster.node(&words[0]);
    let probe = Probe { service: words.get(2).map(|name| service(name)), ..Probe::of_host(&words[1]) };
    let mut report = cluster.state.nodes[&node].report.clone();
    std::sync::Arc::make_mut(&mut report).probes.insert(probe, outcome);
    let before = cluster.state.topology;
    let output = answer(cluster, Command::ReportHost { node, report });
    assert!(cluster.state.topology > before, "the outcome must wake the scheduler");
    output
}

fn come_back(cluster: &mut Cluster, name: &str, empty: bool) -> Vec<String> {
    let node = cluster.node(name);
    let here = cluster.state.placements_on(node).map(|(slot, p)| (slot.clone(), p.generation));
    let inventory = here.filter(|_| !empty).collect();
    cluster.open(node, inventory, Enforcement::Kernel);
    Vec::new()
}

fn report(cluster: &mut Cluster, instance: &str, state: InstanceState) -> Vec<String> {
    let slot = slot(instance);
    for placement in cluster.reachable(&slot) {
        cluster.observed(&slot, &placement, state);
    }
    Vec::new()
}

fn end(cluster: &mut Cluster, instance: &str, why: &StopCause) -> Vec<String> {
    let slot = slot(instance);
    let placements = cluster.reachable(&slot);
    let placement = placements.last().unwrap_or_else(|| panic!("{slot} is nowhere"));
    cluster.ended(&slot, placement, why.clone());
    Vec::new()
}

fn change_node(cluster: &mut Cluster, words: &[String]) -> Vec<String> {
    let node = cluster.node(&words[1]);
    let option = |key: &str| words.iter().find_map(|w| w.strip_prefix(key)?.strip_prefix('='));
    let change = match words[0].as_str() {
        "drain" => NodeChange::Drain(DrainOptions {
            deadline: option("deadline").map(declare::time),
            max_parallel: option("parallel").map_or(0, |n| n.parse().expect("a number")),
            force: false,
        }),
        "undrain" => NodeChange::Undrain,
        "cordon" => NodeChange::Cordon(true),
        "uncordon" => NodeChange::Cordon(false),
        "maintenance" => NodeChange::Maintenance(words[2] == "on"),
        "label" => {
            let (key, value) = words[2].split_once('=').expect("LABEL=VALUE");
            NodeChange::Label { key: key.to_owned(), value: Some(value.to_owned()).filter(|v| !v.is_empty()) }
        }
        _ => return answer(cluster, Command::RemoveNode { node, host_is_off: true }),
    };
    answer(cluster, Command::ChangeNode { node, change })
}

fn change_service(cluster: &mut Cluster, words: &[String]) -> Vec<String> {
    if words[0] == "move" {
        let to = words.get(2).map(|name| cluster.node(name));
        return answer(cluster, Command::MoveInstance { slot: slot(&words[1]), to });
    }
    let service = service(&words[1]);
    let command = match words[0].as_str() {
        "stop" => Command::SetServiceWanted { service, wanted: false },
        "start" => Command::SetServiceWanted { service, wanted: true },
        "restart" => Command::RestartService { service },
        "scale" => Command::ScaleService { service, count: words[2].parse().expect("a number") },
        "remove" => Command::RemoveService { service },
        "rollback" => Command::RollbackService { service },
        "resume" => Command::DecideRollout { service, decision: RolloutDecision::Resume },
        "revert" => Command::DecideRollout { service, decision: RolloutDecision::Revert },
        _ => Command::ClearFailures { service },
    };
    answer(cluster, command)
}
