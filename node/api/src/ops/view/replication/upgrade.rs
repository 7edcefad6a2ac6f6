//! Builds the status of a major upgrade.

use muster_core::problem::replication::Assessment;
use muster_core::promotion::MemberId;
use muster_core::promotion::upgrade::{Installation, Stage, UpgradeResult};
use muster_proto::v1;

fn installation(Installation { programs, data, .. }: &Installation) -> v1::UpgradeInstallation {
    v1::UpgradeInstallation {
        version: programs.version,
        bin: programs.directory().to_owned(),
        data: data.clone(),
    }
}

/// Returns `None` if the service has had no upgrade.
pub(super) fn status(assessment: &Assessment<'_>, is_serving: bool) -> Option<v1::UpgradeStatus> {
    let set = assessment.set;
    let context = &assessment.context;
    let upgrade = set.upgrade.as_ref()?;
    let result = |id| set.upgrade_report(context, id).map_or(UpgradeResult::Running, |report| report.result);
    let primary = assessment.open_primary().filter(|id| is_serving && !assessment.is_stale(*id));
    let is_watched =
        upgrade.stage == Stage::Upgraded && primary.is_some_and(|id| result(id) != UpgradeResult::Running);

    let deleting = context
        .hosts
        .iter()
        .filter(|(id, _)| upgrade.stage == Stage::Finished && result(**id) != UpgradeResult::Done);
    let failed_deletion = |id: &MemberId| {
        let report =
            set.upgrade_report(context, *id).filter(|report| report.result == UpgradeResult::Failed)?;
        Some(format!("{}: {}", context.name(*id), report.text))
    };
    let undeleted =
        if upgrade.stage == Stage::Finished { context.hosts.keys().find_map(failed_deletion) } else { None };

    let converting = if upgrade.stage == Stage::Converting { set.primary() } else { None };
    let step = converting.and_then(|primary| set.upgrade_report(context, primary.member));

    Some(v1::UpgradeStatus {
        progress: step.map(|report| report.text.clone()).unwrap_or_default(),
        state: upgrade.stage.as_str().to_owned(),
        since_ms: upgrade.since.0,
        from: Some(installation(&upgrade.from)),
        to: Some(installation(&upgrade.to)),
        written: (upgrade.is_written || is_watched).then_some(upgrade.is_written),
        warnings: upgrade.warnings.clone(),
        failure: upgrade.failure.clone().or(undeleted).unwrap_or_default(),
        deleting: deleting.map(|(_, host)| host.name.clone()).collect(),
    })
}
