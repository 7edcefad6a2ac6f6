//! Keeps `service apply --prune` of a client without selectors from removing labelled services.
//!
//! `musterctl` 0.2.0 knows no labels, and prunes with the same request as `service remove`. A removal therefore counts as pruning
//! if its client has just applied specs without labels and without a condition. Later clients send a condition with every selector,
//! and prune no labelled service without one.

use std::collections::VecDeque;
use std::sync::{Mutex, PoisonError};
use std::time::Duration;

use muster_base::clock;
use muster_core::id::ServiceName;
use muster_core::refusal::Refusal;
use muster_core::spec::ServiceSpec;
use muster_core::state::State;
use muster_proto::v1;
use tokio::time::Instant;

/// How long after a client's last request its removals count as pruning. `musterctl` sends them without a pause.
const PRUNE_TIME: Duration = Duration::from_secs(30);
/// The number of clients that are remembered. The one whose last request is oldest is forgotten first.
const MAX_CLIENTS: usize = 1024;

/// The clients that have recently applied specs without labels, each with the time of its last request.
#[derive(Default)]
pub(super) struct UnlabelledClients(Mutex<VecDeque<(u64, Instant)>>);

impl UnlabelledClients {
    /// Records whether the later removals of this request's client count as pruning.
    pub(super) fn note_apply(
        &self,
        request: Option<v1::RequestId>,
        specs: &[ServiceSpec],
        is_conditional: bool,
    ) {
        let is_unlabelled = !is_conditional && specs.iter().all(|spec| spec.labels.is_empty());
        self.update(request, |_| is_unlabelled);
    }

    /// Refuses to prune a service that has labels.
    pub(super) fn check_removal(
        &self,
        request: Option<v1::RequestId>,
        state: &State,
        service: &ServiceName,
    ) -> Result<(), Refusal> {
        let has_labels = state.services.get(service).is_some_and(|known| !known.spec.labels.is_empty());
        if self.update(request, |is_known| is_known) && has_labels {
            return Err(Refusal::PrunedWithoutSelector(service.clone()));
        }
        Ok(())
    }

    /// Remembers the client if `keeps`, given whether it is remembered now, returns true. Returns that result.
    fn update(&self, request: Option<v1::RequestId>, keeps: impl FnOnce(bool) -> bool) -> bool {
        let Some(client) = request.map(|id| id.client).filter(|client| *client != 0) else { return false };
        let mut clients = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        let now = clock::monotonic();
        let known = clients.iter().position(|(known, _)| *known == client).and_then(|at| clients.remove(at));
        let is_kept = keeps(known.is_some_and(|(_, last)| now < last + PRUNE_TIME));
        if is_kept {
            clients.push_front((client, now));
            clients.truncate(MAX_CLIENTS);
        }
        is_kept
    }
}
