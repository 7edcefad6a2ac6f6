//! Computes the plans for `plan`, `drain`, `explain`, `simulate` and `rebalance`.

mod volumes;

use std::collections::BTreeMap;
use std::sync::Arc;

use muster_core::command::Command;
use muster_core::id::{NodeId, RequestId, Revision, SlotId};
use muster_core::plan::{ActionKind, Plan};
use muster_core::problem::replication::Assessment;
use muster_core::refusal::Refusal;
use muster_core::scheduler::{self, Budget, Item, ItemAction};
use muster_core::spec::ServiceSpec;
use muster_core::state::State;
use muster_core::state::node::Node;
use muster_core::time::Timestamp;
use muster_proto::v1;
use muster_proto::v1::declared_service::What;

use super::forward::CallKind;
use super::planner::{reply, tally};
use super::{CallContext, OpResult, Operations, convert, jobs, services};
use muster_auth::api_error::ApiError;

/// The label whose values are lost together by `simulate --lose-zone`.
const ZONE: &str = "zone";

/// The effect of applying these service specs, excluding the steps that are already pending.
pub(super) fn apply(
    state: &State,
    now: Timestamp,
    request: v1::ApplyRequest,
    budget: &Budget<'_>,
) -> Result<v1::ApplyReply, ApiError> {
    let specs = services::specs(state, request.services)?;
    check_revision(state, &specs, request.if_revision.map(Revision))?;
    specs.iter().try_for_each(|spec| state.check_secrets(spec))?;
    let mut items = scheduler::plan_for_services(state, &specs, now, budget)?;
    let anyway = scheduler::items_of_plan(state, &scheduler::plan(state, now), now, &budget.beside());
    if !budget.lasts() {
        // The list of pending steps is incomplete, so any step may be one of them.
        items.retain(|item| item.instance.is_none());
    }
    let mut steps: BTreeMap<_, Vec<&Item>> = BTreeMap::new();
    anyway.iter().for_each(|item| steps.entry(&item.instance).or_default().push(item));
    // The nodes' verdicts are not compared, because one of the plans may omit them.
    let key_of = |item: &Item| (item.action, item.node.clone(), item.to.clone(), item.reason.clone());
    let is_planned = |item: &Item| {
        steps.get(&item.instance).into_iter().flatten().any(|step| key_of(step) == key_of(item))
    };
    items.retain(|item| item.instance.is_none() || !is_planned(item));
    jobs::explain_changes(state, &specs, &mut items);
    super::volumes::explain_creation(state, &specs, &mut items);
    let declared = items.iter().filter(|item| item.instance.is_none()).map(|item| {
        let what = match item.action {
            ItemAction::Create => What::Created,
            ItemAction::Keep => What::Unchanged,
            _ => What::Changed,
        };
        v1::DeclaredService { service: item.service.to_string(), what: what.into() }
    });
    Ok(v1::ApplyReply {
        revision: state.revision.0,
        services: declared.collect(),
        plan: Some(reply(state, &items, tally(&items, "nothing to change", budget), budget)),
        warnings: services::warnings(state, &specs),
        replaced_data: super::data::replacements(state, &specs),
    })
}

fn check_revision(state: &State, specs: &[ServiceSpec], expected: Option<Revision>) -> Result<(), Refusal> {
    let Some(expected) = expected else { return Ok(()) };
    let declared = specs.iter().filter_map(|spec| state.services.get(&spec.name));
    match declared.max_by_key(|service| service.declared).filter(|service| service.declared > expected) {
        None => Ok(()),
        Some(newer) => Err(Refusal::RevisionMismatch {
            expected,
            actual: newer.declared,
            service: newer.spec.name.clone(),
        }),
    }
}

