//! Records the requests of administrators to the CA, and their results (INGRESS.md I16).

use std::sync::Arc;

use super::TOO_LONG;
use crate::event::{Event, EventKind};
use crate::id::{Revision, SecretName};
use crate::refusal::Refusal;
use crate::spec::route::{CertificateSource, Host};
use crate::state::State;
use crate::state::apply::{Applied, Effect};
use crate::state::ingress::settings::is_staging;
use crate::state::ingress::{CaAction, CaRequest, Issued, MAX_TEXT_BYTES};
use crate::state::rules::Rules;
use crate::time::Timestamp;

fn refuse(why: String) -> Refusal {
    Refusal::InvalidSetting { object: "request to the CA", why }
}

impl State {
    pub(super) fn request_of_ca(&mut self, action: &CaAction) -> Applied {
        self.check_orders().map_err(|why| refuse(why.to_string()))?;
        if self.ingress.pending_request().is_some() {
            return Err(refuse(
                "an earlier revocation or key rotation is in progress; try again later".to_owned(),
            ));
        }
        let order = match action {
            CaAction::RotateKey => {
                let directory = self.ingress.settings.directory();
                if self.ingress.account.as_ref().is_none_or(|account| account.directory != directory) {
                    return Err(refuse(format!(
                        "there is no account at {directory}; the first order registers one"
                    )));
                }
                Revision(0)
            }
            CaAction::Revoke { host, is_compromised } => {
                let issued = self.revocable_certificate(host).map_err(refuse)?;
                if issued.is_revoked {
                    return Ok(Effect::NONE);
                }
                let has_failed = self.ingress.hosts.get(host).is_some_and(|it| it.failure.is_some());
                if has_failed && !is_compromised && self.has_acme_route(host) {
                    return Err(refuse(format!(
                        "the latest order for {host} failed, so its certificate could not be replaced; correct the cause \
                         that 'musterctl route list' shows, or use --key-compromise if others may have the key"
                    )));
                }
                issued.order
            }
        };
        let request = CaRequest { revision: self.revision, action: action.clone(), order, result: None };
        self.ingress.request = Some(Arc::new(request));
        Ok(Effect::CHANGED)
    }

    fn revocable_certificate(&self, host: &Host) -> Result<&Issued, String> {
        let is_ordered = self.certificate_of(host, &CertificateSource::Acme).is_some();
        let managed = if is_ordered { self.ingress.hosts.get(host) } else { None };
        let directory = self.ingress.settings.directory();
        let reaches_any_ca = self.has_rules(Rules::V0_5);
        match managed.and_then(|managed| managed.certificate.as_ref()) {
            None => {
                Err(format!("{host} has no ordered certificate; ask the issuer to revoke a supplied one"))
            }
            Some(issued) if issued.directory != directory && !reaches_any_ca => Err(format!(
                "the certificate of {host} comes from {}, which is not acme.directory; ask that CA to revoke it",
                issued.directory
            )),
            Some(issued) if issued.directory != directory && is_staging(directory) => Err(format!(
                "the certificate of {host} would be replaced by one of the staging CA; set acme.directory to {}, and repeat the command",
                issued.directory
            )),
            Some(issued) => Ok(issued),
        }
    }

    pub(super) fn finish_ca_request(
        &mut self,
        revision: Revision,
        error: Option<&str>,
        events: &mut Vec<Event>,
    ) -> Applied {
        if error.is_some_and(|error| error.len() > MAX_TEXT_BYTES) {
            return Err(TOO_LONG);
        }
        let Some(request) = self.ingress.pending_request().filter(|it| it.revision == revision).cloned()
        else {
            return Ok(Effect::NONE);
        };
        let (subject, done) = match &request.action {
            CaAction::RotateKey => ("the key of the ACME account".to_owned(), "replaced"),
            CaAction::Revoke { host, .. } => {
                if error.is_none() {
                    self.mark_revoked(host, request.order);
                }
                (format!("the certificate for {host}"), "revoked")
            }
        };
        let message = match error {
            None => format!("{subject} was {done}"),
            Some(error) => format!("{subject} was not {done}: {error}"),
        };
        events.push(self.event(EventKind::IngressChanged, message));
        let result = Some(error.map_or(Ok(()), |error| Err(error.to_owned())));
        self.ingress.request = Some(Arc::new(CaRequest { result, ..CaRequest::clone(&request) }));
        Ok(Effect::CHANGED)
    }

    fn mark_revoked(&mut self, host: &Host, order: Revision) {
        let effect = self.change_host(host, |managed| {
            if let Some(issued) = managed.certificate.as_mut().filter(|issued| issued.order == order) {
                issued.is_revoked = true;
                managed.next_order = Timestamp(0);
                managed.is_renewal_requested = true;
            }
        });
        // The new revision makes the ingress nodes choose among the host's certificates again.
        if effect.changed
            && let Some(secret) = self.secrets.get_mut(&SecretName::of_certificate(host))
        {
            Arc::make_mut(secret).revision = self.revision;
        }
    }
}
