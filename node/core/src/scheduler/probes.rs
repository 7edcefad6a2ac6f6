//! Applies the outcomes of probes to placement. A planned move refuses a node on which a probe of the service fails, and any
//! other placement tries that node last. The address of a site also leaves a failed ingress (INGRESS.md I14).

use super::fit::Fit;
use super::moves::{has_probed, relocate, settled};
use super::placement_query::{Choice, PlacementQuery, Purpose};
use super::plan_context::PlanContext;
use super::refused::Refused;
use super::work_queue::is_up;
use crate::id::{NodeId, ServiceName, SlotId};
use crate::probe::{Outcome, Probe, kind};
use crate::spec::{Mode, ServiceSpec};
use crate::state::State;
use crate::state::node::Node;
use crate::state::service::Service;
use crate::state::slot::{Phase, Placement};

/// The kinds of probes that test whether a host can take over an instance.
const KINDS: [&str; 3] = [kind::START, kind::WRITE, kind::DRBD];

/// The nodes that report a failed probe that can affect placement, or have a closed ingress port. Usually there are none.
pub(super) fn failing_nodes(state: &State) -> Vec<NodeId> {
    let is_failing = |node: &&Node| {
        let mut probes = node.report.probes.iter();
        probes.any(|(probe, outcome)| outcome.failure().is_some() && probe.kind != kind::PACKET_FILTER)
            || state.closed_ingress_port(node.id).is_some()
    };
    state.nodes.values().filter(is_failing).map(|node| node.id).collect()
}

/// The failed probe that predicts that a service would not work on the node `to`. `from` is the node that it leaves or has
/// lost; a failed ingress counts only if that node's has not failed too.
#[must_use]
pub fn failed_probe(state: &State, spec: &ServiceSpec, from: Option<NodeId>, to: NodeId) -> Option<Refused> {
    if let Some((probe, cause)) = own_failure(state, &spec.name, to) {
        return Some(Refused::Probe { kind: probe.kind.clone(), cause: cause.to_owned() });
    }

    let ingress_fault =
        |node: NodeId| state.site_address_fault(node).or_else(|| state.closed_ingress_port(node));
    let cause = ingress_fault(to)?;
    let is_worse = from.is_none_or(|from| ingress_fault(from).is_none());
    if !is_worse || !state.is_site_address(spec) {
        return None;
    }
    Some(Refused::Probe { kind: kind::INGRESS.to_owned(), cause: cause.to_owned() })
}

fn own_failure<'a>(state: &'a State, service: &'a ServiceName, node: NodeId) -> Option<(&'a Probe, &'a str)> {
    state.failed_probes(node, service).find(|(probe, _)| KINDS.contains(&probe.kind.as_str()))
}

/// The running exclusive services that would have to follow a move of an exclusive one, because of `with`.
pub(super) fn followers(context: &PlanContext<'_>, fit: &Fit<'_>) -> Vec<ServiceName> {
    let leader = fit.spec();
    if context.failing.is_empty() || leader.mode != Mode::Exclusive {
        return Vec::new();
    }

    let follows = |spec: &&ServiceSpec| {
        (spec.placement.with.contains(&leader.name) || fit.partners.contains(&spec.name))
            && spec.mode == Mode::Exclusive
            && context.is_running(&spec.name)
    };
    let wanted = context.state.services.values().filter(|service| service.wanted);
    wanted.map(|service| &*service.spec).filter(follows).map(|spec| spec.name.clone()).collect()
}

/// The failed probe that predicts that one of the followers would not work on a node.
pub(super) fn failed_follower(state: &State, followers: &[ServiceName], to: NodeId) -> Option<Refused> {
    followers.iter().find_map(|name| {
        let (probe, cause) = own_failure(state, name, to)?;
        Some(Refused::Probe {
            kind: probe.kind.clone(),
            cause: format!("for {name}, which belongs with it: {cause}"),
        })
    })
}

/// Whether an instance works on its node, so that a move to a failing node would cause an outage.
pub(super) fn is_working(state: &State, service: &Service, placement: &Placement) -> bool {
    matches!(placement.phase, Phase::Active)
        && is_up(placement)
        && state.has_current_copy(service, placement.node)
        && state.failed_probes(placement.node, &service.spec.name).all(|(probe, _)| probe.kind != kind::WRITE)
}

/// Moves the addresses of sites from a failed or missing ingress to one that passes its probe. Without such a node, they stay.
pub(super) fn follow_ingress(context: &mut PlanContext<'_>) {
    let state = &context.state;
    let has_failure = context.failing.iter().any(|node| state.ingress_failure(*node).is_some());
    if !has_failure && state.ingress.settings.require.is_empty() {
        return;
    }

    let addresses = state.services.values().filter(|service| state.is_site_address(&service.spec));
    let slots: Vec<SlotId> = addresses
        .flat_map(|service| state.slots_of(&service.spec.name))
        .map(|(slot, _)| slot.clone())
        .collect();

    for slot in slots {
        let Some(from) = settled(context, &slot) else { continue };
        if context.state.site_address_fault(from.node).is_none() {
            continue;
        }
        let Some(choice) = working_ingress(context, &slot, &from) else { continue };

        let name = context.name(from.node);
        let why = match context.state.ingress_failure(from.node) {
            Some(_) => format!("the ingress on {name} failed"),
            None => format!("{name} is not an ingress node"),
        };
        relocate(context, &slot, &from, &choice, &why);
    }
}

/// The best other node whose ingress passes its probe.
fn working_ingress(context: &PlanContext<'_>, slot: &SlotId, from: &Placement) -> Option<Choice> {
    let service = context.service(&slot.service)?;
    let probe = Probe::of_host(kind::INGRESS);
    let is_target = |node: NodeId| {
        context.state.probe(node, &probe) == Some(&Outcome::Passed)
            && context.state.site_address_fault(node).is_none()
            && own_failure(&context.state, &service.spec.name, node).is_none()
            && (!service.is_outdated(from) || has_probed(context, node, &service))
    };
    let is_open = |node: NodeId| is_target(node) && context.state.closed_ingress_port(node).is_none();

    let query = PlacementQuery::new(context, slot, Purpose::Improve(from.node))?;
    // A port that is closed to other nodes may still be open to clients, so such a node is the second choice.
    query.choose_among(is_open).or_else(|| query.choose_among(is_target))
}