/// The effect of draining a node.
pub(super) fn drain(
    state: &State,
    now: Timestamp,
    node: &str,
    force: bool,
    budget: &Budget<'_>,
) -> Result<v1::PlanReply, ApiError> {
    let node = convert::node(state, node)?;
    let mut items = scheduler::drain_preview(state, node.id, force, now, budget)?;
    let kept = || items.iter().filter(|item| item.action == ItemAction::Keep);
    let needed = kept().filter(|item| item.cause.is_min_ready()).count();
    let stuck = kept().count() - needed;
    let mut summary = format!("draining {}: {}", node.name, tally(&items, "nothing to move", budget));
    if stuck > 0 {
        summary
            .push_str(&format!("; {stuck} cannot be moved and would stay until the deadline, if one is set"));
    }
    if needed > 0 {
        summary.push_str(&format!("; {needed} cannot be stopped now because of min_ready"));
    }
    let runs: Vec<Item> = jobs::awaited_by_drain(state, node.id).collect();
    let awaited = runs.len();
    if awaited > 0 {
        let runs = if awaited == 1 { "run" } else { "runs" };
        summary.push_str(&format!(
            "; the drain waits for {awaited} job {runs} until the deadline, if one is set"
        ));
    }
    items.extend(runs);
    let has_member = state.replica_sets.values().any(|set| set.member_on(node.id).is_some());
    if has_member {
        summary.push_str(&format!(
            "; a database that needs its copy on {0} starts it again, unless the drain is past its deadline or 'musterctl node maintenance on {0}' follows it",
            node.name
        ));
    }
    if let Some(effects) = volumes::after_loss(state, &[node.id]) {
        summary.push_str(&format!("; while {} is off: {effects}", node.name));
    }
    let mut answer = reply(state, &items, summary, budget);
    // An instance that cannot be moved is not a change, but it keeps the drain from finishing.
    answer.changes |= stuck + needed + awaited > 0;
    Ok(answer)
}

/// Explains the placement of a service's instances, and why other nodes were not chosen.
fn explain(
    state: &State,
    now: Timestamp,
    request: &v1::ExplainRequest,
    budget: &Budget<'_>,
) -> Result<v1::PlanReply, ApiError> {
    let name = convert::service_name(&request.service)?;
    let slot = request.index.map(|index| SlotId { service: name.clone(), index });
    if request.index.unwrap_or(0) == 0
        && let Some(trial) = jobs::with_next_run(state, &name, now)
    {
        let items = scheduler::explain_service(&trial, &name, None, now, budget)?;
        let summary = format!("job {name} is idle; this is where a run would be placed now");
        return Ok(v1::PlanReply { changes: false, ..reply(state, &items, summary, budget) });
    }

    let items = scheduler::explain_service(state, &name, slot.as_ref(), now, budget)?;
    if let Some(slot) = slot
        && items.is_empty()
        && !budget.has_ended()
    {
        return Err(Refusal::NoSuchInstance(slot).into());
    }

    let placed = items.iter().filter(|item| item.node.is_some()).count();
    let mut summary = format!("service {name}: {placed} of {} instances are placed", items.len());
    if let Some(assessment) = Assessment::of(state, &name, now) {
        summary += &match assessment.open_primary() {
            Some(primary) => format!("; the primary is {}", assessment.context.name(primary)),
            None => format!("; there is no primary: {}", assessment.obstacle().unwrap_or_default()),
        };
    }
    Ok(reply(state, &items, summary, budget))
}

/// The effect of losing nodes: the named ones, or the worst combination of a given number.
fn simulate(
    state: &State,
    now: Timestamp,
    request: &v1::SimulateRequest,
    budget: &Budget<'_>,
) -> Result<v1::PlanReply, ApiError> {
    let lost = lost_nodes(state, request)?;
    if request.survive == 0 {
        if lost.is_empty() {
            return Err(ApiError::Invalid(
                "specify the nodes or zones to lose, or a number of nodes".to_owned(),
            ));
        }
        let mut items = scheduler::simulate(state, &lost, now, budget);
        let names: Vec<String> = lost.iter().map(|node| state.name_of(*node)).collect();
        jobs::explain_lost_runs(state, &names, &mut items);
        let keeps_quorum = scheduler::keeps_quorum(state, &lost);
        let summary = describe_loss(state, &names, &items, keeps_quorum, budget);
        let answer = reply(state, &items, summary, budget);
        return Ok(v1::PlanReply { quorum_lost: !keeps_quorum, ..answer });
    }
    if !lost.is_empty() {
        return Err(ApiError::Invalid(
            "--survive cannot be combined with nodes or zones to lose: it tries all nodes".to_owned(),
        ));
    }
    let count = usize::try_from(request.survive).unwrap_or(usize::MAX);
    if count > state.sessions.len() {
        let alive = state.sessions.len();
        return Err(ApiError::Invalid(format!(
            "cannot simulate the loss of {count} nodes: only {alive} are alive"
        )));
    }
    let mut worst = scheduler::survive(state, count, now, budget);
    jobs::explain_lost_runs(state, &worst.lost, &mut worst.items);
    let summary = match (worst.tried, worst.complete) {
        (0, _) => "no case could be simulated".to_owned(),
        (tried, complete) => {
            let which = if complete { "" } else { "the first " };
            let loss = describe_loss(state, &worst.lost, &worst.items, worst.keeps_quorum, budget);
            let cases = if tried == 1 { "case" } else { "cases" };
            format!("the worst of {which}{tried} {cases} is {loss}")
        }
    };
    let mut answer = reply(state, &worst.items, summary, budget);
    if !worst.complete && !budget.has_ended() {
        answer.incomplete = format!("there are more than {} cases", worst.tried);
    }
    Ok(v1::PlanReply { quorum_lost: !worst.keeps_quorum, ..answer })
}

