//! Adds the diff and the drift of each service to a plan.
//!
//! Both are computed from the response that `service show` prints, so they reveal nothing else. Specs name secrets, but never
//! contain their values.

use std::collections::BTreeMap;

use muster_core::spec::file::ServiceEntry;
use muster_proto::v1 as pb;
use muster_view::change::{Change, changes};
use muster_view::drift;
use muster_view::plan::Plan;
use muster_view::state::PlanAction;
use pb::declared_service::What;

use crate::command::Run;
use crate::command::service::specs::complete_spec;
use crate::console;
use crate::failure::Failure;
use crate::file::Declared;
use crate::render::change::DiffBudget;

/// Completes the plan of `services`, for which the dry run gave `results`.
pub async fn add(
    run: &mut Run,
    mut plan: Plan,
    services: Vec<Declared>,
    results: &[pb::DeclaredService],
) -> Result<Plan, Failure> {
    let changed = fetch(run, results, What::Changed).await?;
    let unchanged = fetch(run, results, What::Unchanged).await?;
    console::offload(move || {
        plan.drift.extend(unchanged.values().flat_map(|view| drift::of(view, &[])));
        add_changes(&mut plan, &services, changed);
        plan.drift.sort_by(|a, b| a.service.cmp(&b.service));
        plan
    })
    .await
}

/// Returns the services with this result, by name.
async fn fetch(
    run: &mut Run,
    results: &[pb::DeclaredService],
    result: What,
) -> Result<BTreeMap<String, pb::ServiceView>, Failure> {
    let names: Vec<String> =
        results.iter().filter(|it| it.what() == result).map(|it| it.service.clone()).collect();
    if names.is_empty() {
        return Ok(BTreeMap::new());
    }
    let request = pb::ListServicesRequest { names, with_kept: result == What::Changed, ..Default::default() };
    let views = run.client.list_services(request).await?.services;
    Ok(views.into_iter().filter_map(|view| Some((view.spec.as_ref()?.name.clone(), view))).collect())
}

fn add_changes(plan: &mut Plan, services: &[Declared], mut views: BTreeMap<String, pb::ServiceView>) {
    let specs: BTreeMap<&str, _> = services.iter().map(|it| (it.spec.name.as_str(), &it.spec)).collect();
    let mut budget = DiffBudget::default();
    for item in plan.items.iter_mut().filter(|item| item.action == PlanAction::Change) {
        let name = item.service.as_deref().unwrap_or_default();
        let Some(mut view) = views.remove(name) else { continue };
        let Some(after) = specs.get(name) else { continue };

        let stored = pb::ServiceView {
            spec: view.spec.take(),
            feature_level: view.feature_level,
            ..Default::default()
        };
        // The plan is valid even if this version cannot read the stored spec.
        let Ok(before) = complete_spec(stored) else {
            item.diff =
                vec!["no diff: this musterctl cannot read the current spec; upgrade musterctl".to_owned()];
            continue;
        };

        let after = after.as_stored_after(&before);
        let found = changes(&ServiceEntry::from(&before), &ServiceEntry::from(&after));
        plan.drift.extend(drift::of(&view, &found));
        item.diff = budget.lines(&found);
        (item.file_changes, item.key_changes) = found.into_iter().partition(Change::is_of_file);
    }
}
