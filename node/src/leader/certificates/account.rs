//! The cluster's ACME account: registers, updates and replaces it, and shares it among the tasks of all hosts.

use std::sync::Arc;
use std::time::Duration;

use base64::prelude::{BASE64_URL_SAFE_NO_PAD, Engine};
use instant_acme::{Account, AccountCredentials, ExternalAccountKey, Key, NewAccount};
use muster_api::handles::Handles;
use muster_base::clock;
use muster_core::id::SecretName;
use muster_core::state::ingress::{self, IngressCommand, IngressRecord, IngressSettings};
use muster_core::time::Timestamp;
use tokio::sync::Mutex;
use tokio::time::Instant;

use super::failure::{Failure, FailureKind};
use super::store;
use super::transport::Transport;

/// How long the contents of the CA's directory are used before they are requested again.
const DIRECTORY_LIFETIME: Duration = Duration::from_secs(600);

/// A registered and stored account.
#[derive(Clone)]
pub(super) struct Session {
    pub account: Account,
    /// The URL of its directory.
    pub directory: String,
    transport: Transport,
    opened: Instant,
}

/// The latest attempt to open a session.
struct Attempt {
    settings: Arc<IngressSettings>,
    ended: Timestamp,
    result: Result<Session, Failure>,
}

/// Opens one session at a time.
#[derive(Default)]
pub(super) struct Sessions(Mutex<Option<Attempt>>);

impl Sessions {
    /// Returns the session. A failed attempt counts for all hosts that were due before its end, so that they do not wait for
    /// an unresponsive CA one after the other.
    pub(super) async fn get(&self, handles: &Handles, due_since: Timestamp) -> Result<Session, Failure> {
        let mut latest = self.0.lock().await;
        let state = store::state(handles);
        state.check_orders().map_err(Failure::other)?;
        let is_usable = |attempt: &&Attempt| {
            attempt.settings == state.ingress.settings
                && attempt.result.as_ref().map_or(due_since < attempt.ended, |session| {
                    let thumbprint =
                        state.ingress.account.as_ref().map(|account| account.thumbprint.as_str());
                    thumbprint == Some(session.account.key_thumbprint())
                        && clock::monotonic() - session.opened < DIRECTORY_LIFETIME
                })
        };
        if let Some(attempt) = latest.as_ref().filter(is_usable) {
            return attempt.result.clone();
        }
        let settings = Arc::clone(&state.ingress.settings);
        let result = open(handles, &settings).await;
        let ended = handles.proposer.now(&store::state(handles));
        latest.insert(Attempt { settings, ended, result }).result.clone()
    }

    /// Reacts to a failed request: the next task tests whether the CA is available, or replaces an account that it has lost.
    pub(super) async fn report(&self, handles: &Handles, session: &Session, failure: &Failure) {
        match failure.kind {
            FailureKind::Unavailable => {
                // The lock is held only while a session is replaced.
                if let Ok(mut latest) = self.0.try_lock() {
                    latest.take_if(|it| it.result.as_ref().is_ok_and(|known| known.opened == session.opened));
                }
            }
            FailureKind::UnknownAccount => remove(handles, session.account.key_thumbprint()).await,
            FailureKind::RateLimited
            | FailureKind::Unauthorized
            | FailureKind::AlreadyRevoked
            | FailureKind::Other => {}
        }
    }
}

async fn open(handles: &Handles, settings: &IngressSettings) -> Result<Session, Failure> {
    store::prepare_key(handles).await.map_err(|failure| failure.during("cannot encrypt private keys"))?;
    let transport = Transport::new(settings.ca.clone()).await?;
    let directory = settings.directory();
    let known = store::state(handles).ingress.account.clone().filter(|known| known.directory == directory);
    let resumed = match known {
        Some(known) => resume(handles, settings, &known, transport.clone()).await,
        None => Ok(None),
    };
    let account = match resumed.map_err(|failure| failure.during(format!("cannot read {directory}")))? {
        Some(account) => account,
        None => register(handles, settings, transport.clone())
            .await
            .map_err(|failure| failure.during(format!("cannot register an account at {directory}")))?,
    };
    Ok(Session { account, directory: directory.to_owned(), transport, opened: clock::monotonic() })
}

/// After a failed request, asks the CA about the stored key, and removes the account if it is deactivated or has another key.
/// The type of the request's own error does not show that. Returns the failure, with that finding.
pub(super) async fn verify(handles: &Handles, session: &Session, failure: Failure) -> Failure {
    let stored = store::read(handles, &SecretName::of_acme_account(), |bytes| {
        let credentials: AccountCredentials = serde_json::from_slice(bytes).ok()?;
        let der = credentials.private_key();
        Some((Key::from_pkcs8_der(der.clone_key()).ok()?, der.clone_key()))
    });
    let Some((key, der)) = stored else { return failure };
    let builder = Account::builder_with_http(Box::new(session.transport.clone()));
    let lookup = builder.from_key((key, der.into()), session.directory.clone()).await;
    let kind = lookup.err().map(|error| Failure::from(error).kind);
    let is_deactivated = kind == Some(FailureKind::Unauthorized) && failure.kind == FailureKind::Unauthorized;
    if !is_deactivated && kind != Some(FailureKind::UnknownAccount) {
        return failure;
    }
    remove(handles, session.account.key_thumbprint()).await;
    failure.during("the CA no longer accepts the account, so the next order registers a new one")
}