/// The summary of a simulated loss.
fn describe_loss(
    state: &State,
    names: &[String],
    items: &[Item],
    keeps_quorum: bool,
    budget: &Budget<'_>,
) -> String {
    let lost: Vec<_> = names.iter().filter_map(|name| Some(state.node_named(name)?.id)).collect();
    if !keeps_quorum && scheduler::keeps_majority(state, &lost) {
        return format!(
            "losing {}: the quorum may be lost, because a link between the remaining voters is too slow for the timing; \
             'musterctl check' shows the link and the remedy",
            names.join(", ")
        );
    }
    let mut summary = losing(names, items, keeps_quorum, budget);
    summary.extend(volumes::after_loss(state, &lost).map(|effects| format!("; {effects}")));
    summary
}

fn losing(names: &[String], items: &[Item], keeps_quorum: bool, budget: &Budget<'_>) -> String {
    if !keeps_quorum {
        let names = names.join(", ");
        return format!(
            "losing {names}: the quorum is lost, exclusive services stop on all nodes until it is restored"
        );
    }
    let is_gone = |item: &Item| matches!(item.action, ItemAction::Unplaced | ItemAction::Stop);
    let unplaced = items.iter().any(is_gone);
    let is_left_behind = |item: &&Item| {
        item.action == ItemAction::Keep && item.node.as_ref().is_some_and(|node| names.contains(node))
    };
    let verdict = match items.iter().filter(is_left_behind).count() {
        0 if unplaced || budget.has_ended() => String::new(),
        0 => "; all instances remain placed".to_owned(),
        1 => "; 1 lost instance is not replaced".to_owned(),
        left => format!("; {left} lost instances are not replaced"),
    };
    format!("losing {}: {}{verdict}", names.join(", "), tally(items, "nothing moves", budget))
}

fn lost_nodes(state: &State, request: &v1::SimulateRequest) -> Result<Vec<NodeId>, ApiError> {
    let mut lost = Vec::new();
    for name in &request.lose_nodes {
        lost.push(convert::node(state, name)?.id);
    }
    for zone in &request.lose_zones {
        let before = lost.len();
        let inside = |node: &&Node| node.all_labels().get(ZONE) == Some(zone);
        lost.extend(state.nodes.values().filter(inside).map(|node| node.id));
        if lost.len() == before {
            return Err(ApiError::NoSuchZone(zone.clone()));
        }
    }
    lost.sort_unstable();
    lost.dedup();
    Ok(lost)
}

/// Marks the instance of this slot as not moved after all.
fn mark_as_kept(answer: &mut v1::PlanReply, slot: &SlotId, refusal: &Refusal) {
    let slot = slot.to_string();
    let keep = ItemAction::Keep.as_str();
    for item in answer.items.iter_mut().filter(|item| item.instance == slot) {
        keep.clone_into(&mut item.action);
        item.to.clear();
        item.reason = refusal.to_string();
    }
    answer.changes = answer.items.iter().any(|item| item.action != keep);
}

