//! Revokes a certificate or replaces the account's key, at an administrator's request (INGRESS.md I16).

use std::sync::Arc;
use std::time::Duration;

use instant_acme::{RevocationReason, RevocationRequest};
use muster_api::handles::Handles;
use muster_core::command::Command;
use muster_core::id::Revision;
use muster_core::spec::route::Host;
use muster_core::state::ingress::{CaAction, CaRequest, IngressCommand};
use tokio::time::sleep;

use super::account::{self, Session};
use super::failure::{Failure, FailureKind};
use super::{Context, store};

/// The pause before a request whose result could not be recorded is attempted again.
const RETRY_PAUSE: Duration = Duration::from_secs(5);

/// Attempts the request, and records its result.
pub(super) async fn run(context: Arc<Context>, request: Arc<CaRequest>) {
    let error = Box::pin(attempt(&context, &request)).await.err().map(|failure| failure.to_string());
    let command = IngressCommand::FinishRequest { request: request.revision, error };
    if let Err(error) = store::submit(&context.handles, Command::Ingress(command)).await {
        tracing::debug!(%error, "cannot record the result of a request to the CA");
        sleep(RETRY_PAUSE).await;
    }
}

async fn attempt(context: &Context, request: &CaRequest) -> Result<(), Failure> {
    let handles = &context.handles;
    let now = handles.proposer.now(&store::state(handles));
    let session = context.sessions.get(handles, now).await?;
    let result = match &request.action {
        CaAction::RotateKey => account::rotate_key(handles, &session).await,
        CaAction::Revoke { host, is_compromised } => {
            revoke(handles, &session, host, request.order, *is_compromised).await
        }
    };
    match result {
        Ok(()) => Ok(()),
        Err(failure) => Err(account::verify(handles, &session, failure).await),
    }
}

async fn revoke(
    handles: &Handles,
    session: &Session,
    host: &Host,
    order: Revision,
    is_compromised: bool,
) -> Result<(), Failure> {
    let leaf = store::leaf(handles, host).filter(|(issued, _)| issued.order == order);
    let (_, leaf) =
        leaf.ok_or_else(|| Failure::other("it was replaced meanwhile, or cannot be decrypted"))?;
    let reason = is_compromised.then_some(RevocationReason::KeyCompromise);
    let request = RevocationRequest { certificate: leaf.der(), reason };
    match session.account.revoke(&request).await.map_err(Failure::from) {
        Err(failure) if failure.kind == FailureKind::AlreadyRevoked => Ok(()),
        result => result,
    }
}