/// Replaces the account's key at the CA, and then in the state. If the new key is lost in between, [`verify`] finds that.
pub(super) async fn rotate_key(handles: &Handles, session: &Session) -> Result<(), Failure> {
    let email = store::state(handles).ingress.account.as_ref().and_then(|known| known.email.clone());
    let mut account = session.account.clone();
    let credentials = account.update_key().await?;
    let bytes = serde_json::to_vec(&credentials).map_err(Failure::other)?;
    let thumbprint = account.key_thumbprint().to_owned();
    put(handles, ingress::Account { directory: session.directory.clone(), thumbprint, email }, &bytes).await
}

/// Loads the stored account. Removes it and returns `None` if its key is unreadable, or if the CA does not know it.
async fn resume(
    handles: &Handles,
    settings: &IngressSettings,
    known: &ingress::Account,
    transport: Transport,
) -> Result<Option<Account>, Failure> {
    let parse = |bytes: &[u8]| {
        let credentials: AccountCredentials = serde_json::from_slice(bytes).ok()?;
        Some((serde_json::to_vec(&credentials).ok()?, credentials))
    };
    let Some((bytes, credentials)) = store::read(handles, &SecretName::of_acme_account(), parse) else {
        remove(handles, &known.thumbprint).await;
        return Ok(None);
    };
    let account = Account::builder_with_http(Box::new(transport)).from_credentials(credentials).await?;
    if known.email != settings.email {
        match account.update_contacts(contact(settings).as_deref().as_slice()).await.map_err(Failure::from) {
            Ok(()) => put(handles, record(settings, &account), &bytes).await?,
            Err(failure) if failure.kind == FailureKind::UnknownAccount => {
                remove(handles, &known.thumbprint).await;
                return Ok(None);
            }
            // A rejected address must not prevent renewals.
            Err(failure) => tracing::warn!(%failure, "cannot update the contact address of the ACME account"),
        }
    }
    Ok(Some(account))
}

async fn register(
    handles: &Handles,
    settings: &IngressSettings,
    transport: Transport,
) -> Result<Account, Failure> {
    let contact = contact(settings);
    let contact = contact.as_deref();
    let request = NewAccount {
        contact: contact.as_slice(),
        terms_of_service_agreed: settings.accept_terms,
        only_return_existing: false,
    };
    let builder = Account::builder_with_http(Box::new(transport));
    let binding = binding(handles, settings)?;
    let (account, credentials) =
        builder.create(&request, settings.directory().to_owned(), binding.as_ref()).await?;
    put(handles, record(settings, &account), &serde_json::to_vec(&credentials).map_err(Failure::other)?)
        .await?;
    tracing::info!(account = account.id(), "registered an ACME account");
    Ok(account)
}

/// The external account binding, if one is configured.
fn binding(handles: &Handles, settings: &IngressSettings) -> Result<Option<ExternalAccountKey>, Failure> {
    let (id, name) = match (&settings.eab_key_id, &settings.eab_secret) {
        (Some(id), Some(name)) => (id, name),
        (None, None) => return Ok(None),
        _ => return Err(Failure::other("set both acme.eab_key_id and acme.eab_secret, or neither")),
    };
    // Some CAs print the key with padding, or in the standard alphabet.
    let text = store::text(handles, name)?.trim().trim_end_matches('=').replace('+', "-").replace('/', "_");
    let key = BASE64_URL_SAFE_NO_PAD.decode(text).map_err(|_| {
        Failure::other(format!("secret {name} is not Base64; store the HMAC key as the CA has printed it"))
    })?;
    Ok(Some(ExternalAccountKey::new(id.clone(), &key)))
}

fn contact(settings: &IngressSettings) -> Option<String> {
    settings.email.as_ref().map(|email| format!("mailto:{email}"))
}

fn record(settings: &IngressSettings, account: &Account) -> ingress::Account {
    ingress::Account {
        directory: settings.directory().to_owned(),
        thumbprint: account.key_thumbprint().to_owned(),
        email: settings.email.clone(),
    }
}

async fn put(handles: &Handles, record: ingress::Account, credentials: &[u8]) -> Result<(), Failure> {
    let is_stored = store::put(handles, IngressRecord::Account(record), credentials).await?;
    if is_stored {
        Ok(())
    } else {
        Err(Failure::other("the account or acme.directory was replaced meanwhile"))
    }
}

async fn remove(handles: &Handles, thumbprint: &str) {
    match store::submit_as_leader(handles, IngressCommand::RemoveAccount(thumbprint.to_owned())).await {
        Ok(reply) if reply.changed => tracing::warn!("removed the ACME account, because it cannot be used"),
        Ok(_) => {}
        Err(error) => tracing::debug!(%error, "cannot remove the ACME account"),
    }
}