/// The moves of a plan, each as a slot and its target node.
fn moves(plan: &Plan) -> Vec<(SlotId, NodeId)> {
    let target = |kind: &ActionKind| match kind {
        ActionKind::Assign(target) | ActionKind::Revoke { target: Some(target), .. } => Some(target.node),
        ActionKind::Revoke { target: None, .. }
        | ActionKind::Abandon { .. }
        | ActionKind::Keep { .. }
        | ActionKind::Update { .. } => None,
    };
    plan.actions.iter().filter_map(|action| Some((action.slot.clone(), target(&action.kind)?))).collect()
}

/// Plans the moves of instances to clearly better nodes.
fn rebalance(state: &State, now: Timestamp, budget: &Budget<'_>) -> (v1::PlanReply, Plan) {
    let plan = scheduler::rebalance(state, now, budget);
    let items = scheduler::items_of_plan(state, &plan, now, &budget.beside());
    let items: Vec<Item> = items.into_iter().filter(|item| item.action != ItemAction::Unplaced).collect();
    let summary = tally(&items, "nothing to move: the cluster is balanced", budget);
    (reply(state, &items, summary, budget), plan)
}

impl Operations {
    /// Explains the placement of a service's instances.
    pub(crate) async fn explain(
        &self,
        context: &CallContext,
        request: v1::ExplainRequest,
    ) -> OpResult<v1::PlanReply> {
        self.dry_run(context, request.stale, move |state, now, budget| explain(state, now, &request, budget))
            .await
    }

    /// Predicts the effect of losing nodes.
    pub(crate) async fn simulate(
        &self,
        context: &CallContext,
        request: v1::SimulateRequest,
    ) -> OpResult<v1::PlanReply> {
        self.dry_run(context, request.stale, move |state, now, budget| simulate(state, now, &request, budget))
            .await
    }

    /// Moves instances to clearly better nodes, or returns the plan for a dry run.
    pub(crate) async fn rebalance(
        &self,
        context: &CallContext,
        request: v1::RebalanceRequest,
    ) -> OpResult<v1::PlanReply> {
        context.summarize(&request);
        if request.dry_run {
            return self
                .dry_run(context, false, |state, now, budget| Ok(rebalance(state, now, budget).0))
                .await;
        }
        self.on_leader(context, CallKind::Write, request, |state, _| self.rebalance_on_leader(context, state))
            .await
    }

    /// Moves instances to clearly better nodes. Each move is a separate request that is validated when its turn comes. A move
    /// that has become impossible does not block the others, and none depends on the state from which all were computed.
    async fn rebalance_on_leader(
        &self,
        context: &CallContext,
        state: Arc<State>,
    ) -> Result<v1::PlanReply, ApiError> {
        let plan = |state: &State, now, budget: &Budget<'_>| Ok(rebalance(state, now, budget));
        let (mut answer, plan) = self.dry_run_on(context, state, context.timeout, plan).await?;
        for (slot, node) in moves(&plan) {
            let command = Command::MoveInstance { slot: slot.clone(), to: Some(node) };
            // Repeating a move that is already requested changes nothing, so a retry needs no request id.
            match self.submit(context, RequestId::default(), command).await {
                Ok(reply) => answer.revision = reply.revision.0,
                Err(ApiError::Judged(refusal)) => {
                    answer.summary.push_str(&format!("; {slot} is not moved: {refusal}"));
                    mark_as_kept(&mut answer, &slot, &refusal);
                }
                Err(error) => return Err(error),
            }
        }
        Ok(answer)
    }
}

#[cfg(test)]
mod tests {
    use muster_core::command::NodeDescription;
    use muster_core::id::ServiceName;

    use super::*;
    use muster_fixtures::service;

    /// One node, which runs the named services.
    fn state(services: &[&str]) -> State {
        let mut state = muster_fixtures::founded(Timestamp(0), NodeDescription::default());
        muster_fixtures::open_session(&mut state);
        let services = services.iter().map(|name| service(name)).collect();
        muster_fixtures::write(
            &mut state,
            Timestamp(0),
            Command::PutServices { services, if_revision: None },
        );
        let plan = scheduler::plan(&state, Timestamp(0));
        muster_fixtures::write(&mut state, Timestamp(0), Command::ApplyPlan(plan));
        state
    }

