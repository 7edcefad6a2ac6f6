//! Revokes a certificate or replaces the account's key, at an administrator's request (INGRESS.md I16).

use std::sync::Arc;
use std::time::Duration;

use muster_core::command::Command;
use muster_core::state::ingress::{CaAction, CaRequest, IngressCommand};
use tokio::time::sleep;

use super::failure::Failure;
use super::{Context, account, revocation, store};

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
    match &request.action {
        CaAction::RotateKey => rotate_key(context).await,
        CaAction::Revoke { host, is_compromised } => {
            revocation::revoke(&context.handles, host, request.order, *is_compromised).await
        }
    }
}

async fn rotate_key(context: &Context) -> Result<(), Failure> {
    let handles = &context.handles;
    let now = handles.proposer.now(&store::state(handles));
    let session = context.sessions.get(handles, now).await?;
    match account::rotate_key(handles, &session).await {
        Ok(()) => Ok(()),
        Err(failure) => Err(account::verify(handles, &session, failure).await),
    }
}
