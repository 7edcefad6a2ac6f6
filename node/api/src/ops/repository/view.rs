//! Builds the view of the repository. Every role may read it.

use std::sync::Arc;

use muster_auth::api_error::ApiError;
use muster_base::blocking;
use muster_core::id::ServiceName;
use muster_core::repository::{Assessment, DataRestore, Repository};
use muster_core::state::State;
use muster_core::time::Timestamp;
use muster_proto::v1;

use crate::ops::Operations;

impl Operations {
    /// The view of one service, or of all if `only` is empty.
    pub(in crate::ops) async fn data_backups(
        &self,
        state: Arc<State>,
        only: String,
    ) -> Result<v1::DataBackupsView, ApiError> {
        let now = self.handles.proposer.now(&state);
        let view = blocking::run(move || view(&state, now, &only)).await;
        view.map_err(|error| ApiError::Internal(error.to_string()))
    }
}

fn view(state: &State, now: Timestamp, only: &str) -> v1::DataBackupsView {
    let is_wanted = |name: &ServiceName| only.is_empty() || name.as_str() == only;
    let services = state.assess_backups(now).into_iter().filter(|it| is_wanted(it.service));
    let restores = state.data_backups.restores.iter().filter(|(name, _)| is_wanted(name));
    v1::DataBackupsView {
        repository: state.data_backups.repository.as_deref().map(repository),
        services: services.map(service).collect(),
        restores: restores.map(|(name, it)| restore_view(state, name, it)).collect(),
        now_ms: now.0,
        revision: state.revision.0,
    }
}

fn repository(repository: &Repository) -> v1::RepositoryView {
    v1::RepositoryView {
        url: repository.location.url.clone(),
        region: repository.location.region.clone(),
        recipient: repository.recipient.clone(),
        enabled: repository.is_enabled,
        since_ms: repository.since.0,
        state_saved_ms: repository.state_saved.map_or(0, |(_, time)| time.0),
        state_revision: repository.state_saved.map_or(0, |(revision, _)| revision.0),
        failure: repository.failure.clone().unwrap_or_default(),
    }
}

fn service(assessment: Assessment<'_>) -> v1::ServiceBackupView {
    let period =
        |(from, until): (Timestamp, Timestamp)| v1::PeriodView { from_ms: from.0, until_ms: until.0 };
    let lineage = assessment.lineage;
    v1::ServiceBackupView {
        service: assessment.service.to_string(),
        method: assessment.method.unwrap_or_default().to_owned(),
        condition: assessment.condition.as_str().to_owned(),
        reason: assessment.reason.unwrap_or_default(),
        restorable: assessment.window.map(period),
        gaps: assessment.gaps.into_iter().map(period).collect(),
        last_backup: lineage.and_then(|it| it.backup.as_ref()).map(|backup| v1::DataBackupView {
            label: backup.label.clone(),
            time_ms: backup.time.0,
            bytes: backup.bytes,
        }),
        last_test: lineage.and_then(|it| it.test.as_ref()).map(|test| v1::RestoreTestView {
            label: test.label.clone(),
            time_ms: test.time.0,
            duration_ms: test.duration_ms,
            node: test.node.to_string(),
        }),
        path: lineage.map(|it| it.path.clone()).unwrap_or_default(),
    }
}

pub(in crate::ops) fn restore_view(
    state: &State,
    service: &ServiceName,
    restore: &DataRestore,
) -> v1::DataRestoreView {
    v1::DataRestoreView {
        service: service.to_string(),
        stage: restore.stage.as_str().to_owned(),
        progress: restore.message.clone(),
        revision: restore.request.0,
        since_ms: restore.since.0,
        to_ms: restore.to.map(|time| time.0),
        point_ms: restore.prepared.map_or(0, |(_, point)| point.0),
        node: restore.prepared.map(|(node, _)| state.name_of(node)).unwrap_or_default(),
        is_copy: restore.is_copy,
        path: restore.source.path.clone(),
        lacks_data: restore.lacks_data,
    }
}