    #[test]
    fn plan_is_refused_if_the_spec_changed_since_its_revision() {
        let state = state(&["web"]);
        let declared = state.services.values().next().unwrap().declared;
        let check = |expected| check_revision(&state, &[service("web"), service("new")], Some(expected));
        assert_eq!((check(declared), check(Revision(declared.0 + 1))), (Ok(()), Ok(())));
        assert!(matches!(check(Revision(declared.0 - 1)), Err(Refusal::RevisionMismatch { .. })));
    }

    #[test]
    fn drain_plan_reports_instances_that_cannot_move() {
        let look = |services: &[&str]| {
            let state = state(services);
            drain(&state, Timestamp(0), "n1", false, &Budget::untimed()).unwrap()
        };
        let (nothing, stuck) = (look(&[]), look(&["web"]));
        assert_eq!((nothing.changes, nothing.summary.as_str()), (false, "draining n1: nothing to move"));
        assert!(stuck.changes && stuck.summary.contains("1 cannot be moved"), "{}", stuck.summary);
    }

    #[test]
    fn a_drain_and_a_simulation_name_the_affected_volumes() {
        use muster_core::volume::{CopyId, VolumeCopy, VolumeSet};
        let mut state = state(&[]);
        let (id, name) = (NodeId(2), muster_core::id::NodeName::new("n2").unwrap());
        state.nodes.insert(id, Node { id, name, session: None, ..state.nodes[&NodeId(1)].clone() });
        muster_fixtures::open_session_of(&mut state, id);
        for (name, stale_since) in [("git", None), ("mail", Some(Timestamp(0)))] {
            let copy = |node| VolumeCopy::new(CopyId { node, number: Revision(1) }, Timestamp(0));
            let copies = vec![
                VolumeCopy { stale_since, ..copy(NodeId(1)) },
                VolumeCopy { stale_since: None, ..copy(id) },
            ];
            let set = VolumeSet { copies, is_initialized: true, ..VolumeSet::new(0, Vec::new()) };
            state.volumes.sets.insert(ServiceName::new(name).unwrap(), Arc::new(set));
        }
        let effects = "the volumes of mail have no current copy; the volumes of git have no redundancy";
        let drained = drain(&state, Timestamp(0), "n2", false, &Budget::untimed()).unwrap();
        assert_eq!(drained.summary, format!("draining n2: nothing to move; while n2 is off: {effects}"));
        let request = v1::SimulateRequest { lose_nodes: vec!["n2".into()], ..Default::default() };
        let lost = simulate(&state, Timestamp(0), &request, &Budget::untimed()).unwrap();
        assert!(lost.summary.ends_with(effects), "{}", lost.summary);
    }

    #[test]
    fn loss_summary_reports_lost_quorum_and_instances() {
        let (names, untimed) = (["n1".to_owned(), "n2".to_owned()], Budget::untimed());
        let summary_of = |items: &[Item], keeps_quorum| losing(&names, items, keeps_quorum, &untimed);
        assert_eq!(summary_of(&[], true), "losing n1, n2: nothing moves; all instances remain placed");
        assert!(summary_of(&[], false).contains("the quorum is lost"));
        let state = muster_fixtures::founded(Timestamp(0), NodeDescription::default());
        let lost = scheduler::plan_for_services(&state, &[service("web")], Timestamp(0), &untimed).unwrap();
        assert!(!summary_of(&lost, true).contains("remain placed"), "{}", summary_of(&lost, true));
        let running = self::state(&["web"]);
        let kept = scheduler::plan_for_services(&running, &[service("web")], Timestamp(0), &untimed).unwrap();
        assert!(summary_of(&kept, true).ends_with("all instances remain placed"));
        let left = Item { node: Some("n2".to_owned()), ..kept[0].clone() };
        assert!(summary_of(&[left], true).ends_with("; 1 lost instance is not replaced"));
    }

