//! The fake agent's handlers for the backup repository.

use std::collections::VecDeque;
use std::path::PathBuf;

use muster_proto::v1 as pb;
use tonic::{Code, Response};

use super::{Reply, Service, changed, refusal};

/// The canned responses, and the requests that were received.
#[derive(Default)]
pub struct Backups {
    /// The responses to `GetDataBackups`, in order; the last one repeats.
    pub views: VecDeque<pb::DataBackupsView>,
    pub is_store_down: bool,
    /// A file whose content is recorded with each request that enables backups.
    pub kit: PathBuf,
    pub enabled: Vec<(pb::EnableBackupsRequest, String)>,
    pub restores: Vec<pb::restore_service_request::Act>,
}

impl Service {
    pub(super) fn get_data_backups(&self) -> Reply<pb::DataBackupsView> {
        let views = &mut self.scene()?.backups.views;
        let view = if views.len() > 1 { views.pop_front() } else { views.front().cloned() };
        Ok(Response::new(view.unwrap_or_default()))
    }

    pub(super) fn enable_backups(&self, request: pb::EnableBackupsRequest) -> Reply<pb::ActReply> {
        let backups = &mut self.scene()?.backups;
        if backups.is_store_down {
            return Err(refusal(Code::FailedPrecondition, "the store is down", "MU1000", "107"));
        } else if !request.check_only {
            backups.enabled.push((request, std::fs::read_to_string(&backups.kit).unwrap_or_default()));
        }
        changed(124)
    }

    pub(super) fn restore_service(
        &self,
        request: pb::RestoreServiceRequest,
    ) -> Reply<pb::RestoreServiceReply> {
        let restores = &mut self.scene()?.backups.restores;
        let outcome = pb::ActReply { changed: restores.last() != request.act.as_ref(), ..Default::default() };
        restores.extend(request.act);
        Ok(Response::new(pb::RestoreServiceReply { outcome: Some(outcome), copy: None }))
    }
}
