//! Operations on backups.

use muster_auth::api_error::ApiError;
use muster_core::state::State;
use muster_core::time::Timestamp;
use muster_proto::v1;

use super::{CallContext, OpResult, Operations};

impl Operations {
    /// Returns the backup schedule and the latest results.
    pub(crate) async fn get_backups(
        &self,
        _context: &CallContext,
        _request: v1::GetBackupsRequest,
    ) -> OpResult<v1::BackupsView> {
        let _ = self.state();
        Err(ApiError::Internal("not implemented".to_owned()).into())
    }
    /// Sets or removes the backup schedule.
    pub(crate) async fn set_backup_schedule(
        &self,
        _context: &CallContext,
        _request: v1::SetBackupScheduleRequest,
    ) -> OpResult<v1::ActReply> {
        let _ = self.state();
        Err(ApiError::Internal("not implemented".to_owned()).into())
    }
    /// Records that a backup was stored completely.
    pub(crate) async fn record_backup(
        &self,
        _context: &CallContext,
        _request: v1::RecordBackupRequest,
    ) -> OpResult<v1::ActReply> {
        let _ = self.state();
        Err(ApiError::Internal("not implemented".to_owned()).into())
    }
    /// Streams an encrypted backup.
    pub(crate) async fn save_snapshot(
        &self,
        _context: &CallContext,
        _request: v1::SaveSnapshotRequest,
    ) -> OpResult<super::ResponseStream<v1::SnapshotChunk>> {
        Err(ApiError::Internal("not implemented".to_owned()).into())
    }
}

/// Returns the problems for `status` and `check`.
pub(super) fn problems(_state: &State, _now: Timestamp) -> Vec<v1::Problem> {
    Vec::new()
}