    #[test]
    fn interrupted_dry_run_is_marked_and_reports_no_false_findings() {
        let state = state(&["web"]);
        let lose = |survive, lose_nodes: &[&str]| {
            let lose_nodes = lose_nodes.iter().map(|name| (*name).to_owned()).collect();
            v1::SimulateRequest { survive, lose_nodes, ..Default::default() }
        };
        for request in [lose(1, &[]), lose(0, &["n1"])] {
            let answer = simulate(&state, Timestamp(0), &request, &Budget::new(&|| false)).unwrap();
            assert!(answer.cut_short && !answer.summary.contains("remain placed"), "{answer:?}");
        }
        let drained = drain(&state, Timestamp(0), "n1", false, &Budget::new(&|| false)).unwrap();
        assert!(drained.cut_short && !drained.changes, "{drained:?}");

        // Instances are already waiting for a node. A file that changes nothing must not be reported as the cause, however short
        // the time limit.
        let mut waiting = muster_fixtures::founded(Timestamp(0), NodeDescription::default());
        let services = vec![service("db"), service("web")];
        muster_fixtures::write(
            &mut waiting,
            Timestamp(0),
            Command::PutServices { services, if_revision: None },
        );
        for looks in 0..8_u32 {
            let left = std::cell::Cell::new(looks);
            let is_awaited = || left.replace(left.get().saturating_sub(1)) > 0;
            let services = vec![muster_wire::spec_to_proto(&service("web"))];
            let request = v1::ApplyRequest { services, dry_run: true, ..Default::default() };
            let answer = apply(&waiting, Timestamp(0), request, &Budget::new(&is_awaited)).unwrap();
            assert!(!answer.plan.unwrap().changes, "{looks} looks");
        }
    }

    #[test]
    fn a_move_that_is_refused_is_no_change() {
        let item = |instance: &str| v1::PlanItem {
            instance: instance.to_owned(),
            action: "move".to_owned(),
            to: "n2".to_owned(),
            ..Default::default()
        };
        let mut answer =
            v1::PlanReply { items: vec![item("web/0"), item("db/0")], changes: true, ..Default::default() };
        let slot = |service: &str| SlotId { service: ServiceName::new(service).unwrap(), index: 0 };
        let refusal = Refusal::NoSuchInstance(slot("web"));
        mark_as_kept(&mut answer, &slot("web"), &refusal);
        assert_eq!((answer.items[0].to.as_str(), answer.items[1].to.as_str()), ("", "n2"));
        assert!(answer.changes, "the other one moves");
        mark_as_kept(&mut answer, &slot("db"), &refusal);
        assert!(!answer.changes);
    }

    #[test]
    fn plan_lists_each_service_and_its_new_instances() {
        let services = ["new", "web"].map(|name| muster_wire::spec_to_proto(&service(name))).into();
        let request = v1::ApplyRequest { services, dry_run: true, ..Default::default() };
        let answer = apply(&state(&["web"]), Timestamp(0), request, &Budget::untimed()).unwrap();
        assert_eq!(
            answer.services.iter().map(|it| it.what()).collect::<Vec<_>>(),
            [What::Created, What::Unchanged]
        );
        assert!(answer.plan.unwrap().items.iter().any(|item| item.instance == "new/0"));
    }

    #[test]
    fn only_an_instance_that_exists_is_explained() {
        let ask =
            |index| v1::ExplainRequest { service: "web".into(), index: Some(index), ..Default::default() };
        let is_explained =
            |index| explain(&state(&["web"]), Timestamp(0), &ask(index), &Budget::untimed()).is_ok();
        assert_eq!([0, 1].map(is_explained), [true, false]);
    }

    #[test]
    fn simulation_with_too_many_cases_is_marked_incomplete() {
        let mut state = state(&[]);
        for id in (100..111).map(NodeId) {
            state.nodes.insert(id, Node { id, session: None, ..state.nodes[&NodeId(1)].clone() });
            muster_fixtures::open_session_of(&mut state, id);
        }
        for (survive, expected) in [(1, ""), (6, "there are more than 500 cases")] {
            let request = v1::SimulateRequest { survive, ..Default::default() };
            assert_eq!(
                simulate(&state, Timestamp(0), &request, &Budget::untimed()).unwrap().incomplete,
                expected
            );
        }
    }

    #[test]
    fn plan_actions_become_requested_moves() {
        let mut state = state(&[]);
        muster_fixtures::write(
            &mut state,
            Timestamp(0),
            Command::PutServices { services: vec![service("db")], if_revision: None },
        );
        let slot = SlotId { service: service("db").name, index: 0 };
        assert_eq!(moves(&scheduler::plan(&state, Timestamp(0))), [(slot, NodeId(1))]);
    }
}
